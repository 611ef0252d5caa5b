//! The read/write split in front of real replicas: to its client the proxy is one server.

use std::sync::Arc;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_config::rules::{RuleActions, RuleRow};
use quorumsql_config::{
    HostgroupId, Placement, ProbeAccount, Protocol, ProtocolConfig, ReadConsistency, RuntimeConfig,
    RuntimeState, Server, ServerAddress,
};
use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wait::{PATIENCE, eventually};
use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_observe::stats::SessionStats;
use quorumsql_wire::mysql::Status;

use crate::fixtures::{block_on, mysql_login};
use crate::support::{Proxy, READER, Setup, WRITER, error, rule, run, text};

const SCHEMA: &str =
    "USE demo; CREATE TABLE t (id INT PRIMARY KEY, v INT); CREATE TABLE log (a INT);
    INSERT INTO t VALUES (1, 0), (2, 0); CREATE SEQUENCE tickets;
    CREATE VIEW next_ticket AS SELECT NEXT VALUE FOR tickets AS ticket";
const SERVER: &str = "SELECT @@server_id";
const COUNT: &str = "SELECT COUNT(*) FROM log";

/// A source or a replica, of MariaDB or MySQL.
pub(crate) trait Member {
    fn port(&self) -> u16;
    fn stop_applying(&self);
    fn resume(&self);
}

impl Member for MariaDb {
    fn port(&self) -> u16 {
        self.port
    }

    fn stop_applying(&self) {
        let _stopped = self.root("STOP SLAVE SQL_THREAD");
    }

    fn resume(&self) {
        let _started = self.root("START SLAVE");
    }
}

/// A node with `session` in front of `servers`: the first is the writer, and all others read.
pub(crate) fn start(servers: &[&dyn Member], password: &str) -> Proxy {
    let mut setup = Setup::sharing(servers[0].port());
    (setup.reader, setup.connections) = (Some(servers[1].port()), 4);
    setup.variables.read_consistency = ReadConsistency::Session;
    // By the catalog, the view that takes a ticket would keep every session on the writer.
    setup.sharing = quorumsql_config::UserSharing::Always;
    setup.rules.push(RuleRow {
        read_consistency: Some(ReadConsistency::Strong),
        ..rule(1, "AS strong", READER)
    });
    setup.rules.push(rule(2, "^START TRANSACTION", READER));
    for (rule_id, name, hostgroup) in [(3, "AS causal", READER), (4, "AS unrelated", 99)] {
        setup.rules.push(RuleRow {
            read_consistency: Some(ReadConsistency::Eventual),
            actions: RuleActions {
                gtid_from_hostgroup: Some(HostgroupId(WRITER)),
                ..RuleActions::default()
            },
            ..rule(rule_id, name, hostgroup)
        });
    }
    let proxy = setup.start();
    let config = proxy.plane.config();
    let monitor = ProbeAccount {
        user: "monitor".into(),
        password: password.into(),
        database: String::new(),
    };
    let mysql = Arc::new(ProtocolConfig {
        monitor: Some(Arc::new(monitor)),
        ..ProtocolConfig::clone(&config.mysql)
    });
    let config = RuntimeConfig {
        mysql,
        ..RuntimeConfig::clone(&config)
    };
    place(&proxy, Arc::new(config), servers);
    proxy.plane.watch_positions();
    proxy
}

fn place(proxy: &Proxy, config: Arc<RuntimeConfig>, servers: &[&dyn Member]) {
    let row = |(index, server): (usize, &&dyn Member)| {
        let hostgroup = HostgroupId(if index == 0 { WRITER } else { READER });
        let host = "127.0.0.1".into();
        let port = server.port();
        Server::new(hostgroup, ServerAddress { host, port }, 4)
    };
    let rows = servers.iter().enumerate().map(row).collect();
    let placement = Arc::new(Placement::new(rows, Vec::new()));
    proxy.plane.swap(RuntimeState { config, placement });
}

fn counters(proxy: &Proxy) -> SessionStats {
    *proxy.plane.stats().sessions(Protocol::Mysql)
}

/// The test's own limit ends the wait.
async fn until_on(client: &mut Conn, sql: &str, server_id: &str) {
    while text(client, sql).await != server_id {
        tokio::task::yield_now().await;
    }
}

