//! The answer to the service that brings former primaries and broken replicas back.

use std::collections::BTreeMap;

use quorumsql_config::ServerAddress;
use quorumsql_proto::admin::{ServerStanding, StandingList};
use quorumsql_tasks::BoxFuture;
use quorumsql_topology::decide::AlertKind;
use quorumsql_topology::rejoin::{PastDecision, Timelines, source_for_repair, standing};
use quorumsql_topology::{Domain, DomainState, Role};
use rusqlite::{Connection, Row, params};

use super::selector::with_server;
use super::{Operator, Selector, servers};
use crate::command::{CommandError, HolderRequest, Outcome};
use crate::management::{is_passive, refusal_in_drill};

/// Reads a domain's role changes up to an index, newest first, each with the role that one server
/// had afterwards. The limit bounds the evidence that one call parses.
const HISTORY: &str = r#"SELECT action, reason, writers_before, writers_after,
        evidence ->> 'timeline_before' AS timeline_before,
        EXISTS (SELECT 1 FROM json_each(evidence, '$.ackers_before') WHERE value = ?3) AS was_acker,
        (SELECT value ->> 'role' FROM json_each(evidence, '$.servers') WHERE value ->> 'server' = ?3) AS role
    FROM main.failover_decisions
    WHERE protocol = ?1 AND writer_hostgroup = ?2 AND "index" <= ?4 AND role_version_after > role_version_before
    ORDER BY seq DESC LIMIT 1000"#;

impl Operator {
    /// The standing of one server, or of all. The caller has passed a linearizable barrier.
    pub fn standings<'a>(
        &'a self,
        selector: Selector,
        server: Option<&'a str>,
    ) -> BoxFuture<'a, Result<StandingList, CommandError>> {
        Box::pin(async move {
            if self.consensus.identity().is_drill() {
                return Err(refusal_in_drill());
            }
            let applied = self.consensus.watch().borrow().failover_index;
            let effective = self.runtime.current().await;
            let index = effective.states.index;
            if index < applied {
                let why = "this node has not put the newest roles in force yet";
                return Err(CommandError::Unavailable(why.into()));
            }
            let mut domains = selector.select(&effective.committed.domains)?;
            if let Some(server) = server {
                domains = with_server(&domains, server)?;
            }
            let mut servers = Vec::new();
            for domain in domains {
                let state = effective.states.of(domain);
                // A cluster that only watches is never protected, and never in a promotion.
                if domain.is_managed()
                    && !state.promotion.protected
                    && state.promotion.step.is_none()
                {
                    self.check_managing(domain).await?;
                }
                let is_refused = state.promotion.step.is_some() && self.is_refused(domain).await;
                let is_wanted =
                    |member: &ServerAddress| server.is_none_or(|name| member.to_string() == name);
                let is_out_of_use = state
                    .roles
                    .iter()
                    .any(|(member, role)| is_wanted(member) && !role.role.serves());
                let mut faults = BTreeMap::new();
                if is_out_of_use && domain.is_managed() {
                    faults = self.faults(domain).await;
                }
                for member in &domain.members {
                    if is_wanted(&member.address) {
                        let answer =
                            self.standing(domain, state, &member.address, is_refused, index);
                        let mut answer = answer.await?;
                        answer.fault = faults.remove(&answer.server).unwrap_or_default();
                        servers.push(answer);
                    }
                }
            }
            Ok(StandingList { servers, index })
        })
    }

    /// Fails if this cluster only watches, so that the service asks its next node or changes nothing.
    async fn check_managing(&self, domain: &Domain) -> Result<(), CommandError> {
        let Outcome::Alerts(alerts) = self.question(HolderRequest::Alerts, &[domain]).await? else {
            return Err(super::unexpected_answer());
        };
        match alerts
            .into_iter()
            .flatten()
            .find(|alert| is_passive(&alert.name))
        {
            Some(alert) => Err(CommandError::Unavailable(alert.message)),
            None => Ok(()),
        }
    }

    async fn is_refused(&self, domain: &Domain) -> bool {
        let Ok(Outcome::Alerts(alerts)) = self.question(HolderRequest::Alerts, &[domain]).await
        else {
            return false;
        };
        let refusal = AlertKind::PromotionRefused.as_str();
        alerts.iter().flatten().any(|alert| alert.name == refusal)
    }

    /// The leader's word for the fault of each broken replica; empty if the leader does not answer.
    async fn faults(&self, domain: &Domain) -> BTreeMap<String, String> {
        match self.question(HolderRequest::Faults, &[domain]).await {
            Ok(Outcome::Faults(faults)) => faults,
            _ => BTreeMap::new(),
        }
    }

    async fn standing(
        &self,
        domain: &Domain,
        state: &DomainState,
        server: &ServerAddress,
        is_refused: bool,
        index: u64,
    ) -> Result<ServerStanding, CommandError> {
        let domain = domain.clone();
        let state = state.clone();
        let server = server.clone();
        self.read(move |connection| {
            let (standing, why, writer, timelines) =
                with_history(connection, &domain, &server, index, |history| {
                    // Each search reads only as far as it must, and the second begins anew.
                    let mut read = Vec::new();
                    let first_pass = (&mut *history).inspect(|past| read.push(*past));
                    let (standing, why) =
                        standing(&domain, &state, &server, is_refused, first_pass);
                    let writer = source_for_repair(&domain, &state, &server, standing);
                    let timelines = (writer.is_some() && state.highest_timeline != 0).then(|| {
                        Timelines::of(state.highest_timeline, read.into_iter().chain(history))
                    });
                    (standing, why, writer, timelines)
                })?;
            Ok(ServerStanding {
                protocol: domain.id.protocol_name().into(),
                writer_hostgroup: domain.id.writer.0,
                server: server.to_string(),
                standing: standing.to_string(),
                explanation: why.into(),
                rebuilds: Vec::from_iter(super::rebuild::order_for(
                    connection, &domain, &state, &server, standing,
                )?),
                writer: writer.map(ToString::to_string).unwrap_or_default(),
                fault: String::new(),
                writer_timeline: timelines.map_or(0, |timelines| timelines.writer),
                oldest_lossless_timeline: timelines
                    .map_or(0, |timelines| timelines.oldest_lossless),
            })
        })
        .await
    }
}

