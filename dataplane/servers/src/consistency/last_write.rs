//! The time of a session's last write, which its later reads must see.

use std::cell::Cell;

use quorumsql_config::{HostgroupId, Protocol, ProtocolConfig, ReadConsistency};
use quorumsql_io::ticker::micros;

use super::domains::Domains;

/// When a session last wrote, and to which hostgroup.
#[derive(Debug, Default)]
pub struct LastWrite {
    time: Cell<u64>,
    hostgroup: Cell<Option<HostgroupId>>,
}

impl LastWrite {
    /// The time of the last write, on the clock of [`micros`]; 0 if the session has not written.
    pub fn time(&self) -> u64 {
        self.time.get()
    }

    /// The hostgroup that got all of the session's writes; `None` if there were several or none.
    pub fn hostgroup(&self) -> Option<HostgroupId> {
        self.hostgroup.get()
    }

    /// Records that a server of `hostgroup` has answered a statement that may have written. `own`
    /// is the user's read consistency, which overrides the global variable.
    #[inline(never)]
    pub fn note(
        &self,
        domains: &Domains,
        (protocol, side): (Protocol, &ProtocolConfig),
        hostgroup: HostgroupId,
        own: Option<ReadConsistency>,
    ) {
        if !side.is_writer(hostgroup) && side.is_in_domain(hostgroup) {
            return;
        }
        let now = micros();
        let is_only = self.time.replace(now) == 0 || self.hostgroup() == Some(hostgroup);
        self.hostgroup.set(is_only.then_some(hostgroup));
        let level = own.unwrap_or(side.variables.read_consistency);
        let is_followed =
            level == ReadConsistency::Session || side.rules.asks_for_session_consistency();
        domains.signal(protocol, hostgroup, |signals| {
            signals.note_write(now, is_followed)
        });
    }
}
