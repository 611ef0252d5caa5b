//! Seeded lag, promotions that lose writes, and restarts, under every mode. Each index must end
//! with its table's rows.
//!
//! MariaDB and PostgreSQL each have a primary and a replica. One hostgroup lists both servers, and
//! another has a load balancer in front of both. Keys and versions come from the table `clock`, so
//! a promoted replica reuses the keys and versions of lost rows.

use std::collections::BTreeMap;

use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::depth;
use quorumsql_harness::process::{Signal, free_port, signal_pid};
use quorumsql_harness::servers::{MariaDb, Postgres, Relay};
use quorumsql_harness::wait::wait_for;
use serde_json::json;

use super::super::lab::insert;
use super::{CLEAR, Content, await_content, source};
use crate::lab::{Lab, PATIENCE};

const TABLES: &str = "\
    CREATE TABLE clock (n INT); INSERT INTO clock VALUES (0); \
    CREATE TABLE notes (id INT PRIMARY KEY, body TEXT, version INT); \
    CREATE TABLE journal (id INT PRIMARY KEY, body TEXT); INSERT INTO journal VALUES (0, 'first')";
const LISTED: u32 = 60;
const BALANCED: u32 = 61;
const REPLICA_ONLY: u32 = 62;
/// Hostgroup, table and mode. PostgreSQL lacks the last two.
const SOURCES: [(u32, &str, &str); 6] = [
    (LISTED, "notes", "column"),
    (LISTED, "journal", "pk"),
    (LISTED, "notes", "hash"),
    (BALANCED, "notes", "column"),
    (LISTED, "notes", "binlog"),
    (BALANCED, "journal", "binlog"),
];
/// A write touches one of so many notes.
const NOTES: usize = 10;
/// The rows that a failover loses.
const LOST_ROWS: usize = 30;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Lag,
    Promotion,
    Restart,
    /// The leader's worker is killed; with `--long`, the whole node.
    Leader,
}

enum Server {
    MariaDb(MariaDb),
    Postgres(Postgres),
}

struct Pair {
    protocol: &'static str,
    /// The id of the first source.
    first_id: i64,
    primary: Server,
    replica: Server,
    balancer: Relay,
    last_server_id: u32,
}

#[has_steps]
pub(in super::super) fn check(lab: &mut Lab) {
    let mut pairs = [Pair::of_mariadb(), Pair::of_postgres()];
    for pair in &pairs {
        pair.publish(lab);
        pair.add_sources(lab);
    }
    await_indexes(lab, &pairs);
    step!(indexes_equal_their_tables_after_faults(lab, &mut pairs));
    for pair in &pairs {
        stage!(late_row_on_a_replica_is_found(lab, pair));
        step!(source_stays_beside_a_heavier_server(lab, pair));
    }
    lab.load_rag(CLEAR);
}

fn indexes_equal_their_tables_after_faults(lab: &mut Lab, pairs: &mut [Pair; 2]) {
    let seeds = match std::env::var("QUORUMSQL_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => Vec::from_iter(1..=depth(1, 10)),
    };
    for seed in seeds {
        let mut random = SeededRandom(seed);
        let mut faults = [Fault::Lag, Fault::Promotion, Fault::Restart, Fault::Leader];
        random.shuffle(&mut faults);
        for fault in faults {
            println!("QUORUMSQL_SEED={seed}: {fault:?}");
            write(pairs, &mut random, 0);
            cause(fault, lab, pairs, &mut random);
            write(pairs, &mut random, 0);
        }
        await_indexes(lab, pairs);
    }
}

