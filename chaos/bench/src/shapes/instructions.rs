//! Counts the instructions that a node's worker runs for a request, outside the kernel.
//!
//! One client sends to one worker, so that the count does not depend on how requests meet. The
//! worker uses epoll, because older versions of valgrind halt all threads while one waits in io_uring.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, anyhow};
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::own_file;
use quorumsql_harness::ports::Ports;
use quorumsql_harness::process::{Process, try_output};
use quorumsql_harness::wait::{PATIENCE, wait_for};

use super::{Sender, Shape};
use crate::rig::{DRIVER_VARIABLE, NODE, ONE_WORKER, Protocol, Way, wanted};
use crate::{load, perf};

const EVENT: &str = "instructions:u";
/// Requests that fill the caches of a worker, and of a new session.
const WARM_UP: usize = 3;

/// Under valgrind on a busy machine, logins and checks outlast the usual timeouts, and writes
/// would ping. The UPDATE also works with builds that lack its variable.
const SETTINGS: &str = "SET {p}-monitor_enabled = false; SET {p}-connect_timeout_client = 600000; \
    SET {p}-connect_timeout_server = 120000; SET {p}-connect_timeout_server_max = 600000; \
    SET {p}-ping_timeout_server = 600000; \
    UPDATE global_variables SET variable_value = '600000' \
    WHERE variable_name = '{p}-ping_after_silence_ms'; LOAD {p} VARIABLES TO RUNTIME";

/// The source of the counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Counter {
    Hardware,
    Valgrind,
}

impl Counter {
    /// The best counter of this machine. Most virtual machines have none in hardware.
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

/// A node whose instructions are counted; killed on drop.
pub(super) struct CountedNode {
    protocol: Protocol,
    counter: Counter,
    way: Way,
    /// The counter's id of the worker thread.
    worker: String,
    process: Process,
    demo: Demo,
}

impl CountedNode {
    /// Lets the demo configure a node, and starts that node again under the counter.
    pub(super) fn start(
        binary: &Path,
        protocol: Protocol,
        direct: &Way,
        counter: Counter,
    ) -> anyhow::Result<Self> {
        let option = format!("--{}={}:{}", protocol.name(), direct.host, direct.port);
        let mut demo = Demo::start_binary(binary, 1, &[&option], &[]);
        demo.try_admin(1, &SETTINGS.replace("{p}", protocol.name()))?;
        demo.kill(1);
        let directory = demo.node_dir(1);
        let (config, log) = (
            directory.join("quorumsql.toml"),
            directory.join("log.counted"),
        );
        let variables = PATIENT
            .into_iter()
            .chain([ONE_WORKER, (DRIVER_VARIABLE, "epoll")]);
        // Under valgrind, an orderly stop after Ctrl-C could take minutes.
        let mut argv = Vec::from(["setpriv", "--pdeathsig=KILL", "env"].map(String::from));
        argv.push(format!("TMPDIR={}", directory.display()));
        argv.extend(variables.map(|(name, value)| format!("{name}={value}")));
        if counter == Counter::Valgrind {
            let valgrind = "valgrind --tool=callgrind --instr-atstart=no --separate-threads=yes \
                --fair-sched=yes --callgrind-out-file=%q{TMPDIR}/callgrind";
            argv.extend(valgrind.split(' ').map(String::from));
        }
        argv.extend([binary.display().to_string(), "run".into()]);
        argv.push(format!("--config={}", config.display()));
        let mut node = Self {
            protocol,
            counter,
            way: Way::plain(NODE, demo.host(1), protocol.node_port()),
            process: Process::start("quorumsql run", None, &argv, &log),
            worker: String::new(),
            demo,
        };
        Ports::of(&config, &[]).wait_open(&mut node.process, &[]);
        let query = || load::run_script(protocol, &node.way, "SELECT count(*) FROM sink");
        wait_for("the counted node to answer", PATIENCE, query);
        node.worker = worker_thread(node.process.pid())?;
        if counter == Counter::Valgrind {
            let threads = node.ask_valgrind("v.info scheduler")?;
            let number = valgrind_number(&threads, &node.worker);
            node.worker = number.context("valgrind does not list the worker")?.into();
            node.ask_valgrind("instrumentation on")?;
        }
        Ok(node)
    }

    /// The instructions for one request. Subtracting a short session from a long one removes the login.
    pub(super) fn measure(&self, shape: Shape) -> anyhow::Result<f64> {
        // Enough that one turn of the worker's timers does not move the count by some per cent.
        let requests = match shape {
            _ if shape.is_bulky() => 40,
            Shape::InList | Shape::Insert | Shape::Batch => 50,
            _ => 300,
        };
        let sender = Sender {
            protocol: self.protocol,
            shape,
            clients: 1,
            rate: None,
        };
        // Timers and new server connections only add instructions, so the lower count is the truer.
        let least = |requests| {
            let count = || self.count(|| sender.send(&self.way, requests));
            anyhow::Ok(count()?.min(count()?))
        };
        let (long, short) = (least(WARM_UP + requests)?, least(WARM_UP)?);
        Ok((long as f64 - short as f64) / requests as f64)
    }

    fn count(&self, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<u64> {
        let worker = &self.worker;
        if self.counter == Counter::Hardware {
            return Ok(perf::count(EVENT, &format!("--tid={worker}"), work)?.events);
        }
        let read = || {
            let status = self.ask_valgrind("status internal")?;
            thread_total(&status, worker).with_context(|| format!("valgrind says: {status}"))
        };
        let before = read()?;
        work()?;
        Ok(read()? - before)
    }

    fn ask_valgrind(&self, words: &str) -> anyhow::Result<String> {
        let mut command = Command::new("vgdb");
        command
            .env("TMPDIR", self.demo.node_dir(1))
            .arg(format!("--pid={}", self.process.pid()))
            .args(["--max-invoke-ms=1", "--cmd-time-out=60"])
            .args(words.split(' '));
        try_output(&mut command).map_err(|error| anyhow!("{command:?} failed: {error}"))
    }
}

impl Drop for CountedNode {
    fn drop(&mut self) {
        self.process.kill();
    }
}

/// The kernel's id of the node's only worker.
fn worker_thread(pid: u32) -> anyhow::Result<String> {
    let is_worker = |thread: &fs::DirEntry| {
        own_file::read_to_string(thread.path().join("comm")).is_ok_and(|name| name == "worker-0\n")
    };
    let mut threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let worker = threads.find(is_worker).context("the node has no worker")?;
    Ok(worker.file_name().to_string_lossy().into_owned())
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
