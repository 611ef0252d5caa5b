//! The failover user's password stays out of the servers' settings and logs.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use quorumsql_harness::installed::SERVER_ACCOUNT;
use quorumsql_harness::servers::{ManagedServer, Postgres, Product, RejoinService};

use super::lab::Lab;
use super::rewinds::shell;
use crate::support::{LIMIT, eventually};

fn postgres(lab: &Lab, server: usize) -> &Postgres {
    let ManagedServer::Postgres(server) = &lab[server] else {
        panic!("a PostgreSQL server");
    };
    server
}

fn conninfo(lab: &Lab, server: usize) -> String {
    lab[server].query("SHOW primary_conninfo")
}

fn has_logged_password(lab: &Lab, server: usize) -> bool {
    let log = postgres(lab, server).process.output();
    log.contains("password='executor'")
}

async fn wait_without_alert(lab: &Lab) {
    let is_over = |status: &str| !status.contains("password_exposed");
    (lab.cluster)
        .wait_node(1, "SHOW FAILOVER STATUS", "no alert", is_over)
        .await;
}

/// The servers 2 and 3 have files of their own, and the file of server 3 knows only the first primary.
/// Server 3 also has a `quorumsql.pgpass` that libpq ignores for its mode.
#[test(flavor = "multi_thread", worker_threads = 2)]
async fn postgresql_standbys_use_a_password_file_wherever_one_works() {
    let mut lab = Lab::start(Product::Postgres, 1, 4).await;
    let port = lab[0].port();
    for (standby, known_port) in [(2, "*".to_owned()), (3, port.to_string())] {
        let data = lab[standby].data();
        let script = format!("umask 077; echo '*:{known_port}:*:executor:executor' > ../own");
        shell(SERVER_ACCOUNT, &data, &script);
        let own = format!("host=127.0.0.1 port={port} user=executor passfile=../own");
        postgres(&lab, standby).set("primary_conninfo", &own);
    }
    fs::remove_file(lab[2].data().join("quorumsql.pgpass")).expect("the harness's file");
    shell(SERVER_ACCOUNT, &lab[3].data(), "chmod 644 quorumsql.pgpass");
    lab.manage("min_copies = 2").await;
    stage!(the_handover_keeps_the_files(&lab));
    stage!(only_a_file_that_fails_gives_way_to_the_password(&mut lab).await);
    stage!(the_agent_ends_the_exposure_without_an_error(&mut lab).await);
    step!(a_file_that_has_worked_is_not_trusted_with_another_mode(&mut lab).await);
}

fn the_handover_keeps_the_files(lab: &Lab) {
    for (standby, file) in [(1, "quorumsql.pgpass"), (2, "../own"), (3, "../own")] {
        let conninfo = conninfo(lab, standby);
        assert!(
            conninfo.contains(&format!("passfile='{file}'")),
            "{conninfo}"
        );
        assert!(!has_logged_password(lab, standby));
    }
}

async fn only_a_file_that_fails_gives_way_to_the_password(lab: &mut Lab) {
    let ledger = lab.start_ledger().await;
    lab.command(lab.switchover_to(1)).await;
    lab.wait_writer(&[1]).await;
    lab.check(ledger).await;
    lab.rejoin_after_switchover(0).await;
    assert!(conninfo(lab, 0).contains("passfile='quorumsql.pgpass'"));
    assert!(conninfo(lab, 2).contains("passfile='../own'"));
    assert!(!(0..3).any(|server| has_logged_password(lab, server)));
    let alert = [
        "password_exposed",
        "is in primary_conninfo",
        &lab[3].address(),
    ];
    lab.wait_alert(&alert).await;
}

/// Server 3 is now like a standby of an earlier version.
async fn the_agent_ends_the_exposure_without_an_error(lab: &mut Lab) {
    let ledger = lab.start_ledger().await;
    lab.cluster.execute(&RejoinService::ACCOUNT).await;
    let nodes = [lab.cluster.demo.host(1)];
    let _agent = RejoinService::start(&lab[3], &lab[3].address(), &nodes, "");
    let file = lab[3].data().join("quorumsql.pgpass");
    let is_private = async || fs::metadata(&file).is_ok_and(|file| file.mode() & 0o777 == 0o600);
    eventually("the agent to correct the mode", LIMIT, is_private).await;
    // A file that has failed would otherwise get its next trial only after a pause.
    lab.command(format!("FAILOVER ACK {}", lab.domain())).await;
    let uses_file = async || conninfo(lab, 3).contains("passfile='quorumsql.pgpass'");
    eventually("the agent's password file", LIMIT, uses_file).await;
    let alert = [
        "password_exposed",
        "has been readable",
        "change the password",
    ];
    lab.wait_alert(&alert).await;
    assert!(!conninfo(lab, 3).contains("password"));
    let writes = lab.check(ledger).await;
    assert!(writes.iter().all(|write| write.error.is_none()));
    lab.wait_whole().await;

    lab.command(format!("FAILOVER ACK {}", lab.domain())).await;
    wait_without_alert(lab).await;
}

async fn a_file_that_has_worked_is_not_trusted_with_another_mode(lab: &mut Lab) {
    // The server shows a file's times in whole seconds.
    postgres(lab, 0).wait_true(
        "SELECT count(*) = 1 FROM pg_stat_activity \
         WHERE backend_type = 'walreceiver' AND backend_start < now() - interval '2 s'",
    );
    shell(SERVER_ACCOUNT, &lab[0].data(), "chmod 644 quorumsql.pgpass");
    let ledger = lab.start_ledger().await;
    lab.command(lab.switchover_to(2)).await;
    lab.wait_writer(&[2]).await;
    lab.check(ledger).await;
    lab.rejoin_after_switchover(1).await;
    let alert = [
        "password_exposed",
        "is in primary_conninfo",
        &lab[0].address(),
    ];
    lab.wait_alert(&alert).await;
    assert!(!conninfo(lab, 3).contains("password"));
}

/// Hands the domain over while the replicas log every statement.
pub(super) async fn mariadb_logs_the_password_only_with_an_alert(lab: &Lab) {
    let [_, slow, general] = lab.roles();
    lab[slow].query("SET GLOBAL log_output = 'TABLE', slow_query_log = 1, long_query_time = 0");
    lab[general].query("SET GLOBAL log_output = 'TABLE', general_log = 1");
    lab.manage("min_copies = 2").await;
    let logged = "SELECT count(*) FROM mysql.slow_log WHERE sql_text LIKE 'CHANGE%PASSWORD%'";
    assert_eq!(lab[slow].query(logged), "0");
    let servers = format!("readable on {}, and", lab[general].address());
    lab.wait_alert(&["password_exposed", &servers, "general_log"])
        .await;
    for replica in [slow, general] {
        lab[replica].query("SET GLOBAL general_log = 0, slow_query_log = 0");
    }
    lab.command(format!("FAILOVER ACK {}", lab.domain())).await;
    wait_without_alert(lab).await;
}
