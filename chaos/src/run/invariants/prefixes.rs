//! Nodes that have applied the log up to the same index have the same tables, whenever each of them got there.

use anyhow::ensure;

use crate::run::history::History;

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    let mut comparisons = 0;
    for ((index, node, hash), (next_index, other, other_hash)) in
        history.prefixes.iter().zip(history.prefixes.iter().skip(1))
    {
        if index == next_index {
            ensure!(
                hash == other_hash,
                "the nodes with ids {node} and {other} had different tables at index {index}"
            );
            comparisons += 1;
        }
    }
    Ok(comparisons)
}
