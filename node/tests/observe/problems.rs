//! Faults of real servers, clients and nodes, as the list of problems shows them on node 1. The
//! clients use node 2.

use std::process::Command;

use quorumsql_harness::client::{Client, FORMS, Protocol};
use quorumsql_harness::cluster::binary;
use quorumsql_harness::process::{Signal, try_output};
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::{equal, eventually};
use serde_json::Value;

use crate::lab::{Lab, POLLING};
use crate::prometheus::{curl, list};

struct Servers {
    mariadb: [MariaDb; 2],
    postgres: [Postgres; 2],
}

#[test]
async fn what_harms_clients_is_listed_until_it_ends() {
    let primary = Postgres::start(&[]);
    let standby = primary.standby();
    let mut servers = Servers {
        mariadb: MariaDb::replicated(),
        postgres: [primary, standby],
    };
    let mysql = servers.mariadb.each_ref().map(MariaDb::address).join(",");
    let pgsql = servers.postgres.each_ref().map(Postgres::address).join(",");
    let mut lab = Lab::start(3, &["--mysql", &mysql, "--pgsql", &pgsql], &Vec::new());
    both(
        &lab,
        "SET {p}-connect_timeout_server_max = 500; LOAD {p} VARIABLES TO RUNTIME",
    )
    .await;

    for protocol in Protocol::BOTH {
        let mut client = lab.client(2, protocol).await;
        for sql in [
            "CREATE TABLE t (i int PRIMARY KEY)",
            "INSERT INTO t VALUES (0)",
        ] {
            client.query(sql).await.unwrap();
        }
    }
    step!(ordinary_errors(&lab).await);
    step!(own_errors(&lab, &servers).await);
    step!(replicas(&lab, &servers).await);
    step!(full_pools(&lab).await);
    // The servers do not know this user.
    both(
        &lab,
        "INSERT INTO {p}_users (username, password, default_hostgroup) VALUES ('ghost', 'x', 10); \
         LOAD {p} USERS TO RUNTIME",
    )
    .await;
    step!(refused_logins(&lab).await);
    step!(drained_writers(&lab).await);
    expect_only(&lab, &[]).await;

    stage!(dead_primaries(&lab, &mut servers).await);
    step!(lost_nodes(&mut lab, &mut servers).await);
}

async fn lost_nodes(lab: &mut Lab, servers: &mut Servers) {
    lab.demo.kill(3);
    expect(lab, &["warning node_lost "]).await;
    lab.demo.signal(2, Signal::STOP);
    expect(lab, &["critical no_quorum "]).await;
    servers.postgres[1].kill_all();
    expect(lab, &["critical no_writer pgsql"]).await;
}

/// Runs admin statements for each protocol, and waits until the clients' node follows them.
async fn both(lab: &Lab, statements: &str) {
    for protocol in Protocol::BOTH {
        lab.sql(&protocol.expand(statements)).await;
    }
    let revision = |node| lab.metric_of(node, "quorumsql_revision");
    eventually("the change on node 2", POLLING, async || {
        revision(2) >= revision(1)
    })
    .await;
}

/// Severity, kind and protocol of each problem, and kind and protocol of each consequence behind the
/// kind of its problem.
fn problems(lab: &Lab) -> Vec<String> {
    let answer = rest(lab, "problems");
    let mut all = Vec::new();
    let words = |values: [&Value; 3]| values.map(|it| it.as_str().unwrap()).join(" ");
    for problem in list(&answer["problems"]) {
        all.push(words(
            ["severity", "kind", "protocol"].map(|it| &problem[it]),
        ));
        for effect in list(&problem["consequences"]) {
            all.push(words([
                &problem["kind"],
                &effect["kind"],
                &effect["protocol"],
            ]));
        }
        for text in ["summary", "cause", "action"].map(|it| problem[it].as_str().unwrap()) {
            assert!(!text.contains('`') && !text.contains("To do"), "{text}");
        }
    }
    all
}

/// Waits until the list has these problems; `{p}` stands for both protocols.
async fn expect(lab: &Lab, expected: &[&str]) {
    wait_for_list(lab, expected, false).await;
}

async fn expect_only(lab: &Lab, expected: &[&str]) {
    wait_for_list(lab, expected, true).await;
}

async fn wait_for_list(lab: &Lab, expected: &[&str], is_all: bool) {
    let expand = |text: &&str| Protocol::BOTH.map(|protocol| protocol.expand(text));
    let expected: Vec<_> = expected.iter().flat_map(expand).collect();
    eventually(&format!("the problems {expected:?}"), POLLING, async || {
        let found = problems(lab);
        let has_others = found.iter().any(|it| !expected.contains(it));
        let is_met = expected.iter().all(|it| found.contains(it)) && !(is_all && has_others);
        (is_met.then_some(())).ok_or_else(|| format!("{found:?}"))
    })
    .await;
}