#[test]
fn to_its_client_the_proxy_is_one_server() {
    let mut servers = MariaDb::replicated();
    let [source, replica, slow] = &servers;
    let _made = source.root(SCHEMA);
    replica.catch_up(source);
    slow.catch_up(source);
    block_on(async {
        let proxy = start(&[source, replica], "monitor");
        steps!(any_product(&proxy, [source, replica, slow]).await);
        step!(a_write_with_another_server_id_moves_the_position(&proxy, source, replica).await);
        step!(filters_count_on_the_whole_way(source, replica, slow).await);
        stage!(positions_follow_a_switchover(&proxy, source, replica).await);
        stage!(a_reset_writer_begins_another_history(&proxy, replica).await);
    });
    let [replica, source, _] = &mut servers;
    source.restart_with(&["--binlog-ignore-db=demo"]);
    let _reset =
        replica.root("STOP SLAVE; RESET MASTER; SET GLOBAL gtid_slave_pos = ''; START SLAVE");
    block_on(async {
        step!(
            a_source_that_filters_its_log_proves_nothing =
                is_avoided(&start(&[source, replica], "monitor"), "binlog_ignore_db").await
        );
    });
}

/// The cases that MariaDB and MySQL share. May leave `slow` stopped.
#[has_steps]
pub(crate) async fn any_product(proxy: &Proxy, [source, replica, slow]: [&dyn Member; 3]) {
    step!(questions_go_to_the_source(proxy).await);
    step!(a_refused_read_runs_on_the_source(proxy, replica).await);
    step!(a_cursor_ties_nobody_to_a_replica(proxy));
    step!(a_transaction_ties_nobody_to_a_replica(proxy).await);
    step!(a_failed_set_ties_nobody_to_a_replica(proxy).await);
    step!(an_implicit_begin_ties_nobody_to_a_replica(proxy).await);
    step!(a_session_reads_its_own_writes(proxy, replica).await);
    step!(rules_and_hints_ask_for_current_data(proxy, replica).await);
    step!(a_session_returns_when_the_replica_has_its_write(proxy, replica).await);
    step!(
        an_early_answer_is_discarded_unless_the_replica_had_all_writes(proxy, source, replica)
            .await
    );
    step!(only_replicas_that_have_the_write_are_used(source, replica, slow).await);
    step!(
        a_replica_without_a_position_is_avoided =
            is_avoided(&start(&[source, replica], "wrong"), "no position").await
    );
}

async fn questions_go_to_the_source(proxy: &Proxy) {
    let mut holder = proxy.client().await;
    let mut client = proxy.client().await;
    run(&mut holder, &["SELECT GET_LOCK('k', 0)"]).await;
    for (sql, expected) in [
        ("SELECT @@global.read_only", "0"),
        ("SELECT IS_FREE_LOCK('k')", "0"),
        (
            "SELECT COUNT(*) FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'",
            "2",
        ),
        (SERVER, "2"),
    ] {
        assert_eq!(text(&mut client, sql).await, expected, "{sql}");
    }
    for (level, expected) in [("SERIALIZABLE", "1"), ("READ COMMITTED", "2")] {
        run(
            &mut client,
            &[&format!("SET SESSION TRANSACTION ISOLATION LEVEL {level}")],
        )
        .await;
        assert_eq!(text(&mut client, SERVER).await, expected, "{level}");
    }
}

async fn a_refused_read_runs_on_the_source(proxy: &Proxy, replica: &dyn Member) {
    replica.stop_applying();
    for expected in ["1", "2"] {
        let mut client = proxy.client().await;
        assert_eq!(
            text(&mut client, "SELECT * FROM next_ticket").await,
            expected
        );
        assert_eq!(counters(proxy).refused_reads, 1);
        assert_eq!(text(&mut client, SERVER).await, "1", "it has written");
    }
    run(&mut proxy.client().await, &["CREATE DATABASE fresh"]).await;
    let options = proxy.login_options("demo", "demo").db_name(Some("fresh"));
    let mut newcomer = Conn::new(options).await.unwrap();
    let before = counters(proxy).refused_reads;
    assert_eq!(text(&mut newcomer, SERVER).await, "1", "no such schema yet");
    assert_eq!(counters(proxy).refused_reads - before, 1);
    replica.resume();
    let mut client = proxy.client().await;
    let prepared = client
        .exec_first("SELECT ticket + ? FROM next_ticket", (10,))
        .await;
    assert_eq!(
        (prepared.unwrap(), counters(proxy).refused_reads),
        (Some(13), before + 2)
    );
}

