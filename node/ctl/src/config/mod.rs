//! The client of the gRPC services Config and Sql. Answers go to standard output, warnings to
//! standard error.

mod import;
mod sql;
pub(crate) mod text;

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_documents::yaml;
use quorumsql_host::user_file;
use quorumsql_proto::admin::config_client::ConfigClient;
use quorumsql_proto::admin::{
    ApplyRequest, Changes, CommitOptions, CommitResponse, DiffRequest, GetConfigRequest,
    HistoryRequest, RollbackRequest, WatchRequest,
};
use quorumsql_proto::limits::{CALL_TIME, MAX_DOCUMENT_BYTES};
use tonic::Code;

use super::exit::ExitError;
use super::{Connection, connect_for, line, warn};
use crate::args::GrpcArgs;
use crate::args::config::{ApplyArgs, CommitArgs, ConfigCommand, ConfigVerb};
use crate::output::{Format, write};

pub(super) async fn run(
    connection: &GrpcArgs,
    command: &ConfigCommand,
    format: Format,
) -> anyhow::Result<()> {
    match command {
        ConfigCommand::Apply(args) => apply(connection, args, format).await,
        ConfigCommand::Config(verb) => config(connection, verb, format).await,
        ConfigCommand::Import(source) => import::run(connection, source, format).await,
        ConfigCommand::Sql { execute } => sql::run(connection, execute.clone(), format).await,
    }
}

async fn client(connection: &GrpcArgs) -> anyhow::Result<ConfigClient<Connection>> {
    Ok(ConfigClient::new(connect_for(connection, CALL_TIME).await?)
        .max_decoding_message_size(MAX_DOCUMENT_BYTES))
}

async fn config(connection: &GrpcArgs, verb: &ConfigVerb, format: Format) -> anyhow::Result<()> {
    let client = async || client(connection).await;
    match verb {
        ConfigVerb::Apply(args) => apply(connection, args, format).await,
        ConfigVerb::Get {
            modules,
            from,
            with_defaults,
        } => {
            let json = format == Format::Json;
            let request = GetConfigRequest {
                modules: modules.clone(),
                from: from.clone(),
                with_defaults: *with_defaults,
                json,
            };
            let got = answer(client().await?.get(request).await)?;
            warn(&got.warnings);
            write(&if json {
                got.document
            } else {
                format!("# read at revision {}\n{}", got.revision, got.document)
            })
        }
        ConfigVerb::Diff {
            modules,
            from,
            to,
            exit_code,
        } => {
            let diff = answer(
                client()
                    .await?
                    .diff(DiffRequest {
                        modules: modules.clone(),
                        from: from.clone(),
                        to: to.clone(),
                    })
                    .await,
            )?;
            warn(&diff.warnings);
            format.print(&diff, |diff| text::changes(diff.changes.as_ref()))?;
            if *exit_code {
                expect_none(diff.changes.as_ref())
            } else {
                Ok(())
            }
        }
        ConfigVerb::History { module, limit } => {
            let history = answer(
                client()
                    .await?
                    .history(HistoryRequest {
                        module: module.clone().unwrap_or_default(),
                        limit: *limit,
                    })
                    .await,
            )?;
            warn(&history.warnings);
            format.print(&history, |history| text::history(&history.revisions))
        }
        ConfigVerb::Rollback {
            to,
            module,
            dry_run,
            commit,
        } => {
            let options = Some(CommitOptions {
                dry_run: *dry_run,
                ..options(commit)
            });
            let request = RollbackRequest {
                to: Some(*to),
                module: module.clone().unwrap_or_default(),
                options,
            };
            print_commit(format, &answer(client().await?.rollback(request).await)?)
        }
        ConfigVerb::Watch { module, after } => {
            let request = WatchRequest {
                module: module.clone().unwrap_or_default(),
                after_revision: *after,
            };
            let mut revisions = answer(client().await?.watch(request).await)?;
            while let Some(revision) = revisions.message().await.map_err(ExitError::from)? {
                format.print(&revision, text::revision)?;
            }
            Ok(())
        }
    }
}

