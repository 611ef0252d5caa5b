//! A request: a Query, a FunctionCall or a batch of a PostgreSQL client. One server answers it.

use std::num::NonZeroU32;
use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::rules::Multiplex;
use quorumsql_config::workload::Class;
use quorumsql_config::{Protocol, Variables};
use quorumsql_io::ticker::micros;
use quorumsql_observe::mirror::MirrorPlan;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::Run;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::pgsql::pending::StatementTimer;
use quorumsql_servers::backend::pgsql::prepared::StatementText;
use quorumsql_servers::backend::pgsql::reuse::PlannedChange;
use quorumsql_servers::fence::UNSEEN_WRITES;
use quorumsql_servers::pins::PinSet;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{Effects, SessionChange, StatementClass, StatementFacts, Transaction};

use super::attached::AttachedServer;
use super::failure::retry::Terminated;
use super::login::identity::PgsqlIdentity;
use super::observe::log::start_timer;
use super::plan::cache::CachedRequest;
use super::plan::sharing::Verdict;
use super::state::SessionState;
use crate::session::parts::{Admission, Attempts, Cache, Commits, ProofWait, Route, Wait};
use crate::worker::WorkerContext;

/// The message that begins a request.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// A Query with this text.
    Query(&'a [u8]),
    /// The first message of a batch, with all input that follows it.
    Batch(&'a [u8]),
    /// A FunctionCall of the function with this OID.
    FunctionCall(u32),
}

impl<'a> Source<'a> {
    /// The text of a Query, or the input from a batch's first message on.
    pub(crate) fn bytes(self) -> &'a [u8] {
        match self {
            Self::Query(bytes) | Self::Batch(bytes) => bytes,
            Self::FunctionCall(_) => &[],
        }
    }
}

/// The statements of a request that the server has been told to run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Executed {
    #[default]
    Nothing,
    OnlyBegin,
    /// A BEGIN, and perhaps further statements.
    FromBegin,
    /// The first statement is no BEGIN.
    Other,
}

impl Executed {
    /// These statements, followed by `next`.
    #[inline]
    pub(crate) fn then(self, next: Self) -> Self {
        match self {
            Self::Nothing => next,
            Self::OnlyBegin => Self::FromBegin,
            Self::FromBegin | Self::Other => self,
        }
    }
}

/// How far a request has come towards running a statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Binds {
    /// The request is a batch without a Bind, so it only prepares statements.
    Absent,
    /// The request may run statements, and the server has no Bind of it.
    #[default]
    Unsent,
    /// The server has a Bind of the batch.
    Sent,
}

/// The place of a request in its transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Opening {
    /// The first statement is no BEGIN.
    #[default]
    Nothing,
    /// The request is a Query that ends a batch outside a transaction block, and begins no block.
    EndsPipeline,
    /// The first statement is a BEGIN.
    Begin,
    /// The request was sent as a BEGIN, in a transaction that had had nothing else.
    EmptyTransaction,
}

/// What the route lease takes a request to write. The plan knows only `Settings`; the fence step
/// decides the rest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Writes {
    #[default]
    Nothing,
    /// The request only calls `set_config`. It is fenced as a write, but commits no data.
    Settings,
    /// The request may write data, or its transaction has already written.
    Data,
}

impl Writes {
    /// The plan's value for a request of one text.
    #[inline]
    pub(crate) fn planned(facts: &StatementFacts) -> Self {
        let only_sets = facts.effects.contains(Effects::SET_CONFIG)
            && facts.statements == 1
            && !facts.writes
            && !facts.effects.intersects(UNSEEN_WRITES);
        if only_sets {
            Self::Settings
        } else {
            Self::Nothing
        }
    }
}

/// The present wait of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Waiting {
    #[default]
    No,
    /// The wait began at this time, by [`micros`].
    Since(u64),
    /// The wait is for a turn in a drain, or for the end of a cutover. It is not timed, because
    /// breakers would take it for a slow server.
    Held,
}

