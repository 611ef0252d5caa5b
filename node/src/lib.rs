//! The program `quorumsql`. `cli` defines the commands, and `wiring` starts the parts of a running
//! node.
#![forbid(unsafe_code)]

mod admin_port;
mod certificate_names;
mod check_config;
mod cli;
mod command_list;
mod control_ports;
mod discovery;
mod formation;
mod handover;
mod help;
mod interfaces;
#[cfg(feature = "jemalloc")]
mod jemalloc;
mod kill;
mod local;
mod logins;
mod logs;
mod new_member;
mod owner;
mod passwords;
mod recovery;
#[cfg(test)]
mod reference;
mod scheduler;
mod served_file;
mod service;
mod shutdown;
mod spans;
mod unused_values;
mod web_port;
mod wiring;
mod workers;

use std::process::ExitCode;

use anyhow::Context as _;
use quorumsql_ctl::args::TokenVerb;
use quorumsql_ctl::output::{ClosedPipe, Format};
use quorumsql_host::config::NodeConfig;
use quorumsql_host::{process, programs};
use quorumsql_raft::error::StartError;
use quorumsql_raft::membership::{self, ClientAuthority};
use serde_json::json;

use crate::cli::{AcceptServerArgs, Cli, CliCommand, ClientCertificateArgs, NodeCommand, RunArgs};

/// The version and commit of this binary. Other crates get this text as an argument, so that a new
/// commit does not recompile them.
const BUILD: &str = env!("QUORUMSQL_BUILD");

/// The description of all commands and options.
#[must_use]
pub fn command_line() -> clap::Command {
    command_list::with_groups(<Cli as clap::CommandFactory>::command())
}

/// Runs the command that the process's arguments name.
pub fn main() -> ExitCode {
    #[cfg(feature = "jemalloc")]
    quorumsql_host::allocator::register(&jemalloc::Jemalloc);
    match answer(Cli::of_process()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<ClosedPipe>() => ClosedPipe::EXIT_CODE.into(),
        Err(error) => {
            eprintln!("error: {error:#}");
            let of_ctl = error
                .downcast_ref::<quorumsql_ctl::exit::ExitError>()
                .map(|failure| failure.exit_code);
            error
                .downcast_ref()
                .map(StartError::exit_code)
                .or(of_ctl)
                .map_or(ExitCode::FAILURE, ExitCode::from)
        }
    }
}

fn answer(Cli { command, output }: Cli) -> anyhow::Result<()> {
    match command {
        CliCommand::Node(command) => {
            owner::run(&command, |config| answer_as_owner(&command, config, output))
        }
        CliCommand::Demo(args) => process::control_runtime()?.block_on(quorumsql_demo::run(&args)),
        CliCommand::Token(args) => match args.verb {
            TokenVerb::Create(args) => {
                let token =
                    process::control_runtime()?.block_on(quorumsql_ctl::create_token(&args))?;
                output.print(&json!({ "token": token }), |_| {
                    format!(
                        "{token}
"
                    )
                })
            }
        },
        CliCommand::Rejoin(args) => quorumsql_rejoin::run(&args, output),
        CliCommand::RejoinService(args) => {
            process::control_runtime()?.block_on(quorumsql_rejoin::service::run(&args))
        }
        CliCommand::RejoinSetup(args) => quorumsql_rejoin::service::setup::run(&args, output),
        CliCommand::Ctl(args) => {
            process::control_runtime()?.block_on(quorumsql_ctl::ctl(&args, output, BUILD))
        }
        CliCommand::McpStdio(args) => {
            let runtime = process::control_runtime()?;
            let relayed = runtime.block_on(quorumsql_ai_mcp::stdio::run(&args));
            // A read of standard input cannot be interrupted, and dropping the runtime would wait
            // for that read.
            runtime.shutdown_background();
            relayed
        }
        CliCommand::CheckConfig(args) => {
            process::control_runtime()?.block_on(check_config::run(&args, output))
        }
        CliCommand::Eventslog { files } => logs::print(&files, output),
        CliCommand::StatsQuery => quorumsql_admin::sandbox::serve(),
        CliCommand::AiWorker(args) => quorumsql_ai::worker::run(&args),
        CliCommand::RebuildStep => quorumsql_rejoin::rebuild::run(),
        CliCommand::GuardProgram => programs::guard(),
        CliCommand::Completions { shell } => help::completions(shell),
        CliCommand::Man { directory } => help::man(&directory),
        CliCommand::Version => output.print(&json!({ "build": BUILD }), |_| {
            format!(
                "quorumsql {BUILD}
"
            )
        }),
    }
}

