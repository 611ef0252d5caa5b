//! What a node knows about one database. The transitions take the time as an argument, and leave
//! all waking and I/O to their callers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::accounts::{ClientLogin, Failure};
use super::budget::Priority;
use super::catalog::Catalog;
use super::connections::Connections;
use super::errand::Errand;
use super::mysql::demand::Demand;
use super::pgsql::ddl::UnreadDdl;
use super::quota::{Quota, Snapshot};
use super::reader::Memory;
use super::requests::Requests;
use super::sequences::Tables;
use crate::pool::DatabaseUse;

/// The age of a verdict at which a statement causes a poll, if the reader has no turn.
const POLL_AGE: Duration = Duration::from_millis(2500);
/// The age at which a verdict proves nothing any more, if the reader has no turn.
pub(super) const MAX_AGE: Duration = Duration::from_millis(4500);
/// A reader ends after this time without a statement.
pub(super) const IDLE_LIMIT: Duration = Duration::from_secs(60);
/// The time without DDL after which a migration counts as over.
const DDL_PAUSE: Duration = Duration::from_millis(100);

/// The state of one database, which all workers share.
#[derive(Default)]
pub(super) struct State {
    pub(super) catalog: Arc<Catalog>,
    pub(super) freshness: Freshness,
    /// The time of the server's last answer.
    pub(super) answered: Option<Instant>,
    /// That answer was that the accounts lack a grant, so the catalog may lack new objects.
    pub(super) is_refused: bool,
    /// Why the last attempt failed.
    pub(super) problem: Option<Failure>,
    /// The last attempt has failed, and no earlier verdict holds in its place.
    pub(super) has_lapsed: bool,
    /// [`Self::note_held`] has asked for a read since the last verdict.
    has_asked_again: bool,
    /// How long the attempt took that has brought `catalog`.
    pub(super) read_time: Duration,
    pub(super) requests: Requests,
    pub(super) reader: ReaderPhase,
    /// The start of the attempt that is running.
    pub(super) attempt_began: Option<Instant>,
    /// The turns and budgets of the server that was read last.
    pub(super) quota: Option<Arc<Quota>>,
    /// PostgreSQL: when a client last needed the database without connections.
    pub(super) vacated: Option<Instant>,
    /// PostgreSQL's partial doubts.
    pub(super) ddl: UnreadDdl,
    /// PostgreSQL: the time of the last DDL, unless a statement may have run its code since.
    pub(super) last_ddl: Option<Instant>,
    /// Counts the DDL that may have removed code before a read has seen it.
    pub(super) removals: u64,
    /// The connections that were given up since the last verdict, because its read was put off.
    pub(super) forgone: u32,
    /// PostgreSQL: the tables of the last poll, until the next DDL.
    pub(super) tables: Option<Arc<Tables>>,
    /// MySQL's partial doubts.
    pub(super) demand: Demand,
    /// The last reader's knowledge of the server.
    pub(super) memory: Option<Box<Memory>>,
    pub(super) errand: Option<Errand>,
    pub(super) clients: Clients,
    pub(super) connections: Connections,
}

/// The phase of a database's catalog reader.
///
/// ```text
/// Absent ─► Wanted ─► Running ◄─► Polling
///    ▲                   └─► Stopping ◄─┘
///    └─ from any phase, when the task ends
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum ReaderPhase {
    #[default]
    Absent,
    /// There is no reader, and a routine poll is due.
    Wanted,
    /// The reader works only on request.
    Running,
    /// The reader keeps a turn, and so polls without being asked.
    Polling,
    /// The reader must close its connections and end, as for `DROP DATABASE`.
    Stopping,
}

impl ReaderPhase {
    /// Changes the phase to `next` if it is `current`.
    pub(super) fn shift(&mut self, current: Self, next: Self) {
        if *self == current {
            *self = next;
        }
    }

    pub(super) fn has_task(self) -> bool {
        !matches!(self, Self::Absent | Self::Wanted)
    }
}

/// The evidence that the catalog is current. The default is none.
#[derive(Default)]
pub(super) struct Freshness {
    /// The time from which the verdict's age counts.
    pub(super) verified: Option<Instant>,
    pub(super) snapshot: Option<Snapshot>,
}

