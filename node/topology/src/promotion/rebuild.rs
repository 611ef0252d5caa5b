//! The cluster's part in the rebuild of a replica, which the service on the replica's host performs.
//!
//! ```text
//! ordered ─► copy ─► start ─► streams
//!             ▲────────┘ the copy cannot follow the writer
//! ```
//!
//! **A rebuild removes no data that the proof of a promotion needs.** In stage `copy` the server
//! cannot become an acker, and upkeep removes it like any acker: only when another has all that it
//! confirmed. The host changes nothing while [`obstacle`] names a reason.
//!
//! On PostgreSQL, the host creates a slot on the writer before it copies. The rules for slots keep
//! that slot, within their bound, while `needs_slot` holds.

use std::collections::BTreeMap;

use quorumsql_types::ServerAddress;
use serde::{Deserialize, Serialize};

use super::doubt::timelines::needs_adoption;
use super::{Backlog, Inspection, ReplicaFault, Situation, Upstream, diagnose};
use crate::rejoin::Timelines;
use crate::{Domain, DomainState, words};

const ERRANT: &str = "it may have errant transactions, which the primary lacks";

const FORCED: &str = "it may have writes that FORCE has given up";

/// The beginning of the progress that a host reports for as long as it keeps old data.
pub const KEEPS_OLD_DATA: &str = "the server is rebuilt. Its old data is kept";

const SLOT_PREFIX: &str = "quorumsql_rebuild_";

/// The lag in bytes up to which a PostgreSQL copy has caught up: the usual size of a WAL segment.
const CAUGHT_UP: u64 = 16 << 20;

words! {
    /// How far a rebuild has come.
    #[derive(Default, Deserialize)]
    Stage {
        /// The host makes its checks. The server stays in use.
        #[default]
        Ordered = "ordered",
        /// The server leaves the ackers and the readers, and the host replaces its data.
        Copy = "copy",
        /// The copy is complete, and is attached like any replica.
        Start = "start",
        /// The copy has been in use, so the host may delete the old data.
        Streams = "streams",
    }
}

words! {
    /// The news from a host that changes an order.
    #[derive(Deserialize)]
    Event {
        /// The host's checks have passed.
        Ready = "ready",
        /// The host wants an order, because its rejoin keeps failing.
        CannotRejoin = "cannot_rejoin",
        /// The host wants an order, because its server runs and is not attached.
        Stranded = "stranded",
        /// The copy is complete.
        Copied = "copied",
        /// The copy lacks a log that the writer has removed, or is of a former writer and does not
        /// stream.
        Outdated = "outdated",
        /// The host has finished, or declines.
        Ended = "ended",
    }
}

/// The orders of a domain.
pub type Orders = BTreeMap<ServerAddress, Order>;

/// The order to rebuild one server, as the Raft log has it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Order {
    /// The Unix time of the order in milliseconds. A host carries out each id once.
    pub id: u64,
    /// How far the rebuild has come.
    pub stage: Stage,
    /// The old data may be deleted, even if it may be wanted.
    pub discard: bool,
    /// The host has asked for the order.
    pub is_automatic: bool,
    /// How often an operator has repeated the order, which makes the host try again at once.
    pub repeats: u32,
    /// Why the old data may be wanted.
    pub doubt: Option<String>,
    /// A role version at which the writer had all of the server's acknowledged writes; 0 = none.
    pub covered_at: u64,
}

impl Order {
    /// Why the old data may be wanted. `forced_at` is the last role version that `FORCE` may have made.
    pub fn reason_to_keep(&self, forced_at: u64) -> Option<&str> {
        (self.doubt.as_deref()).or((forced_at > self.covered_at).then_some(FORCED))
    }
}

/// The facts about a server's past that no inspection shows.
#[derive(Clone, Copy, Debug)]
pub struct Past {
    /// The server's standing is `replaced`.
    pub is_replaced: bool,
    /// MySQL or MariaDB has committed something while it was out of use.
    pub has_written: bool,
    /// `None` on MySQL and MariaDB.
    pub history: Option<StandbyHistory>,
}