async fn a_failed_set_ties_nobody_to_a_replica(proxy: &Proxy) {
    let mut client = proxy.client().await;
    run(&mut client, &["SET autocommit = 0"]).await;
    let set = format!("/* hostgroup={READER} */ SET time_zone = 'nowhere'");
    assert_eq!(error(&mut client, &set).await, 1298);
    run(&mut client, &["UPDATE t SET v = v + 1", "ROLLBACK"]).await;
}

async fn an_implicit_begin_ties_nobody_to_a_replica(proxy: &Proxy) {
    for (autocommit, sql) in [(0, "SAVEPOINT a"), (1, "COMMIT AND CHAIN")] {
        let set = format!("SET autocommit = {autocommit}");
        let begin = format!("/* hostgroup={READER} */ {sql}");
        run(
            &mut proxy.client().await,
            &[&set, &begin, "UPDATE t SET v = v + 1", "ROLLBACK"],
        )
        .await;
    }
}

fn a_cursor_ties_nobody_to_a_replica(proxy: &Proxy) {
    let mut raw = Client::log_in(proxy.port, PLAIN);
    let id = raw.prepare("SELECT id FROM t").statement;
    raw.execute(id, 1, &[]);
    assert!(raw.columns().contains(Status::CURSOR_EXISTS));
    for _ in 0..2 {
        raw.fetch(id, 1);
        assert_eq!(raw.until_eof().0, 1);
        raw.run("UPDATE t SET v = v - 1");
    }
}

async fn a_transaction_ties_nobody_to_a_replica(proxy: &Proxy) {
    for (makes_state, reads_state) in [
        ("SELECT 5 INTO @a", "SELECT @a"),
        ("PREPARE p FROM 'SELECT 5'", "EXECUTE p"),
    ] {
        let mut client = proxy.client().await;
        run(&mut client, &["START TRANSACTION READ ONLY", makes_state]).await;
        run(&mut client, &["COMMIT", "UPDATE t SET v = 0"]).await;
        assert_eq!(text(&mut client, reads_state).await, "5");
    }
}

async fn a_session_reads_its_own_writes(proxy: &Proxy, replica: &dyn Member) {
    let mut client = proxy.client().await;
    let mut other = proxy.client().await;
    let writes: [&[&str]; 3] = [
        &["INSERT INTO log VALUES (1)"],
        &["BEGIN", "INSERT INTO log VALUES (2)", "COMMIT"],
        &[
            "SET autocommit = 0",
            "INSERT INTO log VALUES (3)",
            "SET autocommit = 1",
        ],
    ];
    for (before, statements) in writes.into_iter().enumerate() {
        replica.stop_applying();
        run(
            &mut client,
            &["SET sql_mode = CONCAT(@@sql_mode, ',STRICT_ALL_TABLES')"],
        )
        .await;
        assert_eq!(text(&mut client, SERVER).await, "2", "a SET is no write");
        run(&mut client, statements).await;
        let counted = counters(proxy);
        let old = before.to_string();
        let new = (before + 1).to_string();
        assert_eq!(text(&mut client, COUNT).await, new);
        // The warning keeps the replica's connection in the session's hands.
        assert_eq!(
            text(&mut other, "SELECT COUNT(*) + '0x' FROM log").await,
            old
        );
        assert_eq!(
            text(&mut other, "SELECT COUNT(*) AS strong FROM log").await,
            new
        );
        let now = counters(proxy);
        assert_eq!(
            now.session_reads_on_writer - counted.session_reads_on_writer,
            1
        );
        assert_eq!(
            now.strong_reads_on_writer - counted.strong_reads_on_writer,
            1
        );
        replica.resume();
        until_on(&mut client, SERVER, "2").await;
        until_on(&mut other, "SELECT @@server_id AS strong", "2").await;
        assert_eq!(text(&mut client, COUNT).await, new);
    }
}

