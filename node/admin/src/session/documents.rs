//! Commits configuration documents, for `ctl apply`, imports and `LOAD … FROM CONFIG`.

use quorumsql_documents::plan::{DocumentPlan, Goal};
use quorumsql_documents::{Document, DocumentError, stored};
use quorumsql_errors::NodeError;
use quorumsql_sql::SqlError;
use quorumsql_store::command::ReadLevel;
use quorumsql_store::revisions::{self, RevisionError, RowDiff};
use quorumsql_store::tables::Schema;
use quorumsql_tasks::BoxFuture;
use rusqlite::Connection;

use super::{AdminSession, ChangeSet};
use crate::error::{handler_error, rejection};
use crate::parse::CopyCommand;
use crate::variables::milliseconds;

/// Without rows in one of these tables no client is served, so [`OTHER_TABLES`] leaves them out.
const VITAL_TABLES: [&str; 4] = [
    "mysql_servers",
    "mysql_users",
    "pgsql_servers",
    "pgsql_users",
];
/// The word in [`ChangeSet::allow_empty`] for all tables but the [`VITAL_TABLES`].
const OTHER_TABLES: &str = "others";

/// How a document treats rows of its modules that are changed in MEMORY and not loaded yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StagedEdits {
    /// The commit fails, so that nobody's work is lost.
    Refuse,
    /// The commit overwrites the staged rows.
    Discard,
}

/// The changes that a commit has made in RUNTIME, or would make.
pub struct CommitReport {
    /// The rows that differ.
    pub changes: Vec<RowDiff>,
    /// The new revision if `committed`, or else the current revision.
    pub revision: u64,
    /// Whether a new revision was made.
    pub committed: bool,
}

/// Why the configuration was not read or changed.
#[derive(thiserror::Error, Debug)]
pub enum ConfigError {
    /// The document has a mistake.
    #[error(transparent)]
    Document(#[from] DocumentError),
    /// The history lacks the revision, or cannot be read.
    #[error(transparent)]
    Revision(#[from] RevisionError),
    /// The tables cannot be read.
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
    /// A statement or the commit was refused.
    #[error(transparent)]
    Refused(#[from] SqlError),
}

impl ConfigError {
    /// Whether the same change may succeed later: the cluster has no leader, its queue is full, or
    /// the outcome is unknown.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        let Self::Refused(refusal) = self else {
            return false;
        };
        refusal
            .error()
            .is_some_and(|error| error.is_transient() || error == NodeError::ChangeUnknown)
    }

    /// Whether another change was in the way, so that a new plan may succeed.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.error() == Some(NodeError::RevisionConflict))
    }
}

impl From<ConfigError> for SqlError {
    fn from(error: ConfigError) -> Self {
        match error {
            ConfigError::Refused(error) => error,
            other => handler_error(other.to_string()),
        }
    }
}

