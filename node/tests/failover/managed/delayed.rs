//! A replica with `must_not` that applies changes an hour late.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use quorumsql_harness::depth;
use quorumsql_harness::servers::{ManagedServer, Product};

use super::lab::Lab;
use crate::support::{LIMIT, eventually};

const DELAYED: usize = 2;

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_replica_follows_each_primary() {
    let all = [Product::Postgres, Product::MariaDb, Product::Mysql];
    for &product in depth(&all[..1], &all) {
        let mut lab = Lab::start(product, 1, 3).await;
        stage!(the_delay_needs_must_not(&lab).await);
        lab.check(lab.start_ledger().await).await;
        lab.command(lab.switchover_to(1)).await;
        lab.wait_writer(&[1]).await;
        if product == Product::Postgres {
            let source = lab[1].address();
            lab.servers[0].rejoin(&source);
        }
        wait_follows(&lab).await;
        lab.wait_protected(&[0]).await;
        lab.wait_alert(&[" managed ready"]).await;

        lab.check(lab.start_ledger().await).await;
        lab.servers[1].kill();
        lab.wait_writer(&[0]).await;
        wait_follows(&lab).await;
        lab.check(lab.start_ledger().await).await;
        assert_eq!(lab.rows(DELAYED), "");
        if product != Product::Postgres {
            begin_downtime(&lab).await;
        }
        set_delay(&lab[DELAYED], 0);
        let is_equal = async || lab.rows(DELAYED) == lab.rows(0);
        eventually("the rows of all three primaries", LIMIT, is_equal).await;
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_standby_changes_from_the_password_to_a_file_that_works() {
    let mut lab = Lab::start(Product::Postgres, 1, 3).await;
    let port = lab[0].port();
    let conninfo = format!("host=127.0.0.1 port={port} user=executor password=executor");
    lab.postgres(DELAYED).set("primary_conninfo", &conninfo);
    let file = lab[DELAYED].data().join("quorumsql.pgpass");
    let hidden = file.with_extension("hidden");
    fs::rename(&file, &hidden).expect("the harness's file");
    lab.set_everywhere("max_slot_wal_keep_size", "1GB");
    lab[0].query("GRANT ALTER SYSTEM ON PARAMETER primary_slot_name TO executor");
    lab.set_policy("min_copies = 1").await;
    lab.wait_protected(&[1, DELAYED]).await;
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE active";
    eventually("both slots", LIMIT, async || lab[0].query(slots) == "2").await;
    the_delay_needs_must_not(&lab).await;
    hold_back_writes(&mut lab).await;

    // The executor can read this file, but libpq ignores it for its mode.
    fs::set_permissions(&hidden, Permissions::from_mode(0o644)).expect("a mode");
    fs::rename(&hidden, &file).expect("the file");
    stage!(the_password_goes_and_the_delay_stays(&mut lab).await);
    let receiver = catch_up(&mut lab).await;
    assert!(receiver.contains("password="), "{receiver}");
    lab.wait_alert(&["password_exposed", "is in primary_conninfo"])
        .await;

    set_delay(&lab[DELAYED], 1);
    hold_back_writes(&mut lab).await;
    fs::set_permissions(&file, Permissions::from_mode(0o600)).expect("a mode");
    lab.command(format!("FAILOVER ACK {}", lab.domain())).await;
    stage!(the_password_goes_and_the_delay_stays(&mut lab).await);
    let receiver = catch_up(&mut lab).await;
    assert!(!receiver.contains("password="), "{receiver}");
    assert!(!has_password(&lab));
}

fn has_password(lab: &Lab) -> bool {
    (lab[DELAYED].query("SHOW primary_conninfo")).contains("password=")
}

async fn hold_back_writes(lab: &mut Lab) {
    lab.check(lab.start_ledger().await).await;
    let wait = "SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup'";
    let is_waiting = async || lab[DELAYED].query(wait) == "RecoveryApplyDelay";
    eventually("the delay of a commit", LIMIT, is_waiting).await;
}

async fn the_password_goes_and_the_delay_stays(lab: &mut Lab) {
    let state = "SELECT pid, status, pg_last_wal_replay_lsn() FROM pg_stat_wal_receiver";
    let before = lab[DELAYED].query(state);
    eventually("the password file", LIMIT, async || !has_password(lab)).await;
    lab.wait_alert(&["password_exposed", "has been readable"])
        .await;

    lab.check(lab.start_ledger().await).await;
    let written = lab[0].query("SELECT pg_current_wal_flush_lsn()");
    let has_all = format!("SELECT count(*) WHERE pg_last_wal_receive_lsn() >= '{written}'");
    eventually("the new WAL", LIMIT, async || {
        lab[DELAYED].query(&has_all) == "1"
    })
    .await;
    assert_eq!(lab[DELAYED].query(state), before);
    assert_eq!(lab[DELAYED].query("SHOW recovery_min_apply_delay"), "1h");
}

/// Ends the delay, so that the standby connects anew. Returns the settings of the new connection.
async fn catch_up(lab: &mut Lab) -> String {
    let old = lab[DELAYED].query("SELECT pid FROM pg_stat_wal_receiver");
    set_delay(&lab[DELAYED], 0);
    let receiver = format!(
        "SELECT conninfo FROM pg_stat_wal_receiver WHERE status = 'streaming' AND pid <> {old}"
    );
    let streams = async || !lab[DELAYED].query(&receiver).is_empty();
    eventually("a new connection", LIMIT, streams).await;
    lab.check(lab.start_ledger().await).await;
    let is_equal = async || lab.rows(DELAYED) == lab.rows(0);
    eventually("the primary's rows", LIMIT, is_equal).await;
    lab[DELAYED].query(&receiver)
}

async fn the_delay_needs_must_not(lab: &Lab) {
    let tables = "SELECT COUNT(*) FROM information_schema.tables WHERE table_name = 'ledger'";
    eventually("the ledger", LIMIT, async || {
        lab[DELAYED].query(tables) == "1"
    })
    .await;
    set_delay(&lab[DELAYED], 1);
    let prepare = format!("FAILOVER PREPARE {}", lab.domain());
    lab.cluster
        .wait_node(1, &prepare, "must_not", |rows: &str| {
            rows.contains("must_not")
        })
        .await;
    let protocol = lab.cluster.protocol;
    let port = lab[DELAYED].port();
    let row = format!(
        "INSERT INTO failover_servers (protocol, hostname, port, promotion_rule) VALUES ('{protocol}', '127.0.0.1', {port}, 'must_not')"
    );
    lab.cluster.execute(&[&row]).await;
    lab.set_policy("min_copies = 1").await;
    lab.wait_protected(&[1]).await;
    lab.cluster.wait(&prepare, "").await;
    lab.wait_alert(&[" managed ready"]).await;
}

/// Otherwise the executor may start the replica while its delay is being changed.
async fn begin_downtime(lab: &Lab) {
    let is_attached = async || lab[DELAYED].is_attached_to(&lab[lab.writer]);
    eventually("the delayed replica to receive", LIMIT, is_attached).await;
    let address = lab[DELAYED].address();
    lab.command(format!(
        "FAILOVER DOWNTIME '{address}' FOR 600 REASON 'delay'"
    ))
    .await;
    lab.wait_rounds(lab.writer).await;
}

fn set_delay(replica: &ManagedServer, hours: u32) {
    let text = format!("{hours}h");
    let seconds = hours * 3600;
    let change = match replica {
        ManagedServer::Postgres(server) => {
            return server.set(
                "recovery_min_apply_delay",
                if hours == 0 { "0" } else { &text },
            );
        }
        ManagedServer::MariaDb(_) => "CHANGE MASTER TO MASTER_DELAY",
        ManagedServer::Mysql(_) => "CHANGE REPLICATION SOURCE TO SOURCE_DELAY",
    };
    replica.query(&format!(
        "STOP REPLICA; {change} = {seconds}; START REPLICA"
    ));
}

async fn wait_follows(lab: &Lab) {
    let sql = match lab.product {
        Product::Postgres => "SHOW primary_conninfo",
        _ => "SHOW REPLICA STATUS",
    };
    let port = lab[lab.writer].port().to_string();
    let follows = async || {
        lab[DELAYED]
            .query(sql)
            .split(|sign: char| !sign.is_ascii_digit())
            .any(|number| number == port)
    };
    eventually("the delayed replica's new source", LIMIT, follows).await;
}