/// What the failover history says about a PostgreSQL standby.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StandbyHistory {
    /// The role version up to which the history was read.
    pub role_version: u64,
    /// The last role version that `FORCE` has made, or that the history has forgotten.
    pub forced_at: u64,
    /// The timelines that lead to the writer's.
    pub timelines: Timelines,
}

/// A server's next order, or none, with a clause about the server for the history.
pub type Change = (Option<Order>, &'static str);

/// Answers an operator's order. An order that is repeated before the copy is complete keeps its id.
pub fn order(
    situation: &Situation<'_>,
    server: &ServerAddress,
    id: u64,
    discard: bool,
) -> Result<Change, &'static str> {
    require_dispensable(situation, server)?;
    let order = match situation.state.rebuilds.get(server) {
        Some(open) if open.stage <= Stage::Copy => Order {
            discard,
            is_automatic: false,
            repeats: open.repeats.wrapping_add(1),
            ..open.clone()
        },
        _ => Order {
            id,
            discard,
            ..Order::default()
        },
    };
    let summary = if discard {
        "is to be rebuilt by the agent on its host, which deletes the old data"
    } else {
        "is to be rebuilt by the agent on its host, which sets the old data aside"
    };
    Ok((Some(order), summary))
}

/// Answers the news from the host of `server` about the order `id`.
pub fn report(
    situation: &Situation<'_>,
    server: &ServerAddress,
    id: u64,
    event: Event,
    past: Past,
) -> Result<Change, &'static str> {
    const UNFIT: &str = "the report does not fit its order";
    let open = match (situation.state.rebuilds.get(server), event) {
        (Some(open), _) if open.id == id => open.clone(),
        (None, Event::CannotRejoin | Event::Stranded) => {
            let wanted = Order {
                id,
                is_automatic: true,
                ..Order::default()
            };
            let order = begin(situation, server, wanted, past)?;
            require_hopeless(situation, server, event, past)?;
            require_unwanted_data(situation, server, past)?;
            return Ok((Some(order), "cannot rejoin, and is rebuilt by its host"));
        }
        _ => return Err(UNFIT),
    };
    Ok(match (open.stage, event) {
        (Stage::Ordered, Event::Ready) => (
            Some(begin(situation, server, open, past)?),
            "is taken out of use for its rebuild",
        ),
        (Stage::Copy, Event::Copied) => (
            Some(Order {
                stage: Stage::Start,
                ..open
            }),
            "has its new copy",
        ),
        (Stage::Start, Event::Outdated) if !situation.promotion().ackers.contains(server) => {
            require_dispensable(situation, server)?;
            (
                Some(Order {
                    stage: Stage::Copy,
                    ..open
                }),
                "is copied again, because its copy cannot follow the primary",
            )
        }
        (Stage::Streams, Event::Ended) => (None, "is rebuilt"),
        (_, Event::Ended) => (None, "is not rebuilt; see the log of the agent on its host"),
        _ => return Err(UNFIT),
    })
}

/// The next change that the leader makes by itself.
pub fn next<'a>(situation: &Situation<'a>) -> Option<(&'a ServerAddress, Change)> {
    let domain = situation.domain;
    let state = situation.state;
    state.rebuilds.iter().find_map(|(server, open)| {
        if !domain.is_managed() || domain.member(server).is_none() {
            return Some((
                server,
                (None, "has left the domain, which ends its rebuild"),
            ));
        }
        let writer = state
            .writers()
            .next()
            .filter(|_| state.promotion.step.is_none())?;
        let link = situation.answer(server).and_then(|own| own.link_to(writer));
        let streams =
            serves(state, server) && link.is_some_and(|it| it.is_running && it.is_receiving);
        let change = match open.stage {
            Stage::Ordered | Stage::Copy if writer == server => {
                (None, "has become the primary, and is not rebuilt")
            }
            Stage::Start if streams && is_supplied(situation, server) || writer == server => (
                Some(Order {
                    stage: Stage::Streams,
                    ..open.clone()
                }),
                "is in use with its new copy",
            ),
            Stage::Copy if open.doubt.is_none() && has_own_transactions(situation, server) => (
                Some(Order {
                    doubt: Some(ERRANT.into()),
                    ..open.clone()
                }),
                "has got errant transactions since its rebuild began",
            ),
            _ => return None,
        };
        Some((server, change))
    })
}

