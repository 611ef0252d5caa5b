//! An incident on real servers of both kinds: 110 clients wait behind one session's lock.

use std::process::Command;

use mysql_async::Conn;
use quorumsql_harness::client::{Client, Protocol, pgsql_login, quiet_mysql_login};
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::nodes::Nodes;
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::{PATIENCE, equal, wait_for};
use serde_json::Value;

use crate::browse;
use crate::client::{Rest, wait_until_open};

/// More than the console lists of one node and protocol.
const WAITERS: usize = 110;
const APPLICATION: &str = "nightly-job";
/// Stands for a password or for a row's data.
const SECRET: &str = "hunter2";

const CONFIGURATION: &str = "UPDATE {p}_servers SET max_connections = 4;
    SET {p}-connect_timeout_server_max = 600000;
    SET admin-stats_{p}_query_digest_to_disk = 1;
    SET admin-web_enabled = true;
    LOAD ALL TO RUNTIME";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_and_ctl_lead_with_the_cause_of_a_pile_up() {
    let mariadb = MariaDb::start(1, &[]);
    let postgres = Postgres::start(&[]);
    let servers = [
        ("mysql", &*mariadb.address()),
        ("pgsql", &*postgres.address()),
    ];
    let mut demo = Demo::bare(1, &servers, &PATIENT);
    for protocol in Protocol::BOTH {
        demo.admin(1, &protocol.expand(CONFIGURATION));
    }
    wait_until_open(&demo, 1);
    step!(a_stats_account_sees_no_values(&demo).await);

    let mut blockers = Vec::new();
    let mut waiters = Vec::new();
    for protocol in Protocol::BOTH {
        blockers.push(lock_a_table(&demo, protocol).await);
        for _ in 0..WAITERS {
            waiters.push(Nodes::of(&demo, protocol).client(1).await);
        }
    }
    for mut waiter in waiters {
        tokio::spawn(async move { waiter.query("INSERT INTO orders VALUES (1)").await });
    }
    wait_for("the queues", PATIENCE, || {
        let sql = "SELECT count(*) FROM stats_mysql_processlist WHERE command != 'Sleep'
            UNION ALL SELECT count(*) FROM stats_pgsql_processlist WHERE command != 'Sleep'";
        equal(demo.admin(1, sql).concat(), ["110", "110"])
    });
    stage!(mariadb_without_its_plugin_gets_a_guess(&demo));
    let _installed = mariadb.root("INSTALL SONAME 'metadata_lock_info'");
    step!(everything_names_the_blocker(&demo));
    stage!(browse(
        "incident.js",
        &demo,
        demo.node_dir(1).parent().unwrap()
    ));
    step!(the_incident_outlasts_a_restart(&mut demo));
}

fn mariadb_without_its_plugin_gets_a_guess(demo: &Demo) {
    let sql =
        "SELECT cause, action FROM stats_problems WHERE kind = 'lock_waits' AND protocol = 'mysql'";
    let alert = wait_for("the alert", PATIENCE, || demo.admin(1, sql).pop());
    let [cause, action] = &alert[..] else {
        panic!("{alert:?}")
    };
    assert!(
        cause.contains("only a guess") && cause.contains(APPLICATION),
        "{cause}"
    );
    assert!(
        action.contains("INSTALL SONAME") && !action.contains("KILL"),
        "{action}"
    );
}

/// All clients have waited between two samples of the history, which are a minute apart.
fn the_incident_outlasts_a_restart(demo: &mut Demo) {
    wait_for("the saved peaks", PATIENCE, || {
        !(demo.admin(1, "SELECT 1 FROM history_pgsql_peaks WHERE errors > 0")).is_empty()
    });
    demo.kill(1);
    demo.restart(1);
    wait_until_open(demo, 1);
    let rest = Rest::new(demo, 1, "stats");
    let day = rest.get("/stats/day").ok();
    for protocol in Protocol::BOTH {
        let peak = |figure: &str| {
            let points = day["rows"].as_array().unwrap().iter();
            let values = points.filter_map(|point| point[protocol.name()][figure].as_f64());
            values.fold(0.0, f64::max)
        };
        assert!(peak("clients") > WAITERS as f64, "{day}");
        assert_eq!(peak("connections_used"), 4.0, "{day}");
        assert!(peak("waiting") >= (WAITERS - 3) as f64, "{day}");
        assert!(peak("errors_per_s") > 0.0 && peak("p99_us") > 0.0, "{day}");
        wait_for("the stop of writes", PATIENCE, || {
            let stops = rest.get_uncached("/stats/write-stops").ok();
            let mut stops = stops["rows"].as_array().unwrap().iter();
            stops.any(|stop| stop["protocol"] == protocol.name())
        });
    }
}

async fn lock_a_table(demo: &Demo, protocol: Protocol) -> Client {
    let host = demo.host(1);
    let mut client = match protocol {
        Protocol::Mysql => {
            let options = quiet_mysql_login((&host, 6033), ("demo", "demo"))
                .connect_attribute("program_name", APPLICATION);
            Client::Mysql(Conn::new(options).await.unwrap())
        }
        Protocol::Pgsql => {
            let settings =
                format!("postgresql://demo:demo@{host}:6133/demo?application_name={APPLICATION}");
            Client::Pgsql(pgsql_login(&settings).await.unwrap())
        }
    };
    for sql in ["CREATE TABLE orders (id int)", "BEGIN", lock(protocol)] {
        client.query(sql).await.unwrap();
    }
    client
}

