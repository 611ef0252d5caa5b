//! Cases that need no real database: the demo's failover, rights, wrong input, and a node without a
//! leader.

use std::process::Command;

use quorumsql_harness::cluster::Demo;
use quorumsql_proto::admin::{
    ChangeRequest, DomainFilter, ListDecisionsRequest, WatchDecisionsRequest,
};
use tonic::Code;

use super::{assert_has, by, ctl, grpc};
use crate::support::{
    ADMIN_MYSQL, ADMIN_PGSQL, Cluster, LIMIT, eventually, execute, mysql, one, pgsql, refusal_of,
    try_mysql, try_pgsql,
};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_demo_fails_over_and_answers_operators() {
    let mut cluster = Cluster {
        demo: Demo::start(3, &[]),
        protocol: "mysql",
        nodes: vec![1, 2, 3],
    };
    cluster
        .wait(
            "SELECT COUNT(*) FROM failover_roles WHERE role IN ('writer', 'reader')",
            "6",
        )
        .await;
    stage!(shutdown_of_the_writer_is_decided_with_evidence(&cluster).await);
    step!(save_placement_keeps_observations_out(&cluster).await);
    let cutover = "FAILOVER PREPARE MYSQL HOSTGROUP 10 TO 'a:1'";
    assert_has(&cluster.ask(cutover).await, "moves only PostgreSQL");
    step!(a_stats_account_reads_and_does_not_act(&cluster).await);
    step!(wrong_input_is_told_what_exists(&cluster).await);
    step!(a_prepared_command_runs_once_in_the_domain_of_its_port(&cluster).await);
    step!(a_node_without_a_leader_says_so(&mut cluster).await);
}

