//! The comparisons of machines, from the rows that servers answer with.

use super::question::Question;
use super::*;

fn mysql(host: &str, run: &str, read_only: &str, gtids: &str) -> Machine {
    Question::Full.of_mysql(&[
        ("hostname", host),
        ("run", run),
        ("read_only", read_only),
        ("logged", gtids),
    ])
}

/// `state` is `primary`, or whether a standby is current; empty for one without a receiver.
fn pgsql(started: &str, state: &str, lsn: &str, commit_s: &str) -> Machine {
    let lsn = format!("0/{lsn}");
    Question::Full.of_pgsql(&[
        ("machine", started),
        ("in_recovery", if state == "primary" { "f" } else { "t" }),
        ("pid", if state.is_empty() { "" } else { "1" }),
        ("lsn", if state == "f" { "1/0" } else { &lsn }),
        ("replayed", &lsn),
        ("commit_s", commit_s),
    ])
}

#[test]
fn only_a_later_state_of_the_same_run_continues() {
    let former = mysql("a", "1", "0", "0-1-9,");
    assert!(mysql("a", "1", "1", "0-1-9,0-2-10").continues(&former));
    for other in [
        ("b", "1", "0-1-9"),
        ("a", "2", "0-1-9"),
        ("a", "1", "0-1-2"),
    ] {
        let (host, run, gtids) = other;
        assert!(
            !mysql(host, run, "0", gtids).continues(&former),
            "{other:?}"
        );
    }
    let stored = serde_json::to_string(&former).unwrap();
    assert_eq!(serde_json::from_str::<Machine>(&stored).unwrap(), former);
}

#[test]
fn only_the_gtids_of_another_server_prove_that_nothing_is_lost() {
    for (former, host, gtids, expected) in [
        ("0-1-9", "b", "0-1-9,0-2-12", true),
        ("0-1-9", "b", "0-1-8,0-2-12", false),
        ("0-1-9", "a", "0-1-12", false),
        ("u:1-9", "b", "u:1-9:tag:1,\nv:1-3", true),
        ("u:1-9", "b", "u:1-4:6-9,v:1-30", false),
    ] {
        let found = mysql(host, "2", "0", gtids).has_all_of(&mysql("a", "1", "0", former));
        assert_eq!(found, expected, "{gtids}");
    }
    assert!(!pgsql("b", "t", "20", "9").has_all_of(&pgsql("a", "t", "10", "5")));
}

#[test]
fn a_replica_is_waited_for_unless_the_writes_are_lost() {
    let former = mysql("a", "1", "0", "0-1-9");
    for (read_only, gtids, expected) in [
        ("1", "0-1-5", true),
        ("1", "0-1-9", false),
        ("0", "0-1-5", false),
        ("1", "0-1-5,0-2-6", false),
    ] {
        let found = mysql("b", "1", read_only, gtids).lags_behind(&former);
        assert_eq!(found, expected, "{read_only} {gtids}");
    }
    let former = pgsql("a", "t", "90", "100");
    for (state, commit_s, expected) in [
        ("f", "95", true),
        ("", "", true),
        ("f", "105", false),
        ("t", "95", false),
        ("primary", "95", false),
    ] {
        let found = pgsql("b", state, "50", commit_s).lags_behind(&former);
        assert_eq!(found, expected, "{state} {commit_s}");
    }
}

#[test]
fn the_machine_with_newer_data_overtakes_and_is_not_overtaken() {
    for (older, newer) in [
        (pgsql("a", "f", "50", "95"), pgsql("b", "t", "90", "95")),
        (pgsql("a", "t", "90", "95"), pgsql("b", "t", "50", "99")),
        (
            pgsql("a", "", "90", "95"),
            pgsql("b", "primary", "50", "99"),
        ),
        (
            mysql("a", "1", "1", "u:1-5,x:1"),
            mysql("b", "1", "1", "u:1-9,y:1"),
        ),
        (
            mysql("a", "1", "1", "0-1-90"),
            mysql("b", "1", "0", "0-1-5,0-2-6"),
        ),
        (
            mysql("a", "1", "1", "u:1-90"),
            mysql("b", "1", "0", "u:1-5,v:1"),
        ),
        (
            mysql("a", "1", "0", "0-1-5"),
            mysql("b", "1", "0", "0-1-5,0-2-6"),
        ),
    ] {
        assert!(older.is_overtaken_by(&newer), "{older:?}");
        assert!(!newer.is_overtaken_by(&older), "{older:?}");
    }
    let primary = pgsql("a", "primary", "50", "99");
    assert!(!pgsql("b", "t", "50", "10").is_overtaken_by(&primary));
    let primary = mysql("a", "1", "0", "0-1-5,0-2-9");
    assert!(!mysql("b", "1", "1", "0-2-9").is_overtaken_by(&primary));
}
