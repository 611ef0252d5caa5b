//! Runs the current test in a child process, such as one with namespaces of its own.

use std::env;
use std::process::Command;

use super::plan::Outcome;
use super::with_plan;

/// Appends this test binary and the chosen names to `launcher`, and runs that. The child's results
/// become those of this test and its steps.
///
/// # Panics
/// When the child does not report the results.
pub fn run_in_child(mut launcher: Command) {
    let names = with_plan(|plan| plan.due_names());
    let output = launcher
        .arg(env::current_exe().expect("the test binary"))
        // With one thread, a test's output would stand inside the line of its result.
        .args(["--test-threads=2", "--color=never", "--exact"])
        .args(&names)
        .env_remove("NEXTEST")
        .output()
        .expect("the launcher is installed");
    let results = String::from_utf8_lossy(&output.stdout);
    print!("{results}{}", String::from_utf8_lossy(&output.stderr));
    for name in &names {
        let line = results.rsplit_once(&format!("test {name} "));
        let outcome = match line.and_then(|(_, rest)| rest.split_whitespace().nth(1)) {
            Some("ok") => Outcome::Passed,
            Some("FAILED") => Outcome::Failed("see the output of the child process".into()),
            Some(word) if word.starts_with("ignored") => continue,
            _ => panic!("the child has no result of {name}: {}", output.status),
        };
        with_plan(|plan| plan.record(name, outcome));
    }
}
