//! The read/write split in front of a real standby: to its client the proxy is one server.

use std::time::Duration;

use futures::future::join_all;
use quorumsql_config::rules::{Multiplex, RuleRow};
use quorumsql_config::{HostgroupId, Protocol, ReadConsistency, User, Variables};
use quorumsql_harness::process::{Signal, signal_pid};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{PATIENCE, eventually};
use quorumsql_harness::wire::pgsql::{Connection, run_unnamed, sync};
use quorumsql_observe::stats::SessionStats;
use tokio_postgres::Client;

use crate::fixtures::pipeline_always;
use crate::routing::to_reader;
use crate::support::{
    POLLING, Plane, READER, Setup, WRITER, config_at, connect, one, quick, run, told, user,
};

const SCHEMA: &str = "CREATE TABLE t (a int); CREATE INDEX t_brin ON t USING brin (a);
    CREATE UNLOGGED TABLE cache AS SELECT 7 AS a; CREATE UNLOGGED TABLE bound AS SELECT 8 AS a;
    CREATE FUNCTION loud_cache() RETURNS bigint STABLE LANGUAGE plpgsql
        AS $$ BEGIN RAISE NOTICE 'counting'; PERFORM pg_sleep(0.05); RETURN count(*) FROM cache; END $$;
    CREATE FUNCTION loud_pg_am() RETURNS bigint STABLE LANGUAGE plpgsql
        AS $$ BEGIN RAISE NOTICE 'counting'; PERFORM pg_sleep(0.05); RETURN count(*) FROM pg_am; END $$;
    CREATE FUNCTION loud_absent() RETURNS bigint STABLE LANGUAGE plpgsql
        AS $$ BEGIN RAISE NOTICE 'counting'; PERFORM pg_sleep(0.05); RETURN count(*) FROM absent; END $$;
    CREATE SEQUENCE numbers; SELECT nextval('numbers'), nextval('numbers');
    CREATE SEQUENCE tickets; CREATE VIEW next_ticket AS SELECT nextval('tickets');
    CREATE VIEW position AS SELECT pg_current_wal_lsn() IS NOT NULL;
    CREATE VIEW health AS SELECT pg_is_in_recovery();
    CREATE FUNCTION is_standby() RETURNS bool STABLE LANGUAGE sql AS 'SELECT pg_is_in_recovery()';
    CREATE TABLE notes (a int);
    CREATE ROLE careful LOGIN PASSWORD 'x'; CREATE ROLE viewer LOGIN PASSWORD 'x';
    CREATE ROLE strong LOGIN SUPERUSER PASSWORD 'x'; CREATE ROLE loose LOGIN SUPERUSER PASSWORD 'x';
    ALTER ROLE careful SET default_transaction_isolation = serializable;
    ALTER ROLE viewer SET default_transaction_read_only = on; GRANT ALL ON t TO viewer";
/// The standby again, outside the pair.
const SHARD: HostgroupId = HostgroupId(30);
const PORT: &str = "SELECT inet_server_port()";
const NEWEST: &str = "SELECT max(a) FROM notes";

struct Pair {
    primary: Postgres,
    standby: Postgres,
}

impl Pair {
    fn start() -> Self {
        let primary = Postgres::start(&["wal_level=replica"]);
        let _made = primary.root("demo", SCHEMA);
        let standby = primary.standby();
        standby.catch_up(&primary);
        Self { primary, standby }
    }

    fn setup(&self, read_consistency: ReadConsistency) -> Setup {
        Setup::writer(&self.primary, 5)
            .reader(&self.standby, 5)
            .rule(RuleRow {
                rule_id: 100,
                ..to_reader()
            })
            .variables(Variables {
                read_consistency,
                ..quick()
            })
    }

    async fn is_on_standby(&self, client: &Client, sql: &str) -> bool {
        one(client, sql).await == self.standby.port.to_string()
    }

