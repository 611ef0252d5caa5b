//! The optional parts of the protocols with real programs: each runs directly and through a
//! node, and must get the same results.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

#[macro_use]
extern crate quorumsql_harness;

mod drivers;
mod guards;
mod lab;
mod tools;

use lab::Lab;
use quorumsql_harness::process::run;
use quorumsql_harness::runner::main;
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres, Server};

const OPTIONS: [&str; 3] = [
    "--local-infile=1",
    "--log-bin=log",
    "--max-allowed-packet=64M",
];

/// Runs over plain and then over compressed server connections.
#[has_steps]
fn check_programs(lab: &mut Lab) {
    for compresses in [false, true] {
        lab.compress_servers(compresses);
        step!(php = drivers::php(lab));
        step!(python = drivers::python(lab));
        step!(rust = drivers::rust(lab));
        step!(command_lines = tools::command_lines(lab));
    }
    step!(java = drivers::java(lab));
}

#[test]
fn programs_get_the_results_of_mariadb() {
    let mut lab = Lab::start(Server::MariaDb(MariaDb::start(1, &OPTIONS)));
    stages!(programs = check_programs(&mut lab));
    step!(drivers::plain_url(&lab));
    step!(tools::flush_logs(&lab));
    step!(tools::admin_port(&lab));
    steps!(guards::check(&lab));
}

#[test]
fn programs_get_the_results_of_mysql_9() {
    let mut lab = Lab::start(Server::Mysql9(Mysql9::start(1, &OPTIONS)));
    steps!(programs = check_programs(&mut lab));
}

#[test]
fn postgresql_reads_start_up_parameters_as_it_does_directly() {
    let lab = quorumsql_harness::lab::Lab::start(Server::Postgres(Postgres::start(&[])));
    let show = |host: &str, port: u16| {
        let target = format!(
            "host={host} port={port} user=demo password=demo dbname=demo \
             application_name=café options='-c statement-timeout=61234'"
        );
        let sql =
            "SELECT current_setting('statement_timeout'), current_setting('application_name')";
        run(&["psql", "-XAtc", sql, &target])
    };
    let direct = show("127.0.0.1", lab.server.port());
    assert!(direct.starts_with("61234ms|caf"), "{direct}");
    assert_eq!(show(&lab.demo.host(1), 6133), direct);
}
