//! Mode `binlog` on a replicated pair of MariaDB, and on one of MySQL 9.
//!
//! The table has no time column and the source's `refresh_sec` is an hour, so only the binary log
//! can bring a change. The nodes' logs tell whether the whole table was read for it.

use quorumsql_harness::depth;
use quorumsql_harness::process::signal_pid;
use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_harness::wait::wait_for;
use rustix::process::Signal;
use serde_json::json;

use super::lab::insert;
use super::watch::await_equal;
use crate::lab::{Lab, PATIENCE};

const ACCOUNTS: &str = "\
    CREATE USER follower@'%' IDENTIFIED BY 'secret'; GRANT SELECT ON demo.* TO follower@'%'; \
    GRANT REPLICATION SLAVE ON *.* TO follower@'%'; \
    CREATE USER plain@'%' IDENTIFIED BY 'secret'; GRANT SELECT ON demo.* TO plain@'%'";
const GAP: &str = "the binary log has a gap";

enum Server {
    MariaDb(MariaDb),
    Mysql(Mysql9),
}

/// A writer and its replica, with a table and a source of the same `name`.
struct Pair<'a> {
    lab: &'a Lab,
    name: &'static str,
    /// Of the writer's hostgroup and of the source. The next one is that of the readers, and of
    /// the source whose account may not replicate.
    id: u32,
    writer: Server,
    replica: Server,
}

#[has_steps]
pub(super) fn check(lab: &Lab) {
    steps!(mariadb = follow(&mut Pair::of_mariadb(lab)));
    steps!(mysql_9 = follow(&mut Pair::of_mysql(lab)));
}

/// Each scenario changes the rows that the one before has left.
#[has_steps]
fn follow(pair: &mut Pair<'_>) {
    pair.await_index();
    stage!(rows_are_followed_by_their_keys(pair));
    stage!(a_missing_privilege_is_named(pair));
    stage!(ddl_leads_to_a_pass(pair));
    if depth(false, true) {
        stage!(changes_without_keys_lead_to_a_pass(pair));
    }
    stage!(purged_logs_lead_to_a_pass(pair));
    stage!(a_switchover_loses_nothing(pair));
    // MySQL gets five seconds to receive the missing transactions.
    if depth(matches!(pair.writer, Server::MariaDb(_)), true) {
        step!(rows_that_a_failover_has_lost_leave_the_index(pair));
    }
    pair.remove();
}

fn rows_are_followed_by_their_keys(pair: &Pair<'_>) {
    pair.write(
        "INSERT INTO $ (id, body) VALUES (4, 'vier: größer'), (5, 'five'); \
         UPDATE $ SET body = 'uno' WHERE id = 1; UPDATE $ SET id = 12 WHERE id = 2; \
         DELETE FROM $ WHERE id = 3; SET binlog_row_image = MINIMAL; \
         UPDATE $ SET id = 15 WHERE id = 5; \
         BEGIN; DELETE FROM $ WHERE id = 1; ROLLBACK",
    );
    pair.await_index();
    assert_eq!(pair.passes(""), 0, "{}", pair.name);
}

fn a_missing_privilege_is_named(pair: &Pair<'_>) {
    let lab = pair.lab;
    let source = pair.plain();
    let lack = "account 'plain' lacks REPLICATION SLAVE";
    lab.await_error(&source, lack);
    pair.write("UPDATE other SET body = 'polled'");
    lab.await_documents(&source, "1\tpolled\n");
    let logs: String = lab.nodes().map(|node| lab.demo.logs(node)).collect();
    let address = format!("127.0.0.1:{}", pair.writer.port());
    let marks = ["follows the binary log", "table=\"other\"", &address];
    let claims = |line: &str| marks.iter().all(|mark| line.contains(mark));
    assert!(!logs.lines().any(claims), "a refusal counts as success");
    pair.write("GRANT REPLICATION SLAVE ON *.* TO plain@'%'");
    lab.await_error(&source, "");
}

