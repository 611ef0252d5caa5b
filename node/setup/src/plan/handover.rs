//! The handover of a domain to the executor: the lines of `pg_hba.conf` that it needs, and its
//! result.

use std::collections::BTreeSet;
use std::net::IpAddr;

use quorumsql_config::{HostgroupId, Protocol};
use quorumsql_failover::operator::Operator;
use quorumsql_proto::admin::SetupResponse;
use quorumsql_replication::pg_hba_line;
use quorumsql_topology::DomainId;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::facts::survey::Survey;

/// A domain that a plan hands to the executor.
pub struct Handover {
    domain: DomainId,
    /// The lines that admit the executor from all servers; none for MySQL.
    pg_hba: Vec<String>,
}

impl Handover {
    /// The handover of the survey's first group, if that has an executor.
    pub(crate) fn new(survey: &Survey) -> Option<Self> {
        let group = &survey.groups[0];
        let protocol = group.protocol;
        let executor = group.executor.as_ref()?;
        let addresses = addresses(survey)
            .into_iter()
            .filter(|_| protocol == Protocol::Pgsql);
        Some(Self {
            domain: DomainId {
                protocol,
                writer: HostgroupId(group.hostgroups[0]),
            },
            pg_hba: addresses
                .map(|address| pg_hba_line(&executor.name, address))
                .collect(),
        })
    }

    /// Reminds the operator that standbys will log in as the executor, to every server.
    pub(crate) fn remind_of_pg_hba(&self, findings: &mut Findings) {
        if !self.pg_hba.is_empty() {
            let message = "each server's pg_hba.conf must allow the failover user from all servers; the handover tries only the primary's";
            let action =
                "See that it has lines like those below, for replication and for quorumsql rejoin.";
            findings.add(self.with_lines(Finding::warning(Check::Hba, message).action(action)));
        }
    }

    /// Waits for the handover, and adds its failures to `response`.
    pub(crate) async fn wait(self, operator: &Operator, response: &mut SetupResponse) {
        let messages = match operator.await_handover(self.domain).await {
            Ok(alerts) => alerts.into_iter().map(|alert| alert.message).collect(),
            Err(error) => vec![error.to_string()],
        };
        let mut findings = Findings::default();
        for message in &messages {
            let parts = message.split_once(". To do: ");
            let (fault, remedy) = parts.unwrap_or((message, "see quorumsql ctl failover status"));
            let finding = Finding::error(Check::Handover, fault).action(format!("To do: {remedy}"));
            findings.add(self.with_lines(finding));
        }
        if !response.pg_hba.contains(&findings.pg_hba()) {
            response.pg_hba += &findings.pg_hba();
        }
        response.findings.splice(..0, findings.into_messages());
    }

    fn with_lines(&self, mut finding: Finding) -> Finding {
        finding.remedy.pg_hba.clone_from(&self.pg_hba);
        finding.of(self.domain.protocol)
    }
}

/// The addresses from which the servers connect to each other. A host name would not do:
/// PostgreSQL compares it with the reverse lookup of a client's address.
fn addresses(survey: &Survey) -> BTreeSet<IpAddr> {
    let servers = &survey.groups[0].servers;
    let mut all: BTreeSet<_> = servers
        .iter()
        .filter_map(|server| server.host.parse().ok())
        .collect();
    let empty = survey.groups[0].empty.iter();
    all.extend(empty.flat_map(|host| &host.addresses));
    let states: Vec<_> = survey.states(0).into_iter().flatten().collect();
    all.extend(states.iter().filter_map(|state| state.traits.address));
    // Replication may have a network of its own. With more clients than standbys, some are strangers.
    let clients: Vec<_> = states
        .iter()
        .flat_map(|state| &state.traits.standbys)
        .collect();
    if clients.len() < servers.len() {
        all.extend(clients);
    }
    all
}
