//! The reader step: keeps a statement on a reader hostgroup only if a reader would give the same
//! answer as the writer, and otherwise moves it to the writer.
//!
//! [`quorumsql_servers::consistency`] knows which statements readers have rejected, up to which
//! time each reader has applied the writer's commits, and which writer a hostgroup outside the
//! replication pairs follows.

use std::time::Duration;

use quorumsql_config::rules::{Multiplex, RuleActions, RuleOutcome};
use quorumsql_config::{GuardMode, HostgroupId, ProtocolConfig, ReadConsistency, ReplicationPair};
use quorumsql_io::ticker::micros;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::consistency::{IfBehind, ReadRoute, ReaderChoice};
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use super::route::{Destination, RouteInput};
use super::{Context, SessionFacts};

/// The reason given when a read is kept off replicas that may lag.
pub(super) const MUST_SEE_WRITES: &str = "a read that must see earlier writes";
/// The reason given when a read is kept off replicas for its isolation level.
pub(super) const SERIALIZABLE: &str = "a read of a serializable session";

/// The session state that decides whether a reader or the query cache may answer.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReaderFacts {
    /// The session's transactions are serializable, which no reader can guarantee.
    pub is_serializable: bool,
    /// The session will keep this statement's connection, for a reason that the text does not show.
    pub keeps_connection: bool,
    /// The user's read consistency, if one is set.
    pub consistency: Option<ReadConsistency>,
    /// The time of the session's last write, in microseconds of the node's clock; 0 = never.
    pub wrote: u64,
    /// The hostgroup that received all of the session's writes, if there was only one.
    pub write_hostgroup: Option<HostgroupId>,
}

impl ReaderFacts {
    /// A statement's read consistency: from the rules and hints, else the user, else the variable.
    #[inline]
    pub(super) fn level(&self, side: &ProtocolConfig, rules: &RuleOutcome) -> ReadConsistency {
        let level = rules.read_consistency.or(self.consistency);
        level.unwrap_or(side.variables.read_consistency)
    }
}

/// Whether the statement is a `strong` read, and this node cannot rule out that the writer has been
/// replaced.
///
/// A check at the time of the plan is enough, because the read need not see later writes.
#[inline]
pub(super) fn lacks_proof(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    hostgroup: HostgroupId,
) -> bool {
    if !may_return_rows(input.class) {
        return false;
    }
    let Some(proof) = context.writer_proof(session.protocol(), hostgroup) else {
        return false;
    };
    if session.reader_facts().level(side, input.rules) != ReadConsistency::Strong {
        return false;
    }
    let max_lag = input
        .rules
        .actions
        .as_ref()
        .and_then(|actions| actions.max_lag);
    !proof.holds(Duration::from_millis(max_lag.unwrap_or(0)))
}

/// Whether a statement may show data without a commit, which needs the proof anyway. `Other`
/// includes a text such as `BEGIN; SELECT …`.
fn may_return_rows(class: StatementClass) -> bool {
    use StatementClass::{Call, LockingRead, Other, Read};
    matches!(class, Read | LockingRead | Call | Other)
}

