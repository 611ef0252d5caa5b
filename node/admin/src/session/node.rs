//! Commands that act on this node alone, and need no quorum.

use std::time::{Duration, SystemTime};

use quorumsql_runtime::{LocalChange, LocalOverride, Runtime};
use quorumsql_sql::{Done, SqlError, StatementResult};

use super::{AdminSession, done};
use crate::error::handler_error;
use crate::parse::NodeCommand;

impl AdminSession {
    pub(super) async fn act_on_node(
        &mut self,
        command: NodeCommand,
    ) -> Result<StatementResult, SqlError> {
        let facts = self.context.facts.clone();
        let (life, operator) = facts
            .lifecycle()
            .zip(facts.operator())
            .ok_or_else(|| handler_error("this is no running node"))?;
        let author = format!("{}@{}", self.login.user, self.login.peer);
        let affected = match command {
            NodeCommand::Process(command) => {
                tracing::warn!(author, ?command, "asked for on the admin port");
                life.carry_out(command).await.map(|()| 0)
            }
            NodeCommand::Override(change, time) => self
                .override_locally(&operator.runtime, change, time, author)
                .map(|()| 1),
            NodeCommand::ResetOverrides => Ok(operator
                .runtime
                .overrides
                .remove(&format!("reset by {author}"), |_| true)
                as u64),
        };
        let affected = affected.map_err(handler_error)?;
        operator.runtime.current().await;
        Ok(done(Done {
            affected,
            ..Done::default()
        }))
    }

    fn override_locally(
        &mut self,
        runtime: &Runtime,
        change: LocalChange,
        time: Duration,
        author: String,
    ) -> Result<(), String> {
        let consensus = &self.context.consensus;
        if consensus.status().read_only_reason.is_none() {
            return Err("this node has a quorum, so change all nodes: with SET or UPDATE and LOAD … TO RUNTIME, or with FAILOVER".into());
        }
        let change = change.resolve(&runtime.effective().committed, consensus.schema())?;
        self.warn(format!(
            "{change} on this node only, for {} s or until the quorum returns",
            time.as_secs()
        ));
        if matches!(change, LocalChange::Writer { .. }) {
            self.warn("other nodes may write to another server, and minority_policy does not fence this one: make sure that they do not");
        }
        let unsaved = runtime.overrides.set(LocalOverride {
            change,
            author,
            expires: SystemTime::now() + time,
        })?;
        unsaved.into_iter().for_each(|warning| self.warn(warning));
        Ok(())
    }
}