/// The lines of `ctl status` about changes that are not in force: edits in MEMORY, and the drift from
/// a served file.
pub(crate) async fn pending_changes(connection: &GrpcArgs) -> String {
    let (staged, drift) = tokio::join!(
        changed_tables(connection, "memory"),
        changed_tables(connection, "file")
    );
    let mut text = String::new();
    if let Some(Ok(tables)) = staged {
        text += &line(&format!(
            "staged     edits of {tables} were never loaded; quorumsql ctl config diff shows them"
        ));
    }
    match drift {
        Some(Ok(tables)) => {
            text += &line(&format!(
                "drift      the node differs from its file in {tables}; quorumsql ctl config diff --to file shows how"
            ));
        }
        Some(Err(status)) if status.code() == Code::FailedPrecondition => {
            text += &line(&format!(
                "drift      the file is not in force: {}",
                status.message()
            ));
        }
        // The node serves no file, or is too old to compare one.
        Some(Err(_)) | None => {}
    }
    if text.is_empty() { text } else { text + "\n" }
}

/// The names of the tables in which the version `to` differs from RUNTIME. `None` if there are none, or
/// if the node does not answer at once, as without a quorum.
async fn changed_tables(connection: &GrpcArgs, to: &str) -> Option<tonic::Result<String>> {
    const PATIENCE: Duration = Duration::from_secs(2);
    let request = DiffRequest {
        to: to.into(),
        ..DiffRequest::default()
    };
    let diff = async { Some(client(connection).await.ok()?.diff(request).await) };
    let changes = match tokio::time::timeout(PATIENCE, diff).await.ok()?? {
        Ok(answer) => answer.into_inner().changes?,
        Err(status) => return Some(Err(status)),
    };
    let names = Vec::from_iter(changes.tables.into_iter().map(|changed| changed.table));
    (!names.is_empty()).then(|| Ok(names.join(", ")))
}

async fn apply(connection: &GrpcArgs, args: &ApplyArgs, format: Format) -> anyhow::Result<()> {
    let document = read_document(&args.file)
        .with_context(|| format!("cannot read {}", args.file.display()))?;
    let filled = fill_in(&document)?;
    let is_rewritten = filled.is_some();
    let options = Some(CommitOptions {
        dry_run: args.dry_run,
        ..options(&args.commit)
    });
    let done = answer(
        client(connection)
            .await?
            .apply(ApplyRequest {
                document: filled.unwrap_or(document),
                options,
                discard_staged: args.discard_staged,
                allow_empty: args.allow_empty.clone(),
            })
            .await
            .map_err(|status| {
                if is_rewritten {
                    import::without_line(status)
                } else {
                    status
                }
            }),
    )?;
    print_commit(format, &done)?;
    if args.exit_code {
        expect_none(done.changes.as_ref())
    } else {
        Ok(())
    }
}

/// The document with the environment's values for its `${NAME}`; `None` if it has no such name.
fn fill_in(text: &str) -> anyhow::Result<Option<String>> {
    if !text.contains("${") {
        return Ok(None);
    }
    let (mut document, lines) = yaml::parse_with_lines(text)?;
    let filled = document.fill_in(|name| std::env::var(name).ok());
    let has_any = filled.map_err(|error| lines.locate(error))?;
    Ok(has_any.then(|| yaml::write(&document)))
}

fn read_document(file: &Path) -> anyhow::Result<String> {
    let text = if file.as_os_str() == "-" {
        user_file::read_from(io::stdin(), MAX_DOCUMENT_BYTES)?
    } else {
        user_file::read(file, MAX_DOCUMENT_BYTES)?
    };
    yaml::check_encoding(&text)?;
    Ok(text)
}

fn options(args: &CommitArgs) -> CommitOptions {
    let comment = args.comment.clone().unwrap_or_default();
    CommitOptions {
        dry_run: false,
        expected_revision: args.expect_revision,
        force: args.force,
        comment,
    }
}

fn answer<T>(response: tonic::Result<tonic::Response<T>>) -> Result<T, ExitError> {
    Ok(response?.into_inner())
}

fn expect_none(changes: Option<&Changes>) -> anyhow::Result<()> {
    anyhow::ensure!(
        changes.is_none_or(|changes| changes.tables.is_empty()),
        ExitError::differences("there are differences")
    );
    Ok(())
}

fn print_commit(format: Format, done: &CommitResponse) -> anyhow::Result<()> {
    warn(&done.warnings);
    format.print(done, text::commit)
}