/// A step before the real execution, which the request must not take again. Only a read that is
/// retried after a loss runs early, and such a read never pings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Prelude {
    #[default]
    Nothing,
    /// The request has been sent early, and its answer was discarded.
    RanEarly,
    /// The request has sent a ping on the connection that its session holds.
    Pinged,
}

/// The facts about a request's statements, and the request's state in each session part.
#[derive(Default)]
pub(crate) struct Request {
    /// The configuration under which the latest statement was planned. `None` while no answer is
    /// due, so that an idle session keeps no old configuration alive.
    pub(crate) config: Option<Rc<Snapshot>>,
    pub(crate) route: Route,
    pub(crate) attempts: Attempts,
    pub(crate) proof: ProofWait,
    /// Dropped before `cache`, so that a statement which waits for this result finds the slot free.
    pub(crate) admission: Admission,
    pub(crate) cache: Cache<CachedRequest>,
    /// The mirror copy that the rules ask for, for the latest statement.
    pub(crate) mirror: Option<Rc<MirrorPlan>>,
    /// `multiplex` of the latest statement's rules.
    pub(crate) multiplex: Option<Multiplex>,
    /// The executions from which the first statement reuses its plan; `None` if it must not.
    pub(crate) plan_reuse: Option<NonZeroU32>,
    /// The client may ask for a last sequence value next, so the connection waits a moment for that.
    pub(crate) awaits_question: bool,
    /// Set as long as nothing keeps the request out of a pipeline.
    pub(crate) read: Option<PlainRead>,

    /// The class and effects of all statements together.
    pub(crate) class: StatementClass,
    pub(crate) effects: Effects,
    /// No statement changes data by its kind, although `class` may say so: the classes differ, or the
    /// request only calls `set_config`.
    pub(crate) is_harmless: bool,
    /// An earlier request of the transaction may have changed data.
    pub(crate) follows_change: bool,
    /// The digest of the first statement.
    pub(crate) digest: u64,
    /// The scan of a Query's text.
    pub(crate) text: Option<Rc<KnownStatement>>,
    /// The text that the server gets in place of the client's Query.
    pub(crate) rewritten: Option<Rc<Vec<u8>>>,
    /// The texts that call functions or change settings.
    pub(crate) texts: Vec<Rc<KnownStatement>>,
    pub(crate) opening: Opening,
    /// What the server has been told to run. Unlike `opening`, this ignores a BEGIN that a batch
    /// only prepares.
    pub(crate) executed: Executed,
    /// A statement ends a transaction.
    pub(crate) ends: bool,
    /// Later requests depend on this one, so the session must end if the proxy fails it.
    pub(crate) sets_context: bool,
    pub(crate) writes: Writes,

    /// The batch's statement whose rules were evaluated last.
    pub(crate) evaluated: Option<Rc<StatementText>>,
    /// Set while a kept plan runs an `UPDATE` or `DELETE`.
    pub(crate) planned_change: Option<Box<PlannedChange>>,
    /// The time limit of the last Execute, until the next statement is sent.
    pub(crate) last_limit: Option<Duration>,
    /// `DISCARD SEQUENCES` has been sent within the batch.
    pub(crate) has_discarded_sequences: bool,
    pub(crate) binds: Binds,

    pub(crate) waiting: Waiting,
    /// The microseconds of the request's past waits, which count for its first statement.
    pub(crate) waited: u64,
    /// A drain has let the request begin its transaction.
    pub(crate) has_passed: bool,

    /// The judge step's result.
    pub(crate) verdict: Verdict,
    /// The wait that the next dialogue performs, unless the request waits for a connection.
    pub(crate) wait: Option<Wait>,
    /// The failure after which the request may run again.
    pub(crate) retry_after: Option<Failure>,
    pub(crate) prelude: Prelude,
    /// Set if the server has terminated the request. The request is repeated only if the cause was
    /// a shutdown.
    pub(crate) terminated: Option<Box<Terminated>>,
}

