//! Plan reuse on a standby of the read/write split.

use quorumsql_config::{Protocol, ReadConsistency, Variables};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::eventually;

use super::{Lab, Twins};
use crate::routing::to_reader;
use crate::support::{POLLING, READER, Setup, directly, quick, raw_client_at};

const LOOKUP: &str = "SELECT * FROM stock WHERE id = $1";

/// Repeats a lookup until the standby reuses a plan for it.
async fn warm_up_standby(lab: &Lab, twins: &mut Twins) {
    lab.reuses().await;
    eventually("a reused plan on the standby", POLLING, async || {
        twins.look_up(LOOKUP, "1").await;
        let digests = lab.plane.plane.digests(Protocol::Pgsql, true).await;
        (digests.iter()).any(|row| row.hostgroup == Some(READER) && row.plan_reuses > 0)
    })
    .await;
}

#[test]
async fn a_standby_reuses_plans_and_answers_as_the_primary_would() {
    let server = Postgres::start(&["wal_level=replica"]);
    directly(
        &server,
        "CREATE TABLE stock (id int PRIMARY KEY, amount int)",
    );
    directly(&server, "INSERT INTO stock VALUES (1, 1)");
    let standby = server.standby();
    standby.catch_up(&server);
    let variables = Variables {
        read_consistency: ReadConsistency::Session,
        plan_reuse_threshold: 1,
        ..quick()
    };
    let setup = Setup::writer(&server, 1).reader(&standby, 1);
    let plane = setup.rule(to_reader()).variables(variables).start();
    plane.plane.watch_positions();
    let lab = Lab { server, plane };
    let twins = &mut lab.twins().await;

    // A kept plan draws no read to a standby that lacks the session's write.
    warm_up_standby(&lab, twins).await;
    directly(&standby, "SELECT pg_wal_replay_pause()");
    standby.wait_true("SELECT pg_get_wal_replay_pause_state() = 'paused'");
    let write = "UPDATE stock SET amount = 2";
    assert_eq!(twins.through.ask(write).await, "CZI");
    twins.look_up(LOOKUP, "1").await;
    directly(&standby, "SELECT pg_wal_replay_resume()");

    // The standby learns of a changed table only from the log.
    warm_up_standby(&lab, twins).await;
    directly(&lab.server, "ALTER TABLE stock ADD added int");
    standby.catch_up(&lab.server);
    twins.look_up(LOOKUP, "1").await;

    // A BEGIN that a standby refuses is not deferred.
    let lone = Setup::writer(&standby, 1).start();
    let mut client = raw_client_at(lone.port).await;
    assert_eq!(client.ask("BEGIN READ WRITE").await, "EZI");
}
