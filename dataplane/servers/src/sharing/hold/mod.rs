//! The connections that a session keeps from other clients until a late verdict names their suspects.
//! The header of [`super`] explains why. A hold pins nobody: it passes the suspects to the session's check.
//! [`records`] has the states of a connection's record.
//!
//! A session that has written on a connection which is gone runs nothing until the verdict. On a full
//! server, a connection that is aside also runs the reader's queries (`errand`).

mod records;
#[cfg(test)]
mod tests;

use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_io::{Ticker, driver};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_observe::stats::CloseReason;
use tokio::sync::Notify;

use self::records::{Aside, Connection, End, Records};
use super::errand::Errand;
use super::record::{Answered, Finding, Record};
use super::{Catalogs, View, reader};
use crate::pool::{ConnectionRequest, Dialect, Holder, PooledConnection};

/// A session's connections that wait for a verdict. An empty hold costs one branch.
pub struct Hold<D: Dialect>(Option<Rc<RefCell<Held<D>>>>);

struct Held<D: Dialect> {
    catalogs: Rc<Catalogs>,
    records: Records<PooledConnection<D>>,
    /// Wakes the task that [`attend`]s to the connections that are aside, while there is one.
    task: Option<Rc<Notify>>,
    /// Makes the session take a connection whose verdict has found suspects.
    wake: Option<Box<dyn Fn()>>,
}

/// What others need of a connection that is aside.
enum Need {
    /// PostgreSQL: a query of the reader, which changes nothing that the session would notice.
    Errand(Errand),
    Reset,
    /// The connection's place, because no reset cleans it.
    Close,
}

impl<D: Dialect> Connection for PooledConnection<D> {
    fn has_waiter(&self) -> bool {
        self.is_wanted()
    }

    fn born(&self) -> u64 {
        D::born(self)
    }

    fn must_close(aside: &mut Aside<Self>, record: &Record) -> Option<CloseReason> {
        let may_serve_reader = aside.can_run_errands(record) && aside.connection.is_last();
        let connection = &mut aside.connection;
        connection.follow_writer();
        let is_given_up = connection.closes_on_release();
        if !connection.is_alive() {
            Some(CloseReason::Lost)
        } else if connection.is_cut() {
            Some(CloseReason::ServerOffline)
        } else {
            (record.must_give_way(is_given_up, !may_serve_reader))
                .then_some(CloseReason::StoredCode)
        }
    }

    fn end(mut self, end: End) {
        match end {
            End::Share => {
                self.set_withheld(false);
                self.release();
            }
            End::Clean => self.reset_or_close(),
            End::Close(reason) => self.close(reason),
        }
    }
}

