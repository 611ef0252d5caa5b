//! A statement sees one configuration from start to end, and an idle session holds on to no
//! configuration.

use std::sync::Arc;

use quorumsql_config::{Protocol, ProtocolConfig, RuntimeConfig, RuntimeState, Variables};
use quorumsql_harness::wait::{equal, eventually};

use crate::support::{POLLING, Plane, in_front_of_server, one, quick, run};

/// Puts a configuration in force in which `pgsql-query_digests` is off.
fn turn_digests_off(plane: &Plane) {
    let old = plane.plane.config();
    let pgsql = ProtocolConfig {
        users: old.pgsql.users.clone(),
        variables: Arc::new(Variables {
            query_digests: false,
            ..quick()
        }),
        ..ProtocolConfig::default()
    };
    let config = RuntimeConfig {
        index: old.index + 1,
        revision: old.revision + 1,
        pgsql: Arc::new(pgsql),
        ..RuntimeConfig::default()
    };
    plane.plane.swap(RuntimeState {
        config: Arc::new(config),
        placement: plane.plane.placement(),
    });
}

#[test]
async fn a_statement_that_waits_for_a_connection_keeps_its_configuration() {
    let (_server, plane) = in_front_of_server(1);
    let holder = plane.client().await;
    let simple = plane.client().await;
    let extended = plane.client().await;
    let prepared = extended.prepare("SELECT 1 AS executed").await.unwrap();
    run(&holder, "BEGIN").await;
    let planned = plane.queries() + 2;
    let change = async {
        eventually("both are planned", POLLING, async || {
            plane.queries() == planned
        })
        .await;
        turn_digests_off(&plane);
        run(&holder, "COMMIT").await;
    };
    let (_, executed, ()) = tokio::join!(
        one(&simple, "SELECT 1 AS queried"),
        extended.query(&prepared, &[]),
        change
    );
    executed.unwrap();
    one(&simple, "SELECT 1 AS later").await;

    let rows = plane.plane.digests(Protocol::Pgsql, false).await;
    let count = |text: &str| -> u64 {
        let rows = rows.iter().filter(|row| row.text == text.as_bytes());
        rows.map(|row| row.count).sum()
    };
    assert_eq!(count("SELECT ? AS queried"), 1);
    assert_eq!(count("SELECT ? AS executed"), 1);
    assert_eq!(count("SELECT ? AS later"), 0);
}

#[test]
async fn a_session_that_is_idle_in_a_transaction_keeps_no_old_configuration() {
    let (_server, plane) = in_front_of_server(1);
    let client = plane.client().await;
    run(&client, "BEGIN").await;
    assert_eq!(one(&client, "SELECT 1").await, "1");
    let old = Arc::downgrade(&plane.plane.config());
    turn_digests_off(&plane);
    eventually("the old configuration is dropped", POLLING, async || {
        equal(old.strong_count(), 0)
    })
    .await;
    assert_eq!(plane.used(), 1, "the session still has its connection");
}
