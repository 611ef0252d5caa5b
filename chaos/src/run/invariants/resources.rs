//! Under the same load, a node needs as much memory and as many descriptors after the faults as before, apart from caches and pools.
//! The allowance for those has a cap, so a long run finds a small leak.

use anyhow::ensure;

use crate::run::history::History;

/// Pooled connections to the databases and to `state.db`, and admin connections that come and go.
const SPARE_DESCRIPTORS: usize = 16;
/// Some connections between two nodes are opened only when one of them first leads.
const DESCRIPTORS_PER_PEER: usize = 4;
/// SQLite's page caches, and what the allocator keeps.
const SPARE_KIB: u64 = 64 << 10;
/// An entry of the log is held in the log's tail and in sled's cache: 2.6 to 4.2 KiB were measured.
const KIB_PER_ENTRY: u64 = 5;
/// The most entries that the Raft log keeps between purges.
pub(in crate::run) const KEPT_ENTRIES: u64 = 20_000;

pub(in crate::run) fn check(history: &History) -> anyhow::Result<usize> {
    for ((before, after), node) in history.resources.iter().zip(1..) {
        let limit = before.descriptors
            + SPARE_DESCRIPTORS
            + DESCRIPTORS_PER_PEER * (history.resources.len() - 1);
        ensure!(
            after.descriptors <= limit,
            "node {node} has {} descriptors, and began with {}",
            after.descriptors,
            before.descriptors
        );
        let limit =
            before.memory_kib + SPARE_KIB + KIB_PER_ENTRY * after.applied_index.min(KEPT_ENTRIES);
        ensure!(
            after.memory_kib <= limit,
            "node {node} has {} MiB, and began with {}",
            after.memory_kib >> 10,
            before.memory_kib >> 10
        );
    }
    Ok(history.resources.len())
}
