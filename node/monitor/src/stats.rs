//! The monitor's counters, for `stats_*_global` and `/metrics`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_runtime::Target;

use super::check::ProbeResult;

/// The monitor's counters since the start of the process.
#[derive(Clone, Debug, Default)]
pub struct MonitorStats {
    /// Successful and failed probes, by protocol and name of the check.
    probes: BTreeMap<(Protocol, &'static str), [ProbeTotal; 2]>,
    /// The number of probes that ran too late on this node to count as a vote.
    pub late: u64,
    /// The longest time by which a probe was late.
    pub longest_delay: Duration,
}

/// A number of probes and their total duration.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProbeTotal {
    pub count: u64,
    pub time: Duration,
}

impl MonitorStats {
    pub(super) fn add(&mut self, target: &Target, result: &ProbeResult) {
        let total = &mut self
            .probes
            .entry((target.server.0, result.check.name()))
            .or_default()[usize::from(result.answer.is_err())];
        total.count += 1;
        total.time += result.took;
        self.late += u64::from(result.is_late(target));
        self.longest_delay = self.longest_delay.max(result.delay);
    }

    /// The name of each check, `ok` or `err`, and the total. Checks that have not run are included.
    pub fn totals(
        &self,
        protocol: Protocol,
    ) -> impl Iterator<Item = (&'static str, &'static str, ProbeTotal)> {
        let checks: &[&'static str] = match protocol {
            Protocol::Mysql => &[
                "connect",
                "ping",
                "read_only",
                "replication_lag",
                "galera",
                "group_replication",
            ],
            Protocol::Pgsql => &["connect", "ping", "read_only", "replication_lag"],
        };
        checks.iter().flat_map(move |&check| {
            let [ok, err] = self
                .probes
                .get(&(protocol, check))
                .copied()
                .unwrap_or_default();
            [(check, "ok", ok), (check, "err", err)]
        })
    }
}