/// The clients' use of the database.
#[derive(Default)]
pub(super) struct Clients {
    /// The names by which clients know the database, and which PAUSE refers to.
    pub(super) names: Vec<Box<str>>,
    /// Makes a PAUSE of any of these names wait for the reader's end.
    pub(super) uses: Vec<DatabaseUse>,
    /// The login that the reader uses if the monitor's account is not enough.
    pub(super) login: Option<ClientLogin>,
    pub(super) last_use: Option<Instant>,
}

impl State {
    /// Whether there is a catalog whose reader fails or hangs. It still pins, but clears no
    /// connection once it is older than [`MAX_AGE`].
    pub(super) fn is_outdated(&self, now: Instant) -> bool {
        !self.catalog.is_never_read() && (self.has_lapsed || self.is_reader_late(now))
    }

    /// Why the verdict is missing, outdated or incomplete.
    pub(super) fn explanation(&self, now: Instant) -> Option<String> {
        let late = (self.is_reader_late(now)).then_some("the catalog queries have not ended yet");
        let text = self.problem.as_ref().map(Failure::text).or(late);
        text.map(str::to_owned)
    }

    /// Why there is no current verdict. A server that is down and a refused login are problems of their own.
    pub(super) fn why_unread(&self, now: Instant) -> Option<String> {
        let is_unread = self.catalog.is_never_read() || self.is_outdated(now);
        match self.problem {
            Some(Failure::Unreachable(_) | Failure::Denied(_)) => None,
            _ => self.explanation(now).filter(|_| is_unread),
        }
    }

    fn is_reader_late(&self, now: Instant) -> bool {
        self.reader.has_task() && self.requests.is_in_doubt() && self.requests.is_late(now)
    }

    /// The age that a verdict does not reach while its reader polls. The age counts from the start
    /// of one attempt to the end of the next, and both may read the whole catalog.
    fn max_polled_age(&self) -> Duration {
        MAX_AGE + 2 * self.read_time
    }

    /// Records that statements use the verdict. Returns `true` if the verdict is too old, and so has
    /// come into doubt. A database without a turn is thus polled only while in use.
    pub(super) fn note_use(&mut self, now: Instant) -> bool {
        let was_in_use = self.is_in_use(now);
        self.clients.last_use = Some(now);
        // A missing verdict is requested once, unless its reader has given up meanwhile.
        if was_in_use && self.requests.outdated > self.requests.cleared {
            return false;
        }
        let Freshness { verified, snapshot } = &mut self.freshness;
        *verified = (*verified).max(snapshot.as_ref().and_then(Snapshot::unchanged_until));
        let age = verified.map_or(Duration::MAX, |since| now - since);
        let is_backing_off = was_in_use && self.is_backing_off(now);
        if age >= POLL_AGE {
            self.reader.shift(ReaderPhase::Absent, ReaderPhase::Wanted);
        }
        if self.reader == ReaderPhase::Polling || is_backing_off {
            let silence = match self.attempt_began {
                _ if !is_backing_off => age,
                Some(began) => now - began,
                None => Duration::ZERO,
            };
            // The reader hangs or fails.
            let is_stalled =
                silence >= self.max_polled_age() && self.requests.doubted <= self.requests.cleared;
            if is_stalled {
                // Connections stay with their sessions until the next verdict, but reads stay on replicas.
                self.requests.doubted = self.requests.issue(now);
            }
            return is_stalled;
        }
        if age >= MAX_AGE {
            self.requests.note_outdated(now);
        }
        age >= MAX_AGE
    }

    /// Whether the verdict ages only because the server's budget allows no earlier poll.
    fn is_backing_off(&self, now: Instant) -> bool {
        !self.has_lapsed
            && self.freshness.verified.is_some()
            && (self.is_short(Priority::Routine, now)
                || self.requests.has_partial_doubt() && self.is_short(Priority::Due, now))
    }

    fn is_short(&self, priority: Priority, now: Instant) -> bool {
        (self.quota.as_ref()).is_some_and(|quota| quota.budgets.lock().is_short(priority, now))
    }

    /// Whether the missing verdict may be long in coming, because nobody waits for it.
    pub(super) fn is_put_off(&self, now: Instant) -> bool {
        self.requests.priority() == Priority::Due && self.is_short(Priority::Due, now)
    }

