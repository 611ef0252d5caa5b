//! Runs `archive_command` and `restore_command` as the server would.

use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::Duration;
use std::{env, io, thread};

use anyhow::{bail, ensure};
use rustix::process::{Pid, Signal, kill_process_group};

use super::data_directory::DataDirectory;
use super::programs::{last_lines, wait_until};

/// The time limit for one file.
const COMMAND_TIME: Duration = Duration::from_secs(60);
/// The wait for the messages of a failed command, whose daemon may keep the pipe open.
const MESSAGE_TIME: Duration = Duration::from_secs(1);
const MAX_MESSAGE_BYTES: u64 = 4 << 10;

/// Runs `template` for the WAL file `name` at `path`. No error quotes the command, which may hold a
/// secret.
pub(super) fn run(
    template: &str,
    data: &DataDirectory,
    name: &Path,
    path: &Path,
) -> anyhow::Result<()> {
    let path = path.strip_prefix(data.path()).unwrap_or(path);
    let script = expand(template, &name.to_string_lossy(), &path.to_string_lossy())?;
    let mask = !data.path().metadata()?.mode() & 0o077;
    let (mut reader, writer) = io::pipe()?;
    let mut child = like_server(&mut Command::new("/bin/sh"), data)
        .args(["-c", &format!("umask {mask:03o}\n{script}")])
        .env_remove("PGPASSWORD")
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .process_group(0)
        .spawn()?;
    let (sender, messages) = sync_channel(1);
    thread::spawn(move || {
        let mut first = Vec::new();
        (&mut reader)
            .take(MAX_MESSAGE_BYTES)
            .read_to_end(&mut first)?;
        let _unwanted = sender.send(first);
        io::copy(&mut reader, &mut io::sink())
    });
    if !wait_until(COMMAND_TIME, || !matches!(child.try_wait(), Ok(None))) {
        kill_process_group(Pid::from_child(&child), Signal::KILL)?;
        bail!(io::Error::from(io::ErrorKind::TimedOut));
    }
    let status = child.wait()?;
    let messages = || last_lines(&messages.recv_timeout(MESSAGE_TIME).unwrap_or_default());
    ensure!(status.success(), "{status} {}", messages());
    Ok(())
}

/// Whether [`run`] has ended a command at the time limit.
pub(super) fn is_timeout(error: &anyhow::Error) -> bool {
    error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::TimedOut)
}

/// Gives `command` the directory and the variables that the server's commands rely on.
pub(super) fn like_server<'a>(command: &'a mut Command, data: &DataDirectory) -> &'a mut Command {
    command.current_dir(data.path()).env("PGDATA", data.path());
    command.envs(env::home_dir().map(|home| ("HOME", home)))
}

fn expand(template: &str, name: &str, path: &str) -> anyhow::Result<String> {
    // The template may or may not quote its placeholders, so no quoting is right for both.
    let is_plain = |it: char| it.is_alphanumeric() || "/._-+@:,".contains(it);
    ensure!(
        path.chars().chain(name.chars()).all(is_plain),
        "a shell would misread the path {path}"
    );
    let oldest = "0".repeat(24);
    let fill = |part: &str| {
        part.replace("%f", name)
            .replace("%r", &oldest)
            .replace("%p", path)
    };
    Ok(template.split("%%").map(fill).collect::<Vec<_>>().join("%"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_filled_with_plain_words_only() {
        let script = expand("cp '%p' /a/%f.%%f%%%f", "0A", "pg_wal/0A").unwrap();
        assert_eq!(script, "cp 'pg_wal/0A' /a/0A.%f%0A");
        assert!(expand("cp %p /a", "0A", "/my files/0A").is_err());
    }
}
