//! Clients are served during each fault, an untouched majority takes writes, and afterwards all nodes do both. No node panics or ends
//! by itself.

use anyhow::ensure;

use crate::run::history::History;

pub(super) fn check(history: &History) -> anyhow::Result<usize> {
    ensure!(
        history.failures.is_empty(),
        "{}",
        history.failures.join("; ")
    );
    Ok(history.episodes.len())
}