fn ddl_leads_to_a_pass(pair: &Pair<'_>) {
    let rows: Vec<_> = (6..=11)
        .chain(16..=20)
        .map(|id| format!("({id}, 'x')"))
        .collect();
    pair.write(&format!(
        "ALTER TABLE $ ADD first_of_all INT FIRST; INSERT INTO $ (id, body) VALUES {}",
        rows.join(", ")
    ));
    pair.await_pass("DDL");
    pair.write("TRUNCATE $; INSERT INTO $ (id, body) VALUES (2, 'anew'), (3, 'too')");
    pair.await_index();
}

/// From here on, the key is a text.
fn changes_without_keys_lead_to_a_pass(pair: &Pair<'_>) {
    pair.write(
        "CREATE TABLE owners (id INT PRIMARY KEY); INSERT INTO owners VALUES (1); \
         ALTER TABLE $ MODIFY id VARCHAR(9) NOT NULL; ALTER TABLE $ ADD scan LONGBLOB, \
         ADD owner INT, ADD FOREIGN KEY (owner) REFERENCES owners (id) ON DELETE CASCADE; \
         INSERT INTO $ (id, body, owner) VALUES (19, 'owned', 1)",
    );
    pair.await_index();
    for (sql, reason) in [
        ("DELETE FROM owners", "a foreign key"),
        (
            "SET binlog_format = STATEMENT; UPDATE $ SET body = 'stated'",
            "a change was logged as a statement",
        ),
        (
            "INSERT INTO $ (id, body, scan) VALUES (18, 'large', REPEAT('x', 9 << 20))",
            "an event is too large",
        ),
    ] {
        // Once this is indexed, no earlier pass is left that could take in the next change.
        pair.write(&format!("UPDATE $ SET body = '{reason}' WHERE id = '2'"));
        pair.await_index();
        pair.write(sql);
        pair.await_pass(reason);
    }
    pair.write("DELETE FROM $ WHERE id = '18'");
    pair.await_index();
}

fn purged_logs_lead_to_a_pass(pair: &Pair<'_>) {
    let enable = |flag: u8| {
        let id = pair.id;
        pair.lab.load_rag(&format!(
            "UPDATE rag_sources SET enabled = {flag} WHERE source_id IN ({id}, {id} + 1)"
        ));
    };
    enable(0);
    wait_for("only the replica to read the log", PATIENCE, || {
        let sql = "SHOW PROCESSLIST";
        // A server notices that a reader has left only at the next send.
        pair.write("UPDATE other SET id = id + 1");
        let dumps = pair.writer.run(sql).matches("Binlog Dump").count();
        (dumps == 1).then_some(())
    });
    pair.write("UPDATE $ SET body = 'unseen' WHERE id = 2; DELETE FROM $ WHERE id = 3");
    pair.replica.catch_up(&pair.writer);
    pair.write("FLUSH BINARY LOGS");
    wait_for("the old logs to go", PATIENCE, || {
        let files = pair.writer.run("SHOW BINARY LOGS");
        let last = files.lines().last()?.split('\t').next()?;
        pair.write(&format!("PURGE BINARY LOGS TO '{last}'"));
        (files.lines().count() == 1).then_some(())
    });
    enable(1);
    pair.await_pass(GAP);
}

/// The worker is killed meanwhile, and its successor goes on from the committed position.
fn a_switchover_loses_nothing(pair: &mut Pair<'_>) {
    let gaps = pair.passes(GAP);
    pair.write("INSERT INTO $ (id, body) VALUES (4, 'before'), (5, 'before')");
    if let (Server::Mysql(_), Some(pid)) = (&pair.writer, pair.lab.worker(pair.lab.leader(1))) {
        signal_pid(pid, Signal::KILL);
    }
    pair.write("UPDATE $ SET body = 'last' WHERE id = 5; SET GLOBAL read_only = 1");
    pair.replica.catch_up(&pair.writer);
    pair.promote();
    pair.replica.follow(&pair.writer);
    pair.write("INSERT INTO $ (id, body) VALUES (6, 'after'); DELETE FROM $ WHERE id = 2");
    pair.await_writer(|| ());
    pair.await_index();
    assert_eq!(pair.passes(GAP), gaps, "{}", pair.name);
}