    /// Whether a read that nobody waits for would be outdated at once.
    pub(super) fn is_being_changed(&self, now: Instant) -> bool {
        self.requests.priority() == Priority::Due
            && self.reader != ReaderPhase::Stopping
            && self.last_ddl.is_some_and(|last| now - last < DDL_PAUSE)
    }

    /// Whether a new session can rely on the polls to notice a change of its account. A full server
    /// admits no login that could stand in for them.
    pub(super) fn watches_accounts(&self) -> bool {
        self.requests.doubted <= self.requests.cleared
            || matches!(self.problem, Some(Failure::Full(_)))
    }

    /// PostgreSQL: asks for a read if the unread DDL puts a statement in doubt, and returns whether so.
    pub(super) fn judge_ddl(&mut self, now: Instant) -> bool {
        let is_in_doubt = self.ddl.judge(&self.catalog);
        if is_in_doubt {
            self.ddl.ticket = self.requests.issue_partial(now);
            // A poll does not see the new name of a table whose code has no effects.
            self.requests.must_read = true;
        }
        is_in_doubt
    }

    /// Records that a statement has got a connection while the verdict is in doubt. If the last
    /// attempt has failed, the server is probably back, so the next attempt begins at once.
    /// Returns whether that is so, which happens once for each lapse.
    pub(super) fn note_held(&mut self, now: Instant) -> bool {
        let asks = self.has_lapsed && !self.has_asked_again && !self.requests.is_pending();
        if asks {
            self.has_asked_again = true;
            self.requests.note_outdated(now);
        }
        asks
    }

    /// Records that the server has answered, perhaps with a `refusal` for lack of a grant.
    pub(super) fn note_answer(&mut self, refusal: Option<String>, now: Instant) {
        self.connections.were_unjudged |= refusal.is_some() && !self.catalog.is_read();
        self.answered = Some(now);
        self.is_refused = refusal.is_some();
        self.problem = refusal.map(Failure::NotGranted);
        self.has_lapsed = false;
        self.has_asked_again = false;
        self.forgone = 0;
    }

    /// Records that the attempt which `began` then has got no answer. Returns whether the last
    /// verdict holds.
    ///
    /// A server that is down runs no DDL, so a verdict outlasts an outage if it was current when
    /// the outage was noticed. After any other failure the server may be running DDL.
    pub(super) fn note_failure(&mut self, failure: Failure, began: Instant, now: Instant) -> bool {
        let is_outage = matches!(failure, Failure::Unreachable(_));
        let is_recent = |verified: Instant| began - verified < self.max_polled_age();
        let was_current = (self.freshness.verified.is_some_and(is_recent)
            || self.is_backing_off(now))
            && !self.requests.has_partial_doubt();
        let holds = is_outage && was_current && !self.catalog.is_never_read();
        if holds {
            self.freshness.verified = Some(now);
        }
        self.problem = Some(failure);
        self.has_lapsed = !holds;
        holds
    }

    /// Why no account may read some of the code, with the GRANT that changes that.
    pub(super) fn missing_grant(&self) -> Option<&str> {
        match &self.problem {
            Some(Failure::NotGranted(text)) => Some(text),
            _ => self.catalog.missing_grant(),
        }
    }

    /// Whether another attempt is pointless until a session offers its login, as after a client has
    /// named a database that does not exist.
    pub(super) fn awaits_login(&self) -> bool {
        matches!(self.problem, Some(Failure::Denied(_)))
            && self.clients.login.is_none()
            && !self.requests.is_pending()
    }

    /// Whether a client needs the database without connections, and nobody waits for a verdict.
    pub(super) fn is_dismissed(&self) -> bool {
        self.reader == ReaderPhase::Stopping && !self.requests.is_pending()
    }

    /// Whether there is work for a reader, and no reader.
    pub(super) fn needs_reader(&self) -> bool {
        self.reader == ReaderPhase::Wanted
            || self.reader == ReaderPhase::Absent && self.requests.is_urgent()
    }

    /// Whether the reader should go on with its routine polls.
    pub(super) fn needs_polls(&self, now: Instant) -> bool {
        self.reader != ReaderPhase::Stopping && self.is_in_use(now)
    }

