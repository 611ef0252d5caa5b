//! The server connections of one worker's copies.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{HostgroupId, Protocol, Server};
use quorumsql_io::{IdleCheck, driver};
use quorumsql_servers::login_limits::LoginLimits;
use quorumsql_servers::pool::pick::pick;
use quorumsql_servers::pool::{
    ConnectError, DatabaseUse, Dialect, PoolKey, ReportedTransaction, ServerRow, close_and_wait,
};

use super::{Backend, Job, Request};
use crate::worker::WorkerContext;

/// How long a connection stays open without a copy.
const IDLE_LIMIT: Duration = Duration::from_secs(3);
/// How long an account is not tried again at a server where its login has failed.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Connection<R: Request> {
    pub(super) backend: Backend<R>,
    pub(super) server: Arc<Server>,
    pub(super) row: Arc<ServerRow>,
    key: PoolKey,
    used: DatabaseUse,
    /// The pools' epoch when the connection was opened. A command that empties the pools retires
    /// this connection too.
    epoch: u64,
    /// The tick at which the connection was opened.
    born: u64,
    last_used: u64,
}

/// A login that has failed.
struct Failure {
    server: Arc<Server>,
    key: PoolKey,
    tick: u64,
    cause: String,
}

pub(super) struct Connections<R: Request> {
    /// The oldest first.
    idle: RefCell<Vec<Connection<R>>>,
    is_swept: Cell<bool>,
    failures: RefCell<Vec<Failure>>,
}

impl<R: Request> Connections<R> {
    pub(super) fn new() -> Self {
        Self {
            idle: RefCell::default(),
            is_swept: Cell::new(false),
            failures: RefCell::default(),
        }
    }

    /// Takes a connection for a copy. Before a new one is opened, idle connections beyond `spare`
    /// are closed.
    pub(super) async fn take(
        &self,
        ctx: &WorkerContext,
        job: &Job<R>,
        spare: usize,
    ) -> Result<Connection<R>, String> {
        let (server, row) = choose::<R>(ctx, job.plan.hostgroup)?;
        if let Some(idle) = self.take_idle(ctx, job, &server) {
            return Ok(idle);
        }
        let key = &job.client.account.key;
        if let Some(cause) = self.recent_failure(ctx, &server, key) {
            return Err(cause);
        }
        let surplus = self.idle.borrow().len().saturating_sub(spare);
        self.idle.borrow_mut().drain(..surplus);
        let opened = open(ctx, job, Arc::clone(&server), row).await;
        opened.map_err(|error| {
            let cause = format!("{}: {error}", server.address);
            self.failures.borrow_mut().push(Failure {
                server,
                key: key.clone(),
                tick: ctx.ticker().now(),
                cause: cause.clone(),
            });
            cause
        })
    }

    fn take_idle(&self, ctx: &WorkerContext, job: &Job<R>, at: &Server) -> Option<Connection<R>> {
        let suits = |idle: &Connection<R>| {
            idle.key == job.client.account.key
                && idle.is_made_for(at)
                && R::Dialect::fits(&idle.backend, &job.client.account.login)
                && job.request.suits(&idle.backend)
        };
        let mut idle = self.idle.borrow_mut();
        loop {
            let at = idle.iter().rposition(suits)?;
            let mut found = idle.remove(at);
            if found.is_usable(ctx) {
                return Some(found);
            }
        }
    }

    fn recent_failure(&self, ctx: &WorkerContext, at: &Server, key: &PoolKey) -> Option<String> {
        let mut failures = self.failures.borrow_mut();
        failures.retain(|failure| ctx.ticker().since(failure.tick) < PAUSE);
        let is_same = |known: &&Failure| known.key == *key && known.server.address == at.address;
        failures.iter().find(is_same).map(|same| same.cause.clone())
    }

    /// Keeps a connection for the next copy, unless a transaction is open on it.
    pub(super) fn put(self: &Rc<Self>, ctx: &Rc<WorkerContext>, mut connection: Connection<R>) {
        let evidence = R::Dialect::evidence(&mut connection.backend);
        if evidence.responses_due || evidence.transaction != ReportedTransaction::Idle {
            return;
        }
        connection.last_used = ctx.ticker().now();
        self.idle.borrow_mut().push(connection);
        if !self.is_swept.replace(true) {
            driver::spawn(Rc::clone(self).sweep(Rc::clone(ctx)));
        }
    }

