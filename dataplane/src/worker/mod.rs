//! Workers: one thread per core, each with its own driver, sessions, buffers, idle server
//! connections and counters. The query path therefore takes no shared lock.
//!
//! [`quorumsql_io`] drives the thread's tasks and sockets. A [`WorkerContext`] stays on its thread
//! (`Rc`, `Cell`). State that workers share is in `SharedState`, and is touched when sessions or
//! connections start and end. For statistics, each worker has its own counters, and lists its
//! sessions and pools only on request (`inspect`).
//!
//! The first worker accepts all clients (`accept`), and `placement` chooses a worker for each. That
//! worker starts the session with its protocol's handler, and `frontend::drive` runs the session's
//! event loop. Between two statements, a session may move to another worker (`moves`). A session
//! uses its worker like this:
//! ```text
//! let config = ctx.config();                            // one atomic load; a statement keeps this snapshot to its end
//! let plan = pipeline::plan(ctx, &config, …);           // what becomes of the statement
//! session.timer.arm(limit);                             // one deadline per session, armed anew per wait
//! session.watch(&mut client, work).await?;              // unless the client goes or a signal comes
//! ctx.ticker().guard(limit, Box::pin(future)).await     // deadlines that are not per query
//! ```

mod accept;
pub mod announce;
mod audit;
pub mod find;
mod idle;
pub(crate) mod inspect;
pub mod kill;
pub(crate) mod moves;
mod options;
mod placement;
mod planning;
mod refuse;
mod runtime;
pub(crate) mod scanner;
pub mod session;
mod sessions;
#[cfg(test)]
pub(crate) mod testing;
mod transactions;
pub(crate) mod turn;
pub mod vacate;

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::intern::Interner;
use quorumsql_config::origin::Origin;
use quorumsql_config::rules::RuleCache;
use quorumsql_config::workload::Class;
use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_io::{Link, ticker};
use quorumsql_observe::logs::WorkerLogs;
use quorumsql_observe::mirror::Report;
use quorumsql_observe::statement::{DetachedStatement, KnownStatement, StatementCache};
use quorumsql_observe::stats::commands::classify;
use quorumsql_observe::stats::digests::{DigestKey, Digests, RowCounts, StatementCounters};
use quorumsql_policy::firewall::Unlisted;
use quorumsql_policy::pipeline::hints::IgnoredKeys;
use quorumsql_policy::workload::WorkerAdmission;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::backend::pgsql::Pgsql;
use quorumsql_servers::consistency::Readers;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{Pool, Upkeep, WorkerResources};
use quorumsql_servers::sharing::Catalogs;

use crate::logins::WorkerLogins;
use sessions::Sessions;

pub use options::DataPlaneOptions;
pub(crate) use planning::Preview;
pub(crate) use runtime::{Handler, Handlers, Message, SharedState, WorkerSeat, start};

/// The state that the sessions of one worker share. Derefs to the resources that the worker's pools
/// use too.
pub struct WorkerContext {
    shared: Arc<SharedState>,
    resources: Rc<WorkerResources>,
    sessions: Rc<Sessions>,
    pub(crate) logins: WorkerLogins,
    pub(crate) logs: Rc<WorkerLogs>,
    pub(crate) readers: Readers,
    pub(crate) catalogs: Rc<Catalogs>,
    pub(crate) workload: Rc<WorkerAdmission>,
    pub(crate) mysql_pool: Rc<Pool<Mysql>>,
    pub(crate) pgsql_pool: Rc<Pool<Pgsql>>,
    pub(crate) upkeep: Upkeep,
    pub(crate) mover: moves::Mover,
    pub(crate) scanner: scanner::Scanner,
    /// The tick at which this worker learned that the node is draining.
    draining_since: Cell<Option<u64>>,
    /// The revision for which pinned sessions were last told to review their mapping.
    reviewed: Cell<u64>,
    /// The version of the cutovers that sessions were last told to review, by protocol.
    reviewed_cutovers: [Cell<u64>; 2],
    statements: [RefCell<StatementCache>; 2],
    rules: [RefCell<RuleCache>; 2],
    digests: [RefCell<Digests>; 2],
    unlisted: [RefCell<Unlisted>; 2],
    mirrored: [RefCell<Report>; 2],
    origins: RefCell<Interner<Origin>>,
    /// Digests for which this worker has logged an action of the routing guard. Each is logged
    /// once.
    told_guarded: RefCell<HashSet<u64>>,
    ignored_hints: RefCell<IgnoredKeys>,
}

impl WorkerContext {
    pub(crate) fn new(shared: Arc<SharedState>, seat: Arc<WorkerSeat>) -> Rc<Self> {
        let resources = Rc::new(WorkerResources::new(
            seat.index,
            &shared.state,
            Arc::clone(&seat.cells),
            Arc::clone(&shared.rows),
            Arc::clone(&shared.dialer),
        ));
        let logs = WorkerLogs::new(
            Arc::clone(&shared.logs),
            Arc::clone(&shared.state),
            Arc::clone(&seat.cells),
            resources.ticker().clone(),
        );
        let worker = || Rc::clone(&resources);
        let upkeep = Upkeep::new(worker());
        let mysql_pool = upkeep.add_pool();
        let pgsql_pool = upkeep.add_pool();
        let sessions = Sessions::new(
            Arc::clone(&shared.ids),
            seat,
            resources.ticker().clone(),
            shared.seats.len(),
        );
        let index = resources.index;
        let budgets = shared.budgets.each_ref();
        Rc::new(Self {
            logins: WorkerLogins::new(worker(), Arc::clone(&shared.logins)),
            logs: Rc::new(logs),
            readers: Readers::new(worker(), Arc::clone(&shared.domains)),
            catalogs: Rc::new(Catalogs::new(
                worker(),
                Arc::clone(&shared.databases),
                Rc::clone(&mysql_pool),
                Rc::clone(&pgsql_pool),
            )),
            workload: Rc::new(WorkerAdmission::new(worker(), Arc::clone(&shared.workload))),
            mysql_pool,
            pgsql_pool,
            upkeep,
            mover: moves::Mover::default(),
            scanner: scanner::Scanner::default(),
            resources,
            sessions,
            draining_since: Cell::new(None),
            reviewed: Cell::new(0),
            reviewed_cutovers: Default::default(),
            statements: [Protocol::Mysql, Protocol::Pgsql]
                .map(|protocol| RefCell::new(StatementCache::new(protocol))),
            rules: Default::default(),
            digests: budgets.map(|all| {
                RefCell::new(Digests::new(
                    all.digests.of(index),
                    all.digest_bytes.of(index),
                ))
            }),
            unlisted: budgets.map(|all| RefCell::new(Unlisted::new(all.unlisted.of(index)))),
            mirrored: budgets.map(|all| RefCell::new(Report::new(all.mirrored.of(index)))),
            origins: RefCell::default(),
            told_guarded: RefCell::default(),
            ignored_hints: RefCell::default(),
            shared,
        })
    }