/// Returns one column of all problems of a kind.
async fn column(lab: &Lab, kind: &str, column: &str) -> Vec<String> {
    let sql = format!("SELECT {column} FROM stats_problems WHERE kind = '{kind}'");
    lab.sql(&sql).await.concat()
}

fn rest(lab: &Lab, path: &str) -> Value {
    let url = format!("http://{}:6080/api/v1/{path}", lab.demo.host(1));
    serde_json::from_str(&curl(&["--user", "admin:admin", &url]).1).unwrap()
}

/// The value of a series on node 2.
fn metric(lab: &Lab, protocol: Protocol, series: &str) -> f64 {
    lab.metric_of(2, &protocol.expand(series))
}

async fn ordinary_errors(lab: &Lab) {
    for protocol in Protocol::BOTH {
        let mut client = lab.client(2, protocol).await;
        for form in FORMS.repeat(10) {
            client
                .run(form, "INSERT INTO t VALUES (0)")
                .await
                .unwrap_err();
        }
        for (class, count) in [("ordinary", 20.0), ("rejected", 0.0), ("outage", 0.0)] {
            let series =
                format!("quorumsql_client_errors_total{{protocol='{{p}}',class='{class}'}}");
            assert_eq!(
                metric(lab, protocol, &series),
                count,
                "{protocol:?} {class}"
            );
        }
    }
    expect_only(lab, &[]).await;
}

/// Errors whose codes also stand for faults of a server.
async fn own_errors(lab: &Lab, servers: &Servers) {
    let _done = servers.postgres[0].root("demo", "CREATE EXTENSION dblink");
    let mysql = [
        "START TRANSACTION READ ONLY; INSERT INTO t VALUES (9)",
        "SIGNAL SQLSTATE '45000' SET MYSQL_ERRNO = 1021",
        "LOAD DATA INFILE '/nonexistent' INTO TABLE t",
    ];
    let pgsql = [
        "BEGIN READ ONLY; INSERT INTO t VALUES (9)",
        "SET default_transaction_read_only = on; INSERT INTO t VALUES (9)",
        "DO $$BEGIN RAISE disk_full;END$$",
        "COPY t FROM '/nonexistent'",
        "SELECT dblink_connect('host=/nonexistent password=x')",
    ];
    for protocol in Protocol::BOTH {
        for statements in protocol.pick(&mysql[..], &pgsql) {
            let mut client = lab.client(2, protocol).await;
            let mut failed = false;
            for sql in statements.split("; ") {
                failed = client.query(sql).await.is_err();
            }
            let outages = "quorumsql_client_errors_total{protocol='{p}',class='outage'}";
            assert!(
                failed && metric(lab, protocol, outages) == 0.0,
                "{statements}"
            );
        }
    }
}

async fn replicas(lab: &Lab, servers: &Servers) {
    let [_, mariadb] = &servers.mariadb;
    let [_, postgres] = &servers.postgres;
    let pairs = [
        servers.mariadb.each_ref().map(MariaDb::address),
        servers.postgres.each_ref().map(Postgres::address),
    ];
    for [primary, replica] in &pairs {
        eventually("a replica without lag", POLLING, async || {
            list(&rest(lab, "stats/servers")["rows"]).iter().any(|row| {
                let follows = row["sources"][0] == **primary && row["replication"] == "running";
                row["server"] == **replica && follows && row["lag_ms"] == 0
            })
        })
        .await;
    }
    let _done = mariadb.root("STOP SLAVE; CHANGE MASTER TO MASTER_DELAY = 600; START SLAVE");
    postgres.set("recovery_min_apply_delay", "601s");
    for protocol in Protocol::BOTH {
        let mut client = lab.client(2, protocol).await;
        client.query("INSERT INTO t VALUES (1)").await.unwrap();
    }
    expect_only(lab, &["warning replica_lagging {p}"]).await;
    for (protocol, [_, replica]) in Protocol::BOTH.into_iter().zip(&pairs) {
        let name = "quorumsql_server_replication_lag_seconds";
        let series = format!("{name}{{protocol='{{p}}',endpoint='{replica}'}}");
        eventually(&series, POLLING, async || {
            metric(lab, protocol, &series) > 10.0
        })
        .await;
    }

    let _done = mariadb.root("STOP SLAVE; CHANGE MASTER TO MASTER_DELAY = 0");
    let _done = postgres.root("postgres", "SELECT pg_wal_replay_pause()");
    expect(lab, &["warning replica_stopped {p}"]).await;
    let _done = mariadb.root("START SLAVE");
    postgres.set("recovery_min_apply_delay", "0");
    let _done = postgres.root("postgres", "SELECT pg_wal_replay_resume()");
}

