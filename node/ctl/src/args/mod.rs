//! The arguments of `ctl` and `token`.

pub(crate) mod config;
pub(crate) mod failover;
pub(crate) mod members;
pub(crate) mod rag;
pub mod rag_ingest;
pub(crate) mod setup;
pub(crate) mod traffic;

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use quorumsql_host::config::Span;

/// `token …`
#[derive(Args, Debug)]
pub struct TokenArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: TokenVerb,
}

/// What to do with tokens.
#[derive(Subcommand, Debug)]
pub enum TokenVerb {
    /// Prints a new token for `join`: for one voter or learner, or for satellites.
    Create(TokenCreateArgs),
}

/// `token create`
#[derive(Args, Debug)]
pub struct TokenCreateArgs {
    /// The node that makes the token.
    #[command(flatten)]
    pub connection: GrpcArgs,
    /// What the joiner may become.
    #[arg(long, value_enum, default_value_t = Role::Voter)]
    pub(crate) role: Role,
    /// How long the token can be used.
    #[arg(long, default_value = "1h")]
    pub(crate) ttl: Span,
}

/// What a token's bearer may become.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Role {
    /// Member with a vote, after it has caught up.
    Voter,
    /// Member without a vote.
    Learner,
    /// Learner that only follows, and is removed if it stays away. One token serves for any number.
    Satellite,
}

/// `ctl …`
#[derive(Args, Debug)]
pub struct CtlArgs {
    /// The node to ask.
    #[command(flatten)]
    pub connection: GrpcArgs,
    /// What to ask.
    #[command(subcommand)]
    pub verb: CtlVerb,
}

/// What `ctl` can ask.
#[derive(Subcommand, Debug)]
pub enum CtlVerb {
    /// Shows the servers, the alerts and the members.
    Status {
        /// Also shows the revision and hash of each module while all nodes agree.
        #[arg(long)]
        hashes: bool,
    },
    /// Checks database servers, and adds them with a user.
    ///
    /// Every node runs the checks. See docs/configure/servers.md#add-servers-with-ctl-setup.
    Setup(Box<setup::SetupArgs>),
    /// Checks logins, grants, pg_hba.conf and replication.
    ///
    /// Every node runs the checks. Exits with 8 if one fails, or if the cluster has a critical alert.
    /// See docs/configure/servers.md#check-the-servers-with-ctl-doctor.
    Doctor,
    /// Shows the builds of this program and of the node.
    Version,
    /// Shows the statements that take the most time now.
    ///
    /// It adds up all nodes. See docs/operate/monitoring.md#top-queries.
    Top(traffic::TopArgs),
    /// Prints the statements of all nodes as they end.
    ///
    /// Their values are left out. See docs/operate/monitoring.md#top-queries.
    Tail(traffic::TailArgs),
    /// Changes of members.
    #[command(flatten)]
    Member(members::MemberVerb),
    /// Creates or verifies a backup of the cluster's state.
    ///
    /// See docs/operate/backup.md.
    #[command(subcommand)]
    Backup(members::BackupVerb),
    /// Shows or finalizes an upgrade of the nodes.
    Upgrade(UpgradeArgs),
    /// Shows or changes which database server writes.
    ///
    /// The admin ports have these commands as FAILOVER statements, where each change also takes DRY RUN,
    /// REASON 'text' and IF VERSION n. See docs/operate/failover.md.
    Failover(Box<failover::FailoverArgs>),
    /// Indexes and searches rows for retrieval.
    ///
    /// See docs/ai/retrieval.md.
    Rag(Box<rag::RagArgs>),
    /// Configuration, imports and SQL.
    #[command(flatten)]
    Config(Box<config::ConfigCommand>),
}

/// `ctl upgrade …`
#[derive(Args, Debug)]
pub struct UpgradeArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: UpgradeVerb,
}

/// What to do about an upgrade.
#[derive(Subcommand, Clone, Copy, Debug)]
pub enum UpgradeVerb {
    /// Which build each member runs, and whether the upgrade can be finalized.
    Status,
    /// Brings the new tables, columns, variables and commands; afterwards no earlier build can run.
    Finalize,
}

/// How to reach a node's admin gRPC.
#[derive(Args, Debug, Clone)]
pub struct GrpcArgs {
    /// Configuration file of the node to ask, instead of --endpoint.
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "endpoint")]
    pub config: Option<PathBuf>,
    /// Admin gRPC of a node [default: this host's node for root and the node's user, else 127.0.0.1:6034].
    #[arg(
        long,
        global = true,
        env = "QUORUMSQL_ENDPOINT",
        value_name = "HOST:PORT"
    )]
    pub endpoint: Option<String>,
    /// Authority that clients trust (`tls/client-ca.pem`), for TLS; plain text without it.
    #[arg(long, global = true, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Admin account.
    #[arg(
        long,
        global = true,
        env = "QUORUMSQL_ADMIN_USER",
        default_value = "admin"
    )]
    pub user: String,
    /// File with its password; else QUORUMSQL_ADMIN_PASSWORD, else `admin`. Root and the node's user need none for this host's node.
    #[arg(long, global = true, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

/// Reads `HOST:PORT`; an IPv6 address stands in brackets.
pub fn parse_backend(text: &str) -> Result<(String, u16), String> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok((address.ip().to_string(), address.port()));
    }
    let (host, port) = text.rsplit_once(':').ok_or("HOST:PORT")?;
    if host.is_empty() {
        return Err("HOST:PORT".into());
    }
    Ok((host.to_owned(), port.parse().map_err(|_| "HOST:PORT")?))
}
