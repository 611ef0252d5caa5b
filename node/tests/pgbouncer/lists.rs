//! `SHOW …`

use quorumsql_harness::process::{Process, connects, free_port, run};
use quorumsql_harness::servers::PgBouncer;

use crate::lab::{Answer, LIMIT, Lab, Row, pid, value};

pub(crate) fn columns_and_types_are_pgbouncers(lab: &Lab) {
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
    assert_eq!(ours.replace(" total_requests:1700", ""), theirs);
    assert!(lab.console(2, "SHOW VERSION")[0]["version"].starts_with("PgBouncer 1.18"));
    lab.await_row(
        2,
        "SHOW CONFIG",
        &[("key", "query_wait_timeout"), ("value", "10")],
    );
}

pub(crate) async fn lists_cover_all_nodes(lab: &Lab) {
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

pub(crate) async fn debians_exporter_works(lab: &Lab) {
    let _clients = [lab.client(1, "demo").await, lab.client(3, "demo").await];
    let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
    let command = format!(
        "env PGPASSWORD=stats prometheus-pgbouncer-exporter --host 127.0.0.1 --port {port} \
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
