//! `quorumsql rejoin-setup`: writes the files of the service on a database host, and starts the
//! service.
//!
//! ```text
//! find the server ─► ask the nodes ─► log in to the writer ─► write the files ─► start the service
//! ```
//!
//! Nothing is changed before the last check has passed. The command changes neither the cluster nor
//! the server's configuration, and never touches the server's data.

mod args;
mod files;
mod local;
mod mysql;
mod nodes;
mod pgsql;
mod systemd;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorumsql_ctl::output::Format;
use quorumsql_ctl::prompt;
use quorumsql_host::escape::one_line;
use quorumsql_host::process::control_runtime;
use quorumsql_host::user_file;
use serde::Serialize;

pub use self::args::SetupArgs;
use self::files::ServiceFiles;
use self::local::{LocalServer, Software};
use self::nodes::Membership;
use super::config::{Config, account_warning, read_password};

/// The directory in which the package's units look for their files.
const CONFIG_ROOT: &str = "/etc/quorumsql-rejoin";
/// The length of a line of Base64 in a PEM file.
const PEM_LINE: usize = 64;

/// The answer of the command.
#[derive(Default, Serialize)]
struct Report {
    checked: Vec<String>,
    /// The changes, or in a dry run the changes that would be made.
    done: Vec<String>,
    warnings: Vec<String>,
    next: Option<String>,
}

/// Runs `quorumsql rejoin-setup`.
pub fn run(args: &SetupArgs, output: Format) -> anyhow::Result<()> {
    let mut report = Report::default();
    let plan = check(args, &mut report).context("nothing was changed")?;
    let outcome = apply(&plan, args.dry_run, &mut report.done);
    if outcome.is_ok() {
        report.next = next_step(&plan);
    }
    // After a failure, the report says how far the command got.
    output.print(&report, Report::text)?;
    outcome
}

struct Plan {
    local: LocalServer,
    membership: Membership,
    files: ServiceFiles,
}

fn check(args: &SetupArgs, report: &mut Report) -> anyhow::Result<Plan> {
    let local = LocalServer::find(args)?;
    let path = match (&args.config, &local.unit) {
        (Some(path), _) => std::path::absolute(path)?,
        (None, Some(unit)) => {
            systemd::require_units(unit)?;
            Path::new(CONFIG_ROOT).join(format!("{unit}.toml"))
        }
        (None, None) => anyhow::bail!("name the database's unit with --unit"),
    };
    let mut files = ServiceFiles::new(path);
    let authority = read_authority(args)?;
    let password = ask_password(
        args.password_file.as_deref(),
        &format!("the stats account {}", args.user),
        "--password-file",
    )?;
    let membership = ask_nodes(args, &local, authority.as_deref(), &password, report)?;
    report.warnings.extend(account_warning(&args.user));

    files.set("server", membership.server.to_string());
    files.set_path("data_dir", &local.data_dir);
    if let Some(path) = &args.state_dir {
        let path = std::path::absolute(path)?;
        local.require_way_to(&path)?;
        files.set_path("state_dir", &path);
    }
    for (key, command) in [("stop", &args.stop), ("start", &args.start)] {
        if let Some(command) = command {
            let words = words(command);
            let program = words.first().map(Path::new);
            ensure!(
                !program.is_some_and(|program| program.ends_with("pg_ctl")),
                "--{key} runs as root, which pg_ctl refuses. Begin the command with: runuser -u USER --"
            );
            files.set(key, words);
        }
    }
    files.begin_section("cluster");
    files.set("nodes", args.nodes.clone());
    if let Some(authority) = authority {
        files.attach("ca", "ca.pem", authority);
    }
    files.set("user", args.user.as_str());
    files.attach("password_file", "cluster-password", password);
    match &local.software {
        Software::Postgres(server) => server.add(args, &local, &membership, &mut files, report)?,
        Software::Mysql(server) => server.add(args, &local, &membership, &mut files, report)?,
    }
    Config::parse(files.text(), files.path(), local.unit.as_deref())?;
    files.require_no_loss(args.overwrite)?;
    Ok(Plan {
        local,
        membership,
        files,
    })
}

