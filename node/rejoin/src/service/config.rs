//! The agent's configuration file. The comments of the sections and their keys are the text of
//! `docs/reference/node-file.md`.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use quorumsql_config::ServerAddress;
use quorumsql_host::{own_file, toml_file, user_file};
use quorumsql_topology::rejoin::AGENT_ACCOUNT;
use serde::Deserialize;

use crate::{discarded, source};

/// The default parent of the state directories, one for each configuration file.
const STATE_ROOT: &str = "/var/lib/quorumsql-rejoin";
/// The permission bits that let the group and others write.
const WRITABLE_BY_OTHERS: u32 = 0o022;

pub(super) struct Config {
    /// The server's address, as `*_servers` spells it.
    pub(super) server: ServerAddress,
    pub(super) data_dir: PathBuf,
    pub(super) state_dir: PathBuf,
    pub(super) keep_mib: u32,
    pub(super) stop: Vec<String>,
    pub(super) start: Vec<String>,
    /// Keeps systemd from restarting a killed server during a rebuild.
    pub(super) stop_unit: Option<Vec<String>>,
    pub(super) rebuild: RebuildSettings,
    pub(super) cluster: ClusterSettings,
    pub(super) product: Product,
}

pub(super) enum Product {
    Postgres(PgsqlSettings),
    MariaDb(MysqlSettings),
    Mysql(MysqlSettings),
}

/// Keys outside a section
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    /// This server's `host:port`, as in `*_servers`. The name must resolve to this host.
    server: String,
    /// The server's data directory. The agent runs the server's programs as its owner, with that
    /// user's supplementary groups.
    data_dir: PathBuf,
    /// The agent's own directory, by default `/var/lib/quorumsql-rejoin/UNIT`. The server's user
    /// must be able to enter it.
    state_dir: Option<PathBuf>,
    /// The most MiB of discarded transactions that are kept, by default 1024.
    keep_mib: Option<u32>,
    /// A command that replaces `systemctl`, as a list of words. It runs as root, so `pg_ctl` needs
    /// `runuser -u postgres --` before it. On PostgreSQL, use a fast shutdown. **On MySQL and
    /// MariaDB, it must be a `kill -9`.**
    stop: Option<Vec<String>>,
    /// The corresponding command that starts the server.
    start: Option<Vec<String>>,
    cluster: ClusterSettings,
    postgresql: Option<PgsqlSettings>,
    mariadb: Option<MysqlSettings>,
    mysql: Option<MysqlSettings>,
    #[serde(default)]
    rebuild: RebuildSettings,
}

/// `[cluster]` of the agent
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterSettings {
    /// The nodes' health ports, or their gRPC ports.
    pub(super) nodes: Vec<String>,
    /// A copy of a node's `tls/client-ca.pem`.
    pub(super) ca: Option<PathBuf>,
    /// The account `rejoin` of `admin-stats_credentials`. With another stats account, the agent
    /// cannot rebuild its server.
    pub(super) user: String,
    /// The file with that account's password.
    pub(super) password_file: PathBuf,
}

/// `[postgresql]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PgsqlSettings {
    /// The directory of the server's programs.
    pub(super) bindir: PathBuf,
    /// The failover user.
    pub(super) user: String,
    /// The file with its password, which the agent also puts into `quorumsql.pgpass` in the data
    /// directory. Without this key, the owner's `~/.pgpass` or a `passfile` among the options applies.
    pub(super) password_file: Option<PathBuf>,
    /// The value of `failover_domains.replication_options`.
    #[serde(default)]
    pub(super) replication_options: String,
}

/// `[mariadb]` or `[mysql]`
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MysqlSettings {
    /// The value of `@@log_bin_index`.
    pub(super) binlog_index: PathBuf,
    /// The server's socket, by default `/run/mysqld/mysqld.sock`.
    #[serde(default = "default_socket")]
    pub(super) socket: String,
    /// A local account, which needs no privilege; by default `root`.
    #[serde(default = "default_user")]
    pub(super) user: String,
    /// The file with that account's password.
    pub(super) password_file: Option<PathBuf>,
    /// MariaDB's program, with any options that are in no option file; by default
    /// `["/usr/sbin/mariadbd"]`.
    #[serde(default = "default_program")]
    pub(super) mariadbd: Vec<String>,
    /// The same for MySQL; by default `["/usr/sbin/mysqld"]`.
    #[serde(default = "default_mysqld")]
    pub(super) mysqld: Vec<String>,
}

/// `[rebuild]`
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RebuildSettings {
    /// A command that replaces `pg_basebackup` or MySQL's clone, as a list of words. MariaDB needs
    /// one.
    pub(super) command: Option<Vec<String>>,
    /// MySQL: the account on the primary for the clone.
    pub(super) user: Option<String>,
    /// The file with that account's password.
    pub(super) password_file: Option<PathBuf>,
    /// MySQL: the CA of the primary's certificate. Without this key, the certificate is not
    /// verified.
    pub(super) ca: Option<PathBuf>,
    /// The most automatic rebuilds in 24 hours, by default 0.
    pub(super) automatic_per_day: u8,
}

fn default_mysqld() -> Vec<String> {
    vec!["/usr/sbin/mysqld".into()]
}

pub(super) fn default_socket() -> String {
    "/run/mysqld/mysqld.sock".into()
}

