//! Reads and writes configuration files on this node. An admin account is not an account of the host, so only files in
//! `[node] import_dir` are accessible.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use quorumsql_documents::import::{FileScope, Import, pgbouncer, proxysql};
use quorumsql_documents::plan::Goal;
use quorumsql_documents::{Document, stored};
use quorumsql_sql::{Done, Rows, SqlError, StatementResult, Value};
use quorumsql_store::command::{Layer, ReadLevel};
use quorumsql_store::tables::{ModuleDescription, Schema};

use super::{AdminSession, ChangeSet, ConfigError, StagedEdits};
use crate::error::handler_error;
use crate::parse::{FileCommand, ImportCommand};
use crate::secrets::Secrets;

/// The file that `LOAD … FROM CONFIG` reads.
const CONFIG_FILE: &str = "proxysql.cnf";

impl AdminSession {
    pub(super) async fn file(
        &mut self,
        command: FileCommand,
        sql: &str,
    ) -> Result<StatementResult, SqlError> {
        let columns = command.columns();
        let rows = |rows| StatementResult::Rows(Rows::text(columns, rows));
        Ok(match command {
            FileCommand::Load(modules) => {
                StatementResult::Done(self.load_from_config(&modules, sql).await?)
            }
            FileCommand::Select => {
                rows(vec![vec![Value::Text(self.export(self.secrets()).await?)]])
            }
            FileCommand::SelectInto(name) => StatementResult::Done(self.save(&name).await?),
            FileCommand::Save(name) => StatementResult::Done(Done {
                affected: 0,
                ..self.save(&name).await?
            }),
            FileCommand::ImportPgbouncer(import) => rows(self.import_pgbouncer(import, sql).await?),
        })
    }

    async fn load_from_config(
        &mut self,
        modules: &[&'static ModuleDescription],
        sql: &str,
    ) -> Result<Done, SqlError> {
        let path = self.path(CONFIG_FILE)?;
        let directory = self.context.import_dir.clone();
        let unreadable = format!("Unable to open or parse config file {}", path.display());
        let read =
            blocking(move || proxysql::file::read(&path, FileScope::Below(&directory))).await;
        let refuse = |why: String| handler_error(format!("{unreadable}: {why}"));
        let mut import = read.map_err(refuse)?;
        import.restrict(modules);
        import.check().map_err(|why| refuse(why.to_string()))?;
        let Import {
            document, findings, ..
        } = proxysql::adapt(import);
        findings
            .iter()
            .for_each(|finding| self.warn(finding.to_string()));
        let affected = (document.variables.len()
            + document.tables.values().map(Vec::len).sum::<usize>()) as u64;
        self.commit_document(
            document,
            Goal::Stage,
            StagedEdits::Refuse,
            ChangeSet {
                text: sql.to_owned(),
                ..ChangeSet::default()
            },
        )
        .await?;
        Ok(Done {
            affected,
            ..Done::default()
        })
    }

    /// MEMORY in the syntax of `proxysql.cnf`.
    async fn export(&mut self, secrets: Secrets) -> Result<String, ConfigError> {
        self.read_config(ReadLevel::Auto, move |connection| {
            let schema = Schema::of(connection)?;
            let modules: Vec<_> = schema.modules.iter().collect();
            let mut document = Document::read(schema, &modules, |table| {
                stored::rows(connection, table, Layer::Memory)
            })?;
            if secrets == Secrets::Masked {
                document.mask();
            }
            Ok(proxysql::file::write(document))
        })
        .await
    }

    async fn save(&mut self, name: &str) -> Result<Done, SqlError> {
        let path = self.path(name)?;
        let directory = self.context.import_dir.clone();
        let text = self.export(Secrets::Shown).await?;
        let done = Done {
            affected: text.len() as u64,
            info: format!("File {} is saved.", path.display()),
            ..Done::default()
        };
        let written = blocking(move || write_private(&directory, &path, &text)).await;
        written
            .map(|()| done)
            .map_err(|why| handler_error(format!("Error writing file {name}: {why}")))
    }

    /// Imports the file. The result has the findings, then the changed rows, then the revision.
    async fn import_pgbouncer(
        &mut self,
        command: ImportCommand,
        sql: &str,
    ) -> Result<Vec<Vec<Value>>, SqlError> {
        let path = self.path(&command.file)?;
        let directory = self.context.import_dir.clone();
        let import = blocking(move || pgbouncer::read(&path, None, FileScope::Below(&directory)))
            .await
            .map_err(handler_error)?;
        if import.needs_consent() && !command.dry_run && !command.ignore_warnings {
            return Err(handler_error(format!(
                "{}. DRY RUN lists all findings, IGNORE WARNINGS accepts them",
                import.findings[0]
            )));
        }
        let options = ChangeSet {
            dry_run: command.dry_run,
            // A preview shows the rows, and warns if they would cost a domain its primary.
            force: command.force || command.dry_run,
            text: sql.to_owned(),
            ..ChangeSet::default()
        };
        let report = self
            .commit_document(import.document, Goal::Apply, StagedEdits::Refuse, options)
            .await?;
        let findings = import.findings.into_iter().map(|finding| {
            [
                finding.class.as_str().into(),
                finding.subject,
                finding.explanation,
            ]
        });
        let changes = report
            .changes
            .into_iter()
            .map(|change| [change.op.to_string(), change.table.into(), change.key]);
        let revision = report.committed.then(|| {
            [
                "committed".into(),
                "revision".into(),
                report.revision.to_string(),
            ]
        });
        Ok(findings
            .chain(changes)
            .chain(revision)
            .map(|row| row.map(Value::Text).to_vec())
            .collect())
    }

    fn path(&self, name: &str) -> Result<PathBuf, SqlError> {
        if name.is_empty() {
            return Err(handler_error("empty file name"));
        }
        let directory = self.context.import_dir.as_path();
        let path = directory.join(name);
        if path.parent() != Some(directory) || path.file_name().is_none() {
            return Err(handler_error(format!(
                "Cannot open file {name}: it must be in {} ([node] import_dir)",
                directory.display()
            )));
        }
        Ok(path)
    }
}

/// Writes a file that only the node's user can read, because the text has passwords. The file appears atomically, and a
/// symbolic link is replaced, not followed.
fn write_private(directory: &Path, path: &Path, text: &str) -> std::io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

async fn blocking<T: Send + 'static, E: ToString>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, String> {
    quorumsql_tasks::spawn_blocking(|| work().map_err(|error| error.to_string()))
        .await
        .unwrap_or_else(|error| Err(error.to_string()))
}
