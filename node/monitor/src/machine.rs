//! The machine behind a server's name, and whether this node may send writes there.

use std::net::IpAddr;

use quorumsql_servers::fence::BootTime;
use quorumsql_topology::promotion::Testimony;

/// The most characters that are kept of an identity, whose length the server chooses.
const MAX_IDENTITY: usize = 200;

/// The identity and state that a connection has learnt of the server, besides the answers to
/// checks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Sighting {
    /// The machine that answered the last role check; `None` if the server does not tell.
    pub(super) machine: Option<String>,
    /// The address that answered; `None` if the server has no host name.
    pub(super) address: Option<IpAddr>,
    /// The server has announced a shutdown or `offline_mode` since that answer.
    pub(super) shut_down: bool,
    /// The last testimony, with the start of its probe. Not every role check brings one.
    pub(super) testimony: Option<(Testimony, BootTime)>,
}

impl Sighting {
    pub(super) fn new(machine: Option<&str>, address: Option<IpAddr>) -> Self {
        Self {
            machine: machine.map(|text| text.chars().take(MAX_IDENTITY).collect()),
            address,
            shut_down: false,
            testimony: None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Standing {
    #[default]
    Admitted,
    /// The name has moved, and the leader has not ruled on the new machine yet.
    Pending,
    /// The leader has admitted another machine.
    Barred,
}

/// The machine that this node reaches under one name.
#[derive(Debug, Default)]
pub(super) struct Machine {
    pub(super) last: Sighting,
    standing: Standing,
}

impl Machine {
    /// Records the machine that answered a role check. A new identity at the same address needs no
    /// ruling: it is a restart, or a virtual address that has moved for all nodes at once.
    pub(super) fn on_answer(&mut self, seen: &Sighting, is_supervised: bool) {
        if self.last.machine != seen.machine {
            let has_moved = self.last.machine.is_some() && self.last.address != seen.address;
            let waits =
                is_supervised && seen.machine.is_some() && (has_moved || self.is_withheld());
            self.standing = if waits {
                Standing::Pending
            } else {
                Standing::Admitted
            };
        }
        self.last.clone_from(seen);
    }

    /// Applies the leader's ruling, unless the ruling concerns an earlier machine. Returns whether
    /// anything changed.
    pub(super) fn admit(&mut self, machine: &str, admitted: bool) -> bool {
        let was_withheld = self.is_withheld();
        if self.last.machine.as_deref() == Some(machine) {
            self.standing = if admitted {
                Standing::Admitted
            } else {
                Standing::Barred
            };
        }
        was_withheld != self.is_withheld()
    }

    /// Admits a pending machine, because no leader will rule on it. A bar from the last leader
    /// stays.
    pub(super) fn stop_waiting(&mut self) {
        if self.standing == Standing::Pending {
            self.standing = Standing::Admitted;
        }
    }

    pub(super) fn is_withheld(&self) -> bool {
        self.standing != Standing::Admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_withheld_from_another_machine_at_another_address() {
        let at = |name, last: u8| Sighting::new(Some(name), Some([127, 0, 0, last].into()));
        for (next, is_supervised, is_withheld) in [
            (at("b", 2), true, true),
            (at("b", 2), false, false),
            (at("b", 1), true, false),
            (at("a", 2), true, false),
        ] {
            let mut machine = Machine::default();
            machine.on_answer(&at("a", 1), is_supervised);
            assert!(!machine.is_withheld());
            machine.on_answer(&next, is_supervised);
            assert_eq!(machine.is_withheld(), is_withheld, "{next:?}");
            machine.stop_waiting();
            assert!(!machine.admit("earlier", false) && !machine.is_withheld());

            assert!(machine.admit(next.machine.as_deref().unwrap(), false));
            machine.stop_waiting();
            assert!(machine.is_withheld(), "a bar outlasts the quorum");
        }
    }
}
