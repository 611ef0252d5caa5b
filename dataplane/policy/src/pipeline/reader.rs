//! The reader step: a statement that the route step has left on a reader stays there only if the
//! reader answers it as the writer would.

use quorumsql_config::rules::{Multiplex, RuleActions};
use quorumsql_config::{GuardMode, HostgroupId, ProtocolConfig, ReadConsistency, ReplicationPair};
use quorumsql_io::ticker::micros;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::consistency::ReadRoute;
use quorumsql_servers::consistency::ReaderChoice;
use quorumsql_wire::sql::{Effects, StatementClass, Transaction};

use super::route::{Affinity, Destination, RouteInput};
use super::{Context, SessionFacts};

/// Why a read stays away from replicas that may lag.
pub(super) const MUST_SEE_WRITES: &str = "a read that must see earlier writes";

/// What the step asks about a session.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReaderFacts {
    /// Its transactions are serializable, which no reader can guarantee.
    pub is_serializable: bool,
    /// The session keeps the connection of this statement, for a reason that is not in its text.
    pub keeps_connection: bool,
    /// The read consistency of its user, if that has one.
    pub consistency: Option<ReadConsistency>,
    /// When it wrote last; 0 = never.
    pub wrote: u64,
    /// The hostgroup of all its writes, if they had only one.
    pub wrote_in: Option<HostgroupId>,
}

/// Moves `destination` to the writer where a reader would answer differently.
#[inline]
pub(super) fn apply(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    facts: &KnownStatement,
    destination: &mut Destination,
) -> ReadRoute {
    let is_tied = input
        .held
        .is_some_and(|held| held.affinity != Affinity::None);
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
    let (protocol, own) = (session.protocol(), session.reader_facts());
    let may_rerun = input.guard != GuardMode::Off;
    if may_rerun {
        let (refusals, origin) = (context.refusals(protocol), session.origin());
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
    let level = input.rules.read_consistency.or(own.consistency);
    let mut level = level.unwrap_or(side.variables.read_consistency);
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
    // The connection in hand may be to a reader that lags.
    destination.on_held &= since == 0;
    ReadRoute {
        writer: Some(pair.writer),
        fallback: None,
        since,
        since_if_diverted: 0,
        must_wait: choice == ReaderChoice::Awaited(since),
        may_rerun,
        may_write: false,
    }
}

/// Why a statement cannot be moved to `pair.reader`, a hostgroup of replicas that no rule has
/// chosen; `None` = it can. Whether they are current enough is for [`choose_follower`].
pub(super) fn keeps_from(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    facts: &KnownStatement,
    pair: ReplicationPair,
) -> Option<&'static str> {
    if input
        .held
        .is_some_and(|held| held.affinity != Affinity::None)
    {
        return Some("a statement of a session that keeps its connection");
    }
    if input.class != StatementClass::Read {
        return Some("a statement that is no plain read");
    }
    let (own, origin) = (session.reader_facts(), session.origin());
    let refusals = context.refusals(session.protocol());
    if refusals.has_statement(origin, facts.digest) {
        return Some("a read that a reader has refused");
    }
    let actions = input.rules.actions.as_deref();
    let has_gtid = actions.is_some_and(|actions| actions.gtid_from_hostgroup.is_some());
    if has_gtid && !side.pairs.contains(&pair) {
        return Some(MUST_SEE_WRITES);
    }
    let is_serializable = own.is_serializable || refusals.has_account(origin);
    (input.needs_writer())
        .or_else(|| needs_writer(input, pair, is_serializable, own.keeps_connection))
}

/// The consistency of a read, and the time up to which a replica must have the writer's commits.
fn requirement(
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
) -> (ReadConsistency, u64) {
    let own = session.reader_facts();
    let level = input.rules.read_consistency.or(own.consistency);
    match level.unwrap_or(side.variables.read_consistency) {
        level @ ReadConsistency::Eventual => (level, 0),
        level => (
            level,
            needed_time(level, input.rules.actions.as_deref(), own.wrote),
        ),
    }
}

/// Whether `pair.reader`, the destination of a workload route, has what a read must see. For the
/// readers of a configured pair, [`apply`] decides that afterwards.
pub(super) fn choose_follower(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    pair: ReplicationPair,
) -> ReaderChoice {
    let (protocol, (level, since)) = (session.protocol(), requirement(side, session, input));
    if since == 0 || pair.reader == pair.writer || side.pairs.contains(&pair) {
        ReaderChoice::Ready(0)
    } else if context.is_followed(protocol, pair) {
        context.choose_reader(protocol, pair, level, since)
    } else {
        ReaderChoice::Writer
    }
}

/// The time that a diverted read must see; `None` = one of the `targets` has not come so far.
pub(super) fn since_if_diverted(
    context: &impl Context,
    side: &ProtocolConfig,
    session: &impl SessionFacts,
    input: &RouteInput<'_>,
    mut targets: impl Iterator<Item = ReplicationPair>,
) -> Option<u64> {
    let (protocol, (_, since)) = (session.protocol(), requirement(side, session, input));
    let is_followed = |pair| side.pairs.contains(&pair) || context.is_followed(protocol, pair);
    let is_current = |pair: ReplicationPair| {
        pair.reader == pair.writer
            || is_followed(pair) && context.has_caught_up(protocol, pair, since)
    };
    (since == 0 || targets.all(is_current)).then_some(since)
}

/// The time up to which a reader must have the writer's commits; 0 = any reader will do.
#[inline]
fn needed_time(level: ReadConsistency, actions: Option<&RuleActions>, wrote: u64) -> u64 {
    if level != ReadConsistency::Strong {
        return wrote;
    }
    let lag = actions.and_then(|actions| actions.max_lag).unwrap_or(0);
    let oldest = micros().saturating_sub(lag.saturating_mul(1000));
    oldest.max(wrote).max(1)
}

/// Why a reader would answer differently, however current it is; `None` = it would not.
fn needs_writer(
    input: &RouteInput<'_>,
    pair: ReplicationPair,
    is_serializable: bool,
    keeps_connection: bool,
) -> Option<&'static str> {
    // Such a user was given a reader on purpose, and its login has told it so.
    let is_readers_user = input.default_hostgroup == pair.reader;
    if input.effects.contains(Effects::ASKS_STATE) {
        Some("a question about locks, sessions, sequences or transactions")
    } else if input.effects.contains(Effects::ASKS_ROLE) && !is_readers_user {
        Some("a question about the server's role or replication")
    } else if is_serializable && sees_data(input.class) {
        Some("a read of a serializable session")
    } else if keeps_connection || input.rules.multiplex == Some(Multiplex::Pin) && !is_readers_user
    {
        Some("a statement that keeps its connection")
    } else if may_leave_state(input) && !is_readers_user {
        Some("a transaction whose statements may keep their connection")
    } else {
        None
    }
}

/// Whether a transaction begins for which no rule vouches. Its statements are not known yet, and
/// state that one of them leaves can neither move to the writer nor be dropped.
fn may_leave_state(input: &RouteInput<'_>) -> bool {
    let begins = matches!(
        input.class,
        StatementClass::Transaction(Transaction::Begin { .. })
    );
    begins && input.rules.multiplex != Some(Multiplex::AssumeStateless)
}

/// Whether the answer depends on what the server has applied.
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
