//! A request above a limit is refused before it costs the node much more memory than its own size.

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;

use crate::client::Rest;

const MAX_GROWTH_KIB: u64 = 200 << 10;

pub(crate) fn check(demo: &Demo) {
    let before = peak_kib(demo);
    let admin = Rest::new(demo, 1, "admin");
    let zeros = |mib: usize| format!(r#"{{"parameters": [{}0]}}"#, "0,".repeat(mib << 19));
    for (path, mib) in [
        ("/sql", 13),
        ("/failover/freeze", 1),
        ("/retrieval/query", 1),
    ] {
        admin
            .call("POST", path, &zeros(mib))
            .is_refused(413, "above");
    }
    let answer = admin.call("POST", "/config/apply", &zeros(8));
    answer.is_refused(400, "more than 100000 values");
    // The escapes make this body larger than the statement's limit.
    let long_text = format!("SELECT length('{}')", "\n".repeat(3 << 20));
    admin.sql(&long_text, &[]).ok();

    let long_statement = format!("SELECT {}1", "1234567,".repeat(2 << 20));
    let refusal = demo.try_admin(1, &long_statement).unwrap_err().to_string();
    assert!(refusal.contains("exceeds 16777216"), "{refusal:.200}");
    let after = peak_kib(demo);
    assert!(
        after < before + MAX_GROWTH_KIB,
        "from {before} to {after} KiB"
    );
}

fn peak_kib(demo: &Demo) -> u64 {
    let status = own_file::read_to_string(format!("/proc/{}/status", demo.pid(1))).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    peak.unwrap().trim_end_matches("kB").trim().parse().unwrap()
}
