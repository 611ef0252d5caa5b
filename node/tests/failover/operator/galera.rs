//! A Galera domain that is imported from pxc_scheduler_handler, and the commands that choose among its writers.

use quorumsql_harness::servers::Galera;

use super::{assert_has, ctl};
use crate::support::{Cluster, admin, text};

const HANDLER: &str = "
[pxccluster]
hgW = 10
hgR = 20
activeFailover = 1
singlePrimary = true
writerIsAlsoReader = 0
retryDown = 2
checkTimeOut = 3000
[global]
daemonInterval = 300
";

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_choose_among_galera_writers() {
    let galera = Galera::start();
    let ports = [0, 1, 2].map(|member| galera.servers[member].port);
    let cluster = Cluster::without_servers(1, "mysql", &[]);
    stage!(the_handlers_file_and_rows_become_a_domain(&cluster, ports).await);
    step!(a_dry_run_writes_nothing_and_has_the_plan_of_the_command(&cluster, ports).await);
    step!(a_candidate_in_downtime_is_passed_over(&cluster, &galera, ports).await);
}

/// The handler has left `a` writing, `b` parked, and `c`, which may only read, OFFLINE_SOFT.
async fn the_handlers_file_and_rows_become_a_domain(cluster: &Cluster, [a, b, c]: [u16; 3]) {
    let rows = [
        (10, a, 1),
        (9020, b, 1),
        (20, c, 1),
        (8010, a, 30),
        (8010, b, 20),
        (8020, a, 5),
        (8020, b, 6),
        (8020, c, 7),
    ];
    let rows = rows
        .map(|(hostgroup, port, weight)| format!("({hostgroup}, '127.0.0.1', {port}, {weight})"))
        .join(", ");
    let insert =
        format!("INSERT INTO mysql_servers (hostgroup_id, hostname, port, weight) VALUES {rows}");
    let soft = "UPDATE mysql_servers SET status = 'OFFLINE_SOFT' WHERE hostgroup_id = 20";
    cluster
        .execute(&[&insert, soft, "LOAD MYSQL SERVERS TO RUNTIME"])
        .await;
    let file = cluster.demo.node_dir(1).join("handler.toml");
    std::fs::write(&file, HANDLER).expect("a file");
    let script = ctl(
        cluster,
        1,
        &format!("import pxc-handler {}", file.display()),
    )
    .expect("an import");
    // The script can be run twice.
    cluster.execute(&[&script, &script]).await;
    cluster.wait_writer(a).await;
    cluster.wait_online(20, &[b, c]).await;
    let saved = cluster.ask("SELECT hostgroup_id, weight FROM disk.mysql_servers WHERE hostgroup_id / 1000 <> 8 ORDER BY 1, 2").await;
    assert_eq!(saved, "10 20; 10 30; 20 5; 20 6; 20 7");
    assert_has(
        &cluster
            .ask(&format!(
                "FAILOVER SWITCHOVER HOSTGROUP 10 TO '127.0.0.1:{c}'"
            ))
            .await,
        "must_not",
    );
    cluster
        .execute(&[
            "UPDATE failover_servers SET promotion_rule = 'neutral'",
            "LOAD FAILOVER TO RUNTIME",
        ])
        .await;
    cluster.wait_role(c, "backup").await;
}

async fn a_dry_run_writes_nothing_and_has_the_plan_of_the_command(
    cluster: &Cluster,
    [a, b, c]: [u16; 3],
) {
    let mut conn = admin(&cluster.demo.host(1)).await;
    let index = async || {
        cluster
            .ask("SELECT applied_index FROM stats_cluster_nodes")
            .await
    };
    // Action and reason; server, role, new role and explanation.
    let plan = |rows: &[Vec<String>]| {
        rows.iter()
            .map(|row| [&row[3..5], &row[6..10]].concat())
            .collect::<Vec<_>>()
    };
    // Frozen from the first command to the last, so that the holder adds no entries of its own.
    cluster.execute(&["FAILOVER FREEZE"]).await;
    for command in [
        "FREEZE HOSTGROUP 10 FOR 600".into(),
        format!("SWITCHOVER HOSTGROUP 10 TO '127.0.0.1:{b}'"),
        format!("PROMOTE '127.0.0.1:{a}' IN HOSTGROUP 10"),
        format!("QUARANTINE '127.0.0.1:{c}'"),
        format!("RELEASE '127.0.0.1:{c}'"),
        format!("DOWNTIME '127.0.0.1:{c}' FOR 600 REASON 'x'"),
        format!("END DOWNTIME '127.0.0.1:{c}'"),
        "UNFREEZE HOSTGROUP 10".into(),
    ] {
        let before = index().await;
        assert_eq!(
            text(&mut conn, "FAILOVER EVALUATE HOSTGROUP 10")
                .await
                .len(),
            4,
            "a row for the domain and for each server"
        );
        let dry = text(&mut conn, &format!("FAILOVER {command} DRY RUN")).await;
        assert_eq!(index().await, before, "{command}");
        let real = text(&mut conn, &format!("FAILOVER {command}")).await;
        assert_ne!(index().await, before, "{command}");
        assert_eq!(
            [&dry[0][2], &real[0][2]],
            ["dry_run", "committed"],
            "{command}"
        );
        assert_eq!(plan(&dry), plan(&real), "{command}");
    }
    cluster.wait_writer(a).await;
    cluster.wait_role(c, "backup").await;
}

async fn a_candidate_in_downtime_is_passed_over(
    cluster: &Cluster,
    galera: &Galera,
    [_, b, c]: [u16; 3],
) {
    ctl(
        cluster,
        1,
        &format!("failover downtime 127.0.0.1:{b} --for 10m --reason backup"),
    )
    .expect("a downtime");
    assert_has(
        &cluster.ask("SHOW FAILOVER STATUS").await,
        "for 600 s (backup)",
    );
    let _set = galera.servers[0].root("SET GLOBAL wsrep_reject_queries = ALL");
    cluster.wait_writer(c).await;
    assert_has(
        &ctl(cluster, 1, "failover evaluate --protocol mysql").expect("a plan"),
        "downtime",
    );

    // With a fence, one command makes two entries.
    ctl(cluster, 1, &format!("failover end-downtime 127.0.0.1:{b}")).expect("its end");
    cluster.set_policy("minority_policy = 'fence_writes'").await;
    let moved = ctl(
        cluster,
        1,
        &format!("failover switchover 127.0.0.1:{b} --protocol mysql --hostgroup 10"),
    )
    .expect("a switchover");
    assert_has(&moved, "committed: open");
    assert_eq!(cluster.ask("SELECT port FROM runtime_mysql_servers WHERE hostgroup_id = 10 AND status = 'ONLINE'").await, b.to_string());
}
