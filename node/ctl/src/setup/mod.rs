//! `ctl setup` and `ctl doctor`. The nodes check and plan; this module collects passwords and
//! prints the results.

mod text;
mod url;

use std::path::Path;

use quorumsql_host::admin_password;
use quorumsql_proto::admin::setup_client::SetupClient;
use quorumsql_proto::admin::{CheckRequest, SetupRequest, SetupResponse};
use quorumsql_proto::limits::{CALL_TIME, MAX_DOCUMENT_BYTES};
use tonic::{Code, Status};

use crate::args::GrpcArgs;
use crate::args::setup::SetupArgs;
use crate::exit::ExitError;
use crate::output::{Format, write};
use crate::{Connection, connect_for, prompt, warn};

const APP_PASSWORD: &str = "QUORUMSQL_APP_PASSWORD";
const DBA_PASSWORD: &str = "QUORUMSQL_DBA_PASSWORD";
const EXECUTOR_PASSWORD: &str = "QUORUMSQL_EXECUTOR_PASSWORD";
const MONITOR_PASSWORD: &str = "QUORUMSQL_MONITOR_PASSWORD";
/// The exit code for wrong arguments.
const USAGE: u8 = 2;

type Client = SetupClient<Connection>;

async fn client(connection: &GrpcArgs) -> anyhow::Result<Client> {
    let connection = connect_for(connection, CALL_TIME).await?;
    Ok(SetupClient::new(connection).max_decoding_message_size(MAX_DOCUMENT_BYTES))
}

pub(super) async fn doctor(connection: &GrpcArgs, format: Format) -> anyhow::Result<()> {
    let report = client(connection).await?.check(CheckRequest {}).await;
    let report = report.map_err(ExitError::from)?.into_inner();
    warn(&report.warnings);
    format.print(&report, text::doctor)?;
    anyhow::ensure!(
        text::problems(&report.problems, "critical") == 0,
        ExitError::differences("the cluster has a critical alert")
    );
    anyhow::ensure!(
        text::errors(&report.findings) == 0,
        ExitError::differences("a check has failed")
    );
    Ok(())
}

/// Doctor's findings on stored code that pins sessions, as warnings.
pub(super) async fn pin_warnings(connection: &GrpcArgs) -> anyhow::Result<Vec<String>> {
    let report = client(connection).await?.check(CheckRequest {}).await;
    let findings = report
        .map_err(ExitError::from)?
        .into_inner()
        .findings
        .into_iter();
    let pins = findings.filter(|finding| finding.check == "pins");
    Ok(pins
        .map(|finding| format!("{}. {}", finding.message, finding.action))
        .collect())
}

pub(super) async fn setup(
    connection: &GrpcArgs,
    args: &SetupArgs,
    format: Format,
) -> anyhow::Result<()> {
    let must_confirm =
        format == Format::Text && !args.yes && !args.dry_run && prompt::has_terminal();
    let mut request = request(args)?;
    request.dry_run |= must_confirm;
    let mut client = client(connection).await?;
    let mut response = run(&mut client, &request).await?;
    if response.needs_password {
        request.password = Some(ask_password(&request)?);
        response = run(&mut client, &request).await?;
    }
    if format == Format::Text {
        write(&text::checks_and_plan(&response, &[]))?;
    }
    // Apply even a plan without changes, because a dry run skips the test read.
    let needs_account = !response.monitor_account.is_empty();
    if must_confirm && (!response.blocked || needs_account) {
        let is_wanted = if needs_account {
            prompt::confirm("Create the account, and apply the plan if the checks then pass?")?
        } else {
            !text::has_changes(&response) || prompt::confirm("Apply this plan?")?
        };
        anyhow::ensure!(is_wanted, "nothing was changed");
        (request.dry_run, request.expected_revision) = (false, Some(response.revision));
        let shown = response.findings;
        response = run(&mut client, &request).await?;
        if response.blocked || needs_account || text::has_failed_handover(&response) {
            write(&text::checks_and_plan(&response, &shown))?;
        }
    }
    warn(&response.warnings);
    format.print(&response, |response| text::outcome(response, args.dry_run))?;
    if response.blocked {
        let force = if response.changes.is_some() {
            ", or add --force to apply the plan anyway"
        } else {
            ""
        };
        let besides = if request.dry_run || response.monitor_account.is_empty() {
            ""
        } else {
            " else"
        };
        let message = format!(
            "nothing{besides} was changed: fix the errors above and run the same command again{force}"
        );
        return Err(ExitError::differences(&message).into());
    }
    anyhow::ensure!(
        !text::has_failed_handover(&response),
        ExitError::differences(
            "the plan is applied, but the handover of replication has failed: fix the errors above and run the same command again"
        )
    );
    Ok(())
}

