//! An operator moves the writer while clients work.

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::wait::equal;

use super::{A, B, Site};
use crate::ledger::assert_no_errors;
use crate::support::{LIMIT, eventually, execute, mysql};

#[has_steps]
pub(super) async fn all(site: &Site) {
    stage!(a_transaction_may_end_within_the_drain_and_no_write_fails(site).await);
    site.cluster.set_policy("drain_ms = 500").await;
    stage!(a_transaction_that_outlasts_the_drain_is_rolled_back(site).await);
    step!(a_client_that_holds_table_locks_loses_its_connection(site).await);
    site.cluster.set_policy("drain_ms = 5000").await;
    site.restore().await;
}

async fn a_transaction_may_end_within_the_drain_and_no_write_fails(site: &Site) {
    site.cluster.set_policy("drain_ms = 600000").await;
    let ledger = site.start_writes().await;
    let mut client = mysql(&site.cluster.demo.host(2)).await;
    execute(
        &mut client,
        &["BEGIN", "INSERT INTO ledger VALUES (-1, @@port)"],
    )
    .await;
    site.switch_over(B).await;
    assert_no_errors(&site.finish_on_b(ledger).await);
    assert_eq!(
        site.last_move("action, reason, SUBSTR(actor, 1, 14)").await,
        "move switchover operator:admin"
    );
    execute(
        &mut client,
        &[
            "INSERT INTO ledger VALUES (-2, @@port)",
            "COMMIT",
            "INSERT INTO ledger VALUES (-3, @@port)",
        ],
    )
    .await;
    assert_eq!(
        writers_of(site, "-1, -2, -3"),
        [A, A, B].map(|member| site.ports[member])
    );
}

async fn a_transaction_that_outlasts_the_drain_is_rolled_back(site: &Site) {
    let mut client = mysql(&site.cluster.demo.host(3)).await;
    execute(
        &mut client,
        &["BEGIN", "INSERT INTO ledger VALUES (-4, @@port)"],
    )
    .await;
    site.switch_over(A).await;
    let uncommitted = "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; SELECT COUNT(*) FROM demo.ledger WHERE id = -4";
    eventually("the end of the drain", LIMIT, async || {
        equal(site.root(B, uncommitted), "0")
    })
    .await;
    let error = client
        .query_drop("COMMIT")
        .await
        .expect_err("it was rolled back");
    assert!(error.to_string().contains("1213"), "{error}");
    execute(&mut client, &["INSERT INTO ledger VALUES (-5, @@port)"]).await;
    assert_eq!(writers_of(site, "-4, -5"), [site.ports[A]]);
}

async fn a_client_that_holds_table_locks_loses_its_connection(site: &Site) {
    let mut client = mysql(&site.cluster.demo.host(1)).await;
    let locked = || {
        !site
            .root(A, "SHOW OPEN TABLES FROM demo WHERE In_use > 0")
            .is_empty()
    };
    execute(&mut client, &["LOCK TABLES ledger WRITE"]).await;
    assert!(locked());
    site.switch_over(B).await;
    eventually("the end of the drain", LIMIT, async || !locked()).await;
    client
        .query_drop("INSERT INTO ledger VALUES (-6, @@port)")
        .await
        .expect_err("its lock is gone");
    assert!(writers_of(site, "-6").is_empty());
}

/// The ports of the members that took these rows.
fn writers_of(site: &Site, ids: &str) -> Vec<u16> {
    let ports = site.root(A, &format!("SET wsrep_sync_wait = 1; SELECT port FROM demo.ledger WHERE id IN ({ids}) ORDER BY id DESC"));
    ports
        .lines()
        .map(|port| port.parse().expect("a port"))
        .collect()
}
