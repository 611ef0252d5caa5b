//! Clones a MySQL server into a freshly initialised instance, which has no port. A clone first drops
//! the recipient's data, so the old instance cannot be the recipient.

use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, SslOpts};
use quorumsql_config::ServerAddress;
use quorumsql_host::process::control_runtime;
use quorumsql_wire::sql::quote;

use super::CloneAccount;
use super::mysql::Server;
use crate::files;
use crate::programs::{self, wait_until};

/// The time limit of the donor's answers, and of the recipient's start and shutdown.
const PATIENCE: Duration = Duration::from_secs(300);
/// The size of a new instance without its redo log.
const INSTANCE_BYTES: u64 = 100 << 20;
/// ER_RESTART_SERVER_FAILED: the clone is complete, and the recipient shuts down for lack of a
/// supervisor. The server's next start puts the files in place.
const NO_SUPERVISOR: u16 = 3707;

/// The beginnings of the server's options that the recipient must not have.
const OMITTED: [&str; 15] = [
    "admin_",
    "daemonize",
    "general_log",
    "init_",
    "innodb_force_recovery",
    "log_bin",
    "log_error",
    "log_replica_updates",
    "log_slave_updates",
    "read_only",
    "relay_log",
    "rpl_",
    "slow_query_log",
    "super_read_only",
    "user",
];
const PRIVATE: [&str; 5] = [
    "--skip-networking",
    "--loose-mysqlx=OFF",
    "--skip-log-bin",
    "--persisted-globals-load=OFF",
    "--event-scheduler=OFF",
];

/// The global privileges of the account, which needs all three.
const GRANTS: &str = "SELECT count(*) FROM information_schema.user_privileges \
    WHERE replace(grantee, '''', '') = current_user() AND privilege_type IN ('BACKUP_ADMIN', 'PROCESS', 'SELECT')";
const PLUGIN: &str = "SELECT 1 FROM information_schema.plugins WHERE plugin_name = 'clone' AND plugin_status = 'ACTIVE'";
/// A table that a clone would leave empty.
const OTHER_ENGINE: &str = "SELECT concat(table_schema, '.', table_name) FROM information_schema.tables \
    WHERE engine NOT IN ('InnoDB', 'MEMORY', 'BLACKHOLE', 'FEDERATED', 'PERFORMANCE_SCHEMA') AND table_schema <> 'mysql' LIMIT 1";
const SIZE: &str = "SELECT CAST(sum(file_size) /*!80030 + @@innodb_redo_log_capacity */ AS UNSIGNED) FROM information_schema.innodb_tablespaces";

/// Checks that a clone of `donor` is possible and complete, and returns the room that it needs.
pub(super) fn check_donor(donor: &ServerAddress, account: &CloneAccount) -> anyhow::Result<u64> {
    let tls = match &account.ca {
        Some(ca) => SslOpts::default().with_root_certs(vec![ca.clone().into()]),
        None => SslOpts::default().with_danger_accept_invalid_certs(true),
    };
    let options = OptsBuilder::default()
        .ip_or_hostname(&*donor.host)
        .tcp_port(donor.port)
        .prefer_socket(false)
        .user(Some(&account.user))
        .pass(Some(&account.password))
        .ssl_opts(tls);
    let check = async {
        let mut connection = Conn::new(options).await?;
        let grants: Option<u8> = connection.query_first(GRANTS).await?;
        ensure!(
            grants == Some(3),
            "grant BACKUP_ADMIN, PROCESS and SELECT ON *.* to {}",
            account.user
        );
        let plugin: Option<u8> = connection.query_first(PLUGIN).await?;
        ensure!(
            plugin.is_some(),
            "run there: INSTALL PLUGIN clone SONAME 'mysql_clone.so'"
        );
        if let Some(table) = connection.query_first::<String, _>(OTHER_ENGINE).await? {
            bail!(
                "a clone would leave {table} empty: convert it to InnoDB, or give [rebuild] a `command`"
            );
        }
        let size: Option<u64> = connection.query_first(SIZE).await?;
        connection.disconnect().await?;
        anyhow::Ok(size.unwrap_or(0) + INSTANCE_BYTES)
    };
    let checked =
        control_runtime()?.block_on(async { tokio::time::timeout(PATIENCE, check).await });
    checked
        .unwrap_or_else(|late| Err(late.into()))
        .with_context(|| format!("cannot clone {donor}"))
}

