//! The time of a session's last write, which its later reads must see.

use std::cell::Cell;

use quorumsql_config::{HostgroupId, Protocol, ProtocolConfig, ReadConsistency};
use quorumsql_io::ticker::micros;

use super::domains::{Demand, Domains};

/// When and where a session has written.
#[derive(Debug, Default)]
pub struct LastWrite {
    /// 0 = never.
    time: Cell<u64>,
    hostgroup: Cell<Option<HostgroupId>>,
}

impl LastWrite {
    /// The time, of [`micros`].
    pub fn time(&self) -> u64 {
        self.time.get()
    }

    /// The hostgroup of all its writes; `None` = there were several, or none.
    pub fn hostgroup(&self) -> Option<HostgroupId> {
        self.hostgroup.get()
    }

    /// A server of `hostgroup` has answered a statement that may have written. `own` is the read
    /// consistency of the session's user, if that has one.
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
        let is_only = self.time.replace(micros()) == 0 || self.hostgroup() == Some(hostgroup);
        self.hostgroup.set(is_only.then_some(hostgroup));
        let level = own.unwrap_or(side.variables.read_consistency);
        if level == ReadConsistency::Session || side.rules.asks_for_session_consistency() {
            domains.demand(protocol, hostgroup, Demand::Soon);
        }
    }
}
