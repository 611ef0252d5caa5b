//! Recognises another failover manager by its sessions on the servers.
//!
//! Slots, settings and the names of standbys are no signs, because they outlast their manager.

use quorumsql_config::Protocol;
use quorumsql_servers::probe::ProbeConnection;

use crate::checks::findings::{Check, Finding, Severity};
use crate::facts::survey::Survey;
use crate::facts::tables::Tables;
use crate::facts::visit::column;

struct Manager {
    name: &'static str,
    /// `None` = both.
    protocol: Option<Protocol>,
    /// PostgreSQL: the `application_name` of its sessions. MySQL has no such name, so these are the
    /// customary names of its account.
    sessions: &'static [&'static str],
    action: &'static str,
}

const STOP_IT: &str = "Stop that manager. If it promotes no server, hand the domain over in SQL \
    (docs/start/automatic-failover.md#set-it-up-in-sql).";

/// Stands for another cluster's claim among the names of sessions.
const CLAIM: &str = "quorumsql-claims";

const MANAGERS: &[Manager] = &[
    Manager {
        name: "another quorumsql cluster",
        protocol: None,
        sessions: &[CLAIM],
        action: "Leave the promotions to that cluster, and run setup without --managed; or first set \
        its executor to 'none' (docs/operate/failover.md#two-clusters-have-the-same-servers).",
    },
    Manager {
        name: "Patroni",
        protocol: Some(Protocol::Pgsql),
        sessions: &["Patroni", "Patroni heartbeat", "Patroni restapi"],
        action: "Pause Patroni, and only then stop it on every host: a paused Patroni still \
            changes replication (docs/start/from-patroni.md).",
    },
    Manager {
        name: "repmgr",
        protocol: Some(Protocol::Pgsql),
        sessions: &["repmgr"],
        action: STOP_IT,
    },
    Manager {
        name: "Orchestrator",
        protocol: Some(Protocol::Mysql),
        sessions: &["orchestrator", "orc_client_user"],
        action: STOP_IT,
    },
    Manager {
        name: "MaxScale",
        protocol: Some(Protocol::Mysql),
        sessions: &["maxscale", "maxscale_monitor"],
        action: STOP_IT,
    },
    Manager {
        name: "MHA",
        protocol: Some(Protocol::Mysql),
        sessions: &["mha"],
        action: STOP_IT,
    },
];

fn managers(protocol: Protocol) -> impl Iterator<Item = &'static Manager> {
    MANAGERS
        .iter()
        .filter(move |it| it.protocol.is_none_or(|only| only == protocol))
}

/// The names of the managers' sessions on a server, except for the connections of replicas.
/// `cluster` is this cluster's id.
pub(crate) async fn sessions(
    connection: &mut ProbeConnection,
    protocol: Protocol,
    cluster: &str,
) -> Vec<String> {
    let names: Vec<_> = managers(protocol).map(|it| it.sessions).collect();
    let names = names.concat().join("', '");
    let sql = match protocol {
        Protocol::Mysql => format!(
            "SELECT DISTINCT USER FROM information_schema.PROCESSLIST \
             WHERE USER IN ('{names}') AND COMMAND NOT LIKE 'Binlog Dump%'"
        ),
        Protocol::Pgsql => format!(
            "SELECT DISTINCT application_name FROM pg_catalog.pg_stat_activity \
             WHERE application_name IN ('{names}') AND datid IS NOT NULL"
        ),
    };
    let mut names = column(connection.query(&sql).await);
    let claims = quorumsql_failover::claim_query(protocol, cluster, CLAIM);
    names.extend(column(connection.query(&claims).await));
    names
}

/// A finding for each server of the survey's group `index` on which any member has seen a manager.
pub(crate) fn signs(
    tables: Tables<'_>,
    survey: &Survey,
    index: usize,
    severity: Severity,
) -> Vec<Finding> {
    let group = &survey.groups[index];
    // The cluster may have inherited a former manager's account.
    let is_ours = |name: &str| {
        let mut accounts = group.users.iter().chain(&group.executor);
        let is_known = group.monitor.name == name || accounts.any(|it| it.name == name);
        group.protocol == Protocol::Mysql && (is_known || tables.user(name).is_some())
    };
    let sign = |session: &String| {
        let manager =
            managers(group.protocol).find(|it| it.sessions.contains(&session.as_str()))?;
        let message = format!(
            "{} seems to manage the server (it has a session of \"{session}\"), and two failover \
             managers can lose writes",
            manager.name
        );
        Some(Finding::new(severity, Check::Promotion, message).action(manager.action))
    };
    let of_server = |server: usize| {
        let states = survey.at(index, server).filter_map(|it| it.state.as_ref());
        let sessions = states.flat_map(|it| &it.traits.manager_sessions);
        let finding = sessions.filter(|it| !is_ours(it)).find_map(sign)?;
        Some(finding.of(group.protocol).at(&group.servers[server]))
    };
    (0..group.servers.len()).filter_map(of_server).collect()
}
