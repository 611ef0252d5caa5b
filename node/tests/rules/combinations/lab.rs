//! Three nodes in front of the servers. In admin statements, `{p}` stands for `mysql` or `pgsql`.

use std::ops::Deref;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use quorumsql_harness::client::{Client, Protocol};
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::wait::{Polling, try_eventually};

use super::connection::{Connection, Form, Login};
use super::features::{rule, set};
use super::servers::{DATABASES, Role, Servers, query};
use super::steps;

pub(super) const NODES: [usize; 3] = [1, 2, 3];
pub(super) const WRITER: i32 = 10;
pub(super) const READER: i32 = 20;
/// Hostgroups outside the replication pair.
pub(super) const REPLICA_AGAIN: i32 = 30;
pub(super) const PRIMARY_AGAIN: i32 = 40;
pub(super) const SEPARATE: i32 = 50;

/// A time limit that only a hang exceeds.
pub(super) const LIMIT: Duration = Duration::from_secs(90);
/// The time between two looks at a condition.
pub(super) const POLL: Duration = Duration::from_millis(20);
pub(super) const POLLING: Polling = Polling::every_ms(20, LIMIT);

/// No timeout ends a stall, or takes a busy server for a dead one.
const VARIABLES: [(&str, &str); 11] = [
    ("connect_timeout_server_max", "3600000"),
    ("connect_timeout_server", "60000"),
    ("connect_timeout_client", "60000"),
    ("monitor_connect_timeout", "60000"),
    ("monitor_ping_timeout", "60000"),
    ("monitor_read_only_timeout", "60000"),
    ("monitor_read_only_interval", "200"),
    ("connect_retries_on_failure", "1000"),
    ("connect_retries_delay", "50"),
    ("shun_recovery_time_sec", "1"),
    ("firewall_whitelist_enabled", "true"),
];

pub(super) struct Lab {
    /// Declared first, so that the nodes end before the servers.
    pub(super) demo: Demo,
    pub(super) servers: Servers,
    nodes: Nodes,
}

impl Deref for Lab {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        &self.nodes
    }
}