impl Request {
    /// Adopts the plan of the first statement. The caller must set `binds` first.
    #[inline]
    pub(crate) fn follow(&mut self, run: &mut Run, facts: &StatementFacts, variables: &Variables) {
        self.plan_reuse = run.plan_reuse(variables);
        self.read = run.plain_read(facts, variables);
        self.route = Route::planned(run);
        self.attempts = Attempts::planned(run, variables, !self.only_prepares());
        self.admission = Admission::planned(run);
        self.mirror = run.mirror.take();
        self.multiplex = run.multiplex;
        self.digest = facts.digest;
        if run.read.may_write {
            self.assume_write();
        }
    }

    /// Whether the request runs no statement.
    #[inline]
    pub(crate) fn only_prepares(&self) -> bool {
        self.binds == Binds::Absent
    }

    /// Whether `text` is the statement whose rules were evaluated last.
    pub(crate) fn has_evaluated(&self, text: &Rc<StatementText>) -> bool {
        self.evaluated
            .as_ref()
            .is_some_and(|last| Rc::ptr_eq(last, text))
    }

    /// Whether the first statement begins a transaction.
    #[inline]
    pub(crate) fn begins(&self) -> bool {
        matches!(self.opening, Opening::Begin | Opening::EmptyTransaction)
    }

    /// Whether the request needs the route lease.
    #[inline]
    pub(crate) fn is_write(&self) -> bool {
        self.writes != Writes::Nothing
    }

    /// Adds the class and the effects of another text.
    #[inline]
    pub(crate) fn join(&mut self, facts: &StatementFacts) {
        self.is_harmless = self.has_harmless_class() && facts.changes_no_data();
        self.class = self.class.join(facts.class);
        self.effects |= facts.effects;
        self.ends |= facts.ends;
    }

    pub(crate) fn has_harmless_class(&self) -> bool {
        self.is_harmless || self.class.changes_no_data()
    }

    /// Whether the request, or its transaction so far, may change data.
    #[inline]
    pub(crate) fn may_change_data(&self) -> bool {
        self.follows_change || !self.has_harmless_class() || self.effects.intersects(UNSEEN_WRITES)
    }

    /// Adds the wait that ends now to `waited`.
    pub(crate) fn end_wait(&mut self) {
        if let Waiting::Since(began) = std::mem::take(&mut self.waiting) {
            self.waited += micros().saturating_sub(began);
        }
    }

    /// Treats the request as a write, whatever its text says, because a reader has refused it.
    pub(crate) fn assume_write(&mut self) {
        self.class = StatementClass::Other;
        self.retry_after = None;
        self.is_harmless = false;
        self.cache.leave();
    }

    /// Treats the request's reads as writes, because they may write through a view or the like.
    #[cold]
    pub(crate) fn assume_implicit_write(&mut self) {
        self.effects |= Effects::WRITES_IMPLICITLY;
        self.writes = Writes::Data;
        self.retry_after = self.retry_after.filter(|_| self.only_prepares());
        self.cache.leave();
    }

    /// Whether the request has a read that may write through a view or the like.
    pub(crate) fn writes_implicitly(&self) -> bool {
        self.effects.contains(Effects::WRITES_IMPLICITLY)
    }

    /// Whether the rules allow a retry on another connection after `failure`.
    pub(crate) fn has_retry(&self, failure: Failure) -> bool {
        let config = self.config.as_ref();
        config.is_some_and(|config| self.attempts.has_retry(&config.pgsql.variables, failure))
    }

    /// Keeps a statement's text for the judge step.
    #[inline]
    pub(crate) fn note_text(&mut self, text: &Rc<KnownStatement>) {
        self.verdict.note_text(text);
        if text.effects.contains(Effects::CALLS_UNKNOWN) || !text.changes.is_empty() {
            self.texts.push(Rc::clone(text));
        }
    }

