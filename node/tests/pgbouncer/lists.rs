//! `SHOW …`

use std::collections::BTreeSet;

use quorumsql_harness::installed::debian_path;
use quorumsql_harness::process::{Process, connects, free_port, run};
use quorumsql_harness::servers::PgBouncer;
use quorumsql_harness::wait::wait_for;

use crate::lab::{Answer, LIMIT, Lab, Row, pid, value};

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    step!(columns_and_types_are_pgbouncers(lab));
    stage!(lists_cover_all_nodes(lab).await);
    step!(debians_exporter_works(lab).await);
    step!(prepared_statements_are_counted(lab).await);
    step!(the_queries_of_prometheus_communitys_exporter_are_answered(lab).await);
}

fn columns_and_types_are_pgbouncers(lab: &Lab) {
    // Debian's own Python, which has the exporter's psycopg2.
    let columns =
        |login: String| run(&["/usr/bin/python3", "-c", include_str!("columns.py"), &login]);
    let real = PgBouncer::start(lab.server.port);
    let theirs = columns(format!(
        "host=127.0.0.1 port={} user=demo password=demo",
        real.port
    ));
    let ours = columns(format!(
        "host={} port=6132 user=stats password=stats",
        lab.demo.host(1)
    ));
    assert_eq!(ours.lines().count(), theirs.lines().count());
    for (ours, theirs) in ours.lines().zip(theirs.lines()) {
        // The columns of later releases follow.
        assert!(ours.starts_with(theirs), "{ours}\n{theirs}");
    }
    for empty in ["MEM", "PEERS", "PEER_POOLS", "DNS_ZONES"] {
        assert_eq!(lab.console(1, &format!("SHOW {empty}")), []);
    }
    lab.await_row(2, "SHOW STATE", &[("key", "active"), ("value", "yes")]);
    assert!(lab.console(2, "SHOW VERSION")[0]["version"].starts_with("PgBouncer 1.18"));
    lab.await_row(
        2,
        "SHOW CONFIG",
        &[("key", "query_wait_timeout"), ("value", "10")],
    );
}

async fn lists_cover_all_nodes(lab: &Lab) {
    let mut clients = Vec::new();
    for node in 1..=3 {
        let client = lab.client(node, "sbtest").await;
        value(&client, "SELECT repeat('x', 10000), pg_sleep(0.05)").await;
        clients.push(client);
    }
    clients[2].batch_execute("BEGIN").await.unwrap();
    let held = pid(&clients[2]).await;
    let pool = [
        ("database", "sbtest"),
        ("user", "demo"),
        ("cl_active", "3"),
        ("cl_waiting", "0"),
        ("sv_active", "1"),
        ("sv_idle", "2"),
    ];
    assert_eq!(
        lab.await_row(1, "SHOW POOLS", &pool)["pool_mode"],
        "transaction"
    );
    let client = lab.await_row(1, "SHOW CLIENTS", &[("application_name", "on 3")]);
    let server = lab.await_row(
        2,
        "SHOW SERVERS",
        &[("remote_pid", &held), ("state", "active")],
    );
    assert_eq!(
        (&client["link"], &server["link"]),
        (&server["ptr"], &client["ptr"])
    );
    assert_eq!(client["local_addr"], lab.demo.host(3));
    assert_eq!(server["port"], lab.server.port.to_string());
    assert!(client["connect_time"].ends_with(" UTC"), "{client:?}");
    lab.await_row(
        3,
        "SHOW DATABASES",
        &[
            ("name", "sbtest"),
            ("port", &server["port"]),
            ("current_connections", "3"),
            ("paused", "0"),
        ],
    );
    lab.await_row(3, "SHOW LISTS", &[("list", "used_clients"), ("items", "3")]);
    // The demo has left idle connections to another database.
    let servers = lab.console(1, "SHOW SERVERS").len();
    let user = [
        ("name", "demo"),
        ("current_connections", &servers.to_string()),
        ("current_client_connections", "3"),
    ];
    lab.await_row(1, "SHOW USERS", &user);
    assert_eq!(lab.console(2, "SHOW SOCKETS").len(), 3 + servers);
    let active = lab.console(2, "SHOW ACTIVE_SOCKETS");
    let active: Vec<_> = active.iter().map(|row| &row["ptr"]).collect();
    assert_eq!(active, [&client["ptr"], &server["ptr"]]);

    clients[2].batch_execute("COMMIT").await.unwrap();
    let counts = [
        ("database", "sbtest"),
        ("total_query_count", "6"),
        ("total_xact_count", "4"),
    ];
    let stats = lab.await_row(2, "SHOW STATS", &counts);
    let number = |row: &Row, name: &str| row[name].parse::<u64>().unwrap();
    assert!(number(&stats, "total_sent") > 30_000, "{stats:?}");
    assert!(
        (100..10_000).contains(&number(&stats, "total_received")),
        "{stats:?}"
    );
    for name in [
        "total_query_time",
        "total_xact_time",
        "total_wait_time",
        "avg_query_time",
        "avg_sent",
    ] {
        assert!(number(&stats, name) > 0, "{name}: {stats:?}");
    }
    let totals = [
        ("database", "sbtest"),
        ("query_count", "6"),
        ("bytes_sent", &stats["total_sent"]),
        ("server_assignment_count", "4"),
    ];
    lab.await_row(1, "SHOW STATS_TOTALS", &totals);
    let averages = lab.await_row(1, "SHOW STATS_AVERAGES", &[("database", "sbtest")]);
    assert!(number(&averages, "query_time") > 0, "{averages:?}");
    let all = lab.await_row(3, "SHOW TOTALS", &[("name", "total_query_count")]);
    let databases = lab.console(3, "SHOW STATS_TOTALS");
    let queries = databases.iter().map(|row| number(row, "query_count"));
    assert_eq!(number(&all, "value"), queries.sum::<u64>());
    // Closed connections still count.
    lab.console(1, "RECONNECT");
    lab.await_row(1, "SHOW LISTS", &[("list", "used_servers"), ("items", "0")]);
    lab.await_row(3, "SHOW STATS", &counts);

    let elsewhere = |sql| Answer::of(lab.psql(1, "admin", "admin", sql)).rows;
    assert!(
        elsewhere("SHOW DATABASES")
            .iter()
            .any(|row| row["name"] == "main")
    );
    assert_eq!(elsewhere("SHOW POOLS")[0]["database"], "sbtest");
}