async fn full_pools(lab: &Lab) {
    both(
        lab,
        "UPDATE {p}_servers SET max_connections = 1; LOAD {p} SERVERS TO RUNTIME",
    )
    .await;
    let mut holders = Vec::new();
    let mut waiters = Vec::new();
    for protocol in Protocol::BOTH {
        let mut holder = lab.client(2, protocol).await;
        holder.query("BEGIN").await.unwrap();
        holder.query("INSERT INTO t VALUES (2)").await.unwrap();
        holders.push(holder);
        let mut waiter = lab.client(2, protocol).await;
        let time = "quorumsql_command_seconds_sum{protocol='{p}',command='INSERT'}";
        for form in FORMS {
            // MySQL's prepare is no statement, and so is not timed.
            let is_timed = protocol == Protocol::Pgsql || form == FORMS[0];
            let before = metric(lab, protocol, time);
            waiter
                .run(form, "INSERT INTO t VALUES (3)")
                .await
                .unwrap_err();
            assert!(
                !is_timed || metric(lab, protocol, time) - before > 0.3,
                "{protocol:?}"
            );
        }
        let outages = "quorumsql_client_errors_total{protocol='{p}',class='outage'}";
        assert_eq!(metric(lab, protocol, outages), 2.0, "{protocol:?}");
        waiters.push(waiter);
    }
    both(
        lab,
        "SET {p}-connect_timeout_server_max = 600000; LOAD {p} VARIABLES TO RUNTIME",
    )
    .await;
    let [mysql, pgsql] = &mut waiters[..] else {
        unreachable!()
    };
    let look = async {
        expect(lab, &["critical pool_full {p}"]).await;
        assert_eq!(column(lab, "pool_full", "nodes").await, ["node2", "node2"]);
        eventually("the blockers' names", POLLING, async || {
            let causes = column(lab, "pool_full", "cause").await;
            let is_named = |cause: &&String| {
                cause.contains(" of user demo from ") && cause.contains("is idle in a transaction")
            };
            equal(causes.iter().filter(is_named).count(), 2)
        })
        .await;
        eventually("the blockers in ctl top", POLLING, async || {
            let mut top = lab.demo.ctl(1);
            top.args(["-o", "json", "top", "-n", "1", "-i", "1"]);
            let top: Value = serde_json::from_slice(&top.output().unwrap().stdout).unwrap();
            let is_blocker = |row: &&Value| {
                let text = row["text"].as_str().unwrap();
                row["reason"] == "idle in transaction"
                    && text.starts_with("INSERT INTO t VALUES")
                    && !text.contains('2')
            };
            equal(list(&top["sessions"]).iter().filter(is_blocker).count(), 2)
        })
        .await;
        let sessions = rest(lab, "stats/sessions");
        let first = list(&sessions["rows"])
            .iter()
            .find(|row| row["node"] == "node2");
        assert!(first.unwrap()["last_statement"].is_string(), "{sessions}");
        eventually("the queues", POLLING, async || {
            let rows = rest(lab, "stats/servers");
            let is_full = |row: &&Value| row["waiting"] == 1 && row["max_connections"] == 1;
            equal(list(&rows["rows"]).iter().filter(is_full).count(), 2)
        })
        .await;
        for holder in &mut holders {
            holder.query("COMMIT").await.unwrap();
        }
    };
    let write = "INSERT INTO t VALUES (3)";
    let (mysql, pgsql, ()) = tokio::join!(mysql.query(write), pgsql.query(write), look);
    mysql.and(pgsql).unwrap();
    both(
        lab,
        "UPDATE {p}_servers SET max_connections = 9; LOAD {p} SERVERS TO RUNTIME",
    )
    .await;
}

async fn refused_logins(lab: &Lab) {
    let host = lab.demo.host(2);
    let log_in = async |protocol, account| match protocol {
        Protocol::Mysql => Client::mysql((&host, 6033), account, None).await,
        Protocol::Pgsql => Client::pgsql((&host, 6133), account, "demo").await,
    };
    let provoke = async |account| {
        loop {
            for protocol in Protocol::BOTH {
                if let Ok(mut ghost) = log_in(protocol, account).await {
                    ghost.query("DELETE FROM t").await.unwrap_err();
                }
            }
        }
    };
    // A server's refusal fails a MySQL client's statement, but a PostgreSQL client's login.
    let by_servers = [
        "critical server_logins_refused {p}",
        "server_logins_refused logins_refused pgsql",
        "server_logins_refused statements_failing mysql",
    ];
    tokio::select! {
        () = provoke(("ghost", "x")) => {}
        () = expect(lab, &by_servers) => {}
    }
    let causes = column(lab, "server_logins_refused", "cause").await;
    assert!(causes.iter().all(|it| it.contains("ghost")), "{causes:?}");
    tokio::select! {
        () = provoke(("my-secret", "x")) => {}
        () = expect(lab, &["warning logins_refused {p}"]) => {}
    }
    let causes = column(lab, "logins_refused", "cause").await;
    assert!(!causes.concat().contains("my-secret"), "{causes:?}");
}

