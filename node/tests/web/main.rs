//! The web port: REST through curl, and the console through Chromium.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod accounts;
mod client;
mod description;
mod incident;
mod limits;
mod locks;
mod port;
mod programs;
mod servers;
mod statements;

use std::path::Path;
use std::process::Command;

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::runner::main;

#[test]
fn rest_serves_the_services_to_those_who_may_call_them() {
    let programs = tempfile::tempdir().unwrap();
    let directory = programs.path().to_str().unwrap();
    let mut demo = Demo::start_with(3, &[], &[("QUORUMSQL_NODE__PROGRAMS_DIR", directory)]);
    client::allow_slow_changes(&demo, 3);
    steps!(description::check(&demo));
    steps!(servers::check(&demo));
    steps!(statements::check(&demo));
    steps!(accounts::check(&demo));
    step!(programs::check(&demo, programs.path()));
    steps!(port::check(&mut demo));
}

#[test]
fn a_limit_applies_before_the_work() {
    let demo = Demo::start(1, &[]);
    client::allow_slow_changes(&demo, 1);
    limits::check(&demo);
}

/// `QUORUMSQL_SCREENSHOTS=DIR` keeps a picture of each page, and `QUORUMSQL_ASSETS=DIR` serves the
/// console's files from there instead of the binary.
#[test]
fn an_operator_works_in_the_console() {
    let environment = [&PATIENT[..], &[("QUORUMSQL_DEMO_NO_MCP", "false")]].concat();
    let demo = Demo::start_with(3, &[], &environment);
    client::allow_slow_changes(&demo, 3);
    browse("tour.js", &demo, demo.node_dir(1).parent().unwrap());
}

#[test]
fn the_console_tells_the_story_of_promotions() {
    let demo = Demo::start_with(1, &["--managed"], &PATIENT);
    client::allow_slow_changes(&demo, 1);
    let advice = demo.process.output();
    let mut lines = advice.lines();
    let script = lines.find_map(|line| line.trim().strip_suffix(" kill"));
    let servers = Path::new(script.unwrap()).parent().unwrap();
    browse("promotion.js", &demo, servers);
}

/// Runs a script of the folder `browser`.
fn browse(script: &str, demo: &Demo, directory: &Path) {
    let modules = std::env::var("QUORUMSQL_BROWSER_MODULES").expect("run ./deploy/test");
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/web/browser");
    let status = Command::new("node")
        .arg(scripts.join(script))
        .arg(&demo.net)
        .arg(directory)
        .env("NODE_PATH", modules)
        .status()
        .expect("node is installed");
    assert!(status.success(), "the browser's output is above");
}