    /// Counts a statement that began at `started` (by [`ticker::micros`]) and ends now, and returns
    /// its duration in microseconds. `hostgroup` is `None` if the proxy answered the statement
    /// itself. `class` is its workload class.
    pub(crate) fn count(
        &self,
        config: &Snapshot,
        protocol: Protocol,
        origin: &Arc<Origin>,
        hostgroup: Option<HostgroupId>,
        (scanned, class): (&KnownStatement, Class),
        started: u64,
        rows: RowCounts,
    ) -> u64 {
        let tick = self.ticker().now();
        let taken = ticker::micros().saturating_sub(started);
        let variables = config.variables(protocol);
        let cells =
            || hostgroup.map(|hostgroup| self.workload.class_cells(protocol, class, hostgroup));
        if !variables.query_digests {
            cells().iter().for_each(|cells| cells.record(taken));
            return taken;
        }
        let by_client = variables.query_digests_track_hostname;
        let entry = || {
            let text = &scanned.digest_text;
            let key = DigestKey {
                hostgroup,
                schema: &origin.schema,
                user: &origin.user,
                client: if by_client { &origin.client_addr } else { "" },
                digest: scanned.digest,
                text: &text[..text.len().min(variables.digest_options.max_digest_length)],
            };
            let entry = self.digests(protocol).borrow_mut().entry(&key, tick);
            if entry.is_new() {
                entry.command.set(classify(protocol, scanned.class, text));
            }
            entry.workload.set(class as u64);
            StatementCounters {
                entry,
                class,
                cells: cells(),
            }
        };
        let may_count = |last: &StatementCounters| {
            last.class == class && last.entry.may_count(hostgroup, by_client)
        };
        let record = |StatementCounters { entry, cells, .. }: &StatementCounters| {
            entry.record(tick, taken, rows);
            if let Some(cells) = cells {
                cells.record(taken);
            }
            if variables.stats.counts_commands {
                self.cells.commands[protocol.index()].record(entry.command.get(), taken);
            }
        };
        scanned.counted.with(
            origin,
            may_count,
            |last| last.entry.is_of(origin),
            entry,
            record,
        );
        if taken > variables.long_query_micros {
            self.stats(protocol).slow.add(1);
        }
        taken
    }

    /// Takes over another worker's scan of `sql`, for a session that has moved here.
    pub(crate) fn attach_scan(
        &self,
        protocol: Protocol,
        scan: DetachedStatement,
        sql: &[u8],
    ) -> Rc<KnownStatement> {
        let options = self.config().variables(protocol).digest_options;
        let statements = &self.statements[protocol.index()];
        statements.borrow_mut().attach(scan, sql, &options)
    }

    /// This worker's statement statistics by digest.
    pub(crate) fn digests(&self, protocol: Protocol) -> &RefCell<Digests> {
        &self.digests[protocol.index()]
    }

    /// The statements seen by this worker that are not in the firewall's whitelist.
    pub(crate) fn unlisted(&self, protocol: Protocol) -> &RefCell<Unlisted> {
        &self.unlisted[protocol.index()]
    }

    /// The results of this worker's mirror copies.
    pub(crate) fn mirrored(&self, protocol: Protocol) -> &RefCell<Report> {
        &self.mirrored[protocol.index()]
    }

    /// The interned origin of a session of `user` on `link` in `schema` (PostgreSQL: database).
    pub(crate) fn origin(
        &self,
        link: &Link,
        user: &str,
        schema: &str,
        is_looked_up: bool,
    ) -> Arc<Origin> {
        let client = link.peer_addr();
        let proxy = link.local_addr();
        self.origins.borrow_mut().intern(Origin {
            user: user.into(),
            is_looked_up,
            schema: schema.into(),
            client_addr: client.host().into(),
            proxy_addr: proxy.host().into(),
            proxy_port: proxy.port().unwrap_or_default(),
        })
    }

    /// The interned copy of `origin` with another schema.
    pub(crate) fn origin_in(&self, origin: &Origin, schema: &str) -> Arc<Origin> {
        self.origins.borrow_mut().intern(Origin {
            schema: schema.into(),
            ..origin.clone()
        })
    }

    /// The state that all workers share.
    pub(crate) fn shared(&self) -> &Arc<SharedState> {
        &self.shared
    }

    pub(crate) fn sessions(&self) -> &Rc<Sessions> {
        &self.sessions
    }
}

impl Deref for WorkerContext {
    type Target = WorkerResources;

    fn deref(&self) -> &WorkerResources {
        &self.resources
    }
}
