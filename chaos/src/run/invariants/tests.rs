//! Plants one fault at a time in a good history. Exactly the matching checker must find the fault.

use std::time::Duration;

use quorumsql_harness::client::Protocol;

use super::{INVARIANTS, check};
use crate::run::history::{
    AdminAnswer, AdminOperation, Episode, FinalState, History, Resources, Role, StatusSample,
    Transaction,
};
use crate::run::report::Report;

type Plant = fn(&mut History);

/// In the order of [`INVARIANTS`]: what is planted, and what the verdict has to say.
const PLANTED: [&[(Plant, &str)]; INVARIANTS.len()] = [
    &[(
        |h| h.read_log("node2", "INFO leader changed node=8 leader=8 term=2"),
        "ids 1 and 8 both led in term 2",
    )],
    &[(
        |h| h.prefixes.extend([(6, 8, 0xbad)]),
        "different tables at index 6",
    )],
    &[
        (
            |h| {
                h.final_states
                    .iter_mut()
                    .for_each(|state| state.rules.truncate(1))
            },
            "Lost",
        ),
        (
            |h| {
                h.final_states
                    .iter_mut()
                    .for_each(|state| state.rules.push((3, "r1".into())))
            },
            "Repeated",
        ),
        (
            |h| (h.admin[0].invoked, h.admin[0].returned) = (at(8), at(9)),
            "Order",
        ),
    ],
    &[(
        |h| h.read_log("node1", "INFO configuration in force revision=3 index=9"),
        "revision 3 after 4",
    )],
    &[(|h| h.locks.extend([(5, 8)]), "both held token 5")],
    &[
        (|h| h.traffic[2].node = 2, "client of node 2"),
        (|h| h.traffic[2].time = at(7)..at(8), "at 00:08.0: closed"),
    ],
    &[
        (|h| h.ledger.clear(), "is lost"),
        (|h| h.ledger.push(3), "row 3 is stored twice"),
        (|h| h.ledger.push(2), "never committed"),
        (|h| h.ledger.push(9), "no client wrote"),
        (
            |h| h.traffic[0].result = Ok(vec![7]),
            "read [7] instead of [1]",
        ),
    ],
    &[
        (
            |h| h.final_states[1].configuration = ["mysql_users runtime 4 ff".into()].into(),
            "differ in [\"mysql_users",
        ),
        (
            |h| h.final_states[1].integrity = "page 7 is never used".into(),
            "state.db of node 2",
        ),
    ],
    &[
        (|h| h.resources[0].1.descriptors += 30, "100 descriptors"),
        (|h| h.resources[0].1.memory_kib += 100 << 10, "160 MiB"),
    ],
    &[(
        |h| h.read_log("node1", "thread 'raft' panicked at log.rs"),
        "panicked",
    )],
];

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn good() -> History {
    let write = |key| {
        let answer = AdminAnswer::Acknowledged {
            row: format!("r{key}"),
            key,
        };
        AdminOperation {
            node: 1,
            invoked: at(2 * key),
            returned: at(2 * key + 1),
            answer,
        }
    };
    let transaction = |row, result| Transaction {
        node: 1,
        protocol: Protocol::Mysql,
        time: at(3)..at(5),
        row,
        rolled_back: row == 2,
        result,
    };
    let state = |node| FinalState {
        node,
        rules: vec![(1, "r1".into()), (2, "r2".into())],
        configuration: ["mysql_users runtime 4 ab".into()].into(),
        integrity: "ok".into(),
    };
    let resources = Resources {
        memory_kib: 60 << 10,
        descriptors: 70,
        applied_index: 6,
    };
    History {
        episodes: vec![Episode {
            scenario: "kill".into(),
            time: at(4)..at(6),
            elections: 1,
        }],
        outages: vec![(1, at(4)..at(6))],
        admin: vec![write(1), write(2)],
        traffic: vec![
            transaction(1, Ok(vec![1])),
            transaction(2, Ok(vec![])),
            transaction(3, Err("closed".into())),
        ],
        ledger: vec![1, 3],
        leaders: [(2, 1), (3, 8), (5, 1)].into(),
        prefixes: [(5, 1, 0xa), (5, 8, 0xa), (6, 1, 0xb)].into(),
        locks: [(5, 1), (6, 8)].into(),
        revisions: [("the log of node1".into(), vec![2, 2, 4])].into(),
        resources: vec![(resources, resources)],
        final_states: vec![state(1), state(2)],
        ..History::default()
    }
}

fn violations(history: &History) -> Vec<(&'static str, String)> {
    check(history)
        .into_iter()
        .filter_map(|verdict| Some((verdict.invariant, verdict.outcome.err()?)))
        .collect()
}

#[test]
fn each_checker_finds_its_planted_faults() {
    assert_eq!(violations(&good()), []);
    for ((invariant, ..), faults) in INVARIANTS.iter().zip(PLANTED) {
        for (plant, expected) in faults {
            let mut history = good();
            plant(&mut history);
            let found = violations(&history);
            assert!(
                matches!(&found[..], [(name, text)] if name == invariant && text.contains(expected)),
                "{expected}: {found:?}"
            );
        }
    }
}

#[test]
fn an_empty_history_passes_nothing() {
    assert_eq!(violations(&History::default()).len(), INVARIANTS.len());
}

/// A quadratic step in a checker or in the report would make this test hang.
#[test]
fn the_history_of_an_hour_is_checked_and_drawn() {
    let mut history = History {
        length: at(3_599),
        ..good()
    };
    for number in 400..144_000 {
        let now = Duration::from_millis(25 * number);
        let node = 1 + number as usize % 3;
        let row = number as i64;
        history.traffic.push(Transaction {
            node,
            protocol: Protocol::Pgsql,
            time: now..now,
            row,
            rolled_back: false,
            result: Ok(vec![row]),
        });
        history.ledger.push(row);
        if number % 4 == 0 {
            let answer = AdminAnswer::Acknowledged {
                row: row.to_string(),
                key: number,
            };
            history.admin.push(AdminOperation {
                node,
                invoked: now,
                returned: now,
                answer,
            });
            history
                .final_states
                .iter_mut()
                .for_each(|state| state.rules.push((number, row.to_string())));
            history.statuses.push(StatusSample {
                at: now,
                node,
                term: number / 400,
                role: Role::Follower,
            });
        }
    }
    let page = Report::new(&history, &check(&history), 1, "").html();
    assert!(page.contains("PASSED") && page.len() < 1 << 20);
    assert_eq!(page.matches("<svg").count(), 12);
}
