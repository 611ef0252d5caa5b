//! `ctl config`, `ctl apply`, `ctl import` and `ctl sql` (docs/configure/admin.md#keep-the-configuration-in-a-file).

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

/// The verbs of `ctl` that call the services Config and Sql.
#[derive(Subcommand, Debug)]
pub enum ConfigCommand {
    /// Makes the configuration equal to a file.
    ///
    /// The change is one revision. See docs/configure/admin.md#keep-the-configuration-in-a-file.
    Apply(ApplyArgs),
    /// Shows, compares or rolls back the configuration.
    #[command(subcommand)]
    Config(ConfigVerb),
    /// Imports another proxy's configuration.
    ///
    /// Shows what it would change. See docs/start/from-proxysql.md.
    #[command(subcommand)]
    Import(ImportSource),
    /// Runs statements of the admin ports.
    Sql {
        /// Statements, separated by semicolons [default: standard input].
        #[arg(short, long, value_name = "SQL")]
        execute: Option<String>,
    },
}

/// `ctl config …`
#[derive(Subcommand, Debug)]
pub enum ConfigVerb {
    /// Prints the configuration as a file for `apply`, with passwords masked.
    #[command(aliases = ["show", "export"])]
    Get {
        /// Such as mysql_servers [default: all].
        modules: Vec<String>,
        /// runtime, memory, disk, or the number of a revision.
        #[arg(long, default_value = "runtime")]
        from: String,
        /// Also empty tables, and columns and variables that have their default.
        #[arg(long)]
        with_defaults: bool,
    },
    /// What a LOAD or the served file would change, or what changed between two revisions.
    Diff {
        /// Such as mysql_servers [default: all].
        modules: Vec<String>,
        /// runtime, disk, or the number of a revision.
        #[arg(long, default_value = "runtime")]
        from: String,
        /// memory, runtime, the number of a revision, or `file` for the file that the node serves.
        #[arg(long, default_value = "memory")]
        to: String,
        /// Ends with 8 if anything differs.
        #[arg(long)]
        exit_code: bool,
    },
    /// The same as `ctl apply`.
    Apply(ApplyArgs),
    /// Who changed what and when, newest first.
    History {
        /// Such as mysql_servers [default: all].
        module: Option<String>,
        /// How many revisions.
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// Makes a new revision that equals an earlier one.
    Rollback {
        /// The earlier revision.
        to: u64,
        /// Such as mysql_servers [default: all].
        module: Option<String>,
        /// Shows the changes and commits nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        commit: CommitArgs,
    },
    /// Prints each new revision with its changes until it is interrupted.
    Watch {
        /// Such as mysql_servers [default: all].
        module: Option<String>,
        /// Begins after this revision [default: the present one].
        #[arg(long, value_name = "REVISION")]
        after: Option<u64>,
    },
}

#[derive(Args, Debug)]
pub struct ApplyArgs {
    /// YAML or JSON; `-` is standard input.
    #[arg(short, long)]
    pub file: PathBuf,
    /// Validates, shows the plan and commits nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// With --dry-run: ends with 8 if anything would change.
    #[arg(long, requires = "dry_run")]
    pub exit_code: bool,
    /// Overwrites rows that somebody has changed in MEMORY and not loaded.
    #[arg(long)]
    pub(crate) discard_staged: bool,
    /// Allows these tables to lose all their rows; `others` means all but those of servers and users.
    #[arg(long, value_name = "TABLES", value_delimiter = ',')]
    pub(crate) allow_empty: Vec<String>,
    #[command(flatten)]
    pub(crate) commit: CommitArgs,
}

#[derive(Args, Debug)]
pub struct CommitArgs {
    /// Refuses unless this is the cluster's revision.
    #[arg(long, alias = "expected-revision", value_name = "N")]
    pub(crate) expect_revision: Option<u64>,
    /// Allows a table to lose all its rows, and a domain to lose its primary.
    #[arg(long)]
    pub(crate) force: bool,
    /// For the history.
    #[arg(long, alias = "reason", value_name = "TEXT")]
    pub(crate) comment: Option<String>,
}

/// What can be imported.
#[derive(Subcommand, Debug)]
pub enum ImportSource {
    /// ProxySQL's configuration file.
    ProxysqlConfig {
        /// proxysql.cnf
        file: PathBuf,
        #[command(flatten)]
        import: ImportArgs,
    },
    /// What ProxySQL has saved to disk.
    ProxysqlDb {
        /// proxysql.db
        file: PathBuf,
        #[command(flatten)]
        import: ImportArgs,
    },
    /// A running ProxySQL.
    ProxysqlLive {
        /// Its MySQL admin port.
        #[arg(value_name = "HOST:PORT", value_parser = super::parse_backend)]
        address: (String, u16),
        /// Its admin account.
        #[arg(long, default_value = "admin", value_name = "USER")]
        source_user: String,
        /// File with that account's password; else QUORUMSQL_SOURCE_PASSWORD, else `admin`.
        #[arg(long, value_name = "FILE")]
        source_password_file: Option<PathBuf>,
        /// Which of its tables are read.
        #[arg(long, value_enum, default_value_t = SourceLayer::Memory)]
        layer: SourceLayer,
        #[command(flatten)]
        import: ImportArgs,
    },
    /// PgBouncer's configuration file and user list.
    Pgbouncer {
        /// pgbouncer.ini
        file: PathBuf,
        /// The user list [default: its auth_file].
        #[arg(long, value_name = "FILE")]
        userlist: Option<PathBuf>,
        #[command(flatten)]
        import: ImportArgs,
    },
    /// Prints the configuration of pxc_scheduler_handler as admin SQL for a Galera domain.
    PxcHandler {
        /// Its TOML file.
        file: PathBuf,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum SourceLayer {
    Memory,
    Runtime,
    Disk,
}

#[derive(Args, Debug)]
pub struct ImportArgs {
    /// Commits the changes, as one revision.
    #[arg(long)]
    pub(crate) apply: bool,
    /// Applies even if the report has lines that say `needs decision` or `not supported`.
    #[arg(long, requires = "apply")]
    pub(crate) accept_findings: bool,
    /// Tables and variables to leave out.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub skip: Vec<String>,
    /// Writes a new file for `ctl apply`, passwords included, and asks no node.
    #[arg(long, value_name = "FILE", conflicts_with = "apply")]
    pub write: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) commit: CommitArgs,
}
