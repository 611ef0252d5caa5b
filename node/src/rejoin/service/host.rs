//! The server's processes and files, and the programs that the service runs.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use rustix::fs::{Mode, OFlags};

use super::config::Config;

/// The time limit of the commands `stop` and `start`. MariaDB's own systemd unit waits as long.
const COMMAND_TIME: Duration = Duration::from_secs(900);
/// The time that a killed server has to free its memory.
const EXIT_TIME: Duration = Duration::from_secs(60);
/// The pause between two checks of a process.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Host<'a> {
    pub(super) config: &'a Config,
    /// The owner of the data directory, as whom the server runs.
    pub(super) user: u32,
    pub(super) group: u32,
    /// The device and inode of the data directory.
    identity: (u64, u64),
}

impl<'a> Host<'a> {
    pub(super) fn new(config: &'a Config) -> anyhow::Result<Self> {
        let directory = fs::metadata(&config.data_dir)
            .with_context(|| format!("cannot open {}", config.data_dir.display()))?;
        Ok(Self {
            config,
            user: directory.uid(),
            group: directory.gid(),
            identity: (directory.dev(), directory.ino()),
        })
    }

    /// The owner's processes whose working directory is the data directory, as is true of every
    /// server's processes.
    pub(super) fn processes(&self) -> anyhow::Result<Vec<i32>> {
        let mut found = Vec::new();
        for entry in fs::read_dir("/proc")?.flatten() {
            let Ok(pid) = entry.file_name().to_string_lossy().parse() else {
                continue;
            };
            if entry.metadata().is_ok_and(|it| it.uid() == self.user) && self.is_server(pid)? {
                found.push(pid);
            }
        }
        Ok(found)
    }

    fn is_server(&self, pid: i32) -> anyhow::Result<bool> {
        let process = PathBuf::from(format!("/proc/{pid}"));
        match fs::metadata(process.join("cwd")) {
            Ok(directory) => Ok((directory.dev(), directory.ino()) == self.identity),
            // A process that has just ended also gives this error, as do some of root's own
            // processes.
            Err(error)
                if error.kind() == ErrorKind::PermissionDenied
                    && self.user != 0
                    && process.exists() =>
            {
                bail!(
                    "cannot tell whether process {pid} is the server: the service needs root with \
                     CAP_SYS_PTRACE"
                )
            }
            Err(_) => Ok(false),
        }
    }

    /// Whether all `processes` end within `limit`.
    pub(super) fn have_ended(&self, processes: &[i32], limit: Duration) -> bool {
        let is_gone = |pid: &i32| self.is_server(*pid).is_ok_and(|runs| !runs);
        wait_until(limit, || processes.iter().all(is_gone))
    }

    pub(super) fn require_ended(&self, processes: &[i32]) -> anyhow::Result<()> {
        let has_ended = self.have_ended(processes, EXIT_TIME);
        ensure!(has_ended, "the server still runs after the command `stop`");
        Ok(())
    }

    /// Opens a regular file that belongs to the owner. The owner must not be able to make root read
    /// another user's file.
    pub(super) fn open(&self, path: &Path) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let open = || {
            let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
            let metadata = file.metadata()?;
            let is_owners = metadata.is_file() && metadata.uid() == self.user;
            let refusal = || io::Error::other("it is no file of the data directory's owner");
            is_owners.then_some(file).ok_or_else(refusal)
        };
        open().map_err(|error| {
            let message = format!("cannot read {}: {error}", path.display());
            io::Error::new(error.kind(), message)
        })
    }

    /// A program that runs as the server's owner, without the service's environment.
    pub(super) fn as_owner(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.uid(self.user).gid(self.group).current_dir("/");
        command.env_clear().env("PATH", "/usr/bin:/bin");
        command.stdin(Stdio::null());
        command
    }

    /// Checks that `server` is an address of this host. With another host's address in the file,
    /// the service could stop the writer.
    pub(super) fn require_own_address(&self) -> anyhow::Result<()> {
        let server = &self.config.server;
        let mut addresses = ((&*server.host, server.port).to_socket_addrs())
            .with_context(|| format!("cannot resolve {server}"))?;
        ensure!(
            addresses.any(is_own_address),
            "`server` is {server}, which is no address of this host, so nothing is changed"
        );
        Ok(())
    }
}

/// Whether `address` belongs to this host: the kernel sends to a local address from that same
/// address. Connecting a UDP socket sends nothing. Binding is no test, because it succeeds
/// everywhere with `ip_nonlocal_bind`.
fn is_own_address(address: SocketAddr) -> bool {
    let any = if address.is_ipv4() { "0.0.0.0" } else { "::" };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(address)?;
        socket.local_addr()
    };
    address.ip().is_loopback() || source().is_ok_and(|source| source.ip() == address.ip())
}

/// A running `stop` or `start` command. The output goes to the service's log.
pub(super) struct RunningCommand {
    child: Child,
    program: String,
}

impl RunningCommand {
    pub(super) fn spawn(words: &[String]) -> anyhow::Result<Self> {
        let (program, arguments) = words.split_first().context("the command is empty")?;
        let mut command = Command::new(program);
        // A server that the command starts must not report to systemd in the service's name.
        command.args(arguments).env_remove("NOTIFY_SOCKET");
        let child = command.stdin(Stdio::null()).spawn();
        Ok(Self {
            child: child.with_context(|| format!("cannot run {program}"))?,
            program: program.clone(),
        })
    }

    pub(super) fn wait(mut self) -> anyhow::Result<()> {
        if !wait_until(COMMAND_TIME, || !matches!(self.child.try_wait(), Ok(None))) {
            self.child.kill()?;
        }
        let status = self.child.wait()?;
        ensure!(status.success(), "{} has failed: {status}", self.program);
        Ok(())
    }
}

pub(super) fn run_command(words: &[String]) -> anyhow::Result<()> {
    RunningCommand::spawn(words)?.wait()
}

/// Whether `condition` comes to hold within `limit`.
fn wait_until(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > limit {
            return false;
        }
        thread::sleep(PAUSE);
    }
    true
}