async fn rules_and_hints_ask_for_current_data(proxy: &Proxy, replica: &dyn Member) {
    const CAUSAL: &str = "SELECT @@server_id AS causal";
    let mut client = proxy.client().await;
    let mut other = proxy.client().await;
    let hinted = |hint: &str| format!("/* {hint} */ {SERVER}");
    until_on(&mut other, &hinted("max_lag_ms=0"), "2").await;
    replica.stop_applying();
    run(&mut client, &["UPDATE t SET v = v + 1"]).await;
    assert_eq!(text(&mut client, CAUSAL).await, "1");
    assert_eq!(text(&mut client, &hinted("max_lag_ms=600000")).await, "1");
    for (sql, server) in [
        (CAUSAL.to_owned(), "2"),
        ("SELECT @@server_id AS unrelated".into(), "1"),
        (hinted("max_lag_ms=600000"), "2"),
        (hinted("max_lag_ms=0"), "1"),
        (hinted("min_epoch_ms=1"), "2"),
        (hinted("min_epoch_ms=99999999999999"), "1"),
        (hinted("min_gtid=0-1-99;max_lag_ms=600000"), "1"),
    ] {
        assert_eq!(text(&mut other, &sql).await, server, "{sql}");
    }
    replica.resume();
    until_on(&mut client, CAUSAL, "2").await;
    until_on(&mut other, &hinted("min_gtid=0-1-1"), "2").await;
}

pub(crate) async fn directly(server: &dyn Member) -> Conn {
    let login = mysql_login(server.port(), "demo", "demo").db_name(Some("demo"));
    Conn::new(login).await.unwrap()
}

/// A node that looked at the positions only now and then could not do this five times in a row.
async fn a_session_returns_when_the_replica_has_its_write(proxy: &Proxy, replica: &dyn Member) {
    let mut client = proxy.client().await;
    let mut direct = directly(replica).await;
    let mut prompt_returns = 0;
    for value in 1000..2000 {
        run(&mut client, &[&format!("UPDATE t SET v = {value}")]).await;
        while text(&mut direct, "SELECT MAX(v) FROM t").await != value.to_string() {}
        let mut on_source = 0;
        while text(&mut client, SERVER).await == "1" {
            on_source += 1;
        }
        prompt_returns = if on_source <= 3 {
            prompt_returns + 1
        } else {
            0
        };
        if prompt_returns == 5 {
            return;
        }
    }
    panic!("the session stays on the source although the replica has its write");
}

/// After a run of reads without writes, a strong read is sent before the source's position is
/// known. A direct write then makes it run twice, even if the replica has that write by now.
async fn an_early_answer_is_discarded_unless_the_replica_had_all_writes(
    proxy: &Proxy,
    source: &dyn Member,
    replica: &dyn Member,
) {
    const NEWEST: &str = "SELECT MAX(v) AS strong FROM t";
    let mut reader = proxy.client().await;
    let mut direct = directly(source).await;
    let mut values = 2000..2200;
    for (is_prepared, is_stopped) in [(false, true), (false, false), (true, true)] {
        let read = async |reader: &mut Conn| -> Option<i32> {
            if is_prepared {
                reader.exec_first(NEWEST, ()).await.unwrap()
            } else {
                reader.query_first(NEWEST).await.unwrap()
            }
        };
        // A round proves less if the node has found the replica late, as on a loaded machine.
        loop {
            let value = values.next().expect("an early read runs again");
            until_on(&mut reader, "SELECT @@server_id AS strong", "2").await;
            for _ in 0..40 {
                read(&mut reader).await;
            }
            let before = counters(proxy);
            if is_stopped {
                replica.stop_applying();
            }
            run(&mut direct, &[&format!("UPDATE t SET v = {value}")]).await;
            assert_eq!(read(&mut reader).await, Some(value));
            replica.resume();
            while proxy.plane.stats().pool.iter().any(|row| row.used > 0) {
                tokio::task::yield_now().await;
            }
            let after = counters(proxy);
            if after.forwarded - before.forwarded == 2 && after.discarded == before.discarded {
                break;
            }
        }
    }
}

