//! The system under test: nodes behind their proxies, in front of one MariaDB and one PostgreSQL.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use anyhow::ensure;
use mysql_async::Row;
use quorumsql_harness::cluster::own_net;
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::try_eventually;
use quorumsql_proto::admin::TransferLeadershipRequest;
use quorumsql_proto::admin::create_join_token_request::Role;

use super::control::{POLLING, as_admin, grpc, query, status};
use super::features::{Access, Features};
use super::history::FinalState;
use super::links::{AddressLayout, Links};
use super::node::{Node, NodeTemplate};

/// Without a unique key, so that a statement that ran twice leaves two rows.
const LEDGER: &str = "CREATE TABLE ledger (id BIGINT NOT NULL); CREATE INDEX by_id ON ledger (id)";
/// Set to a minute: a slow machine is not to look like a dead database. Raft's timings stay at their defaults.
const TIMEOUTS: [&str; 6] = [
    "connect_timeout_client",
    "connect_timeout_server",
    "connect_timeout_server_max",
    "monitor_connect_timeout",
    "monitor_ping_timeout",
    "monitor_read_only_timeout",
];

pub(super) struct Cluster {
    /// Without the guest.
    pub(super) nodes: Vec<Node>,
    pub(super) links: Links,
    pub(super) template: Arc<NodeTemplate>,
    mariadb: MariaDb,
    postgres: Postgres,
    pub(super) features: Option<Features>,
    /// Present once the features are configured.
    pub(super) access: Option<Arc<Access>>,
}

impl Cluster {
    /// Returns when all nodes vote, and know the writers of both protocols.
    pub(super) async fn start(
        nodes: usize,
        logs: &Path,
        clocks_jump: bool,
        all_features: bool,
    ) -> anyhow::Result<Self> {
        let net = own_net();
        let (mariadb, postgres, features) = if all_features {
            let (mariadb, postgres, features) = Features::start(&net)?;
            (mariadb, postgres, Some(features))
        } else {
            (MariaDb::start(1, &[]), Postgres::start(&[]), None)
        };
        let _created = mariadb.root(&format!(
            "GRANT SLAVE MONITOR ON *.* TO monitor@'%'; USE demo; {LEDGER}"
        ));
        let _created = postgres.root("demo", LEDGER);
        let layout = AddressLayout {
            net,
            nodes,
            mysql_port: mariadb.port,
            pgsql_port: postgres.port,
            replica_ports: features.as_ref().map(Features::replica_ports),
        };
        let environment = features.iter().flat_map(Features::environment).collect();
        let links = Links::start(&layout)?;
        let template = Arc::new(NodeTemplate::new(
            layout.clone(),
            logs,
            clocks_jump,
            environment,
        )?);
        let statements = [
            configuration("mysql", layout.mysql_port),
            configuration("pgsql", layout.pgsql_port),
        ];
        let mut cluster = Self {
            nodes: start_nodes(&template, &statements.concat()).await?,
            links,
            template,
            mariadb,
            postgres,
            features,
            access: None,
        };
        let ready = "SELECT count(*) FROM failover_roles WHERE role = 'writer'";
        for node in &cluster.nodes {
            try_eventually("both writers", POLLING, async || {
                ensure!(query::<usize>(&node.host, ready).await? == [2]);
                Ok(())
            })
            .await?;
        }
        if let Some(features) = &cluster.features {
            cluster.access = Some(Arc::new(features.configure(&layout).await?));
        }
        Ok(cluster)
    }

    pub(super) fn node(&mut self, number: usize) -> &mut Node {
        &mut self.nodes[number - 1]
    }

    /// Makes a node the leader if necessary, and returns the term.
    pub(super) async fn transfer_leadership(&self, number: usize) -> anyhow::Result<u64> {
        let host = &self.nodes[number - 1].host;
        try_eventually(
            &format!("node {number} to become the leader"),
            POLLING,
            async || {
                let mut own = status(host).await?;
                if own.leader_id != own.node_id {
                    grpc(host)
                        .transfer_leadership(as_admin(TransferLeadershipRequest {
                            to: own.node_id,
                            ..Default::default()
                        }))
                        .await?;
                    own = status(host).await?;
                }
                ensure!(own.leader_id == own.node_id);
                Ok(own.term)
            },
        )
        .await
    }

