//! The connections that a session keeps from other clients until a late verdict names their suspects.
//! The header of [`super`] explains why. A hold pins nobody: it passes the suspects to the session's check.
//!
//! ```text
//! in use ◄─► aside ─── verdict has suspects ──► suspected ─► the session's check
//!    │         ├────── verdict has none ──────► pool
//!    │         └─ wanted ─► cleaning ─────────► pool; aside again if the server shows state
//!    └─ lost ─► gone ◄─────────┘
//!                └──── verdict has suspects ──► the session ends
//! ```
//! A session that has written on a connection which is gone runs nothing until the verdict. On a full
//! server, a connection that is aside also runs the reader's queries (`errand`).

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_io::{Ticker, driver};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::CloseReason;
use tokio::sync::Notify;

use super::errand::Errand;
use super::object::Risk;
use super::record::{Finding, Outcome, Record};
use super::{Catalogs, View, reader};
use crate::pool::{ConnectionRequest, Dialect, Holder, PooledConnection};

/// A session's connections that wait for a verdict. An empty hold costs one branch.
pub struct Hold<D: Dialect>(Option<Rc<RefCell<Held<D>>>>);

struct Held<D: Dialect> {
    catalogs: Rc<Catalogs>,
    /// The record of the connection that the session is using.
    in_use: Option<Record>,
    aside: Vec<(Record, Aside<D>)>,
    /// The record of the connection that the task is cleaning, or uses for an errand.
    cleaning: Option<Record>,
    /// The records of connections that are gone, one for each catalog.
    gone: Vec<Record>,
    /// The connections whose verdict has found suspects, until the session takes them.
    suspected: Vec<(Record, PooledConnection<D>, Finding)>,
    has_lost_state: bool,
    /// Wakes the task that [`attend`]s to `aside`, while there is one.
    task: Option<Rc<Notify>>,
    /// Makes the session take a connection from `suspected`.
    wake: Option<Box<dyn Fn()>>,
}

struct Aside<D: Dialect> {
    connection: PooledConnection<D>,
    /// False for a reader's connection: a session that is pinned there could not write.
    may_pin: bool,
    shows_state: bool,
}

/// What others need of a connection that is aside.
enum Need {
    /// PostgreSQL: a query of the reader, which changes nothing that the session would notice.
    Errand(Errand),
    Reset,
    /// The connection's place, because no reset cleans it.
    Close,
}

impl<D: Dialect> Aside<D> {
    /// Whether the connection stays with a living session although others need it.
    fn stays(&self, record: &Record) -> bool {
        record.has_call || self.shows_state
    }

    /// Whether the connection can run an errand. On MySQL that takes a reset.
    fn can_run_errands(&self, record: &Record) -> bool {
        match D::PROTOCOL {
            Protocol::Mysql => D::is_reset_as_new(&self.connection) && !self.stays(record),
            Protocol::Pgsql => !self.shows_state,
        }
    }

    /// Takes up what another client or the reader needs of the connection, if it can give that.
    fn take_need(&self, record: &Record, has_session: bool) -> Option<Need> {
        let connection = &self.connection;
        let mut state = record.database.state.lock();
        let has_errand = (state.errand.iter()).any(|errand| connection.is_of(&errand.lender));
        if has_errand && D::PROTOCOL == Protocol::Pgsql && self.can_run_errands(record) {
            return state.errand.take().map(Need::Errand);
        }
        drop(state);
        let may_reset = match D::PROTOCOL {
            Protocol::Mysql => D::is_reset_as_new(connection),
            Protocol::Pgsql => record.is_cleaned_by_reset(),
        };
        if has_session && self.stays(record) {
            None
        } else if may_reset {
            (has_errand || connection.is_wanted()).then_some(Need::Reset)
        } else {
            connection.is_place_wanted().then_some(Need::Close)
        }
    }

