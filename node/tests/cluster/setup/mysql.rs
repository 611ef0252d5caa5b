//! MariaDB with a replica, and MySQL 9 behind the printed configuration of HAProxy.

use mysql_async::Conn;
use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_harness::wait::{PATIENCE, wait_for};

use super::lab::{Lab, PASSWORD};
use super::{haproxy, services};
use crate::support::{MYSQL, eventually, execute, one, run, shows, try_mysql};

/// Waits for a node that has not applied the revision yet.
async fn connect(lab: &Lab, node: usize) -> Conn {
    let mut client = None;
    eventually("a login", PATIENCE, async || {
        client = try_mysql(&lab.host(node), MYSQL, "app", PASSWORD, None)
            .await
            .ok();
        client.is_some()
    })
    .await;
    client.unwrap()
}

#[has_steps]
pub(super) fn set_up(lab: &Lab) -> [MariaDb; 2] {
    let servers = MariaDb::replicated::<2>();
    let [primary, replica] = &servers;
    let _dropped = primary.root("DROP USER monitor@'%'");
    replica.catch_up(primary);
    let hosts = format!("{},{}", replica.address(), primary.address());
    let setup = format!("setup --mysql {hosts} --user app --database demo --split");
    let before = lab.revision();

    let refused = lab
        .ctl_with(&setup, PASSWORD)
        .exits(8)
        .says("does not exist, or has another password");
    let _done = primary.root(&refused.statements().concat());
    replica.catch_up(primary);
    let _writable = replica.root("SET GLOBAL read_only = 0");
    lab.ctl_with(&setup, PASSWORD)
        .exits(8)
        .says("the replica is writable");
    let _read_only = replica.root("SET GLOBAL read_only = 1");
    let done = lab
        .ctl_with(&setup, PASSWORD)
        .exits(0)
        .says("all checks passed");
    done.says("listen mysql").says("listen pgsql");
    assert_eq!(lab.revision(), before + 1);
    lab.await_trial_read(&setup, &replica.address());

    run(async {
        let mut writer = connect(lab, 1).await;
        let mut reader = connect(lab, 3).await;
        execute(&mut writer, &["CREATE TABLE stock AS SELECT 0 AS n"]).await;
        let read = "SELECT CONCAT(n, ' from ', @@server_id) FROM stock";
        shows(&mut reader, read, "0 from 2").await;
        let _stopped = replica.root("STOP SLAVE SQL_THREAD");
        execute(&mut writer, &["UPDATE stock SET n = 1"]).await;
        assert_eq!(one(&mut reader, read).await, "1 from 1");
    });
    lab.await_doctor(8, "replication is stopped");
    let _started = replica.root("START SLAVE");

    let _made = primary.root(
        "CREATE USER reports@'%' IDENTIFIED BY 'r'; GRANT SELECT ON sbtest.* TO reports@'%'; \
         REVOKE ALL PRIVILEGES, GRANT OPTION FROM monitor@'%'",
    );
    replica.catch_up(primary);
    let setup = format!("setup --mysql {hosts} --user reports");
    let refused = lab
        .ctl_with(&setup, "r")
        .exits(8)
        .says("GRANT REPLICA MONITOR, BINLOG MONITOR ON *.* TO 'monitor'@'%';");
    let refused = refused.says("GRANT SELECT, SHOW VIEW, TRIGGER ON `sbtest`.* TO 'monitor'@'%';");
    let _done = primary.root(&refused.statements().concat());
    replica.catch_up(primary);
    lab.ctl_with(&setup, "r")
        .exits(0)
        .says("all checks passed")
        .says("mysql_users: 1 added\n");
    assert_eq!(lab.revision(), before + 2);
    step!(an_operator_vouches_for_a_filtered_replica(lab, replica));
    step!(the_split_says_that_it_ends_the_cache(lab, &setup));
    servers
}

