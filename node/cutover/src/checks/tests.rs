//! The pure parts of the checks.

use quorumsql_config::ServerAddress;
use quorumsql_topology::cutover::{Cause, Finding};

use super::catalog::{Catalog, Database, Primary, Slot, Subscription};
use super::finding::{MAX_FINDINGS, capped};
use super::flaws::{Flaw, Origin};
use super::{leftovers, setup};
use crate::side::NAME;

const DATABASES: [&str; 2] = ["a", "b"];

fn slot(name: &str, database: &str) -> Slot {
    Slot {
        name: name.into(),
        database: Some(database.into()),
        is_pgoutput: true,
        ..Slot::default()
    }
}

/// A well prepared primary. The host `old` serves, and any other follows.
fn primary(host: &str) -> Primary {
    let serves = host == "old";
    let mut catalog = Catalog {
        wal_level: "logical".into(),
        may_replicate: true,
        ..Catalog::default()
    };
    for name in DATABASES {
        let database = Database {
            limit: i32::from(serves),
            may_alter: true,
            ..Database::default()
        };
        catalog.databases.insert(name.into(), database);
        catalog.slots.extend(serves.then(|| slot(name, name)));
        catalog.subscriptions.push(Subscription {
            name: NAME.into(),
            database: name.into(),
            is_enabled: !serves,
            slot: Some(name.into()),
            publications: vec![NAME.into()],
            owner_may_log_in: true,
            may_alter: true,
            ..Subscription::default()
        });
    }
    Primary {
        address: ServerAddress {
            host: host.into(),
            port: 1,
        },
        catalog,
    }
}

type Change = fn(&mut Catalog, &mut Catalog);

fn findings(change: Change) -> Vec<Finding> {
    let mut old = primary("old");
    let mut new = primary("new");
    change(&mut old.catalog, &mut new.catalog);
    let moved = DATABASES.map(String::from);
    let mut found = setup::capacity(&old, &new, &moved);
    found.extend([&old, &new].map(setup::server).concat());
    found.extend(
        DATABASES
            .map(|name| setup::database(&old, &new, name))
            .concat(),
    );
    found.extend(leftovers::logical(&old, &new, &moved));
    found
}

#[test]
fn each_fault_of_the_setup_has_one_finding() {
    assert_eq!(findings(|_, _| {}), []);
    let cases: [(Change, &str); 12] = [
        (|_, new| new.wal_level.clear(), "ALTER SYSTEM SET wal_level"),
        (|old, _| old.slots[0].is_lost = true, "make a new copy"),
        (|old, _| old.slots.truncate(1), "make a new copy"),
        (
            |_, new| new.subscriptions.truncate(1),
            "if the slot b stands",
        ),
        (
            |old, _| old.subscriptions[0].is_enabled = true,
            "DISABLE /* on old:1",
        ),
        (
            |_, new| new.subscriptions[0].skips = true,
            "SKIP (lsn = NONE)",
        ),
        (
            |_, new| new.subscriptions[0].publications.clear(),
            "COMPARE",
        ),
        (
            |old, _| old.subscriptions[1].slot = Some("a".into()),
            "slot_name = cutover_2",
        ),
        (
            |_, new| new.slots.push(slot("a", "b")),
            "slot_name = cutover_1",
        ),
        (
            |_, new| new.maxima = [("max_replication_slots".into(), 1)].into(),
            "slots = 2",
        ),
        (
            |old, _| old.maxima = [("max_wal_senders".into(), 2)].into(),
            "senders = 3",
        ),
        (
            |old, _| old.maxima = [("max_worker_processes".into(), 2)].into(),
            "processes = 3",
        ),
    ];
    for (change, remedy) in cases {
        let found = findings(change);
        let is_expected =
            |finding: &Finding| finding.cause == Cause::Setup && finding.remedy.contains(remedy);
        assert!(
            matches!(&found[..], [one] if is_expected(one)),
            "{remedy}: {found:?}"
        );
    }
}

#[test]
fn the_slot_of_a_copy_that_has_yet_to_subscribe_is_no_leftover() {
    let found = findings(|old, new| {
        old.subscriptions.clear();
        new.subscriptions.clear();
        old.slots.push(slot("audit", "postgres"));
    });
    let left = Vec::from_iter(
        found
            .iter()
            .filter(|finding| finding.cause == Cause::Consumers),
    );
    assert!(
        matches!(left[..], [one] if one.problem.contains("audit")),
        "{left:?}"
    );
}

#[test]
fn versions_whose_fence_stops_replication_are_refused() {
    let refuses = |number| setup::version(primary("old").place(), number).is_some();
    assert_eq!([140_020, 150_010, 160_006, 170_002].map(refuses), [true; 4]);
    assert_eq!(
        [150_011, 160_007, 170_003, 180_000].map(refuses),
        [false; 4]
    );
}

#[test]
fn no_remedy_hides_a_gap_or_replays_changes() {
    let remedy = |kind: &str, has_reverse_slot| {
        let flaw = serde_json::json!({"kind": kind, "relation": "t", "detail": ""});
        let flaw: Flaw = serde_json::from_value(flaw).unwrap();
        flaw.finding(primary("old").place(), Origin::Source { has_reverse_slot })
            .unwrap()
            .remedy
    };
    for kind in [
        "no_publication",
        "partial_publication",
        "unpublished",
        "filtered",
    ] {
        assert!(remedy(kind, false).starts_with("make a new copy"), "{kind}");
    }
    assert!(remedy("unsubscribed", false).contains("ENABLE"));
    assert!(!remedy("unsubscribed", true).contains("ENABLE"));
}

#[test]
fn a_name_cannot_leave_the_comment_of_a_remedy() {
    let finding = primary("old")
        .place()
        .within("*/*/x")
        .mend(Cause::Setup, "", "ANALYZE");
    assert_eq!(
        finding.remedy,
        "ANALYZE /* on old:1 in database * / * /x */"
    );
}

#[test]
fn the_cap_hides_no_cause() {
    let finding = |cause, number| primary("old").place().advise(cause, number, "");
    let many = (0..50).map(|number| finding(Cause::Tables, number));
    let found = capped([finding(Cause::Types, 0)].into_iter().chain(many).collect());
    assert!(found[MAX_FINDINGS].problem.contains("30 more"));
    assert_eq!(found[MAX_FINDINGS + 1..], [finding(Cause::Types, 0)]);
}