    async fn until_on_standby(&self, client: &Client) {
        let returns = async {
            while !self.is_on_standby(client, PORT).await {
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(30), returns).await;
        waited.expect("reads return to the standby");
    }

    fn pause(&self) {
        let _paused = self.standby.root("demo", "SELECT pg_wal_replay_pause()");
        self.standby
            .wait_true("SELECT pg_get_wal_replay_pause_state() = 'paused'");
    }

    fn resume(&self) {
        let _resumed = self.standby.root("demo", "SELECT pg_wal_replay_resume()");
    }
}

fn counters(plane: &Plane) -> SessionStats {
    *plane.plane.stats().sessions(Protocol::Pgsql)
}

async fn login(plane: &Plane, name: &str) -> Client {
    connect(plane.config().user(name).password("x"))
        .await
        .unwrap()
}

fn rule(rule_id: i64, digest: &str) -> RuleRow {
    RuleRow {
        rule_id,
        match_digest: Some(digest.into()),
        ..to_reader()
    }
}

#[test]
async fn a_standby_gets_only_what_it_answers_as_the_primary_would() {
    let pair = Pair::start();
    step!(a_long_read_that_the_standby_refuses_runs_on_the_primary(&pair).await);
    let analyst = User {
        default_hostgroup: READER,
        ..user("loose", "x")
    };
    let mut setup = pair
        .setup(ReadConsistency::Eventual)
        .user("careful", "x")
        .user("viewer", "x")
        .rule(RuleRow {
            destination_hostgroup: Some(WRITER),
            ..rule(1, "FROM notes")
        })
        .rule(RuleRow {
            multiplex: Some(Multiplex::Pin),
            ..rule(2, "AS pinned")
        })
        .rule(RuleRow {
            timeout: Some(1000),
            ..rule(5, "AS limited")
        })
        .rule(RuleRow {
            destination_hostgroup: Some(SHARD),
            ..rule(6, "AS sharded")
        })
        .rule(rule(3, "^BEGIN"))
        .rule(RuleRow {
            multiplex: Some(Multiplex::AssumeStateless),
            ..rule(4, "^START")
        });
    setup.users.push(analyst);
    setup.servers.push((SHARD, pair.standby.port, 5));
    let plane = setup.start();
    step!(questions_go_to_the_primary(&pair, &plane).await);
    step!(refused_reads_run_on_the_primary(&plane).await);
    step!(a_notice_hides_no_refusal(&pair, &plane).await);
    step!(serializable_sessions_read(&pair, &plane).await);
    step!(a_batch_is_routed_by_all_its_statements(&pair, &plane).await);
    step!(each_statement_of_a_batch_has_its_rule(&pair, &plane).await);
    step!(a_transaction_ties_nobody_to_the_standby(&pair, &plane).await);
    step!(a_read_only_role_is_refused_by_its_server(&plane).await);
    step!(a_database_that_the_standby_lacks_is_read_on_the_primary(&pair, &plane).await);
    step!(a_read_that_pins_runs_on_the_primary(&pair, &plane).await);
}

async fn a_read_that_pins_runs_on_the_primary(pair: &Pair, plane: &Plane) {
    let client = plane.client().await;
    let pinned = format!("{PORT} AS pinned");
    assert!(!pair.is_on_standby(&client, &pinned).await);
    run(&client, "INSERT INTO t VALUES (1)").await;
}

async fn questions_go_to_the_primary(pair: &Pair, plane: &Plane) {
    let holder = plane.client().await;
    run(&holder, "SELECT pg_advisory_lock(7)").await;
    let client = plane.client().await;
    for (sql, expected) in [
        ("SELECT pg_is_in_recovery()", "f"),
        ("SELECT * FROM health", "f"),
        ("SELECT is_standby()", "f"),
        ("SELECT * FROM next_ticket", "1"),
        ("SELECT * FROM position", "t"),
        ("SELECT current_setting('server_encoding')", "UTF8"),
        ("SELECT current_setting('transaction_read_only')", "off"),
        (
            "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'",
            "1",
        ),
        ("SELECT count(*) FROM pg_stat_replication", "1"),
        ("SELECT last_value FROM numbers", "2"),
        ("SELECT brin_summarize_new_values('t_brin') >= 0", "t"),
    ] {
        assert_eq!(one(&client, sql).await, expected, "{sql}");
    }
    assert_eq!(counters(plane).refused_reads, 0, "their texts show it");
    assert!(pair.is_on_standby(&client, PORT).await);
    assert!(
        pair.is_on_standby(&client, "SELECT current_setting('port')")
            .await
    );
    let analyst = login(plane, "loose").await;
    assert_eq!(one(&analyst, "SELECT pg_is_in_recovery()").await, "t");
}

async fn refused_reads_run_on_the_primary(plane: &Plane) {
    let client = plane.client().await;
    for (sql, answers) in [
        ("SELECT * FROM cache", ["7", "7"]),
        ("SELECT * FROM numbers", ["2", "2"]),
        ("SELECT 1; SELECT * FROM cache", ["1", "1"]),
    ] {
        let before = counters(plane).refused_reads;
        for expected in answers {
            assert_eq!(one(&client, sql).await, expected, "{sql}");
        }
        assert_eq!(counters(plane).refused_reads - before, 1, "{sql}: once");
    }
    let statement = client
        .prepare("SELECT a FROM bound WHERE a > $1")
        .await
        .unwrap();
    let before = counters(plane).refused_reads;
    for _ in 0..2 {
        let row = client.query_one(&statement, &[&0_i32]).await.unwrap();
        assert_eq!(row.get::<_, i32>(0), 8);
    }
    let own = client.simple_query("SELECT 1 / 0").await.unwrap_err();
    assert_eq!(told(&own).0, "22012");
    assert_eq!(counters(plane).refused_reads - before, 1);
}

async fn a_notice_hides_no_refusal(pair: &Pair, plane: &Plane) {
    pair.until_on_standby(&plane.client().await).await;
    let mut client = plane.raw_client().await;
    let before = counters(plane).refused_reads;
    for (table, answer) in [("cache", "TNDCZ"), ("pg_am", "TNDCZ"), ("absent", "TNEZ")] {
        client.query(&format!("SELECT loud_{table}()")).await;
        let tags: Vec<_> = client
            .messages()
            .await
            .iter()
            .map(|(tag, _)| *tag)
            .collect();
        assert_eq!(tags, answer.as_bytes(), "{table}");
    }
    assert_eq!(counters(plane).refused_reads - before, 1);
}

async fn serializable_sessions_read(pair: &Pair, plane: &Plane) {
    let client = plane.client().await;
    for (level, expected) in [("SERIALIZABLE", false), ("REPEATABLE READ", true)] {
        let set = format!("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL {level}");
        run(&client, &set).await;
        assert_eq!(pair.is_on_standby(&client, PORT).await, expected, "{level}");
    }
    // With a setting to be made first, the standby refuses that instead of the read.
    let careful = login(plane, "careful").await;
    run(&careful, "SET work_mem = '5MB'").await;
    let before = counters(plane).refused_reads;
    for sql in [PORT, "SELECT inet_server_port() AS other"] {
        assert!(!pair.is_on_standby(&careful, sql).await);
    }
    assert_eq!(counters(plane).refused_reads - before, 1);
    assert!(pair.is_on_standby(&client, PORT).await, "others go on");
}

async fn a_batch_is_routed_by_all_its_statements(pair: &Pair, plane: &Plane) {
    for (second, server) in [
        ("SELECT 2", &pair.standby),
        ("SELECT count(*) FROM notes", &pair.primary),
        ("SELECT count(*) FROM pg_locks", &pair.primary),
        ("SELECT * FROM next_ticket", &pair.primary),
        ("SELECT a + 1 FROM cache", &pair.primary),
    ] {
        let mut raw = send_batch(plane, [PORT, second]).await;
        assert_eq!(raw.tags_until(b'2').await, "12", "{second}");
        let (_, row) = raw.next().await.unwrap();
        assert_eq!(row[6..], *server.port.to_string().as_bytes(), "{second}");
        assert_eq!(raw.tags().await, "C12DCZI", "{second}");
    }
}

async fn send_batch(plane: &Plane, batch: [&str; 2]) -> Connection {
    let mut raw = plane.raw_client().await;
    raw.send(&[batch.map(run_unnamed).concat(), sync()]).await;
    raw
}

async fn each_statement_of_a_batch_has_its_rule(pair: &Pair, plane: &Plane) {
    const ENDLESS: &str = "SELECT pg_sleep(600) AS limited";
    let timed = [
        (["BEGIN", ENDLESS], "12C12EZE"),
        (["SELECT 1", ENDLESS], "12DC12EZI"),
        (
            ["SELECT 1 AS limited", "SELECT pg_sleep(1.5)"],
            "12DC12DCZI",
        ),
    ];
    let mut sent = Vec::new();
    for (batch, _) in timed {
        sent.push(send_batch(plane, batch).await);
    }
    for (mut raw, (batch, tags)) in sent.into_iter().zip(timed) {
        assert_eq!(raw.tags().await, tags, "{batch:?}");
    }
    let sharded = "SELECT inet_server_port() AS sharded";
    let write = "INSERT INTO t VALUES (2) RETURNING inet_server_port()";
    for (batch, server) in [
        (["START TRANSACTION READ ONLY", PORT], &pair.standby),
        (["BEGIN READ ONLY", PORT], &pair.primary),
        (["SET work_mem = '8MB'", sharded], &pair.standby),
        ([sharded, write], &pair.primary),
    ] {
        let mut raw = send_batch(plane, batch).await;
        raw.tags_until(b'C').await;
        raw.tags_until(b'2').await;
        let (_, row) = raw.next().await.unwrap();
        assert_eq!(row[6..], *server.port.to_string().as_bytes(), "{batch:?}");
    }
}

async fn a_transaction_ties_nobody_to_the_standby(pair: &Pair, plane: &Plane) {
    for (makes_state, reads_state) in [
        ("DECLARE c CURSOR WITH HOLD FOR SELECT 5", "FETCH c"),
        ("PREPARE p AS SELECT 5", "EXECUTE p"),
    ] {
        let client = plane.client().await;
        for sql in ["BEGIN READ ONLY", makes_state, "COMMIT", "DELETE FROM t"] {
            run(&client, sql).await;
        }
        assert_eq!(one(&client, reads_state).await, "5");
    }
    let analyst = login(plane, "loose").await;
    let client = plane.client().await;
    for (client, begin) in [
        (analyst, "BEGIN READ ONLY"),
        (client, "START TRANSACTION READ ONLY"),
    ] {
        run(&client, begin).await;
        assert!(pair.is_on_standby(&client, PORT).await, "{begin}");
    }
}

async fn a_database_that_the_standby_lacks_is_read_on_the_primary(pair: &Pair, plane: &Plane) {
    pair.pause();
    let _made = pair.primary.root("demo", "CREATE DATABASE fresh");
    let client = connect(plane.config().dbname("fresh")).await.unwrap();
    assert!(!pair.is_on_standby(&client, PORT).await);
    pair.resume();
    pair.until_on_standby(&client).await;
}

/// The role's error 25006 is no sign of a failover, so the write is not retried on another
/// connection.
async fn a_read_only_role_is_refused_by_its_server(plane: &Plane) {
    let viewer = login(plane, "viewer").await;
    let before = counters(plane).forwarded;
    let refused = viewer.simple_query("INSERT INTO t VALUES (1)").await;
    assert_eq!(told(&refused.unwrap_err()).0, "25006");
    assert_eq!(counters(plane).forwarded - before, 1);
}

#[test]
async fn reads_see_what_their_consistency_promises() {
    let pair = Pair::start();
    let start = || {
        let level = |name, level| User {
            read_consistency: Some(level),
            ..user(name, "x")
        };
        let mut setup = pair.setup(ReadConsistency::Session).rule(RuleRow {
            read_consistency: Some(ReadConsistency::Eventual),
            ..rule(1, "AS stale")
        });
        setup.users.push(level("strong", ReadConsistency::Strong));
        setup.users.push(level("loose", ReadConsistency::Eventual));
        let plane = setup.start();
        plane.plane.watch_positions();
        plane
    };
    let plane = start();
    let other_node = start();
    step!(a_session_reads_its_own_writes(&pair, &plane).await);
    stage!(a_strong_read_sees_every_write(&pair, &plane, &other_node).await);
    step!(a_primary_among_the_readers_shares_the_strong_reads(&pair, &other_node).await);
    step!(hints_bound_the_lag(&pair, &plane).await);
    step!(a_session_returns_when_the_standby_has_its_write(&pair, &plane).await);
    step!(an_early_answer_is_discarded_unless_the_standby_had_all_writes(&pair, &plane).await);
    step!(a_pipelined_strong_read_sees_every_write(&pair, &other_node).await);
    step!(an_unflushed_commit_is_seen(&pair, &plane).await);
    step!(the_standby_of_a_copy_proves_nothing(&pair).await);
}

async fn a_pipelined_strong_read_sees_every_write(pair: &Pair, other_node: &Plane) {
    const SQL: &str = "SELECT max(a) FROM t AS pipelined";
    let plane = pair.setup(ReadConsistency::Strong).start();
    plane.plane.watch_positions();
    pipeline_always(&plane.plane, Protocol::Pgsql);
    let readers = join_all((0..8).map(|_| plane.client())).await;
    let writer = other_node.client().await;
    let mut value = 1000;
    eventually("pipelined reads on the standby", POLLING, async || {
        value += 1;
        run(&writer, &format!("INSERT INTO t VALUES ({value})")).await;
        for seen in join_all(readers.iter().map(|reader| one(reader, SQL))).await {
            assert_eq!(seen, value.to_string());
        }
        let digests = plane.plane.digests(Protocol::Pgsql, false).await;
        (digests.iter()).any(|row| row.hostgroup == Some(READER) && row.pipelined >= 100)
    })
    .await;
}

async fn an_unflushed_commit_is_seen(pair: &Pair, plane: &Plane) {
    let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'";
    let wal_writer = pair.primary.root("demo", sql).trim().parse().unwrap();
    let client = login(plane, "strong").await;
    run(&client, "SET synchronous_commit = off").await;
    pair.until_on_standby(&client).await;
    signal_pid(wal_writer, Signal::STOP);
    // The commit stays unflushed for many times this delay.
    pair.primary.set("wal_writer_delay", "1ms");
    run(&client, "INSERT INTO notes VALUES (3000)").await;
    let mut seen = Vec::new();
    for _ in 0..1000 {
        seen.push(one(&client, NEWEST).await);
    }
    signal_pid(wal_writer, Signal::CONT);
    assert!(seen.iter().all(|newest| newest == "3000"));
    pair.until_on_standby(&client).await;
}

/// The copy has the system identifier and the timeline of the pair, and a lower LSN.
async fn the_standby_of_a_copy_proves_nothing(pair: &Pair) {
    let copy = Postgres::start(&[]);
    let variables = Variables {
        read_consistency: ReadConsistency::Strong,
        ..quick()
    };
    let setup = Setup::writer(&copy, 5).reader(&pair.standby, 5);
    let plane = setup.rule(to_reader()).variables(variables).start();
    plane.plane.watch_positions();
    let client = plane.client().await;
    eventually("a doubt", PATIENCE, async || {
        assert!(!pair.is_on_standby(&client, PORT).await);
        let unproven = plane.plane.unproven_replicas();
        unproven
            .iter()
            .any(|it| it.doubt.to_string().contains("ahead of the primary"))
    })
    .await;
}

async fn hints_bound_the_lag(pair: &Pair, plane: &Plane) {
    let reader = login(plane, "loose").await;
    let writer = plane.client().await;
    pair.pause();
    run(&writer, "DELETE FROM notes").await;
    for (hint, server) in [
        ("max_lag_ms=600000", &pair.standby),
        ("max_lag_ms=0", &pair.primary),
        ("min_epoch_ms=1", &pair.standby),
        ("min_epoch_ms=99999999999999", &pair.primary),
    ] {
        let sql = format!("/* {hint} */ {PORT}");
        assert_eq!(one(&reader, &sql).await, server.port.to_string(), "{hint}");
        let port: i32 = reader.query_one(&sql, &[]).await.unwrap().get(0);
        assert_eq!(port, i32::from(server.port), "{hint}, prepared");
    }
    pair.resume();
}

async fn a_session_reads_its_own_writes(pair: &Pair, plane: &Plane) {
    const COUNT: &str = "SELECT count(*) FROM t";
    let client = plane.client().await;
    let loose = login(plane, "loose").await;
    let writes: [&[&str]; 3] = [
        &["INSERT INTO t VALUES (1)"],
        &["BEGIN", "INSERT INTO t VALUES (2)", "COMMIT"],
        &["SET synchronous_commit = off", "INSERT INTO t VALUES (3)"],
    ];
    for (before, statements) in writes.into_iter().enumerate() {
        pair.pause();
        for sql in [
            "SET work_mem = '5MB'",
            "SELECT set_config('work_mem', '6MB', false)",
        ] {
            run(&client, sql).await;
            assert!(pair.is_on_standby(&client, PORT).await, "{sql} is no write");
        }
        for sql in statements {
            run(&client, sql).await;
        }
        run(&loose, "DELETE FROM notes").await;
        let counted = counters(plane).session_reads_on_writer;
        let old = before.to_string();
        let new = (before + 1).to_string();
        assert_eq!(one(&client, COUNT).await, new);
        assert_eq!(counters(plane).session_reads_on_writer - counted, 1);
        assert_eq!(one(&client, "SELECT count(*) AS stale FROM t").await, old);
        assert_eq!(one(&loose, COUNT).await, old);
        assert_eq!(
            one(&plane.client().await, COUNT).await,
            old,
            "it has not written"
        );
        pair.resume();
        pair.until_on_standby(&client).await;
        assert_eq!(one(&client, COUNT).await, new);
    }
}

async fn a_strong_read_sees_every_write(pair: &Pair, plane: &Plane, other_node: &Plane) {
    let reader = login(plane, "strong").await;
    let writer = other_node.client().await;
    let sees = async |value: i32| {
        let insert = format!("INSERT INTO notes VALUES ({value})");
        run(&writer, &insert).await;
        assert_eq!(one(&reader, NEWEST).await, value.to_string());
    };
    pair.until_on_standby(&reader).await;
    for value in 0..50 {
        sees(value).await;
    }
    pair.pause();
    let counted = counters(plane).strong_reads_on_writer;
    for value in 50..53 {
        sees(value).await;
    }
    assert_eq!(counters(plane).strong_reads_on_writer - counted, 3);
    pair.resume();
    pair.until_on_standby(&reader).await;
}

async fn a_primary_among_the_readers_shares_the_strong_reads(pair: &Pair, other_node: &Plane) {
    let setup = pair.setup(ReadConsistency::Strong);
    let plane = setup.reader(&pair.primary, 5).start();
    plane.plane.watch_positions();
    let reader = plane.client().await;
    let writer = other_node.client().await;
    pair.until_on_standby(&reader).await;
    let mut value = 100;
    let mut reads = [0, 0];
    eventually("ten reads on each server", PATIENCE, async || {
        value += 1;
        run(&writer, &format!("UPDATE notes SET a = {value}")).await;
        let sql = "SELECT max(a) || ' ' || inet_server_port() FROM notes";
        let answer = one(&reader, sql).await;
        let (newest, port) = answer.split_once(' ').unwrap();
        assert_eq!(newest, value.to_string());
        reads[usize::from(port == pair.standby.port.to_string())] += 1;
        reads.iter().all(|count| *count >= 10)
    })
    .await;
}

/// A node that looked at the positions only now and then could not do this five times in a row.
async fn a_session_returns_when_the_standby_has_its_write(pair: &Pair, plane: &Plane) {
    let client = plane.client().await;
    let standby = connect(&config_at(pair.standby.port)).await.unwrap();
    let mut prompt_returns = 0;
    for value in 1000..2000 {
        run(&client, &format!("INSERT INTO notes VALUES ({value})")).await;
        let has_it = format!("SELECT count(*) FROM notes WHERE a = {value}");
        while one(&standby, &has_it).await == "0" {}
        let mut on_primary = 0;
        while !pair.is_on_standby(&client, PORT).await {
            on_primary += 1;
        }
        prompt_returns = if on_primary <= 3 {
            prompt_returns + 1
        } else {
            0
        };
        if prompt_returns == 5 {
            return;
        }
    }
    panic!("the session stays on the primary although the standby has its write");
}

/// After a run of reads without writes, a strong read is sent before the primary's position is
/// known. A direct write then makes it run twice, even if the standby has that write by now.
async fn an_early_answer_is_discarded_unless_the_standby_had_all_writes(
    pair: &Pair,
    plane: &Plane,
) {
    const QUIET_READS: u64 = 40;
    let reader = login(plane, "strong").await;
    let primary = connect(&config_at(pair.primary.port)).await.unwrap();
    run(&primary, "INSERT INTO notes VALUES (0)").await;
    let prepared = reader.prepare(NEWEST).await.unwrap();
    let mut values = 2000..2200;
    for (form, is_paused) in [
        ("text", true),
        ("text", false),
        ("prepared", true),
        ("unnamed", false),
        ("named", false),
    ] {
        let read = async || match form {
            "text" => one(&reader, NEWEST).await.parse::<i32>().unwrap(),
            "prepared" => reader.query_one(&prepared, &[]).await.unwrap().get(0),
            "unnamed" => reader.query_typed(NEWEST, &[]).await.unwrap()[0].get(0),
            _ => reader.query_one(NEWEST, &[]).await.unwrap().get(0),
        };
        // A round proves less if the node has found the standby late, as on a loaded machine.
        loop {
            let value = values.next().expect("an early read runs again");
            pair.until_on_standby(&reader).await;
            let start = counters(plane);
            for _ in 0..QUIET_READS {
                read().await;
            }
            let quiet = counters(plane);
            if is_paused {
                pair.pause();
            }
            run(&primary, &format!("INSERT INTO notes VALUES ({value})")).await;
            assert_eq!(read().await, value, "{form}");
            if is_paused {
                pair.resume();
            }
            plane.await_used(0, "the discarded answer is read").await;
            let end = counters(plane);
            let usual = (quiet.forwarded - start.forwarded) / QUIET_READS;
            if end.forwarded - quiet.forwarded == usual + 1 && end.discarded == quiet.discarded {
                break;
            }
        }
    }
}

async fn a_long_read_that_the_standby_refuses_runs_on_the_primary(pair: &Pair) {
    let plane = pair.setup(ReadConsistency::Eventual).start();
    let client = plane.client().await;
    pair.until_on_standby(&client).await;
    let sql = format!("SELECT a FROM cache WHERE '{}' > ''", "x".repeat(3 << 20));
    assert_eq!(one(&client, &sql).await, "7");
}
