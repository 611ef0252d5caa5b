//! The catalog reader: a task that keeps one database's catalog current.
//!
//! A reader that has a turn at the server's [`Quota`] polls every two seconds. When another reader
//! needs the turn, the reader ends, and the next statement that finds an old verdict starts a new
//! one. That reader needs a turn only if it cannot confirm the verdict on a client's connection.
//!
//! A query has two [`Way`]s to a server. [`Step`] shows how a reader chooses between them.

use std::collections::HashSet;
use std::mem::take;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::MutexGuard;
use quorumsql_config::{Protocol, ServerStatus};
use quorumsql_io::{Ticker, driver};
use quorumsql_wire::sql::NameKey;
use tokio::sync::SemaphorePermit;

use super::accounts::{Account, Accounts, Failure, Owner, unless_refused};
use super::budget::Priority;
use super::catalog::Catalog;
use super::database::{Database, MAX_READERS};
use super::errand::Unanswered;
use super::progress::Progress;
use super::quota::{Quota, Snapshot};
use super::state::{Freshness, ReaderPhase, State};
use super::verdicts::{Attempt, publish};
use super::{Catalogs, errand, mysql, pgsql};
use crate::pool::DatabaseUse;
use crate::probe::ProbedServer;

/// Ticks between two polls (two seconds).
const POLL_TICKS: u64 = 20;
/// The time limit of one read attempt.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(300);
/// The time after which an attempt needs one of [`Quota::slow`].
const SLOW_ATTEMPT: Duration = Duration::from_secs(1);
/// How long a server may take to say whether the reader's connection is in the way.
const LEAVE_LIMIT: Duration = Duration::from_secs(2);
/// How many ticks a routine poll waits for an idle connection of the pool.
const BORROW_TICKS: u64 = 5;
/// How long a poll may take a client's connection.
const BORROW_LIMIT: Duration = Duration::from_secs(2);
/// How long a reader borrows no connection after a poll on one has failed. Each failure is a line
/// in the server's log.
const BORROW_PAUSE: Duration = Duration::from_secs(60);
/// The most names of one database whose PAUSE waits for its reader.
const MAX_NAMES: usize = 64;

/// The result of a read attempt.
#[derive(Default)]
pub(super) struct ReadResult {
    /// `None` if the catalog is unchanged.
    pub(super) catalog: Option<Catalog>,
    /// See [`Connections::accounts`](super::connections::Connections::accounts).
    pub(super) accounts: Option<String>,
    /// The grant for lack of which the server does not show its code.
    pub(super) refusal: Option<String>,
    /// MySQL: the wanted schemas that are left to the next attempt.
    pub(super) postponed: HashSet<NameKey>,
    /// MySQL: the catalog differs from the last only by schemas that no shared connection has used.
    pub(super) has_only_unused_code: bool,
}

/// What one reader of a database leaves for the next, so that it can see cheaply that nothing has changed.
#[derive(Default)]
pub(super) struct Memory {
    /// The server for which the rest is valid. Only `schemas` outlasts a change of the server.
    server: Option<ProbedServer>,
    progress: Progress,
    pub(super) schemas: mysql::Schemas,
    pub(super) changes: mysql::ChangeDetector,
    accounts: [Account; 2],
    /// The last attempt was slow, and had to give way.
    is_slow: bool,
    /// The way that the next attempt of a turn tries first.
    way: Way,
    /// When a poll on a borrowed connection last failed.
    borrow_failed: Option<Instant>,
}

/// A way to the server.
#[derive(Clone, Copy, Default)]
enum Way {
    /// The reader's own connection, which needs a turn.
    #[default]
    Own,
    /// A client's connection (`errand`). It has that client's account, so a poll there can only confirm
    /// the verdict. Any other answer is checked on the reader's own connection.
    Borrowed,
}

/// What a [`Visit`] does next.
#[derive(Clone, Copy)]
enum Step {
    /// No turn is free, but a poll on a client's connection may confirm the verdict.
    PollWithoutTurn,
    AwaitTurn,
    /// Begins with [`Way::Borrowed`], unless the reader has kept its own connection.
    Try(Way),
    /// Waits for the next poll, unless another reader wants the turn.
    KeepTurn,
}

