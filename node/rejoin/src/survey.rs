//! A dry run of pg_rewind. It proves that the WAL since the last common checkpoint can be read, and
//! fetches the missing segments from the archive into `pg_wal`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use tempfile::NamedTempFile;

use super::data_directory::{DataDirectory, quote_setting};
use super::programs::{Programs, last_lines};
use super::shell;
use super::wal::Lsn;

const CHECKPOINT: &str = "rewinding from last common checkpoint at ";
/// Printed when all WAL has been read. From here on, a dry run would fetch every changed file.
const READY: &str = "pg_rewind: need to copy ";
/// The limit on the messages, most of which are those of `restore_command`.
const MAX_MESSAGE_BYTES: u64 = 64 << 20;

/// Returns the position from which the rewound server will replay; `None` if there is nothing to
/// rewind. `scratch` is a directory for a small file.
pub(super) fn run(
    programs: &Programs,
    data: &DataDirectory,
    conninfo: &str,
    restore_command: Option<&str>,
    scratch: &Path,
) -> anyhow::Result<Option<Lsn>> {
    let mut command = programs.rewind_command(data, conninfo)?;
    command.args(["--dry-run", "--progress"]);
    // pg_rewind knows neither the server's command line nor where its configuration is.
    let mut config = NamedTempFile::new_in(scratch)?;
    if let Some(restore) = restore_command {
        writeln!(config, "restore_command = {}", quote_setting(restore))?;
        command
            .args(["--restore-target-wal", "--config-file"])
            .arg(config.path());
        shell::like_server(&mut command, data);
    }
    let mut child = command
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let pipe = child.stderr.take().context("pg_rewind has no pipe")?;
    let mut messages = String::new();
    let mut is_ready = false;
    for line in BufReader::new(pipe.take(MAX_MESSAGE_BYTES))
        .split(b'\n')
        .map_while(Result::ok)
    {
        let line = String::from_utf8_lossy(&line);
        is_ready = line.contains(READY);
        if is_ready {
            child.kill()?;
            break;
        }
        messages.extend([&line, "\n"]);
    }
    ensure!(
        child.wait()?.success() || is_ready,
        "{}",
        last_lines(messages.as_bytes())
    );
    let redo = || {
        let mut words = messages.split_once(CHECKPOINT)?.1.split_whitespace();
        let checkpoint = words.next()?.parse().ok()?;
        programs.redo_of(data, words.nth(2)?.parse().ok()?, checkpoint)
    };
    Ok(is_ready.then(|| redo().unwrap_or(Lsn::FIRST)))
}