    /// Meets the `need`, unless the server shows state of a living session. Returns the connection
    /// if it stays aside.
    async fn meet(mut self, need: Need, ticker: &Ticker, has_session: bool) -> Option<Self> {
        if has_session && self.may_pin && !matches!(need, Need::Errand(_)) {
            self.shows_state = self.connection.shows_state().await?;
            if self.shows_state {
                return Some(self);
            }
        }
        match need {
            Need::Errand(errand) => {
                let is_usable = errand.run(ticker, &mut self.connection).await;
                return is_usable.then_some(self);
            }
            Need::Reset => self.connection.recycle().await,
            Need::Close => self.connection.close(CloseReason::StoredCode),
        }
        None
    }
}

impl<D: Dialect> Default for Hold<D> {
    fn default() -> Self {
        Self(None)
    }
}

impl<D: Dialect> Hold<D> {
    /// Whether the session may have a connection that waits for a verdict.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// Applies the verdicts that have come, and calls `look` unless the hold is empty.
    #[inline]
    fn with<T: Default>(&self, look: impl FnOnce(&mut Held<D>) -> T) -> T {
        self.0
            .as_ref()
            .map_or_else(T::default, |held| look(held.borrow_mut().resolve()))
    }

    /// Records that `connection` runs `statements` under an outdated verdict of `view`. A transaction
    /// that `has_ddl` may have run its new code under any name.
    #[cold]
    pub fn record<'s>(
        &mut self,
        catalogs: &Rc<Catalogs>,
        view: &View,
        connection: &mut PooledConnection<D>,
        schema: &str,
        statements: impl IntoIterator<Item = &'s Rc<KnownStatement>>,
        has_ddl: bool,
    ) {
        connection.set_withheld(true);
        // In session mode the connection stays with its client anyway, and is closed afterwards.
        if connection.is_reserved() {
            return;
        }
        let held = self.0.get_or_insert_with(|| {
            Rc::new(RefCell::new(Held {
                catalogs: Rc::clone(catalogs),
                in_use: None,
                aside: Vec::new(),
                cleaning: None,
                gone: Vec::new(),
                suspected: Vec::new(),
                has_lost_state: false,
                task: None,
                wake: None,
            }))
        });
        let in_use = &mut held.borrow_mut().in_use;
        in_use
            .get_or_insert_with(|| Record::new(view))
            .extend(catalogs, view, schema, statements, has_ddl);
    }

    /// The ticket for the session's earlier statements on a writer, which its next must follow.
    #[inline]
    pub fn ticket(&self, view: &View) -> u64 {
        self.with(|held| {
            let aside = held.aside.iter().filter(|(_, aside)| aside.may_pin);
            let records = aside.map(|(record, _)| record).chain(&held.in_use);
            records
                .filter(|record| record.is_of(view))
                .fold(0, |newest, record| record.ticket.max(newest))
        })
    }

    /// Whether the session's next statement must first [`Self::await_verdict`].
    #[inline]
    pub fn must_wait(&self) -> bool {
        self.with(|held| held.awaited().is_some())
    }

    /// Waits until the session may go on, for at most `limit`.
    pub async fn await_verdict(&self, limit: Duration) {
        let began = Instant::now();
        while began.elapsed() < limit
            && let Some(attempt) =
                self.with(|held| Some(next_attempt(&held.catalogs, held.awaited()?)))
        {
            attempt.await;
        }
    }

    /// Whether the session must end, because a connection that is gone had state.
    #[inline]
    pub fn has_lost_state(&self) -> bool {
        self.with(|held| held.has_lost_state)
    }

    /// Notes that the session has no connection in use. One that it has not released is gone.
    #[inline]
    pub fn note_no_connection(&mut self) {
        self.with(|held| held.in_use.take().map(|record| held.note_gone(record)));
    }

    /// Has the function from `wake` called, now or later, when a connection needs a check. An
    /// idle session would otherwise keep that connection.
    #[inline]
    pub fn wake_for_check(&mut self, wake: impl FnOnce() -> Box<dyn Fn()>) {
        self.with(|held| {
            held.wake.get_or_insert_with(wake);
            held.wake_if_suspected();
        });
    }

    /// Whether a verdict has found suspects on a connection to one of these hostgroups.
    #[inline]
    pub fn has_suspects_in(&self, is_meant: impl Fn(HostgroupId) -> bool) -> bool {
        self.with(|held| {
            let mut suspected = held.suspected.iter();
            suspected.any(|(_, connection, _)| is_meant(connection.hostgroup()))
        })
    }

    /// Gives the session of `holder` a connection whose verdict has found suspects. Call this between
    /// statements, while the session has no connection.
    #[cold]
    pub fn take_suspected(
        &mut self,
        holder: &Rc<Holder>,
    ) -> Option<(PooledConnection<D>, Finding)> {
        let (suspected, is_over) = self.with(|held| {
            held.in_use = None;
            (held.suspected.pop(), held.is_over())
        });
        if is_over {
            self.discard();
        }
        suspected.map(|(_, connection, finding)| (connection.attach(holder), finding))
    }

    /// Takes out a connection that was set aside and can serve `request`.
    #[inline]
    pub fn take(&mut self, request: &ConnectionRequest<'_, D>) -> Option<PooledConnection<D>> {
        let held = &mut *self.0.as_ref()?.borrow_mut();
        // A verdict may have come while the request waited. It counts again after the request.
        let suspected = held
            .suspected
            .extract_if(.., |(_, connection, _)| connection.serves(request));
        let aside = held
            .aside
            .extract_if(.., |(_, aside)| aside.connection.serves(request));
        let (record, connection) = (suspected.map(|(record, connection, _)| (record, connection)))
            .chain(aside.map(|(record, aside)| (record, aside.connection)))
            .next()?;
        held.in_use = Some(record);
        Some(connection.attach(request.holder))
    }

    /// Releases the session's connection, or sets it aside if it has a record.
    #[cold]
    pub fn release(&mut self, mut connection: PooledConnection<D>, may_pin: bool) {
        let Some(shared) = &self.0 else {
            return connection.release();
        };
        let held = &mut *shared.borrow_mut();
        let Some(record) = held.in_use.take() else {
            return connection.release();
        };
        if D::evidence(&mut connection).judge().is_err() {
            return held.note_gone(record);
        }
        connection.detach();
        let aside = Aside {
            connection,
            may_pin,
            shows_state: false,
        };
        held.aside.push((record, aside));
        if let Some(task) = &held.resolve().task {
            task.notify_one();
        } else if !held.aside.is_empty() {
            let woken = Rc::clone(held.task.insert(Rc::default()));
            driver::spawn(attend(Rc::clone(shared), woken));
        }
    }

    /// Forgets what the session has run, because it has discarded its state.
    pub fn discard(&mut self) {
        self.0 = None;
    }
}

