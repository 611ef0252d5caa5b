//! `ctl import`: reads the source on this machine and sends the node a document, as `ctl apply` does.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use anyhow::Context as _;
use mysql_async::OptsBuilder;
use quorumsql_documents::import::{FileScope, Finding, Import, pgbouncer, proxysql};
use quorumsql_documents::{unbuilt, yaml};
use quorumsql_host::admin_password;
use quorumsql_proto::admin::{ApplyRequest, CommitOptions, CommitResponse};
use quorumsql_store::command::Layer;
use serde::Serialize;
use tonic::Status;

use super::{answer, client, options, text, warn};
use crate::args::GrpcArgs;
use crate::args::config::{ImportArgs, ImportSource, SourceLayer};
use crate::exit::ExitError;
use crate::output::Format;
use crate::{line, pxc_handler};

/// The time limit for reading a running ProxySQL.
const READ_TIME: Duration = Duration::from_secs(120);

/// The output of `ctl import`.
#[derive(Serialize)]
struct ImportReport<'a> {
    findings: &'a [Finding],
    #[serde(flatten)]
    plan: Option<&'a CommitResponse>,
}

pub(super) async fn run(
    connection: &GrpcArgs,
    source: &ImportSource,
    format: Format,
) -> anyhow::Result<()> {
    let (mut import, args, name) = match source {
        ImportSource::PxcHandler { file } => {
            let sql = pxc_handler::import(file)?;
            return format.print(&serde_json::json!({ "sql": sql }), |_| sql.clone());
        }
        ImportSource::ProxysqlConfig { file, import } => (
            proxysql::migrate_file(proxysql::file::read(file, FileScope::Anywhere)?),
            import,
            file.display().to_string(),
        ),
        ImportSource::ProxysqlDb { file, import } => (
            proxysql::migrate(proxysql::database::read(file)?),
            import,
            file.display().to_string(),
        ),
        ImportSource::Pgbouncer {
            file,
            userlist,
            import,
        } => (
            pgbouncer::read(file, userlist.as_deref(), FileScope::Anywhere)?,
            import,
            file.display().to_string(),
        ),
        ImportSource::ProxysqlLive {
            address: (host, port),
            source_user,
            source_password_file,
            layer,
            import,
        } => {
            let password = match source_password_file {
                Some(file) => admin_password::read(file)?,
                None => {
                    std::env::var("QUORUMSQL_SOURCE_PASSWORD").unwrap_or_else(|_| "admin".into())
                }
            };
            let login = OptsBuilder::default()
                .ip_or_hostname(host)
                .tcp_port(*port)
                .user(Some(source_user))
                .pass(Some(password));
            (
                read_live(login, *layer).await?,
                import,
                format!("{host}:{port}"),
            )
        }
    };
    for name in &args.skip {
        anyhow::ensure!(
            import.skip(name),
            "--skip {name}: the source has no such table or variable"
        );
    }
    import.check()?;
    if let Some(path) = &args.write {
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path);
        let written =
            file.and_then(|mut file| file.write_all(yaml::write(&import.document).as_bytes()));
        written.with_context(|| format!("cannot write {}", path.display()))?;
        warn(unbuilt::warning(&import.document).as_slice());
        warn(unchecked_code(&import).as_slice());
        return report(&import, None, format);
    }
    // A database and a running ProxySQL hold real passwords, which no environment may replace.
    if matches!(
        source,
        ImportSource::ProxysqlConfig { .. } | ImportSource::Pgbouncer { .. }
    ) {
        import.document.fill_in(|name| std::env::var(name).ok())?;
    }
    submit(connection, &import, args, format, &name).await
}

async fn read_live(login: OptsBuilder, layer: SourceLayer) -> anyhow::Result<Import> {
    let layer = match layer {
        SourceLayer::Memory => Layer::Memory,
        SourceLayer::Runtime => Layer::Runtime,
        SourceLayer::Disk => Layer::Disk,
    };
    let read = tokio::time::timeout(READ_TIME, proxysql::live::read(login, layer)).await;
    Ok(proxysql::migrate(read.context(
        "the source's admin port did not answer in time",
    )??))
}

async fn submit(
    connection: &GrpcArgs,
    import: &Import,
    args: &ImportArgs,
    format: Format,
    source: &str,
) -> anyhow::Result<()> {
    let stopped = args.apply && import.needs_consent() && !args.accept_findings;
    let comment = args
        .commit
        .comment
        .clone()
        .unwrap_or_else(|| format!("import of {source}"));
    let is_preview = !args.apply || stopped;
    let options = Some(CommitOptions {
        dry_run: is_preview,
        // A preview shows the rows, and warns if they would cost a domain its primary.
        force: args.commit.force || is_preview,
        comment,
        ..options(&args.commit)
    });
    let request = ApplyRequest {
        document: yaml::write(&import.document),
        options,
        discard_staged: false,
        allow_empty: Vec::new(),
    };
    let response = client(connection).await?.apply(request).await;
    let done = answer(response.map_err(without_line));
    report(import, done.as_ref().ok(), format)?;
    warn(&done?.warnings);
    anyhow::ensure!(
        !stopped,
        ExitError::differences(
            "not applied: read the findings, then use --skip or --accept-findings"
        )
    );
    if args.apply {
        // The import is committed, so a failed check must not fail the command.
        let warnings = crate::setup::pin_warnings(connection).await;
        warn(&warnings.unwrap_or_else(|error| {
            vec![format!(
                "triggers, views and functions were not checked: {error}"
            )]
        }));
    } else {
        warn(unchecked_code(import).as_slice());
    }
    Ok(())
}

/// Tells how to learn of the stored code that pins, if the import has servers. An import that is not
/// applied logs in to none of them.
fn unchecked_code(import: &Import) -> Option<String> {
    let commands = [
        (
            "pgsql_servers",
            "quorumsql ctl setup --dry-run --pgsql HOST:PORT --user NAME",
        ),
        (
            "mysql_servers",
            "quorumsql ctl setup --dry-run --mysql HOST:PORT --user NAME",
        ),
    ];
    let (_, command) = commands.into_iter().find(|(table, _)| {
        let servers = import.document.tables.get(*table);
        servers.is_some_and(|rows| !rows.is_empty())
    })?;
    Some(format!(
        "triggers, views and functions were not checked. --apply names those that will pin \
         their sessions. To see them without a change, run: {command}"
    ))
}

/// Removes the line number from an error. The number refers to the converted document, which the
/// user has never seen.
pub(super) fn without_line(status: Status) -> Status {
    let located = status.message().strip_prefix("line ");
    match located.and_then(|rest| rest.split_once(": ")) {
        Some((_, cause)) => Status::new(status.code(), cause),
        None => status,
    }
}

fn report(import: &Import, plan: Option<&CommitResponse>, format: Format) -> anyhow::Result<()> {
    format.print(
        &ImportReport {
            findings: &import.findings,
            plan,
        },
        |report| {
            report
                .findings
                .iter()
                .map(|finding| line(&finding.to_string()))
                .chain(report.plan.map(text::commit))
                .collect()
        },
    )
}
