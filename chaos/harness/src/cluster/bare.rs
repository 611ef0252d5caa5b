//! Bare nodes: the demo's layout and configuration, without its embedded database and its console.
//!
//! The first node starts from a prepared data directory, so it needs neither `init` nor the
//! statements that configure it. All bare clusters therefore have the same cluster id and the same
//! authorities. A test that needs two different clusters takes [`Demo::start`].

use std::collections::HashMap;
use std::env::temp_dir;
use std::fs;
use std::path::Path;

use tempfile::TempDir;

use super::{Demo, assignments, binary, own_net, remove_cuts};
use crate::client::{Protocol, block_on};
use crate::nodes::Nodes;
use crate::ports::{Ports, START_LIMIT};
use crate::prepared::copy_data;
use crate::process::{Process, run};
use crate::wait::{equal, wait_for};

/// The bootstrap file of node 1. No load balancer is in front, so draining starts at once.
const BOOTSTRAP: &str = r#"[node]
name = "node1"
data_dir = "{dir}/data"
zone = "demo"

[listen]
mysql = "{host}:6033"
pgsql = "{host}:6133"
admin_mysql = "{host}:6032"
admin_pgsql = "{host}:6132"
grpc = "{host}:6034"
peer = "{host}:6035"
http = "{host}:6070"
mcp = "{host}:6071"
web = "{host}:6080"

[cluster]
advertise = "{host}:6035"

[log]
file = "{dir}/log"

[drain]
initial_wait = "0s"
idle_spread = "500ms"
transactions = "1s"
"#;

/// The prepared configuration of each protocol. The monitor's intervals are short, so that a new
/// writer is followed within a second. Its timeouts are long, for a busy machine.
const CONFIGURATION: &str = "BEGIN;
    REPLACE INTO {p}_users (username, password, default_hostgroup) VALUES ('demo', 'demo', 10);
    UPDATE mysql_users SET default_schema = 'demo';
    REPLACE INTO {p}_query_rules (rule_id, active, match_digest, destination_hostgroup, apply)
        VALUES (1, 1, '^SELECT.*FOR UPDATE', 10, 1), (2, 1, '^SELECT', 20, 1);
    SET {p}-monitor_writer_is_also_reader = false;
    SET {p}-monitor_username = 'monitor';
    SET {p}-monitor_password = 'monitor';
    SET {p}-monitor_ping_interval = 1000;
    SET {p}-monitor_read_only_interval = 500;
    SET {p}-monitor_connect_interval = 10000;
    SET {p}-monitor_connect_timeout = 3000;
    SET {p}-monitor_ping_timeout = 2000;
    SET {p}-monitor_read_only_timeout = 2000;
    LOAD {p} VARIABLES TO RUNTIME; SAVE {p} VARIABLES TO DISK;
    LOAD {p} USERS TO RUNTIME; SAVE {p} USERS TO DISK;
    LOAD {p} QUERY RULES TO RUNTIME; SAVE {p} QUERY RULES TO DISK;
    COMMIT";

impl Demo {
    /// Starts bare nodes, with environment variables, and returns when all of them serve.
    ///
    /// `servers` has an entry such as `("pgsql", "HOST:PORT,HOST:PORT")` for each protocol in use.
    /// Each becomes a domain with the hostgroups 10 and 20, whose writer is the first server.
    ///
    /// # Panics
    /// When the nodes do not start, or cannot use the servers.
    #[must_use]
    pub fn bare(nodes: usize, servers: &[(&str, &str)], environment: &[(&str, &str)]) -> Self {
        let mut demo = Self::first_node(environment, |dir| {
            let contents = [BOOTSTRAP, CONFIGURATION];
            copy_data(
                &temp_dir(),
                &binary(),
                &contents,
                &dir.join("data"),
                prepare,
            );
            // The prepared certificate names another address.
            command(dir, &["client-certificate"]);
        });
        for node in 2..=nodes {
            demo.join_member(node, "voter", 1);
            demo.joined
                .push(start_node(&demo.node_dir(node), environment));
        }
        demo.await_voters(nodes);
        for (protocol, addresses) in servers {
            demo.add_domain(protocol, addresses);
        }
        for node in 1..=nodes {
            demo.await_service(node, servers);
        }
        demo
    }

    /// Puts a domain in force, as [`Self::bare`] does for each entry of its `servers`.
    pub fn add_domain(&self, protocol: &str, addresses: &str) {
        self.commit(&domain(protocol, addresses));
    }