    /// The tables of all nodes, read while no node applies an entry.
    pub(super) async fn final_states(&self) -> anyhow::Result<Vec<FinalState>> {
        try_eventually("all nodes to rest at one log index", POLLING, async || {
            let mut states = Vec::new();
            let mut indexes = BTreeSet::new();
            for (node, number) in self.nodes.iter().zip(1..) {
                let before = status(&node.host).await?;
                states.push(final_state(node, number, before.node_id).await?);
                indexes.extend([
                    before.applied_index,
                    status(&node.host).await?.applied_index,
                ]);
            }
            ensure!(indexes.len() == 1, "applied indexes {indexes:?}");
            Ok(states)
        })
        .await
    }

    /// The clients' rows, read directly from both databases.
    pub(super) fn ledger(&self) -> anyhow::Result<Vec<i64>> {
        let rows = self.mariadb.root("SELECT id FROM demo.ledger")
            + &self.postgres.root("demo", "SELECT id FROM ledger");
        Ok(rows.lines().map(str::parse).collect::<Result<_, _>>()?)
    }
}

/// Starts the first node, runs `statements` on it, and lets the others join. Returns when all vote.
async fn start_nodes(template: &NodeTemplate, statements: &[String]) -> anyhow::Result<Vec<Node>> {
    let layout = &template.layout;
    let mut first = template.create(1, "node1")?;
    first.init().await?;
    first.start();
    let mut nodes = vec![first];
    for sql in statements {
        try_eventually(sql, POLLING, async || {
            query::<Row>(&layout.host(1), sql).await
        })
        .await?;
    }
    for number in 2..=layout.nodes {
        let mut node = template.create(number, &format!("node{number}"))?;
        try_eventually("a node to join", POLLING, async || {
            node.join(layout, 1, Role::Voter).await
        })
        .await?;
        node.start();
        nodes.push(node);
    }
    let voters = "SELECT sum(voter) FROM stats_cluster_nodes";
    for node in &nodes {
        try_eventually("all voters", POLLING, async || {
            ensure!(query::<usize>(&node.host, voters).await? == [layout.nodes]);
            Ok(())
        })
        .await?;
    }
    Ok(nodes)
}

/// A user and a failover domain of one server. Each statement can be repeated.
fn configuration(protocol: &str, port: u16) -> Vec<String> {
    let timeouts = TIMEOUTS
        .map(|name| format!("'{protocol}-{name}'"))
        .join(", ");
    let mut statements = vec![
        format!(
            "UPDATE global_variables SET variable_value = '60000' WHERE variable_name IN ({timeouts})"
        ),
        format!("SET {protocol}-monitor_username = 'monitor'"),
        format!("SET {protocol}-monitor_password = 'monitor'"),
        format!(
            "REPLACE INTO {protocol}_users (username, password, default_hostgroup) VALUES ('demo', 'demo', 10)"
        ),
        format!(
            "REPLACE INTO {protocol}_servers (hostgroup_id, hostname, port) VALUES (10, 'database', {port})"
        ),
        format!(
            "REPLACE INTO {protocol}_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20)"
        ),
    ];
    statements.extend(
        ["VARIABLES", "USERS", "SERVERS"]
            .map(|module| format!("LOAD {protocol} {module} TO RUNTIME")),
    );
    statements
}

async fn final_state(node: &Node, number: usize, id: u64) -> anyhow::Result<FinalState> {
    let rules = query(
        &node.host,
        "/* linearizable */ SELECT rule_id, comment FROM mysql_query_rules ORDER BY rule_id",
    )
    .await?;
    let mut sql = format!(
        "SELECT printf('%s %s %s %s', module, layer, revision, hash) FROM stats_cluster_config WHERE node_id = {id}"
    );
    for table in [
        "mysql_servers",
        "mysql_users",
        "pgsql_servers",
        "pgsql_users",
        "pgsql_query_rules",
    ] {
        for layer in ["main.", "runtime_", "disk."] {
            sql +=
                &format!(" UNION SELECT printf('{layer}{table} %s', comment) FROM {layer}{table}");
        }
    }
    let configuration = query::<String>(&node.host, &sql)
        .await?
        .into_iter()
        .collect();
    Ok(FinalState {
        node: number,
        rules,
        configuration,
        integrity: node.integrity()?,
    })
}