/// The source is a reader, too.
async fn only_replicas_that_have_the_write_are_used(
    source: &dyn Member,
    replica: &dyn Member,
    slow: &dyn Member,
) {
    let proxy = start(&[source, replica, slow, source], "monitor");
    slow.stop_applying();
    let mut client = proxy.client().await;
    let mut other = proxy.client().await;
    for value in 1..=30 {
        run(&mut client, &[&format!("UPDATE t SET v = {value}")]).await;
        for reader in [&mut client, &mut other] {
            let seen = text(reader, "SELECT MAX(v) AS strong FROM t").await;
            assert_eq!(seen, value.to_string());
        }
    }
    until_on(&mut client, SERVER, "2").await;
    until_on(&mut other, "SELECT @@server_id AS strong", "2").await;
    for _ in 0..30 {
        assert_ne!(text(&mut client, SERVER).await, "3");
    }
    until_on(&mut other, SERVER, "3").await;
}

/// Reads see each write, until the node gives `reason` for avoiding a replica.
pub(crate) async fn is_avoided(proxy: &Proxy, reason: &str) {
    let mut client = proxy.client().await;
    let mut other = proxy.client().await;
    eventually(reason, PATIENCE, async || {
        run(&mut client, &["UPDATE t SET v = v + 1"]).await;
        let written = text(&mut client, "SELECT MAX(v) FROM t FOR UPDATE").await;
        assert_eq!(
            text(&mut other, "SELECT MAX(v) AS strong FROM t").await,
            written
        );
        assert_eq!(text(&mut client, "SELECT MAX(v) FROM t").await, written);
        let unproven = proxy.plane.unproven_replicas();
        let is_named = unproven
            .iter()
            .any(|it| it.doubt.to_string().contains(reason));
        is_named.then_some(()).ok_or(format!("{unproven:?}"))
    })
    .await;
}

async fn a_write_with_another_server_id_moves_the_position(
    proxy: &Proxy,
    source: &MariaDb,
    replica: &MariaDb,
) {
    let mut client = proxy.client().await;
    let _stopped = replica.root("STOP SLAVE SQL_THREAD");
    let _written = source.root("SET server_id = 77; UPDATE demo.t SET v = 77");
    assert_eq!(
        text(&mut client, "SELECT MAX(v) AS strong FROM t").await,
        "77"
    );
    let _started = replica.root("START SLAVE");
    until_on(&mut client, "SELECT @@server_id AS strong", "2").await;
}

async fn filters_count_on_the_whole_way(source: &MariaDb, relay: &MariaDb, last: &MariaDb) {
    last.follow(relay);
    is_avoided(&start(&[source, last], "monitor"), "another source").await;
    let proxy = start(&[source, relay, last], "monitor");
    until_on(
        &mut proxy.client().await,
        "SELECT @@server_id AS strong",
        "3",
    )
    .await;
    let filter = |table| {
        relay.root(&format!(
            "STOP SLAVE; SET GLOBAL replicate_ignore_table = '{table}'; START SLAVE"
        ))
    };
    filter("demo.t");
    is_avoided(&proxy, "the replica has the replication filter").await;
    is_avoided(&proxy, "an intermediate source has the replication filter").await;
    filter("");
    let _stopped = last.root("STOP SLAVE");
}

async fn a_reset_writer_begins_another_history(proxy: &Proxy, writer: &MariaDb) {
    let _reset = writer.root("RESET MASTER; SET GLOBAL gtid_slave_pos = ''");
    is_avoided(proxy, "another branch of history").await;
}

async fn positions_follow_a_switchover(proxy: &Proxy, source: &MariaDb, replica: &MariaDb) {
    let _to_delete = source.root("INSERT INTO demo.log VALUES (4)");
    // As a reader, the writer lacks no write, until another server becomes the writer.
    place(proxy, proxy.plane.config(), &[source, source]);
    source.switch_over_to(replica);
    let _stopped = source.root("STOP SLAVE SQL_THREAD");
    place(proxy, proxy.plane.config(), &[replica, source]);
    let mut client = proxy.client().await;
    run(&mut client, &["DELETE FROM log"]).await;
    assert_eq!(text(&mut client, COUNT).await, "0");
    let _started = source.root("START SLAVE");
    until_on(&mut client, SERVER, "1").await;
    assert_eq!(text(&mut client, COUNT).await, "0");
}