/// The thing that the host must wait for before it stops `server` or changes its files. `is_exempt`
/// means that an operator has turned automatic changes off.
pub fn obstacle(
    domain: &Domain,
    state: &DomainState,
    server: &ServerAddress,
    is_exempt: bool,
) -> Option<&'static str> {
    let has_source = state.is_managed(domain) && state.promotion.step.is_none();
    Some(
        if !has_source || state.writers().any(|writer| writer == server) {
            "another server to be the open primary"
        } else if is_exempt && state.rebuilds.get(server).is_some_and(|it| it.is_automatic) {
            "the end of the freeze, maintenance mode or quarantine"
        } else if state.promotion.ackers.contains(server) {
            if state.frozen {
                "the end of the freeze"
            } else {
                "the server to leave the synchronous replicas"
            }
        } else if serves(state, server) && !is_exempt {
            "the server to leave the readers"
        } else {
            return None;
        },
    )
}

/// The name of the slot that keeps a PostgreSQL writer's WAL for the copy of the order `id`.
pub fn slot_name(id: u64) -> String {
    format!("{SLOT_PREFIX}{id}")
}

/// The id of the order for which [`slot_name`] gives this name.
pub fn order_of_slot(name: &str) -> Option<u64> {
    name.strip_prefix(SLOT_PREFIX)?.parse().ok()
}

/// Whether the order `id` is open, and its copy is not in use yet.
pub(super) fn needs_slot(state: &DomainState, id: u64) -> bool {
    let mut orders = state.rebuilds.values();
    orders.any(|order| order.id == id && order.stage <= Stage::Start)
}

/// Whether a copy that streams can do without the slot of its rebuild: it has caught up, or the
/// member's own slot keeps its WAL by now.
fn is_supplied(situation: &Situation<'_>, server: &ServerAddress) -> bool {
    if !situation.is_pgsql() || situation.promotion().ackers.contains(server) {
        return true;
    }
    let (Some(copy), Some((_, writer))) = (situation.answer(server), working_writer(situation))
    else {
        return false;
    };
    let lag = (writer.applied.progress()).saturating_sub(copy.received.progress());
    let own_slot = writer.slots.of(server);
    lag <= CAUGHT_UP || own_slot.is_some_and(|slot| slot.is_active && slot.restart.is_some())
}

/// Whether the executor must leave `server` alone. An acker still has its data, so a promotion may use it.
pub(super) fn is_withdrawn(situation: &Situation<'_>, server: &ServerAddress) -> bool {
    let promotion = situation.promotion();
    let is_intact = promotion.ackers.contains(server) || promotion.target.as_ref() == Some(server);
    situation.state.is_copying(server) && !(is_intact && working_writer(situation).is_none())
}

/// Whether a MySQL or MariaDB replica has made transactions that the writer lacks.
fn has_own_transactions(situation: &Situation<'_>, server: &ServerAddress) -> bool {
    let both = situation.answer(server).zip(working_writer(situation));
    !situation.is_pgsql()
        && !situation.is_former_writer(server)
        && both.is_some_and(|(own, (_, primary))| {
            own.is_covered_by(primary) && !primary.history.includes(&own.applied)
        })
}

fn serves(state: &DomainState, server: &ServerAddress) -> bool {
    state.roles.get(server).is_some_and(|it| it.role.serves())
}

fn working_writer<'a>(situation: &Situation<'a>) -> Option<(&'a ServerAddress, &'a Inspection)> {
    let writer = situation.state.writers().next()?;
    let own = situation.answer(writer)?;
    (own.is_writable && situation.promotion().step.is_none()).then_some((writer, own))
}

