//! The options of `quorumsql rejoin-setup`.

use std::path::PathBuf;

use clap::Args;
use quorumsql_config::ServerAddress;

use crate::source;

const SERVER: &str = "The server, if the host has several or an unusual layout";
const POSTGRESQL: &str = "PostgreSQL";
const MYSQL: &str = "MySQL and MariaDB";
const WITHOUT_SYSTEMD: &str = "Without systemd";
const GRPC_PORT: u16 = 6034;

/// `rejoin-setup`
#[derive(Args, Debug)]
pub struct SetupArgs {
    /// The nodes' health ports (6070, with --ca) or gRPC listeners; the port defaults to 6034.
    #[arg(long, required = true, value_name = "HOST:PORT,…")]
    #[arg(value_delimiter = ',', value_parser = parse_node)]
    pub(super) nodes: Vec<String>,
    /// Authority of the nodes' certificates (`tls/client-ca.pem`), for TLS; plain text without it.
    #[arg(long, value_name = "FILE")]
    pub(super) ca: Option<PathBuf>,
    /// That authority's certificate itself, as `ctl setup` prints it.
    #[arg(long, value_name = "TEXT", conflicts_with = "ca")]
    pub(super) ca_base64: Option<String>,
    /// The stats account with which the agent asks the nodes.
    #[arg(long, value_name = "NAME", default_value = "rejoin")]
    pub(super) user: String,
    /// File with its password [default: ask].
    #[arg(long, value_name = "FILE")]
    pub(super) password_file: Option<PathBuf>,
    /// Makes the copies of a rebuild, instead of the usual method; split at blanks.
    #[arg(long, value_name = "COMMAND")]
    pub(super) rebuild_command: Option<String>,
    /// Replaces files of the agent that have another content.
    #[arg(long)]
    pub(super) overwrite: bool,
    /// Checks and answers, changes nothing.
    #[arg(long)]
    pub(super) dry_run: bool,

    /// This server, as the cluster lists it [default: the listed server with this host's address].
    #[arg(long, value_name = "HOST:PORT", help_heading = SERVER)]
    #[arg(value_parser = source::parse_address)]
    pub(super) server: Option<ServerAddress>,
    /// The database's systemd unit, such as postgresql@17-main [default: the only one of this host].
    #[arg(long, value_name = "NAME", help_heading = SERVER, value_parser = parse_unit)]
    pub(super) unit: Option<String>,
    /// Directory of the program postgres, mysqld or mariadbd [default: that of Debian's package].
    #[arg(long, value_name = "DIR", help_heading = SERVER)]
    pub(super) bindir: Option<PathBuf>,
    /// The server's postgresql.conf or option file [default: that of Debian's package].
    #[arg(long, value_name = "FILE", help_heading = SERVER)]
    pub(super) server_config: Option<PathBuf>,
    /// The server's data directory [default: as its configuration says].
    #[arg(long, value_name = "DIR", help_heading = SERVER)]
    pub(super) data_dir: Option<PathBuf>,

    /// The failover user.
    #[arg(long, value_name = "NAME", help_heading = POSTGRESQL, default_value = "executor")]
    pub(super) executor_user: String,
    /// File with its password [default: ask].
    #[arg(long, value_name = "FILE", help_heading = POSTGRESQL)]
    pub(super) executor_password_file: Option<PathBuf>,
    /// The domain's `replication_options`.
    #[arg(long, value_name = "SETTINGS", help_heading = POSTGRESQL)]
    #[arg(value_parser = source::parse_options)]
    pub(super) replication_options: Option<String>,

    /// MySQL: the account on the primary for a clone.
    #[arg(long, value_name = "NAME", help_heading = MYSQL, default_value = "cloner")]
    pub(super) clone_user: String,
    /// File with its password [default: ask].
    #[arg(long, value_name = "FILE", help_heading = MYSQL)]
    pub(super) clone_password_file: Option<PathBuf>,
    /// Authority of the primary's certificate, which is otherwise not verified. The file stays in use.
    #[arg(long, value_name = "FILE", help_heading = MYSQL)]
    pub(super) clone_ca: Option<PathBuf>,
    /// An account that logs in by the server's socket; it needs no privilege.
    #[arg(long, value_name = "NAME", help_heading = MYSQL, default_value = "root")]
    pub(super) local_user: String,
    /// File with its password, if it has one.
    #[arg(long, value_name = "FILE", help_heading = MYSQL)]
    pub(super) local_password_file: Option<PathBuf>,

    /// The agent's file. Passwords and the authority are written beside it.
    #[arg(long, value_name = "FILE", help_heading = WITHOUT_SYSTEMD)]
    #[arg(requires_all = ["start", "stop"])]
    pub(super) config: Option<PathBuf>,
    /// Starts the server; runs as root, and is split at blanks.
    #[arg(long, value_name = "COMMAND", help_heading = WITHOUT_SYSTEMD)]
    pub(super) start: Option<String>,
    /// Stops the server, on MySQL and MariaDB by kill -9; runs as root, and is split at blanks.
    #[arg(long, value_name = "COMMAND", help_heading = WITHOUT_SYSTEMD)]
    pub(super) stop: Option<String>,
    /// The agent's own directory [default: below /var/lib/quorumsql-rejoin].
    #[arg(long, value_name = "DIR", help_heading = WITHOUT_SYSTEMD)]
    pub(super) state_dir: Option<PathBuf>,
}

fn parse_node(text: &str) -> Result<String, &'static str> {
    let has_port = text.contains(':') && !text.ends_with(']');
    let address = if has_port {
        text.to_owned()
    } else {
        format!("{text}:{GRPC_PORT}")
    };
    source::parse_address(&address).map(|_| address)
}

/// The name becomes part of a path and of another unit's name.
fn parse_unit(text: &str) -> Result<String, &'static str> {
    let name = text.strip_suffix(".service").unwrap_or(text);
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "@-_.:".contains(character);
    let is_name = name.starts_with(char::is_alphanumeric) && name.chars().all(is_allowed);
    is_name
        .then(|| name.to_owned())
        .ok_or("expected the name of a systemd unit")
}
