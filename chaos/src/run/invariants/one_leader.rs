//! No two nodes lead in the same term, by the status and the log of any node.

use anyhow::ensure;

use crate::run::history::History;

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    for ((term, leader), (next_term, other)) in
        history.leaders.iter().zip(history.leaders.iter().skip(1))
    {
        ensure!(
            term != next_term,
            "the nodes with ids {leader} and {other} both led in term {term}"
        );
    }
    Ok(history.leaders.len())
}