fn lock(protocol: Protocol) -> &'static str {
    protocol.pick("LOCK TABLES orders WRITE", "LOCK TABLE orders")
}

fn everything_names_the_blocker(demo: &Demo) {
    let top = |command: &mut Command| {
        command
            .args(["top", "-n", "1", "-i", "1"])
            .output()
            .unwrap()
    };
    wait_for("the servers' answers", PATIENCE, || {
        let sql = "SELECT blocks FROM stats_mysql_lock_waits WHERE depth = 0 AND NOT is_guess
            UNION ALL SELECT blocks FROM stats_pgsql_lock_waits WHERE depth = 0";
        equal(demo.admin(1, sql).concat(), ["3", "3"])
    });
    let text = String::from_utf8(top(&mut demo.ctl(1)).stdout).unwrap();
    assert_eq!(text.matches("blocks 3, idle").count(), 2, "{text}");
    let top: Value = serde_json::from_slice(&top(demo.ctl(1).args(["-o", "json"])).stdout).unwrap();
    for protocol in Protocol::BOTH {
        let sql = "SELECT SessionID, cli_host || ':' || cli_port, application_name, last_info
            FROM stats_{p}_connection_holders ORDER BY busy_ms DESC, SessionID LIMIT 1";
        let holder = demo.admin(1, &protocol.expand(sql)).concat();
        let [id, address, application, last] = &holder[..] else {
            panic!("{holder:?}")
        };
        assert_eq!([application, last], [APPLICATION, lock(protocol)]);

        let sessions = top["sessions"].as_array().unwrap().iter();
        let own = Vec::from_iter(sessions.filter(|row| row["protocol"] == protocol.name()));
        assert_eq!(own[0]["id"].to_string(), *id, "{top}");
        let shown = ["client", "application", "text"].map(|name| own[0][name].as_str().unwrap());
        assert_eq!(shown, [address, application, last], "{top}");
        assert_eq!(own[1]["text"], "INSERT INTO orders VALUES (?)", "{top}");
        let reason = own[1]["reason"].as_str().unwrap();
        assert!(reason.starts_with("waiting"), "{top}");

        let named = format!("session {id} on node1 of user demo from {address} ({APPLICATION})");
        // The stall and the full pool are effects of the lock.
        wait_for("the blocker in the alert", PATIENCE, || {
            let list = Rest::new(demo, 1, "stats").get("/problems").ok();
            let has =
                |alert: &Value, field: &str, text: &str| alert[field].to_string().contains(text);
            list["problems"].as_array().unwrap().iter().any(|alert| {
                alert["kind"] == "lock_waits"
                    && has(alert, "cause", &named)
                    && has(alert, "action", &format!("KILL CONNECTION {id}"))
                    && has(alert, "consequences", "writes_stalled")
                    && has(alert, "consequences", "pool_full")
            })
        });
        wait_for("the blocker in the log", PATIENCE, || {
            let is_named =
                |line: &str| line.contains("statements wait for a lock") && line.contains(&named);
            demo.logs(1).lines().any(is_named)
        });
    }
}

async fn a_stats_account_sees_no_values(demo: &Demo) {
    for protocol in Protocol::BOTH {
        let mut client = Nodes::of(demo, protocol).client(1).await;
        let statements = protocol.pick(
            [
                "CREATE USER ann IDENTIFIED BY SECRET",
                "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1021, MESSAGE_TEXT = 'balance SECRET'",
            ],
            [
                r#"ALTER ROLE demo PASSWORD "SECRET""#,
                "DO $$BEGIN RAISE 'balance SECRET'; END$$",
            ],
        );
        for sql in statements {
            client
                .query(&sql.replace("SECRET", SECRET))
                .await
                .unwrap_err();
        }
    }
    let [admin, stats] = ["admin", "stats"].map(|user| Rest::new(demo, 1, user));
    // The admin asks first, because consoles share the node's answers.
    wait_for("the errors and the saved digests", PATIENCE, || {
        let errors = admin.get_uncached("/stats/errors").text;
        let digests = admin.get_uncached("/stats/day-statements").text;
        errors.matches("balance hunter2").count() == 2 && digests.matches(" ...").count() == 2
    });
    wait_for("the alert of the failed statement", PATIENCE, || {
        stats
            .get("/problems")
            .text
            .contains("The last got error 1021")
    });
    for path in ["/stats/errors", "/stats/day-statements", "/problems"] {
        let answer = stats.get(path).ok().to_string();
        assert!(!answer.contains(SECRET), "{answer}");
    }
    let sql =
        "SELECT last_error FROM stats_mysql_errors UNION SELECT last_error FROM stats_pgsql_errors";
    let rows = stats.sql(sql, &[]).ok().to_string();
    assert!(rows.contains("***") && !rows.contains(SECRET), "{rows}");
}
