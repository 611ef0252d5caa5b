//! The replication slots of simulated PostgreSQL servers, and the consumer of one failover slot.

use std::collections::{BTreeMap, BTreeSet};

use super::servers::{Commit, Servers, address, index};
use crate::promotion::{Slot, SlotChange, SlotKind, Slots, UsedSlot};

/// The name of the failover slot.
const CAPTURE: &str = "capture";

/// The slot state that all servers share.
#[derive(Clone, Debug, Default)]
pub(super) struct Domain {
    /// The executor has the grants for slots.
    pub(super) is_granted: bool,
    /// `max_slot_wal_keep_size`, in commits.
    pub(super) wal_limit: Option<u64>,
    /// The commits that the consumer has read, from any primary that has the failover slot.
    pub(super) consumed: Vec<Commit>,
    /// Every change of a slot fails.
    pub(super) is_refusing: bool,
    /// A deliberate bug: consumers ignore `synchronized_standby_slots`.
    pub(super) skips_await: bool,
}

/// The slots of one server.
#[derive(Clone, Debug, Default)]
pub(super) struct ServerSlots {
    /// The position of each member's slot.
    pub(super) members: BTreeMap<usize, Option<usize>>,
    /// `primary_slot_name` is set.
    pub(super) is_used: bool,
    pub(super) awaited: BTreeSet<usize>,
    pub(super) is_copying: bool,
    /// The failover slot, and whether it is a copy.
    pub(super) capture: Option<bool>,
    /// Further slots, which stay as they are until they are dropped.
    pub(super) others: Vec<Slot>,
}

impl Servers {
    /// Lets a primary's consumer read, or a standby report its position and copy the failover slot.
    /// Returns whether the standby can stream.
    pub(super) fn move_slots(&mut self, at: usize) -> bool {
        let server = &self.all[at];
        if server.is_up && server.is_writable && server.slots.capture.is_some() {
            self.consume(at);
        }
        let server = &self.all[at];
        let Some(from) = server.source.filter(|_| server.slots.is_used) else {
            return true;
        };
        let position = server.log.len() + server.relay.len();
        let original = self.all[from].slots.capture;
        if !self.all[from].slots.members.contains_key(&at) {
            self.all[at].is_connected = false;
            return false;
        }
        if server.is_connected && !self.isolated.contains(&at) && !self.isolated.contains(&from) {
            self.all[from].slots.members.insert(at, Some(position));
            let own = &mut self.all[at].slots;
            if own.is_copying && own.capture != Some(false) {
                own.capture = original.map(|_| true);
            }
        }
        true
    }

    fn consume(&mut self, at: usize) {
        let server = &self.all[at];
        let next = self.slots.consumed.len();
        let has_next = |member| server.slots.members.get(member) > Some(&Some(next));
        let may_send = self.slots.skips_await || server.slots.awaited.iter().all(has_next);
        let commit = server.log.get(next).filter(|_| may_send);
        self.slots.consumed.extend(commit);
    }

    pub(super) fn inspect_slots(&self, at: usize) -> Slots {
        let server = &self.all[at];
        let own = &self.all[at].slots;
        let slot = |name, kind| Slot {
            name,
            kind,
            is_active: false,
            is_temporary: false,
            is_lost: false,
            has_xmin: false,
            restart: None,
        };
        let members = own.members.iter().map(|(&member, position)| {
            let other = &self.all[member];
            Slot {
                is_active: other.slots.is_used && other.is_connected && other.source == Some(at),
                restart: position.map(|position| position as u64),
                ..slot(member.to_string(), SlotKind::Member(address(member)))
            }
        });
        let capture = |is_synced| slot(CAPTURE.into(), SlotKind::Failover { is_synced });
        Slots {
            all: members
                .chain(own.capture.map(capture))
                .chain(own.others.clone())
                .collect(),
            free: self.all.len(),
            wal_limit: self.slots.wal_limit,
            redo: server.log.len() as u64,
            may_keep: self.slots.is_granted,
            may_copy: self.slots.is_granted,
            used: if own.is_used {
                UsedSlot::Own
            } else {
                UsedSlot::None
            },
            awaited: Some(own.awaited.iter().copied().map(address).collect()),
            is_copying: own.is_copying,
            has_copy_settings: own.is_copying,
        }
    }

    pub(super) fn change_slots(&mut self, at: usize, change: &SlotChange) -> Result<(), String> {
        if self.slots.is_refusing {
            return Err("all replication slots are in use".into());
        }
        let server = &mut self.all[at];
        let own = &mut server.slots;
        match change {
            SlotChange::Drop(names) => {
                let stays = |name: &str| !names.iter().any(|other| other == name);
                own.members.retain(|member, _| stays(&member.to_string()));
                own.others.retain(|slot| stays(&slot.name));
                own.capture = own.capture.filter(|_| stays(CAPTURE));
            }
            SlotChange::Create(members) => {
                let position = (!server.is_writable).then_some(server.log.len());
                for member in members {
                    own.members.entry(index(member)).or_insert(position);
                }
            }
            SlotChange::Advance(goals) => {
                for (member, goal) in goals {
                    own.members.insert(index(member), Some(*goal as usize));
                }
            }
            SlotChange::Use(is_used) => (own.is_used, server.is_connected) = (*is_used, false),
            SlotChange::Await(members) => own.awaited = members.iter().map(index).collect(),
            SlotChange::Copy(is_copying) => own.is_copying = *is_copying,
        }
        Ok(())
    }
}
