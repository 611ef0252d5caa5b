//! Commands that form a whole transaction: `ROLLBACK CONFIG`, `ctl apply` and imports.

use std::collections::BTreeMap;

use quorumsql_documents::Document;
use quorumsql_sql::{Done, Rows, SqlError, StatementResult};
use quorumsql_stats::audit::AuditEvent;
use quorumsql_store::command::{Committed, Op, Value};
use quorumsql_store::revisions::{self, Baseline, RowDiff};

use super::transaction::Transaction;
use super::{AdminSession, done};
use crate::error::handler_error;
use crate::parse::CopyCommand;
use crate::show_config::{DIFF_COLUMNS, diff_lines};

/// Statements on MEMORY and an optional LOAD, which are committed together.
#[derive(Default)]
pub struct ChangeSet {
    /// The text and parameters of each statement.
    pub statements: Vec<(String, Vec<Value>)>,
    /// The modules that are changed, e.g. `MYSQL USERS`.
    pub modules: Vec<String>,
    /// The applied index at which the change was planned. The commit fails if one of the modules has changed since.
    pub unchanged_since: Option<u64>,
    /// The commit fails unless the cluster has this revision.
    pub if_revision: Option<u64>,
    /// Whether the modules are loaded to RUNTIME.
    pub load: bool,
    /// Whether the change is only checked, not committed.
    pub dry_run: bool,
    /// Whether the LOAD has FORCE.
    pub force: bool,
    /// The tables that a document may empty without `force`, as in `ctl apply --allow-empty`.
    pub allow_empty: Vec<String>,
    /// The previous version of a served file. The document may then undo only what that version
    /// wrote.
    pub previous: Option<Document>,
    /// The comment that history stores.
    pub comment: String,
    /// The statement that history and audit show for the change.
    pub text: String,
}

impl AdminSession {
    /// Commits all of `changes` or nothing.
    pub(crate) async fn commit_changes(
        &mut self,
        changes: ChangeSet,
    ) -> Result<Committed, SqlError> {
        self.refuse_in_transaction()?;
        let text = changes.text.clone();
        let _progress = self.show_progress(&text);
        let result = self.try_changes(changes).await;
        self.transaction = Transaction::Closed;
        result.inspect_err(|error| {
            self.context.audit.record(
                AuditEvent::Error,
                &self.origin(),
                &text,
                &error.mysql_code.to_string(),
            )
        })
    }

    async fn try_changes(&mut self, changes: ChangeSet) -> Result<Committed, SqlError> {
        let ChangeSet {
            statements,
            modules,
            unchanged_since,
            if_revision,
            load,
            dry_run,
            force,
            allow_empty,
            previous: _,
            comment,
            text,
        } = changes;
        let may_empty = !force && !allow_empty.is_empty();
        let command = CopyCommand {
            dry_run,
            force: force || may_empty,
            comment,
            ..CopyCommand::load(self.module_names(&modules))
        };
        let draft = self.draft().await?;
        let staging = draft.run(move |draft| {
            draft.set_title(&text);
            draft.require(if_revision, &modules, unchanged_since)?;
            statements.into_iter().try_for_each(|(text, params)| {
                draft
                    .execute(&Op::Sql {
                        text,
                        params,
                        masked: String::new(),
                    })
                    .map(drop)
            })
        });
        staging.await?;
        let checked = if load {
            if may_empty {
                self.check_unforced(command.modules.clone()).await?;
            }
            self.copy_modules(command, &BTreeMap::new()).await?
        } else {
            Committed::default()
        };
        if dry_run {
            Ok(checked)
        } else {
            self.commit(BTreeMap::new()).await
        }
    }

    /// The SQL form of [`Self::roll_back`].
    pub(super) async fn roll_back_config(
        &mut self,
        revision: u64,
        load: CopyCommand,
    ) -> Result<StatementResult, SqlError> {
        let dry_run = load.dry_run;
        let (committed, changes) = self.roll_back(revision, load).await?;
        Ok(match dry_run {
            true => StatementResult::Rows(Rows::text(&DIFF_COLUMNS, diff_lines(changes))),
            false => done(Done {
                tag: "ROLLBACK CONFIG".into(),
                info: committed.info,
                ..Done::default()
            }),
        })
    }

    /// Rolls back to `revision`, with the modules (none = all) and options of `load`. Also returns the changes in
    /// RUNTIME.
    pub(crate) async fn roll_back(
        &mut self,
        revision: u64,
        load: CopyCommand,
    ) -> Result<(Committed, Vec<RowDiff>), SqlError> {
        self.refuse_in_transaction()?;
        if revision == 0 {
            return Err(handler_error("revisions count from 1"));
        }
        if !load.dry_run {
            self.check_writable().await?;
        }
        let result = self.try_rollback(revision, load).await;
        self.transaction = Transaction::Closed;
        result
    }

    async fn try_rollback(
        &mut self,
        revision: u64,
        load: CopyCommand,
    ) -> Result<(Committed, Vec<RowDiff>), SqlError> {
        let CopyCommand {
            modules: named,
            if_revision,
            force,
            ..
        } = load.clone();
        let draft = self.draft().await?;
        let staging = draft.run(move |draft| {
            let module = named
                .first()
                .map_or(String::new(), |module| format!(" FOR {module}"));
            draft.set_title(&format!(
                "ROLLBACK CONFIG TO {revision}{module}{}",
                if force { " FORCE" } else { "" }
            ));
            draft.require(if_revision, &[], None)?;
            draft.restore(revision, &named)
        });
        let (modules, warnings) = staging.await?;
        warnings.into_iter().for_each(|warning| self.warn(warning));
        let load = CopyCommand {
            modules: self.module_names(&modules),
            if_revision: None,
            ..load
        };
        let modules = load.modules.clone();
        let dry_run = load.dry_run;
        let changes = match modules.is_empty() {
            true => Vec::new(),
            false => {
                self.read_tables(move |_, connection| {
                    Ok(revisions::diff(connection, &modules, Baseline::Runtime)?)
                })
                .await?
            }
        };
        let checked = self.copy_modules(load, &BTreeMap::new()).await?;
        let committed = if dry_run {
            checked
        } else {
            self.commit(BTreeMap::new()).await?
        };
        Ok((
            Committed {
                warnings: self.warnings.clone(),
                ..committed
            },
            changes,
        ))
    }

    /// Refuses a command that is a whole transaction. Inside a larger transaction, a failure halfway could not be
    /// undone.
    pub(super) fn refuse_in_transaction(&self) -> Result<(), SqlError> {
        if self.transaction.is_open() {
            return Err(handler_error(
                "this command is a transaction by itself: COMMIT or ROLLBACK the open one first",
            ));
        }
        Ok(())
    }

    fn module_names(&self, modules: &[String]) -> Vec<&'static str> {
        let schema = self.context.consensus.schema();
        modules
            .iter()
            .filter_map(|name| schema.module(name))
            .map(|module| module.name)
            .collect()
    }
}
