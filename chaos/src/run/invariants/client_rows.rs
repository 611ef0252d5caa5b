//! A client reads what it has committed and nothing else. In the end the databases have each committed row once, none that was rolled
//! back, and at most once a row whose client got an error.

use std::collections::HashSet;

use anyhow::ensure;

use crate::run::history::{History, Transaction};

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    let mut stored = HashSet::new();
    for row in &history.ledger {
        ensure!(stored.insert(row), "row {row} is stored twice");
    }
    for Transaction {
        node,
        row,
        rolled_back,
        result,
        ..
    } in &history.traffic
    {
        let is_stored = stored.remove(row);
        ensure!(
            !(*rolled_back && is_stored),
            "row {row} was never committed, and is stored"
        );
        if let Ok(read) = result {
            let expected = (!rolled_back).then_some(*row);
            ensure!(
                read == expected.as_slice(),
                "a client of node {node} read {read:?} instead of {:?}",
                expected.as_slice()
            );
            ensure!(
                *rolled_back || is_stored,
                "row {row} was committed through node {node}, and is lost"
            );
        }
    }
    ensure!(
        stored.is_empty(),
        "{} rows are stored that no client wrote",
        stored.len()
    );
    Ok(history.traffic.len())
}
