//! The command line: its output for other programs (JSON, completions and manual pages), and the
//! commands that the manual and messages name.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod named;
mod people;

use std::process::Command;

use quorumsql_harness::cluster::{Demo, binary};
use quorumsql_harness::own_file;
use quorumsql_harness::runner::main;
use serde_json::Value;

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn commands_answer_in_json_and_the_demo_makes_traffic() {
    let demo = Demo::start(1, &["--traffic"]);
    let config = demo.node_dir(1).join("quorumsql.toml");
    let json = |words: &str| -> Value {
        let mut command = Command::new(binary());
        command.current_dir(demo.node_dir(1)).args(words.split(' '));
        let text = output(command.arg("--config").arg(&config).args(["-o", "json"]));
        serde_json::from_str(&text).unwrap_or_else(|_| panic!("{words}: {text}"))
    };
    for (words, pointer) in [
        ("check-config", "/node/data_dir"),
        ("token create", "/token"),
        ("ctl status", "/members/0/name"),
        ("ctl version", "/build"),
        ("ctl upgrade status", "/feature_level"),
        ("ctl backup create backup", "/cluster_id"),
        ("ctl backup verify backup", "/revision"),
        ("ctl rotate-peer-key", "/index"),
        ("ctl failover status", "/domains/0/kind"),
        ("ctl failover verdicts", "/servers/0"),
        ("ctl failover history", "/decisions"),
        ("ctl failover evaluate", "/plans/0/action"),
        ("ctl config history", "/revisions/0/revision"),
        ("ctl rag status", ""),
        ("ctl top -n 1 -i 1", "/nodes/node1"),
    ] {
        let answer = json(words);
        assert!(answer.pointer(pointer).is_some(), "{words}: {answer}");
    }
    for protocol in ["mysql", "pgsql"] {
        let write = json(&format!(
            "ctl tail -n 1 --contains update --protocol {protocol}"
        ));
        assert_eq!(
            (&write["hostgroup"], &write["error"]),
            (&10.into(), &"".into())
        );
    }
}

#[test]
fn bash_completes_a_command_and_each_has_a_manual_page() {
    let script = r#"source <("$0" completions bash); COMP_WORDS=(quorumsql ctl ta); COMP_CWORD=2
        _quorumsql quorumsql ta ctl; echo "${COMPREPLY[@]}""#;
    assert_eq!(
        output(Command::new("bash").args(["-c", script]).arg(binary())),
        "tail\n"
    );
    let directory = tempfile::tempdir().unwrap();
    output(Command::new(binary()).arg("man").arg(directory.path()));
    let page = directory.path().join("quorumsql-ctl-failover-switchover.1");
    assert!(
        own_file::read_to_string(page)
            .unwrap()
            .contains("dry\\-run")
    );
}
