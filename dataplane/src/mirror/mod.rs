//! Mirroring: a copy of a statement runs on another hostgroup, and its answer goes to nobody.
//!
//! ```text
//! pipeline/mirror.rs ─► Capture, while the original runs ─► queue ─► connection ─► guard ─► report
//! ```
//! A copy is queued when its original has been answered, so nothing of the original waits for it.
//! Copies run on connections of their own, which never enter a pool: they take no client's place,
//! shun no server, and cannot carry state to a client. Each session kind says how its copies are
//! sent, as a `Request`.

mod connections;
mod guard;
mod queue;

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::{Protocol, Server};
use quorumsql_observe::mirror::MirrorPlan;
use quorumsql_observe::mirror::{Answer, Capture, Tally};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::pool::{Dialect, PoolKey};
use quorumsql_servers::sharing::ClientLogin;

use crate::worker::WorkerContext;

type Backend<R> = <<R as Request>::Dialect as Dialect>::Backend;
type Login<R> = <<R as Request>::Dialect as Dialect>::Login;

/// A statement with its values and its session's settings, as one protocol sends it.
pub(crate) trait Request: Sized + 'static {
    type Dialect: Dialect;

    /// Memory that it holds.
    fn bytes(&self) -> usize;

    /// The client's account on the servers.
    fn login(client: &Client<Self>) -> ClientLogin;

    /// Whether an idle connection of its account can get its settings.
    fn suits(&self, _server: &Backend<Self>) -> bool {
        true
    }

    /// Sends it and reads the answer into `tally`. An error = the connection is of no use any more.
    async fn run(&self, server: &mut Backend<Self>, tally: &mut Tally) -> Result<(), String>;

    /// Ends it on its server, since closing the connection alone lets it run on.
    async fn stop(ctx: &Rc<WorkerContext>, client: &Client<Self>, at: &Server, on: &Backend<Self>);
}

/// In whose name a copy runs.
pub(crate) struct Client<R: Request> {
    pub(crate) origin: Arc<Origin>,
    pub(crate) key: PoolKey,
    pub(crate) login: Login<R>,
    /// The server that has run the original.
    pub(crate) server: Server,
    /// The statement's stored code may leave settings, which no later copy must find.
    pub(crate) leaves_state: bool,
}

/// A copy that waits or runs.
struct Job<R: Request> {
    plan: Rc<MirrorPlan>,
    /// The scan of the original.
    facts: Rc<KnownStatement>,
    original: Answer,
    client: Client<R>,
    request: R,
}

/// Begins to follow a statement that is about to run. `None` = it is not copied, because of its
/// plan, a full queue, or because the session `cannot` have it copied.
#[cold]
pub(crate) fn capture(
    ctx: &WorkerContext,
    protocol: Protocol,
    plan: Rc<MirrorPlan>,
    facts: &Rc<KnownStatement>,
    cannot: bool,
) -> Option<Box<Capture>> {
    if cannot || plan.skipped.is_some() {
        ctx.stats(protocol).mirror_skipped.add(1);
        return None;
    }
    // While a mirror hangs, statements do not pay for copies that would be dropped.
    if queue::is_full(ctx, protocol) {
        ctx.stats(protocol).mirror_dropped.add(1);
        return None;
    }
    Some(Box::new(Capture {
        tally: Tally::new(plan.compares),
        plan,
        facts: Rc::clone(facts),
        messages: Vec::new(),
    }))
}

/// The original has been answered: queues the copy, or counts why not.
pub(crate) fn submit<R: Request>(
    capture: Capture,
    ctx: &Rc<WorkerContext>,
    client: Client<R>,
    request: R,
) {
    let original = capture.tally.finish();
    // A write that has failed is sent again by its application, and would be applied twice.
    if capture.plan.may_write && original.error.is_some() {
        return ctx.stats(R::Dialect::PROTOCOL).mirror_skipped.add(1);
    }
    let job = Job {
        plan: capture.plan,
        facts: capture.facts,
        original,
        client,
        request,
    };
    queue::Queue::of(ctx).push(ctx, job);
}

impl<R: Request> Job<R> {
    fn bytes(&self) -> usize {
        let error = self.original.error.as_ref();
        let rewritten = self.plan.rewritten.as_ref();
        size_of::<Self>()
            + self.request.bytes()
            + self.facts.digest_text.capacity()
            + error.map_or(0, |(_, message)| message.len())
            + rewritten.map_or(0, |(sql, facts)| sql.len() + facts.digest_text.capacity())
    }
}