fn require_dispensable(
    situation: &Situation<'_>,
    server: &ServerAddress,
) -> Result<(), &'static str> {
    let state = situation.state;
    let promotion = situation.promotion();
    if !situation.domain.is_managed() {
        return Err("its domain has no automatic failover");
    }
    if promotion.step.is_some() {
        return Err("a promotion is under way");
    }
    // Once a cutover is decided, its writer may need a rebuilt standby to finish.
    let is_foreign = situation.is(server, |one| one.is_foreign);
    if (state.cutover.as_ref()).is_some_and(|record| record.is_undecided() || is_foreign) {
        return Err("a cutover is under way");
    }
    if state.writers().any(|writer| writer == server) {
        return Err("it is the primary; switch over first");
    }
    let (writer, primary) =
        working_writer(situation).ok_or("no primary answers, so its data may be needed")?;
    let is_alias = |own: &Inspection| {
        own.is_writable
            && (&own.uuid, own.origin, own.timeline())
                == (&primary.uuid, primary.origin, primary.timeline())
    };
    if situation.answer(server).is_some_and(is_alias) {
        return Err("it may be the primary under another name; if it is not, stop it first");
    }
    let confirms = |acker: &ServerAddress| {
        let inspection = situation.answer(acker);
        inspection.is_some_and(|own| own.confirms && own.receives_from(writer))
            && diagnose(situation, acker, Upstream::NextWriter).is_none()
    };
    let has_substitute = promotion.ackers.iter().any(|other| {
        let stays = state
            .rebuilds
            .get(other)
            .is_none_or(|it| it.stage > Stage::Copy);
        other != server && stays && confirms(other) && situation.objection(other).is_none()
    });
    if promotion.ackers.contains(server)
        && (promotion.protected || confirms(server))
        && !has_substitute
        && super::zones::reserves(situation).is_empty()
    {
        return Err(
            "no other synchronous replica can take its place, so a failover needs its data. Add or repair another replica first, or set min_copies = 1 and stop this server",
        );
    }
    Ok(())
}

fn require_hopeless(
    situation: &Situation<'_>,
    server: &ServerAddress,
    event: Event,
    past: Past,
) -> Result<(), &'static str> {
    if !past.is_replaced {
        return require_broken_replica(situation, server, event, past);
    }
    let both = situation.answer(server).zip(working_writer(situation));
    let is_stranded = both.is_some_and(|(own, (writer, primary))| {
        if situation.is_pgsql() {
            !own.receives_from(writer) && own.backlog == Backlog::Applied
        } else {
            !own.can_follow(primary)
        }
    });
    (is_stranded || event == Event::CannotRejoin)
        .then_some(())
        .ok_or("it may still rejoin")
}

/// A replica's host gets an order if the replica only lacks the writer's log, or if the rewind of a
/// standby keeps failing. All hosts share one account, so the leader checks all that it can see
/// itself.
fn require_broken_replica(
    situation: &Situation<'_>,
    server: &ServerAddress,
    event: Event,
    past: Past,
) -> Result<(), &'static str> {
    if situation.is_former_writer(server) {
        return Err("it is no former primary that may be brought back");
    }
    if situation.promotion().ackers.contains(server) {
        return Err("it is a synchronous replica");
    }
    let is_left_alone = !situation.is_automatic()
        || situation.state.downtimes.contains(server)
        || situation.is_given_up(server);
    if is_left_alone {
        return Err("an operator has turned automatic changes off");
    }
    let is_broken = fault_of(situation, server) == Some(ReplicaFault::LacksLog)
        || (event == Event::CannotRejoin && may_await_rewind(situation, server, past));
    is_broken.then_some(()).ok_or("it may still catch up")
}

/// Whether a standby is past a fork, or may have been stopped for its rewind.
fn may_await_rewind(situation: &Situation<'_>, server: &ServerAddress, past: Past) -> bool {
    let is_stopped = situation.answer(server).is_none();
    past.history
        .is_some_and(|history| history.timelines.may_need_rewind())
        && (is_stopped || fault_of(situation, server) == Some(ReplicaFault::PastFork))
}

