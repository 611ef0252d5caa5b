//! The server's processes and files, and the programs that the service runs.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use quorumsql_config::ServerAddress;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process};

use super::config::Config;
use crate::programs::wait_until;

/// The time limit of the commands `stop` and `start`. MariaDB's own systemd unit waits as long.
const COMMAND_TIME: Duration = Duration::from_secs(900);
/// The time that a killed server has to free its memory.
const EXIT_TIME: Duration = Duration::from_secs(60);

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
                    "cannot tell whether process {pid} is the server: the agent needs root with \
                     CAP_SYS_PTRACE"
                )
            }
            Err(_) => Ok(false),
        }
    }

    pub(super) fn require_ended(&self, processes: &[i32]) -> anyhow::Result<()> {
        let has_ended = self.end_within(processes, EXIT_TIME);
        ensure!(has_ended, "the server still runs after the command `stop`");
        Ok(())
    }

    /// Waits for `processes` to end, and returns whether they have.
    pub(super) fn end_within(&self, processes: &[i32], limit: Duration) -> bool {
        let is_gone = |pid: &i32| self.is_server(*pid).is_ok_and(|runs| !runs);
        wait_until(limit, || processes.iter().all(is_gone))
    }

    /// Kills those of `processes` that still belong to the server.
    pub(super) fn kill(&self, processes: &[i32]) {
        let left = (processes.iter()).filter(|pid| self.is_server(**pid).unwrap_or(false));
        for pid in left.filter_map(|pid| Pid::from_raw(*pid)) {
            let _has_ended_meanwhile = kill_process(pid, Signal::KILL);
        }
    }

    /// Opens the data directory, unless the owner has put another in its place.
    pub(super) fn open_data_dir(&self) -> anyhow::Result<File> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = File::from(rustix::fs::open(
            &self.config.data_dir,
            flags,
            Mode::empty(),
        )?);
        let metadata = directory.metadata()?;
        ensure!(
            (metadata.dev(), metadata.ino()) == self.identity,
            "the data directory was replaced"
        );
        Ok(directory)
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

    /// Creates a directory for the server's owner, who may control its parent.
    pub(super) fn create_directory(&self, path: &Path) -> anyhow::Result<()> {
        let create = || {
            crate::files::create_private(path)?;
            let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let directory = rustix::fs::open(path, flags, Mode::empty())?;
            // An empty directory lists `.` and `..`.
            if rustix::fs::Dir::read_from(&directory)?.nth(2).is_none() {
                std::os::unix::fs::fchown(directory, Some(self.user), Some(self.group))?;
            }
            anyhow::Ok(())
        };
        create().with_context(|| format!("cannot create {}", path.display()))
    }

    /// A program that runs as the server's owner, without the service's environment.
    pub(super) fn as_owner(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = super::owner::command(program.as_ref(), self.user, self.group);
        command
            .current_dir("/")
            .env_clear()
            .env("PATH", "/usr/local/bin:/usr/bin:/bin");
        command.stdin(Stdio::null());
        command
    }

    /// Checks that `server` is an address of this host. With another host's address in the file,
    /// the service could stop the writer.
    pub(super) fn require_own_address(&self) -> anyhow::Result<()> {
        let server = &self.config.server;
        ensure!(
            is_this_host(server)?,
            "`server` is {server}, which is no address of this host, so nothing is changed"
        );
        Ok(())
    }
}

/// Whether the name of `server` leads to this host.
pub(super) fn is_this_host(server: &ServerAddress) -> anyhow::Result<bool> {
    let addresses = (&*server.host, server.port).to_socket_addrs();
    let mut addresses = addresses.with_context(|| format!("cannot resolve {server}"))?;
    Ok(addresses.any(is_own_address))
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

/// Runs the command `stop` or `start`. The output goes to the service's log.
pub(super) fn run_command(words: &[String]) -> anyhow::Result<()> {
    let (program, arguments) = words.split_first().context("the command is empty")?;
    let mut command = Command::new(program);
    // A server that the command starts must not report to systemd in the service's name.
    command.args(arguments).env_remove("NOTIFY_SOCKET");
    let child = command.stdin(Stdio::null()).spawn();
    let mut child = child.with_context(|| format!("cannot run {program}"))?;
    if !wait_until(COMMAND_TIME, || !matches!(child.try_wait(), Ok(None))) {
        child.kill()?;
    }
    let status = child.wait()?;
    ensure!(status.success(), "{program} has failed: {status}");
    Ok(())
}
