//! The commands and options of the `quorumsql` binary.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args, FromArgMatches as _, Parser, Subcommand};
use quorumsql_ai_mcp::stdio::StdioArgs;
use quorumsql_ctl::args::{CtlArgs, TokenArgs, rag_ingest};
use quorumsql_ctl::output::Format;
use quorumsql_demo::DemoArgs;
use quorumsql_rejoin::RejoinArgs;
use quorumsql_rejoin::service::ServiceArgs;
use quorumsql_rejoin::service::setup::SetupArgs;
use quorumsql_servers::known_servers::Fingerprint;

use crate::{BUILD, command_line, command_list};

/// A proxy for MySQL and PostgreSQL that also does the failover.
#[derive(Parser, Debug)]
#[command(name = "quorumsql", version = BUILD, disable_help_subcommand = true)]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: CliCommand,
    /// For people or for programs.
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        default_value_t,
        value_name = "FORMAT"
    )]
    pub(crate) output: Format,
}

impl Cli {
    /// Parses the process's arguments. A link named `rag_ingest` behaves as `quorumsql ctl rag`.
    pub(crate) fn of_process() -> Self {
        let mut words: Vec<OsString> = std::env::args_os().collect();
        if words
            .first()
            .is_some_and(|name| Path::new(name).ends_with("rag_ingest"))
        {
            words.splice(..1, ["quorumsql", "ctl", "rag"].map(OsString::from));
        }
        if let [_, command, group, rest @ ..] = &words[..]
            && command == "ctl"
            && group == "rag"
        {
            rag_ingest::check(rest).unwrap_or_else(|advice| advice.exit());
        }
        let mut program = command_line();
        let matches = program.try_get_matches_from_mut(&words);
        let parsed = matches.and_then(|matches| Self::from_arg_matches(&matches));
        parsed.unwrap_or_else(|mut error| {
            let has_command = words
                .iter()
                .any(|word| program.find_subcommand(word).is_some());
            if !has_command {
                command_list::correct_tip(&program, &mut error);
            }
            error.exit()
        })
    }
}

/// One verb each.
#[derive(Subcommand, Debug)]
pub(crate) enum CliCommand {
    #[command(flatten)]
    Node(NodeCommand),
    /// Starts a whole cluster on this machine.
    ///
    /// Its nodes stand in front of an embedded database, or of your servers.
    Demo(DemoArgs),
    /// Creates the token with which a node joins.
    Token(TokenArgs),
    /// Makes a former PostgreSQL primary a standby.
    ///
    /// The server must be stopped. See docs/operate/rebuild-a-server.md#rejoin-postgresql-by-hand.
    Rejoin(RejoinArgs),
    /// Runs the agent, which rejoins this host's server.
    ///
    /// See docs/operate/rebuild-a-server.md#bring-the-old-primary-back.
    RejoinService(ServiceArgs),
    /// Installs and starts the agent, rejoin-service.
    ///
    /// See docs/operate/rebuild-a-server.md#add-a-database-host.
    RejoinSetup(Box<SetupArgs>),
    /// Shows and changes a running cluster.
    Ctl(CtlArgs),
    /// Connects a local MCP client to a node.
    ///
    /// For clients that start a program. See docs/ai/mcp.md.
    McpStdio(StdioArgs),
    /// Checks what `run` would read, without a node.
    ///
    /// Prints FILE as the node reads it. Without FILE, prints the settings from the node's configuration file and the environment.
    CheckConfig(CheckArgs),
    /// Prints query event logs that are in the binary format.
    Eventslog {
        /// Such as queries.00000001.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Prints a shell's completion script.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Writes a manual page for each command.
    Man {
        /// Where the files NAME.1 go; it is made if it is missing.
        directory: PathBuf,
    },
    /// Prints the version.
    Version,
    /// Started by a node: runs one statement of a stats account.
    #[command(hide = true)]
    StatsQuery,
    /// Started by a node: serves MCP and retrieval.
    #[command(hide = true)]
    AiWorker(quorumsql_ai::worker::WorkerArgs),
    /// Started by a node: kills a program of the scheduler when the node is gone.
    #[command(hide = true)]
    GuardProgram,
    /// Started by rejoin-service: one step of a rebuild, as the server's owner.
    #[command(hide = true)]
    RebuildStep,
}

/// Commands that open a node's data directory. They run as its owner: see [`crate::owner`].
#[derive(Subcommand, Debug)]
pub(crate) enum NodeCommand {
    /// Runs a node, from one FILE or after `init` or `join`.
    ///
    /// See docs/start/pool-one-server.md.
    Run(RunArgs),
    /// Makes this node the first member of a new cluster.
    ///
    /// Prints a join token. With --advertise, a single node keeps its cluster.
    Init(InitArgs),
    /// Makes this node a member of an existing cluster.
    Join(JoinArgs),
    #[command(flatten)]
    Recovery(RecoveryCommand),
    /// Replaces the damaged log of a cluster's only voter.
    ///
    /// The node must not run.
    RaftRebuild(ConfigArgs),
    /// Trusts a database server's new key or certificate.
    ///
    /// The node then sends passwords to that server again.
    AcceptServer(AcceptServerArgs),
    /// Renews the certificate that clients see.
    ///
    /// It can also give the cluster another authority for these certificates.
    #[command(after_help = CLIENT_CERTIFICATE_HELP)]
    ClientCertificate(ClientCertificateArgs),
}

impl NodeCommand {
    /// The value of `--config`.
    pub(crate) fn bootstrap_file(&self) -> Option<&Path> {
        let args = match self {
            Self::Init(InitArgs { member, .. }) | Self::Join(JoinArgs { member, .. }) => {
                &member.config
            }
            Self::Run(RunArgs { config, .. })
            | Self::Recovery(
                RecoveryCommand::Restore { config, .. }
                | RecoveryCommand::RaftInspect(config)
                | RecoveryCommand::ForceNewCluster { config, .. },
            )
            | Self::RaftRebuild(config)
            | Self::AcceptServer(AcceptServerArgs { config, .. })
            | Self::ClientCertificate(ClientCertificateArgs { config, .. }) => config,
        };
        args.config.as_deref()
    }

