//! `mariadb-binlog` and real replicas.

use quorumsql_harness::own_file;
use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_harness::wait::{equal, wait_for};
use quorumsql_harness::wire::mysql::{Client, Login};
use quorumsql_wire::mysql::{Capabilities, ErrPacket, binlog};

use crate::lab::{Address, Lab, PATIENCE, Program};

fn reader((host, port): &Address, options: &[&str]) -> Program {
    let port = port.to_string();
    let login = ["-R", "-h", host, "-P", &port, "-udemo", "-pdemo"];
    Program::start(&[&["mariadb-binlog", "--no-defaults"], &login[..], options].concat())
}

pub(crate) fn follow(address: &Address) -> Program {
    // Each reader needs a unique id, or the server ends the previous reader.
    let id = format!(
        "--stop-never-slave-server-id=10{}",
        &address.0[address.0.len() - 1..]
    );
    reader(
        address,
        &[
            "--stop-never",
            &id,
            "--raw",
            "-r",
            "{dir}/",
            "binlog.000001",
        ],
    )
}

/// A reader gets the same bytes on every way, also for an event of several packets, and gets the
/// server's own errors.
pub(crate) async fn a_reader_gets_the_servers_bytes(lab: &Lab, server: &MariaDb) {
    let _done = server.root(
        "USE demo; CREATE TABLE events (id INT PRIMARY KEY, a LONGBLOB, b LONGBLOB); \
         INSERT INTO events VALUES (1, REPEAT('a', 9000000), REPEAT('b', 9000000)); FLUSH LOGS",
    );
    let ways = lab.ways_to(server.port);
    let copy = |way| {
        let mut program = reader(way, &["--raw", "-r", "{dir}/", "binlog.000001"]);
        assert_eq!(program.finish(), (true, String::new()));
        own_file::read(program.dir.path().join("binlog.000001")).unwrap()
    };
    let direct = copy(&ways[0]);
    assert!(direct.len() > 18_000_000);
    for (way, fast_forward) in ways[1..].iter().zip([0, 1, 0]) {
        lab.set_user(&format!("fast_forward = {fast_forward}"))
            .await;
        assert!(copy(way) == direct, "{way:?}");
        reader(way, &["binlog.999999"]).ends_with("Could not find first log file name");
    }
}

/// A semi-synchronous replica of node 1, whose acknowledgements reach the server.
pub(crate) fn start_replica(lab: &Lab, source: &MariaDb) -> MariaDb {
    let options = ["--rpl-semi-sync-slave-enabled=1", "--relay-log=relay"];
    let replica = MariaDb::start(7, &options);
    let (host, port) = lab.address(1);
    let _done = source
        .root("SET GLOBAL rpl_semi_sync_master_timeout = 600000, rpl_semi_sync_master_enabled = 1");
    let _done = replica.root(&format!(
        "CHANGE MASTER TO MASTER_HOST = '{host}', MASTER_PORT = {port}, MASTER_USER = 'demo', \
         MASTER_PASSWORD = 'demo', MASTER_CONNECT_RETRY = 1, MASTER_USE_GTID = slave_pos; START SLAVE"
    ));
    // The other replica is not semi-synchronous, so each of these waits for this one.
    let _done = source
        .root("INSERT INTO demo.events (id) VALUES (2); INSERT INTO demo.events (id) VALUES (3)");
    let acknowledged = source.root("SHOW STATUS LIKE 'Rpl_semi_sync_master_yes_tx'");
    assert!(acknowledged.trim().ends_with("\t2"), "{acknowledged}");
    assert!(source.root("SHOW SLAVE HOSTS").contains("7\t"));
    let _done = source.root("SET GLOBAL rpl_semi_sync_master_enabled = 0");
    replica
}

/// The replica has reconnected without help.
pub(crate) fn a_replica_follows_the_new_writer(replica: MariaDb, writer: &MariaDb) {
    let _done = writer.root("INSERT INTO demo.events (id) VALUES (4)");
    replica.catch_up(writer);
    assert_eq!(replica.root("SELECT SUM(id) FROM demo.events").trim(), "10");
    let _done = replica.root("STOP SLAVE");
}

pub(crate) fn check_mysql_replica(lab: &Lab, source: &Mysql9, replica: &Mysql9, rows: u32) {
    let (host, port) = lab.address(2);
    let known = source.root("SELECT @@gtid_executed");
    let _done = replica.root(&format!(
        "RESET BINARY LOGS AND GTIDS; SET GLOBAL gtid_purged = '{}'; \
         CHANGE REPLICATION SOURCE TO SOURCE_HOST = '{host}', SOURCE_PORT = {port}, SOURCE_USER = 'demo', \
         SOURCE_PASSWORD = 'demo', SOURCE_AUTO_POSITION = 1, SOURCE_CONNECT_RETRY = 1; START REPLICA",
        known.trim()
    ));
    let inserts = "INSERT INTO t VALUES (NULL);".repeat(rows as usize);
    let _done = source.root(&format!("USE demo; CREATE TABLE t (id SERIAL); {inserts}"));
    let all = source.root("SELECT @@gtid_executed");
    let has_all = format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{}', 1)", all.trim());
    wait_for("the replica to catch up", PATIENCE, || {
        equal(replica.root(&has_all).trim(), "0")
    });
    let copied = replica.root("STOP REPLICA; SELECT COUNT(*) FROM demo.t");
    assert_eq!(copied.trim(), rows.to_string());
}

/// Each command of a replica is refused for `reason`. A real one would not get past its first statement.
pub(crate) fn check_refusal((host, port): &Address, reason: &str) {
    let (mut client, greeting) = Client::connect((&**host, *port)).unwrap();
    let login = Login {
        capabilities: Capabilities::PROTOCOL_41
            | Capabilities::SECURE_CONNECTION
            | Capabilities::PLUGIN_AUTH,
        collation: greeting.charset,
        schema: None,
        ..Login::DEMO
    };
    client.authenticate(&greeting, &login).unwrap();
    for command in [binlog::REGISTER_REPLICA, binlog::DUMP, binlog::DUMP_GTID] {
        client.command(command, &[command; 19]);
        let error = ErrPacket::decode(&client.packet()).unwrap();
        assert!(error.message.contains(reason), "{error:?}");
    }
}