    /// Sends a SET that pins nothing to stand-in readers, so that it does not wait for a writer.
    pub(crate) fn place_set(
        &mut self,
        ctx: &WorkerContext,
        state: &SessionState,
        identity: &PgsqlIdentity,
        facts: &StatementFacts,
    ) {
        let is_tracked = |change| {
            state
                .settings
                .clone()
                .apply(change, &identity.start)
                .is_ok()
        };
        if self.class == StatementClass::Set
            && let Some(reader) = ctx.stand_in(Protocol::Pgsql, self.route.hostgroup())
            && self.multiplex != Some(Multiplex::Pin)
            && PinSet::of_pgsql(self.effects).is_empty()
            && facts
                .changes
                .iter()
                .all(|change| *change != SessionChange::Unfollowed && is_tracked(change))
        {
            self.route.use_stand_in(reader);
        }
    }

    /// Whether the request may have changed data, which a server commits at once outside a
    /// transaction.
    pub(crate) fn may_write(&self) -> bool {
        let reads = matches!(
            self.class,
            StatementClass::Empty
                | StatementClass::Read
                | StatementClass::LockingRead
                | StatementClass::Neutral
                | StatementClass::Set
                | StatementClass::Transaction(_)
        );
        !reads || self.effects.intersects(UNSEEN_WRITES)
    }

    pub(crate) fn commits(&self, is_copying: bool) -> Commits {
        if self.class == StatementClass::Transaction(Transaction::Rollback) {
            Commits::Never
        } else if self.ends {
            Commits::Always
        } else if self.may_write() && !is_copying {
            Commits::WithoutTransaction
        } else {
            Commits::Never
        }
    }

    /// Whether the request may commit something if it is sent in a session with this `status`.
    pub(crate) fn may_commit_in(&self, status: TransactionStatus) -> bool {
        (self.commits(false)).is_possible(status != TransactionStatus::Idle || self.begins())
    }

    /// Whether the request may send notifications or listen to them.
    pub(crate) fn may_notify(&self) -> bool {
        self.class != StatementClass::Read || !self.effects.is_empty()
    }

    /// Whether the request's texts may take a number, or read a last value.
    #[inline]
    pub(crate) fn may_use_sequences(&self) -> bool {
        uses_sequences(self.class, self.effects)
    }

    /// Whether the request has no effect, by its texts and by its stored code, and its session has
    /// no state on `server` that could change its meaning. Only such a read may follow others in a
    /// pipeline, or reuse their plan.
    #[inline]
    pub(crate) fn is_stateless(&self, server: Option<&AttachedServer>) -> bool {
        let has_effects =
            !self.effects.is_empty() || self.verdict.may_leave_state() || self.verdict.needs_reset;
        !has_effects && server.is_none_or(|server| server.pins.is_empty())
    }

    /// Times a statement that is sent now, together with the request's waits.
    #[inline]
    pub(crate) fn timer(
        &mut self,
        config: &Snapshot,
        facts: &Rc<KnownStatement>,
        workload: Class,
    ) -> Option<StatementTimer> {
        let mut timer = start_timer(config, facts, workload)?;
        let waited = std::mem::take(&mut self.waited);
        timer.started = timer.started.saturating_sub(waited);
        Some(timer)
    }
}

/// Whether statements of this `class` with these `effects` may take a number, or read a last value.
#[inline]
pub(crate) fn uses_sequences(class: StatementClass, effects: Effects) -> bool {
    use StatementClass::{Empty, LockingRead, Neutral, Read, Set, Transaction};
    const LOOKS: Effects = Effects::CALLS_UNKNOWN
        .with(Effects::NEXTVAL)
        .with(Effects::LAST_INSERT_ID)
        .with(Effects::EXECUTE_TEXT);
    effects.intersects(LOOKS)
        || !matches!(
            class,
            Read | LockingRead | Neutral | Set | Empty | Transaction(_)
        )
}
