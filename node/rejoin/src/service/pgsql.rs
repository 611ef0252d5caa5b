//! The service's steps on PostgreSQL.

use std::fs;
use std::io::{ErrorKind, Read as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_topology::promotion::password_file::NAME;
use quorumsql_topology::rejoin::LocalServer;
use rustix::process::{Pid, Signal, kill_process};

use super::cluster::Cluster;
use super::config::{PgsqlSettings, read_password};
use super::host::{self, Host};
use super::state::State;
use super::{lost_and_found, orphans};
use crate::{archive, data_directory, password_file, programs};

/// The time for the server's own archiver, which a stop could interrupt in the middle of a file.
const ARCHIVER_TIME: Duration = Duration::from_secs(5);
/// The time after which a server that ignores an immediate shutdown counts as frozen. A working
/// postmaster kills its children after 5 s (`SIGKILL_CHILDREN_AFTER_SECS` in `postmaster.c`).
const QUIT_TIME: Duration = Duration::from_secs(7);
/// The offset of `ControlFileData.state` (pg_control.h, the same since PostgreSQL 8).
const STATE_OFFSET: u64 = 16;
/// `DB_SHUTDOWNED` and `DB_SHUTDOWNED_IN_RECOVERY`.
const SHUT_DOWN: [u32; 2] = [1, 2];
/// `postmaster.pid` has eight lines, two of which are paths.
const MAX_PID_FILE_BYTES: u64 = 8 << 10;

/// The first and the last line of `postmaster.pid`.
struct Postmaster {
    pid: i32,
    is_ready: bool,
}

pub(super) fn observe(host: &Host<'_>, has_begun: bool) -> anyhow::Result<LocalServer> {
    let data = &host.config.data_dir;
    if data_directory::is_restored(data) {
        return Ok(LocalServer::Restored);
    }
    // During a rewind, `standby.signal` is a named pipe.
    let signal = fs::metadata(data.join("standby.signal")).ok();
    let is_standby = signal.as_ref().is_some_and(fs::Metadata::is_file);
    let processes = host.processes()?;
    if processes.iter().all(|pid| orphans::is_orphan(*pid)) {
        if signal.is_some() && !is_standby {
            return Ok(LocalServer::Rewinding);
        }
        let mut state = [0; 4];
        let control = host.open(&data.join("global/pg_control"))?;
        control.read_exact_at(&mut state, STATE_OFFSET)?;
        // A new copy of another server has not run yet.
        let has_run = !data.join("backup_label").exists();
        return Ok(LocalServer::Down {
            has_crashed: has_run && !SHUT_DOWN.contains(&u32::from_ne_bytes(state)),
            needs_discard: !is_standby,
            starts_writable: !is_standby,
        });
    }
    Ok(match postmaster(host, &processes)? {
        Some(_) if is_standby => LocalServer::Attachable,
        // A shutdown that the service did not begin is an operator's shutdown, and is left alone.
        Some(postmaster) if postmaster.is_ready || has_begun => LocalServer::Primary,
        _ => LocalServer::Busy,
    })
}

/// Reads `postmaster.pid`; `None` if the postmaster is not among `processes`.
fn postmaster(host: &Host<'_>, processes: &[i32]) -> anyhow::Result<Option<Postmaster>> {
    let file = match host.open(&host.config.data_dir.join("postmaster.pid")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut bytes = Vec::new();
    file.take(MAX_PID_FILE_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let pid = text.lines().next().and_then(|line| line.parse().ok());
    let pid = pid.filter(|pid| processes.contains(pid));
    Ok(pid.map(|pid| Postmaster {
        pid,
        is_ready: text.trim_end().ends_with("\nready"),
    }))
}

/// Stops the server without a checkpoint, which would remove WAL that the rewind reads.
pub(super) fn stop(host: &Host<'_>) -> anyhow::Result<()> {
    let processes = host.processes()?;
    // pg_rewind accepts a standby only after an orderly shutdown.
    let is_standby = host.config.data_dir.join("standby.signal").exists();
    let postmaster = postmaster(host, &processes)?.filter(|_| !is_standby);
    let told = std::thread::scope(|scope| {
        if let Some(pid) = postmaster.and_then(|postmaster| Pid::from_raw(postmaster.pid)) {
            let _has_ended_meanwhile = kill_process(pid, Signal::QUIT);
            // The command below would wait for a frozen server.
            scope.spawn(|| {
                if !host.end_within(&processes, QUIT_TIME) {
                    tracing::warn!("killing the frozen server, which ignores its shutdown");
                    host.kill(&processes);
                }
            });
        }
        // The command keeps a service manager from restarting the server, and may find it gone already.
        host::run_command(&host.config.stop)
    });
    host.require_ended(&processes)
        .or_else(|error| told.and(Err(error)))
}

/// Puts the failover user's password where the server's WAL receiver finds it.
pub(super) fn provide_password_file(
    host: &Host<'_>,
    settings: &PgsqlSettings,
) -> anyhow::Result<()> {
    let Some(file) = &settings.password_file else {
        return Ok(());
    };
    let password = read_password(file)?;
    let known_at = fs::metadata(file)?.modified().ok();
    if password_file::provide(&host.open_data_dir()?, &settings.user, &password, known_at)? {
        tracing::info!("wrote the password file {NAME} in the data directory");
    }
    Ok(())
}

/// Makes the checks of `quorumsql rejoin` while the server still runs, and lets its archiver finish.
pub(super) fn check(
    host: &Host<'_>,
    settings: &PgsqlSettings,
    state: &State,
    cluster: &Cluster<'_>,
) -> anyhow::Result<()> {
    let mut command = rejoin_command(host, settings, state, cluster)?;
    programs::run(command.arg("--check-only")).context("the server is not stopped")?;
    let pg_wal = host.config.data_dir.join("pg_wal");
    programs::wait_until(ARCHIVER_TIME, || {
        archive::ready_in(&pg_wal).unwrap_or_default().is_empty()
    });
    Ok(())
}

/// Runs `quorumsql rejoin`, and returns its description of the discarded WAL.
pub(super) fn rewind(
    host: &Host<'_>,
    settings: &PgsqlSettings,
    state: &State,
    cluster: &Cluster<'_>,
) -> anyhow::Result<String> {
    let mut command = rejoin_command(host, settings, state, cluster)?;
    orphans::end(host)?;
    lost_and_found::move_files(host, state)?;
    let printed = programs::run(&mut command).context("quorumsql rejoin has failed")?;
    Ok(printed.lines().next().unwrap_or_default().to_owned())
}

/// The command for `quorumsql rejoin`. A separate process runs as the owner, who must own
/// PostgreSQL's files.
pub(super) fn local_command(
    host: &Host<'_>,
    settings: &PgsqlSettings,
    state: &State,
) -> anyhow::Result<Command> {
    let mut command = host.as_owner("/proc/self/exe");
    command.arg0("quorumsql").arg("rejoin");
    for (option, path) in [
        ("--pgdata", &host.config.data_dir),
        ("--bindir", &settings.bindir),
        ("--save-in", &state.owners_directory("work", host)?),
        ("--keep-in", &state.owners_directory("discarded", host)?),
    ] {
        command.arg(option).arg(path);
    }
    Ok(command)
}

/// Like [`local_command`], with the cluster's writer as the source.
fn rejoin_command(
    host: &Host<'_>,
    settings: &PgsqlSettings,
    state: &State,
    cluster: &Cluster<'_>,
) -> anyhow::Result<Command> {
    let mut command = local_command(host, settings, state)?;
    command.args([
        format!("--source={}", cluster.writer()),
        format!("--user={}", settings.user),
        format!("--replication-options={}", settings.replication_options),
        format!("--keep-mib={}", host.config.keep_mib),
    ]);
    if let Some(timelines) = cluster.lossless_timelines() {
        command.arg(format!("--source-timeline={}", timelines.end()));
    }
    if let Some(file) = &settings.password_file {
        command.env("PGPASSWORD", read_password(file)?);
    }
    Ok(command)
}