/// The task that reads one database's catalog.
pub(super) struct Reader {
    pub(super) catalogs: Rc<Catalogs>,
    pub(super) database: Arc<Database>,
}

/// A reader's work on one server, for at most one turn.
pub(super) struct Visit<'a> {
    pub(super) reader: &'a Reader,
    pub(super) quota: &'a Arc<Quota>,
    pub(super) accounts: Accounts<'a>,
    pub(super) memory: &'a mut Memory,
    turn: Option<SemaphorePermit<'a>>,
    /// The permit of [`Quota::slow`] for the next attempt.
    slow: Option<SemaphorePermit<'a>>,
}

/// Records that clients use the database under `name`, so that a PAUSE of it ends the reader.
pub(super) fn note_name(catalogs: &Catalogs, database: &Database, state: &mut State, name: &str) {
    let names = &mut state.clients.names;
    if names.iter().any(|known| **known == *name) || names.len() >= MAX_NAMES {
        return;
    }
    names.push(name.into());
    if state.reader.has_task() {
        let gate = catalogs.worker.rows.gate(database.key.protocol);
        state.clients.uses.push(gate.enter(name));
    }
}

/// Starts a reader of `database` on this worker, if there is work and no reader. Helps a reader that
/// has no connection.
pub(super) fn ensure(catalogs: &Rc<Catalogs>, database: &Arc<Database>, state: &mut State) {
    errand::look_in_pool(catalogs, database, state);
    if !state.needs_reader() {
        return;
    }
    let gate = catalogs.worker.rows.gate(database.key.protocol);
    let uses = state.clients.names.iter().map(|name| gate.enter(name));
    let uses: Vec<_> = uses
        .filter(|used| !is_drained(catalogs, database, used))
        .collect();
    state.clients.names = uses.iter().map(|used| used.database().into()).collect();
    let place = Arc::clone(&catalogs.databases.readers);
    let has_place = Arc::strong_count(&place) - 1 <= MAX_READERS;
    if !has_place {
        let text = format!("more than {MAX_READERS} databases wait for a read");
        state.problem = Some(Failure::Failed(text));
    }
    if !has_place || uses.is_empty() {
        state.requests.attempted = state.requests.issued;
        return;
    }
    state.reader = ReaderPhase::Running;
    state.requests.restart_waits(Instant::now());
    state.clients.uses = uses;
    let reader = Reader {
        catalogs: Rc::clone(catalogs),
        database: Arc::clone(database),
    };
    driver::spawn(async move {
        Box::pin(reader.run()).await;
        drop(place);
    });
}

/// Whether the database is paused or in a cutover, and no transaction is left that could need its
/// catalog.
fn is_drained(catalogs: &Catalogs, database: &Database, used: &DatabaseUse) -> bool {
    let rows = &catalogs.worker.rows;
    let key = &database.key;
    used.is_paused() && rows.ledger(Protocol::Pgsql).count(Some(used.database())) == 0
        || rows.cutovers(key.protocol).is_closing(key.hostgroup)
}