async fn drained_writers(lab: &Lab) {
    let set = |status| {
        format!(
            "UPDATE {{p}}_servers SET status = '{status}' WHERE hostgroup_id = 10; LOAD {{p}} SERVERS TO RUNTIME FORCE"
        )
    };
    both(lab, &set("OFFLINE_SOFT")).await;
    expect(
        lab,
        &["critical no_writer {p}", "no_writer server_offline {p}"],
    )
    .await;
    both(lab, &set("ONLINE")).await;
}

async fn dead_primaries(lab: &Lab, servers: &mut Servers) {
    let open = |protocol: Protocol| {
        lab.metric(&protocol.expand("quorumsql_failover_phase{domain='{p}:10',phase='open'}"))
    };
    assert_eq!(Protocol::BOTH.map(open), [1.0; 2]);
    // Hostgroup 1 is in no domain.
    let plain = format!(
        "INSERT INTO pgsql_servers (hostgroup_id, hostname, port) VALUES (1, 'localhost', {}); \
         LOAD PGSQL SERVERS TO RUNTIME; \
         UPDATE pgsql_users SET default_hostgroup = 1 WHERE username = 'ghost'; \
         LOAD PGSQL USERS TO RUNTIME",
        servers.postgres[0].port
    );
    lab.sql(&plain).await;
    servers.mariadb[0].process.signal(Signal::STOP);
    servers.postgres[0].kill_all();
    eventually("three hostgroups without a writer", POLLING, async || {
        let is_closed = Protocol::BOTH.map(open) == [0.0; 2];
        is_closed && column(lab, "no_writer", "subject").await.len() == 3
    })
    .await;
    let write = async {
        let mut client = lab.client(2, Protocol::Pgsql).await;
        loop {
            client.query("INSERT INTO t VALUES (4)").await.unwrap_err();
        }
    };
    let one_each = [
        "critical no_writer {p}",
        "no_writer server_down {p}",
        "no_writer statements_failing pgsql",
    ];
    both(
        lab,
        "SET {p}-connect_timeout_server_max = 500; LOAD {p} VARIABLES TO RUNTIME",
    )
    .await;
    tokio::select! {
        () = write => {}
        () = expect_only(lab, &one_each) => {}
    }
    let overview = rest(lab, "overview");
    assert_eq!(overview["problems"]["problems"][0]["severity"], "critical");
    assert!(lab.metric("quorumsql_problems{severity='critical'}") >= 3.0);
    let mut ctl = Command::new(binary());
    ctl.args([
        "ctl",
        "status",
        "--endpoint",
        &format!("{}:6034", lab.demo.host(1)),
    ]);
    let text = try_output(&mut ctl).unwrap();
    assert!(
        text.starts_with("protocol  hostgroups  server ")
            && text.contains(" down ")
            && text.contains("\nproblem 1  critical  Writes to hostgroup 1")
            && text.contains("MySQL hostgroup 10 has no writer")
            && !text.contains("hash"),
        "{text}"
    );
    assert!(try_output(ctl.arg("--hashes")).unwrap().contains("hash"));
    let json: Value = serde_json::from_str(&try_output(ctl.args(["-o", "json"])).unwrap()).unwrap();
    assert_eq!(
        (&json["name"], &json["problems"][0]["severity"]),
        (&"node1".into(), &"critical".into())
    );

    lab.sql(
        "DELETE FROM pgsql_servers WHERE hostgroup_id = 1; LOAD PGSQL SERVERS TO RUNTIME FORCE",
    )
    .await;
    servers.mariadb[0].process.kill();
    servers.mariadb[1].promote();
    servers.postgres[1].promote();
    // The failed statements make the PostgreSQL primary's problem critical for a while.
    expect(
        lab,
        &[
            "warning server_down mysql",
            "server_down writer_changed {p}",
        ],
    )
    .await;
    assert_eq!(Protocol::BOTH.map(open), [1.0; 2]);
    let advice = column(lab, "server_down", "action").await;
    assert!(
        advice
            .iter()
            .all(|it| it.contains("keep this former primary down")),
        "{advice:?}"
    );
}
