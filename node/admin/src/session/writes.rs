//! Statements that change rows, LOAD and SAVE.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumsql_sql::{Done, Rows, SqlError, StatementResult};
use quorumsql_store::command::{
    Committed, EditConflicts, Layer, LayerCopy, Op, Outcome, RejectionKind, Request, RequestId,
    Value as RaftValue,
};
use quorumsql_store::revisions::{self, Baseline};
use rusqlite::types::Value;

use super::transaction::{AfterCommit, Transaction};
use super::{AdminSession, done, module_key};
use crate::error::{WriteError, engine_error, handler_error};
use crate::parse::CopyCommand;
use crate::secrets::{Secrets, check_write};
use crate::show_config::{DIFF_COLUMNS, diff_lines};
use crate::variables::{is_on, milliseconds, value_or_default};
use crate::{masking, older_insert, rewrite, versions};

impl AdminSession {
    pub(super) async fn write(
        &mut self,
        sql: &str,
        params: &[Value],
        target: Option<&(Option<String>, String)>,
    ) -> Result<StatementResult, SqlError> {
        if target.is_some_and(|(_, name)| name == "node_overrides") {
            return Err(handler_error(
                "node_overrides is written by SET NODE n name=value and SET NODE n name=DEFAULT",
            ));
        }
        if target.is_some_and(|(_, name)| name == "mcp_user_tokens") {
            return Err(handler_error(
                "mcp_user_tokens is written by MCP TOKEN CREATE FOR 'user' and MCP TOKEN REVOKE 'token_id'",
            ));
        }
        let client = self.query("", &[]).client;
        let evaluated =
            rewrite::evaluate_functions(sql, &client).map_err(|error| engine_error(&error))?;
        let text = rewrite::numbered_parameters(&evaluated);
        let schema = self.context.consensus.schema();
        let text = target
            .and_then(|(_, table)| older_insert::with_column_list(schema, table, &text))
            .unwrap_or(text);
        let (text, params) = self.run_local_selects(text, params).await?;
        if self.secrets() == Secrets::Masked {
            let text = text.clone();
            self.context
                .read(None, move |_, connection| check_write(connection, &text))
                .await?;
        }
        let params = params.iter().map(to_raft).collect();
        let committed = self
            .submit(Op::Sql {
                text,
                params,
                masked: masking::masked(sql),
            })
            .await?;
        self.last_insert_id = committed.last_insert_id;
        if let Some((_, table)) = target.filter(|(_, table)| {
            committed.affected == 0 && table.ends_with("_hostgroup_attributes")
        }) && sql
            .split_ascii_whitespace()
            .any(|word| word.eq_ignore_ascii_case("UPDATE"))
        {
            self.warn(format!(
                "no row of {table} was changed: a hostgroup has none until you INSERT one"
            ));
        }
        Ok(done(Done {
            affected: committed.affected,
            last_insert_id: u64::try_from(committed.last_insert_id).unwrap_or(0),
            info: String::new(),
            ..Done::default()
        }))
    }

    #[tracing::instrument(name = "admin.load", skip_all, fields(load.modules = ?copy.modules, load.from = ?copy.from, load.to = ?copy.to))]
    pub(super) async fn copy(
        &mut self,
        mut copy: CopyCommand,
    ) -> Result<StatementResult, SqlError> {
        if copy.modules.len() > 1 {
            let schema = self.context.consensus.schema();
            copy.modules
                .retain(|module| schema.module(module).is_some());
        }
        let may_skip = is_on(&*self.context.variables().await?, "admin-load_partial")
            && copy.only.is_none()
            && !self.transaction.is_open();
        let committed = match self.copy_modules(copy.clone(), &self.seen.clone()).await {
            Err(refusal) if may_skip && refusal.kind == RejectionKind::InvalidRow => {
                self.load_valid_rows(copy.clone()).await?
            }
            result => result?,
        };
        if copy.dry_run {
            self.staged_diff(copy).await
        } else {
            Ok(done(Done {
                info: committed.info,
                ..Done::default()
            }))
        }
    }