impl<D: Dialect> Aside<PooledConnection<D>> {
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
        if !has_session && !has_errand && record.forgoes_verdict(&mut state) {
            let is_cleaned = D::is_reset_as_new(connection);
            return Some(if is_cleaned { Need::Reset } else { Need::Close });
        }
        // Taking the connection can end its session, so a newcomer first waits for the verdict.
        if has_session && connection.must_be_given_up() {
            record.database.need(&mut state, record.ticket);
        }
        let is_verdict_due = !has_errand && self.may_pin && !state.requests.is_late(Instant::now());
        drop(state);
        let may_reset = match D::PROTOCOL {
            Protocol::Mysql => D::is_reset_as_new(connection),
            Protocol::Pgsql => record.is_cleaned_by_reset(),
        };
        if has_session && (self.stays(record) || is_verdict_due) {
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

impl<D: Dialect> Drop for Hold<D> {
    /// Tells the task that its connections have no session any more.
    fn drop(&mut self) {
        if let Some(held) = &self.0
            && let Some(task) = &held.borrow().task
        {
            task.notify_one();
        }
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
        self.0.as_ref().map_or_else(T::default, |held| {
            let held = &mut *held.borrow_mut();
            held.records.resolve();
            look(held)
        })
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
        if let Some(mut record) = self.withhold(catalogs, view, connection) {
            let statements = statements.into_iter().map(|statement| (statement, false));
            record.extend(catalogs, view, schema, statements, has_ddl);
        }
    }

    /// MySQL: like [`Self::record`], for a statement that has been answered.
    #[cold]
    pub fn record_answered(
        &mut self,
        catalogs: &Rc<Catalogs>,
        view: &View,
        connection: &mut PooledConnection<D>,
        answered: &Answered<'_>,
    ) {
        if let Some(mut record) = self.withhold(catalogs, view, connection) {
            if let Some(catalog) = answered.judged_by {
                record.begin_with(catalog);
            }
            if let Some(statement) = answered.statement.filter(|_| answered.is_reported) {
                record.note_report(statement);
            }
            let statement = answered.statement.map(|it| (it, answered.is_refused));
            record.extend(catalogs, view, answered.schema, statement, false);
        }
    }

    /// Keeps `connection` from other clients, and returns its record.
    fn withhold(
        &mut self,
        catalogs: &Rc<Catalogs>,
        view: &View,
        connection: &mut PooledConnection<D>,
    ) -> Option<RefMut<'_, Record>> {
        connection.set_withheld(true);
        // In session mode the connection stays with its client anyway, and is closed afterwards.
        if connection.is_reserved() {
            return None;
        }
        let held = self.0.get_or_insert_with(|| {
            Rc::new(RefCell::new(Held {
                catalogs: Rc::clone(catalogs),
                records: Records::new(),
                task: None,
                wake: None,
            }))
        });
        Some(RefMut::map(held.borrow_mut(), |held| {
            held.records.in_use(view)
        }))
    }

    /// The ticket for the session's earlier statements on a writer, which its next must follow.
    #[inline]
    pub fn ticket(&self, view: &View) -> u64 {
        self.with(|held| {
            (held.records.that_may_pin())
                .filter(|record| record.is_of(view))
                .fold(0, |newest, record| record.ticket.max(newest))
        })
    }

    /// Whether the session's next statement must first [`Self::await_verdict`].
    #[inline]
    pub fn must_wait(&self) -> bool {
        self.with(|held| held.records.awaited().is_some())
    }

    /// Waits until the session may go on, for at most `limit`.
    pub async fn await_verdict(&self, limit: Duration) {
        let began = Instant::now();
        while began.elapsed() < limit
            && let Some(attempt) = self.with(|held| {
                let record = held.records.awaited()?;
                (record.database).need(&mut record.database.state.lock(), record.ticket);
                Some(next_attempt(&held.catalogs, record))
            })
        {
            attempt.await;
        }
    }

    /// Whether the session must end, because a connection that is gone had state.
    #[inline]
    pub fn has_lost_state(&self) -> bool {
        self.with(|held| held.records.has_lost_state)
    }

    /// Notes that the session has no connection in use. One that it has not released is gone.
    #[inline]
    pub fn note_no_connection(&mut self) {
        self.with(|held| {
            if let Some(record) = held.records.take_in_use() {
                held.records.note_gone(record);
            }
        });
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
            let mut suspected = held.records.suspected();
            suspected.any(|connection| is_meant(connection.hostgroup()))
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
            held.records.take_in_use();
            (held.records.take_suspected(), held.records.is_over())
        });
        if is_over {
            self.discard();
        }
        suspected.map(|(connection, finding)| (connection.attach(holder), finding))
    }

    /// Takes out a connection that was set aside and can serve `request`.
    #[inline]
    pub fn take(&mut self, request: &ConnectionRequest<'_, D>) -> Option<PooledConnection<D>> {
        let held = &mut *self.0.as_ref()?.borrow_mut();
        let connection = (held.records).take_back(|connection| connection.serves(request))?;
        Some(connection.attach(request.holder))
    }

    /// Keeps the connection in use from other clients for `limit`, even if its verdict comes sooner.
    /// Returns `false` if that connection waits for no verdict.
    #[inline]
    pub fn keep_for(&mut self, limit: Duration) -> bool {
        self.with(|held| held.records.change_in_use(|record| record.keep_for(limit)))
    }

    /// Has the connection in use come back to the session after its verdict, if it waits for one.
    pub fn return_after_verdict(&mut self) -> bool {
        self.with(|held| held.records.change_in_use(Record::return_to_session))
    }

    /// Releases the session's connection, or sets it aside if it has a record.
    #[cold]
    pub fn release(&mut self, mut connection: PooledConnection<D>, may_pin: bool) {
        let Some(shared) = &self.0 else {
            return connection.release();
        };
        let held = &mut *shared.borrow_mut();
        let Some(record) = held.records.take_in_use() else {
            return connection.release();
        };
        if D::evidence(&mut connection).judge().is_err() {
            return held.records.note_gone(record);
        }
        connection.detach();
        let aside = Aside {
            connection,
            may_pin,
            shows_state: false,
        };
        held.records.set_aside(record, aside);
        held.records.resolve();
        held.wake_if_suspected();
        if let Some(task) = &held.task {
            task.notify_one();
        } else if held.records.first_aside().is_some() {
            let woken = Rc::clone(held.task.insert(Rc::default()));
            driver::spawn(attend(Rc::clone(shared), woken));
        }
    }

    /// Forgets what the session has run, because it has discarded its state.
    pub fn discard(&mut self) {
        *self = Self::default();
    }
}

/// Applies verdicts and cleans connections while any is set aside. The session may be idle or gone.
async fn attend<D: Dialect>(shared: Rc<RefCell<Held<D>>>, woken: Rc<Notify>) {
    let worker = Rc::clone(&shared.borrow().catalogs.worker);
    let hold = Hold(Some(shared));
    let has_session = || hold.0.iter().any(|shared| Rc::strong_count(shared) > 1);
    while let Some(attempt) =
        hold.with(|held| Some(next_attempt(&held.catalogs, held.records.first_aside()?)))
    {
        let need = |record: &Record, aside: &Aside<PooledConnection<D>>| {
            aside.take_need(record, has_session())
        };
        let Some((aside, need)) = hold.with(|held| held.records.begin_cleaning(need)) else {
            tokio::select! {
                () = attempt => {}
                () = woken.notified() => {}
            }
            continue;
        };
        let may_pin = aside.may_pin;
        let kept = aside.meet(need, worker.ticker(), has_session()).await;
        hold.with(|held| held.records.end_cleaning(kept, may_pin));
    }
    hold.with(|held| {
        held.task = None;
        while !has_session()
            && let Some((connection, _)) = held.records.take_suspected()
        {
            connection.end(End::Clean);
        }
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
    fn wake_if_suspected(&self) {
        if self.records.suspected().next().is_some() {
            self.wake.iter().for_each(|wake| wake());
        }
    }
}