/// Moves `destination` to the writer if a reader might answer differently. Returns the conditions
/// that a reader must meet otherwise.
#[inline]
pub(super) fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    facts: &KnownStatement,
    destination: &mut Destination,
) -> ReadRoute {
    let is_tied = input.is_tied();
    let pair = input.pair_of_reader(destination.hostgroup);
    let actions = input.rules.actions.as_deref();
    if let Some(source) = actions.and_then(|actions| actions.gtid_from_hostgroup)
        && !is_tied
        && input.class.is_plain_read()
        && destination.hostgroup != source
        && pair.is_none_or(|pair| pair.writer != source)
    {
        destination.guarded = Some("a read whose servers are no readers of gtid_from_hostgroup");
        move_to(destination, input, source);
        return ReadRoute::default();
    }
    let Some(pair) = pair.filter(|_| !is_tied) else {
        return ReadRoute::default();
    };
    let protocol = session.protocol();
    let own = session.reader_facts();
    let may_rerun = input.guard != GuardMode::Off;
    if may_rerun {
        let refusals = context.refusals(protocol);
        let origin = session.origin();
        let may_write = refusals.has_statement(origin, facts.digest);
        let is_serializable = own.is_serializable || refusals.has_account(origin);
        destination.guarded = if may_write {
            Some("a read that a reader has refused")
        } else {
            needs_writer(input, pair, is_serializable, own.keeps_connection)
        };
        if destination.guarded.is_some() {
            move_to(destination, input, pair.writer);
            return ReadRoute {
                may_write,
                ..ReadRoute::default()
            };
        }
    }
    let mut level = own.level(side, input.rules);
    if level == ReadConsistency::Eventual
        && actions.is_some_and(|actions| actions.gtid_from_hostgroup.is_some())
    {
        level = ReadConsistency::Session;
    }
    let choice = if level == ReadConsistency::Eventual || !sees_data(input.class) {
        ReaderChoice::Ready(0)
    } else {
        context.choose_reader(
            protocol,
            pair,
            level,
            needed_time(level, actions, own.wrote),
        )
    };
    let (ReaderChoice::Ready(since) | ReaderChoice::Awaited(since)) = choice else {
        move_to(destination, input, pair.writer);
        return ReadRoute::default();
    };
    // The held connection may lead to a reader that lags.
    destination.on_held &= since == 0;
    ReadRoute {
        writer: Some(pair.writer),
        fallback: None,
        since,
        since_if_diverted: 0,
        must_wait: choice == ReaderChoice::Awaited(since),
        if_behind: IfBehind::UseWriter,
        may_rerun,
        may_write: false,
        lacks_proof: false,
    }
}

/// The reason why a workload route or limit cannot move the statement to `pair.reader`, or `None`
/// if it can. [`choose_follower`] separately checks that those replicas are current enough.
pub(super) fn reason_not_to_move(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    facts: &KnownStatement,
    pair: ReplicationPair,
) -> Option<&'static str> {
    if input.is_tied() {
        return Some("a statement of a session that keeps its connection");
    }
    if input.class != StatementClass::Read {
        return Some("a statement that is no plain read");
    }
    let own = session.reader_facts();
    let origin = session.origin();
    let refusals = context.refusals(session.protocol());
    if refusals.has_statement(origin, facts.digest) {
        return Some("a read that a reader has refused");
    }
    let actions = input.rules.actions.as_deref();
    let has_gtid = actions.is_some_and(|actions| actions.gtid_from_hostgroup.is_some());
    if has_gtid && !side.pairs.has(pair) {
        return Some(MUST_SEE_WRITES);
    }
    let is_serializable = own.is_serializable || refusals.has_account(origin);
    (input.needs_writer())
        .or_else(|| needs_writer(input, pair, is_serializable, own.keeps_connection))
}

/// The read's consistency level, and the time up to which a replica must have applied the writer's
/// commits.
fn requirement(
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
) -> (ReadConsistency, u64) {
    let own = session.reader_facts();
    match own.level(side, input.rules) {
        level @ ReadConsistency::Eventual => (level, 0),
        level => (
            level,
            needed_time(level, input.rules.actions.as_deref(), own.wrote),
        ),
    }
}

/// Decides whether `pair.reader`, the destination of a workload route, is current enough for the
/// read. For the readers of a configured pair, [`apply`] decides that afterwards.
pub(super) fn choose_follower(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    pair: ReplicationPair,
) -> ReaderChoice {
    let protocol = session.protocol();
    let (level, since) = requirement(side, session, input);
    if since == 0 || pair.reader == pair.writer || side.pairs.has(pair) {
        ReaderChoice::Ready(0)
    } else if context.is_followed(protocol, pair) {
        context.choose_reader(protocol, pair, level, since)
    } else {
        ReaderChoice::Writer
    }
}

