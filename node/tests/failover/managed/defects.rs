//! Settings and collations with which a replica's tables can be wrong although its log is complete.

use quorumsql_harness::depth;
use quorumsql_harness::installed::{conda_prefix, postgres_programs};
use quorumsql_harness::servers::{ManagedServer, Product};

use super::lab::{Lab, PATIENT_MS};
use super::rehearsal::{ctl, wait_prepare, wait_rehearsal};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn lossy_settings_end_the_protection_but_no_writes() {
    for &product in depth(&[Product::MariaDb][..], &[Product::MariaDb, Product::Mysql]) {
        let mut lab = Lab::start(product, 1, 2).await;
        lab.manage("min_copies = 2").await;
        step!(a_lossy_setting_ends_the_protection(&lab).await);
        step!(another_time_zone_is_named(&lab).await);
        if product == Product::MariaDb {
            step!(a_binlog_filter_ends_the_protection(&mut lab).await);
        }
    }
}

async fn a_lossy_setting_ends_the_protection(lab: &Lab) {
    for (server, name, bad, good) in [
        (0, "binlog_format", "STATEMENT", "ROW"),
        (1, "slave_exec_mode", "IDEMPOTENT", "STRICT"),
    ] {
        lab[server].query(&format!("SET GLOBAL {name} = {bad}"));
        lab.wait_state("protected", "0").await;
        wait_prepare(lab, bad).await;
        lab[server].query(&format!("SET GLOBAL {name} = {good}"));
        lab.wait_protected(&[1]).await;
    }
}

/// Another time zone is named, with the zone of the host for `SYSTEM`.
async fn another_time_zone_is_named(lab: &Lab) {
    lab[0].query("SET GLOBAL time_zone = '+05:45'");
    wait_prepare(lab, "time_zone is 'SYSTEM'").await;
    lab[0].query("SET GLOBAL time_zone = 'SYSTEM'");
    let prepare = format!("FAILOVER PREPARE {}", lab.domain());
    let is_equal = |rows: &str| !rows.contains("defaults differ");
    (lab.cluster
        .wait_node(1, &prepare, "no difference", is_equal))
    .await;
}

/// Only the monitor's account sees MariaDB's filter.
async fn a_binlog_filter_ends_the_protection(lab: &mut Lab) {
    let ManagedServer::MariaDb(writer) = &mut lab.servers[0] else {
        panic!("the filter is tried on MariaDB");
    };
    writer.restart_with(&["--binlog-do-db=demo"]);
    lab.wait_alert(&["unprotected", "binlog_do_db = demo"])
        .await;
    wait_prepare(lab, "remove binlog_do_db").await;
    lab.servers[1].restart();
    lab.check(lab.start_ledger().await).await;
    lab.wait_state("protected", "0").await;
}