    fn is_in_use(&self, now: Instant) -> bool {
        (self.clients.last_use).is_some_and(|last| now - last < IDLE_LIMIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sharing::catalog::CatalogSource;

    fn verified_at(time: Instant) -> State {
        let mut catalog = Catalog::default();
        catalog.source = CatalogSource::Read;
        let mut state = State {
            catalog: Arc::new(catalog),
            ..State::default()
        };
        state.freshness.verified = Some(time);
        (state.requests).note_attempt(state.requests.issued, true, time);
        state
    }

    fn outage() -> Failure {
        Failure::Unreachable("connection refused".into())
    }

    /// Ends an attempt that serves all tickets, and takes no time.
    fn fail(state: &mut State, failure: Failure, now: Instant) -> bool {
        let holds = state.note_failure(failure, now, now);
        (state.requests).note_attempt(state.requests.issued, holds, now);
        holds
    }

    #[test]
    fn an_ageing_verdict_causes_a_poll_and_then_doubt() {
        let now = Instant::now();
        let mut state = verified_at(now);
        assert!(!state.note_use(now) && !state.needs_reader());
        assert!(!state.note_use(now + POLL_AGE) && state.needs_reader());
        state.reader = ReaderPhase::Polling;
        state.read_time = Duration::from_secs(1);
        assert!(!state.note_use(now + MAX_AGE));
        state.reader = ReaderPhase::Running;
        assert!(state.note_use(now + MAX_AGE) && state.requests.is_in_doubt());
    }

    #[test]
    fn a_catalog_that_was_never_read_stays_in_doubt_and_is_requested_at_most_twice() {
        let now = Instant::now();
        let mut state = State::default();
        assert!(state.requests.is_in_doubt() && state.note_use(now));
        assert!(!fail(&mut state, outage(), now));
        assert!(state.requests.is_in_doubt() && !state.note_use(now + MAX_AGE));
        assert!(state.catalog.is_never_read() && !state.is_outdated(now));
        assert_eq!(state.explanation(now).unwrap(), "connection refused");
        assert!(!state.requests.is_pending());

        assert!(state.note_held(now) && state.requests.is_pending());
        assert!(!fail(&mut state, outage(), now));
        assert!(!state.note_held(now) && state.requests.is_in_doubt());
        assert!(state.note_use(now + 2 * IDLE_LIMIT));
    }

    #[test]
    fn a_current_verdict_outlasts_an_outage_and_no_other_failure() {
        let now = Instant::now();
        let mut state = verified_at(now);
        for poll in 1..100 {
            assert!(fail(&mut state, outage(), now + poll * POLL_AGE));
        }
        assert!(!state.is_outdated(now));
        for failure in [Failure::Full, Failure::Denied, Failure::Failed] {
            let mut state = verified_at(now);
            assert!(!fail(&mut state, failure(String::new()), now));
            assert!(state.is_outdated(now));
            assert!(state.note_use(now + MAX_AGE) && state.requests.is_in_doubt());
        }
    }

    #[test]
    fn a_migration_puts_off_only_the_read_that_nobody_waits_for() {
        let now = Instant::now();
        let mut state = verified_at(now);
        let ticket = state.requests.issue_partial(now);
        state.last_ddl = Some(now);
        assert!(state.is_being_changed(now) && !state.is_being_changed(now + DDL_PAUSE));
        assert!(state.requests.need(ticket) && !state.is_being_changed(now));
    }

    #[test]
    fn an_outage_does_not_renew_an_outdated_verdict() {
        let now = Instant::now();
        assert!(!fail(&mut verified_at(now), outage(), now + MAX_AGE));
        let mut after_ddl = verified_at(now);
        after_ddl.requests.issue_partial(now);
        assert!(!fail(&mut after_ddl, outage(), now));
        let mut vacated = verified_at(now);
        vacated.freshness = Freshness::default();
        assert!(!fail(&mut vacated, outage(), now));
    }

    #[test]
    fn a_hanging_poll_puts_the_verdict_in_doubt_and_delays_nobody() {
        let now = Instant::now();
        let mut state = verified_at(now);
        state.reader = ReaderPhase::Polling;
        assert!(!state.note_use(now + POLL_AGE));
        assert!(state.note_use(now + MAX_AGE) && state.requests.is_in_doubt());
        assert!(state.requests.outdated <= state.requests.cleared);
        let later = now + 2 * MAX_AGE;
        assert!(!state.note_use(later) && state.explanation(later).is_some());
        assert!(state.is_outdated(later));
    }
}
