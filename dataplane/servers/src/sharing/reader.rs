//! The catalog reader: a task that keeps one database's catalog current.
//!
//! A reader that has a turn at the server's [`Quota`] polls every two seconds. When another reader
//! needs the turn, the reader ends, and the next statement that finds an old verdict starts a new
//! one. That reader needs a turn only if it cannot confirm the verdict on a client's connection.
//!
//! A query has two [`Way`]s to a server. [`Step`] shows how a reader chooses between them.

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorumsql_config::{Protocol, ServerStatus};
use quorumsql_io::driver;
use quorumsql_wire::sql::NameKey;
use tokio::sync::SemaphorePermit;

use super::accounts::{Account, AccountKind, Accounts, Failure};
use super::catalog::Catalog;
use super::database::{Database, MAX_READERS};
use super::errand::Unanswered;
use super::mysql::changes::ChangeDetector;
use super::progress::{Change, Progress};
use super::quota::{Quota, Snapshot};
use super::state::{Freshness, ReaderEvent, ReaderPhase, State};
use super::verdicts::{Attempt, publish};
use super::{Catalogs, errand, mysql, pgsql};
use crate::pool::{DatabaseUse, Lender};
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
    /// See [`Connections::accounts`](super::state::Connections::accounts).
    pub(super) accounts: Option<String>,
    /// The grant for lack of which the server does not show its code.
    pub(super) refusal: Option<String>,
    /// MySQL: the wanted schemas that are left to the next attempt.
    pub(super) postponed: HashSet<NameKey>,
    /// MySQL: the catalog differs from the last only by schemas that no shared connection has used.
    pub(super) has_only_unused_code: bool,
}

/// The state that lets a reader see cheaply that nothing has changed on its server.
#[derive(Default)]
pub(super) struct PollState {
    pub(super) pgsql: Progress,
    /// Unlike the rest, the schemas outlast a change of the server.
    pub(super) mysql: mysql::Schemas,
    pub(super) changes: ChangeDetector,
}

/// What one reader of a database leaves for the next. It is valid for one server.
pub(super) struct Memory {
    server: ProbedServer,
    poll_state: PollState,
    accounts: [Account; 2],
    /// The last attempt was slow, and had to give way.
    is_slow: bool,
    /// The way that the next attempt of a turn tries first.
    way: Way,
    /// When a poll on a borrowed connection last failed.
    borrow_failed: Option<Instant>,
}

/// A way to the server.
#[derive(Clone, Copy)]
enum Way {
    /// The reader's own connection, which needs a turn.
    Own,
    /// A client's connection (`errand`). It has that client's account, so a poll there can only confirm
    /// the verdict. Any other answer is checked on the reader's own connection.
    Borrowed,
}

/// What a reader does next for one server.
///
/// ```text
///             no free turn                        confirmed
/// AwaitBudget ───────────► PollWithoutTurn ───────────────────────► Leave
///      │                          │                                   ▲
///      └──────► AwaitTurn ◄───────┘                                   │
///                   └─► Try(Borrowed) ─► Try(Own) ─► KeepTurn ────────┘
///                             ▲                         │     turn is wanted
///                             └──── next poll is due ───┘
/// ```
/// An attempt begins at `Try(Own)` while the reader has kept its connection.
#[derive(Clone, Copy)]
enum Step {
    AwaitBudget,
    PollWithoutTurn,
    AwaitTurn,
    Try(Way),
    KeepTurn,
    Leave,
}

/// A reader's permits of the server's [`Quota`].
struct Turn<'q> {
    slow: Option<SemaphorePermit<'q>>,
    _permit: Option<SemaphorePermit<'q>>,
}

/// How an attempt on the reader's own connection has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AttemptEnd {
    Answered,
    Unanswered,
    /// See [`Reader::limit`].
    GaveWay,
}

