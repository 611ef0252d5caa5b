//! Maintains the replication slots of a PostgreSQL domain.
//!
//! The primary has a physical slot for each other member. Each standby has those slots too, moved
//! forward by the executor, so that the members' WAL outlasts a promotion. From version 17, the
//! synchronous standbys copy the logical slots that have `failover`.
//!
//! A [`rebuild`] has a slot of its own on the primary, which ends with the rebuild. The standbys keep
//! that slot's WAL in the member's slot, so the copy can follow a new primary too.
//!
//! **Whatever a consumer of such a slot has received is on every writer that is opened later
//! without `FORCE`.** The consumer gets a change only when all members in
//! `synchronized_standby_slots` have the change, and the most advanced synchronous standby is
//! promoted. So it is enough that the list has only synchronous standbys, and is not empty while
//! commits wait for a standby:
//!
//! 1. The list changes just before `synchronous_standby_names` does, also on a target before its
//!    promotion. A standby therefore enters the list after the Raft log has added it, and leaves
//!    the list before the Raft log removes it.
//! 2. The list is in force before every barrier. After the barrier, a synchronous standby has
//!    everything that consumers received from an unprotected writer, or on the confirmation of a
//!    standby that is being removed.
//!
//! The other rules know nothing of slots: [`amend`] adds these changes to their work. A change that
//! keeps failing is left out, so that no failover waits for it.

mod change;
mod inspection;

use std::collections::BTreeSet;

use quorumsql_types::ServerAddress;

pub(super) use self::change::Attempts;
pub use self::change::SlotChange;
pub use self::inspection::{Slot, SlotKind, Slots, UsedSlot};
use super::repeats::Repeats;
use super::{Inspection, Memory, Operation, Situation, Step, Waiting, Work, rebuild};
use crate::decide::Action;

/// The most WAL that an absent member's slot keeps where `max_slot_wal_keep_size` sets no limit.
const WAL_CAP: u64 = 4 << 30;

/// The least distance by which a standby's slot is advanced: the usual size of a WAL segment.
const MIN_ADVANCE: u64 = 16 << 20;

/// The most slots that an entry of the log names.
const MAX_NAMED: usize = 50;

type Members = BTreeSet<ServerAddress>;

/// Adds the slot changes that must precede `work`. Without work, returns the routine upkeep of
/// slots.
pub(super) fn amend(
    situation: &Situation<'_>,
    memory: &Memory,
    work: Option<Work>,
) -> Option<Work> {
    let state = situation.state;
    let promotion = situation.promotion();
    let primary = match promotion.step {
        None => state.writers().next(),
        Some(Step::Promote) => promotion.target.as_ref(),
        Some(Step::Drain | Step::Revoke) => None,
    };
    let primary = primary.filter(|_| state.is_managed(situation.domain));
    let Some((primary, own)) = primary.and_then(|one| Some((one, situation.answer(one)?))) else {
        return work;
    };
    let rules = Rules {
        situation,
        attempts: &memory.slot_attempts,
        repeats: &memory.repeats,
        primary,
        own,
    };
    match work {
        Some(mut work) => {
            if let Some(open) = work.entry.as_mut().filter(|one| one.action == Action::Open) {
                open.summary.extend(rules.losses());
            }
            Some(rules.with_prerequisites(work))
        }
        None if promotion.step.is_none() && own.is_writable => rules.upkeep(),
        None => None,
    }
}

/// The primary's slot for `member`, unless the slot is about to be dropped.
pub(super) fn usable<'a>(primary: &'a Inspection, member: &ServerAddress) -> Option<&'a Slot> {
    (primary.slots.of(member)).filter(|slot| !is_spent(primary, slot))
}

/// Whether a slot keeps the WAL for a `standby` that streams from `primary`, while that server
/// replays its backlog without a connection. The primary is expected to write as much again in that
/// time, and may write twice as much.
pub(super) fn outlasts_replay(
    primary: &Inspection,
    member: &ServerAddress,
    standby: &Inspection,
) -> bool {
    let uses_slot = match standby.slots.used {
        UsedSlot::Own => usable(primary, member).is_some_and(|slot| slot.is_active),
        UsedSlot::Other => true,
        UsedSlot::None => false,
    };
    let backlog = (standby.received.progress()).saturating_sub(standby.applied.progress());
    uses_slot && backlog <= wal_cap(primary) / 2
}

fn wal_cap(server: &Inspection) -> u64 {
    server.slots.wal_limit.unwrap_or(WAL_CAP)
}