/// The server's program with its options. They are all `loose`, because a new instance lacks the
/// plugins that know some of them.
fn recipient(server: &Server<'_>) -> Command {
    let mut command = Command::new(server.program);
    command
        .arg("--no-defaults")
        .stdin(Stdio::null())
        .stdout(Stdio::null());
    for (name, value) in &server.options {
        if !OMITTED.iter().any(|it| name.starts_with(it)) {
            let value = value.as_ref().map(|value| format!("={value}"));
            command.arg(format!(
                "--loose-{}{}",
                name.replace('_', "-"),
                value.unwrap_or_default()
            ));
        }
    }
    command
        .args(PRIVATE)
        .arg("--datadir")
        .arg(&server.job.data_dir);
    command.arg("--pid-file").arg(server.job.work.join("pid"));
    command
}

pub(super) fn initialize(server: &Server<'_>) -> anyhow::Result<()> {
    programs::run(recipient(server).arg("--initialize-insecure"))
        .map(drop)
        .context("cannot initialise an instance")
}

/// Starts the new instance, and clones the source into it. After an error, the end of the step
/// kills the instance.
pub(super) fn run(server: &Server<'_>, account: &CloneAccount) -> anyhow::Result<()> {
    let (donor, socket) = (server.job.source()?, server.job.work.join("socket"));
    files::remove(&socket.with_extension("lock"))?;
    let mut command = recipient(server);
    if !server
        .options
        .iter()
        .any(|(_, value)| value.as_ref().is_some_and(|it| it.contains("mysql_clone")))
    {
        command.arg("--plugin-load-add=mysql_clone.so");
    }
    let mut child = command.arg("--socket").arg(&socket).spawn()?;
    let mut has_ended = || !matches!(child.try_wait(), Ok(None));
    wait_until(PATIENCE, || {
        has_ended() || UnixStream::connect(&socket).is_ok()
    });
    let options = OptsBuilder::default()
        .socket(socket.to_str())
        .user(Some("root"));
    control_runtime()?
        .block_on(fetch(options, &donor, account))
        .with_context(|| format!("the clone of {donor} has failed"))?;
    ensure!(
        wait_until(PATIENCE, has_ended),
        "the clone's recipient does not shut down"
    );
    Ok(())
}

async fn fetch(
    recipient: OptsBuilder,
    donor: &ServerAddress,
    account: &CloneAccount,
) -> anyhow::Result<()> {
    let mut connection = Conn::new(recipient)
        .await
        .context("the new instance does not start; see the service's log")?;
    let mut statements = vec![
        "SET sql_mode = 'NO_BACKSLASH_ESCAPES'".to_owned(),
        // A reboot may start this instance as the server.
        "ALTER USER CURRENT_USER() ACCOUNT LOCK".to_owned(),
        format!(
            "SET GLOBAL clone_valid_donor_list = {}",
            quote::string(&donor.to_string())
        ),
    ];
    statements.extend(account.ca.as_ref().map(|ca| {
        format!(
            "SET GLOBAL clone_ssl_ca = {}",
            quote::string(&ca.to_string_lossy())
        )
    }));
    for sql in statements {
        connection.query_drop(sql).await?;
    }
    let [user, host, password] =
        [&*account.user, &*donor.host, &*account.password].map(quote::string);
    let sql = format!(
        "CLONE INSTANCE FROM {user}@{host}:{} IDENTIFIED BY {password} REQUIRE SSL",
        donor.port
    );
    match connection.query_drop(sql).await {
        Err(mysql_async::Error::Server(error)) if error.code == NO_SUPERVISOR => Ok(()),
        other => Ok(other?),
    }
}