impl Reader {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.database.state.lock()
    }

    pub(super) fn ticker(&self) -> &Ticker {
        self.catalogs.worker.ticker()
    }

    async fn run(&self) {
        let mut memory = self.state().memory.take().unwrap_or_default();
        let is_put_off = loop {
            if let Some(server) = self.server() {
                let quota = (self.catalogs.databases).quota(server.protocol, &server.address);
                if !self.await_budget(&quota).await {
                    break true;
                }
                self.visit(&server, &quota, &mut memory).await;
            } else {
                let attempt = Attempt::begin(&mut self.state());
                let failure = Failure::Unreachable("no server of the hostgroup is ONLINE".into());
                publish(self, attempt, Err(failure));
            }
            // An attempt that has left no verdict is repeated, but not at once.
            let lacks_verdict = {
                let state = self.state();
                state.requests.is_in_doubt() || state.has_lapsed
            };
            if !self.next_attempt(|| lacks_verdict).await || self.state().awaits_login() {
                break false;
            }
        };
        let state = &mut *self.state();
        state.memory = Some(memory);
        // After a PAUSE or a DROP DATABASE, the name may stand for another database.
        if state.reader == ReaderPhase::Stopping || self.is_paused(state) {
            state.freshness = Freshness::default();
        }
        state.reader = ReaderPhase::Absent;
        let _uses = take(&mut state.clients.uses);
        // A request may have come meanwhile, or by a name that is not paused.
        if state.requests.is_pending() && !is_put_off {
            ensure(&self.catalogs, &self.database, state);
            self.database.attempts.send_replace(());
        }
    }

    async fn visit(&self, server: &ProbedServer, quota: &Arc<Quota>, memory: &mut Memory) {
        if memory.server.as_ref() != Some(server) {
            *memory = Memory {
                server: Some(server.clone()),
                schemas: take(&mut memory.schemas),
                ..Memory::default()
            };
        }
        let mut visit = Visit {
            reader: self,
            quota,
            accounts: Accounts::new(Owner::Reader(self), server, take(&mut memory.accounts)),
            memory,
            turn: None,
            slow: None,
        };
        visit.work().await;
        (self.state().reader).shift(ReaderPhase::Polling, ReaderPhase::Running);
        visit.accounts.disconnect().await;
        visit.memory.accounts = take(&mut visit.accounts.known);
    }

    /// Waits until the budget admits the next attempt, and for a pause in a migration until a poll is
    /// due. Returns `false` if no attempt is needed any more.
    async fn await_budget(&self, quota: &Arc<Quota>) -> bool {
        let due = self.ticker().now() + POLL_TICKS;
        loop {
            {
                let state = &mut *self.state();
                let now = Instant::now();
                state.quota = Some(Arc::clone(quota));
                let is_early = self.ticker().now() < due && state.is_being_changed(now);
                if !is_early && quota.admits(state.requests.priority()) {
                    return true;
                }
                if self.is_paused(state) || !state.needs_polls(now) {
                    return false;
                }
                state.attempt_began = None;
                state.requests.restart_waits(now);
            }
            self.await_wake_or_tick().await;
        }
    }

    /// Waits for a request or, as long as `polls` is true, for the next poll. Returns `false` if
    /// there is no reason for another attempt.
    async fn next_attempt(&self, polls: impl Fn() -> bool) -> bool {
        let due = self.ticker().now() + POLL_TICKS;
        loop {
            {
                let state = self.state();
                if self.is_paused(&state) {
                    return false;
                }
                if state.requests.is_pending() {
                    return true;
                }
                if !state.needs_polls(Instant::now()) || !polls() {
                    return false;
                }
                if self.ticker().now() >= due {
                    return true;
                }
            }
            self.await_wake_or_tick().await;
        }
    }

    async fn await_wake_or_tick(&self) {
        tokio::select! {
            () = self.database.wake.notified() => {}
            () = self.ticker().next_tick() => {}
        }
    }

    /// Waits for this many `ticks`, unless the verdict is awaited: a login is then quicker.
    async fn await_ticks(&self, ticks: u64) {
        tokio::select! {
            () = self.needed() => {}
            () = self.ticker().reaches(self.ticker().now() + ticks) => {}
        }
    }

    /// Completes when a client waits for the verdict.
    async fn needed(&self) {
        while self.state().requests.priority() != Priority::Needed {
            self.database.wake.notified().await;
        }
    }

    /// Completes when an attempt must be given up. Returns `None` if the attempt must begin again, because
    /// it was slow and has to give way, or because `server` may be frozen and is no longer the one to read.
    async fn limit<'q>(
        &self,
        server: &ProbedServer,
        quota: &'q Quota,
        mut slow: Option<SemaphorePermit<'q>>,
    ) -> Option<Failure> {
        let began = Instant::now();
        while self.reads_from(server) {
            if slow.is_none() && began.elapsed() >= SLOW_ATTEMPT {
                slow = quota.slow.try_acquire().ok();
                if slow.is_none() && quota.has_waiters() {
                    break;
                }
            }
            if began.elapsed() >= ATTEMPT_LIMIT {
                let text = format!("{} has not answered", server.address);
                return Some(Failure::Failed(text));
            }
            self.ticker().next_tick().await;
        }
        None
    }

    fn is_paused(&self, state: &State) -> bool {
        (state.clients.uses.iter()).any(|used| is_drained(&self.catalogs, &self.database, used))
    }

    fn reads_from(&self, server: &ProbedServer) -> bool {
        self.server().as_ref() == Some(server)
    }

    /// The server to read from: the writer or, while there is none, one of its replicas. A
    /// shunned server comes last, because the others of its hostgroup go on serving clients.
    ///
    /// The reader also leaves a server that it cannot reach. Clients keep their connections until
    /// there is a verdict, so they may never try that server and shun it.
    fn server(&self) -> Option<ProbedServer> {
        let worker = &self.catalogs.worker;
        let key = &self.database.key;
        let config = worker.config();
        let candidates = worker.candidates();
        let pair = config.side(key.protocol).pair_of_writer(key.hostgroup);
        let online = std::iter::once(key.hostgroup)
            .chain(pair.map(|pair| pair.reader))
            .flat_map(|hostgroup| candidates.of(key.protocol, hostgroup))
            .filter(|candidate| candidate.open && candidate.server.status == ServerStatus::Online);
        let best = (online.clone()).min_by_key(|candidate| candidate.row.health.is_shunned())?;
        let equals: Vec<_> = online
            .filter(|candidate| candidate.server.hostgroup == best.server.hostgroup)
            .filter(|candidate| candidate.row.health.is_shunned() == best.row.health.is_shunned())
            .collect();
        let unreached = self.database.unreached.load(Ordering::Relaxed);
        // Another worker may have shunned a server meanwhile, so `equals` can be empty.
        let chosen = (unreached.checked_rem(equals.len())).map_or(best, |at| equals[at]);
        Some(ProbedServer::of(key.protocol, &chosen.server))
    }
}

