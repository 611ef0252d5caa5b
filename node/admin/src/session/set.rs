//! SET: variables of the cluster, of one node, and of this connection.

use quorumsql_runtime::validate_variables::check_override;
use quorumsql_sql::{Done, SqlError, StatementResult};
use quorumsql_store::command::{Op, ReadLevel, Value as RaftValue};
use quorumsql_store::tables::{Schema, is_secret_variable, needs_upgrade};

use super::{AdminSession, done};
use crate::error::handler_error;
use crate::parse::SetCommand;
use crate::variables::decided_by_the_bootstrap_file;

impl AdminSession {
    pub(super) async fn set(&mut self, set: SetCommand) -> Result<StatementResult, SqlError> {
        let (name, affected) = match set {
            SetCommand::ReadLevel(level) => {
                self.read_level = match level.as_str() {
                    "auto" => ReadLevel::Auto,
                    "local" => ReadLevel::Local,
                    "linearizable" => ReadLevel::Linearizable,
                    _ => {
                        return Err(handler_error(
                            "read_level is 'auto', 'local' or 'linearizable'",
                        ));
                    }
                };
                return Ok(done(Done::default()));
            }
            SetCommand::ReadAfter(index) => {
                self.read_after = index;
                return Ok(done(Done::default()));
            }
            SetCommand::Unknown(name) => (name, 0),
            SetCommand::Node {
                node_id,
                name,
                value,
            } => return self.set_override(node_id, name, value).await,
            SetCommand::Variable { name, value }
                if name == "admin-version" && value != quorumsql_store::tables::ADMIN_VERSION =>
            {
                return Err(handler_error(
                    "admin-version is the version of the binary and cannot be set",
                ));
            }
            SetCommand::Variable { name, value }
                if matches!(
                    name.as_str(),
                    "mysql-interfaces" | "pgsql-interfaces" | "mcp-interfaces"
                ) =>
            {
                let node_id = self.context.consensus.identity().node_id;
                return self.set_override(node_id, name, Some(value)).await;
            }
            SetCommand::Variable { name, value } => {
                let affected = self.set_variable(&name, value).await?;
                (name, affected)
            }
        };
        if affected > 0 {
            if let Some(note) = decided_by_the_bootstrap_file(&name) {
                self.warn(note);
            }
            return Ok(done(Done {
                affected,
                ..Done::default()
            }));
        }
        let info = format!("ERROR: Unknown global variable: '{name}'.");
        self.warn(info.clone());
        Ok(done(Done {
            info,
            ..Done::default()
        }))
    }

    /// Writes a row of `global_variables`, and returns the number of changed rows.
    async fn set_variable(&mut self, name: &str, value: String) -> Result<u64, SqlError> {
        let schema = self.context.consensus.schema();
        if schema.variable(name).is_none() && Schema::newest().variable(name).is_some() {
            return Err(handler_error(needs_upgrade(&format!("variable {name}"))));
        }
        // A deleted row is inserted again, because the variable still exists.
        let text = if schema.variable(name).is_some() {
            "INSERT INTO main.global_variables (variable_value, variable_name) VALUES (?1, ?2) \
                     ON CONFLICT (variable_name) DO UPDATE SET variable_value = excluded.variable_value"
        } else {
            "UPDATE main.global_variables SET variable_value = ?1 WHERE variable_name = ?2"
        };
        let text = text.to_owned();
        // An unknown name may be the misspelt name of a secret.
        let is_secret = is_secret_variable(name) || schema.variable(name).is_none();
        let masked = if is_secret {
            format!("SET {name}='***'")
        } else {
            format!("SET {name}='{value}'")
        };
        let params = vec![RaftValue::Text(value), RaftValue::Text(name.to_owned())];
        let committed = self
            .submit(Op::Sql {
                text,
                params,
                masked,
            })
            .await?;
        Ok(committed.affected)
    }

    async fn set_override(
        &mut self,
        node_id: u64,
        name: String,
        value: Option<String>,
    ) -> Result<StatementResult, SqlError> {
        if !self
            .context
            .consensus
            .status()
            .members
            .iter()
            .any(|member| member.node_id == node_id)
        {
            return Err(handler_error(format!(
                "no member of the cluster has node id {node_id}; stats_cluster_nodes lists them"
            )));
        }
        if name == "admin-version" || decided_by_the_bootstrap_file(&name).is_some() {
            return Err(handler_error(format!(
                "{name} is decided by the node itself and cannot be overridden"
            )));
        }
        let schema = self.context.consensus.schema();
        match &value {
            Some(value) => check_override(schema, &name, value).map_err(handler_error)?,
            None if schema.variable(&name).is_none() => {
                return Err(handler_error(format!("unknown variable {name}")));
            }
            None => {}
        }
        let at_start = schema
            .variable(&name)
            .is_some_and(|variable| variable.restart);
        let is_unbuilt =
            schema
                .variable(&name)
                .zip(value.as_deref())
                .is_some_and(|(variable, value)| {
                    quorumsql_documents::unbuilt::is_unmet(variable, value)
                });
        self.submit(Op::NodeOverride {
            node_id,
            name: name.clone(),
            value,
        })
        .await?;
        if is_unbuilt {
            self.warn(format!(
                "stored, and without effect in this version: {name}"
            ));
        }
        if at_start {
            self.warn(format!(
                "{name} takes effect at the next start of node {node_id}"
            ));
        }
        Ok(done(Done {
            affected: 1,
            ..Done::default()
        }))
    }
}
