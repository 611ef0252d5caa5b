//! PostgreSQL's regression tests. The tests build on each other, so each side runs the whole
//! schedule on a separate server.
//!
//! The results of the direct run are expected through the node. The suite's stored results may come
//! from an older minor version, whose psql behaves differently.

use std::collections::BTreeSet;
use std::env;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use quorumsql_harness::installed::postgres_programs;
use quorumsql_harness::own_file;
use quorumsql_harness::process::try_output;
use quorumsql_harness::servers::Postgres;
use tempfile::TempDir;

use crate::node::Node;
use crate::report::{Report, selection};

/// The results of `pg_regress`.
struct Run {
    passed: BTreeSet<String>,
    /// The differences of all failed tests from the expected output.
    diffs: String,
    output: TempDir,
}

impl Run {
    /// Expects the results of `earlier` if that is given, and else the suite's.
    fn at(host: &str, port: u16, tests: &[String], earlier: Option<&Self>) -> Self {
        let suite = suite();
        let output = TempDir::new().expect("a temporary directory");
        // The server writes files there too.
        let results = output.path().join("results");
        fs::create_dir(&results).expect("the directory is ours");
        for folder in [output.path(), &results] {
            fs::set_permissions(folder, Permissions::from_mode(0o777)).expect("it is ours");
        }
        let mut options = Vec::new();
        if let Some(earlier) = earlier {
            // Before version 16, `pg_regress` looks in the output folder by itself.
            if major_version() >= 16 {
                options.push(format!("--expecteddir={}", output.path().display()));
            }
            let expected = output.path().join("expected");
            symlink(earlier.output.path().join("results"), expected).expect("it is ours");
        }
        let programs = postgres_programs();
        let program = format!("{programs}/../lib/pgxs/src/test/regress/pg_regress");
        let printed = Command::new(program)
            .args(["--bindir", &programs])
            .args(["--inputdir", &suite, "--dlpath", &suite, "--outputdir"])
            .arg(output.path())
            .args(["--host", host, "--port", &port.to_string()])
            .args(["--user", "demo", "--launcher", "timeout 600"])
            .args(options)
            .args(tests)
            .env("PGPASSWORD", "demo")
            .output()
            .expect("deploy/test --long installs pg_regress");
        eprint!("{}", String::from_utf8_lossy(&printed.stderr));
        let passed = String::from_utf8_lossy(&printed.stdout)
            .lines()
            .filter_map(passed_test)
            .map(str::to_owned)
            .collect();
        let diffs = own_file::read(output.path().join("regression.diffs")).unwrap_or_default();
        let diffs = String::from_utf8_lossy(&diffs).into_owned();
        Self {
            passed,
            diffs,
            output,
        }
    }

    fn diff(&self, test: &str) -> &str {
        let result = format!("/results/{test}.out");
        let mut diffs = self.diffs.split("diff -U3 ");
        diffs.find(|diff| diff.contains(&result)).unwrap_or("")
    }
}

/// The test that a line of `pg_regress` reports as passed. From version 16 on, the lines are TAP.
fn passed_test(line: &str) -> Option<&str> {
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["test", test, "...", "ok", ..] | ["ok", _, "-", test, ..] => Some(test),
        _ => None,
    }
}

/// The folder with the tests of the server's major version.
fn suite() -> String {
    let all = env::var("QUORUMSQL_POSTGRES_SUITE").expect("deploy/test --long installs the suite");
    format!("{all}/{}", major_version())
}

fn major_version() -> u32 {
    let program = format!("{}/postgres", postgres_programs());
    let banner = try_output(Command::new(program).arg("--version")).expect("a server");
    let mut numbers = banner.split(|letter: char| !letter.is_ascii_digit());
    let major = numbers.find_map(|number| number.parse().ok());
    major.expect("a version")
}

/// The tests in order. Every test needs `test_setup`.
fn schedule() -> Vec<String> {
    let schedule = own_file::read_to_string(format!("{}/parallel_schedule", suite()));
    let schedule = schedule.expect("deploy/test --long installs the suite");
    let mut tests: Vec<String> = schedule
        .lines()
        .filter_map(|line| line.strip_prefix("test: "))
        .flat_map(|line| line.split_whitespace().map(str::to_owned))
        .collect();
    if let Some(selected) = selection() {
        tests.retain(|test| test == "test_setup" || selected.contains(test));
    }
    tests
}

#[test]
fn regression_tests_of_postgresql() {
    let tests = schedule();
    let direct = {
        let server = Postgres::start(&[]);
        Run::at("127.0.0.1", server.port, &tests, None)
    };
    assert!(direct.passed.len() > tests.len() / 2, "{}", direct.diffs);
    let server = Postgres::start(&[]);
    let node = Node::start("pgsql", &server.address(), &[]);
    let through = Run::at(&node.host(), 6133, &tests, Some(&direct));
    let mut report = Report::new(&["postgresql"]);
    for test in &tests {
        if through.passed.contains(test) {
            report.passed(test);
        } else {
            report.failed(test, through.diff(test).as_bytes(), || true);
        }
    }
    report.finish();
}