fn restart_from(lab: &mut Lab, server: usize, programs: &str) {
    let ManagedServer::Postgres(server) = &mut lab.servers[server] else {
        panic!("only PostgreSQL sorts with the host's libraries")
    };
    server.restart_from(programs);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_with_other_collations_is_not_promoted() {
    let mut lab = Lab::start(Product::Postgres, 1, 3).await;
    // This build has no ICU, and so has another version of every ICU collation.
    let other = conda_prefix("postgresql-15") + "/bin";
    lab[0].query(r#"CREATE TABLE tags (name text COLLATE "en-x-icu" NOT NULL)"#);
    lab[0].query("REVOKE CONNECT ON DATABASE demo FROM PUBLIC");
    restart_from(&mut lab, 1, &other);

    // Another library does no harm until an index or a database's default uses it.
    lab.manage("min_copies = 1").await;
    wait_rehearsal(&lab, "ready").await;
    lab[0].query("CREATE DATABASE icu TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en'");
    wait_prepare(&lab, "its default collation").await;
    lab.wait_protected(&[2]).await;
    let port = lab[1].port();
    lab.cluster.wait_role(port, "excluded collation").await;
    lab[0].query("DROP DATABASE icu");
    lab.cluster.wait_role(port, "reader follow_database").await;
    lab.wait_protected(&[1, 2]).await;

    lab.set_policy("min_copies = 2").await;
    lab[0].query("CREATE UNIQUE INDEX ON tags (name)");
    wait_prepare(&lab, "en-x-icu").await;
    wait_rehearsal(&lab, &format!("refused {}", lab[1].address())).await;
    lab.assert_refused(lab.switchover_to(1), "en-x-icu").await;
    let reads = format!(
        "SELECT COUNT(*) FROM runtime_pgsql_servers WHERE port = {port} AND status = 'ONLINE'"
    );
    lab.cluster.wait(&reads, "0").await;

    // An orderly shutdown leaves both standbys at one position. The standby without ICU
    // confirms the new writer's commits, but protects nothing.
    lab.servers[0].shut_down();
    lab.set_timeout(2000).await; // ends the grace time of a restart
    lab.wait_writer(&[2]).await;
    lab.set_timeout(PATIENT_MS).await;
    lab.wait_state("protected", "0").await;
    lab.check(lab.start_ledger().await).await;
    restart_from(&mut lab, 1, &postgres_programs());
    lab.wait_protected(&[1]).await;

    // A mismatch that the writer shares is reported, and refuses nothing.
    lab.set_policy("min_copies = 1").await;
    lab[2].query("GRANT CONNECT ON DATABASE demo TO PUBLIC");
    lab[2].query("UPDATE pg_collation SET collversion = '1' WHERE collname = 'en-x-icu'");
    lab[2].query(r#"CREATE TABLE slots (name text COLLATE "en-x-icu", EXCLUDE (name WITH =))"#);
    let remedy = "REINDEX INDEX public.slots_name_excl; then ALTER COLLATION";
    wait_prepare(&lab, remedy).await;
    lab.check(lab.start_ledger().await).await;
    lab.servers[2].kill();
    lab.wait_writer(&[1]).await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_cannot_run_the_database_ranks_last() {
    let mut lab = Lab::start(Product::Postgres, 1, 3).await;
    let set = |server: usize, name, value| match &lab[server] {
        ManagedServer::Postgres(server) => server.set(name, value),
        _ => panic!("only PostgreSQL has these settings"),
    };
    lab.manage("min_copies = 2").await;

    // Effects count, and neither names nor tuning.
    set(0, "TimeZone", "Europe/Berlin");
    set(1, "TimeZone", "Europe/Paris");
    set(1, "work_mem", "77MB");
    wait_rehearsal(&lab, &format!("degraded {}", lab[2].address())).await;
    wait_prepare(&lab, "TimeZone = 'Europe/Berlin'").await;
    set(2, "TimeZone", "Europe/Berlin");
    wait_rehearsal(&lab, "ready").await;

    lab[0].query("CREATE UNLOGGED TABLE scratch (k int)");
    wait_prepare(&lab, "public.scratch in the database demo").await;
    wait_rehearsal(&lab, "ready").await;
    lab.assert_refused(lab.switchover_to(1), "say ACCEPT 'unlogged'")
        .await;
    let accepted = format!(
        "failover switchover {} --accept unlogged --dry-run",
        lab[1].address()
    );
    let answer = ctl(&lab, &accepted);
    assert!(
        answer.contains("Warning") && !answer.contains("refused"),
        "{answer}"
    );

    // The name of the library leads to a file in the data directory, which does not replicate.
    for server in [0, 2] {
        let ManagedServer::Postgres(server) = &lab[server] else {
            panic!("only PostgreSQL has extensions")
        };
        let library = server.root(
            "demo",
            "SELECT setting FROM pg_config WHERE name = 'PKGLIBDIR'",
        );
        let library = format!("{}/citext.so", library.trim());
        std::fs::copy(library, server.data().join("local.so")).expect("the library of citext");
    }
    lab[0].query("CREATE FUNCTION hash(text) RETURNS int LANGUAGE c AS './local', 'citext_hash'");
    let problem = "cannot load the library ./local";
    wait_prepare(&lab, problem).await;
    lab.assert_refused(lab.switchover_to(1), problem).await;

    // An orderly shutdown leaves both standbys at one position.
    let prefer = format!(
        "INSERT INTO failover_servers (protocol, hostname, port, promotion_rule) VALUES ('pgsql', '127.0.0.1', {}, 'prefer')",
        lab[1].port()
    );
    (lab.cluster.execute(&[&prefer, "LOAD FAILOVER TO RUNTIME"])).await;
    lab.servers[0].shut_down();
    lab.set_timeout(2000).await; // ends the grace time of a restart
    lab.wait_writer(&[2]).await;
}
