//! The quorumsql binary. `cli` says what can be typed, `wiring` is the table of contents of a running node.
#![forbid(unsafe_code)]

mod admin_port;
mod ai;
mod cli;
mod control_ports;
mod formation;
mod handover;
mod help;
mod interfaces;
mod kill;
mod local;
mod logins;
mod logs;
mod recovery;
mod scheduler;
mod service;
mod shutdown;
mod spans;
mod web_port;
mod wiring;
mod workers;

use std::process::ExitCode;

use anyhow::Context as _;
use quorumsql_ctl::args::TokenVerb;
use quorumsql_ctl::output::Format;
use quorumsql_host::config::{NodeConfig, TlsSection};
use quorumsql_host::telemetry::Telemetry;
use quorumsql_host::{admin_password, process, programs};
use quorumsql_raft::error::StartError;
use quorumsql_raft::membership::{self, ClientAuthority, SeedRow};
use quorumsql_store::command::Value;
use serde_json::json;

use crate::cli::{
    AcceptServerArgs, Cli, CliCommand, ClientCertificateArgs, ConfigArgs, InitArgs, JoinArgs,
    RunArgs,
};

/// Version and commit of this binary. The other crates get it as a value, so that a new commit does
/// not compile them again.
const BUILD: &str = env!("QUORUMSQL_BUILD");