/// Records that clients use the database under `name`, so that a PAUSE of it ends the reader.
pub(super) fn note_name(catalogs: &Catalogs, database: &Database, state: &mut State, name: &str) {
    if state.clients.names.iter().any(|known| **known == *name)
        || state.clients.names.len() >= MAX_NAMES
    {
        return;
    }
    state.clients.names.push(name.into());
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
    let place = Arc::clone(&catalogs.databases.readers).try_acquire_owned();
    if place.is_err() {
        let text = format!("more than {MAX_READERS} databases wait for a read");
        state.problem = Some(Failure::Failed(text));
    }
    let Some(place) = place.ok().filter(|_| !uses.is_empty()) else {
        state.requests.attempted = state.requests.issued;
        return;
    };
    state.note_reader(ReaderEvent::Started);
    state.clients.uses = uses;
    let (catalogs, database) = (Rc::clone(catalogs), Arc::clone(database));
    driver::spawn(async move {
        let reader = Reader {
            catalogs: &catalogs,
            database: &database,
        };
        Box::pin(reader.run()).await;
        drop(place);
    });
}

/// Whether the database is paused or in a cutover, and no transaction is left that could need its
/// catalog.
fn is_drained(catalogs: &Catalogs, database: &Database, used: &DatabaseUse) -> bool {
    let (rows, key) = (&catalogs.worker.rows, &database.key);
    used.is_paused() && rows.ledger(Protocol::Pgsql).count(Some(used.database())) == 0
        || rows.cutovers(key.protocol).is_closing(key.hostgroup)
}

impl Memory {
    fn new(server: ProbedServer, former: Option<Box<Self>>) -> Box<Self> {
        let schemas = former.map(|former| former.poll_state.mysql);
        Box::new(Self {
            server,
            poll_state: PollState {
                mysql: schemas.unwrap_or_default(),
                ..PollState::default()
            },
            accounts: Default::default(),
            is_slow: false,
            way: Way::Own,
            borrow_failed: None,
        })
    }
}

struct Reader<'a> {
    catalogs: &'a Rc<Catalogs>,
    database: &'a Arc<Database>,
}

