//! psycopg, asyncpg and pgjdbc with their default settings. Each never reconnects, and ends
//! at its first error.

use std::collections::HashSet;
use std::path::Path;

use quorumsql_harness::process::{Process, python_program};
use quorumsql_harness::wait::wait_for;

use crate::support::{Cluster, LIMIT};

const PROGRAMS: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/failover/cutover/programs"
);

pub(super) const SCHEMA: &str = "CREATE EXTENSION hstore; CREATE EXTENSION citext; \
    CREATE TYPE mood AS ENUM ('sad', 'glad'); \
    CREATE TABLE orders (id bigserial PRIMARY KEY, mood mood, moods mood[], tags hstore, names citext[])";

/// Enough for every statement to be prepared, which psycopg and pgjdbc do after five executions.
const ROUNDS: usize = 15;

pub(super) struct Drivers([Process; 3]);

impl Drivers {
    pub(super) fn start(cluster: &Cluster, logs: &Path) -> Self {
        let start = |name: &str, words: &[&str], node: usize| {
            let host = cluster.demo.host(node.min(cluster.nodes.len()));
            let words = words.iter().map(|&word| word.to_owned());
            let argv: Vec<_> = words.chain([host]).collect();
            Process::start(name, None, &argv, &logs.join(name))
        };
        let python = python_program();
        let script = format!("{PROGRAMS}/clients.py");
        let classes = std::env::var("QUORUMSQL_CORPUS_JAVA").expect("deploy/test sets it");
        let source = format!("{PROGRAMS}/Client.java");
        // Without performance data, since process ids repeat among sandboxes.
        let java = [
            "java",
            "-ea",
            "-XX:TieredStopAtLevel=1",
            "-XX:-UsePerfData",
            "-cp",
            &classes,
            &source,
        ];
        Self([
            start("psycopg", &[&python, &script, "psycopg"], 1),
            start("asyncpg", &[&python, &script, "asyncpg"], 2),
            start("pgjdbc", &java, 3),
        ])
    }

    /// Waits until each driver has written further rows on the server with this IP address.
    pub(super) fn wait_writes(&mut self, server: &str) {
        let count = |driver: &Process| driver.output().matches(server).count();
        let goals = self.0.each_ref().map(|driver| count(driver) + ROUNDS);
        for (driver, goal) in self.0.iter_mut().zip(goals) {
            wait_for(&format!("writes on {server}"), LIMIT * 3, || {
                assert!(driver.running(), "{}", driver.output());
                count(driver) >= goal
            });
        }
    }

    /// Ends the drivers, and returns the ids of the acknowledged rows. No id may have come twice.
    pub(super) fn finish(self) -> HashSet<u64> {
        let mut ids = HashSet::new();
        for mut driver in self.0 {
            driver.kill();
            let output = driver.output();
            let id = |line: &str| line.split_once(' ')?.0.parse().ok();
            for id in output.lines().filter_map(id) {
                assert!(ids.insert(id), "two rows got the id {id}");
            }
        }
        ids
    }
}