    /// Starts node 1. `make_data` gets the node's directory, which has the bootstrap file.
    fn first_node(environment: &[(&str, &str)], make_data: impl FnOnce(&Path)) -> Self {
        let dir = TempDir::with_prefix("quorumsql-bare-").expect("a temporary directory");
        let net = own_net();
        remove_cuts(&net); // of a run that was killed
        let first = dir.path().join("d/node1");
        let bootstrap = BOOTSTRAP
            .replace("{host}", &format!("{net}.1"))
            .replace("{dir}", &first.to_string_lossy());
        fs::create_dir_all(&first)
            .and_then(|()| fs::write(first.join("quorumsql.toml"), bootstrap))
            .and_then(|()| fs::write(first.with_file_name("admin-password"), "admin\n"))
            .expect("the directory is ours");
        make_data(&first);
        let demo = Self {
            process: start_node(&first, environment),
            net,
            joined: Vec::new(),
            restarted: Vec::new(),
            switched_on: HashMap::new(),
            disks: Vec::new(),
            dir,
        };
        demo.await_voters(1);
        demo
    }

    /// Waits until the cluster has recorded the addresses and admin ports of all its voters.
    fn await_voters(&self, nodes: usize) {
        let sql = format!(
            "SELECT count(*), (SELECT count(*) FROM proxysql_servers WHERE hostname LIKE '{net}.%') \
             FROM stats_cluster_nodes WHERE voter AND raft_addr LIKE '{net}.%'",
            net = self.net
        );
        wait_for("all voters", START_LIMIT, || {
            let counts = self.try_admin(1, &sql).map_err(|error| error.to_string())?;
            equal(counts.concat(), vec![nodes.to_string(); 2])
        });
    }

    /// Repeats a script until it succeeds, because a busy machine causes elections.
    fn commit(&self, script: &str) {
        wait_for(script, START_LIMIT, || self.try_admin(1, script));
    }

    fn await_service(&self, node: usize, servers: &[(&str, &str)]) {
        wait_for("/readyz", START_LIMIT, || {
            equal(
                self.http(node, "/readyz").map(|(status, _)| status),
                Some(200),
            )
        });
        let is_used =
            |protocol: &Protocol| servers.iter().any(|(name, _)| *name == protocol.name());
        for protocol in Protocol::BOTH.into_iter().filter(is_used) {
            let nodes = Nodes::of(self, protocol);
            wait_for("a first query", START_LIMIT, || {
                block_on(async || {
                    let mut client = nodes.login(node, ("demo", "demo"), "demo").await?;
                    client.query("SELECT 1").await?;
                    client.close().await
                })
            });
        }
    }
}

/// Makes the data directory of a cluster of one node that has the [`CONFIGURATION`].
fn prepare() -> TempDir {
    let mut demo = Demo::first_node(&[], |dir| {
        let password = dir.with_file_name("admin-password").display().to_string();
        command(dir, &["init", "--admin-password-file", &password]);
    });
    for protocol in Protocol::BOTH {
        demo.commit(&protocol.expand(CONFIGURATION));
    }
    demo.process.stop();
    let made = TempDir::new().expect("a temporary directory");
    fs::rename(demo.node_dir(1).join("data"), made.path().join("data")).expect("both are ours");
    made
}

/// The script that puts a domain of these servers in force.
fn domain(protocol: &str, addresses: &str) -> String {
    let hostgroups = std::iter::once(10).chain(std::iter::repeat(20));
    let row = |(hostgroup, address): (u32, &str)| {
        let (host, port) = address.rsplit_once(':').expect("HOST:PORT");
        format!("({hostgroup}, '{host}', {port})")
    };
    let rows = Vec::from_iter(hostgroups.zip(addresses.split(',')).map(row)).join(", ");
    format!(
        "BEGIN; REPLACE INTO {protocol}_servers (hostgroup_id, hostname, port) VALUES {rows}; \
         REPLACE INTO {protocol}_replication_hostgroups (writer_hostgroup, reader_hostgroup) VALUES (10, 20); \
         LOAD {protocol} SERVERS TO RUNTIME; SAVE {protocol} SERVERS TO DISK; COMMIT"
    )
}

/// Runs the program with the bootstrap file in `dir`.
fn command(dir: &Path, arguments: &[&str]) {
    let [binary, config] =
        [binary(), dir.join("quorumsql.toml")].map(|path| path.display().to_string());
    let _output = run(&[&[&*binary], arguments, &["--config", &config]].concat());
}

/// Starts the node of `dir`, and returns when its ports are open.
fn start_node(dir: &Path, environment: &[(&str, &str)]) -> Process {
    let config = dir.join("quorumsql.toml");
    let mut argv = vec!["env".to_owned()];
    argv.extend(assignments(environment));
    argv.extend([
        binary().display().to_string(),
        "run".into(),
        format!("--config={}", config.display()),
        format!("--pid-file={}", dir.join("quorumsql.pid").display()),
    ]);
    let mut process = Process::start("quorumsql run", None, &argv, &dir.join("log"));
    Ports::of(&config, environment).wait_open(&mut process, &[]);
    process
}
