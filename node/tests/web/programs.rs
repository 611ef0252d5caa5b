//! `restapi_routes` on the HTTP port.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use quorumsql_harness::cluster::{Demo, gone};
use quorumsql_harness::own_file;
use quorumsql_harness::wait::{PATIENCE, wait_for};
use serde_json::json;

use crate::client::curl;

/// The name (also the `uri`), the timeout in milliseconds and the text of each program.
const PROGRAMS: [(&str, u32, &str); 5] = [
    ("echo", 60_000, r#"printf %s "$1""#),
    ("fails", 60_000, "echo out; echo err >&2; exit 3"),
    ("prose", 60_000, "echo no JSON"),
    ("floods", 60_000, "exec /usr/bin/yes"),
    ("hangs", 300, "echo $$ >pid; exec /bin/sleep 600"),
];

pub(crate) fn check(demo: &Demo, directory: &Path) {
    let mut rows =
        vec!["('post', 'echo', 'echo', 60000), ('GET', 'shell', '/bin/sh', 100)".to_owned()];
    for (name, millis, text) in PROGRAMS {
        let file = directory.join(name);
        fs::write(&file, format!("#!/bin/sh\n{text}\n")).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        rows.push(format!("('GET', '{name}', '{name}', {millis})"));
    }
    let insert = "INSERT INTO restapi_routes (method, uri, script, timeout_ms) VALUES";
    let load = format!(
        "{insert} {}; LOAD RESTAPI TO RUNTIME; SHOW WARNINGS",
        rows.join(",")
    );
    let warnings = demo.admin(1, &load).concat().join(" ");
    assert!(
        warnings.contains("/bin/sh will not be started"),
        "{warnings}"
    );
    let call = |uri: &str, options: &[&str], body: &str| {
        curl(
            &format!("http://{}:6070/sync/{uri}", demo.host(1)),
            options,
            body,
        )
    };
    call("echo", &[], "").is_refused(404, "admin-restapi_enabled");
    demo.admin(
        1,
        "SET admin-restapi_enabled = true; LOAD ADMIN VARIABLES TO RUNTIME",
    );

    let echoed = call("echo?a=1&b=%24(id)%3B+%27%22", &[], "").ok();
    assert_eq!(echoed, json!({ "a": "1", "b": "$(id); '\"" }));
    assert_eq!(call("echo", &[], r#"{"n": [1]}"#).ok(), json!({ "n": [1] }));
    call("echo", &[], "{").is_refused(400, "not JSON");
    call("none", &[], "").is_refused(400, "no active route");
    call("echo", &["-H", "Sec-Fetch-Site: cross-site"], "").is_refused(403, "web pages");
    call("echo", &["-H", "Host: rebound.example"], "").is_refused(403, "Host");
    call("shell", &[], "").is_refused(500, "programs_dir");
    call("prose", &[], "").is_refused(424, "not JSON");
    call("floods", &[], "").is_refused(424, "more than 1 MiB");
    let failed = call("fails", &[], "");
    failed.is_refused(424, "exit status: 3");
    let details = ["type", "error_code", "script_stdout", "script_stderr"];
    assert_eq!(
        details.map(|name| failed.json()[name].clone()),
        ["out", "3", "out\n", "err\n"]
    );
    call("hangs", &[], "").is_refused(424, "300 ms");
    // On a slow machine, the program is stopped before writing the pid.
    let pid = own_file::read_to_string(directory.join("pid")).unwrap_or_default();
    if let Ok(pid) = pid.trim().parse() {
        wait_for("the program to end", PATIENCE, || gone(pid));
    }
}