/// The part of the request that the URL or the list of servers gives.
fn target(args: &SetupArgs) -> Result<SetupRequest, &'static str> {
    if let Some(url) = &args.url {
        return url::parse(url);
    }
    let (protocol, servers) = if args.mysql.is_empty() {
        ("pgsql", &args.pgsql)
    } else {
        ("mysql", &args.mysql)
    };
    if servers.iter().any(|server| server.contains("://")) {
        let request = url::parse(&servers.join(","))?;
        return (request.protocol == protocol)
            .then_some(request)
            .ok_or("the URL is for the other protocol");
    }
    Ok(SetupRequest {
        protocol: protocol.into(),
        servers: servers.clone(),
        ..SetupRequest::default()
    })
}

fn dba_password(args: &SetupArgs) -> anyhow::Result<String> {
    let Some(user) = &args.dba_user else {
        return Ok(String::new());
    };
    match password(args.dba_password_file.as_deref(), DBA_PASSWORD)? {
        Some(password) => Ok(password),
        None if prompt::has_terminal() => {
            prompt::password(&format!("Password of {user} on the database servers: "))
        }
        None => {
            let message = format!(
                "the password of {user} is needed: set {DBA_PASSWORD}, or add --dba-password-file FILE"
            );
            Err(ExitError::new(USAGE, &message).into())
        }
    }
}

fn request(args: &SetupArgs) -> anyhow::Result<SetupRequest> {
    let target = target(args).map_err(|message| ExitError::new(USAGE, message))?;
    let user = args.app_user.clone().unwrap_or(target.user);
    anyhow::ensure!(
        !user.is_empty(),
        ExitError::new(USAGE, "name the application's account with --user")
    );
    let of_url = target.password.filter(|_| args.app_password_file.is_none());
    Ok(SetupRequest {
        protocol: target.protocol,
        servers: target.servers,
        user,
        password: of_url.or(password(args.app_password_file.as_deref(), APP_PASSWORD)?),
        database: args.database.clone().unwrap_or(target.database),
        split: args.split,
        read_consistency: args.read_consistency.clone().unwrap_or_default(),
        monitor_user: args.monitor_user.clone().unwrap_or_default(),
        monitor_password: password(args.monitor_password_file.as_deref(), MONITOR_PASSWORD)?,
        dry_run: args.dry_run,
        force: args.force,
        expected_revision: None,
        require_tls: target.require_tls,
        dba_user: args.dba_user.clone().unwrap_or_default(),
        dba_password: dba_password(args)?,
        managed: args.managed,
        executor_password: if args.managed {
            password(args.executor_password_file.as_deref(), EXECUTOR_PASSWORD)?
        } else {
            None
        },
    })
}

fn password(file: Option<&Path>, variable: &str) -> anyhow::Result<Option<String>> {
    let of_environment = || std::env::var(variable).ok().filter(|it| !it.is_empty());
    Ok(file
        .map(admin_password::read)
        .transpose()?
        .or_else(of_environment))
}

/// Gets the password of a user that the cluster does not know yet.
fn ask_password(request: &SetupRequest) -> anyhow::Result<String> {
    let user = &request.user;
    let usual = if request.protocol == "pgsql" {
        "PGPASSWORD"
    } else {
        "MYSQL_PWD"
    };
    if let Some(password) = password(None, usual)? {
        eprintln!("The password of {user} is taken from {usual}.");
        return Ok(password);
    }
    let missing = format!(
        "the password of {user} on the database servers is needed, and there is no terminal to \
         ask on: set {APP_PASSWORD}, or add --password-file FILE"
    );
    anyhow::ensure!(prompt::has_terminal(), ExitError::new(USAGE, &missing));
    prompt::password(&format!("Password of {user} on the database servers: "))
}

async fn run(client: &mut Client, request: &SetupRequest) -> Result<SetupResponse, ExitError> {
    let response = client
        .run(request.clone())
        .await
        .map_err(|status| match status.code() {
            Code::Unauthenticated => ExitError::from(Status::unauthenticated(format!(
                "the cluster refuses the admin account ({}): set QUORUMSQL_ADMIN_PASSWORD, or add \
             --admin-password-file FILE; --user and --password-file name the application here",
                status.message()
            ))),
            Code::InvalidArgument => ExitError::new(USAGE, status.message()),
            _ => status.into(),
        });
    Ok(response?.into_inner())
}
