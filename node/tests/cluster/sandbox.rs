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
    let output = Command::new("unshare")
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
        .arg(std::env::current_exe().expect("the test binary"))
        .args([
            "--show-output",
            "--exact",
            std::thread::current()
                .name()
                .expect("a test's thread has its name"),
        ])
        .env(INSIDE, "1")
        .output()
        .expect("unshare is installed");
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && said.contains(" 1 passed"),
        "{said}"
    );
    print!("{said}");
}
