//! Finds the slots that a failover would lose because of the state of a synchronous replica. A slot
//! that no promotion can keep is reported as a lack of its server instead.

use quorumsql_types::ServerAddress;

use super::{Cause, Effect, Problem};
use crate::promotion::memory::Topic;
use crate::promotion::{Inspection, Memory, Situation, Slot, UsedSlot, slots, zones};

const NO_FREE_SLOT: &str =
    "drop an unused slot there, or raise max_replication_slots and restart it";
const SEE_LOG: &str = "see the leader's log for the statement that fails";

/// `own` is the inspection of `writer`.
pub(super) fn problems(
    situation: &Situation<'_>,
    memory: &mut Memory,
    writer: &ServerAddress,
    own: &Inspection,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |server, problem: String, remedy: &str| {
        let cause = Cause::Slot;
        let effect = Effect::Degraded;
        problems.push(Problem::new(server, cause, effect, problem, remedy));
    };
    // The executor fixes these conditions within a few rounds, unless its statements fail.
    let mut lasts = |server| memory.note(server, Topic::Slot, situation.now) >= situation.timeout;
    let ackers = &situation.promotion().ackers;
    let originals: Vec<_> = (own.slots.failover().filter(|_| own.slots.may_copy)).collect();
    let awaits_ackers = (own.slots.awaited.as_ref())
        .is_some_and(|awaited| !awaited.is_empty() && awaited.is_subset(ackers));
    if !originals.is_empty() && situation.promotion().protected && !awaits_ackers && lasts(writer) {
        let problem = "synchronized_standby_slots does not list the synchronous replicas, so a consumer may get changes that a failover loses";
        add(writer, problem.into(), SEE_LOG);
    }
    for (server, standby) in situation.answers() {
        let lacks_slot = slots::usable(own, server).is_none();
        let is_unkept = own.slots.may_keep
            && standby.slots.may_keep
            && standby.receives_from(writer)
            && (standby.confirms || situation.objection(server).is_some())
            && situation.exemption(server).is_none()
            && (lacks_slot || standby.slots.used != UsedSlot::Own);
        if is_unkept && lasts(server) {
            if lacks_slot && own.slots.free == 0 {
                add(
                    writer,
                    format!("it has no free slot for {server}"),
                    NO_FREE_SLOT,
                );
            } else {
                add(
                    server,
                    "it does not stream through its slot".into(),
                    SEE_LOG,
                );
            }
        }
        let is_candidate = ackers.contains(server) || zones::is_reserve(situation, server);
        for original in originals.iter().filter(|_| is_candidate) {
            if let Some((why, remedy)) = why_uncopied(standby, original) {
                let name = &original.name;
                let problem = format!("its promotion would lose the slot {name}, because {why}");
                add(server, problem, &remedy);
            }
        }
    }
    problems
}

/// Why a standby has no usable copy of a failover slot, with the remedy.
fn why_uncopied(standby: &Inspection, original: &Slot) -> Option<(&'static str, String)> {
    let slots = &standby.slots;
    let name = &original.name;
    Some(match slots.named(name) {
        Some(slot) if !slot.is_copy() => (
            "it has a slot of its own with that name",
            format!("SELECT pg_drop_replication_slot('{name}')"),
        ),
        Some(copy) if copy.is_lost => (
            "its copy is invalidated",
            "nothing while it makes a new copy; if that recurs, raise max_slot_wal_keep_size".into(),
        ),
        Some(copy) if copy.is_temporary => (
            "its copy is not ready yet",
            "let the consumer read; SELECT pg_log_standby_snapshot() on the primary speeds that up".into(),
        ),
        Some(_) => return None,
        None if slots.free == 0 => ("it has no free slot for a copy", NO_FREE_SLOT.into()),
        None => (
            "it has no copy yet",
            "if that lasts a minute, see its log: it needs wal_level = logical, and a login to the primary's database postgres".into(),
        ),
    })
}
