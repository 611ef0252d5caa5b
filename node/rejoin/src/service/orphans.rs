//! The processes that a crashed PostgreSQL has left running, such as a backend or an
//! `archive_command` that hangs. They work in the data directory, but are neither a server nor an
//! operator.

use std::path::Path;
use std::time::Duration;

use quorumsql_host::own_file;

use super::host::Host;
use crate::programs::wait_until;

/// The time for a command to complete its file.
const GRACE: Duration = Duration::from_secs(5);

const SERVER_NAMES: [&str; 2] = ["postgres", "postmaster"];

/// Whether a process in the data directory has outlived its server.
pub(super) fn is_orphan(pid: i32) -> bool {
    let judge = || {
        let stat = own_file::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
        let field = |index| fields.split_whitespace().nth(index);
        let parent = field(1)?;
        let leader = field(3)?;
        if SERVER_NAMES.contains(&name) {
            // Neither a postmaster nor a server in single-user mode has such a title.
            let title = own_file::read(format!("/proc/{pid}/cmdline")).ok()?;
            let parent = own_file::read_to_string(format!("/proc/{parent}/comm")).ok()?;
            return Some(
                title.starts_with(b"postgres: ") && !SERVER_NAMES.contains(&parent.trim()),
            );
        }
        // PostgreSQL passes `PGSYSCONFDIR` to its commands, and the process that runs one leads its
        // session.
        let has_leader = Path::new(&format!("/proc/{leader}/cwd"))
            .try_exists()
            .ok()?;
        let leader = leader.parse().ok()?;
        if has_leader && (leader == pid || !is_orphan(leader)) {
            return None;
        }
        let variables = own_file::read(format!("/proc/{pid}/environ")).ok()?;
        let mut variables = variables.split(|byte| *byte == 0);
        Some(variables.any(|it| it.starts_with(b"PGSYSCONFDIR=")))
    };
    judge().unwrap_or(false)
}

/// Ends the processes, which could prevent a start, or archive a file while the rewind overwrites it.
pub(super) fn end(host: &Host<'_>) -> anyhow::Result<()> {
    wait_until(GRACE, || host.processes().is_ok_and(|all| all.is_empty()));
    let mut orphans = host.processes()?;
    orphans.retain(|pid| is_orphan(*pid));
    for pid in &orphans {
        tracing::warn!("ending process {pid} of the crashed server");
    }
    host.kill(&orphans);
    host.require_ended(&orphans)
}