    /// The answer to a DRY RUN that found no error.
    async fn staged_diff(
        &mut self,
        CopyCommand { modules, only, .. }: CopyCommand,
    ) -> Result<StatementResult, SqlError> {
        self.barrier(self.read_level).await?;
        let mut diff = self
            .read_tables(move |_, connection| {
                Ok(revisions::diff(
                    &*connection.transaction()?,
                    &modules,
                    Baseline::Runtime,
                )?)
            })
            .await?;
        diff.retain(|row| {
            only.as_ref()
                .is_none_or(|name| row.key.starts_with(&format!("('{name}'")))
        });
        Ok(StatementResult::Rows(Rows::text(
            &DIFF_COLUMNS,
            diff_lines(diff),
        )))
    }

    /// Runs a LOAD or SAVE. `seen` has the states of MEMORY that the client has read, to detect edit conflicts.
    pub(super) async fn copy_modules(
        &mut self,
        command: CopyCommand,
        seen: &BTreeMap<String, u64>,
    ) -> Result<Committed, WriteError> {
        let values = self.context.variables().await?;
        let conflicts = match value_or_default(&values, "admin-edit_conflicts") {
            "error" => EditConflicts::Error,
            "off" => EditConflicts::Off,
            _ => EditConflicts::Warn,
        };
        let CopyCommand {
            modules,
            only,
            from,
            to,
            if_revision,
            dry_run,
            force,
            comment,
            wait_all,
        } = command;
        let seen = modules
            .iter()
            .map(|module| seen.get(&module_key(module)).copied())
            .collect();
        let names = modules;
        let modules: Vec<String> = names.iter().copied().map(String::from).collect();
        let after = AfterCommit {
            modules: if to == Layer::Runtime {
                modules.clone()
            } else {
                Vec::new()
            },
            wait_all,
        };
        let copy = LayerCopy {
            modules,
            only,
            from,
            to,
            if_revision,
            dry_run,
            force,
            comment,
            seen,
            conflicts,
        };
        let may_empty = lists_account(
            value_or_default(&values, "admin-force_empty_load"),
            &self.login.user,
        );
        let mut committed = match self.submit(Op::LayerCopy(copy.clone())).await {
            // FORCE is added only where it is needed, so that the audit shows when the variable made a difference.
            Err(refusal) if may_empty && refusal.kind == RejectionKind::EmptiesTable => {
                self.check_unforced(names).await?;
                let comment = format!("[admin-force_empty_load] {}", copy.comment)
                    .trim_end()
                    .to_owned();
                self.submit(Op::LayerCopy(LayerCopy {
                    force: true,
                    comment,
                    ..copy
                }))
                .await?
            }
            result => result?,
        };
        match &mut self.transaction {
            _ if dry_run => {}
            Transaction::Writing(_, pending) => {
                pending
                    .modules
                    .retain(|module| !after.modules.contains(module));
                pending.modules.extend(after.modules);
                pending.wait_all = pending.wait_all.max(wait_all);
            }
            _ => self.after_commit(after, &mut committed).await?,
        }
        Ok(committed)
    }

    /// Adds the warnings about the loaded modules, and waits for the other members if `WAIT ALL` was given.
    pub(super) async fn after_commit(
        &mut self,
        AfterCommit { modules, wait_all }: AfterCommit,
        committed: &mut Committed,
    ) -> Result<(), SqlError> {
        if !modules.is_empty() {
            self.report_faults(&modules, committed)?;
            crate::member_ports::warnings(&self.context, &modules)
                .await
                .into_iter()
                .for_each(|warning| self.warn(warning));
            let mixed = versions::mixed_products(&self.context, &modules).await;
            self.context
                .facts
                .load_warnings(&modules)
                .into_iter()
                .chain(mixed)
                .for_each(|warning| self.warn(warning));
        }
        let Some(timeout) = wait_all else {
            return Ok(());
        };
        let missing = self
            .context
            .consensus
            .wait_for_members(committed.index, modules, timeout)
            .await;
        let status = self.context.consensus.status();
        let (absent, late): (Vec<_>, Vec<_>) = status
            .members
            .iter()
            .filter(|member| missing.contains(&member.node_id))
            .partition(|member| member.is_absent());
        let names: Vec<&str> = late.iter().map(|member| &*member.name).collect();
        self.warn_of_absent_satellites();
        if names.is_empty() {
            committed.info += if absent.is_empty() {
                ", live on all nodes"
            } else {
                ", live on all nodes but absent satellites"
            };
        } else {
            let text = format!(
                "not confirmed within {} ms by {}",
                timeout.as_millis(),
                names.join(", ")
            );
            committed.info += &format!(", {text}");
            self.warn(format!("committed, but {text}"));
        }
        Ok(())
    }