    pub(crate) fn new_member(&self) -> Option<&NewMemberArgs> {
        match self {
            Self::Init(InitArgs { member, .. }) | Self::Join(JoinArgs { member, .. }) => {
                Some(member)
            }
            _ => None,
        }
    }
}

/// Commands for a node that does not run, after a disaster.
#[derive(Subcommand, Debug)]
pub(crate) enum RecoveryCommand {
    /// Makes a new cluster from a backup.
    ///
    /// The data directory must be empty. See docs/operate/backup.md.
    Restore {
        #[command(flatten)]
        config: ConfigArgs,
        /// What `ctl backup create` wrote.
        file: PathBuf,
        /// Makes a cluster that changes nothing outside itself, to try the backup beside production.
        #[arg(long)]
        drill: bool,
        /// Started by root's own `restore`, which gives the backup as standard input.
        #[arg(long, hide = true)]
        for_root: bool,
    },
    /// Prints how far the log of a stopped node goes.
    RaftInspect(ConfigArgs),
    /// Makes a new cluster of one surviving node.
    ///
    /// For a majority that is lost for good. The node must not run. See docs/operate/backup.md#lost-majority.
    ForceNewCluster {
        #[command(flatten)]
        config: ConfigArgs,
        /// Changes that this node has not received are lost, and all other members must be stopped and join anew.
        #[arg(long)]
        yes_i_understand: bool,
    },
}

/// The steps for replacing the client authority, as is needed after a voter was removed.
const CLIENT_CERTIFICATE_HELP: &str = "\
Clients recognise the nodes by their authority, DATA/tls/client-ca.pem (ca.pem in clusters that were made before that file
existed). Every voter holds its private key, also after it was removed. To exchange it without an interruption:

  1. on one voter:        quorumsql client-certificate --new-authority
  2. give clients:        its DATA/tls/client-ca.pem, beside the one that they have
  3. on each other node:  copy client-ca.pem into DATA/tls, on voters also client-ca-key.pem, then quorumsql client-certificate
  4. on every node:       SIGHUP, or PROXYSQL RELOAD TLS on its admin port: only now clients are shown the new certificates
  5. take the old authority from the clients

Run it as root or as the user of the node; the node may run meanwhile. A voter signs for a learner.";

/// `client-certificate`
#[derive(Args, Debug)]
pub(crate) struct ClientCertificateArgs {
    #[command(flatten)]
    pub(crate) config: ConfigArgs,
    /// Makes a new authority first.
    #[arg(long)]
    pub(crate) new_authority: bool,
}

/// Where the configuration file is.
#[derive(Args, Debug, Clone)]
pub(crate) struct ConfigArgs {
    /// The node's configuration file [default: /etc/quorumsql/quorumsql.toml].
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// The arguments that `init` and `join` share.
#[derive(Args, Debug)]
pub(crate) struct NewMemberArgs {
    #[command(flatten)]
    pub(crate) config: ConfigArgs,
    /// Name or address at which the other nodes reach this one. Adds it to the configuration file, and opens the peer and health ports.
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) advertise: Option<String>,
    /// Started by root's own `init` or `join`, which gives the password and writes the configuration file.
    #[arg(long, hide = true)]
    pub(crate) for_root: bool,
}