/// Only an operator orders a rebuild over data that may be wanted.
fn require_unwanted_data(
    situation: &Situation<'_>,
    server: &ServerAddress,
    past: Past,
) -> Result<(), &'static str> {
    let covered_at = judge(situation, server, Orderer::Host, past)?;
    let forced_at =
        (past.history).map_or(situation.state.role_version, |history| history.forced_at);
    (covered_at >= forced_at).then_some(()).ok_or(FORCED)
}

fn fault_of(situation: &Situation<'_>, server: &ServerAddress) -> Option<ReplicaFault> {
    diagnose(situation, server, Upstream::OpenWriter).map(|diagnosis| diagnosis.fault)
}

/// Who has asked for a rebuild.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Orderer {
    Operator,
    Host,
}

fn begin(
    situation: &Situation<'_>,
    server: &ServerAddress,
    order: Order,
    past: Past,
) -> Result<Order, &'static str> {
    require_dispensable(situation, server)?;
    let orderer = if order.is_automatic {
        Orderer::Host
    } else {
        Orderer::Operator
    };
    let covered_at = judge(situation, server, orderer, past);
    Ok(Order {
        stage: Stage::Copy,
        doubt: covered_at.err().map(String::from),
        covered_at: covered_at.unwrap_or(0),
        ..order
    })
}

/// [`Order::covered_at`] for a standby that does not stream. `FORCE` can adopt a restored writer
/// without a new timeline, so positions prove nothing without the history.
fn covered_by_history(
    situation: &Situation<'_>,
    server: &ServerAddress,
    orderer: Orderer,
    history: StandbyHistory,
) -> Option<u64> {
    let timelines = history.timelines;
    let timeline = match situation.answer(server) {
        Some(standby) => standby
            .timeline()
            .filter(|own| match fault_of(situation, server) {
                Some(ReplicaFault::LacksLog) => true,
                Some(ReplicaFault::PastFork) => *own < timelines.writer,
                _ => false,
            })?,
        // A host asks only if the control file of its stopped standby shows a lossless timeline.
        None if orderer == Orderer::Host => timelines.oldest_lossless,
        None => return None,
    };
    timelines.covers(timeline).then_some(history.role_version)
}

/// Returns [`Order::covered_at`], or why the old data may be wanted. The host also judges
/// PostgreSQL's files, and keeps the data of a replaced writer whose last commits may be writes.
fn judge(
    situation: &Situation<'_>,
    server: &ServerAddress,
    orderer: Orderer,
    past: Past,
) -> Result<u64, &'static str> {
    let (writer, primary) = working_writer(situation).ok_or("no primary answers")?;
    if situation.is(server, |one| one.is_foreign) {
        return Err("it belongs to another cluster");
    }
    let own = situation.answer(server);
    let now = situation.state.role_version;
    if situation.is_pgsql() {
        return if needs_adoption(situation, writer) {
            Err("the primary was restored, and may lack its writes")
        } else if past.is_replaced
            || own.is_some_and(|own| own.receives_from(writer) && own.can_follow(primary))
        {
            Ok(now)
        } else if fault_of(situation, server) == Some(ReplicaFault::LacksLog)
            || !situation.is_former_writer(server) && situation.promotion().protected
        {
            let covered_at = (past.history)
                .and_then(|history| covered_by_history(situation, server, orderer, history));
            Ok(covered_at.unwrap_or(0))
        } else {
            Err("it may have acknowledged writes that the primary lacks")
        };
    }
    let only_waited = past.is_replaced && !past.has_written;
    match own {
        Some(own)
            if own.is_covered_by(primary)
                && (only_waited || !own.is_writable && primary.history.includes(&own.applied)) =>
        {
            Ok(now)
        }
        Some(_) => Err(ERRANT),
        None if only_waited => Ok(now),
        None => Err("it did not answer, so errant transactions cannot be ruled out"),
    }
}
