//! The command line as people use it: tips, terminals, pipes and options that can be left out.

use std::process::{Command, Stdio};

use quorumsql_harness::cluster::binary;
use quorumsql_harness::lab::Lab;
use quorumsql_harness::process::try_output;
use quorumsql_harness::servers::{Postgres, Server};
use quorumsql_harness::wait::{PATIENCE, wait_for};

use crate::output;

#[test]
fn a_wrong_command_leads_to_the_right_one() {
    for (typed, tip) in [
        ("status", "'ctl status'"),
        ("-o json stats", "'ctl status'"),
        ("failover history", "'ctl failover'"),
        ("dem", "'demo'"),
        ("ctl statos", "'status'"),
    ] {
        let error = try_output(Command::new(binary()).args(typed.split(' '))).unwrap_err();
        assert!(
            error.contains(tip) && !error.contains("stats-query"),
            "{error}"
        );
    }
}

#[test]
fn output_fits_its_reader_and_one_domain_needs_no_hostgroup() {
    let lab = Lab::start(Server::Postgres(Postgres::start(&[])));
    let ctl = |words: &str| {
        let mut command = lab.demo.ctl(1);
        command.args(words.split(' '));
        command
    };
    let placed = wait_for("the first decision", PATIENCE, || {
        try_output(&mut ctl("failover save-placement --dry-run"))
    });
    assert!(placed.starts_with("pgsql hostgroup 10"), "{placed}");

    let on_terminal = |width: u16, words| {
        let script = format!("stty cols {width}; {:?}", ctl(words));
        let mut terminal = Command::new("script");
        terminal
            .args(["-qec", &script, "/dev/null"])
            .stdin(Stdio::null());
        output(&mut terminal).replace('\r', "")
    };
    let sql = "sql -e SELECT'one'AS'first','two'AS'second'";
    let piped = output(&mut ctl(sql));
    assert_eq!(piped, "first  second\none    two\n");
    assert_eq!(on_terminal(13, sql), piped);
    assert_eq!(on_terminal(12, sql), "first   one\nsecond  two\n");
    let status = on_terminal(80, "status");
    assert!(status.contains("lag  contact\n"), "{status}");

    for words in ["version", "failover history", "failover watch"] {
        let (_, closed) = std::io::pipe().unwrap();
        let ended = ctl(words).stdout(closed).output().unwrap();
        assert_eq!(ended.status.code(), Some(141), "{ended:?}");
        assert!(ended.stderr.is_empty(), "{ended:?}");
    }
}