/// Applies verdicts and cleans connections while any is set aside. The session may be idle or gone.
async fn attend<D: Dialect>(shared: Rc<RefCell<Held<D>>>, woken: Rc<Notify>) {
    let worker = Rc::clone(&shared.borrow().catalogs.worker);
    let hold = Hold(Some(shared));
    let has_session = || hold.0.iter().any(|shared| Rc::strong_count(shared) > 1);
    while let Some(attempt) =
        hold.with(|held| Some(next_attempt(&held.catalogs, &held.aside.first()?.0)))
    {
        let Some((aside, need)) = hold.with(|held| held.take_needed(has_session())) else {
            tokio::select! {
                () = attempt => {}
                () = woken.notified() => {}
            }
            continue;
        };
        let may_pin = aside.may_pin;
        let kept = aside.meet(need, worker.ticker(), has_session()).await;
        hold.with(|held| match (held.cleaning.take(), kept) {
            (Some(record), Some(aside)) => held.aside.push((record, aside)),
            (Some(record), None) if may_pin => held.note_gone(record),
            _ => {}
        });
    }
    hold.with(|held| {
        held.task = None;
        held.wake_if_suspected();
    });
}

/// Keeps the record's catalog reader at work. Completes after its next attempt, or after a tick.
fn next_attempt(catalogs: &Rc<Catalogs>, record: &Record) -> impl Future<Output = ()> + use<> {
    let mut attempts = record.database.attempts.subscribe();
    let state = &mut *record.database.state.lock();
    state.clients.last_use = Some(Instant::now());
    reader::ensure(catalogs, &record.database, state);
    let catalogs = Rc::clone(catalogs);
    async move {
        tokio::select! {
            _ = attempts.changed() => {}
            () = catalogs.worker.ticker().next_tick() => {}
        }
    }
}

