//! No node reports or puts in force an earlier revision than it had before, not even after a restart.

use anyhow::ensure;

use crate::run::history::History;

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    for (source, revisions) in &history.revisions {
        for pair in revisions.windows(2) {
            ensure!(
                pair[0] <= pair[1],
                "{source} shows revision {} after {}",
                pair[1],
                pair[0]
            );
        }
    }
    Ok(history.revisions.values().map(Vec::len).sum())
}
