//! Copies a MySQL server with the clone plugin.
//!
//! A clone first drops the recipient's data ("Cloning Remote Data" in the manual), so the old
//! instance cannot be the recipient. A [`Scratch`] instance is, twice:
//!
//! 1. [`try_out`], while the server still has its data: the plugin makes its checks, and copies
//!    nothing.
//! 2. [`run`], in the server's emptied directories.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder};
use quorumsql_errors::ServerErrorKind;
use quorumsql_host::process::control_runtime;
use quorumsql_wire::sql::quote;

use super::donor::Donor;
use super::mysql::Server;
use super::scratch::{Placement, Scratch};
use crate::files;

/// The time limit of the plugin's checks, which may wait for DDL on the donor.
const TRIAL_TIME: Duration = Duration::from_secs(300);
/// The free space from which a trial uses the disk of the running server. The instance takes about
/// 130 MiB with the default page size.
const TRIAL_ROOM: u64 = 512 << 20;

/// Ends a trial. The recipient first compares the donor's release, platform, plugins, character sets
/// and page size with its own. It then demands a `max_allowed_packet` of 2 MiB, and only then asks
/// for data (`Client::set_locators` in `plugin/clone/src/clone_client.cc`).
const TOO_SMALL_PACKETS: &str = "--max-allowed-packet=1M";

/// Checks that this host can clone `donor`. Touches none of the server's files.
pub(super) fn try_out(server: &Server<'_>, donor: &Donor<'_>) -> anyhow::Result<()> {
    let data = server.job.plan.data()?;
    let disk = rustix::fs::statvfs(&data.path)?;
    let outcome = if disk.f_bavail.saturating_mul(disk.f_frsize) >= TRIAL_ROOM {
        let private = data.staging();
        with_directory(&private, || try_out_in(&private, server, donor))
    } else {
        // With `DISCARD`, a rebuild must work on a full disk.
        let parent = tempfile::tempdir()?;
        let private = parent.path().join("trial");
        with_directory(&private, || try_out_in(&private, server, donor))
    };
    outcome.with_context(|| format!("cannot clone {}", donor.address))
}

fn try_out_in(private: &Path, server: &Server<'_>, donor: &Donor<'_>) -> anyhow::Result<()> {
    let scratch = Scratch::new(server.program, &server.options, Placement::Private, private);
    scratch.initialize()?;
    let arguments = [&donor.character_sets[..], &[TOO_SMALL_PACKETS.into()]].concat();
    let _process = scratch.start(&arguments)?;
    let trial = clone_until(
        ServerErrorKind::ClonePacketTooSmall,
        &scratch,
        private,
        donor,
    );
    control_runtime()?.block_on(async { tokio::time::timeout(TRIAL_TIME, trial).await? })
}

/// Fills the server's empty directories with a clone of `donor`.
pub(super) fn run(server: &Server<'_>, donor: &Donor<'_>) -> anyhow::Result<()> {
    let private = server.job.plan.data()?.staging();
    let placement = Placement::Server(&server.job.data_dir);
    let scratch = Scratch::new(server.program, &server.options, placement, &private);
    let outcome = with_directory(&private, || {
        scratch.initialize()?;
        // Only an empty directory can be initialised, but the clone needs the server's keyring.
        server.restore_own_files()?;
        let mut process = scratch.start(&donor.character_sets)?;
        // A complete clone shuts the recipient down. The server's next start puts the files in place.
        let clone = clone_until(ServerErrorKind::RestartFailed, &scratch, &private, donor);
        control_runtime()?.block_on(clone)?;
        ensure!(
            process.await_end(),
            "the scratch instance does not shut down"
        );
        Ok(())
    });
    outcome.with_context(|| format!("the clone of {} has failed", donor.address))
}

/// Runs `work` while a new private directory exists at `path`.
fn with_directory(path: &Path, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
    // A step that was killed may have left the directory.
    files::remove(path)?;
    files::create_private(path).with_context(|| format!("cannot create {}", path.display()))?;
    let outcome = work();
    outcome.and(files::remove(path))
}