/// The row arrives below the watermark, as after a row that was dated in the future.
fn late_row_on_a_replica_is_found(lab: &Lab, pair: &Pair) {
    let protocol = pair.protocol;
    let port = pair.replica.port();
    let id = pair.first_id + 9;
    let target_id = format!("{protocol}{REPLICA_ONLY}");
    let target = json!({
        "target_id": target_id, "protocol": protocol,
        "hostgroup_id": REPLICA_ONLY, "auth_profile_id": "indexer",
    });
    lab.admin(
        1,
        &format!(
            "INSERT INTO {protocol}_servers (hostgroup_id, hostname, port) \
             VALUES ({REPLICA_ONLY}, '127.0.0.1', {port}); \
             LOAD {protocol} SERVERS TO RUNTIME WAIT ALL; {}; LOAD MCP PROFILES TO RUNTIME WAIT ALL",
            insert("mcp_target_profiles", &target)
        ),
    );
    let watermark = json!({"column": "version", "overlap_sec": 0, "reconcile_hours": 0.0005});
    let on_replica = match pair.replica {
        Server::MariaDb(_) => format!("@@port = {port}"),
        Server::Postgres(_) => format!("inet_server_port() = {port}"),
    };
    let columns = json!({"watermark_json": watermark, "where_sql": on_replica});
    lab.load_rag(&source(id, &target_id, "notes", &columns));
    for (key, version) in [("100", 1_000_000), ("101", 1)] {
        (pair.primary).run(&format!(
            "INSERT INTO notes VALUES ({key}, 'late', {version})"
        ));
        await_content(lab, (1, id), &true, |it| it.documents.contains_key(key));
    }
}

/// The source above finds rows only on the replica, which the data plane would now hardly pick.
fn source_stays_beside_a_heavier_server(lab: &Lab, pair: &Pair) {
    let protocol = pair.protocol;
    let port = pair.primary.port();
    let id = pair.first_id + 9;
    lab.admin(
        1,
        &format!(
            "INSERT INTO {protocol}_servers (hostgroup_id, hostname, port, weight) \
             VALUES ({REPLICA_ONLY}, '127.0.0.1', {port}, 1000000); \
             LOAD {protocol} SERVERS TO RUNTIME WAIT ALL"
        ),
    );
    (pair.primary).run("INSERT INTO notes VALUES (102, 'named', 1000001)");
    await_content(lab, (1, id), &true, |it| it.documents.contains_key("102"));
}

fn cause(fault: Fault, lab: &mut Lab, pairs: &mut [Pair; 2], random: &mut SeededRandom) {
    match fault {
        Fault::Lag => {
            pairs.iter().for_each(|pair| pair.replica.apply(false));
            write(pairs, random, 3);
            // The indexes leave a replica that stands still.
            await_indexes(lab, pairs);
            pairs.iter().for_each(|pair| pair.replica.apply(true));
        }
        Fault::Promotion => {
            for pair in &*pairs {
                pair.replica.catch_up(&pair.primary);
                pair.replica.detach();
            }
            write(pairs, random, LOST_ROWS);
            await_indexes(lab, pairs);
            pairs.iter_mut().for_each(|pair| pair.fail_over(lab));
            write(pairs, random, 0);
            await_indexes(lab, pairs);
        }
        Fault::Restart => {
            let is_primary = random.once_in(2);
            for pair in pairs {
                match is_primary {
                    true => pair.primary.restart(&[]),
                    false => pair.replica.restart(&["--read-only"]),
                }
            }
        }
        Fault::Leader => {
            let leader = lab.leader(1);
            if depth(true, random.once_in(2)) {
                let worker = wait_for("a worker", PATIENCE, || lab.worker(leader));
                signal_pid(worker, Signal::KILL);
            } else {
                lab.demo.kill(leader);
                lab.demo.restart(leader);
            }
        }
    }
}

/// Makes the same random changes on both primaries, and appends `appended` further rows.
fn write(pairs: &[Pair; 2], random: &mut SeededRandom, appended: usize) {
    let mut statements = Vec::new();
    for step in 0..6 + appended {
        let id = random.below(NOTES);
        let body = random.below(1_000_000);
        let delete = format!("DELETE FROM notes WHERE id = {id}");
        statements.push("UPDATE clock SET n = n + 1".to_owned());
        statements.push(match random.below(4) {
            kind if kind == 0 || step <= appended => {
                format!("INSERT INTO journal SELECT n, 'entry {body}' FROM clock")
            }
            1 => delete,
            _ => format!("{delete}; INSERT INTO notes SELECT {id}, 'note {body}', n FROM clock"),
        });
    }
    for pair in pairs {
        pair.primary.run(&statements.join("; "));
    }
}