/// Lets `search` read the role changes up to `index` as they concern `server`, the newest first.
pub(super) fn with_history<T>(
    connection: &Connection,
    domain: &Domain,
    server: &ServerAddress,
    index: u64,
    search: impl FnOnce(&mut dyn Iterator<Item = PastDecision>) -> T,
) -> rusqlite::Result<T> {
    let name = server.to_string();
    let key = params![
        domain.id.protocol_name(),
        domain.id.writer.0,
        name,
        index.cast_signed()
    ];
    let mut statement = connection.prepare(HISTORY)?;
    let rows = statement.query_map(key, |row| past_decision(row, &name))?;
    // An unreadable row ends the history, which then proves nothing.
    let mut history = rows.map_while(Result::ok).fuse();
    Ok(search(&mut history))
}

fn past_decision(row: &Row<'_>, server: &str) -> rusqlite::Result<PastDecision> {
    let before = servers(row, "writers_before")?;
    let after = servers(row, "writers_after")?;
    let role: Option<String> = row.get("role")?;
    Ok(PastDecision {
        action: row.get::<_, String>("action")?.parse().ok(),
        reason: row.get::<_, String>("reason")?.parse().ok(),
        adds_writer: after.iter().any(|writer| !before.contains(writer)),
        was_writer: before.iter().any(|writer| writer == server),
        was_acker: row.get("was_acker")?,
        serves: role.map(|role| role.parse().is_ok_and(Role::serves)),
        timeline_before: row.get("timeline_before")?,
    })
}
