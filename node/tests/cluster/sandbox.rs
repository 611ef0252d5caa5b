//! A sandbox for one test, with a separate loopback, mounts and processes.

use std::process::Command;

const INSIDE: &str = "QUORUMSQL_TEST_SANDBOX";

pub(super) fn is_sandboxed() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Starts the calling test again in new namespaces, and runs `body` there. All processes in the
/// sandbox end with the test.
pub(super) fn sandboxed(body: impl FnOnce()) {
    if is_sandboxed() {
        return body();
    }
    let mut unshare = Command::new("unshare");
    unshare
        .args([
            "--net",
            "--pid",
            "--kill-child",
            "--mount-proc",
            "sh",
            "-ec",
            r#"ip link set lo up; "$@"; exit"#,
            "sh",
        ])
        .env(INSIDE, "1");
    quorumsql_harness::runner::run_in_child(unshare);
}