fn main() -> ExitCode {
    match answer(Cli::of_process()) {
        Ok(()) => ExitCode::SUCCESS,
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
        CliCommand::Run(args) => run(&args),
        CliCommand::Demo(args) => process::control_runtime()?.block_on(quorumsql_demo::run(&args)),
        CliCommand::Init(args) => process::control_runtime()?.block_on(init(&args, output)),
        CliCommand::Join(args) => process::control_runtime()?.block_on(join(&args, output)),
        CliCommand::Recovery(command) => {
            process::control_runtime()?.block_on(recovery::run(&command, output))
        }
        CliCommand::RaftRebuild(args) => {
            process::control_runtime()?.block_on(raft_rebuild(&args, output))
        }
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
        CliCommand::AcceptServer(args) => accept_server(&args, output),
        CliCommand::ClientCertificate(args) => client_certificate(&args, output),
        CliCommand::Ctl(args) => {
            process::control_runtime()?.block_on(quorumsql_ctl::ctl(&args, output, BUILD))
        }
        CliCommand::McpStdio(args) => {
            let runtime = process::control_runtime()?;
            let relayed = runtime.block_on(quorumsql_ai_mcp::stdio::run(&args));
            // A read of the input cannot be interrupted, and dropping the runtime would wait for it.
            runtime.shutdown_background();
            relayed
        }
        CliCommand::CheckConfig(args) => {
            process::control_runtime()?.block_on(check_config(&args, output))
        }
        CliCommand::Eventslog { files } => logs::print(&files, output),
        CliCommand::StatsQuery => quorumsql_admin::sandbox::serve(),
        CliCommand::AiWorker(args) => ai::child::run(&args),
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

fn run(args: &RunArgs) -> anyhow::Result<()> {
    let config = NodeConfig::load(args.config.config.as_deref())?;
    if args.stop_with_parent {
        process::stop_with_parent()?;
    }
    process::raise_descriptor_limit();
    // Whoever looks for the reason looks into the log; without a file, what `main` prints is there already.
    let in_file = !config.log.file.as_os_str().is_empty();
    process::control_runtime()?
        .block_on(wiring::run(config, args))
        .inspect_err(|error| {
            if in_file {
                tracing::error!("the node ends: {error:#}");
            }
        })
}

async fn init(args: &InitArgs, output: Format) -> anyhow::Result<()> {
    let config = NodeConfig::load(args.config.config.as_deref())?;
    let password = admin_password::choose(args.admin_password_file.as_deref())?;
    let report =
        membership::init(&wiring::raft_options(&config), first_variables(&password)).await?;
    admin_password::keep(&config.node.data_dir, &password)?;
    let kept_at = admin_password::kept_at(&config.node.data_dir);
    match &args.admin_password_file {
        Some(_) => eprintln!(
            "the password of the account admin is kept in {}",
            kept_at.display()
        ),
        None => eprintln!(
            "the password of the account admin is {password}, kept in {}",
            kept_at.display()
        ),
    }
    eprintln!(
        "cluster {} made, this is node {} (slot {}); start it with `quorumsql run`",
        report.cluster_id, report.node_id, report.slot
    );
    eprintln!("a token with which the second node can join as a voter:");
    let answer = json!({
        "cluster_id": report.cluster_id, "node_id": report.node_id, "slot": report.slot,
        "token": report.first_token, "admin_password_file": kept_at.to_string_lossy(),
    });
    output.print(&answer, |_| format!("{}\n", report.first_token))
}

/// The rows of a cluster's first entry: the account `admin`, and the variables whose defaults are
/// there for clusters that are upgraded.
fn first_variables(password: &str) -> Vec<SeedRow> {
    let row = |(name, value): (&str, &str)| SeedRow {
        table: "global_variables".into(),
        columns: vec!["variable_name".into(), "variable_value".into()],
        values: vec![Value::Text(name.into()), Value::Text(value.into())],
    };
    [
        ("admin-admin_credentials", &*format!("admin:{password}")),
        ("mysql-enable_load_data_local_infile", "true"),
        ("mysql-read_consistency", "session"),
        ("pgsql-read_consistency", "session"),
    ]
    .map(row)
    .into()
}

async fn join(args: &JoinArgs, output: Format) -> anyhow::Result<()> {
    let config = NodeConfig::load(args.config.config.as_deref())?;
    let report = membership::join(
        &wiring::raft_options(&config),
        &args.token,
        &args.peer,
        args.replace,
    )
    .await?;
    let answer =
        json!({ "cluster_id": report.cluster_id, "node_id": report.node_id, "slot": report.slot });
    output.print(&answer, |_| {
        format!(
            "node {} (slot {}) of cluster {}; start it with `quorumsql run`
",
            report.node_id, report.slot, report.cluster_id
        )
    })?;
    if let Some(replaced) = args.replace {
        eprintln!(
            "note: unless it was a learner, {}",
            membership::exposure(replaced)
        );
    }
    Ok(())
}

fn client_certificate(args: &ClientCertificateArgs, output: Format) -> anyhow::Result<()> {
    let config = NodeConfig::load(args.config.config.as_deref())?;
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
    membership::certify_client_ports(&wiring::raft_options(&config), authority)?;
    let (certificate, authority) = (own.to_string_lossy(), own.with_file_name("client-ca.pem"));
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

async fn raft_rebuild(args: &ConfigArgs, output: Format) -> anyhow::Result<()> {
    let config = NodeConfig::load(args.config.as_deref())?;
    let report = membership::rebuild(&wiring::raft_options(&config)).await?;
    let (index, damaged) = (report.applied_index, report.damaged.to_string_lossy());
    output.print(&json!({ "applied_index": index, "damaged_log": damaged }), |_| {
        format!("new raft log; this node goes on after change {index}; the damaged log is in {damaged}
")
    })
}

fn accept_server(args: &AcceptServerArgs, output: Format) -> anyhow::Result<()> {
    let config = NodeConfig::load(args.config.config.as_deref())?;
    let file = wiring::known_servers(&config);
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

/// Refuses what `run` would, but for a data directory that `init` has yet to fill and ports that a
/// running node may hold.
async fn check_config(args: &ConfigArgs, output: Format) -> anyhow::Result<()> {
    let config = NodeConfig::load(args.config.as_deref())?;
    let data_dir = &config.node.data_dir;
    anyhow::ensure!(
        data_dir.is_dir() || !data_dir.exists(),
        "node.data_dir: {} is not a directory",
        data_dir.display()
    );
    config.listen.check_machine()?;
    formation::seeds(&config)?;
    Telemetry::check(&config)?;
    if config.tls != TlsSection::default() || config.server_certificate().0.exists() {
        wiring::load_certificates(&config)?;
    }
    let text = toml::to_string(&config)?;
    output.print(&config, |_| text)
}
