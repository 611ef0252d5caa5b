//! The invariants that must hold under any fault. Each checker returns the number of checked cases,
//! or the first violation.

mod client_rows;
mod convergence;
mod data_plane;
pub(super) mod features;
pub(super) mod levels;
mod linearizable;
mod one_holder;
mod one_leader;
mod prefixes;
mod recovery;
pub(super) mod resources;
mod revisions;
#[cfg(test)]
mod tests;

use super::history::{History, Scope};

type Checker = fn(&History) -> anyhow::Result<usize>;

/// Name, what the checker counts, checker.
type Invariant = (&'static str, &'static str, Checker);

const INVARIANTS: [Invariant; 10] = [
    ("one leader a term", "terms", one_leader::check),
    ("applied prefixes are equal", "comparisons", prefixes::check),
    (
        "admin writes are linearizable",
        "operations",
        linearizable::check,
    ),
    ("revisions never go back", "samples", revisions::check),
    ("one holder a token", "tokens", one_holder::check),
    (
        "consensus causes no client error",
        "transactions",
        data_plane::check,
    ),
    (
        "clients' rows are stored once",
        "transactions",
        client_rows::check,
    ),
    (
        "hashes are equal after healing",
        "nodes",
        convergence::check,
    ),
    RESOURCES,
    ("the cluster recovers", "scenarios", recovery::check),
];
const RESOURCES: Invariant = ("memory and descriptors return", "nodes", resources::check);
const FEATURES: Invariant = ("all features work throughout", "counters", features::check);
const LEVELS: Invariant = ("resources level off", "series", levels::check);

pub(super) struct InvariantVerdict {
    pub(super) invariant: &'static str,
    /// How much was checked, or what is wrong.
    pub(super) outcome: Result<String, String>,
}

/// An invariant for which nothing was recorded does not pass.
pub(super) fn check(history: &History) -> Vec<InvariantVerdict> {
    let verdict = |(invariant, unit, checker): Invariant| {
        let outcome = match checker(history) {
            Ok(0) => Err("NOT CHECKED: nothing was recorded".into()),
            Ok(count) => Ok(format!("holds ({count} {unit})")),
            Err(violation) => Err(format!("BROKEN: {violation:#}")),
        };
        InvariantVerdict { invariant, outcome }
    };
    let mut invariants = INVARIANTS.to_vec();
    if history.scope != Scope::Consensus {
        // Its allowance does not cover the features' pools and caches.
        invariants.retain(|(name, ..)| *name != RESOURCES.0);
        invariants.push(FEATURES);
    }
    invariants.extend((history.scope == Scope::Soak).then_some(LEVELS));
    invariants.into_iter().map(verdict).collect()
}