fn ask_nodes(
    args: &SetupArgs,
    local: &LocalServer,
    authority: Option<&str>,
    password: &str,
    report: &mut Report,
) -> anyhow::Result<Membership> {
    // The client reads its CA from a file.
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(authority.unwrap_or_default().as_bytes())?;
    let ca = authority.map(|_| file.path());
    control_runtime()?.block_on(nodes::ask(args, local, ca, password, report))
}

fn apply(plan: &Plan, is_dry_run: bool, done: &mut Vec<String>) -> anyhow::Result<()> {
    let Plan { local, files, .. } = plan;
    let service = local.unit.as_deref().map(systemd::service_of);
    if is_dry_run {
        if !local.data_dir.exists() {
            done.push(format!("would create {}", local.data_dir.display()));
        }
        done.extend(files.describe()?);
        done.extend(service.map(|service| format!("would enable and start {service}")));
        return Ok(());
    }
    if !local.data_dir.exists() {
        local.create_data_dir()?;
        done.push(format!("created {}", local.data_dir.display()));
    }
    let has_changed = files.write(done)?;
    match service {
        Some(service) => systemd::start(&service, has_changed, done)?,
        None => done.push(format!(
            "started nothing: run quorumsql rejoin-service --config {} as root, and the same with --before-start before each start of the server",
            files.path().display()
        )),
    }
    Ok(())
}

fn next_step(plan: &Plan) -> Option<String> {
    let order = format!("quorumsql ctl failover rebuild {}", plan.membership.server);
    if plan.membership.is_in_use {
        None
    } else if crate::files::has_data(&plan.local.data_dir) {
        Some(format!(
            "if the server is no working replica, run on a node: {order}"
        ))
    } else {
        Some(format!("run on a node: {order}"))
    }
}

/// The PEM text of the CA that has signed the nodes' certificates.
fn read_authority(args: &SetupArgs) -> anyhow::Result<Option<String>> {
    if let Some(file) = &args.ca {
        let pem = user_file::read_pem(file);
        return Ok(Some(
            pem.with_context(|| format!("cannot read {}", file.display()))?,
        ));
    }
    Ok(args.ca_base64.as_ref().map(|text| {
        let lines = text.as_bytes().chunks(PEM_LINE);
        let body: Vec<_> = lines.map(String::from_utf8_lossy).collect();
        let body = body.join("\n");
        format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n")
    }))
}

/// Reads the password of `account` from `file`, or else from the terminal. `option` names the file.
fn ask_password(file: Option<&Path>, account: &str, option: &str) -> anyhow::Result<String> {
    let password = match file {
        Some(file) => read_password(file)?,
        None => {
            ensure!(
                prompt::has_terminal(),
                "the password of {account} is needed, and there is no terminal to ask on: add {option} FILE"
            );
            prompt::password(&format!("Password of {account}: "))?
        }
    };
    ensure!(!password.is_empty(), "the password of {account} is empty");
    Ok(password)
}

/// Splits a command at its blanks.
fn words(command: &str) -> Vec<String> {
    command.split_whitespace().map(String::from).collect()
}

fn absolute(path: Option<&PathBuf>) -> std::io::Result<Option<PathBuf>> {
    path.map(std::path::absolute).transpose()
}

impl Report {
    fn text(&self) -> String {
        let mut text = String::new();
        for (label, lines) in [
            ("checked: ", &self.checked[..]),
            ("", &self.done[..]),
            ("warning: ", &self.warnings[..]),
            ("next: ", self.next.as_slice()),
        ] {
            for line in lines {
                text += &format!("{label}{}\n", one_line(line));
            }
        }
        text
    }
}
