//! Child processes that never outlive their owner.

use std::fs::{File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

use crate::own_file;
use crate::reservation::{can_listen, reserve};

/// Linux gives ports from 32768 to outgoing connections and to listeners on port 0, so tests stay
/// below.
const PORTS: Range<u16> = 20_000..32_000;
/// The time between SIGTERM and SIGKILL.
const STOP_LIMIT: Duration = Duration::from_secs(20);
/// The longest wait for SIGSTOP to take effect.
const PAUSE_LIMIT: Duration = Duration::from_secs(2);

/// The ids of the processes whose directory in `/proc` meets a condition.
pub fn processes_where(condition: impl Fn(&Path) -> bool) -> Vec<u32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter(|entry| condition(&entry.path()))
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Reserves a TCP port for this process. No other test gets the port, even while no server listens
/// there.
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
    /// The signal that ends the process on drop.
    last_signal: Signal,
}

impl Process {
    /// Starts `argv`, as the account `user` if given. The process gets SIGTERM when the calling
    /// thread ends.
    ///
    /// # Panics
    /// When the program is not installed.
    #[must_use]
    pub fn start(name: &str, user: Option<&str>, argv: &[String], log: &Path) -> Self {
        let mut command = launcher(user);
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

    /// Sends `signal` instead of SIGTERM on drop. A server whose data is thrown away needs no
    /// orderly shutdown.
    #[must_use]
    pub fn ended_by(mut self, signal: Signal) -> Self {
        self.last_signal = signal;
        self
    }

    /// Process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The output so far, of stdout and stderr.
    #[must_use]
    pub fn output(&self) -> String {
        own_file::read_to_string(&self.log).unwrap_or_default()
    }

    /// Whether the process still runs.
    pub fn running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits until `ready` holds.
    ///
    /// # Panics
    /// When the process ends first, or `limit` passes. The message has the end of the log.
    pub fn wait_ready(&mut self, limit: Duration, ready: impl FnMut() -> bool) {
        self.wait_state("ready", limit, ready);
    }

    /// Like [`Self::wait_ready`]. A failure names the awaited `state`.
    pub(crate) fn wait_state(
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
    /// When the process does not end.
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

    /// Waits for the end and returns the exit code, or `None` if the process still runs after
    /// `limit`.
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

/// The command that starts a program as `user`, and has it end with the calling thread.
fn launcher(user: Option<&str>) -> Command {
    const TIE: [&str; 2] = ["--pdeathsig", "TERM"];
    static HAS_SETPRIV: LazyLock<bool> = LazyLock::new(|| {
        let trial = Command::new("setpriv").args(TIE).arg("true").output();
        trial.is_ok_and(|trial| trial.status.success())
    });
    // `cargo test` must pass without util-linux 2.33. Only the drop ends the process then.
    if user.is_none() && !*HAS_SETPRIV {
        return Command::new("env");
    }
    let mut command = Command::new("setpriv");
    command.args(TIE);
    if let Some(user) = user {
        command.args(["--reuid", user, "--regid", user, "--init-groups"]);
    }
    command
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
///
/// `STOP` returns when it has taken effect. Until one thread gets a core to take the signal, the
/// others go on working.
pub fn signal_pid(pid: u32, signal: Signal) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _gone = kill_process(pid, signal);
    }
    let end = Instant::now() + PAUSE_LIMIT;
    while signal == Signal::STOP && is_yet_to_stop(pid) && Instant::now() < end {
        thread::sleep(Duration::from_micros(200));
    }
}

/// Whether the process lives and its first thread has not stopped.
fn is_yet_to_stop(pid: u32) -> bool {
    let stat = own_file::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, fields)| fields.starts_with(['R', 'S']))
}

/// The Python that has the client libraries: `QUORUMSQL_PYTHON`, which `deploy/test` sets.
#[must_use]
pub fn python_program() -> String {
    std::env::var("QUORUMSQL_PYTHON").unwrap_or_else(|_| "python3".into())
}

/// Runs a command to completion and returns the stdout.
///
/// # Panics
/// When the command cannot be started or fails. The message has the stderr.
#[must_use]
pub fn run(argv: &[&str]) -> String {
    try_run(argv).unwrap_or_else(|error| panic!("{argv:?} failed: {error}"))
}

/// Like [`run`], for a command that may fail. The error is the stderr.
pub(crate) fn try_run(argv: &[&str]) -> Result<String, String> {
    try_output(Command::new(argv[0]).args(&argv[1..]))
}

/// Runs a command to completion, without input. Returns the stdout, or the stderr if the command
/// fails.
///
/// # Panics
/// When the command cannot be started.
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

/// Like [`try_output`], without white space around the text.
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