fn await_indexes(lab: &Lab, pairs: &[Pair; 2]) {
    for pair in pairs {
        for (id, (_, table, mode)) in pair.sources() {
            let rows = (pair.primary).run(&format!("SELECT concat(id, ':', body) FROM {table}"));
            let rows = rows.lines().filter_map(|line| line.split_once(':'));
            let rows =
                BTreeMap::from_iter(rows.map(|(key, body)| (key.to_owned(), body.to_owned())));
            let bodies = |content: &Content| {
                // No watermark shows a deletion. Comparing the keys often would also scan a
                // replica often, and so hide a wrong watermark.
                let counts = |key: &String| mode != "column" || rows.contains_key(key);
                let documents = content.documents.iter().filter(|(key, _)| counts(key));
                BTreeMap::from_iter(documents.map(|(key, it)| (key.clone(), it.chunks.concat())))
            };
            await_content(lab, (1, id), &rows, bodies);
        }
    }
}

impl Pair {
    fn of_mariadb() -> Self {
        let primary = Server::mariadb(1);
        primary.run(&format!(
            "{TABLES}; CREATE USER indexer@'%' IDENTIFIED BY 'indexer'; \
             GRANT SELECT ON demo.* TO indexer@'%'; GRANT REPLICATION SLAVE ON *.* TO indexer@'%'"
        ));
        Self::new("mysql", 200, primary)
    }

    fn of_postgres() -> Self {
        let primary = Server::Postgres(Postgres::start(&["wal_retrieve_retry_interval=100ms"]));
        primary.run(&format!(
            "{TABLES}; CREATE ROLE indexer LOGIN PASSWORD 'indexer'; \
             GRANT SELECT ON notes, journal TO indexer"
        ));
        Self::new("pgsql", 210, primary)
    }

    fn new(protocol: &'static str, first_id: i64, primary: Server) -> Self {
        Self {
            protocol,
            first_id,
            replica: primary.new_replica(2),
            balancer: Relay::start("127.0.0.1", free_port(), &primary.address()),
            last_server_id: 2,
            primary,
        }
    }

    fn sources(&self) -> impl Iterator<Item = (i64, (u32, &'static str, &'static str))> {
        let count = if self.protocol == "mysql" { 6 } else { 4 };
        (self.first_id..).zip(SOURCES).take(count)
    }

    /// Gives the balancer and the nodes the present servers.
    fn publish(&self, lab: &Lab) {
        let protocol = self.protocol;
        let balancer = self.balancer.address.port();
        let servers = [&self.primary, &self.replica];
        let [first, second] = servers.map(Server::address);
        self.balancer.point_to(&[&first, &second]);
        let [first, second] = servers.map(Server::port);
        lab.admin(
            1,
            &format!(
                "DELETE FROM {protocol}_servers WHERE hostgroup_id IN ({LISTED}, {BALANCED}); \
                 INSERT INTO {protocol}_servers (hostgroup_id, hostname, port) VALUES \
                 ({LISTED}, '127.0.0.1', {first}), ({LISTED}, '127.0.0.1', {second}), \
                 ({BALANCED}, '127.0.0.1', {balancer}); \
                 LOAD {protocol} SERVERS TO RUNTIME FORCE WAIT ALL"
            ),
        );
    }

