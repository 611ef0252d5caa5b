//! A client may see an error only while a fault hits the client's node, or that node's link to the
//! client or to the database. Every other error is blamed on consensus, whatever the text:
//! partitions, elections, disks, clocks, loads and the death of other nodes excuse no error.

use anyhow::bail;

use crate::run::history::{History, Transaction, timestamp};

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    let mut errors = history
        .traffic
        .iter()
        .filter(|transaction| transaction.result.is_err() && !is_excused(history, transaction));
    if let Some(Transaction {
        node,
        protocol,
        time,
        result: Err(error),
        ..
    }) = errors.next()
    {
        bail!(
            "the {protocol:?} client of node {node} at {}: {error} (and {} more)",
            timestamp(time.end),
            errors.count()
        );
    }
    Ok(history.traffic.len())
}

fn is_excused(history: &History, transaction: &Transaction) -> bool {
    history
        .outages
        .iter()
        .any(|(node, time)| *node == transaction.node && time.contains(&transaction.time.end))
}
