//! Changes that are larger than one entry.

use quorumsql_store::state_machine::ApplyOutcome;

use super::*;

/// Counts the servers and the pending parts.
const COUNTS: &str =
    "SELECT (SELECT count(*) FROM mysql_servers), (SELECT count(*) FROM pending_parts)";

fn servers(count: usize, bytes: usize) -> String {
    format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, comment) WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count}) \
         SELECT i, 'a', hex(zeroblob({bytes} / 2)) FROM n"
    )
}

/// Returns a leader that has inserted 100 servers, a follower that has applied all earlier entries, and the entries
/// that the follower lacks.
async fn after_a_large_insert() -> (Lab, StateMachine, Vec<ApplyEntry>) {
    let lab = Lab::new().await;
    upgrade::finalize(&lab).await;
    let follower = StateMachine::open(&lab.directory.path().join("follower.db")).expect("opens");
    assert_eq!(lab.ok(&servers(100, 12_000)).await.affected, 100);
    let mut entries = lab.log.inner.lock().entries.clone();
    entries.truncate(entries.iter().rposition(is_part).expect("parts") + 1);
    let rest = entries.split_off(entries.iter().position(is_part).expect("parts"));
    follower.apply(entries).expect("applies");
    (lab, follower, rest)
}

fn is_part(entry: &ApplyEntry) -> bool {
    let Payload::Data(bytes) = &entry.payload else {
        return false;
    };
    assert!(bytes.len() <= 64 << 10, "an entry of {} bytes", bytes.len());
    matches!(
        pb::LogEntry::decode(bytes.clone()).expect("decodes").op,
        Some(pb::log_entry::Op::Part(_))
    )
}

fn counts(machine: &StateMachine) -> String {
    machine.on_writer(|connection| rows(connection, COUNTS).concat())
}

#[tokio::test]
async fn a_large_change_takes_effect_with_its_last_part_also_across_a_snapshot() {
    let (lab, follower, entries) = after_a_large_insert().await;
    assert!(entries.len() > 16, "{} parts", entries.len());
    for entry in entries {
        assert!(counts(&follower).starts_with("0|"));
        follower.apply(vec![entry]).expect("applies");
    }
    assert_eq!(counts(&follower), "100|0");
    // This check takes a snapshot halfway through the log, which is between two parts.
    replay::assert_equal_elsewhere(&lab);
}

#[tokio::test]
async fn a_change_that_lacks_a_part_has_no_effect() {
    let (_lab, follower, mut entries) = after_a_large_insert().await;
    entries[0].payload = Payload::Blank;
    let results = follower.apply(entries).expect("applies");
    assert_eq!(
        (
            results.last().expect("results").outcome,
            counts(&follower).as_str()
        ),
        (ApplyOutcome::Retry, "0|0")
    );
}

#[tokio::test]
async fn the_parts_of_a_lost_leader_are_dropped() {
    let (_lab, follower, entries) = after_a_large_insert().await;
    follower.apply(entries[..1].to_vec()).expect("applies");
    let tick = pb::LogEntry {
        format: 1,
        op: Some(pb::log_entry::Op::Tick(pb::Tick {})),
        ..pb::LogEntry::default()
    };
    for (term, expected) in [(TERM, "0|1"), (TERM + 1, "0|0")] {
        let index = follower.applied().index + 1;
        let payload = Payload::Data(tick.encode_to_vec().into());
        follower
            .apply(vec![ApplyEntry {
                term,
                index,
                payload,
            }])
            .expect("applies");
        assert_eq!(counts(&follower), expected);
    }
}

#[tokio::test]
async fn a_statement_stops_as_soon_as_its_change_is_too_large() {
    let lab = Lab::new().await;
    lab.ok(&servers(500, 1)).await;
    let update = "UPDATE mysql_servers SET comment = printf('%.*c', 1 << 20, 'x')";
    let rejection = lab.refused(Lab::sql_op(update)).await;
    let bytes = rejection.message.split(' ').find_map(|it| it.parse().ok());
    assert!(
        bytes.is_some_and(|it: usize| it < 66 << 20),
        "{rejection:?}"
    );
}

#[tokio::test]
async fn a_change_above_64_mib_is_refused() {
    let lab = Lab::new().await;
    upgrade::finalize(&lab).await;
    let rejection = lab.refused(Lab::sql_op(&servers(65, 1 << 20))).await;
    assert!(
        rejection.mysql_code == 1153 && rejection.message.ends_with(" bytes exceeds 67108864"),
        "{rejection:?}"
    );
}