impl<D: Dialect> Held<D> {
    /// A record without whose verdict the session runs nothing.
    fn awaited(&self) -> Option<&Record> {
        // Under endless DDL, a busy caller would otherwise never let its connection go.
        let overdue = (self.aside.iter()).filter(|(record, aside)| {
            aside.connection.is_wanted() && record.has_outlasted_verdict()
        });
        let taken = self.gone.iter().chain(&self.cleaning);
        let mut records = taken.chain(overdue.map(|(record, _)| record));
        records.find(|record| record.has_write)
    }

    /// Whether the session has nothing more to learn from the hold.
    fn is_over(&self) -> bool {
        let has_connections = !self.aside.is_empty() || !self.suspected.is_empty();
        !has_connections && self.cleaning.is_none() && self.gone.is_empty() && !self.has_lost_state
    }

    /// Takes out a connection of which another client or the reader needs something.
    fn take_needed(&mut self, has_session: bool) -> Option<(Aside<D>, Need)> {
        let (at, need) = (self.aside.iter().enumerate())
            .find_map(|(at, (record, aside))| Some((at, aside.take_need(record, has_session)?)))?;
        let (record, aside) = self.aside.remove(at);
        self.cleaning = Some(record);
        Some((aside, need))
    }

    #[cold]
    fn resolve(&mut self) -> &mut Self {
        for (record, mut aside) in std::mem::take(&mut self.aside) {
            let is_in_the_way = !(aside.can_run_errands(&record) && aside.connection.is_last());
            let connection = &mut aside.connection;
            connection.follow_writer();
            let is_given_up = connection.closes_on_release();
            let reason = if !connection.is_alive() {
                Some(CloseReason::Lost)
            } else if connection.is_cut() {
                Some(CloseReason::ServerOffline)
            } else {
                (record.must_give_way(is_given_up, is_in_the_way))
                    .then_some(CloseReason::StoredCode)
            };
            if let Some(reason) = reason {
                aside.connection.close(reason);
                self.note_gone(record);
                continue;
            }
            match record.verdict(D::born(connection)) {
                None => self.aside.push((record, aside)),
                Some(Outcome::Found(finding)) if aside.may_pin => {
                    self.suspected.push((record, aside.connection, finding));
                }
                Some(Outcome::Clean) if !aside.shows_state => {
                    connection.set_withheld(false);
                    aside.connection.release();
                }
                Some(_) => aside.connection.reset_or_close(),
            }
        }
        self.gone.retain(|record| {
            let verdict = record.verdict(u64::MAX);
            // Dynamic SQL proves no loss: most of it leaves nothing.
            self.has_lost_state |=
                matches!(&verdict, Some(Outcome::Found(it)) if it.code.risk() > Risk::Dynamic);
            verdict.is_none()
        });
        self
    }

    fn note_gone(&mut self, record: Record) {
        let is_same = |known: &&mut Record| Arc::ptr_eq(&known.database, &record.database);
        match self.gone.iter_mut().find(is_same) {
            Some(known) => known.merge(&record),
            None => self.gone.push(record),
        }
    }

    fn wake_if_suspected(&self) {
        if !self.suspected.is_empty() {
            self.wake.iter().for_each(|wake| wake());
        }
    }
}
