//! The exchange with a host that rebuilds its server: the order, and the host's reports.

use quorumsql_config::{Protocol, ServerAddress};
use quorumsql_proto::admin::{Plan, RebuildOrder, RebuildReport};
use quorumsql_store::command::Origin;
use quorumsql_tasks::BoxFuture;
use quorumsql_topology::promotion::rebuild::{StandbyHistory, obstacle};
use quorumsql_topology::rejoin::{Standing, Timelines};
use quorumsql_topology::{Domain, DomainState};
use rusqlite::{Connection, params};

use super::command::Effect;
use super::selector::with_server;
use super::standing::with_history;
use super::{Operator, OperatorCommand, Selector};
use crate::command::{Action, CommandError, HostReport, Options};

const MAX_PROGRESS_CHARS: usize = 1000;

/// The last role version that `FORCE` has made, or that the history has forgotten.
const FORCED_AT: &str = "SELECT max(min(role_version_before),
        max(iif(action = 'open' AND reason = 'operator', role_version_after, 0)))
    FROM main.failover_decisions WHERE protocol = ?1 AND writer_hostgroup = ?2 AND result = 'committed'";

impl Operator {
    /// Passes a host's report to the leader.
    pub fn report_rebuild(
        &self,
        report: RebuildReport,
        origin: Origin,
    ) -> BoxFuture<'_, Result<Vec<Plan>, CommandError>> {
        Box::pin(async move {
            let selector = Selector::new(&report.protocol, None)?;
            let event = (!report.event.is_empty()).then(|| report.event.parse());
            let event = event.transpose().map_err(CommandError::Invalid)?;
            let mut replaced_at = None;
            let mut history = None;
            if event.is_some() {
                replaced_at = self.replaced_at(selector, &report.server).await?;
                history = self.standby_history(selector, &report.server).await?;
            }
            let progress = report.progress.chars().take(MAX_PROGRESS_CHARS);
            let action = Action::ReportRebuild {
                report: HostReport {
                    id: report.id,
                    event,
                    progress: progress
                        .map(|character| {
                            if character.is_control() {
                                ' '
                            } else {
                                character
                            }
                        })
                        .collect(),
                    has_stopped: report.has_stopped,
                    has_written: report.has_written,
                    replaced_at,
                    history,
                },
                server: report.server,
            };
            let command = OperatorCommand {
                selector,
                decision_id: None,
                effect: Effect::Decision(action),
                options: Options {
                    reason: String::new(),
                    dry_run: false,
                    expected_role_version: None,
                },
                request_id: None,
            };
            self.change(&command, origin).await
        })
    }

    /// The present role version, if the standing of `server` is `replaced`.
    async fn replaced_at(
        &self,
        selector: Selector,
        server: &str,
    ) -> Result<Option<u64>, CommandError> {
        let effective = self.runtime.current().await;
        let domains = with_server(&selector.select(&effective.committed.domains)?, server)?;
        let standings = self.standings(selector, Some(server)).await?.servers;
        let is_replaced =
            matches!(&standings[..], [one] if one.standing == Standing::Replaced.as_str());
        Ok(domains
            .first()
            .filter(|_| is_replaced)
            .map(|domain| effective.states.of(domain).role_version))
    }

    /// What the history says about `server`; `None` unless that server is PostgreSQL.
    async fn standby_history(
        &self,
        selector: Selector,
        server: &str,
    ) -> Result<Option<StandbyHistory>, CommandError> {
        let effective = self.runtime.current().await;
        let domains = with_server(&selector.select(&effective.committed.domains)?, server)?;
        let Some(domain) = domains
            .into_iter()
            .find(|domain| domain.id.protocol == Protocol::Pgsql)
        else {
            return Ok(None);
        };
        let mut members = domain.members.iter().map(|member| &member.address);
        let Some(standby) = members.find(|member| member.to_string() == server).cloned() else {
            return Ok(None);
        };
        let index = effective.states.index;
        let state = effective.states.of(domain).clone();
        let domain = domain.clone();
        self.read(move |connection| {
            let timelines = with_history(connection, &domain, &standby, index, |history| {
                Timelines::of(state.highest_timeline, history)
            })?;
            Ok(Some(StandbyHistory {
                role_version: state.role_version,
                forced_at: forced_at(connection, &domain, &state)?,
                timelines,
            }))
        })
        .await
    }

    /// Refuses a rebuild that another domain could object to.
    pub(super) fn check_rebuild(
        &self,
        action: &Action,
        all: &[Domain],
        chosen: &Domain,
    ) -> Result<(), CommandError> {
        let (Action::Rebuild { server, .. } | Action::ReportRebuild { server, .. }) = action else {
            return Ok(());
        };
        let is_shared = all.iter().any(|other| {
            other.id != chosen.id
                && other
                    .members
                    .iter()
                    .any(|member| member.address.to_string() == *server)
        });
        if is_shared {
            return Err(CommandError::Refused {
                reason: "configured".into(),
                text: format!("{server} belongs to several failover domains"),
            });
        }
        Ok(())
    }
}

fn forced_at(
    connection: &Connection,
    domain: &Domain,
    state: &DomainState,
) -> rusqlite::Result<u64> {
    let key = params![domain.id.protocol_name(), domain.id.writer.0];
    let version: Option<i64> = connection.query_row(FORCED_AT, key, |row| row.get(0))?;
    Ok(version.map_or(state.role_version, i64::cast_unsigned))
}

/// The order for the host of `server`, if there is one.
pub(super) fn order_for(
    connection: &Connection,
    domain: &Domain,
    state: &DomainState,
    server: &ServerAddress,
    standing: Standing,
) -> rusqlite::Result<Option<RebuildOrder>> {
    let Some(order) = state.rebuilds.get(server) else {
        return Ok(None);
    };
    let forced_at = forced_at(connection, domain, state)?;
    let source = state
        .writers()
        .find(|writer| *writer != server && state.promotion.step.is_none());
    Ok(Some(RebuildOrder {
        id: order.id,
        stage: order.stage.to_string(),
        discard: order.discard,
        is_automatic: order.is_automatic,
        repeats: order.repeats,
        source: source.map(ToString::to_string).unwrap_or_default(),
        waits_for: obstacle(domain, state, server, standing == Standing::Exempt)
            .unwrap_or_default()
            .into(),
        reason_to_keep: order.reason_to_keep(forced_at).unwrap_or_default().into(),
    }))
}