/// Whether a slot is invalid, or unused and behind by more than the cap.
fn is_spent(server: &Inspection, slot: &Slot) -> bool {
    let behind = |restart| server.applied.progress().saturating_sub(restart);
    let cap = wal_cap(server);
    slot.is_lost || !slot.is_active && slot.restart.is_some_and(|restart| behind(restart) > cap)
}

/// The members that consumers wait for while commits wait for one of `ackers`. A standby without a
/// slot would block the consumers for ever, so it is listed only if the list would otherwise be
/// empty.
fn to_await(ackers: &Members, with_slot: &Members) -> Members {
    let listed = ackers & with_slot;
    if listed.is_empty() {
        ackers.clone()
    } else {
        listed
    }
}

/// The slots of `server` that are unused and `is_unwanted`.
fn dropping(server: &Inspection, is_unwanted: impl Fn(&Slot) -> bool) -> Vec<String> {
    let slots = server.slots.all.iter();
    let unwanted = slots.filter(|slot| !slot.is_active && is_unwanted(slot));
    unwanted.map(|slot| slot.name.clone()).collect()
}

/// The change for `items`, if there are any.
fn unless_empty<T>(items: Vec<T>, change: fn(Vec<T>) -> SlotChange) -> Option<SlotChange> {
    (!items.is_empty()).then(|| change(items))
}

/// The slot rules, with the input of one round.
struct Rules<'a> {
    situation: &'a Situation<'a>,
    attempts: &'a Attempts,
    repeats: &'a Repeats,
    /// The writer, or in step `promote` the target.
    primary: &'a ServerAddress,
    own: &'a Inspection,
}