fn rows_that_a_failover_has_lost_leave_the_index(pair: &mut Pair<'_>) {
    pair.replica.catch_up(&pair.writer);
    pair.replica.run("STOP REPLICA");
    pair.write("INSERT INTO $ (id, body) VALUES (7, 'lost'); DELETE FROM $ WHERE id = 4");
    pair.await_index();
    pair.writer.kill();
    pair.promote();
    // These inserts take MariaDB's sequence number past the lost transactions.
    for id in 8..=10 {
        pair.write(&format!("INSERT INTO $ (id, body) VALUES ({id}, 'new')"));
    }
    // If the monitor has seen the lost transactions, an operator has to accept the loss.
    let port = pair.writer.port();
    let id = pair.id;
    let accept = format!("FAILOVER PROMOTE '127.0.0.1:{port}' IN MYSQL HOSTGROUP {id} FORCE");
    pair.await_writer(|| drop(pair.lab.try_admin(1, &accept)));
    pair.await_index();
    pair.write("UPDATE $ SET body = 'goes on' WHERE id = 8");
    pair.await_index();
    pair.lab.await_error(pair.name, "");
}

impl<'a> Pair<'a> {
    fn of_mariadb(lab: &'a Lab) -> Self {
        let servers = MariaDb::replicated().map(Server::MariaDb);
        Self::start(lab, "maria", 40, servers, "UUID")
    }

    fn of_mysql(lab: &'a Lab) -> Self {
        let servers = [1, 2].map(|id| Server::Mysql(Mysql9::start(id, &[])));
        servers[1].follow(&servers[0]);
        Self::start(lab, "nine", 42, servers, "VECTOR(3)")
    }

    /// `rare_type` is that of a column before the key, which the decoder has to step over.
    fn start(
        lab: &'a Lab,
        name: &'static str,
        id: u32,
        [writer, replica]: [Server; 2],
        rare_type: &str,
    ) -> Self {
        writer.run(&format!(
            "{ACCOUNTS}; CREATE TABLE {name} (rare {rare_type}, id INT PRIMARY KEY, body TEXT); \
             INSERT INTO {name} (id, body) VALUES (1, 'one'), (2, 'two'), (3, 'three'); \
             CREATE TABLE other (id INT PRIMARY KEY, body TEXT); INSERT INTO other VALUES (1, 'one')"
        ));
        replica.catch_up(&writer);
        let readers = id + 1;
        let ports = [&writer, &replica].map(Server::port);
        let pair = Self {
            lab,
            name,
            id,
            writer,
            replica,
        };
        lab.load_rag(&format!(
            "INSERT INTO mysql_servers (hostgroup_id, hostname, port) \
                 VALUES ({id}, '127.0.0.1', {}), ({readers}, '127.0.0.1', {}); \
             INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup) \
                 VALUES ({id}, {readers}); LOAD MYSQL SERVERS TO RUNTIME WAIT ALL; {}; {}; \
             LOAD MCP PROFILES TO RUNTIME WAIT ALL",
            ports[0],
            ports[1],
            pair.source(id, name, name, "follower", 3600),
            pair.source(readers, &pair.plain(), "other", "plain", 1),
        ));
        pair
    }

    /// Takes the sources and servers out of the configuration.
    fn remove(&self) {
        self.lab.load_rag("DELETE FROM rag_sources");
        self.lab.admin(
            1,
            "DELETE FROM mcp_target_profiles WHERE hostgroup_id IN (40, 42); \
             DELETE FROM mcp_auth_profiles WHERE db_username IN ('follower', 'plain'); \
             DELETE FROM mysql_replication_hostgroups WHERE writer_hostgroup IN (40, 42); \
             DELETE FROM mysql_servers WHERE hostgroup_id BETWEEN 40 AND 43; \
             LOAD MCP PROFILES TO RUNTIME WAIT ALL; LOAD MYSQL SERVERS TO RUNTIME FORCE WAIT ALL",
        );
    }