async fn shutdown_of_the_writer_is_decided_with_evidence(cluster: &Cluster) {
    let watch = |after_index| {
        by(
            "stats",
            WatchDecisionsRequest {
                protocol: "mysql".into(),
                hostgroup: Some(10),
                after_index,
            },
        )
    };
    let mut decisions = grpc(cluster, 3)
        .await
        .watch_decisions(watch(None))
        .await
        .expect("a stream")
        .into_inner();
    execute(&mut mysql(&cluster.demo.host(1)).await, &["SHUTDOWN"]).await;
    let opening = loop {
        let decision = tokio::time::timeout(LIMIT, decisions.message())
            .await
            .expect("in time")
            .expect("no error")
            .expect("a decision");
        if !decision.writers_after.is_empty() && decision.writers_after != decision.writers_before {
            break decision;
        }
    };
    cluster
        .wait(
            "SELECT comment FROM runtime_pgsql_servers WHERE hostgroup_id = 10",
            "server 2 of the demo",
        )
        .await;
    for node in 1..=3 {
        assert_eq!(
            one(
                &mut mysql(&cluster.demo.host(node)).await,
                "SELECT @@server_id FOR UPDATE"
            )
            .await,
            "2"
        );
        pgsql(&cluster.demo.host(node))
            .await
            .simple_query("DELETE FROM greetings")
            .await
            .expect("a write");
    }
    let mut again = grpc(cluster, 2)
        .await
        .watch_decisions(watch(Some(opening.index - 1)))
        .await
        .expect("a stream")
        .into_inner();
    assert_eq!(
        again.message().await.expect("no error").as_ref(),
        Some(&opening),
        "another node goes on from an index"
    );

    assert_has(
        &cluster.ask("SHOW FAILOVER HISTORY HOSTGROUP 10").await,
        "move writer_down committed",
    );
    assert_has(
        &ctl(
            cluster,
            2,
            &format!("failover decision {}", opening.decision_id),
        )
        .expect("evidence"),
        "votes down_refused: Connection refused",
    );
    assert_has(
        &ctl(cluster, 2, "failover verdicts").expect("verdicts"),
        "node3=up",
    );
    assert_has(&ctl(cluster, 2, "failover locks").expect("locks"), "held");
    assert_has(
        &cluster
            .ask(&format!("FAILOVER ACK DECISION '{}'", opening.decision_id))
            .await,
        "mysql 10 committed acknowledge",
    );
    let status = cluster.ask("SHOW FAILOVER STATUS HOSTGROUP 10").await;
    for part in [
        &format!("open {}", opening.writers_after[0]),
        "acknowledged writes can be lost",
        "cut off together with the old primary",
    ] {
        assert_has(&status, part);
    }
    wait_metric(cluster, 3, r#"quorumsql_failover_decisions_total{action="move",reason="writer_down",result="committed"} 2"#).await;
    wait_metric(
        cluster,
        3,
        r#"quorumsql_failover_phase{domain="pgsql:10",phase="open"} 1"#,
    )
    .await;
}

async fn wait_metric(cluster: &Cluster, node: usize, line: &str) {
    eventually(line, LIMIT, async || {
        cluster
            .demo
            .http(node, "/metrics")
            .is_some_and(|(_, text)| text.contains(line))
    })
    .await;
}

/// Server 1 is down and SHUNNED, server 2 writes.
async fn save_placement_keeps_observations_out(cluster: &Cluster) {
    let rows = "SELECT hostgroup_id, status FROM mysql_servers ORDER BY comment";
    assert_has(
        &cluster
            .ask("FAILOVER SAVE PLACEMENT HOSTGROUP 10 DRY RUN")
            .await,
        "dry_run",
    );
    assert_eq!(cluster.ask(rows).await, "10 ONLINE; 20 ONLINE; 20 ONLINE");
    assert_has(
        &cluster.ask("FAILOVER SAVE PLACEMENT HOSTGROUP 10").await,
        "committed",
    );
    assert_eq!(cluster.ask(rows).await, "20 ONLINE; 10 ONLINE; 20 ONLINE");
    assert_has(
        &ctl(
            cluster,
            2,
            "failover save-placement --protocol mysql --hostgroup 10",
        )
        .expect("again"),
        "unchanged",
    );

    let off = "UPDATE pgsql_servers SET status = 'OFFLINE_SOFT' WHERE hostgroup_id = 10";
    cluster
        .execute(&[
            off,
            "LOAD PGSQL SERVERS TO RUNTIME",
            "FAILOVER SAVE PLACEMENT PGSQL HOSTGROUP 10",
        ])
        .await;
    assert_eq!(
        cluster.ask(&rows.replace("mysql", "pgsql")).await,
        "20 OFFLINE_SOFT; 10 ONLINE; 20 ONLINE"
    );
}

async fn a_stats_account_reads_and_does_not_act(cluster: &Cluster) {
    let mut by_mysql = try_mysql(&cluster.demo.host(2), ADMIN_MYSQL, "stats", "stats", None)
        .await
        .expect("a login");
    let by_pgsql = try_pgsql(&cluster.demo.host(2), ADMIN_PGSQL, "stats", "stats")
        .await
        .expect("a login");
    for subject in ["STATUS", "VERDICTS", "LOCKS", "HISTORY MYSQL"] {
        assert!(
            !one(&mut by_mysql, &format!("SHOW FAILOVER {subject}"))
                .await
                .is_empty()
        );
        assert!(
            !by_pgsql
                .query(&format!("SHOW FAILOVER {subject}"), &[])
                .await
                .expect(subject)
                .is_empty()
        );
    }
    let of_domains = [
        "EVALUATE",
        "FREEZE",
        "UNFREEZE",
        "ACK",
        "ACCEPT IDENTITY",
        "TAKE OVER",
        "SAVE PLACEMENT",
    ]
    .map(String::from);
    let of_servers = [
        "SWITCHOVER",
        "PROMOTE",
        "CUTOVER",
        "QUARANTINE",
        "RELEASE",
        "DOWNTIME FOR 1 REASON 'x'",
        "END DOWNTIME",
    ];
    for command in of_domains
        .into_iter()
        .chain(of_servers.map(|verb| format!("{verb} 'a:1'")))
    {
        let sql = format!("FAILOVER {command} HOSTGROUP 10");
        assert_has(
            &refusal_of(&mut by_mysql, &sql).await,
            "1227 (42000): Access denied",
        );
        assert_eq!(
            by_pgsql
                .query(&sql, &[])
                .await
                .expect_err(&sql)
                .code()
                .expect("a code")
                .code(),
            "42501"
        );
    }
    let mut client = grpc(cluster, 2).await;
    client
        .get_status(DomainFilter::default())
        .await
        .expect("the status needs no account on loopback");
    client
        .list_decisions(by("stats", ListDecisionsRequest::default()))
        .await
        .expect("a stats account reads");
    for (error, code) in [
        (
            client
                .list_decisions(ListDecisionsRequest::default())
                .await
                .err(),
            Code::Unauthenticated,
        ),
        (
            client.freeze(ChangeRequest::default()).await.err(),
            Code::Unauthenticated,
        ),
        (
            client
                .freeze(by("demo", ChangeRequest::default()))
                .await
                .err(),
            Code::Unauthenticated,
        ),
        (
            client
                .freeze(by("stats", ChangeRequest::default()))
                .await
                .err(),
            Code::PermissionDenied,
        ),
        (
            client
                .prepare(by("stats", DomainFilter::default()))
                .await
                .err(),
            Code::PermissionDenied,
        ),
        (
            client
                .evaluate(by("stats", DomainFilter::default()))
                .await
                .err(),
            Code::PermissionDenied,
        ),
    ] {
        assert_eq!(error.map(|error| error.code()), Some(code));
    }
    assert_eq!(
        cluster.ask("SELECT sum(frozen) FROM failover_state").await,
        "0"
    );
}

async fn wrong_input_is_told_what_exists(cluster: &Cluster) {
    for (sql, expected) in [
        (
            "FAILOVER FREEZE HOSTGROUP 99",
            "domains: mysql hostgroup 10, pgsql hostgroup 10",
        ),
        (
            "FAILOVER PROMOTE 'db:1' IN HOSTGROUP 10",
            "db:1 is not a server of mysql hostgroup 10; servers: 127.0.0.1:",
        ),
        ("FAILOVER ACK DECISION 'x'", "has no decision x"),
        (
            "FAILOVER FREEZE HOSTGROUP 10 IF VERSION 99",
            "1213 (40001): version_conflict",
        ),
        (
            "SHOW FAILOVER HISTORY LIMIT 100000",
            "the table failover_decisions has all",
        ),
        ("FAILOVER UNFREEZE HOSTGROUP 20", "mysql 10 unchanged"),
    ] {
        assert_has(&cluster.ask(sql).await, expected);
    }
    for (arguments, expected) in [
        ("failover freeze --hostgroup 10", "name the protocol"),
        ("failover promote a:1", "needs a hostgroup"),
        ("failover abort", "ABORT needs a hostgroup"),
        ("failover prepare", "PREPARE needs a hostgroup"),
        (
            "failover resume --hostgroup 10",
            "FAILOVER RESUME is not available in this version",
        ),
        (
            "import pxc-handler /no/such/file",
            "cannot read /no/such/file",
        ),
    ] {
        assert_has(&ctl(cluster, 1, arguments).expect_err(arguments), expected);
    }
    let grpcurl = std::env::var("QUORUMSQL_GRPCURL").expect("deploy/test sets QUORUMSQL_GRPCURL");
    let call = [
        "-plaintext",
        "-d",
        r#"{"hostgroup": 99}"#,
        &format!("{}:6034", cluster.demo.host(1)),
        "quorumsql.admin.v1.Failover/GetStatus",
    ];
    assert_has(
        &String::from_utf8_lossy(
            &Command::new(grpcurl)
                .args(call)
                .output()
                .expect("grpcurl runs")
                .stderr,
        ),
        "NotFound",
    );
}

async fn a_prepared_command_runs_once_in_the_domain_of_its_port(cluster: &Cluster) {
    let client = try_pgsql(&cluster.demo.host(3), ADMIN_PGSQL, "admin", "admin")
        .await
        .expect("a login");
    let row = client
        .query_one("FAILOVER FREEZE HOSTGROUP 10 FOR 1", &[])
        .await
        .expect("a freeze");
    assert_eq!(
        [row.get::<_, &str>("protocol"), row.get("result")],
        ["pgsql", "committed"]
    );
    let history = "SELECT protocol, action, reason FROM failover_decisions WHERE action LIKE '%freeze' ORDER BY seq";
    cluster
        .wait(history, "pgsql freeze operator; pgsql unfreeze expired")
        .await;
}

async fn a_node_without_a_leader_says_so(cluster: &mut Cluster) {
    cluster.set_policy("minority_policy = 'fence_writes'").await;
    assert!(
        !cluster
            .ask("SHOW FAILOVER STATUS HOSTGROUP 10")
            .await
            .contains("cut off")
    );
    eventually("a route lease", LIMIT, async || {
        cluster
            .demo
            .http(1, "/readyz/writes")
            .is_some_and(|(code, _)| code == 200)
    })
    .await;
    cluster.demo.kill(2);
    cluster.demo.kill(3);
    wait_metric(cluster, 1, r#"quorumsql_route_fenced{domain="mysql:10"} 1"#).await;
    let status = ctl(cluster, 1, "failover status").expect("the status needs no leader");
    for part in [
        "writer  127.0.0.1:",
        "fenced: this node refuses writes",
        "no_holder: ",
        ", no leader answers\n",
    ] {
        assert_has(&status, part);
    }
    let codes = ["/healthz", "/readyz", "/readyz/member", "/readyz/writes"]
        .map(|path| cluster.demo.http(1, path).expect("an answer").0);
    assert_eq!(codes, [200, 200, 200, 503]);
    let refusal = grpc(cluster, 1)
        .await
        .freeze(by("admin", ChangeRequest::default()))
        .await
        .expect_err("no leader");
    assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
}