impl Rules<'_> {
    fn is_due(&self, server: &ServerAddress, change: &SlotChange) -> bool {
        let may_act = self.situation.is_automatic() || self.situation.promotion().by_operator;
        (may_act || change.frees_wal()) && self.attempts.is_due(server, change, self.situation.now)
    }

    /// Inserts the slot changes that an operation relies on as stages before the operation.
    fn with_prerequisites(&self, mut work: Work) -> Work {
        let (mut pending, with_slot) = self.member_slots_of_primary();
        let mut ackers = self.confirmers();
        let mut awaited = self.own.slots.awaited.clone();
        for stage in std::mem::take(&mut work.stages) {
            for (server, operation) in &stage {
                let changes = match operation {
                    Operation::Require(_) | Operation::Promote(_) | Operation::Barrier(_)
                        if server == self.primary =>
                    {
                        if let Operation::Require(new) | Operation::Promote(new) = operation {
                            ackers = Some(new.clone().unwrap_or_default());
                        }
                        let list = self.awaiting(ackers.as_ref(), &with_slot, &mut awaited);
                        pending.drain(..).chain(list).collect()
                    }
                    Operation::Attach { source, .. } if source == self.primary => {
                        Vec::from_iter(self.using(server))
                    }
                    _ => Vec::new(),
                };
                let due = changes.into_iter().filter(|one| self.is_due(server, one));
                (work.stages).extend(due.map(|one| vec![(server.clone(), Operation::Slots(one))]));
            }
            work.stages.push(stage);
        }
        work
    }

    /// A clause with the users' slots that the old writer has and the target lacks. The warnings of
    /// a switchover miss a slot that is younger than the last rehearsal.
    fn losses(&self) -> Option<String> {
        let old = self.situation.promotion().old_writer.as_ref()?;
        let is_lost = |slot: &&Slot| {
            let kept = self.own.slots.named(&slot.name);
            !matches!(
                slot.kind,
                SlotKind::Member(_) | SlotKind::Orphan | SlotKind::Rebuild(_)
            ) && !slot.is_temporary
                && kept.is_none_or(|kept| kept.is_lost && !slot.is_lost)
        };
        let lost = self.situation.answer(old)?.slots.all.iter().filter(is_lost);
        let mut names: Vec<_> = lost.map(|slot| &*slot.name).collect();
        if names.len() > MAX_NAMED {
            names.splice(MAX_NAMED.., ["…"]);
        }
        (!names.is_empty())
            .then(|| format!("; it lacks these slots of {old}: {}", names.join(", ")))
    }

    /// Whether a standby has just been given its slot, and does not stream through it yet.
    fn is_moving(&self) -> bool {
        self.situation.answers().any(|(server, standby)| {
            standby.slots.used == UsedSlot::Own
                && self.attempts.has_just_moved(server, self.situation.now)
                && usable(self.own, server).is_some_and(|slot| !slot.is_active)
        })
    }

    /// The first change that is due on each server. A new slot costs a standby its connection, so
    /// the standbys get theirs one at a time.
    fn upkeep(&self) -> Option<Work> {
        let mut is_moving = self.is_moving();
        let first_change = |(server, own): (&ServerAddress, &Inspection)| {
            let changes = if server == self.primary {
                self.of_primary()
            } else if own.is_writable {
                Vec::new()
            } else {
                self.of_standby(server, own)
            };
            let change = changes.into_iter().find(|one| {
                let waits = is_moving && *one == SlotChange::Use(true)
                    || self
                        .repeats
                        .is_paused(server, &Operation::Slots(one.clone()));
                self.is_due(server, one) && !waits
            })?;
            is_moving |= change == SlotChange::Use(true);
            Some((server.clone(), Operation::Slots(change)))
        };
        let stage: Vec<_> = self.situation.answers().filter_map(first_change).collect();
        (!stage.is_empty()).then(|| Work {
            stages: vec![stage],
            ..Work::default()
        })
    }

    /// The members for which the primary's commits wait; `None` if the other rules must first
    /// correct that setting.
    fn confirmers(&self) -> Option<Members> {
        match &self.own.waiting {
            Waiting::For(named) => Some(named & &self.situation.promotion().ackers),
            Waiting::Off if !self.situation.promotion().protected => Some(Members::new()),
            Waiting::Off | Waiting::ForAny | Waiting::Otherwise(_) => None,
        }
    }

    /// The change that makes consumers wait for `ackers`, if they now wait for a different list,
    /// `awaited`.
    fn awaiting(
        &self,
        ackers: Option<&Members>,
        with_slot: &Members,
        awaited: &mut Option<Members>,
    ) -> Option<SlotChange> {
        let list = to_await(ackers.filter(|_| self.own.slots.may_copy)?, with_slot);
        let before = awaited.replace(list.clone());
        (before != *awaited).then_some(SlotChange::Await(list))
    }

    fn of_primary(&self) -> Vec<SlotChange> {
        let slots = &self.own.slots;
        let (mut changes, with_slot) = self.member_slots_of_primary();
        let ackers = self.confirmers();
        changes.extend(self.awaiting(ackers.as_ref(), &with_slot, &mut slots.awaited.clone()));
        // A clone of the primary must not inherit a slot.
        if slots.may_keep && slots.used != UsedSlot::None {
            changes.push(SlotChange::Use(false));
        }
        if slots.may_copy && slots.has_copy_settings && slots.failover().next().is_none() {
            changes.push(SlotChange::Copy(false));
        }
        changes
    }

    /// The changes of the primary's physical slots, and the members that have a slot afterwards.
    fn member_slots_of_primary(&self) -> (Vec<SlotChange>, Members) {
        let situation = self.situation;
        let own = self.own;
        let dropped = dropping(own, |slot| match &slot.kind {
            SlotKind::Member(member) => {
                member == self.primary || !own.slots.may_keep || is_spent(own, slot)
            }
            SlotKind::Rebuild(id) => {
                !rebuild::needs_slot(situation.state, *id) || is_spent(own, slot)
            }
            kind => *kind == SlotKind::Orphan,
        });
        let (mut with_slot, mut created): (Vec<_>, Vec<_>) = (situation.members())
            .filter(|member| *member != self.primary && own.slots.may_keep)
            .cloned()
            .partition(|member| usable(own, member).is_some());
        // An absent member gets no new slot on a writer, which would undo the cap.
        let streams = |member: &Inspection| member.receives_from(self.primary);
        created.retain(|member| !own.is_writable || situation.answer(member).is_some_and(streams));
        created.sort_by_key(|member| !situation.promotion().ackers.contains(member));
        created.truncate(own.slots.free + dropped.len());
        let creation = unless_empty(created.clone(), SlotChange::Create);
        if (creation.as_ref()).is_some_and(|change| self.is_due(self.primary, change)) {
            with_slot.extend(created);
        }
        let changes = [unless_empty(dropped, SlotChange::Drop), creation];
        let changes = changes.into_iter().flatten().collect();
        (changes, with_slot.into_iter().collect())
    }

    /// The change that lets a standby stream through its slot. A standby cannot stream at all
    /// through a slot that the primary lacks.
    fn using(&self, server: &ServerAddress) -> Option<SlotChange> {
        let standby = self.situation.answer(server)?;
        // Nor can it stream through a slot that another client occupies.
        let is_free = |slot: &Slot| !slot.is_active || standby.slots.used == UsedSlot::Own;
        let has_slot = usable(self.own, server).is_some_and(is_free);
        let is_right = match standby.slots.used {
            UsedSlot::Own => has_slot,
            UsedSlot::None => !has_slot,
            UsedSlot::Other => !has_slot && standby.receives_from(self.primary),
        };
        (standby.slots.may_keep && !is_right).then_some(SlotChange::Use(has_slot))
    }

    fn of_standby(&self, server: &ServerAddress, standby: &Inspection) -> Vec<SlotChange> {
        let mut changes = self.member_slots_of_standby(server, standby);
        if self.situation.exemption(server).is_none()
            && !self.repeats.is_put_back(server)
            && standby.link_to(self.primary).is_some()
        {
            changes.extend(self.using(server));
            changes.extend(self.copying(server, standby));
        } else {
            changes.retain(SlotChange::frees_wal);
        }
        changes
    }

    /// The oldest LSN that the primary keeps for `member`, or for the copy that rebuilds `member`.
    fn kept_for(&self, member: &ServerAddress) -> Option<u64> {
        let order = self.situation.state.rebuilds.get(member);
        let for_copy = order.and_then(|order| {
            let mut slots = self.own.slots.all.iter();
            slots.find(|slot| slot.kind == SlotKind::Rebuild(order.id) && !is_spent(self.own, slot))
        });
        let slots = usable(self.own, member).into_iter().chain(for_copy);
        slots.filter_map(|slot| slot.restart).min()
    }

    /// The changes that make a standby keep the WAL that the other members may need from it.
    fn member_slots_of_standby(
        &self,
        server: &ServerAddress,
        standby: &Inspection,
    ) -> Vec<SlotChange> {
        let slots = &standby.slots;
        // Only the executor advances these slots, so the server must limit their WAL for times when
        // no executor runs.
        let keeps = slots.may_keep && slots.wal_limit.is_some();
        let needed_from = |member: &ServerAddress| {
            if !keeps || member == server {
                None
            } else if member == self.primary {
                // After a rewind, a former primary replays from the last common checkpoint.
                Some(slots.redo)
            } else {
                self.kept_for(member)
            }
        };
        let follows = standby.receives_from(self.primary);
        let dropped = dropping(standby, |slot| match &slot.kind {
            // A slot has an xmin only from the server's time as a primary, and never loses the
            // xmin.
            SlotKind::Member(member) => {
                needed_from(member).is_none()
                    || slot.restart.is_none()
                    || slot.has_xmin
                    || slot.is_lost
            }
            SlotKind::Orphan | SlotKind::Rebuild(_) => true,
            // Only a primary creates such a slot. On a standby, the slot would stop the copying of
            // all failover slots.
            SlotKind::Failover { is_synced: false } => slots.may_copy && follows,
            SlotKind::Failover { is_synced: true } | SlotKind::Physical | SlotKind::Logical => {
                false
            }
        });
        let mut created = Vec::new();
        let mut advanced = Vec::new();
        for member in self.situation.members() {
            let Some(needed) = needed_from(member) else {
                continue;
            };
            let goal = needed.min(standby.applied.progress());
            match slots.of(member).map(|slot| slot.restart) {
                None if follows => created.push(member.clone()),
                Some(Some(restart)) if goal.saturating_sub(restart) >= MIN_ADVANCE => {
                    advanced.push((member.clone(), goal));
                }
                _ => {}
            }
        }
        // Free slots are reserved for the copies of failover slots first.
        let uncopied = (self.own.slots.failover()).filter(|one| slots.named(&one.name).is_none());
        created.truncate(slots.free.saturating_sub(uncopied.count()));
        let changes = [
            unless_empty(dropped, SlotChange::Drop),
            unless_empty(created, SlotChange::Create),
            unless_empty(advanced, SlotChange::Advance),
        ];
        changes.into_iter().flatten().collect()
    }

    /// Makes an acker or a reserve copy failover slots while there are any. Only the copying can
    /// drop a standby's copies, so it continues until the copies are gone.
    fn copying(&self, server: &ServerAddress, standby: &Inspection) -> Option<SlotChange> {
        let slots = &standby.slots;
        let has_original = self.own.slots.failover().next().is_some();
        let is_candidate = self.situation.promotion().ackers.contains(server)
            || super::zones::is_reserve(self.situation, server);
        let change = if has_original && is_candidate || slots.all.iter().any(Slot::is_copy) {
            (!slots.is_copying && slots.used == UsedSlot::Own).then_some(SlotChange::Copy(true))
        } else {
            (slots.has_copy_settings && !has_original).then_some(SlotChange::Copy(false))
        };
        change.filter(|_| slots.may_copy)
    }
}