impl Reader<'_> {
    async fn run(&self) {
        let mut memory = self.database.state.lock().memory.take();
        loop {
            if let Some(server) = self.server() {
                let former = memory.take_if(|memory| memory.server != server);
                let memory = memory.get_or_insert_with(|| Memory::new(server, former));
                if self.serve(memory).await.is_break() {
                    break;
                }
            } else {
                let attempt = Attempt::begin(&mut self.database.state.lock());
                let failure = Failure::Unreachable("no server of the hostgroup is ONLINE".into());
                publish(self.catalogs, self.database, attempt, Err(failure));
            }
            // An attempt that has left no verdict is repeated, but not at once.
            let lacks_verdict = {
                let state = self.database.state.lock();
                state.requests.is_in_doubt() || state.has_lapsed()
            };
            let is_due = self.next_attempt(|| lacks_verdict).await;
            if !is_due || self.database.state.lock().awaits_login() {
                break;
            }
        }
        let state = &mut *self.database.state.lock();
        state.memory = memory;
        // After a PAUSE or a DROP DATABASE, the name may stand for another database.
        if state.reader == ReaderPhase::Stopping || self.is_paused(state) {
            state.freshness = Freshness::default();
        }
        state.note_reader(ReaderEvent::Ended);
        let _uses = std::mem::take(&mut state.clients.uses);
        // A request may have come meanwhile, or by a name that is not paused.
        if state.requests.is_pending() {
            ensure(self.catalogs, self.database, state);
            self.database.attempts.send_replace(());
        }
    }

    /// Waits until the budget admits the next attempt. Returns `false` if none is needed any more.
    async fn await_budget(&self, quota: &Arc<Quota>) -> bool {
        self.database.state.lock().quota = Some(Arc::clone(quota));
        while !self.is_admitted(quota) {
            tokio::select! {
                () = self.database.wake.notified() => {}
                () = self.catalogs.worker.ticker().next_tick() => {}
            }
            let state = self.database.state.lock();
            if self.is_paused(&state) || !state.needs_polls(Instant::now()) {
                return false;
            }
        }
        true
    }

    fn is_admitted(&self, quota: &Quota) -> bool {
        quota.admits(self.database.state.lock().requests.priority())
    }

    /// Takes the [`Step`]s for one server. Breaks if no attempt is needed any more.
    async fn serve(&self, memory: &mut Memory) -> ControlFlow<()> {
        let Memory {
            server,
            poll_state,
            accounts,
            is_slow,
            way,
            borrow_failed,
        } = memory;
        let server = &*server;
        let quota = &(self.catalogs.databases).quota(server.protocol, &server.address);
        let mut accounts = Accounts::new(self.catalogs, self.database, server, accounts);
        let mut turn = None;
        let mut step = Step::AwaitBudget;
        loop {
            step = match step {
                Step::AwaitBudget if !self.await_budget(quota).await => {
                    return ControlFlow::Break(());
                }
                Step::AwaitBudget if quota.has_free_turn() => Step::AwaitTurn,
                Step::AwaitBudget => Step::PollWithoutTurn,
                Step::PollWithoutTurn => {
                    quota.note_crowded();
                    if self
                        .confirm(server, quota, &mut poll_state.pgsql, borrow_failed)
                        .await
                    {
                        Step::Leave
                    } else {
                        *way = Way::Own;
                        Step::AwaitTurn
                    }
                }
                Step::AwaitTurn => {
                    turn = self.await_turn(server, quota, *is_slow).await;
                    turn.as_ref().map_or(Step::Leave, |_| Step::Try(*way))
                }
                Step::Try(Way::Borrowed) => {
                    if self
                        .confirm(server, quota, &mut poll_state.pgsql, borrow_failed)
                        .await
                    {
                        Step::KeepTurn
                    } else if self.is_dismissed() {
                        Step::Leave
                    } else {
                        Step::Try(Way::Own)
                    }
                }
                Step::Try(Way::Own) => {
                    let slow = turn.as_mut().and_then(|turn| turn.slow.take());
                    let end = self.attempt(&mut accounts, poll_state, quota, slow).await;
                    *is_slow = end == AttemptEnd::GaveWay;
                    *way = if accounts.is_connected() {
                        Way::Own
                    } else {
                        Way::Borrowed
                    };
                    match end {
                        AttemptEnd::Answered => Step::KeepTurn,
                        AttemptEnd::Unanswered | AttemptEnd::GaveWay => Step::Leave,
                    }
                }
                Step::KeepTurn if self.keep_turn(server, quota).await => Step::Try(*way),
                Step::KeepTurn | Step::Leave => break,
            };
        }
        (self.database.state.lock()).note_reader(ReaderEvent::LeftTurn);
        accounts.disconnect().await;
        ControlFlow::Continue(())
    }

    /// Polls on a client's connection. Returns whether that has confirmed the verdict.
    async fn confirm(
        &self,
        server: &ProbedServer,
        quota: &Arc<Quota>,
        progress: &mut Progress,
        failed: &mut Option<Instant>,
    ) -> bool {
        let has_failed = failed.is_some_and(|at| at.elapsed() < BORROW_PAUSE);
        if has_failed || !progress.has_fingerprint() {
            return false;
        }
        // The statement that has caused a routine poll runs first. It would otherwise open a second
        // connection.
        self.await_ticks(1).await;
        let (mut attempt, accounts) = {
            let state = &mut *self.database.state.lock();
            if state.requests.must_read {
                return false;
            }
            (Attempt::begin(state), state.connections.accounts.clone())
        };
        let lender = Lender {
            address: server.address.clone(),
            scope: self.database.key.scope.to_string(),
        };
        let sql = pgsql::confirmation(progress);
        let asked = Instant::now();
        let given_up = async {
            // This lets the worker look into its pool, even if the wait ends at once.
            driver::yield_now().await;
            self.await_ticks(BORROW_TICKS).await;
        };
        let errand = errand::ask(
            (self.catalogs, self.database),
            lender,
            (&sql, BORROW_LIMIT),
            given_up,
        );
        let (rows, spent) = match errand.await {
            Ok(answer) => answer,
            Err(Unanswered::NoConnection) => return false,
            Err(Unanswered::Failed) => {
                *failed = Some(Instant::now());
                return false;
            }
        };
        attempt.charge(quota, attempt.priority, spent);
        let [snapshot, hash, polled @ ..] = &rows.concat()[..] else {
            return false;
        };
        let mut next = progress.clone();
        if next.note(polled) != Change::None || accounts.as_ref() != Some(hash) {
            return false;
        }
        *progress = next;
        // A standby has no snapshot.
        attempt.snapshot =
            (!snapshot.is_empty()).then(|| Snapshot::new(quota, asked, snapshot.clone()));
        publish(
            self.catalogs,
            self.database,
            attempt,
            Ok(ReadResult::default()),
        );
        true
    }

    /// Waits for this many `ticks`, unless the verdict is awaited: a login is then quicker.
    async fn await_ticks(&self, ticks: u64) {
        for _ in 0..ticks {
            tokio::select! {
                biased;
                () = self.urgent() => return,
                () = self.catalogs.worker.ticker().next_tick() => {}
            }
        }
    }

    /// Waits for a turn. Returns `None` after a PAUSE, or if another server is to be read.
    async fn await_turn<'q>(
        &self,
        server: &ProbedServer,
        quota: &'q Quota,
        is_slow: bool,
    ) -> Option<Turn<'q>> {
        let turn = async {
            let slow = if is_slow {
                quota.slow.acquire().await.ok()
            } else {
                None
            };
            let _permit = quota.turn(self.urgent()).await;
            Turn { slow, _permit }
        };
        tokio::select! {
            biased;
            turn = turn => Some(turn),
            () = self.interrupted(server, || self.is_paused(&self.database.state.lock())) => None,
        }
    }

    /// Waits for the next attempt. Returns `false` if the turn is needed elsewhere, or no longer here.
    async fn keep_turn(&self, server: &ProbedServer, quota: &Arc<Quota>) -> bool {
        (self.database.state.lock()).note_reader(ReaderEvent::KeptTurn);
        let keeps_turn = || !quota.has_waiters() && self.server().as_ref() == Some(server);
        let asked_for_turn = async {
            while !quota.has_waiters() {
                quota.wanted.notified().await;
            }
        };
        // The connection stays during the wait for the budget: a full server would give no new one.
        let is_due =
            async { self.next_attempt(keeps_turn).await && self.await_budget(quota).await };
        tokio::select! {
            biased;
            () = asked_for_turn => false,
            is_due = is_due => is_due && keeps_turn(),
        }
    }

    /// Whether a client needs the database without connections, and nobody waits for a verdict.
    fn is_dismissed(&self) -> bool {
        let state = self.database.state.lock();
        state.reader == ReaderPhase::Stopping && !state.requests.is_pending()
    }

    /// Reads on the reader's own connection, and publishes the outcome.
    async fn attempt<'q>(
        &self,
        accounts: &mut Accounts<'_>,
        poll_state: &mut PollState,
        quota: &'q Arc<Quota>,
        slow: Option<SemaphorePermit<'q>>,
    ) -> AttemptEnd {
        let server = accounts.server;
        let mut attempt = Attempt::begin(&mut self.database.state.lock());
        let read = read(accounts, poll_state, quota, &mut attempt);
        let outcome = self.limit(read, server, quota, slow).await;
        attempt.charge(quota, attempt.priority, std::mem::take(&mut accounts.spent));
        let Some(outcome) = outcome else {
            return AttemptEnd::GaveWay;
        };
        let is_read = matches!(&outcome, Ok(result) if result.refusal.is_none());
        let answers = is_read || accounts.is_connected();
        if matches!(&outcome, Err(Failure::Unreachable(_))) {
            self.database.unreached.fetch_add(1, Ordering::Relaxed);
        }
        publish(self.catalogs, self.database, attempt, outcome);
        let leave = Box::pin(accounts.leave_if_in_the_way());
        if self
            .catalogs
            .worker
            .ticker()
            .guard(LEAVE_LIMIT, leave)
            .await
            .is_err()
        {
            accounts.close(AccountKind::Monitor);
            accounts.close(AccountKind::Client);
        }
        if answers {
            AttemptEnd::Answered
        } else {
            AttemptEnd::Unanswered
        }
    }

    /// Runs an attempt within its limits. Returns `None` if it must begin again, because it was
    /// slow and had to give way, or because another server is now the one to read from.
    async fn limit<'q>(
        &self,
        read: impl Future<Output = Result<ReadResult, Failure>>,
        server: &ProbedServer,
        quota: &'q Quota,
        mut slow: Option<SemaphorePermit<'q>>,
    ) -> Option<Result<ReadResult, Failure>> {
        let (began, mut gives_way) = (Instant::now(), false);
        let is_over = || {
            if slow.is_none() && began.elapsed() >= SLOW_ATTEMPT {
                slow = quota.slow.try_acquire().ok();
                gives_way = slow.is_none() && quota.has_waiters();
            }
            gives_way || began.elapsed() >= ATTEMPT_LIMIT
        };
        tokio::select! {
            biased;
            outcome = read => return Some(outcome),
            () = self.interrupted(server, is_over) => {}
        }
        let text = format!("{} has not answered", server.address);
        let is_given_up = !gives_way && self.server().as_ref() == Some(server);
        is_given_up.then_some(Err(Failure::Failed(text)))
    }

    /// Completes when `is_over`, or when another server becomes the one to read from, because this
    /// `server` may be frozen.
    async fn interrupted(&self, server: &ProbedServer, mut is_over: impl FnMut() -> bool) {
        while !is_over() && self.server().as_ref() == Some(server) {
            self.catalogs.worker.ticker().next_tick().await;
        }
    }

    /// Completes when a statement or a connection waits for the verdict.
    async fn urgent(&self) {
        while !self.database.state.lock().requests.is_urgent() {
            self.database.wake.notified().await;
        }
    }

    /// Waits for a request or, as long as `polls` is true, for the next poll. Returns `false` if
    /// there is no reason for another attempt.
    async fn next_attempt(&self, polls: impl Fn() -> bool) -> bool {
        let ticker = self.catalogs.worker.ticker();
        let due = ticker.now() + POLL_TICKS;
        loop {
            {
                let state = self.database.state.lock();
                if self.is_paused(&state) {
                    return false;
                }
                if state.requests.is_pending() {
                    return true;
                }
                if !state.needs_polls(Instant::now()) || !polls() {
                    return false;
                }
                if ticker.now() >= due {
                    return true;
                }
            }
            tokio::select! {
                () = self.database.wake.notified() => {}
                () = ticker.next_tick() => {}
            }
        }
    }

    fn is_paused(&self, state: &State) -> bool {
        (state.clients.uses.iter()).any(|used| is_drained(self.catalogs, self.database, used))
    }

    /// The server to read from: the writer or, while there is none, one of its replicas. A
    /// shunned server comes last, because the others of its hostgroup go on serving clients.
    ///
    /// The reader also leaves a server that it cannot reach. Clients keep their connections until
    /// there is a verdict, so they may never try that server and shun it.
    fn server(&self) -> Option<ProbedServer> {
        let (worker, key) = (&self.catalogs.worker, &self.database.key);
        let (config, candidates) = (worker.config(), worker.candidates());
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

async fn read(
    accounts: &mut Accounts<'_>,
    poll_state: &mut PollState,
    quota: &Arc<Quota>,
    attempt: &mut Attempt,
) -> Result<ReadResult, Failure> {
    if accounts.server.protocol == Protocol::Mysql {
        let asked = Instant::now();
        let result = mysql::read(accounts, poll_state, quota, attempt).await?;
        let counters = Snapshot::new(quota, asked, poll_state.changes.counters());
        attempt.snapshot = (poll_state.changes.settled_until())
            .filter(|_| poll_state.mysql.is_settled)
            .map(|end| counters.until(end));
        return Ok(result);
    }
    if attempt.must_read {
        poll_state.pgsql.require_read();
    }
    if quota.is_crowded() {
        attempt.snapshot = snapshot(accounts, quota).await?;
    }
    pgsql::read(accounts, poll_state).await
}

/// Takes a snapshot, which spares the other databases of an unchanged server their logins.
async fn snapshot(
    accounts: &mut Accounts<'_>,
    quota: &Arc<Quota>,
) -> Result<Option<Snapshot>, Failure> {
    for who in [AccountKind::Monitor, AccountKind::Client] {
        let asked = Instant::now();
        match accounts.query(who, pgsql::SNAPSHOT).await {
            Err(failure) if failure.is_refusal() => {}
            rows => {
                let text = rows?.concat().pop();
                return Ok(text.map(|text| Snapshot::new(quota, asked, text)));
            }
        }
    }
    Ok(None)
}

/// Runs `judge` on another thread, because a large catalog would hold up this worker's clients.
pub(super) async fn judge_off_worker<T: Send + 'static>(
    catalogs: &Catalogs,
    judge: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let judged = catalogs.databases.judging.run("", judge).await;
    judged.ok_or_else(|| Failure::Failed("the node has no thread to read the catalog".into()))
}
