//! Mirroring: a copy of a statement runs on another hostgroup, and its answer goes to nobody.
//!
//! ```text
//! pipeline/mirror.rs ─► Capture, while the original runs ─► queue ─► connection ─► guard ─► report
//! ```
//! A copy is queued when its original has been answered, so nothing of the original waits for it.
//! Copies run on connections of their own, which never enter a pool: they take no client's place,
//! shun no server, and cannot carry state to a client. Each protocol says how its copies are
//! sent, as a `Request`. Sessions hand copies over through their part `Mirror`.

mod connections;
mod guard;
mod queue;

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Server;
use quorumsql_config::origin::Origin;
use quorumsql_observe::mirror::{Answer, MirrorPlan, Tally};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::pool::{Dialect, PoolKey};
use quorumsql_servers::sharing::ClientLogin;

use crate::worker::WorkerContext;

pub(crate) use queue::{Queue, is_full};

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
pub(crate) struct Job<R: Request> {
    pub(crate) plan: Rc<MirrorPlan>,
    /// The scan of the original.
    pub(crate) facts: Rc<KnownStatement>,
    pub(crate) original: Answer,
    pub(crate) client: Client<R>,
    pub(crate) request: R,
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