/// The time up to which a server of `pair.reader` must have applied commits, for a read that can
/// run nowhere else. `None` if the node cannot tell when they have.
pub(super) fn since_if_confined(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    pair: ReplicationPair,
) -> Option<u64> {
    let actions = input.rules.actions.as_deref();
    let (_, since) = requirement(side, session, input);
    let since = match actions.and_then(|actions| actions.gtid_from_hostgroup) {
        None => since,
        Some(source) if source == pair.writer => since.max(session.reader_facts().wrote),
        Some(_) => return None,
    };
    (since == 0 || side.pairs.has(pair) || context.is_followed(session.protocol(), pair))
        .then_some(since)
}

/// The time up to which a replica must have applied commits to serve the read if a limit diverts
/// it. `None` if any of the `targets` has not caught up that far.
pub(super) fn since_if_diverted(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    mut targets: impl Iterator<Item = ReplicationPair>,
) -> Option<u64> {
    let protocol = session.protocol();
    let (_, since) = requirement(side, session, input);
    let is_followed = |pair| side.pairs.has(pair) || context.is_followed(protocol, pair);
    let is_current = |pair: ReplicationPair| {
        pair.reader == pair.writer
            || is_followed(pair) && context.has_caught_up(protocol, pair, since)
    };
    (since == 0 || targets.all(is_current)).then_some(since)
}

/// The time up to which a reader must have applied the writer's commits; 0 = any reader will do.
#[inline]
fn needed_time(level: ReadConsistency, actions: Option<&RuleActions>, wrote: u64) -> u64 {
    if level != ReadConsistency::Strong {
        return wrote;
    }
    let lag = actions.and_then(|actions| actions.max_lag).unwrap_or(0);
    let oldest = micros().saturating_sub(lag.saturating_mul(1000));
    oldest.max(wrote).max(1)
}

/// The reason why even a fully caught-up reader would answer differently from the writer, if any.
fn needs_writer(
    input: &RouteInput<'_>,
    pair: ReplicationPair,
    is_serializable: bool,
    keeps_connection: bool,
) -> Option<&'static str> {
    // A user whose default hostgroup is the reader was put there on purpose, and the login already
    // told the client that the server is a reader.
    let is_readers_user = input.default_hostgroup == pair.reader;
    if input.effects.contains(Effects::ASKS_STATE) {
        Some("a question about locks, sessions, sequences or transactions")
    } else if input.effects.contains(Effects::ASKS_ROLE) && !is_readers_user {
        Some("a question about the server's role or replication")
    } else if is_serializable && sees_data(input.class) {
        Some(SERIALIZABLE)
    } else if keeps_connection || input.rules.multiplex == Some(Multiplex::Pin) && !is_readers_user
    {
        Some("a statement that keeps its connection")
    } else if may_leave_state(input) && !is_readers_user {
        Some("a transaction whose statements may keep their connection")
    } else {
        None
    }
}

/// Whether the statement begins a transaction that no rule declares stateless. Its later statements
/// are unknown, and session state that they leave on a reader could neither move to the writer nor
/// be dropped.
fn may_leave_state(input: &RouteInput<'_>) -> bool {
    let begins = matches!(
        input.class,
        StatementClass::Transaction(Transaction::Begin { .. })
    );
    begins && input.rules.multiplex != Some(Multiplex::AssumeStateless)
}

/// Whether the answer depends on which commits the server has applied.
fn sees_data(class: StatementClass) -> bool {
    match class {
        StatementClass::Empty | StatementClass::Set => false,
        StatementClass::Transaction(_) => class.is_plain_read(),
        _ => true,
    }
}

pub(super) fn move_to(
    destination: &mut Destination,
    input: &RouteInput<'_>,
    hostgroup: HostgroupId,
) {
    destination.hostgroup = hostgroup;
    destination.on_held = input.held.is_some_and(|held| held.hostgroup == hostgroup);
}