fn answer_as_owner(
    command: &NodeCommand,
    config: &NodeConfig,
    output: Format,
) -> anyhow::Result<()> {
    let runtime = process::control_runtime;
    match command {
        NodeCommand::Run(args) => run(args, config),
        NodeCommand::Init(args) => runtime()?.block_on(new_member::init(args, config, output)),
        NodeCommand::Join(args) => runtime()?.block_on(new_member::join(args, config, output)),
        NodeCommand::Recovery(command) => {
            runtime()?.block_on(recovery::run(command, config, output))
        }
        NodeCommand::RaftRebuild(_) => runtime()?.block_on(raft_rebuild(config, output)),
        NodeCommand::AcceptServer(args) => accept_server(args, config, output),
        NodeCommand::ClientCertificate(args) => {
            runtime()?.block_on(client_certificate(args, config, output))
        }
    }
}

fn run(args: &RunArgs, config: &NodeConfig) -> anyhow::Result<()> {
    if args.stop_with_parent {
        process::stop_with_parent()?;
    }
    process::raise_descriptor_limit();
    // Operators look for the reason in the log file. Without a log file, the error that `main`
    // prints is already in the log.
    let in_file = !config.log.file.as_os_str().is_empty();
    process::control_runtime()?
        .block_on(wiring::run(config.clone(), args))
        .inspect_err(|error| {
            if in_file {
                tracing::error!("the node ends: {error:#}");
            }
        })
}

async fn client_certificate(
    args: &ClientCertificateArgs,
    config: &NodeConfig,
    output: Format,
) -> anyhow::Result<()> {
    let shown = config.server_certificate().0;
    let own = config.node.data_dir.join("tls/server-cert.pem");
    anyhow::ensure!(
        shown == own,
        "clients of this node are shown {}, as [tls] server_cert says: exchange that file",
        shown.display()
    );
    let authority = if args.new_authority {
        ClientAuthority::New
    } else {
        ClientAuthority::Present
    };
    let options = wiring::raft_options(config);
    membership::certify_client_ports(&options, authority, &config.tls.names()).await?;
    let certificate = own.to_string_lossy();
    let authority = own.with_file_name("client-ca.pem");
    let authority = authority.to_string_lossy();
    output.print(
        &json!({ "certificate": certificate, "authority": authority }),
        |_| {
            let mut text = format!(
                "{certificate} is new; SIGHUP or PROXYSQL RELOAD TLS makes the node show it
"
            );
            if args.new_authority {
                text += &format!(
                    "its authority, for clients and for the other nodes, is in {authority}
"
                );
            }
            text
        },
    )
}

async fn raft_rebuild(config: &NodeConfig, output: Format) -> anyhow::Result<()> {
    // A sound log that this user cannot open would count as damaged, and be set aside.
    anyhow::ensure!(
        owner::foreign_file_advice(&config.node.data_dir.join("raft")).is_none(),
        "the raft log has files of another user: nothing was changed"
    );
    let report = membership::rebuild(&wiring::raft_options(config)).await?;
    let index = report.applied_index;
    let damaged = report.damaged.to_string_lossy();
    output.print(&json!({ "applied_index": index, "damaged_log": damaged }), |_| {
        format!("new raft log; this node goes on after change {index}; the damaged log is in {damaged}
")
    })
}

fn accept_server(
    args: &AcceptServerArgs,
    config: &NodeConfig,
    output: Format,
) -> anyhow::Result<()> {
    let file = wiring::known_servers(config);
    quorumsql_servers::known_servers::accept(&file, &args.server, args.fingerprint)
        .with_context(|| format!("cannot write {}", file.display()))?;
    output.print(&json!({ "server": args.server }), |_| {
        format!(
            "{} gets passwords of this node again, within seconds
",
            args.server
        )
    })
}