fn default_user() -> String {
    "root".into()
}

fn default_program() -> Vec<String> {
    vec!["/usr/sbin/mariadbd".into()]
}

impl Config {
    pub(super) fn load(path: &Path, unit: Option<&str>) -> anyhow::Result<Self> {
        let load = || {
            let file = own_file::open(path)?;
            let metadata = file.metadata()?;
            let user = rustix::process::geteuid().as_raw();
            ensure!(
                [0, user].contains(&metadata.uid()) && metadata.mode() & WRITABLE_BY_OTHERS == 0,
                "the file names commands, so only root or the agent's user may be able to write it"
            );
            let text = user_file::read_from(file, toml_file::MAX_BYTES)?;
            Self::parse(&text, path, unit)
        };
        load().with_context(|| path.display().to_string())
    }

    pub(super) fn parse(text: &str, path: &Path, unit: Option<&str>) -> anyhow::Result<Self> {
        // The parser's full message would quote the line, which may hold a password.
        let file: ConfigFile = toml::from_str(text).map_err(|error| {
            let line = user_file::line_at(text, error.span().map_or(0, |span| span.start));
            anyhow!("line {line}: {}", error.message())
        })?;
        let product = match (file.postgresql, file.mariadb, file.mysql) {
            (Some(settings), None, None) => Product::Postgres(settings),
            (None, Some(settings), None) => Product::MariaDb(settings),
            (None, None, Some(settings)) => Product::Mysql(settings),
            _ => bail!("give one of the sections [postgresql], [mariadb] and [mysql]"),
        };
        let stop: &[&str] = match &product {
            Product::Postgres(settings) => {
                source::parse_options(&settings.replication_options)
                    .map_err(|why| anyhow!("replication_options: {why}"))?;
                &["stop"]
            }
            Product::MariaDb(_) | Product::Mysql(_) => &["kill", "--signal=KILL"],
        };
        let command = |key: &str, given: Option<Vec<String>>, verb: &[&str]| {
            let systemctl = |unit| [&["systemctl"], verb, &["--", unit]].concat();
            let default = unit.map(|unit| systemctl(unit).into_iter().map(String::from).collect());
            (given.or(default).filter(|words| !words.is_empty()))
                .with_context(|| format!("`{key}` needs a command, unless --unit is given"))
        };
        ensure!(!file.cluster.nodes.is_empty(), "`nodes` names no node");
        ensure!(
            !file.rebuild.command.as_ref().is_some_and(Vec::is_empty),
            "`command` is empty"
        );
        let name = path.file_stem().unwrap_or_default();
        let state_dir = file.state_dir.unwrap_or(Path::new(STATE_ROOT).join(name));
        ensure!(
            file.data_dir.is_absolute() && state_dir.is_absolute(),
            "`data_dir` and `state_dir` must be absolute paths"
        );
        Ok(Self {
            server: source::parse_address(&file.server).map_err(|why| anyhow!("server: {why}"))?,
            data_dir: file.data_dir,
            state_dir,
            keep_mib: file.keep_mib.unwrap_or(discarded::DEFAULT_MIB),
            stop_unit: command("stop", None, &["stop"])
                .ok()
                .filter(|_| file.start.is_none()),
            rebuild: file.rebuild,
            stop: command("stop", file.stop, stop)?,
            start: command("start", file.start, &["start"])?,
            cluster: file.cluster,
            product,
        })
    }
}

/// The warning for an agent that asks the nodes as `user`.
pub(super) fn account_warning(user: &str) -> Option<String> {
    (user != AGENT_ACCOUNT).then(|| {
        format!(
            "of the stats accounts, only {AGENT_ACCOUNT} may report on a rebuild, and this agent logs in as {user}. To do: add {AGENT_ACCOUNT} to admin-stats_credentials, and run quorumsql rejoin-setup with --overwrite and without --user"
        )
    })
}

/// Reads a password anew for each use, so that a change needs no restart.
pub(super) fn read_password(file: &Path) -> anyhow::Result<String> {
    user_file::read_secret(file).with_context(|| format!("cannot read {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = include_str!("../../../../deploy/debian/rejoin.toml");

    #[test]
    fn a_unit_gives_the_commands_and_mariadb_is_killed() {
        let parse = |text: &str, unit| Config::parse(text, Path::new("/etc/db.toml"), unit);
        let config = parse(EXAMPLE, Some("db")).unwrap();
        assert_eq!(config.stop.join(" "), "systemctl stop -- db");
        assert_eq!(config.state_dir, Path::new("/var/lib/quorumsql-rejoin/db"));

        let (common, _) = EXAMPLE.split_once("[postgresql]").unwrap();
        let mariadb = format!("{common}[mariadb]\nbinlog_index = '/i'\n");
        let stop = parse(&mariadb, Some("db")).unwrap().stop.join(" ");
        assert_eq!(stop, "systemctl kill --signal=KILL -- db");

        for (text, unit, expected) in [
            (EXAMPLE, None, "`stop` needs a command"),
            (common, Some("db"), "one of the sections"),
            (&format!("{mariadb}password = 'hunter2'"), None, "unknown"),
        ] {
            let error = parse(text, unit).err().unwrap().to_string();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{error}"
            );
        }
    }
}
