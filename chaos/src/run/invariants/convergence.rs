//! After healing all nodes have the same hashes, revisions and rows, in an intact `state.db`.

use anyhow::ensure;

use crate::run::history::History;

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    for state in &history.final_states {
        let first = &history.final_states[0];
        let difference: Vec<_> = first
            .configuration
            .symmetric_difference(&state.configuration)
            .collect();
        ensure!(
            difference.is_empty(),
            "nodes {} and {} differ in {difference:?}",
            first.node,
            state.node
        );
        ensure!(
            first.rules == state.rules,
            "nodes {} and {} differ in mysql_query_rules",
            first.node,
            state.node
        );
        ensure!(
            state.integrity == "ok",
            "state.db of node {}: {}",
            state.node,
            state.integrity
        );
    }
    Ok(history.final_states.len())
}
