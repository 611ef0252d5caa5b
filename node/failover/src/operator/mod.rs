//! Answers the operators' failover commands, on the node that the operator is connected to.
//!
//! ```text
//! admin SQL ───┐                          ┌─► this node's tables: status, locks, history
//!              ├─► command ─► Operator ───┤
//! ctl ─► gRPC ─┘   Selector               └─► the holder (failover::reply): alerts, verdicts, plans, changes
//! ```
//! Answers are the messages of `admin.proto`. Before calling, the SQL and gRPC front ends check
//! rights and wait for a read barrier.

mod command;
mod cutover;
mod handover;
mod history;
mod placement;
mod promotion;
mod rebuild;
mod selector;
mod standing;
mod status;
mod upgrade;

use std::sync::Arc;
use std::time::Duration;

use quorumsql_dataplane::DataPlane;
use quorumsql_errors::NodeError;
use quorumsql_proto::admin::{Plan, ServerVerdict};
use quorumsql_raft::Consensus;
use quorumsql_readiness::REFRESH_TIME;
use quorumsql_runtime::{Effective, Runtime};
use quorumsql_store::command::{Origin, Rejection, random_id};
use quorumsql_tasks::BoxFuture;
use quorumsql_topology::decide::AlertKind;
use quorumsql_topology::management::WATCH_TIME;
use quorumsql_topology::{Domain, Reason};
use rusqlite::Connection;
use tokio::time::Instant;

use self::command::Effect;
pub use self::command::{OperatorCommand, Verb};
pub use self::cutover::{CutoverCheck, FollowingSide};
pub use self::selector::Selector;
use self::selector::{listed, with_server};
pub use self::status::phase_in_effect;
use crate::Failover;
use crate::command::{Action, ChangeOrder, CommandError, HolderRequest, Outcome};
use crate::management::{changes_servers, refusal_in_drill};
use crate::reply::CHECK_TIME;

/// The timeout for the leader's answer to a question.
const QUESTION_TIME: Duration = Duration::from_secs(3);
/// The timeout for a change, in addition to the route lease that the change may have to wait out.
const CHANGE_TIME: Duration = Duration::from_secs(8);
/// The longest wait for a promotion or a cutover, because gRPC and REST calls end after five
/// minutes.
const LONGEST_WAIT: Duration = Duration::from_secs(270);

/// The pause before a command is sent again to a cluster that still watches.
const WATCH_POLL: Duration = Duration::from_millis(250);

/// Answers operators. Cheap to clone.
#[derive(Clone)]
pub struct Operator {
    /// Reads the decided state and its history.
    pub consensus: Consensus,
    /// The domains in force on this node.
    pub runtime: Arc<Runtime>,
    /// Tells which domains are fenced here.
    pub dataplane: DataPlane,
    /// Reaches the leader.
    pub failover: Failover,
}