/// `init`
#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    pub(crate) member: NewMemberArgs,
    /// File with the password of the account `admin` [default: a random one, told and kept in the data directory].
    #[arg(long, value_name = "FILE")]
    pub(crate) admin_password_file: Option<PathBuf>,
}

/// `accept-server`
#[derive(Args, Debug)]
pub(crate) struct AcceptServerArgs {
    #[command(flatten)]
    pub(crate) config: ConfigArgs,
    /// The server as the tables name it.
    #[arg(value_name = "HOST:PORT")]
    pub(crate) server: String,
    /// What the node's log says that it shows.
    #[arg(value_name = "SHA256:…")]
    pub(crate) fingerprint: Fingerprint,
}

/// `check-config`
#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// A .yaml file, pgbouncer.ini or proxysql.cnf.
    pub(crate) file: Option<PathBuf>,
    /// Accepts FILE even if it has settings that are not supported, or that need a decision.
    #[arg(long, requires = "file")]
    pub(crate) accept_findings: bool,
    #[command(flatten)]
    pub(crate) config: ConfigArgs,
}

/// `run`
#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// A .yaml file, pgbouncer.ini or proxysql.cnf. It is applied at the start and on SIGHUP, if it has changed.
    pub(crate) file: Option<PathBuf>,
    /// Serves FILE even if it has settings that are not supported, or that need a decision.
    #[arg(long, requires = "file")]
    pub(crate) accept_findings: bool,
    #[command(flatten)]
    pub(crate) config: ConfigArgs,
    /// File that holds the process id while the node runs.
    #[arg(long, value_name = "FILE")]
    pub(crate) pid_file: Option<PathBuf>,
    /// Takes the client listeners from `[listen]`, whatever the variables `*-interfaces` say.
    #[arg(long)]
    pub(crate) reset_interfaces: bool,
    /// Stops when the process that started it ends.
    #[arg(long, hide = true)]
    pub(crate) stop_with_parent: bool,
    /// Takes the place of the node that has started it.
    #[arg(long, hide = true)]
    pub(crate) take_over: bool,
    /// Takes the settings from the node that has started it, and not from the file.
    #[arg(long, hide = true)]
    pub(crate) inherit_config: bool,
}

/// `join`
#[derive(Args, Debug)]
pub(crate) struct JoinArgs {
    #[command(flatten)]
    pub(crate) member: NewMemberArgs,
    /// Token printed by `init` or `token create`.
    // One cluster in 64 has tokens that begin with a hyphen.
    #[arg(
        long,
        env = "QUORUMSQL_JOIN_TOKEN",
        hide_env_values = true,
        allow_hyphen_values = true
    )]
    pub(crate) token: String,
    /// Peer listener of the member that made the token, or of another voter. The port is 6035 unless it is given.
    #[arg(long, value_name = "HOST[:PORT]", value_parser = quorumsql_host::config::peer_address)]
    pub(crate) peer: String,
    /// Member whose place this node takes once it has caught up; it may have its name and address.
    #[arg(long, value_name = "NODE_ID")]
    pub(crate) replace: Option<u64>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_token_may_begin_with_a_hyphen() {
        let parsed = Cli::try_parse_from([
            "quorumsql",
            "join",
            "--token",
            "-Ab_c",
            "--peer",
            "127.0.0.1",
        ])
        .unwrap();
        assert!(
            matches!(parsed.command, CliCommand::Node(NodeCommand::Join(join)) if join.token == "-Ab_c" && join.peer == "127.0.0.1:6035")
        );
    }

    #[test]
    fn demo_arguments_are_parsed_and_nonsense_is_refused() {
        let demo = |arguments: &[&str]| match Cli::try_parse_from(
            ["quorumsql", "demo"].iter().chain(arguments),
        )
        .map(|cli| cli.command)
        {
            Ok(CliCommand::Demo(demo)) => Ok(demo),
            Ok(_) => unreachable!(),
            Err(error) => Err(error.to_string()),
        };
        let given = demo(&[
            "--nodes",
            "5",
            "--mysql",
            "127.0.0.1:3306,db:3307",
            "--pgsql",
            "[::1]:5432",
            "--net",
            "127.3.4",
        ])
        .unwrap();
        assert_eq!((given.nodes, given.net), (5, [127, 3, 4]));
        assert_eq!(
            given.mysql,
            [("127.0.0.1".to_owned(), 3306), ("db".to_owned(), 3307)]
        );
        assert_eq!(given.pgsql, [("::1".to_owned(), 5432)]);
        assert_eq!(given.user, ("demo".to_owned(), "demo".to_owned()));
        for wrong in [
            ["--nodes", "2"],
            ["--net", "10.0.0"],
            ["--mysql", "host"],
            ["--user", "demo"],
            ["--mysql", ":1"],
        ] {
            assert!(demo(&wrong).is_err(), "{wrong:?}");
        }
    }
}
