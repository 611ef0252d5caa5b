//! Runs one driver directly and through the node, and compares the outputs.
//!
//! A driver that is not in Rust is a program, called as `PROGRAM HOST PORT USER PASSWORD DATABASE
//! CASES`. It opens two clients, A and B, and runs each case of the file CASES on A and then on B.
//! After a case with `pins`, the client connects anew. The program prints one JSON object on each
//! line:
//!
//! - After each connect, `{"login": "A", …}` with what the driver tells of the server.
//! - After each case, `{"case": NAME, "client": "A", "steps": [[RESULT, …], …]}`. A result is
//!   `{"error": …}`, or all that the driver tells: columns, rows, affected rows, insert id,
//!   warnings and notices. Any notation will do, since a driver is compared only with itself. A
//!   value of over 1,000 characters is printed as its length and its digest.
//!
//! | `do` | meaning |
//! |---|---|
//! | `query` | `sql` without parameters, by the text protocol (simple query) where the driver has it; all results |
//! | `prepare` | `sql` prepared once, run with each of `sets`; a parameter is `[TYPE, VALUE]`, bytes are in hex |
//! | `fetch` | `sql` through a server-side cursor, `size` rows at a time |
//! | `copy_in`, `copy_out` | COPY with `data`, COPY to the client |
//! | `pipeline` | `[[sql, parameters], …]` sent at once |
//! | `ping`, `reset`, `change_user` | that command of the MySQL protocol |
//! | `keep`, `run`, `forget` | `sql` prepared and kept as `name`; run with each of `sets`; closed |
//! | `long_data` | as `prepare`, texts and bytes by `COM_STMT_SEND_LONG_DATA` in pieces of `size` |
//! | `init_db`, `field_list`, `set_option` | that command of the MySQL protocol, with `sql` or `size` as its argument |
//! | `flush` | as `pipeline`, with a Flush behind each statement and one Sync at the end |
//! | `partial` | as `pipeline`, its first half sent byte by byte |

use std::io::Write as _;
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use serde_json::Value;
use tempfile::NamedTempFile;

use crate::cases::{self, Case};
use crate::differences;
use crate::node::Target;

/// A driver that takes longer hangs.
const LIMIT: Duration = Duration::from_secs(120);

/// How a driver is run.
pub(crate) enum Program {
    /// A program that follows this module's header, with the first arguments.
    Process(Vec<String>),
    /// Rust, in this process.
    Here(InProcess),
}

/// A driver in Rust.
type InProcess = fn(&Target, &[Case]) -> anyhow::Result<Vec<Value>>;

/// The cases of a dialect, and the two ends on which each driver runs them.
pub(crate) struct Corpus {
    pub(crate) cases: Vec<Case>,
    /// `mariadb`, `mysql9` or `postgresql`.
    pub(crate) server: &'static str,
    pub(crate) direct: Target,
    pub(crate) through: Target,
}

impl Corpus {
    /// Asserts that both ends give a driver the same answers. `driver` is its name in the cases,
    /// and `kinds` are the kinds of step that it supports.
    pub(crate) fn compare(&self, driver: &str, kinds: &[&str], program: Program) {
        let cases = cases::select(&self.cases, driver, self.server, kinds);
        let direct = program.lines(&self.direct, &cases);
        let through = program.lines(&self.through, &cases);
        let wrong = match (direct, through) {
            (Ok(direct), Ok(through)) => [
                unexpected(&direct, &cases),
                differences::between(&direct, &through),
            ]
            .concat(),
            (direct, through) => {
                let failed = [("direct", direct), ("through the node", through)];
                failed
                    .into_iter()
                    .filter_map(|(end, lines)| Some(format!("{end}: {}", lines.err()?)))
                    .collect()
            }
        };
        println!("{driver} on {}: {} cases", self.server, cases.len());
        assert!(
            wrong.is_empty(),
            "{}\n{} differences",
            wrong.join("\n"),
            wrong.len()
        );
    }
}

impl Program {
    fn lines(&self, target: &Target, cases: &[Case]) -> Result<Vec<Value>, String> {
        let argv = match self {
            Self::Process(argv) => argv,
            Self::Here(run) => return run_here(*run, target, cases),
        };
        let text = run(argv, target, cases)?;
        text.lines()
            .map(|line| {
                serde_json::from_str(line).map_err(|error| format!("printed {line:?}: {error}"))
            })
            .collect()
    }
}

/// Runs a driver on a thread, which is abandoned in case of a hang.
fn run_here(driver: InProcess, target: &Target, cases: &[Case]) -> Result<Vec<Value>, String> {
    let (sender, result) = mpsc::sync_channel(1);
    let target = target.clone();
    let cases = cases.to_vec();
    thread::spawn(move || {
        sender.send(driver(&target, &cases).map_err(|error| format!("{error:#}")))
    });
    result
        .recv_timeout(LIMIT)
        .map_err(|error| format!("did not finish: {error}"))?
}

/// Runs a program to completion, and kills a program that hangs.
fn run(argv: &[String], target: &Target, cases: &[Case]) -> Result<String, String> {
    let mut file = NamedTempFile::new().expect("a temporary file");
    file.write_all(&serde_json::to_vec(cases).expect("cases are plain data"))
        .expect("the file is ours");
    let mut command = Command::new("timeout");
    command
        .arg(LIMIT.as_secs().to_string())
        .args(argv)
        .args([
            &target.host,
            &target.port.to_string(),
            "demo",
            "demo",
            "demo",
        ])
        .arg(file.path());
    let output = command
        .output()
        .map_err(|error| format!("cannot be started: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(text);
    }
    let last: String = text
        .lines()
        .last()
        .unwrap_or_default()
        .chars()
        .take(200)
        .collect();
    Err(format!(
        "ended with {} after {last}\n{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    ))
}

/// Steps that have failed or succeeded on the server against expectation. Without this check, a
/// driver that fails everywhere would pass the comparison.
fn unexpected(lines: &[Value], cases: &[Case]) -> Vec<String> {
    let mut wrong = Vec::new();
    for line in lines {
        let Some(case) = cases.iter().find(|case| line["case"] == case.name.as_str()) else {
            continue;
        };
        for (step, results) in case
            .steps
            .iter()
            .zip(line["steps"].as_array().into_iter().flatten())
        {
            let error = results
                .as_array()
                .into_iter()
                .flatten()
                .find_map(|result| result.get("error"));
            if error.is_some() != step.fails {
                wrong.push(format!(
                    "{}: {} {:?}: expected {} but got {error:?}",
                    case.name,
                    step.kind,
                    step.sql,
                    if step.fails { "an error" } else { "none" }
                ));
            }
        }
    }
    wrong
}
