//! The process's use of the operating system: threads, resource limits, the pid file and the parent
//! process.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use rustix::process::{
    Pid, Resource, Rlimit, Signal, getpid, getrlimit, setrlimit, test_kill_process,
};

use crate::own_file;

/// The threads of the control plane. Workers and consensus have separate threads.
const CONTROL_THREADS: usize = 2;

/// The runtime of everything but the data plane and consensus.
pub fn control_runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread()
        .worker_threads(CONTROL_THREADS)
        .thread_name("control")
        .enable_all()
        .build()?)
}

/// Raises the soft limit on open files to the hard limit, because every client and server
/// connection uses a descriptor.
pub fn raise_descriptor_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        eprintln!("cannot raise the limit of open files: {error}");
    }
}

/// Makes this process receive SIGTERM when its parent ends, for any reason.
pub fn stop_with_parent() -> anyhow::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(Signal::TERM))
        .context("cannot follow the parent process")
}

/// Makes allocations beyond `bytes` fail, which ends the process without a core file. Also makes
/// this process the first to be killed when the machine runs out of memory.
pub fn limit_memory(bytes: u64) -> anyhow::Result<()> {
    for (resource, limit) in [(Resource::Data, bytes), (Resource::Core, 0)] {
        let limit = Some(
            getrlimit(resource)
                .maximum
                .map_or(limit, |allowed| allowed.min(limit)),
        );
        setrlimit(
            resource,
            Rlimit {
                current: limit,
                maximum: limit,
            },
        )
        .context("cannot limit the memory")?;
    }
    let _not_everywhere = fs::write("/proc/self/oom_score_adj", "1000");
    Ok(())
}

/// The most files that this process may have open; `None` if unlimited.
pub fn descriptor_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Processor time of all threads so far.
pub fn cpu_time() -> std::time::Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.try_into().unwrap_or_default()
}

/// A size from `/proc/self/status`, such as `VmRSS`, in bytes.
pub fn memory_bytes(key: &str) -> Option<u64> {
    let status = own_file::read_to_string("/proc/self/status").ok()?;
    let kibibytes: u64 = status
        .split_once(&format!("\n{key}:"))?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()?;
    Some(kibibytes << 10)
}

/// A command that runs this binary with the hidden command `verb`, even if the binary's file has
/// been replaced.
pub fn own_program(verb: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("quorumsql").arg(verb);
    command
}

/// A file with this process's id. The file is removed on drop if it still holds that id.
pub struct PidFile(PathBuf);

impl PidFile {
    /// Writes this process's id to `path`.
    pub fn write(path: &Path) -> anyhow::Result<Self> {
        let file = Self(path.to_owned());
        file.renew().map(|()| file)
    }

    /// Whether the file at `path` has the id of another process that runs.
    pub fn is_taken(path: &Path) -> bool {
        let text = own_file::read_to_string(path).unwrap_or_default();
        let id = text.trim().parse().ok().filter(|id| *id > 0);
        let other = id.and_then(Pid::from_raw).filter(|id| *id != getpid());
        other.is_some_and(|id| test_kill_process(id) != Err(rustix::io::Errno::SRCH))
    }

    /// Writes this process's id again, in case another process has changed or removed the file.
    pub fn renew(&self) -> anyhow::Result<()> {
        fs::write(&self.0, format!("{}\n", std::process::id()))
            .with_context(|| format!("cannot write {}", self.0.display()))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let ours = own_file::read_to_string(&self.0)
            .is_ok_and(|text| text.trim() == std::process::id().to_string());
        if ours && let Err(error) = fs::remove_file(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "cannot remove the pid file");
        }
    }
}

/// Whether this process has root's privileges.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
