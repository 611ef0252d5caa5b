//! Counts the instructions that one thread runs outside the kernel.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::{Context as _, anyhow, bail, ensure};
use quorumsql_harness::process::try_output;
use tempfile::TempDir;

use super::worker::Worker;
use crate::perf;
use crate::rig::wanted;

const EVENT: &str = "instructions:u";
/// How often a command goes to valgrind. On a busy machine, vgdb can end successfully without the
/// answer.
const ATTEMPTS: usize = 5;

/// The source of the counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Source {
    Hardware,
    Valgrind,
}

impl Source {
    /// The best source of this machine. Most virtual machines have no counters in hardware.
    pub(super) fn find() -> Option<Self> {
        if perf::can_count(EVENT) {
            return Some(Self::Hardware);
        }
        wanted("valgrind", "the counter of instructions").then_some(Self::Valgrind)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Hardware => "the processor",
            Self::Valgrind => "valgrind",
        }
    }
}

/// The counter of one process, which must be started with [`Self::launcher`].
pub(super) struct Counter {
    source: Source,
    /// Holds the pipes to valgrind.
    directory: TempDir,
    pid: u32,
    /// The source's id of the counted thread.
    thread: String,
}

impl Counter {
    pub(super) fn new(source: Source) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("quorumsql-counter-")?;
        // A peer runs under another account.
        fs::set_permissions(directory.path(), Permissions::from_mode(0o777))?;
        Ok(Self {
            source,
            directory,
            pid: 0,
            thread: String::new(),
        })
    }

    /// The words that precede the program's command line.
    pub(super) fn launcher(&self) -> Vec<String> {
        if self.source == Source::Hardware {
            return Vec::new();
        }
        // A peer's program may be a script that runs the real one.
        let valgrind = "valgrind --tool=callgrind --instr-atstart=no --separate-threads=yes \
            --fair-sched=yes --trace-children=yes --callgrind-out-file=/dev/null";
        let words = valgrind.split(' ').map(String::from);
        words.chain([self.prefix_option()]).collect()
    }

    /// Chooses the thread that is counted.
    pub(super) fn attach(&mut self, worker: Worker) -> anyhow::Result<()> {
        self.pid = worker.pid;
        self.thread = worker.thread.to_string();
        if self.source == Source::Valgrind {
            let threads = self.ask_valgrind("v.info scheduler")?;
            let number = valgrind_number(&threads, &self.thread);
            self.thread = number.context("valgrind does not list the thread")?.into();
            let state = self.ask_valgrind("instrumentation on -c instrumentation")?;
            // Otherwise every count would be 0, which no stored count refuses.
            ensure!(
                state.contains("instrumentation: on"),
                "valgrind says: {state}"
            );
        }
        Ok(())
    }

    pub(super) fn count(&self, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<u64> {
        let thread = &self.thread;
        if self.source == Source::Hardware {
            return Ok(perf::count(EVENT, &format!("--tid={thread}"), work)?.events);
        }
        let read = || {
            let status = self.ask_valgrind("status internal")?;
            thread_total(&status, thread).with_context(|| format!("valgrind says: {status}"))
        };
        let before = read()?;
        work()?;
        Ok(read()? - before)
    }

    fn prefix_option(&self) -> String {
        format!("--vgdb-prefix={}/vgdb", self.directory.path().display())
    }

    /// Returns the answer to a command, which must have one, and must be safe to repeat.
    fn ask_valgrind(&self, words: &str) -> anyhow::Result<String> {
        // valgrind does not answer another account, not even root.
        let owner = fs::metadata(format!("/proc/{}", self.pid))?;
        let mut command = Command::new("vgdb");
        command
            .uid(owner.uid())
            .gid(owner.gid())
            .args([self.prefix_option(), format!("--pid={}", self.pid)])
            .args(["--max-invoke-ms=1", "--cmd-time-out=60"])
            .args(words.split(' '));
        for _ in 0..ATTEMPTS {
            let answer = try_output(&mut command);
            let answer = answer.map_err(|error| anyhow!("{command:?} failed: {error}"))?;
            if !answer.is_empty() {
                return Ok(answer);
            }
        }
        bail!("{command:?} got no answer")
    }
}

/// Finds valgrind's number of a thread by the kernel's id.
fn valgrind_number<'a>(threads: &'a str, id: &str) -> Option<&'a str> {
    let mark = format!("(lwpid {id})");
    let line = threads.lines().find(|line| line.contains(&mark))?;
    line.strip_prefix("Thread ")?.split(':').next()
}

/// Finds a thread's instructions in callgrind's status.
fn thread_total(status: &str, number: &str) -> Option<u64> {
    let label = format!("events-{number}:");
    let total = status.lines().find_map(|line| line.strip_prefix(&label))?;
    total.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_threads_total_is_found_by_the_kernels_id() {
        let status = "Thread 1: status = VgTs_WaitSys syscall 202 (lwpid 700)\n\
            Thread 3: status = VgTs_Runnable (lwpid 70)\n\
            events-1: 5\nevents-3-0: 9\nevents-3: 1234\n";
        assert_eq!(super::valgrind_number(status, "70"), Some("3"));
        assert_eq!(super::thread_total(status, "3"), Some(1234));
        assert_eq!(super::thread_total(status, "7"), None);
    }
}
