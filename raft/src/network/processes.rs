//! Which process is each member. A cloned machine has the member's id and key, so only a random number that each start
//! draws tells the two apart.
//!
//! The *incumbent* is the process that answers this node's calls. A call from another process usually means a restart,
//! and is admitted. If the incumbent answers a call that was sent after that, both run, and the other process is a
//! *second* one. A second process is refused until the incumbent has fallen silent.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// How long an incumbent must be silent before the member is called at another process's address.
const MOVE_SILENCE: Duration = Duration::from_secs(2);
/// How long an incumbent must be silent before a second process may succeed it. A restart takes less.
const SUCCESSION_SILENCE: Duration = Duration::from_secs(15);
/// A process that has not called for this long is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(5);
/// The most processes that are remembered beside an incumbent.
const MAX_OTHERS: usize = 16;

/// The number of a process that has not named itself.
pub(crate) const UNKNOWN: u64 = 0;

/// The processes by node id.
#[derive(Default)]
pub(crate) struct Processes(Mutex<BTreeMap<u64, MemberProcesses>>);

struct MemberProcesses {
    incumbent: u64,
    /// The incumbent's last call or answer.
    heard: Instant,
    others: BTreeMap<u64, OtherProcess>,
}

struct OtherProcess {
    first_call: Instant,
    last_call: Instant,
    /// The incumbent has answered a call that was sent after `first_call`.
    is_second: bool,
    /// The source of the last call, if that call was refused. The late call of an ended process is followed by none.
    refused_from: Option<IpAddr>,
}

impl MemberProcesses {
    fn new(incumbent: u64, heard: Instant) -> Self {
        Self {
            incumbent,
            heard,
            others: BTreeMap::new(),
        }
    }
}

impl Processes {
    /// Records a call from `process` of member `id`, and returns whether the call is admitted.
    pub(crate) fn admit(&self, id: u64, process: u64, source: IpAddr, now: Instant) -> bool {
        let mut members = self.0.lock();
        let member = members
            .entry(id)
            .or_insert_with(|| MemberProcesses::new(process, now));
        if member.incumbent == process {
            member.heard = now;
            return true;
        }
        if member.others.len() >= MAX_OTHERS && !member.others.contains_key(&process) {
            return false;
        }
        let other = member.others.entry(process).or_insert(OtherProcess {
            first_call: now,
            last_call: now,
            is_second: false,
            refused_from: None,
        });
        let is_refused = other.is_second && now - member.heard < SUCCESSION_SILENCE;
        other.last_call = now;
        other.refused_from = is_refused.then_some(source.to_canonical());
        !is_refused
    }

    /// Records that `process` has answered a call that was `sent` to the member's present address.
    pub(crate) fn note_answer(&self, id: u64, process: u64, sent: Instant) {
        let mut members = self.0.lock();
        let member = members
            .entry(id)
            .or_insert_with(|| MemberProcesses::new(process, sent));
        member.incumbent = process;
        member.heard = member.heard.max(sent);
        member.others.remove(&process);
        for other in member.others.values_mut() {
            other.is_second |= other.first_call < sent;
        }
    }

    /// Whether the member may be called where `found` has answered. `present` has just answered at the present address.
    pub(crate) fn may_follow(
        &self,
        id: u64,
        found: u64,
        present: Option<u64>,
        now: Instant,
    ) -> bool {
        if let Some(present) = present {
            return found == present && found != UNKNOWN;
        }
        self.0.lock().get(&id).is_none_or(|member| {
            let is_second = member
                .others
                .get(&found)
                .is_some_and(|other| other.is_second);
            let silence = if is_second {
                SUCCESSION_SILENCE
            } else {
                MOVE_SILENCE
            };
            member.incumbent == found || now - member.heard >= silence
        })
    }

    /// Whether another process than the incumbent calls, so that the member should be called too.
    pub(crate) fn is_contested(&self, id: u64) -> bool {
        self.0
            .lock()
            .get(&id)
            .is_some_and(|member| !member.others.is_empty())
    }

    /// The address from which a second process of the member calls.
    pub(crate) fn second(&self, id: u64) -> Option<IpAddr> {
        self.0
            .lock()
            .get(&id)?
            .others
            .values()
            .find_map(|other| other.refused_from)
    }

    /// Forgets the nodes that have left, and the processes that have stopped calling.
    pub(crate) fn retain(&self, is_kept: impl Fn(u64) -> bool, now: Instant) {
        self.0.lock().retain(|id, member| {
            member
                .others
                .retain(|_, other| now - other.last_call < FORGET_AFTER);
            is_kept(*id)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: u64 = 3;
    const OLD: u64 = 10;
    const NEW: u64 = 11;
    const SOURCE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 7));

    /// `OLD` answers in second 0, and `NEW` calls in second 1.
    fn contested() -> (Processes, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let at = move |second| start + Duration::from_secs(second);
        let processes = Processes::default();
        processes.note_answer(ID, OLD, at(0));
        assert!(processes.admit(ID, NEW, SOURCE, at(1)));
        (processes, at)
    }

    #[test]
    fn a_second_process_is_refused_until_the_first_has_long_been_silent() {
        let (processes, at) = contested();
        assert!(!processes.may_follow(ID, NEW, None, at(1)));
        processes.note_answer(ID, OLD, at(2));
        assert!(!processes.admit(ID, NEW, SOURCE, at(16)));
        assert_eq!(processes.second(ID), Some(SOURCE));
        assert!(!processes.may_follow(ID, NEW, None, at(16)));

        assert!(processes.admit(ID, NEW, SOURCE, at(17)));
        assert!(processes.may_follow(ID, NEW, None, at(17)));
        assert!(!processes.may_follow(ID, NEW, Some(OLD), at(17)));
        assert!(!processes.may_follow(ID, UNKNOWN, Some(UNKNOWN), at(17)));
    }

    #[test]
    fn late_messages_do_not_make_a_restart_a_second_process() {
        let (processes, at) = contested();
        processes.note_answer(ID, OLD, at(0));
        assert!(processes.admit(ID, NEW, SOURCE, at(2)));
        assert!(processes.may_follow(ID, NEW, None, at(2)));

        processes.note_answer(ID, NEW, at(2));
        assert!(processes.admit(ID, OLD, SOURCE, at(3)));
        processes.note_answer(ID, NEW, at(4));
        assert_eq!(processes.second(ID), None);
        processes.retain(|_| true, at(9));
        assert!(!processes.is_contested(ID));
    }
}
