//! Isolation of clients that share server connections. Each of eight clients puts a marker into its
//! rows, schema, role and settings, and sends random messages, legal or not. No client may read
//! another's marker. Every acknowledged row must exist, and no row that was rolled back. Values
//! must equal the values that a direct connection stores. Nothing may hang.
//!
//! ```text
//! grammar ─► script::Step ─► run (whose turn) ─► client (bytes) ─► proxy ─► server
//!                                                  └─► dialogue: what an answer means ─► ledger ─► checks against the tables
//! ```
//! By hand: `QUORUMSQL_LONG=1 QUORUMSQL_MARKER_SECONDS=3600 QUORUMSQL_MARKER_SEED=7 cargo test -p
//! quorumsql-dataplane --test isolation clients_of_mariadb`. `QUORUMSQL_MARKER_ALL=1` goes on after
//! a failure.
//! `QUORUMSQL_MARKER_DIRECT=1` connects the clients directly to the server, where no check may
//! fail. A failure prints a script, which `QUORUMSQL_MARKER_SCRIPT=FILE` replays with the same
//! checks.
#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]

#[macro_use]
extern crate quorumsql_harness;

mod author;
mod checks;
mod client;
mod evidence;
#[path = "../fixtures/mod.rs"]
mod fixtures;
mod ledger;
mod mysql;
#[path = "../mysql/support.rs"]
#[allow(dead_code, reason = "each test file uses a part of it")]
mod mysql_support;
#[path = "../costs/node.rs"]
#[allow(dead_code, reason = "each test file uses a part of it")]
mod node;
mod pgsql;
#[path = "../pgsql/support.rs"]
#[allow(dead_code, reason = "each test file uses a part of it")]
mod pgsql_support;
mod run;
mod script;
mod statements;
mod twins;

use std::time::{Duration, Instant};

use checks::CLIENTS;
use mysql::{InMariaDb, InMysql9, MysqlFamily};
use pgsql::InPostgres;
use quorumsql_harness::depth;
use quorumsql_harness::own_file;
use quorumsql_harness::runner::main;
use run::{Database, Run};
use script::Line;

/// Turns of one run.
const TURNS: usize = 300;
/// The time spent on shrinking a failing script before the report.
const REDUCTION: Duration = Duration::from_secs(60);

#[test]
fn clients_of_mariadb_keep_what_is_theirs() {
    block_on(async { hunt(MysqlFamily::<InMariaDb>::start().await).await });
}

#[test]
fn clients_of_mysql_9_keep_what_is_theirs() {
    block_on(async { hunt(MysqlFamily::<InMysql9>::start().await).await });
}

#[test]
fn clients_of_postgresql_keep_what_is_theirs() {
    block_on(async { hunt(InPostgres::start().await).await });
}

fn block_on(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(test);
}

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("QUORUMSQL_MARKER_{name}")).ok()
}

/// Runs with one seed after the other, until the time is over or something is found.
async fn hunt<D: Database>(mut database: D) {
    if let Some(path) = variable("SCRIPT") {
        let text =
            own_file::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let (server, connections, steps) =
            script::parse(&text).unwrap_or_else(|| panic!("{path} is no script"));
        assert_eq!(server, D::NAME, "{path} is for another server");
        if let Err(found) = play(&mut database, connections, &steps).await {
            panic!(
                "{found}\n\n{}",
                reduce(&mut database, connections, &text, &found).await
            );
        }
        return;
    }
    let number =
        |name: &str, otherwise: u64| variable(name).map_or(otherwise, |text| text.parse().unwrap());
    let end = Instant::now() + Duration::from_secs(number("SECONDS", depth(4, 12)));
    let first = number("SEED", 1);
    let mut seed = number("SEED", 1);
    while Instant::now() < end {
        let connections = 1 + script::dice(seed).below(3) as u32;
        let mut run = Run::new(&mut database, connections).await;
        if let Err(found) = run.by_dice(seed, TURNS).await {
            let script = format!(
                "# {}\n{}\n{}",
                found.replace('\n', "\n# "),
                script::header(D::NAME, connections),
                run.lines.join("\n")
            );
            drop(run);
            let path = format!("{}/{}-{seed}.script", env!("CARGO_TARGET_TMPDIR"), D::NAME);
            std::fs::write(&path, &script).unwrap();
            println!("{path}: {found}");
            if variable("ALL").is_none() {
                let shorter = reduce(&mut database, connections, &script, &found).await;
                panic!("seed {seed}: {found}\n\n{shorter}");
            }
        }
        seed += 1;
    }
    println!("{}: seeds {first} to {}", D::NAME, seed - 1);
}

/// Plays a script; what was heard is printed.
async fn play<D: Database>(
    database: &mut D,
    connections: u32,
    lines: &[Line],
) -> Result<(), String> {
    let mut run = Run::new(database, connections).await;
    let outcome = run.by_script(lines).await;
    println!("{}", run.lines.join("\n"));
    outcome
}

/// Leaves out what is not needed for the same failure: clients first, then ever shorter pieces. The whole script, if it does not fail again.
async fn reduce<D: Database>(
    database: &mut D,
    connections: u32,
    script: &str,
    found: &str,
) -> String {
    let end = Instant::now()
        + variable("REDUCTION").map_or(REDUCTION, |seconds| {
            Duration::from_secs(seconds.parse().unwrap())
        });
    let kind = |found: &str| -> String {
        found
            .chars()
            .filter(|c| !c.is_ascii_digit())
            .take(30)
            .collect()
    };
    let header = script::header(D::NAME, connections);
    let mut steps = script::parse(script)
        .map(|(_, _, steps)| steps)
        .unwrap_or_default();
    let mut shortest = None;
    let mut size = steps.len();
    let mut without = (0..CLIENTS).map(Some).collect::<Vec<_>>();
    let mut at = 0;
    while size > 0 && Instant::now() < end {
        let mut fewer = steps.clone();
        let client = if shortest.is_some() {
            without.pop().flatten()
        } else {
            None
        };
        match client {
            Some(client) => fewer.retain(|line| line.client() != client),
            None if shortest.is_some() => drop(fewer.drain(at..steps.len().min(at + size))),
            None => {}
        }
        let mut run = Run::new(database, connections).await;
        match run.by_script(&fewer).await {
            Err(again) if kind(&again) == kind(found) => {
                let text = format!("{header}\n{}", run.lines.join("\n"));
                // The printed lines end at the failure.
                steps = script::parse(&text)
                    .map(|(_, _, steps)| steps)
                    .unwrap_or_default();
                shortest = Some(format!("# {again}\n{text}"));
            }
            _ if shortest.is_none() => {
                return format!("# does not fail when it is played again\n{script}");
            }
            _ if client.is_none() => at += size,
            _ => {}
        }
        if at >= steps.len() {
            (at, size) = (0, size / 2);
        }
    }
    shortest.unwrap_or_else(|| script.into())
}
