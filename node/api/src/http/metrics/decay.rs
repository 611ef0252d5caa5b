//! The series that predict failures: certificate expiry, disk space, descriptors, DNS and clocks.
//! The open descriptors are among the series of the process.

use crate::http::HealthFacts;
use crate::http::exposition::Exposition;
use crate::http::exposition::MetricKind::Gauge;

pub(super) fn render(out: &mut Exposition, facts: &HealthFacts) {
    let statistics = &facts.statistics;
    let help = "Unix time at which a certificate in use, or one of its chain, expires";
    let mut family = out.family("quorumsql_tls_not_after_seconds", Gauge, help);
    for (usage, end) in statistics.certificate_expiries(&facts.certificates) {
        family.sample(&[("certificate", usage.as_str())], end);
    }
    if let Some(disk) = statistics.resources().disk {
        let help = "Free space on the disk of the data directory";
        out.single("quorumsql_disk_free_bytes", Gauge, help, disk.free_bytes);
        let help = "Size of the disk of the data directory";
        out.single("quorumsql_disk_size_bytes", Gauge, help, disk.size_bytes);
    }
    let help = "Limit of open files that the configured connections need";
    let needed = facts.dataplane.descriptors_needed();
    out.single("quorumsql_needed_fds", Gauge, help, needed);
    let help = "Host names of servers and members that do not resolve";
    let failing = statistics.failing_names();
    out.single("quorumsql_dns_failing_names", Gauge, help, failing);
    let help = "Time by which another node's clock is ahead of this node's";
    let mut family = out.family("quorumsql_clock_offset_seconds", Gauge, help);
    for (peer, offset_ms) in statistics.clock_offsets_ms() {
        family.sample(&[("peer", &peer)], offset_ms as f64 / 1000.0);
    }
}