impl Operator {
    /// The nodes' votes and the verdict on each server.
    pub fn verdicts(
        &self,
        selector: Selector,
    ) -> BoxFuture<'_, Result<Vec<ServerVerdict>, CommandError>> {
        Box::pin(async move {
            let effective = self.runtime.current().await;
            match self
                .question(
                    HolderRequest::Verdicts,
                    &selector.select(&effective.committed.domains)?,
                )
                .await?
            {
                Outcome::Verdicts(verdicts) => Ok(verdicts),
                _ => Err(unexpected_answer()),
            }
        })
    }

    /// The decisions that the leader would make now.
    pub fn evaluate(&self, selector: Selector) -> BoxFuture<'_, Result<Vec<Plan>, CommandError>> {
        Box::pin(async move {
            let effective = self.runtime.current().await;
            self.evaluations(&selector.select(&effective.committed.domains)?)
                .await
        })
    }

    /// The leader's plan for each domain, with the alerts and the rehearsal.
    async fn evaluations(&self, domains: &[&Domain]) -> Result<Vec<Plan>, CommandError> {
        match self.question(HolderRequest::Evaluate, domains).await? {
            Outcome::Plans(plans) => Ok(plans),
            _ => Err(unexpected_answer()),
        }
    }

    /// Carries out `command` in one domain after the other, and stops at the first error.
    pub fn change<'a>(
        &'a self,
        command: &'a OperatorCommand,
        origin: Origin,
    ) -> BoxFuture<'a, Result<Vec<Plan>, CommandError>> {
        Box::pin(async move {
            let effective = self.runtime.current().await;
            let domains = self.concerned(command, &effective).await?;
            let Effect::Decision(action) = &command.effect else {
                return Ok(vec![
                    self.save_placement(domains[0], &effective, &command.options, origin)
                        .await?,
                ]);
            };
            let is_managed = domains.iter().any(|domain| domain.is_managed());
            let acts_outside = matches!(action, Action::TakeOver | Action::Cutover { .. })
                || is_managed && changes_servers(action);
            if acts_outside && self.consensus.identity().is_drill() {
                return Err(refusal_in_drill());
            }
            self.check_rebuild(action, &effective.committed.domains, domains[0])?;
            if matches!(action, Action::Cutover { .. }) {
                self.check_cutover(domains[0])?;
            }
            // A request needs an id even if the operator gave none, because the request is sent again
            // when the leader changes.
            let request_id = command.request_id.clone().unwrap_or(random_key()?);
            let action = action.clone();
            let options = command.options.clone();
            let order = ChangeOrder {
                action,
                options,
                user: origin.actor,
                address: origin.client_addr,
                request_id,
            };
            let mut plans = Vec::new();
            for (done, domain) in domains.iter().enumerate() {
                match self.order_after_watch(domain, &order).await {
                    Ok(plan) => plans.push(plan),
                    Err(error) if done == 0 || order.options.dry_run => return Err(error),
                    Err(error) => {
                        return Err(error.with_note(&format!(
                            "already done in {}",
                            listed(domains[..done].iter().map(|domain| domain.id))
                        )));
                    }
                }
            }
            Ok(plans)
        })
    }

    /// The domains that `command` changes: at least one.
    async fn concerned<'a>(
        &self,
        command: &OperatorCommand,
        effective: &'a Effective,
    ) -> Result<Vec<&'a Domain>, CommandError> {
        let mut selector = command.selector;
        if matches!(command.effect, Effect::Decision(Action::Cutover { .. })) {
            selector = selector.preferring_pgsql();
        }
        if let Some(id) = &command.decision_id {
            let found = self.history(selector, 1, Some(id.clone())).await?.pop();
            let found = found.ok_or_else(|| {
                CommandError::NotFound(format!("SHOW FAILOVER HISTORY has no decision {id}"))
            })?;
            selector = Selector::new(&found.protocol, Some(found.writer_hostgroup))?;
        }
        let domains = selector.select(&effective.committed.domains)?;
        if domains.is_empty() {
            return Err(CommandError::NotFound(
                "RUNTIME has no failover domain, such as a row of *_replication_hostgroups".into(),
            ));
        }
        if let Effect::Decision(action) = &command.effect
            && let Some(server) = action.server()
        {
            return with_server(&domains, server);
        }
        Ok(domains)
    }

    /// Like [`Self::order`], but outwaits the watch of a restored cluster: a recovery script may
    /// promote a server right after the start.
    async fn order_after_watch(
        &self,
        domain: &Domain,
        order: &ChangeOrder,
    ) -> Result<Plan, CommandError> {
        let deadline = Instant::now() + WATCH_TIME * 2;
        loop {
            match self.order(domain, order).await {
                Err(CommandError::Refused { reason, .. })
                    if reason == AlertKind::Watching.as_str() && Instant::now() < deadline =>
                {
                    tokio::time::sleep(WATCH_POLL).await
                }
                result => return result,
            }
        }
    }

    async fn order(&self, domain: &Domain, order: &ChangeOrder) -> Result<Plan, CommandError> {
        if !order.options.dry_run {
            self.consensus.refuse_on_satellite().map_err(rejected)?;
        }
        let request = HolderRequest::Change(domain.id.to_string(), order.clone());
        let began = Instant::now();
        let checks = match order.action {
            Action::Cutover { .. } => CHECK_TIME,
            _ => REFRESH_TIME,
        };
        match self
            .failover
            .ask(request, CHANGE_TIME + checks + domain.policy.route_lease)
            .await
            .map_err(|error| self.with_way_out(error))??
        {
            Outcome::Plans(mut plans) => plans.pop().ok_or_else(unexpected_answer),
            Outcome::Committed(id) => {
                let late = CommandError::Unknown(format!(
                    "decision {id} is committed, but this node has not applied it yet"
                ));
                let found = self.history(Selector::default(), 1, Some(id)).await;
                let first = found.ok().and_then(|mut found| found.pop()).ok_or(late)?;
                if first.reason == Reason::Cutover.as_str() {
                    return self.cutover_outcome(domain, first, began).await;
                }
                self.outcome(domain, first, order.action.server()).await
            }
            _ => Err(unexpected_answer()),
        }
    }

    async fn question(
        &self,
        about: fn(Vec<String>) -> HolderRequest,
        domains: &[&Domain],
    ) -> Result<Outcome, CommandError> {
        const NO_HOLDER: &str = "no leader answers this node: it keeps the roles that it knows, and cannot show what the nodes see, or the cluster's \
                                 alerts. See stats_cluster_nodes, and monitor.* for its own probes";
        let request = about(domains.iter().map(|domain| domain.id.to_string()).collect());
        self.failover
            .ask(request, QUESTION_TIME)
            .await
            .map_err(|_| self.with_way_out(CommandError::Unavailable(NO_HOLDER.into())))?
    }

    /// On a node without a quorum, adds to `error` the command that can still redirect the node's
    /// writes.
    fn with_way_out(&self, error: CommandError) -> CommandError {
        if self.consensus.status().read_only_reason.is_none() {
            return error;
        }
        error.with_note(
            "to name a primary here: SET LOCAL OVERRIDE WRITER OF HOSTGROUP n 'host:port'",
        )
    }

    /// Reads this node's tables on a blocking thread.
    async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, CommandError> {
        let consensus = self.consensus.clone();
        let unreadable = |error: &dyn std::error::Error| {
            CommandError::Unavailable(format!("cannot read the failover tables: {error}"))
        };
        let result = quorumsql_tasks::spawn_blocking(move || work(&consensus.reader()?)).await;
        result
            .map_err(|error| unreadable(&error))?
            .map_err(|error| unreadable(&error))
    }
}

fn random_key() -> Result<String, CommandError> {
    Ok(u128::from_be_bytes(random_id().map_err(CommandError::Unavailable)?).to_string())
}

fn rejected(rejection: Rejection) -> CommandError {
    match rejection.error() {
        Some(NodeError::ChangeUnknown) => CommandError::Unknown(rejection.message),
        Some(NodeError::ConfigReadOnly) => CommandError::Unavailable(rejection.message),
        _ => CommandError::Refused {
            reason: "refused".into(),
            text: rejection.message,
        },
    }
}

fn unexpected_answer() -> CommandError {
    CommandError::Unknown("the leader's answer does not fit the request".into())
}

/// Reads a column that holds a count or an index.
fn number(row: &rusqlite::Row<'_>, column: &str) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}

/// Reads a column that holds a JSON list of servers.
fn servers(row: &rusqlite::Row<'_>, column: &str) -> rusqlite::Result<Vec<String>> {
    Ok(serde_json::from_str(&row.get::<_, String>(column)?).unwrap_or_default())
}