impl Lab {
    pub(super) async fn start(protocol: Protocol) -> Result<Self> {
        let servers = Servers::start(protocol);
        let pair = [Role::Primary, Role::Replica].map(|role| servers.address(role));
        let workers = [
            ("QUORUMSQL_NODE__THREADS", "2"),
            ("QUORUMSQL_NODE__PACK_CLIENTS", "0"),
        ];
        let environment = [&PATIENT[..], &workers].concat();
        let demo = Demo::bare(
            NODES.len(),
            &[(protocol.name(), &pair.join(","))],
            &environment,
        );
        let nodes = Nodes::of(&demo, protocol);
        let lab = Self {
            demo,
            servers,
            nodes,
        };
        let changes = [
            set(&VARIABLES),
            "REPLACE INTO global_variables VALUES ('failover-openings_max', 1000), ('pgsql-authentication_method', 2)".into(),
            format!(
                "REPLACE INTO {{p}}_users (username, password, default_hostgroup) \
                 VALUES ('ann', 'ann', {WRITER}), ('bob', 'bob', {WRITER})"
            ),
            "REPLACE INTO {p}_firewall_whitelist_users \
             VALUES (1, 'ann', '', 'DETECTING', ''), (1, 'bob', '', 'DETECTING', '')".into(),
            "DELETE FROM {p}_query_rules".into(),
            rule(10, "AS report", "attributes", r#"'{"workload_class": "analytic"}'"#),
            rule(11, "AS overdue", "timeout", 50),
        ];
        lab.load("ALL", &changes).await?;
        lab.await_roles().await?;
        lab.learn_statements().await?;
        Ok(lab)
    }

    async fn learn_statements(&self) -> Result<()> {
        let login = Login {
            protocol: self.protocol,
            address: self.address(1),
            user: "ann",
            database: DATABASES[0].into(),
            owner: 0,
        };
        let mut client = Connection::open(&login).await?;
        for sql in steps::listed(self.protocol) {
            for form in [Form::Text, Form::OneShot] {
                client.run(form, std::slice::from_ref(&sql)).await;
                client.run(Form::Text, &["ROLLBACK".into()]).await;
            }
        }
        self.insist("LEARN {p} FIREWALL").await?;
        let [north, south] = DATABASES;
        let for_all = format!(
            "REPLACE INTO {{p}}_firewall_whitelist_rules \
             SELECT 1, users.username, '', name, 0, digest, '' \
             FROM {{p}}_firewall_whitelist_rules, {{p}}_firewall_whitelist_users AS users, \
             (SELECT '{north}' AS name UNION SELECT '{south}')"
        );
        let protect = "UPDATE {p}_firewall_whitelist_users SET mode = 'PROTECTING'";
        self.load("{p} FIREWALL", &[for_all, protect.into()]).await
    }

    pub(super) fn address(&self, node: usize) -> String {
        format!(
            "{}:{}",
            self.demo.host(node),
            self.protocol.pick(6033, 6133)
        )
    }

    /// Runs a command of PgBouncer's console.
    pub(super) async fn console(&self, command: &str) -> Result<()> {
        let console =
            Client::pgsql((&self.demo.host(1), 6132), ("admin", "admin"), "pgbouncer").await;
        let mut console = console.map_err(|error| anyhow!("{error:?}"))?;
        query(&mut console, command).await.map(drop)
    }

    /// Runs `changes`, and puts `module` in force on all nodes. An election makes it start again.
    pub(super) async fn load(&self, module: &str, changes: &[String]) -> Result<()> {
        let load = format!("LOAD {module} TO RUNTIME FORCE WAIT ALL 60000");
        let script = format!("BEGIN; {}; COMMIT; {load}", changes.join("; "));
        self.insist(&script).await
    }

    /// Repeats an admin script on node 1 until it succeeds.
    async fn insist(&self, script: &str) -> Result<()> {
        let run = async || Ok(self.try_admin(1, script).await?);
        try_eventually(script, POLLING, run).await.map(drop)
    }

    /// Statements that point the hostgroups outside the pair at the servers that now have their roles.
    pub(super) fn outer_hostgroups(&self) -> Vec<String> {
        let roles = [
            (REPLICA_AGAIN, Role::Replica),
            (PRIMARY_AGAIN, Role::Primary),
            (SEPARATE, Role::Separate),
        ];
        let rows = roles.map(|(hostgroup, role)| {
            format!("({hostgroup}, '127.0.0.1', {})", self.servers.port(role))
        });
        vec![
            format!("DELETE FROM {{p}}_servers WHERE hostgroup_id > {READER}"),
            format!(
                "INSERT INTO {{p}}_servers (hostgroup_id, hostname, port) VALUES {}",
                rows.join(", ")
            ),
        ]
    }

    /// Waits until all nodes write on the primary and read on the replica.
    pub(super) async fn await_roles(&self) -> Result<()> {
        let sql = format!(
            "SELECT hostgroup, srv_port FROM stats_{{p}}_connection_pool \
             WHERE hostgroup <= {READER} AND status = 'ONLINE' ORDER BY 1"
        );
        let right = [(WRITER, Role::Primary), (READER, Role::Replica)]
            .map(|(hostgroup, role)| [hostgroup.to_string(), self.servers.port(role).to_string()]);
        let mut primary = self.servers.connect(Role::Primary, DATABASES[0]).await?;
        try_eventually("the roles", POLLING, async || {
            // A former writer serves reads only after replicating something.
            query(&mut primary, "INSERT INTO beats VALUES (1)").await?;
            for node in NODES {
                let online = self.try_admin(node, &sql).await?;
                ensure!(
                    online == right,
                    "node {node} uses {online:?}, not {right:?}"
                );
            }
            Ok(())
        })
        .await
    }
}