/// `setup` is for the user `reports`, which has no split yet.
fn the_split_says_that_it_ends_the_cache(lab: &Lab, setup: &str) {
    const NO_EFFECT: &str = "cache_ttl of mysql_query_rules rule_id 1 has no effect for reports";
    const LOAD: &str = "LOAD MYSQL QUERY RULES TO RUNTIME";
    lab.sql(&format!(
        "INSERT INTO mysql_query_rules (rule_id, active, username, match_digest, cache_ttl) \
         VALUES (1, 1, 'reports', '^SELECT UUID', 600000); {LOAD}"
    ));
    let caches = |expected| {
        run(eventually("the cache's use", PATIENCE, async || {
            let login = try_mysql(&lab.host(1), MYSQL, "reports", "r", None).await;
            let mut client = login.unwrap();
            let first = one(&mut client, "SELECT UUID()").await;
            (one(&mut client, "SELECT UUID()").await == first) == expected
        }));
    };
    caches(true);
    let done = lab
        .ctl(&format!("{setup} --split"))
        .exits(0)
        .says(r#"-> {"read_consistency":"strong"}"#)
        .says_once(NO_EFFECT);
    caches(false);
    lab.ctl("doctor").says(NO_EFFECT);
    for load in [LOAD, "LOAD MYSQL USERS TO RUNTIME"] {
        lab.run(["sql", "-e", load], "").exits(0).says(NO_EFFECT);
    }
    let advice = done.lines(&["  To cache these reads"])[0];
    lab.sql(advice.split_once(": ").unwrap().1);
    caches(true);
    lab.ctl("doctor").does_not_say("has no effect");
}

fn an_operator_vouches_for_a_filtered_replica(lab: &Lab, replica: &MariaDb) {
    const FILTER: &str = "the replica has the replication filter replicate_ignore_db";
    let _filtered = replica.root("STOP SLAVE; SET GLOBAL replicate_ignore_db = 'x'; START SLAVE");
    let reads_on = |id| {
        run(async {
            shows(&mut connect(lab, 1).await, "SELECT @@server_id", id).await;
        })
    };
    let has_problem = || lab.sql("SELECT * FROM stats_problems").contains(FILTER);
    wait_for("the problem", PATIENCE, || {
        reads_on("1");
        has_problem()
    });
    lab.ctl("doctor").says(FILTER);
    let settings = serde_json::json!({"vouched_replicas": [replica.address()]});
    lab.sql(&format!(
        "INSERT INTO mysql_hostgroup_attributes (hostgroup_id, hostgroup_settings) \
         VALUES (20, '{settings}'); LOAD MYSQL SERVERS TO RUNTIME"
    ));
    reads_on("2");
    wait_for("the problem's end", PATIENCE, || !has_problem());
    lab.ctl("doctor").does_not_say(FILTER);
}

#[test]
fn mysql_9_is_served_through_the_printed_haproxy() {
    let lab = haproxy::lab();
    let server = Mysql9::start(1, &[]);
    let _dropped = server.root("DROP USER monitor@'%'");
    let setup = format!(
        "setup --mysql {} --user app --database demo",
        server.address()
    );
    let refused = lab.ctl_with(&setup, PASSWORD).exits(8);
    let _done = server.root(&refused.statements().concat());
    let _encrypted = server.root("ALTER USER app@'%' REQUIRE SSL");
    let done = lab
        .ctl_with(&setup, PASSWORD)
        .exits(0)
        .says("a single server")
        .says("(TLS)");

    step!(haproxy::serves_and_follows_the_name(&lab, &done.stdout));
    step!(a_grant_that_another_account_may_override_is_named(
        &lab, &server
    ));
    step!(services::printed_sql_mends_mysql(&lab, &server));
}

fn a_grant_that_another_account_may_override_is_named(lab: &Lab, server: &Mysql9) {
    const DOUBT: &str = "no account is certain to see the triggers and views of my_db";
    let _made = server.root(
        "CREATE DATABASE my_db; CREATE USER shop@'%' IDENTIFIED BY 's'; GRANT ALL ON my_db.* TO shop@'%'; \
         REVOKE SELECT, SHOW VIEW, TRIGGER ON *.* FROM monitor@'%'",
    );
    let setup = format!("setup --mysql {} --user shop", server.address());
    let warned = lab.ctl_with(&setup, "s").says(DOUBT);
    let warned = warned.says("GRANT SELECT, SHOW VIEW, TRIGGER ON *.* TO 'monitor'@'%';");
    let _done = server.root(&warned.statements().concat());
    lab.ctl_with(&setup, "s").exits(0).does_not_say(DOUBT);
}