/// Runs `CLONE INSTANCE` on the scratch instance. A trial and a complete clone both end with an
/// error, whose code is `expected`.
async fn clone_until(
    expected: ServerErrorKind,
    scratch: &Scratch<'_>,
    private: &Path,
    donor: &Donor<'_>,
) -> anyhow::Result<()> {
    let mut connection = prepare(scratch, private, donor).await.map_err(|error| {
        anyhow!(
            "cannot set the scratch instance up: {}. {}",
            error.root_cause(),
            scratch.errors()
        )
    })?;
    let statement = format!(
        "CLONE INSTANCE FROM {}@{}:{} IDENTIFIED BY {} REQUIRE SSL",
        quote::string(&donor.account.user),
        quote::string(&donor.address.host),
        donor.address.port,
        quote::string(&donor.account.password),
    );
    match connection.query_drop(statement).await {
        Err(mysql_async::Error::Server(error)) => judge_error(expected, error.code, &error.message),
        other => Ok(other?),
    }
}

/// Accepts the error `expected`, and adds the remedy to any other error of the plugin.
fn judge_error(expected: ServerErrorKind, code: u16, message: &str) -> anyhow::Result<()> {
    let message = message.trim_end_matches('.');
    match ServerErrorKind::of_mysql(code) {
        kind if kind == expected => Ok(()),
        // `are_versions_clone_compatible` in MySQL's source has the rule.
        ServerErrorKind::CloneVersionMismatch => bail!(
            "{message}. A clone needs the same release series, and before 8.0.37 the same point release. To do: install the primary's release on this host, or give [rebuild] a `command`"
        ),
        ServerErrorKind::ClonePluginMismatch => {
            bail!("{message}. To do: install that plugin's file on this host")
        }
        _ => bail!("{message} (error {code})"),
    }
}

/// Logs in to the scratch instance, and lets the instance accept `donor`.
async fn prepare(scratch: &Scratch<'_>, private: &Path, donor: &Donor<'_>) -> anyhow::Result<Conn> {
    let mut statements = vec![
        // `quote::string` leaves backslashes as they are.
        "SET sql_mode = 'NO_BACKSLASH_ESCAPES'".to_owned(),
        // A reboot may start this instance as the server, with a port.
        "ALTER USER CURRENT_USER() ACCOUNT LOCK".to_owned(),
        format!(
            "SET GLOBAL clone_valid_donor_list = {}",
            quote::string(&donor.address.to_string())
        ),
    ];
    if let Some(ca) = &donor.account.ca {
        // AppArmor does not admit the service's configuration directory either.
        let copy = private.join("ca.pem");
        fs::copy(ca, &copy).with_context(|| format!("cannot copy {}", ca.display()))?;
        let copy = quote::string(&copy.to_string_lossy());
        statements.push(format!("SET GLOBAL clone_ssl_ca = {copy}"));
    }
    let login = OptsBuilder::default()
        .socket(scratch.socket().to_str())
        .user(Some("root"));
    let mut connection = Conn::new(login).await?;
    for statement in statements {
        connection.query_drop(statement).await?;
    }
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_point_release_fails_the_trial_with_its_remedy() {
        let trial =
            |code, message| judge_error(ServerErrorKind::ClonePacketTooSmall, code, message);
        let message =
            "Clone Donor MySQL version: 8.0.33 is different from Recipient MySQL version 8.0.32.";
        let refusal = trial(3864, message).unwrap_err().to_string();
        assert!(
            refusal.starts_with(&format!("{message} A clone needs")),
            "{refusal}"
        );
        assert!(
            refusal.contains("To do: install the primary's release"),
            "{refusal}"
        );
        assert!(
            trial(
                3957,
                "Clone needs max_allowed_packet value to be 2097152 or more"
            )
            .is_ok()
        );
    }
}