async fn prepared_statements_are_counted(lab: &Lab) {
    let client = lab.client(2, "postgres").await;
    let statement = client.prepare("SELECT 1").await.unwrap();
    let has_statement =
        |row: &Row| row["database"] == "postgres" && row["prepared_statements"] == "1";
    for _ in 0..2 {
        // A connection that waits for the catalog's first verdict outlasts the command.
        wait_for("the connection's end", LIMIT, || {
            lab.console(1, "RECONNECT postgres");
            !lab.console(1, "SHOW SERVERS").iter().any(has_statement)
        });
        client.query(&statement, &[]).await.unwrap();
    }
    let counts = [
        ("database", "postgres"),
        ("client_parse_count", "1"),
        ("server_parse_count", "3"),
        ("bind_count", "2"),
    ];
    lab.await_row(1, "SHOW STATS_TOTALS", &counts);
    let one = [
        ("database", "postgres"),
        ("prepared_statements", "1"),
        ("replication", "none"),
    ];
    lab.await_row(1, "SHOW SERVERS", &one);
    let id = &lab.await_row(1, "SHOW CLIENTS", &one)["id"];
    lab.console(3, &format!("KILL_CLIENT {id}"));
    wait_for("the client's end", LIMIT, || client.is_closed());
}

/// The exporter of prometheus-community (0.12) demands an answer to each query, a number in each
/// column that becomes a metric, and no metric twice.
async fn the_queries_of_prometheus_communitys_exporter_are_answered(lab: &Lab) {
    // Without a client or a connection there is no pool to list.
    let _client = lab.client(1, "demo").await;
    let show = |list: &str| {
        let answer = Answer::of(lab.psql(3, "stats", "pgbouncer", &format!("SHOW {list};")));
        assert!(answer.is_ok && answer.messages.is_empty(), "{answer:?}");
        answer.rows
    };
    for list in ["STATS", "VERSION", "CONFIG", "CLIENTS"] {
        show(list);
    }
    for (list, labels, metrics) in [
        ("LISTS", "list", "items"),
        (
            "pools",
            "database user",
            "cl_active cl_waiting sv_active sv_idle sv_login maxwait",
        ),
        (
            "databases",
            "name host port database force_user pool_mode",
            "pool_size reserve_pool max_connections current_connections paused disabled",
        ),
        (
            "stats_totals",
            "database",
            "query_count query_time bytes_received bytes_sent wait_time xact_count xact_time \
             client_parse_count server_parse_count bind_count server_assignment_count",
        ),
    ] {
        let rows = show(list);
        let mut series = BTreeSet::new();
        assert!(!rows.is_empty(), "{list}");
        for row in &rows {
            let labels: Vec<_> = labels.split(' ').map(|label| &row[label]).collect();
            let is_number = |name| row[name].parse::<f64>().is_ok();
            assert!(
                series.insert(labels) && metrics.split(' ').all(is_number),
                "{row:?}"
            );
            assert!(
                !row.contains_key("reserve_pool_size"),
                "it would repeat reserve_pool"
            );
        }
    }
}

async fn debians_exporter_works(lab: &Lab) {
    let _clients = [lab.client(1, "demo").await, lab.client(3, "demo").await];
    let directory = tempfile::tempdir().unwrap();
    let port = free_port();
    let modules = debian_path("/usr/lib/python3/dist-packages");
    let command = format!(
        "env PGPASSWORD=stats PYTHONPATH={modules} \
         prometheus-pgbouncer-exporter --host 127.0.0.1 --port {port} \
         --pgbouncer-host {} --pgbouncer-port 6132 --pgbouncer-user stats",
        lab.demo.host(2)
    );
    let words: Vec<_> = command.split(' ').map(String::from).collect();
    let mut exporter = Process::start("exporter", None, &words, &directory.path().join("log"));
    exporter.wait_ready(LIMIT, || connects(&format!("127.0.0.1:{port}")));
    let metrics = run(&[
        "curl",
        "-sSf",
        "--noproxy",
        "*",
        &format!("http://127.0.0.1:{port}/metrics"),
    ]);
    for line in [
        r#"pgbouncer_requests_total{database="sbtest"} 6.0"#,
        r#"pgbouncer_active_clients{database="demo",user="demo"} 2.0"#,
        r#"pgbouncer_pool_size{database="demo"} "#,
        "pgbouncer_used_clients 2.0",
    ] {
        assert!(metrics.contains(line), "no {line} in {metrics}");
    }
}