impl AdminSession {
    /// Runs `work` on one committed state of the stored tables.
    pub async fn read_config<T: Send + 'static>(
        &mut self,
        level: ReadLevel,
        work: impl FnOnce(&Connection) -> Result<T, ConfigError> + Send + 'static,
    ) -> Result<T, ConfigError> {
        // This read is the base of a change, so the write timeout applies.
        let time = milliseconds(&*self.context.variables().await?, "admin-write_timeout_ms");
        if let Some(warning) = self
            .context
            .consensus
            .barrier(level, time)
            .await
            .map_err(rejection)?
            .warning
        {
            self.warn(warning);
        }
        self.context
            .read(self.owner(), |_, connection| {
                Ok(work(&*connection.transaction()?))
            })
            .await?
    }

    /// Plans the change on this node and commits through the leader, which refuses if the modules have changed
    /// meanwhile.
    pub fn commit_document(
        &mut self,
        mut document: Document,
        goal: Goal,
        staged: StagedEdits,
        mut options: ChangeSet,
    ) -> BoxFuture<'_, Result<CommitReport, ConfigError>> {
        Box::pin(async move {
            check_table_names(&options.allow_empty)?;
            document.check_filled_in()?;
            let allowed = if options.force {
                Vec::new()
            } else {
                options.allow_empty.clone()
            };
            let previous = options.previous.take();
            // `run FILE` has none of the options of `ctl apply`.
            let is_served = previous.is_some();
            let planning = self.read_config(ReadLevel::Linearizable, move |connection| {
                let plan =
                    DocumentPlan::new(Schema::of(connection)?, &document, goal, |table, layer| {
                        stored::rows(connection, table, layer)
                    })?;
                let index: i64 =
                    connection.query_row("SELECT last_index FROM main.raft_meta", [], |row| {
                        row.get(0)
                    })?;
                if !allowed.is_empty() && !plan.emptied.is_empty() {
                    check_emptied(&plan.emptied, &allowed, is_served)?;
                }
                if let Some(previous) = &previous {
                    plan.check_ownership(previous, &document)?;
                }
                Ok((plan, revisions::current(connection)?, index.unsigned_abs()))
            });
            let (plan, revision, index) = planning.await?;
            let password_warning = plan.password_warning();
            let DocumentPlan {
                modules,
                changes,
                discarded,
                statements,
                emptied,
                ..
            } = plan;
            check_revision(options.if_revision, revision)?;
            if let Some(RowDiff { table, key, .. }) = discarded.first() {
                let edits = format!(
                    "MEMORY has edits that are not loaded ({} in all, first {table} {key})",
                    discarded.len()
                );
                match staged {
                    StagedEdits::Discard => self.warn(format!("{edits}: applying discards them")),
                    StagedEdits::Refuse if is_served => {
                        return Err(conflict(format!("{edits}: load or undo them first")));
                    }
                    StagedEdits::Refuse => {
                        return Err(conflict(format!(
                            "{edits}: load them, undo them, or use `ctl apply --discard-staged`"
                        )));
                    }
                }
            }
            if let Some(warning) = password_warning {
                self.warn(warning);
            }
            if changes.is_empty() && statements.is_empty() {
                return Ok(CommitReport {
                    changes,
                    revision,
                    committed: false,
                });
            }
            let load = goal == Goal::Apply;
            let dry_run = options.dry_run;
            if !dry_run {
                self.check_writable().await?;
            }
            // `unchanged_since` ensures that the tables which were checked are the only ones emptied.
            if emptied.is_empty() {
                options.allow_empty.clear();
            }
            let done = self
                .commit_changes(ChangeSet {
                    statements,
                    modules,
                    load,
                    unchanged_since: load.then_some(index),
                    ..options
                })
                .await?;
            let made = done.revision.filter(|_| !dry_run);
            Ok(CommitReport {
                changes,
                revision: made.unwrap_or(revision),
                committed: made.is_some(),
            })
        })
    }

    /// Runs `ROLLBACK CONFIG TO revision`, and reports the result like [`Self::commit_document`].
    pub fn commit_rollback(
        &mut self,
        to: u64,
        module: Option<&'static str>,
        options: ChangeSet,
    ) -> BoxFuture<'_, Result<CommitReport, ConfigError>> {
        Box::pin(async move {
            let checking = self.read_config(ReadLevel::Linearizable, move |connection| {
                revisions::check_known(connection, to)?;
                Ok(revisions::current(connection)?)
            });
            let revision = checking.await?;
            let ChangeSet {
                if_revision,
                dry_run,
                force,
                comment,
                ..
            } = options;
            let load = CopyCommand {
                if_revision,
                dry_run,
                force,
                comment,
                ..CopyCommand::load(module.into_iter().collect())
            };
            let (done, changes) = self.roll_back(to, load).await?;
            let made = done.revision.filter(|_| !dry_run);
            Ok(CommitReport {
                changes,
                revision: made.unwrap_or(revision),
                committed: made.is_some(),
            })
        })
    }

    /// Takes the warnings of the last statement, or of the whole session if no statement has run.
    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }
}

fn check_table_names(allowed: &[String]) -> Result<(), ConfigError> {
    let is_unknown =
        |name: &&String| *name != OTHER_TABLES && Schema::newest().table(name).is_none();
    match allowed.iter().find(is_unknown) {
        Some(name) => Err(handler_error(format!("--allow-empty: no such table: {name}")).into()),
        None => Ok(()),
    }
}

/// Refuses a document that empties a table which `allowed` does not cover.
fn check_emptied(emptied: &[&str], allowed: &[String], is_served: bool) -> Result<(), ConfigError> {
    let is_named = |table: &str| allowed.iter().any(|name| name == table);
    let is_allowed =
        |table: &str| is_named(table) || (is_named(OTHER_TABLES) && !VITAL_TABLES.contains(&table));
    match emptied.iter().find(|table| !is_allowed(table)) {
        Some(table) if is_served => Err(handler_error(format!(
            "the file would remove all rows of {table}; if that is meant, first delete them with \
             SQL, and add FORCE to its LOAD"
        ))
        .into()),
        Some(table) => Err(handler_error(format!(
            "the file would remove all rows of {table}; to confirm, name that table in \
             --allow-empty, or in allowEmpty of the Helm chart"
        ))
        .into()),
        None => Ok(()),
    }
}

fn check_revision(expected: Option<u64>, revision: u64) -> Result<(), ConfigError> {
    match expected {
        Some(expected) if expected != revision => Err(conflict(format!(
            "revision conflict: the cluster is at {revision}, expected {expected}"
        ))),
        _ => Ok(()),
    }
}

fn conflict(message: String) -> ConfigError {
    SqlError::of(NodeError::RevisionConflict.with(message)).into()
}
