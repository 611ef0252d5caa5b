//! Child processes that never outlive their owner, and waiting for conditions.

use std::fs::{File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

use crate::own_file;
use crate::reservation::{can_listen, reserve};

/// Below those that Linux gives to outgoing connections and to listeners on port 0, which begin at 32768.
const PORTS: Range<u16> = 20_000..32_000;
/// How long a process may take to end after SIGTERM before it is killed.
const STOP_LIMIT: Duration = Duration::from_secs(20);

/// The time limit of a wait for a condition, and the pauses between its checks.
#[derive(Debug)]
pub struct Deadline {
    start: Instant,
    limit: Duration,
}

impl Deadline {
    /// Begins now.
    #[must_use]
    pub fn after(limit: Duration) -> Self {
        let start = Instant::now();
        Self { start, limit }
    }

    /// The pause before the next check. It grows with the wait, because a check costs the nodes
    /// processor time that they need to reach the condition.
    ///
    /// # Panics
    /// When the limit has passed, naming what was waited for: in a test that is the failure.
    #[must_use]
    #[track_caller]
    pub fn next_pause(&self, what: &str) -> Duration {
        let (waited, seconds) = (self.start.elapsed(), self.limit.as_secs());
        assert!(waited < self.limit, "waited {seconds} s for {what}");
        (waited / 8).clamp(Duration::from_millis(20), Duration::from_millis(250))
    }
}

/// Polls `test` until it answers, at most for `limit`.
///
/// # Panics
/// When the limit has passed, naming what was waited for: in a test that is the failure.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, mut test: impl FnMut() -> Option<T>) -> T {
    let deadline = Deadline::after(limit);
    loop {
        if let Some(answer) = test() {
            return answer;
        }
        thread::sleep(deadline.next_pause(what));
    }
}

/// A TCP port of this process: no other test gets it, neither before its server listens nor while that is down.
///
/// # Panics
/// When the machine has no free port.
#[must_use]
pub fn free_port() -> u16 {
    reserve("port", PORTS, |port| {
        can_listen(Ipv4Addr::UNSPECIFIED, port)
    })
    .expect("a free port")
}

/// Whether something accepts connections at `address`.
#[must_use]
pub fn connects(address: &str) -> bool {
    address
        .parse::<SocketAddr>()
        .is_ok_and(|a| TcpStream::connect_timeout(&a, Duration::from_secs(1)).is_ok())
}

/// A running child process with its output in a log file.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    name: String,
    /// Ends it when it is dropped.
    last_signal: Signal,
}

impl Process {
    /// Starts `argv` so that it gets SIGTERM when the calling thread ends; `user` = run as that account.
    ///
    /// # Panics
    /// When the program cannot be started: it is not installed.
    #[must_use]
    pub fn start(name: &str, user: Option<&str>, argv: &[String], log: &Path) -> Self {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "TERM"]);
        if let Some(user) = user {
            command.args(["--reuid", user, "--regid", user, "--init-groups"]);
        }
        command.arg("--").args(argv);
        let output = || -> File {
            OpenOptions::new()
                .create(true)
                .append(true)
                .open(log)
                .expect("the log file can be opened")
        };
        let child = command
            .stdin(Stdio::null())
            .stdout(output())
            .stderr(output())
            .spawn();
        let child = child.unwrap_or_else(|error| {
            panic!("cannot start {name} ({argv:?}): {error}; deploy/test --full installs it")
        });
        Self {
            child,
            log: log.to_owned(),
            name: name.to_owned(),
            last_signal: Signal::TERM,
        }
    }

    /// Has it ended by `signal` when it is dropped, instead of SIGTERM: a server whose data is thrown away need not save it.
    #[must_use]
    pub(crate) fn ended_by(mut self, signal: Signal) -> Self {
        self.last_signal = signal;
        self
    }

    /// Process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What it has printed so far.
    #[must_use]
    pub fn output(&self) -> String {
        own_file::read_to_string(&self.log).unwrap_or_default()
    }

    /// Whether it still runs.
    pub fn running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits until `ready` holds.
    ///
    /// # Panics
    /// When the process ends before, or `limit` passes; with the end of its log.
    pub fn wait_ready(&mut self, limit: Duration, ready: impl FnMut() -> bool) {
        self.wait_until("ready", limit, ready);
    }

    /// As [`Self::wait_ready`]; a failure names the `state` that was waited for.
    pub(crate) fn wait_until(
        &mut self,
        state: &str,
        limit: Duration,
        mut ready: impl FnMut() -> bool,
    ) {
        let end = Instant::now() + limit;
        while !ready() {
            assert!(
                self.running(),
                "{} ended during its start:\n{}",
                self.name,
                tail(&self.output())
            );
            assert!(
                Instant::now() < end,
                "{} was not {state} within {} s:\n{}",
                self.name,
                limit.as_secs(),
                tail(&self.output())
            );
            thread::sleep(Duration::from_millis(30)); // the pause between two looks at the condition
        }
    }

    /// Sends `signal`.
    pub fn signal(&self, signal: Signal) {
        signal_pid(self.pid(), signal);
    }

    /// SIGTERM, and waits for the end.
    ///
    /// # Panics
    /// When it does not end.
    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        assert!(
            self.wait_exit(STOP_LIMIT).is_some(),
            "{} does not end at SIGTERM",
            self.name
        );
    }

    /// SIGKILL, and waits for the end.
    pub fn kill(&mut self) {
        let _gone = self.child.kill();
        let _status = self.child.wait();
    }

    /// Waits for the end; `None` when it still runs after `limit`.
    pub fn wait_exit(&mut self, limit: Duration) -> Option<i32> {
        let end = Instant::now() + limit;
        loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                return Some(status.code().unwrap_or(-1));
            }
            if Instant::now() > end {
                return None;
            }
            thread::sleep(Duration::from_millis(20)); // the pause between two looks at the condition
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if !self.running() {
            return;
        }
        self.signal(self.last_signal);
        self.signal(Signal::CONT); // a test may have paused it
        if self.wait_exit(STOP_LIMIT).is_none() {
            self.kill();
        }
    }
}

/// Sends `signal` to a process that is not our child (a node of a demo); a process that is gone is no error.
pub fn signal_pid(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _gone = kill_process(pid, signal);
    }
}

/// Runs a command to its end and returns what it printed on stdout.
///
/// # Panics
/// When it cannot be started or fails, with what it printed on stderr.
#[must_use]
pub fn run(argv: &[&str]) -> String {
    try_run(argv).unwrap_or_else(|error| panic!("{argv:?} failed: {error}"))
}

/// As [`run`], for a command that may fail: the error is what it printed on stderr.
pub(crate) fn try_run(argv: &[&str]) -> Result<String, String> {
    try_output(Command::new(argv[0]).args(&argv[1..]))
}

/// Runs a command to its end, without input. Returns its stdout, or its stderr if it fails.
///
/// # Panics
/// When it cannot be started.
pub fn try_output(command: &mut Command) -> Result<String, String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.unwrap_or_else(|error| {
        let program = command.get_program().display();
        panic!("cannot start {program}: {error}; deploy/test --full installs it")
    });
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(text(&output.stderr))
    }
}

/// As [`try_output`], without white space around the text.
pub fn try_output_trimmed(command: &mut Command) -> Result<String, String> {
    let trim = |text: String| text.trim().to_owned();
    try_output(command).map(trim).map_err(trim)
}

fn tail(text: &str) -> &str {
    let from = text.len().saturating_sub(3000);
    let from = (from..text.len())
        .find(|&i| text.is_char_boundary(i))
        .unwrap_or(text.len());
    &text[from..]
}
