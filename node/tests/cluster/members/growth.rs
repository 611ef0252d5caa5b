//! A cluster grows and shrinks, and members change roles and addresses.

use std::fs;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::{depth, own_file};

use super::traffic::{Statements, Traffic};
use super::{
    LIMIT, SLOW_TIMINGS, allow_for_a_busy_machine, config, ctl, grpc, logged, printed, ready,
    refused, voters,
};
use crate::sandbox::sandboxed;
use crate::support::{
    admin, eventually, execute, fingerprint, mysql, one, pg_one, pgsql, run, shows,
};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn one_three_five_three_nodes_fail_no_statement() {
    let mut demo = Demo::start_with(1, &[], SLOW_TIMINGS);
    allow_for_a_busy_machine(&demo).await;
    let first = grpc(&demo, 1);
    let second = grpc(&demo, 2);
    assert!(refused(&ctl(&first, &["demote", "node1"])).contains("is the last voter"));
    assert!(refused(&ctl(&first, &["promote", "99"])).contains("node 99 is not a member"));
    let mut traffic = vec![Traffic::start(&demo, 1, Statements::QueriesAndChanges).await];
    for node in [2, 3] {
        demo.add_member(node, "voter", 1, SLOW_TIMINGS);
        ready(&demo, node).await;
        traffic.push(Traffic::start(&demo, node, Statements::Queries).await);
    }
    voters(&demo, 1, &[1, 2, 3]).await;

    // A promoted learner can do all that a voter can: it leads, and lets the fifth node in.
    demo.add_member(4, "learner", 1, SLOW_TIMINGS);
    ready(&demo, 4).await;
    traffic.push(Traffic::start(&demo, 4, Statements::QueriesAndChanges).await);
    assert!(!demo.node_dir(4).join("data/tls/ca-key.pem").exists());
    printed(&ctl(&second, &["promote", "node4"]));
    logged(&demo, 4, "has fetched the keys").await;
    voters(&demo, 4, &[1, 2, 3, 4]).await;
    printed(&ctl(&second, &["transfer-leadership", "--to", "node4"]));
    demo.add_member(5, "voter", 4, SLOW_TIMINGS);
    ready(&demo, 5).await;
    traffic.push(Traffic::start(&demo, 5, Statements::Queries).await);
    voters(&demo, 1, &[1, 2, 3, 4, 5]).await;

    // The leader is demoted, and later takes the place of another leader.
    printed(&ctl(&second, &["demote", "node4"]));
    voters(&demo, 1, &[1, 2, 3, 5]).await;
    printed(&ctl(&grpc(&demo, 5), &["leave"]));
    voters(&demo, 1, &[1, 2, 3]).await;
    printed(&ctl(&second, &["transfer-leadership", "--to", "node3"]));
    printed(&ctl(&second, &["replace", "node3", "--with", "node4"]));
    voters(&demo, 1, &[1, 2, 4]).await;
    for node in [3, 5] {
        logged(&demo, node, "was removed from cluster").await;
    }
    for clients in traffic {
        clients.finish().await;
    }
    for node in [2, 4] {
        eventually("equal tables", LIMIT, async || {
            fingerprint(&demo.host(node)).await == fingerprint(&demo.host(1)).await
        })
        .await;
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn many_learners_follow_and_serve_without_a_vote() {
    let mut demo = Demo::start_with(1, &[], SLOW_TIMINGS);
    let last: usize = depth(5, 21);
    let learners = 2..=last;
    allow_for_a_busy_machine(&demo).await;
    let mut conn = admin(&demo.host(1)).await;
    learners
        .clone()
        .for_each(|node| demo.join_member(node, "learner", 1));
    if depth(false, true) {
        // The learners inherit this thread's priority: twenty must not starve the clusters of other tests.
        rustix::process::setpriority_process(None, 10).expect("root may do this");
    }
    for node in learners.clone() {
        demo.launch(node, &[], SLOW_TIMINGS);
    }
    for node in learners.clone() {
        ready(&demo, node).await;
        // At the first attempt: a node is not ready while it replays configurations from before the user existed.
        assert_eq!(
            pg_one(&pgsql(&demo.host(node)).await, "SELECT 42").await,
            "42"
        );
    }
    assert_eq!(
        one(
            &mut conn,
            "SELECT count(*) || ' ' || sum(voter) FROM stats_cluster_nodes"
        )
        .await,
        format!("{last} 1")
    );

    let rule = "INSERT INTO mysql_query_rules (rule_id, active, match_digest, destination_hostgroup, apply) VALUES (0, 1, '.', 10, 1)";
    execute(
        &mut admin(&demo.host(last)).await,
        &[rule, "LOAD MYSQL QUERY RULES TO RUNTIME"],
    )
    .await;
    for node in learners.clone() {
        let mut client = mysql(&demo.host(node)).await;
        shows(&mut client, "SELECT @@server_id", "1").await;
    }

    learners.for_each(|node| demo.kill(node));
    execute(
        &mut conn,
        &["DELETE FROM mysql_query_rules WHERE rule_id = 0"],
    )
    .await;
}

#[test]
fn a_member_is_found_by_its_name_at_a_new_address() {
    sandboxed(|| {
        let mut demo = Demo::start(1, &[]);
        let hosts = demo.node_dir(1).join("hosts").display().to_string();
        let point_to = |address: String| {
            fs::write(&hosts, format!("{address} moving.test\n")).expect("a hosts file")
        };
        point_to(demo.host(2));
        let _mounted = quorumsql_harness::process::run(&["mount", "--bind", &hosts, "/etc/hosts"]);

        let file = demo.configure(2).expect("a bootstrap file");
        let mut settings: toml::Table = own_file::read_to_string(&file)
            .expect("it is there")
            .parse()
            .expect("TOML");
        settings.insert(
            "cluster".into(),
            toml::toml! { advertise = "moving.test:6035" }.into(),
        );
        fs::write(file, settings.to_string()).expect("a bootstrap file");
        let token = printed(&[
            "token",
            "create",
            "--endpoint",
            &grpc(&demo, 1),
            "--role",
            "learner",
        ]);
        printed(&[
            "join",
            "--config",
            &config(&demo, 2),
            "--peer",
            &format!("{}:6035", demo.host(1)),
            "--token",
            &token,
        ]);
        demo.restart(2);
        run(async {
            ready(&demo, 2).await;
            demo.kill(2);
            execute(
                &mut admin(&demo.host(1)).await,
                &["UPDATE mysql_servers SET comment = 'moved'"],
            )
            .await;
            point_to(demo.host(9));
            demo.restart_with(
                2,
                &[("QUORUMSQL_LISTEN__PEER", &format!("{}:6035", demo.host(9)))],
            );
            ready(&demo, 2).await;
            let mut conn = admin(&demo.host(2)).await;
            shows(&mut conn, "SELECT comment FROM mysql_servers", "moved").await;
        });
    });
}
