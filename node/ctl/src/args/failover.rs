//! The arguments of `ctl failover`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorumsql_host::config::Span;

/// `ctl failover …`
#[derive(Args, Debug)]
pub struct FailoverArgs {
    /// The domain that has this hostgroup; not needed where there is one domain.
    #[arg(long, global = true, value_name = "N")]
    pub hostgroup: Option<u32>,
    /// Needed where both protocols have the hostgroup.
    #[arg(long, global = true, value_parser = ["mysql", "pgsql"])]
    pub protocol: Option<String>,
    #[command(subcommand)]
    pub verb: FailoverVerb,
}

/// One for each FAILOVER statement of the admin ports, and `scripts`.
#[derive(Subcommand, Debug)]
pub enum FailoverVerb {
    /// The primary, protection and alerts of each domain.
    Status,
    /// What the nodes see of each server.
    ///
    /// A server is healthy if a majority reaches it. If a majority fails, it is down, or contested while some
    /// node reaches it. Without a majority either way, it is partial if some node reaches it, or else unknown.
    Verdicts,
    /// Which node may decide.
    Locks,
    /// Decisions, the newest first.
    History {
        /// How many.
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// One decision with its evidence.
    Decision {
        /// As `history` shows it [default: the newest].
        id: Option<String>,
    },
    /// Prints decisions as they are made, until Ctrl-C.
    Watch {
        /// Begins behind this log index [default: with the next decision].
        #[arg(long, value_name = "INDEX")]
        after: Option<u64>,
    },
    /// What would be decided now, and why.
    Evaluate,
    /// The grants and settings that servers lack for promotion.
    ///
    /// With --to, the obstacles to a cutover.
    Prepare {
        /// Checks a cutover to this primary. Exits with 1 if a check's result is more than a note.
        #[arg(long, value_name = "HOST:PORT")]
        to: Option<String>,
        /// Also compares the rows of both sides. Blocks writes to one table at a time, briefly.
        #[arg(long, requires = "to")]
        compare: bool,
        /// Accepts the results with these causes, as `cutover --accept` does.
        #[arg(long, requires = "to", value_name = "CAUSES", value_delimiter = ',')]
        accept: Vec<String>,
    },
    /// Checks the servers, and writes a major upgrade's scripts.
    ///
    /// See docs/operate/database-upgrade.md.
    Scripts(ScriptsArgs),
    #[command(flatten)]
    Change(ChangeVerb),
    /// Verbs of a later version, and misspelt ones.
    #[command(external_subcommand)]
    Other(Vec<String>),
}

impl FailoverVerb {
    /// Whether the node demands a hostgroup for this command.
    pub(crate) fn needs_one_domain(&self) -> bool {
        let Self::Change(verb) = self else {
            return matches!(self, Self::Prepare { .. } | Self::Scripts(_));
        };
        match verb {
            ChangeVerb::Switchover { .. }
            | ChangeVerb::Promote { .. }
            | ChangeVerb::Cutover { .. }
            | ChangeVerb::Abort(_)
            | ChangeVerb::AcceptIdentity(_)
            | ChangeVerb::TakeOver(_)
            | ChangeVerb::SavePlacement(_)
            | ChangeVerb::Ack { decision: None, .. } => true,
            // The others find their domains themselves, but a role version is that of one domain.
            ChangeVerb::Freeze { change, .. }
            | ChangeVerb::Unfreeze(change)
            | ChangeVerb::Ack { change, .. } => change.if_version.is_some(),
            ChangeVerb::Quarantine(target)
            | ChangeVerb::Release(target)
            | ChangeVerb::Rebuild { target, .. }
            | ChangeVerb::Downtime { target, .. }
            | ChangeVerb::EndDowntime(target) => target.change.if_version.is_some(),
        }
    }
}

/// `ctl failover scripts`
#[derive(Args, Debug)]
pub struct ScriptsArgs {
    /// A new or empty directory for the scripts.
    #[arg(value_name = "DIR")]
    pub directory: PathBuf,
    /// The new primary.
    #[arg(long, value_name = "HOST:PORT")]
    pub to: String,
    /// A standby of the new primary; repeat it for each.
    #[arg(long, value_name = "HOST:PORT")]
    pub standby: Vec<String>,
    /// The old version's programs, on the new primary's host.
    #[arg(long, value_name = "DIR")]
    pub old_bindir: String,
    /// The new version's programs, on the new hosts.
    #[arg(long, value_name = "DIR")]
    pub new_bindir: String,
    /// The data directory that the scripts create on each new host; a relative path begins at the home directory there.
    #[arg(long, value_name = "DIR")]
    pub new_datadir: String,
    /// A setting in which the new servers differ from the old primary, such as archive_command; repeat it for each.
    #[arg(long, value_name = "NAME=VALUE")]
    pub set: Vec<String>,
}

/// The verbs that change something.
#[derive(Subcommand, Debug)]
pub enum ChangeVerb {
    /// Makes a server the primary, as planned work.
    ///
    /// With automatic failover, the cluster promotes the server. Otherwise the server must be writable.
    Switchover {
        #[command(flatten)]
        target: ServerArgs,
        /// Accepts that a switchover empties unlogged tables (`unlogged`), or leaves scheduled events behind (`events`).
        #[arg(long, value_name = "CAUSES", value_delimiter = ',')]
        accept: Vec<String>,
    },
    /// Names the primary, as after a failure.
    ///
    /// Only automatic failover promotes the server in the database.
    Promote {
        #[command(flatten)]
        target: ServerArgs,
        /// Also when the server lacks transactions, is quarantined, or is not the only writable one. May lose acknowledged writes.
        #[arg(long)]
        force: bool,
        /// Accepts that a switchover empties unlogged tables (`unlogged`), or leaves scheduled events behind (`events`).
        #[arg(long, value_name = "CAUSES", value_delimiter = ',')]
        accept: Vec<String>,
    },
    /// Moves a domain to servers that replicate it logically.
    Cutover {
        #[command(flatten)]
        target: ServerArgs,
        /// Accepts the consequences of the checks' results with these causes, such as sessions,unlogged.
        #[arg(long, value_name = "CAUSES", value_delimiter = ',')]
        accept: Vec<String>,
    },
    /// Gives up a promotion or cutover, for the old primary.
    Abort(ChangeArgs),
    /// Stops automatic role changes.
    ///
    /// It applies to all domains unless --hostgroup is given.
    Freeze {
        /// For instance 30m [default: until `unfreeze`].
        #[arg(long = "for")]
        duration: Option<Span>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Ends a freeze.
    ///
    /// It applies to all domains unless --hostgroup is given.
    Unfreeze(ChangeArgs),
    /// Ends the block of a domain whose primaries have flapped.
    Ack {
        /// A decision of the domain.
        #[arg(long, value_name = "ID")]
        decision: Option<String>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Takes a server out of use until `release`.
    Quarantine(ServerArgs),
    /// Ends a quarantine, or withdraws the order to rebuild.
    Release(ServerArgs),
    /// Replaces a replica's data with a copy of the primary.
    ///
    /// The agent on the replica's host does the work, and `status` shows the progress.
    Rebuild {
        #[command(flatten)]
        target: ServerArgs,
        /// Deletes the old data even if it may be wanted, and before the copy if there is no room for both.
        #[arg(long)]
        discard: bool,
    },
    /// Puts a server into maintenance mode; needs --reason.
    ///
    /// For a while the server is no candidate and no reason for action.
    Downtime {
        #[command(flatten)]
        target: ServerArgs,
        /// For instance 30m.
        #[arg(long = "for")]
        duration: Span,
    },
    /// Ends a server's maintenance mode early.
    EndDowntime(ServerArgs),
    /// Accepts the servers' identity after a database is rebuilt.
    AcceptIdentity(ChangeArgs),
    /// Makes this cluster manage the servers in place of another.
    TakeOver(ChangeArgs),
    /// Writes the present roles into the servers table (MEMORY).
    SavePlacement(ChangeArgs),
}

/// A change that concerns one server.
#[derive(Args, Debug)]
pub struct ServerArgs {
    /// As in the servers table.
    #[arg(value_name = "HOST:PORT")]
    pub server: String,
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// What every change takes.
#[derive(Args, Debug)]
pub struct ChangeArgs {
    /// Free text for the history.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Checks and answers, changes nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Refused unless the domain has this role version.
    #[arg(long, value_name = "N")]
    pub(crate) if_version: Option<u64>,
    /// Any text: a command that is repeated with the same id is carried out once.
    #[arg(long, value_name = "ID")]
    pub(crate) request_id: Option<String>,
}
