//! The answer to the service that brings former primaries back.

use quorumsql_config::ServerAddress;
use quorumsql_proto::admin::{ServerStanding, StandingList};
use quorumsql_tasks::BoxFuture;
use quorumsql_topology::decide::AlertKind;
use quorumsql_topology::rejoin::{PastDecision, Standing, standing};
use quorumsql_topology::{Domain, DomainState, Role};
use rusqlite::{Row, params};

use super::selector::with_server;
use super::{Operator, Selector, servers};
use crate::command::{CommandError, HolderRequest, Outcome};

/// Reads a domain's role changes up to an index, newest first, each with the role that one server
/// had afterwards. The limit bounds the evidence that one call parses.
const HISTORY: &str = r#"SELECT action, reason, writers_before, writers_after,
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
            let applied = self.consensus.watch().borrow().failover_index;
            let effective = self.current().await?;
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
                let is_refused = state.promotion.step.is_some() && self.is_refused(domain).await;
                let members = domain.members.iter().map(|member| &member.address);
                for member in members.filter(|it| server.is_none_or(|name| it.to_string() == name))
                {
                    let answer = self.standing(domain, state, member, is_refused, index);
                    servers.push(answer.await?);
                }
            }
            Ok(StandingList { servers, index })
        })
    }

    async fn is_refused(&self, domain: &Domain) -> bool {
        let Ok(Outcome::Alerts(alerts)) = self.question(HolderRequest::Alerts, &[domain]).await
        else {
            return false;
        };
        let refusal = AlertKind::PromotionRefused.as_str();
        alerts.iter().flatten().any(|alert| alert.name == refusal)
    }

    async fn standing(
        &self,
        domain: &Domain,
        state: &DomainState,
        server: &ServerAddress,
        is_refused: bool,
        index: u64,
    ) -> Result<ServerStanding, CommandError> {
        let (domain, state, server) = (domain.clone(), state.clone(), server.clone());
        self.read(move |connection| {
            let (protocol, hostgroup) = (domain.id.protocol_name(), domain.id.writer.0);
            let name = server.to_string();
            let mut statement = connection.prepare(HISTORY)?;
            let key = params![protocol, hostgroup, name, index.cast_signed()];
            // An unreadable row ends the history, which then proves nothing.
            let history = statement.query_map(key, |row| past_decision(row, &name))?;
            let history = history.map_while(Result::ok);
            let (standing, why) = standing(&domain, &state, &server, is_refused, history);
            let writer = state.writers().find(|_| standing == Standing::Replaced);
            Ok(ServerStanding {
                protocol: protocol.into(),
                writer_hostgroup: hostgroup,
                server: server.to_string(),
                standing: standing.to_string(),
                explanation: why.into(),
                rebuilds: Vec::from_iter(super::rebuild::order_for(
                    connection, &domain, &state, &server, standing,
                )?),
                writer: writer.map(ToString::to_string).unwrap_or_default(),
            })
        })
        .await
    }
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
        serves: role.map(|role| role.parse().is_ok_and(Role::serves)),
    })
}
