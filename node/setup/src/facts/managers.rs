//! Recognises another failover manager by its sessions on the servers.
//!
//! Slots, settings and the names of standbys are no signs, because they outlast their manager.

use quorumsql_config::Protocol;
use quorumsql_servers::probe::ProbeConnection;

use crate::facts::probe::column;

pub(crate) struct Manager {
    pub(crate) name: &'static str,
    /// `None` = both.
    protocol: Option<Protocol>,
    /// PostgreSQL: the `application_name` of its sessions. MySQL has no such name, so these are the
    /// customary names of its account.
    pub(crate) sessions: &'static [&'static str],
    pub(crate) action: &'static str,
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

pub(crate) fn managers(protocol: Protocol) -> impl Iterator<Item = &'static Manager> {
    MANAGERS
        .iter()
        .filter(move |manager| manager.protocol.is_none_or(|only| only == protocol))
}

/// The names of the managers' sessions on a server, except for the connections of replicas.
/// `cluster` is this cluster's id.
pub(crate) async fn sessions(
    connection: &mut ProbeConnection,
    protocol: Protocol,
    cluster: &str,
) -> Vec<String> {
    let names: Vec<_> = managers(protocol).map(|manager| manager.sessions).collect();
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
    let claims = quorumsql_replication::claim_query(protocol, cluster, CLAIM);
    names.extend(column(connection.query(&claims).await));
    names
}