    /// The rows of a source with a target and an account of its own.
    fn source(&self, id: u32, name: &str, table: &str, user: &str, refresh: u32) -> String {
        let account = json!({
            "auth_profile_id": name, "db_username": user, "db_password": "secret",
            "default_schema": "demo",
        });
        let target = json!({
            "target_id": name, "protocol": "mysql", "hostgroup_id": self.id, "auth_profile_id": name,
        });
        let source = json!({
            "source_id": id, "name": name, "target_id": name, "table_name": table, "pk_column": "id",
            "doc_map_json": {
                "doc_id": {"format": format!("{name}:{{id}}")},
                "body": {"concat": [{"col": "body"}]},
            },
            "watermark_json": {"mode": "binlog"}, "refresh_sec": refresh,
        });
        [
            insert("mcp_auth_profiles", &account),
            insert("mcp_target_profiles", &target),
            insert("rag_sources", &source),
        ]
        .join("; ")
    }

    fn plain(&self) -> String {
        format!("{}_plain", self.name)
    }

    /// Runs statements on the writer; `$` stands for the table.
    fn write(&self, sql: &str) {
        self.writer.run(&sql.replace('$', self.name));
    }

    fn await_index(&self) {
        let sql = format!("SELECT id, body FROM {} ORDER BY id + 0", self.name);
        self.lab.await_documents(self.name, &self.writer.run(&sql));
    }

    /// How often the source has read the whole table again, for a reason that begins so.
    fn passes(&self, reason: &str) -> usize {
        let logs: String = self
            .lab
            .nodes()
            .map(|node| self.lab.demo.logs(node))
            .collect();
        let text = format!("reads the whole table again: {reason}");
        let source = format!("source=\"{}\"", self.name);
        let is_pass = |line: &&str| line.contains(&text) && line.contains(&source);
        logs.lines().filter(is_pass).count()
    }

    fn await_pass(&self, reason: &str) {
        self.await_index();
        wait_for(reason, PATIENCE, || self.passes(reason) > 0);
    }

    /// Waits until the nodes have the new writer in the writer hostgroup.
    fn await_writer(&self, urge: impl Fn()) {
        let port = self.writer.port().to_string();
        let id = self.id;
        let sql = format!(
            "SELECT port FROM runtime_mysql_servers WHERE hostgroup_id = {id} AND status = 'ONLINE'"
        );
        await_equal("the writer", &vec![vec![port]], || {
            urge();
            self.lab.admin(1, &sql)
        });
    }

    fn promote(&mut self) {
        std::mem::swap(&mut self.writer, &mut self.replica);
        self.write("STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0");
    }
}

impl Server {
    fn run(&self, sql: &str) -> String {
        let sql = format!("SET NAMES utf8mb4; USE demo; {sql}");
        match self {
            Self::MariaDb(server) => server.root(&sql),
            Self::Mysql(server) => server.root(&sql),
        }
    }

    fn port(&self) -> u16 {
        match self {
            Self::MariaDb(server) => server.port,
            Self::Mysql(server) => server.port,
        }
    }

    fn kill(&mut self) {
        match self {
            Self::MariaDb(server) => server.process.kill(),
            Self::Mysql(server) => server.process.kill(),
        }
    }

    fn follow(&self, source: &Self) {
        if let (Self::MariaDb(own), Self::MariaDb(source)) = (self, source) {
            return own.follow(source);
        }
        self.run(&format!(
            "SET GLOBAL read_only = 1; CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', \
             SOURCE_PORT = {}, SOURCE_USER = 'demo', SOURCE_PASSWORD = 'demo', \
             SOURCE_AUTO_POSITION = 1, GET_SOURCE_PUBLIC_KEY = 1; START REPLICA",
            source.port()
        ));
    }

    fn catch_up(&self, source: &Self) {
        if let (Self::MariaDb(own), Self::MariaDb(source)) = (self, source) {
            return own.catch_up(source);
        }
        let gtids = source.run("SELECT REPLACE(@@gtid_executed, '\\n', '')");
        let wait = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{}', 60)", gtids.trim());
        assert_eq!(self.run(&wait), "0\n");
    }
}
