//! The service's steps on MySQL and MariaDB.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder};
use quorumsql_errors::ServerErrorKind;
use quorumsql_topology::rejoin::LocalServer;

use super::activity::Activity;
use super::binlog;
use super::config::{MysqlSettings, read_password};
use super::host::{self, Host};
use super::state::State;
use crate::discarded::Discarded;
use crate::programs;

/// A server that takes longer to answer counts as busy, or as frozen if it does nothing meanwhile.
const ANSWER_TIME: Duration = Duration::from_secs(5);

/// With these options, crash recovery drops the commits that waited for a replica, and no client or
/// source can reach the server. Older releases of MariaDB 10.11 use the semi-sync flag instead of
/// the role.
const RECOVERY_OPTIONS: [&str; 5] = [
    "--init-rpl-role=SLAVE",
    "--rpl-semi-sync-slave-enabled=1",
    "--skip-networking",
    "--skip-slave-start",
    "--event-scheduler=DISABLED",
];

pub(super) async fn observe(
    host: &Host<'_>,
    settings: &MysqlSettings,
    is_mariadb: bool,
) -> anyhow::Result<LocalServer> {
    let processes = host.processes()?;
    if processes.is_empty() {
        // The instance that the database's package makes has never had a binary log.
        ensure!(
            settings.binlog_index.exists(),
            "the server has no binary log index at {}. To do: for a new host, run on a node: quorumsql ctl failover rebuild {}. Otherwise correct `binlog_index`",
            settings.binlog_index.display(),
            host.config.server
        );
        let has_crashed = binlog::is_in_use(host, &settings.binlog_index)?;
        return Ok(LocalServer::Down {
            has_crashed,
            needs_discard: has_crashed && is_mariadb,
            starts_writable: false,
        });
    }
    let options = login(settings)?;
    let before = Activity::of(&processes);
    let (port, commits_wait) = match tokio::time::timeout(ANSWER_TIME, ask(options)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(mysql_async::Error::Server(error)))
            if ServerErrorKind::of_mysql(error.code) == ServerErrorKind::WrongPassword =>
        {
            return Err(error).with_context(|| format!("cannot log in at {}", settings.socket));
        }
        // The questions to a stopped server have filled its socket's queue.
        Ok(Err(_)) if before.is_stopped => return Ok(LocalServer::Frozen),
        Err(_) if Activity::of(&host.processes()?).is_idle_since(&before) => {
            return Ok(LocalServer::Frozen);
        }
        Ok(Err(_)) | Err(_) => return Ok(LocalServer::Busy),
    };
    let server = &host.config.server;
    ensure!(
        port == Some(server.port),
        "`server` is {server}, but the server at {} has another port",
        settings.socket
    );
    Ok(if commits_wait {
        LocalServer::Primary
    } else {
        LocalServer::Attachable
    })
}

fn login(settings: &MysqlSettings) -> anyhow::Result<OptsBuilder> {
    let password = settings.password_file.as_deref().map(read_password);
    Ok(OptsBuilder::default()
        .socket(Some(&settings.socket))
        .user(Some(&settings.user))
        .pass(password.transpose()?))
}

/// Whether the server has logged a transaction since its start, and waits for no replica.
pub(super) async fn has_committed_alone(settings: &MysqlSettings) -> anyhow::Result<bool> {
    let sql = "SHOW GLOBAL STATUS WHERE variable_name IN ('Binlog_cache_use', 'Binlog_stmt_cache_use', \
        'Rpl_semi_sync_master_status', 'Rpl_semi_sync_source_status')";
    let ask = async {
        let mut connection = Conn::new(login(settings)?).await?;
        let rows: Vec<(String, String)> = connection.query(sql).await?;
        connection.disconnect().await?;
        anyhow::Ok(rows)
    };
    let rows = tokio::time::timeout(ANSWER_TIME, ask).await??;
    let has_logged = rows
        .iter()
        .any(|(name, count)| name.starts_with("Binlog") && count != "0");
    Ok(has_logged && rows.iter().all(|(_, value)| value != "ON"))
}

/// The server's port, and whether commits wait for a replica.
async fn ask(options: OptsBuilder) -> mysql_async::Result<(Option<u16>, bool)> {
    let mut connection = Conn::new(options).await?;
    let port = connection.query_first("SELECT @@port").await?;
    let sql = "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_%_wait_sessions'";
    let counts: Vec<(String, String)> = connection.query(sql).await?;
    connection.disconnect().await?;
    Ok((port, counts.iter().any(|(_, count)| count != "0")))
}

pub(super) fn kill(host: &Host<'_>) -> anyhow::Result<()> {
    let processes = host.processes()?;
    host::run_command(&host.config.stop)?;
    host.require_ended(&processes)
}

/// Starts a crashed MariaDB once, only for the recovery. The server's own unit then needs no
/// option, so no option can be left behind for a later start. Returns a description of the
/// discarded log.
pub(super) fn recover(
    host: &Host<'_>,
    settings: &MysqlSettings,
    state: &State,
) -> anyhow::Result<String> {
    let (program, options) = (settings.mariadbd.split_first()).context("`mariadbd` is empty")?;
    let work = state.owners_directory("work", host)?;
    let script = state.path("end.sql");
    fs::write(&script, "SHUTDOWN;\n")?;
    fs::set_permissions(&script, Permissions::from_mode(0o644))?;
    let mut command = host.as_owner(program);
    command.args(options).args(RECOVERY_OPTIONS);
    for (option, path) in [
        ("--datadir", &host.config.data_dir),
        ("--init-file", &script),
        ("--socket", &work.join("socket")),
        ("--pid-file", &work.join("pid")),
    ] {
        command.arg(option).arg(path);
    }

    let discarded = Discarded::new(state.path("discarded"), host.config.keep_mib);
    let copies = binlog::Copies::new(host, &settings.binlog_index, &discarded);
    copies.make().context("cannot copy the binary log")?;
    let recovered = programs::run(&mut command);
    let outcome = copies.trim().context("cannot keep the binary log")?;
    recovered.context("MariaDB's crash recovery has failed; see its error log")?;
    ensure!(
        !binlog::is_in_use(host, &settings.binlog_index)?,
        "`mariadbd` has not recovered {}: give it the server's options",
        settings.binlog_index.display()
    );
    Ok(outcome)
}
