//! The tests that Go drivers bring along, run directly on a server and through a node: what passes there must pass here.
//!
//! `own_tests.txt` names the exceptions, each with a reason. The list may only shrink: a test that
//! passes must be removed.

use std::collections::BTreeMap;
use std::process::Command;
use std::thread;
use std::time::Instant;

use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};

use crate::node::{Node, Target};
use crate::programs::go_tests;

/// A Go package with tests on a server.
struct Suite {
    /// The last part of the import path.
    package: &'static str,
    /// The environment that points the suite at a server and a database.
    environment: fn(&Target, &str) -> Vec<(&'static str, String)>,
}

const GO_SQL_DRIVER: Suite = Suite {
    package: "mysql",
    environment: mysql_environment,
};

/// A test that is known to fail through a node, or is not run.
struct Listed {
    package: &'static str,
    name: &'static str,
    is_run: bool,
}

fn listed() -> impl Iterator<Item = Listed> {
    let lines = include_str!("own_tests.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| {
        let mut words = line.split_whitespace();
        let mut word = || {
            words
                .next()
                .unwrap_or_else(|| panic!("package, test, `fails` or `skipped`, reason: {line}"))
        };
        let package = word();
        let name = word();
        let is_run = word() == "fails";
        let _reason = word();
        Listed {
            package,
            name,
            is_run,
        }
    })
}

#[test]
fn go_sql_driver_passes_its_tests_on_mariadb_through_a_node() {
    let server = MariaDb::start(1, &["--max-allowed-packet=4M"]);
    same(
        &[GO_SQL_DRIVER],
        server.port,
        &Node::mysql(&server.address()),
    );
}

#[test]
fn go_sql_driver_passes_its_tests_on_mysql_9_through_a_node() {
    let server = Mysql9::start(1, &["--max-allowed-packet=4M", "--local-infile=1"]);
    same(
        &[GO_SQL_DRIVER],
        server.port,
        &Node::mysql(&server.address()),
    );
}

#[test]
fn pgx_passes_its_tests_through_a_node() {
    let server = Postgres::start(&[]);
    for database in ["demo", "sbtest"] {
        let _quiet = server.root(database, "CREATE EXTENSION hstore; CREATE EXTENSION ltree; CREATE DOMAIN uint64 AS numeric(20, 0)");
    }
    let _quiet = server.root("demo", r#"CREATE ROLE " tricky, ' } "" \ test user ""#);
    let version = server.root("demo", "SHOW server_version");
    let suites = ["pgx", "pgconn", "pgxpool", "stdlib"].map(|package| Suite {
        package,
        environment: pgx_environment,
    });
    same(
        &suites,
        server.port,
        &Node::pgsql(&server.address(), version.trim()),
    );
}

fn mysql_environment(target: &Target, database: &str) -> Vec<(&'static str, String)> {
    let address = format!("{}:{}", target.host, target.port);
    let account = [
        ("MYSQL_TEST_USER", "demo".to_owned()),
        ("MYSQL_TEST_PASS", "demo".to_owned()),
    ];
    account
        .into_iter()
        .chain([
            ("MYSQL_TEST_ADDR", address),
            ("MYSQL_TEST_DBNAME", database.to_owned()),
        ])
        .collect()
}

fn pgx_environment(target: &Target, database: &str) -> Vec<(&'static str, String)> {
    let Target { host, port } = target;
    let connection = format!("host={host} port={port} user=demo password=demo database={database}");
    ["PGX_TEST_DATABASE", "PGX_TEST_TCP_CONN_STRING"]
        .map(|name| (name, connection.clone()))
        .into()
}

/// Runs the tests directly and through the node, in separate databases.
fn same(suites: &[Suite], port: u16, node: &Node) {
    let wrong: Vec<String> = suites
        .iter()
        .flat_map(|suite| suite.compare(&Target::server(port), &node.target()))
        .collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

impl Suite {
    /// Returns what contradicts the list.
    fn compare(&self, server: &Target, node: &Target) -> Vec<String> {
        let start = Instant::now();
        let (direct, through) = thread::scope(|scope| {
            let direct = scope.spawn(|| self.run(server, "sbtest", None));
            let through = self.run(node, "demo", None);
            (direct.join().expect("a program that is started"), through)
        });
        println!(
            "{}: {} tests in {:.1?}",
            self.package,
            through.passed.len(),
            start.elapsed()
        );
        let fails: Vec<&str> = listed()
            .filter(|test| test.package == self.package && test.is_run)
            .map(|test| test.name)
            .collect();
        let mut wrong = Vec::new();
        for (name, passes) in &direct.passed {
            let passes_through = || through.passed.get(name) == Some(&true);
            match fails.contains(&name.as_str()) {
                true if passes_through() => wrong.push(format!(
                    "{} {name} passes: take it off the list",
                    self.package
                )),
                // The suites depend on timing and run beside other tests, so a failed test is run
                // once more, alone.
                false if *passes && !passes_through() => {
                    let again = self.run(node, "demo", Some(name));
                    if again.passed.get(name) != Some(&true) {
                        wrong.push(format!(
                            "{} {name} passes directly only:\n{}",
                            self.package, again.output
                        ));
                    }
                }
                _ => {}
            }
        }
        wrong
    }

    /// Runs all tests that the list does not skip, or `only` one test.
    fn run(&self, target: &Target, database: &str, only: Option<&str>) -> Run {
        let skipped = listed()
            .filter(|test| test.package == self.package && !test.is_run)
            .map(|test| format!("^{}$", test.name));
        let mut command = Command::new(go_tests(self.package));
        command.args(["-test.v", "-test.short", "-test.parallel=8"]);
        command.arg(format!(
            "-test.skip={}",
            skipped.collect::<Vec<_>>().join("|")
        ));
        command.args(only.map(|name| format!("-test.run=^{name}$")));
        let output = command.envs((self.environment)(target, database)).output();
        let output = output.unwrap_or_else(|error| {
            panic!(
                "cannot start the tests of {}: {error}; deploy/test --full builds them",
                self.package
            )
        });
        let text = String::from_utf8_lossy(&output.stdout).into_owned()
            + &String::from_utf8_lossy(&output.stderr);
        // 1 is a test that failed; 2 is one that ended all of them.
        assert!(
            matches!(output.status.code(), Some(0 | 1)),
            "the tests of {} broke off:\n{text}",
            self.package
        );
        Run::new(text)
    }
}

/// The results of a run.
struct Run {
    /// Whether each finished test has passed. A skipped test counts as not passed.
    passed: BTreeMap<String, bool>,
    output: String,
}

impl Run {
    fn new(output: String) -> Self {
        let passed = output.lines().filter_map(|line| {
            let (verdict, rest) = line.strip_prefix("--- ")?.split_once(": ")?;
            Some((rest.split(' ').next()?.to_owned(), verdict == "PASS"))
        });
        Self {
            passed: passed.collect(),
            output,
        }
    }
}
