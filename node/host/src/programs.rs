//! Starts programs that the configuration names, but only below `[node] programs_dir`, because an
//! admin account must not give shell access.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Output, Stdio};
use std::time::Duration;

use rustix::fs::Access;
use rustix::process::{Pid, Signal, kill_current_process_group, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::signal::unix::SignalKind;

use crate::process;

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(1);
/// The limit on each of the two outputs of [`Programs::run`].
const MAX_OUTPUT_MIB: u64 = 1;

/// `[node] programs_dir`; empty = nothing may be started.
#[derive(Clone, Debug)]
pub struct Programs(pub PathBuf);

/// Why a program is not started.
#[derive(thiserror::Error, Debug)]
pub enum ProgramError {
    /// The bootstrap file names no `programs_dir`.
    #[error("[node] programs_dir is not set")]
    NoDirectory,
    /// The file is no program below `programs_dir`.
    #[error("it is not a file below [node] programs_dir ({})", .0.display())]
    Outside(PathBuf),
    /// The operating system refused.
    #[error(transparent)]
    System(#[from] io::Error),
}

/// Why a run has no output.
#[derive(thiserror::Error, Debug)]
pub enum RunError {
    /// The program could not be started, or its output could not be read.
    #[error("the program was not run: {0}")]
    Start(#[from] ProgramError),
    /// The program was stopped after this time.
    #[error("the program was stopped after {} ms", .0.as_millis())]
    TooSlow(Duration),
    /// The program was stopped because its output exceeded the limit.
    #[error("the program was stopped, because it wrote more than {MAX_OUTPUT_MIB} MiB")]
    TooMuchOutput,
}

impl Programs {
    /// The file that `name` means, after links and `..` are resolved. A relative name starts at the directory.
    pub fn resolve(&self, name: &Path) -> Result<PathBuf, ProgramError> {
        if self.0.as_os_str().is_empty() {
            return Err(ProgramError::NoDirectory);
        }
        let file = file_below(&self.0, &self.0.join(name))
            .ok_or_else(|| ProgramError::Outside(self.0.clone()))?;
        rustix::fs::access(&file, Access::EXEC_OK).map_err(io::Error::from)?;
        Ok(file)
    }

    /// Starts the program `name` in the directory, with an empty environment and a separate process
    /// group. The program inherits this node's standard output and error.
    pub fn start(&self, name: &Path, arguments: &[String]) -> Result<Program, ProgramError> {
        self.start_with(name, arguments, Stdio::inherit)
    }

    /// Runs a program like [`Self::start`], but waits for the end and returns the output.
    pub async fn run(
        &self,
        name: &Path,
        arguments: &[String],
        limit: Duration,
    ) -> Result<Output, RunError> {
        let mut program = self.start_with(name, arguments, Stdio::piped)?;
        let stdout = program.child.stdout.take();
        let stderr = program.child.stderr.take();
        let finished = async {
            let (stdout, stderr) = tokio::try_join!(read_output(stdout), read_output(stderr))?;
            let status = program.wait().await.map_err(ProgramError::from)?;
            Ok(Output {
                status,
                stdout,
                stderr,
            })
        };
        let outcome = tokio::time::timeout(limit, finished).await;
        let outcome = outcome.unwrap_or(Err(RunError::TooSlow(limit)));
        if outcome.is_err() {
            program.stop().await;
        }
        outcome
    }

    fn start_with(
        &self,
        name: &Path,
        arguments: &[String],
        output: fn() -> Stdio,
    ) -> Result<Program, ProgramError> {
        let mut command = Command::new(self.resolve(name)?);
        let guard = Command::from(process::own_program("guard-program"))
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let group = guard
            .id()
            .and_then(|id| Pid::from_raw(id.cast_signed()))
            .ok_or_else(|| io::Error::other("its guard has no id"))?;
        command
            .args(arguments)
            .env_clear()
            .current_dir(&self.0)
            .stdin(Stdio::null())
            .stdout(output())
            .stderr(output())
            .process_group(group.as_raw_pid());
        Ok(Program {
            child: command.spawn()?,
            guard,
            group,
        })
    }
}

async fn read_output(pipe: Option<impl AsyncRead + Unpin>) -> Result<Vec<u8>, RunError> {
    let mut bytes = Vec::new();
    let max_bytes = MAX_OUTPUT_MIB << 20;
    if let Some(pipe) = pipe {
        let read = pipe.take(max_bytes + 1).read_to_end(&mut bytes).await;
        read.map_err(ProgramError::from)?;
    }
    if bytes.len() as u64 > max_bytes {
        return Err(RunError::TooMuchOutput);
    }
    Ok(bytes)
}

/// Resolves links and `..` in `path`, and returns the result if it is a file below `directory`. The
/// answer does not reveal which files exist elsewhere.
pub fn file_below(directory: &Path, path: &Path) -> Option<PathBuf> {
    let directory = directory.canonicalize().ok()?;
    path.canonicalize()
        .ok()
        .filter(|file| file.starts_with(directory) && file.is_file())
}

/// A started program. If the program still runs when this value is dropped or the node is killed,
/// the program's process group is killed.
pub struct Program {
    child: Child,
    /// The process that runs [`guard`]. The process is never waited for, so its id, which is also
    /// the group's id, cannot be reused.
    guard: Child,
    group: Pid,
}

impl Program {
    /// Waits for the program to end.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Sends SIGTERM, and SIGKILL if the program does not end in time.
    pub async fn stop(mut self) {
        self.signal(Signal::TERM);
        let _ended = tokio::time::timeout(GRACE, self.wait()).await;
    }

    /// Signals the process group, unless the program has ended: processes that an ended program
    /// left running on purpose are left alone.
    fn signal(&self, signal: Signal) {
        if self.child.id().is_some() {
            let _already_gone = kill_process_group(self.group, signal);
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        // Kill the guard before its pipe closes, or the guard would kill the group.
        let _already_gone = self.guard.start_kill();
    }
}

/// `quorumsql guard-program`: kills its process group when standard input closes, which happens
/// however the node ends. Otherwise a program would outlive a kill -9 of its node, and run beside
/// the next leader's program.
pub fn guard() -> anyhow::Result<()> {
    tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?
        .block_on(async {
            // SIGTERM to the group is meant for the program.
            let _ignored = tokio::signal::unix::signal(SignalKind::terminate())?;
            io::copy(&mut io::stdin(), &mut io::sink())?;
            Ok(kill_current_process_group(Signal::KILL)?)
        })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn only_executable_files_below_the_directory_are_programs() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for (name, mode) in [
            ("bin/sub/job", 0o755),
            ("bin/text", 0o644),
            ("bin2/job", 0o755),
        ] {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), "").unwrap();
            fs::set_permissions(path(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        symlink("/bin/sh", path("bin/link")).unwrap();
        let programs = Programs(path("bin"));
        for name in [path("bin/sub/job"), "sub/job".into()] {
            assert!(programs.resolve(&name).is_ok(), "{name:?}");
            assert!(Programs(PathBuf::new()).resolve(&name).is_err(), "{name:?}");
        }
        for name in [
            "/bin/sh",
            "bin/link",
            "bin/../bin2/job",
            "bin2/job",
            "bin/sub",
            "bin/text",
            "bin/none",
        ] {
            assert!(programs.resolve(&path(name)).is_err(), "{name}");
        }
    }
}