    fn add_sources(&self, lab: &Lab) {
        let target_id = |hostgroup: u32| format!("{}{hostgroup}", self.protocol);
        let mut statements = Vec::from([LISTED, BALANCED].map(|hostgroup| {
            let row = json!({
                "target_id": target_id(hostgroup), "protocol": self.protocol,
                "hostgroup_id": hostgroup, "auth_profile_id": "indexer",
            });
            insert("mcp_target_profiles", &row)
        }));
        statements.push("LOAD MCP PROFILES TO RUNTIME WAIT ALL".into());
        for (id, (hostgroup, table, mode)) in self.sources() {
            // Without an overlap, nothing hides a watermark that is too high.
            let watermark = json!({"mode": mode, "column": "version", "overlap_sec": 0});
            let columns = json!({"watermark_json": watermark});
            statements.push(source(id, &target_id(hostgroup), table, &columns));
        }
        lab.load_rag(&statements.join("; "));
    }

    /// Kills the primary, promotes the replica, and gives that a new replica.
    fn fail_over(&mut self, lab: &Lab) {
        self.balancer.point_to(&[&self.replica.address()]);
        self.primary.kill();
        std::mem::swap(&mut self.primary, &mut self.replica);
        self.primary.promote();
        self.last_server_id += 1;
        self.replica = self.primary.new_replica(self.last_server_id);
        self.publish(lab);
    }
}

impl Server {
    fn mariadb(server_id: u32) -> Self {
        let options = [
            "--log-bin=binlog",
            "--relay-log=relay",
            "--log-slave-updates",
            "--binlog-format=ROW",
            "--innodb-flush-log-at-trx-commit=2",
        ];
        Self::MariaDb(MariaDb::start(server_id, &options))
    }

    fn new_replica(&self, server_id: u32) -> Self {
        let replica = match self {
            Self::MariaDb(_) => Self::mariadb(server_id),
            Self::Postgres(server) => Self::Postgres(server.standby()),
        };
        if let (Self::MariaDb(own), Self::MariaDb(source)) = (&replica, self) {
            own.follow(source);
        }
        replica.catch_up(self);
        replica
    }

    fn run(&self, sql: &str) -> String {
        match self {
            Self::MariaDb(server) => server.root(&format!("USE demo; {sql}")),
            Self::Postgres(server) => server.root("demo", sql),
        }
    }

    fn port(&self) -> u16 {
        match self {
            Self::MariaDb(server) => server.port,
            Self::Postgres(server) => server.port,
        }
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port())
    }

    fn catch_up(&self, source: &Self) {
        match (self, source) {
            (Self::MariaDb(own), Self::MariaDb(source)) => own.catch_up(source),
            (Self::Postgres(own), Self::Postgres(source)) => own.catch_up(source),
            _ => panic!("servers of two kinds"),
        }
    }

    /// Resumes or pauses a replica's applying.
    fn apply(&self, is_on: bool) {
        self.run(match (self, is_on) {
            (Self::MariaDb(_), true) => "START SLAVE SQL_THREAD",
            (Self::MariaDb(_), false) => "STOP SLAVE SQL_THREAD",
            (Self::Postgres(_), true) => "SELECT pg_wal_replay_resume()",
            (Self::Postgres(_), false) => "SELECT pg_wal_replay_pause()",
        });
    }

    /// Has a replica receive nothing more.
    fn detach(&self) {
        match self {
            Self::MariaDb(_) => drop(self.run("STOP SLAVE")),
            Self::Postgres(server) => {
                server.set("primary_conninfo", "");
                server.wait_true("SELECT count(*) = 0 FROM pg_stat_wal_receiver");
            }
        }
    }

    fn promote(&self) {
        match self {
            Self::MariaDb(server) => server.promote(),
            Self::Postgres(server) => server.promote(),
        }
    }

    fn kill(&mut self) {
        match self {
            Self::MariaDb(server) => server.process.kill(),
            Self::Postgres(server) => server.kill_all(),
        }
    }

    /// Kills and restarts the server. `options` are for MariaDB.
    fn restart(&mut self, options: &[&str]) {
        self.kill();
        match self {
            Self::MariaDb(server) => server.restart_with(options),
            Self::Postgres(server) => server.restart(),
        }
    }
}