    /// Fails a committed LOAD whose changes this node cannot put in force. A fault that the LOAD did not cause, as in
    /// an unchanged module of LOAD ALL, is only a warning.
    fn report_faults(&mut self, modules: &[String], committed: &Committed) -> Result<(), SqlError> {
        let Some(operator) = self.context.facts.operator() else {
            return Ok(());
        };
        let effective = operator.runtime.effective();
        let faults = effective.committed.faults.iter();
        for fault in faults.filter(|fault| modules.iter().any(|name| name == fault.module)) {
            let is_subject = modules.len() == 1 || fault.index >= committed.index;
            if is_subject && fault.is_total() {
                let info = &committed.info;
                return Err(handler_error(format!(
                    "committed ({info}), but one module is not in force on this node: {fault}"
                )));
            }
            self.warn(fault.to_string());
        }
        Ok(())
    }

    /// Adds a write to the open transaction, or else commits the write through the leader.
    pub(super) async fn submit(&mut self, op: Op) -> Result<Committed, WriteError> {
        if self.transaction.is_open() {
            return self.add_to_transaction(op).await;
        }
        let values = self.context.variables().await?;
        self.sequence += 1;
        let request = Request {
            id: RequestId {
                client: self.client,
                seq: self.sequence,
            },
            origin: self.origin(),
            timeout: milliseconds(&values, "admin-write_timeout_ms").max(Duration::from_millis(1))
                + self.context.consensus.extra_time(&op),
            op,
        };
        match self.context.consensus.submit(request).await {
            Outcome::Committed(committed) => {
                self.note_seen(committed.memory.clone());
                committed
                    .warnings
                    .iter()
                    .for_each(|warning| self.warn(warning.clone()));
                Ok(committed)
            }
            Outcome::Rejected(refused) | Outcome::Unknown(refused) => Err(refused.into()),
        }
    }
}

/// Whether `list` names `user` or is `all`.
fn lists_account(list: &str, user: &str) -> bool {
    list.trim().eq_ignore_ascii_case("all")
        || list.split([',', ';']).any(|name| name.trim() == user)
}

fn to_raft(value: &Value) -> RaftValue {
    match value {
        Value::Null => RaftValue::Null,
        Value::Integer(number) => RaftValue::Integer(*number),
        Value::Real(number) => RaftValue::Real(*number),
        Value::Text(text) => RaftValue::Text(text.clone()),
        Value::Blob(bytes) => RaftValue::Blob(bytes.clone()),
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_sql::Face;

    use super::*;
    use crate::tests::script::single_node;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn wait_all_waits_for_the_node_that_was_asked_like_for_the_others() {
        let node = single_node().await;
        let mut session = node.session("admin", Face::Mysql).await;
        let consensus = session.context.consensus.clone();
        let index = consensus.watch().borrow().index;
        for (live_index, time, expected) in [
            (0, 50, ", not confirmed within 50 ms by node1"),
            (index, 60_000, ", live on all nodes"),
        ] {
            consensus.runtime_live(live_index);
            let mut late = Committed {
                index,
                live: false,
                ..Committed::default()
            };
            session
                .after_commit(
                    AfterCommit {
                        modules: Vec::new(),
                        wait_all: Some(Duration::from_millis(time)),
                    },
                    &mut late,
                )
                .await
                .unwrap();
            assert_eq!(late.info, expected);
        }
    }
}
