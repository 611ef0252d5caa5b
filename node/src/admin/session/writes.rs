//! Statements that change rows, LOAD and SAVE.

use std::time::Duration;

use quorumsql_raft::command::{Committed, EditConflicts, Layer, LayerCopy, Op, Outcome, Request, RequestId, Value as RaftValue};
use rusqlite::types::Value;

use super::{AdminSession, done, module_key};
use crate::admin::error::{engine_error, handler_error, rejection};
use crate::admin::parse::CopyCommand;
use crate::admin::variables::{milliseconds, value_or_default};
use crate::admin::{masking, rewrite, versions};
use crate::sql_server::{Done, SqlError, StatementResult};

impl AdminSession {
    pub(super) async fn write(
        &mut self,
        sql: &str,
        params: &[Value],
        target: Option<&(Option<String>, String)>,
    ) -> Result<StatementResult, SqlError> {
        if target.is_some_and(|(_, name)| name == "node_overrides") {
            return Err(handler_error("node_overrides is written by SET NODE n name=value and SET NODE n name=DEFAULT"));
        }
        let client = self.query("", &[]).client;
        let evaluated = rewrite::evaluate_functions(sql, &client).map_err(|error| engine_error(&error))?;
        let text = rewrite::numbered_parameters(&evaluated);
        let params = params.iter().map(to_raft).collect();
        let committed = self.submit(Op::Sql { text, params, masked: masking::masked(sql) }).await?;
        self.last_insert_id = committed.last_insert_id;
        if let Some((_, table)) = target.filter(|(_, table)| committed.affected == 0 && table.ends_with("_hostgroup_attributes"))
            && sql.split_ascii_whitespace().any(|word| word.eq_ignore_ascii_case("UPDATE"))
        {
            self.warn(format!("no row of {table} was changed: a hostgroup has none until you INSERT one"));
        }
        Ok(done(Done {
            affected: committed.affected,
            last_insert_id: u64::try_from(committed.last_insert_id).unwrap_or(0),
            info: String::new(),
            ..Done::default()
        }))
    }

    #[tracing::instrument(name = "admin.load", skip_all, fields(load.modules = ?copy.modules, load.from = ?copy.from, load.to = ?copy.to))]
    pub(super) async fn copy(&mut self, mut copy: CopyCommand) -> Result<StatementResult, SqlError> {
        if copy.modules.len() > 1 {
            let schema = self.context.consensus.schema();
            copy.modules.retain(|module| schema.module(module).is_some());
        }
        let values = self.context.variables().await?;
        let conflicts = match value_or_default(&values, "admin-edit_conflicts") {
            "error" => EditConflicts::Error,
            "off" => EditConflicts::Off,
            _ => EditConflicts::Warn,
        };
        let seen = copy.modules.iter().map(|module| self.seen.get(&module_key(module)).copied()).collect();
        let modules: Vec<String> = copy.modules.iter().map(|module| (*module).to_owned()).collect();
        let CopyCommand { from, to, if_revision, dry_run, force, comment, .. } = copy;
        let op = Op::LayerCopy(LayerCopy { modules: modules.clone(), from, to, if_revision, dry_run, force, comment, seen, conflicts });
        let committed = self.submit(op).await?;
        if to == Layer::Runtime && !dry_run {
            crate::admin::member_ports::warnings(&self.context, &modules).await.into_iter().for_each(|warning| self.warn(warning));
            let mixed = versions::mixed_products(&self.context, &modules).await;
            self.context.facts.load_warnings(&modules).into_iter().chain(mixed).for_each(|warning| self.warn(warning));
        }
        Ok(done(Done { info: committed.info, ..Done::default() }))
    }

    /// One write: through the log, with this connection's identity.
    pub(super) async fn submit(&mut self, op: Op) -> Result<Committed, SqlError> {
        let values = self.context.variables().await?;
        self.sequence += 1;
        let request = Request {
            id: RequestId { client: self.client, seq: self.sequence },
            origin: self.origin(),
            op,
            timeout: milliseconds(&values, "admin-write_timeout_ms").max(Duration::from_millis(1)),
        };
        match self.context.consensus.submit(request).await {
            Outcome::Committed(committed) => {
                self.note_seen(committed.memory.clone());
                committed.warnings.iter().for_each(|warning| self.warn(warning.clone()));
                let said = committed.warnings.iter().any(|warning| warning.contains("not yet live"));
                if !committed.live && committed.revision.is_some() && !said {
                    self.warn(format!("committed at index {}, not yet live here", committed.index));
                }
                Ok(committed)
            }
            Outcome::Rejected(refused) | Outcome::Unknown(refused) => Err(rejection(refused)),
        }
    }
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
