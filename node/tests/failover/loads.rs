//! The warnings of LOAD about domains, and the effect of LOAD on roles, with one node in front of
//! the demo's embedded servers.

use quorumsql_harness::cluster::Demo;

use crate::support::{Cluster, admin, execute, text};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn load_warns_of_rows_that_cannot_have_their_effect() {
    let cluster = Cluster {
        demo: Demo::start(1, &[]),
        protocol: "mysql",
        nodes: vec![1],
    };
    cluster
        .wait(
            "SELECT phase FROM failover_state WHERE protocol = 'mysql'",
            "open",
        )
        .await;
    let writer = "SELECT hostname, port FROM runtime_mysql_servers WHERE hostgroup_id = 10 AND status = 'ONLINE'";
    let first = cluster.ask(writer).await;
    let mut session = admin(&cluster.demo.host(1)).await;
    for (change, module, expected) in [
        ("UPDATE mysql_servers SET weight = 5", "MYSQL SERVERS", ""),
        (
            "UPDATE mysql_servers SET hostgroup_id = 30 - hostgroup_id",
            "MYSQL SERVERS",
            "To move it: make that server the primary in the database",
        ),
        (
            "INSERT INTO failover_domains (protocol, writer_hostgroup) VALUES ('mysql', 11)",
            "FAILOVER",
            "(mysql, 11) has no effect",
        ),
        (
            "INSERT INTO failover_servers (protocol, hostname, port) VALUES ('pgsql', 'x', 1)",
            "FAILOVER",
            "(pgsql, x, 1) has no effect",
        ),
        (
            "SET mysql-connect_timeout_server_max = 1000",
            "MYSQL VARIABLES",
            "statements wait only 1000 ms",
        ),
        (
            "SET mysql-monitor_enabled = false",
            "MYSQL VARIABLES",
            "servers keep their last roles",
        ),
        (
            "INSERT INTO failover_domains (protocol, writer_hostgroup, executor) VALUES ('mysql', 10, 'managed')",
            "FAILOVER",
            "until mysql-executor_username is set",
        ),
        (
            "SET mysql-executor_username = 'monitor'",
            "MYSQL VARIABLES",
            "automatic failover ends all other sessions of that account",
        ),
    ] {
        execute(
            &mut session,
            &[change, &format!("LOAD {module} TO RUNTIME")],
        )
        .await;
        let warnings = text(&mut session, "SHOW WARNINGS").await.concat().join(" ");
        assert!(
            warnings.contains(expected) && warnings.is_empty() == expected.is_empty(),
            "{change}: {warnings}"
        );
        assert_eq!(cluster.ask(writer).await, first, "{change}");
    }
}
