//! Reads a PostgreSQL server's configuration, and tries the logins of a rewind and of a copy.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;

use super::files::ServiceFiles;
use super::local::LocalServer;
use super::nodes::Membership;
use super::{Report, SetupArgs, ask_password, words};
use crate::data_directory::AUTO_CONF;
use crate::programs::{self, Programs};
use crate::source::Source;

/// A standby does not start with a lower value than its primary's ("Hot Standby", "Administrator's
/// Overview").
const LIMITS: [&str; 5] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_wal_senders",
    "max_worker_processes",
];
/// The settings that a new server needs in the writer's form, and whose defaults do not do.
const SHARED: [&str; 3] = ["listen_addresses", "ssl", "wal_log_hints"];

pub(super) struct Server {
    bindir: PathBuf,
    /// `None` if the configuration belongs into the data directory, and comes with the copy.
    config: Option<PathBuf>,
    given_dir: Option<PathBuf>,
}

impl Server {
    pub(super) fn new(
        bindir: PathBuf,
        config: Option<PathBuf>,
        given_dir: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        Programs::new(&bindir)?;
        let inner = given_dir.as_ref().map(|dir| dir.join("postgresql.conf"));
        Ok(Self {
            bindir,
            config: config.or(inner.filter(|file| file.is_file())),
            given_dir,
        })
    }

    /// `postgres -C` reads no data, and is the only mode that PostgreSQL allows root.
    fn setting(&self, name: &str) -> anyhow::Result<Option<String>> {
        let Some(config) = &self.config else {
            return Ok(None);
        };
        let mut command = Command::new(self.bindir.join("postgres"));
        command.env_clear().args(["-C", name]);
        // Without `-D`, the configuration would have to name `hba_file` and `ident_file`.
        command.arg("-D").arg(config.with_file_name(""));
        command.arg(format!("--config_file={}", config.display()));
        if let Some(dir) = &self.given_dir {
            command.arg(format!("--data_directory={}", dir.display()));
        }
        let value = programs::run(&mut command)
            .with_context(|| format!("cannot read {}", config.display()))?;
        Ok(Some(value.trim().to_owned()))
    }

    pub(super) fn data_dir(&self) -> anyhow::Result<PathBuf> {
        let configured = self.setting("data_directory")?.map(PathBuf::from);
        // A configuration that names no data directory gives its own, which may be one in `/etc`.
        let config_dir = self.config.as_deref().and_then(Path::parent);
        let is_data = |dir: &PathBuf| Some(&**dir) != config_dir || dir.join("PG_VERSION").exists();
        (configured.filter(is_data))
            .or_else(|| self.given_dir.clone())
            .context("name the server's files with --server-config or --data-dir")
    }

    pub(super) fn port(&self) -> anyhow::Result<Option<u16>> {
        Ok(self.setting("port")?.map(|port| port.parse()).transpose()?)
    }

    /// Checks the executor's logins to the writer, and adds this product's sections to `files`.
    pub(super) fn add(
        &self,
        args: &SetupArgs,
        local: &LocalServer,
        membership: &Membership,
        files: &mut ServiceFiles,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let user = &args.executor_user;
        let password = ask_password(
            args.executor_password_file.as_deref(),
            &format!("the failover user {user}"),
            "--executor-password-file",
        )?;
        let options = args.replication_options.as_deref().unwrap_or_default();
        let writer = &membership.writer;
        let conninfo = Source::new(writer, user, options).conninfo();
        let query = |conninfo: &str, sql: &str| {
            let mut psql = local.as_owner(self.bindir.join("psql"));
            psql.env("PGPASSWORD", &password);
            psql.args(["--no-psqlrc", "--no-password", "-At", "--dbname", conninfo]);
            programs::run(psql.args(["-c", sql])).with_context(|| {
                format!(
                    "this host cannot replicate from {writer} as {user}. See the password, --replication-options, and the lines for pg_hba.conf that ctl setup prints"
                )
            })
        };
        query(&format!("{conninfo} replication=true"), "IDENTIFY_SYSTEM")?;
        let names = [&LIMITS[..], &SHARED].concat().join("', '");
        let mut sql = format!("SELECT name, setting FROM pg_settings WHERE name IN ('{names}')");
        if !local.data_dir.join(AUTO_CONF).exists() {
            // The copy then brings the writer's file along.
            sql += &format!(" AND coalesce(sourcefile, '') NOT LIKE '%/{AUTO_CONF}'");
        }
        let settings = query(&conninfo, &sql)?;
        report
            .checked
            .push(format!("{user} can replicate from {writer} to this host"));
        if self.config.is_none() {
            report.warnings.push(format!(
                "{} has no postgresql.conf, so the copy gets the primary's, with its listen_addresses, port and paths. If those do not fit this host, put its own .conf files there before the rebuild",
                local.data_dir.display()
            ));
        }
        if !membership.is_in_use {
            for (name, writers) in settings.lines().filter_map(|row| row.split_once('|')) {
                let own = self.setting(name)?;
                let warning = own.and_then(|own| compare(name, &own, writers));
                report.warnings.extend(warning);
            }
        }

        files.begin_section("postgresql");
        files.set_path("bindir", &self.bindir);
        files.set("user", user.as_str());
        files.attach("password_file", "executor-password", password);
        if !options.is_empty() {
            files.set("replication_options", options);
        }
        if let Some(command) = &args.rebuild_command {
            files.begin_section("rebuild");
            files.set("command", words(command));
        }
        Ok(())
    }
}

/// The warning about a setting whose `own` value would spoil a copy of the writer.
fn compare(name: &str, own: &str, writers: &str) -> Option<String> {
    let is_lower = matches!(
        (own.parse::<u32>(), writers.parse::<u32>()),
        (Ok(own), Ok(writers)) if own < writers
    );
    let is_only_off_here = own == "off" && writers == "on";
    let effect = match name {
        "listen_addresses" if own == "localhost" && writers != own => {
            "the nodes would not reach it"
        }
        "ssl" if is_only_off_here => "it would refuse TLS",
        "wal_log_hints" if is_only_off_here => "it could not rejoin after a failover",
        _ if LIMITS.contains(&name) && is_lower => "it would not start as a standby",
        _ => return None,
    };
    Some(format!(
        "this server has {name} = {own}, so {effect}. The primary has {writers}; change that before the rebuild"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_that_would_spoil_the_copy_get_a_warning() {
        for (name, own, writers, warns) in [
            ("max_connections", "100", "1000", true),
            ("max_connections", "1000", "200", false),
            ("listen_addresses", "localhost", "*", true),
            ("listen_addresses", "10.0.0.2", "10.0.0.1", false),
            ("ssl", "off", "on", true),
            ("ssl", "on", "off", false),
        ] {
            assert_eq!(compare(name, own, writers).is_some(), warns, "{name} {own}");
        }
    }
}