impl Visit<'_> {
    async fn work(&mut self) {
        let mut step = Step::AwaitTurn;
        if !self.quota.has_free_turn() {
            self.quota.note_crowded();
            step = Step::PollWithoutTurn;
        }
        loop {
            step = match step {
                Step::PollWithoutTurn if self.confirm().await => return,
                Step::PollWithoutTurn => {
                    self.memory.way = Way::Own;
                    Step::AwaitTurn
                }
                Step::AwaitTurn if self.await_turn().await => Step::Try(self.memory.way),
                Step::Try(Way::Borrowed) if self.confirm().await => Step::KeepTurn,
                Step::Try(Way::Borrowed) if self.reader.state().is_dismissed() => return,
                Step::Try(Way::Borrowed) => Step::Try(Way::Own),
                Step::Try(Way::Own) if self.attempt().await => Step::KeepTurn,
                Step::KeepTurn if self.keep_turn().await => Step::Try(self.memory.way),
                Step::AwaitTurn | Step::Try(Way::Own) | Step::KeepTurn => return,
            };
        }
    }

    /// Polls on a client's connection. Returns whether that has confirmed the verdict.
    async fn confirm(&mut self) -> bool {
        let reader = self.reader;
        let has_failed = (self.memory.borrow_failed).is_some_and(|at| at.elapsed() < BORROW_PAUSE);
        if has_failed || !self.memory.progress.is_current {
            return false;
        }
        // The statement that has caused a routine poll runs first. It would otherwise open a second
        // connection.
        if !reader.state().requests.is_urgent() {
            reader.await_ticks(1).await;
        }
        let (mut attempt, roles) = {
            let state = &mut *reader.state();
            if state.requests.must_read {
                return false;
            }
            (Attempt::begin(state), state.connections.accounts.clone())
        };
        let lender = self.accounts.lender(&reader.database.key.scope);
        let sql = pgsql::confirmation(&self.memory.progress);
        let asked = Instant::now();
        let given_up = async {
            // This lets the worker look into its pool, even if the wait ends at once.
            driver::yield_now().await;
            reader.await_ticks(BORROW_TICKS).await;
        };
        let (rows, spent) = match errand::ask(reader, lender, &sql, BORROW_LIMIT, given_up).await {
            Ok(answer) => answer,
            Err(Unanswered::NoConnection) => return false,
            Err(Unanswered::Failed) => {
                self.memory.borrow_failed = Some(Instant::now());
                return false;
            }
        };
        attempt.charge(self.quota, attempt.priority, spent);
        let [snapshot, hash, polled @ ..] = &rows.concat()[..] else {
            return false;
        };
        let mut next = self.memory.progress.clone();
        if !next.note(polled) || !next.is_current || roles.as_ref() != Some(hash) {
            return false;
        }
        attempt.tables.clone_from(&next.tables);
        self.memory.progress = next;
        // A standby has no snapshot.
        attempt.snapshot =
            (!snapshot.is_empty()).then(|| Snapshot::new(self.quota, asked, snapshot.clone()));
        publish(reader, attempt, Ok(ReadResult::default()));
        true
    }

    /// Waits for a turn. Returns `false` after a PAUSE, if another server is to be read, or if the
    /// readers ahead have used up the budget.
    async fn await_turn(&mut self) -> bool {
        let reader = self.reader;
        let turn = async {
            if self.memory.is_slow {
                self.slow = self.quota.slow.acquire().await.ok();
            }
            self.turn = self.quota.turn(reader.needed()).await;
        };
        let needless = async {
            while !reader.is_paused(&reader.state()) && reader.reads_from(self.accounts.server) {
                reader.ticker().next_tick().await;
            }
        };
        let has_turn = tokio::select! {
            biased;
            () = turn => true,
            () = needless => false,
        };
        has_turn && self.quota.admits(reader.state().requests.priority())
    }

    /// Waits for the next attempt. Returns `false` if the turn is needed elsewhere, or no longer here.
    async fn keep_turn(&self) -> bool {
        let Self { reader, quota, .. } = self;
        (reader.state().reader).shift(ReaderPhase::Running, ReaderPhase::Polling);
        let keeps_turn = || !quota.has_waiters() && reader.reads_from(self.accounts.server);
        // The connection stays during the wait for the budget: a full server would give no new one.
        let is_due =
            async { reader.next_attempt(keeps_turn).await && reader.await_budget(quota).await };
        tokio::select! {
            biased;
            () = quota.await_waiter() => false,
            is_due = is_due => is_due && keeps_turn(),
        }
    }

    /// Reads on the reader's own connection, and publishes the outcome. Returns whether the server
    /// has answered.
    async fn attempt(&mut self) -> bool {
        let Self { reader, quota, .. } = *self;
        let mut attempt = Attempt::begin(&mut reader.state());
        let limit = reader.limit(self.accounts.server, quota, self.slow.take());
        let outcome = tokio::select! {
            biased;
            outcome = self.read(&mut attempt) => Some(outcome),
            failure = limit => failure.map(Err),
        };
        attempt.charge(quota, attempt.priority, take(&mut self.accounts.spent));
        self.memory.is_slow = outcome.is_none();
        let mut answers = false;
        if let Some(outcome) = outcome {
            let is_read = matches!(&outcome, Ok(result) if result.refusal.is_none());
            answers = is_read || self.accounts.is_connected();
            if matches!(&outcome, Err(Failure::Unreachable(_))) {
                reader.database.unreached.fetch_add(1, Ordering::Relaxed);
            }
            publish(reader, attempt, outcome);
            let leave = Box::pin(self.accounts.leave_if_in_the_way());
            let _is_late = reader.ticker().guard(LEAVE_LIMIT, leave).await;
        }
        let is_kept = self.accounts.is_connected();
        self.memory.way = if is_kept { Way::Own } else { Way::Borrowed };
        answers
    }

    async fn read(&mut self, attempt: &mut Attempt) -> Result<ReadResult, Failure> {
        if self.accounts.server.protocol == Protocol::Mysql {
            return mysql::read(self, attempt).await;
        }
        if attempt.must_read {
            self.memory.progress.is_current = false;
        }
        // A snapshot spares the other databases of an unchanged server their logins.
        if self.quota.is_crowded() {
            let asked = Instant::now();
            let answer = unless_refused(self.accounts.query_as_either(pgsql::SNAPSHOT).await)?;
            let text = answer.and_then(|(_, rows)| rows.concat().pop());
            attempt.snapshot = text.map(|text| Snapshot::new(self.quota, asked, text));
        }
        let result = pgsql::read(&mut self.accounts, &mut self.memory.progress).await?;
        attempt.tables = (self.memory.progress.tables.clone()).filter(|_| result.refusal.is_none());
        Ok(result)
    }
}