    /// Closes idle connections when their time is over, until there are none.
    async fn sweep(self: Rc<Self>, ctx: Rc<WorkerContext>) {
        let ticker = ctx.ticker();
        let cutovers = ctx.rows.cutovers(R::Dialect::PROTOCOL);
        while !self.idle.borrow().is_empty() {
            ticker.next_tick().await;
            let is_over = |idle: &mut Connection<R>| {
                ticker.since(idle.last_used) >= IDLE_LIMIT
                    || idle.used.is_paused()
                    || cutovers.hold(idle.server.hostgroup).is_some()
            };
            self.idle
                .borrow_mut()
                .extract_if(.., is_over)
                .for_each(Connection::close);
        }
        self.is_swept.set(false);
    }
}

/// A server of the hostgroup, by weight.
fn choose<R: Request>(
    ctx: &WorkerContext,
    hostgroup: HostgroupId,
) -> Result<(Arc<Server>, Arc<ServerRow>), String> {
    let candidates = ctx.candidates();
    let all = candidates.of(R::Dialect::PROTOCOL, hostgroup);
    let weight = |at: usize| {
        if all[at].takes_work() {
            all[at].server.weight
        } else {
            0
        }
    };
    pick(all.len(), weight, ctx.random())
        .map(|at| (Arc::clone(&all[at].server), Arc::clone(&all[at].row)))
        .ok_or_else(|| format!("no server of hostgroup {} is ONLINE", hostgroup.0))
}

async fn open<R: Request>(
    ctx: &WorkerContext,
    job: &Job<R>,
    server: Arc<Server>,
    row: Arc<ServerRow>,
) -> Result<Connection<R>, ConnectError> {
    let protocol = R::Dialect::PROTOCOL;
    let limits = LoginLimits::patient(ctx.config().variables(protocol), 0);
    let key = job.client.account.key.clone();
    let epoch = ctx.rows.epoch(protocol);
    let login = Box::pin(R::Dialect::connect(
        ctx,
        &server,
        &key,
        &job.client.account.login,
    ));
    let outcome = limits.guard(ctx.ticker(), login).await;
    let backend = outcome.unwrap_or(Err(ConnectError::Timeout))?;
    let now = ctx.ticker().now();
    Ok(Connection {
        backend,
        server,
        row,
        used: ctx.rows.gate(protocol).enter(key.client().1),
        key,
        epoch,
        born: now,
        last_used: now,
    })
}

impl<R: Request> Connection<R> {
    /// Closes the connection. PAUSE waits for a copy that still runs on it.
    pub(super) fn close(mut self) {
        if R::Dialect::PROTOCOL == Protocol::Pgsql {
            let row = Arc::clone(&self.row);
            R::Dialect::link(&mut self.backend).send_bytes(R::Dialect::quit_message());
            close_and_wait(
                self,
                |own| R::Dialect::link(&mut own.backend),
                move || !row.is_cut(),
            );
        }
    }

    fn is_made_for(&self, server: &Server) -> bool {
        let own = &self.server;
        (own.hostgroup, &own.address) == (server.hostgroup, &server.address)
            && own.tls == server.tls
            && own.attributes.setup == server.attributes.setup
    }

    /// Whether the connection is neither retired nor closed by its server.
    fn is_usable(&mut self, ctx: &WorkerContext) -> bool {
        let protocol = R::Dialect::PROTOCOL;
        let max_age = ctx.config().variables(protocol).connection_max_age;
        let is_young = max_age.is_zero() || ctx.ticker().since(self.born) < max_age;
        let link = R::Dialect::link(&mut self.backend);
        is_young
            && self.epoch == ctx.rows.epoch(protocol)
            && matches!(link.check_idle(), IdleCheck::Quiet)
    }
}

impl<R: Request> Drop for Connection<R> {
    /// Sends the quit message, because servers log a connection that ends without one.
    fn drop(&mut self) {
        R::Dialect::link(&mut self.backend).send_bytes(R::Dialect::quit_message());
    }
}
