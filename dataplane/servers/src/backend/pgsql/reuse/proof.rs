//! The proof that a template's plan may be kept, and the latest verdicts for `EXPLAIN RULES`.

use std::time::Duration;

use super::explanation::Fitness;
use super::tables::{StateHash, Tables};
use super::{Obstacle, TemplateId};
use crate::findings::Latest;

/// A verdict is renewed each minute while its read is frequent, so an older one no longer applies.
const MAX_AGE: Duration = Duration::from_secs(120);

/// A template uses only what is safe, for as long as its tables have this state.
#[derive(Debug)]
pub struct Proof {
    /// Equal for the proofs of all workers, so that a plan may move with its connection.
    pub(super) state: StateHash,
    /// The rest of a Bind that asks for the present state.
    pub(super) state_arguments: Vec<u8>,
    /// See [`Tables::check`].
    pub(super) check: String,
    /// The estimated bytes of the server's memory for the plan.
    pub(super) memory: usize,
}

impl Proof {
    pub(super) fn new(tables: &Tables, plan: Fitness) -> Self {
        Self {
            state: tables.state(),
            state_arguments: tables.arguments_of_states(),
            check: tables.check(plan.settled_size),
            memory: plan.memory,
        }
    }
}

/// The latest verdicts of all workers, by digest.
#[derive(Debug, Default)]
pub struct PlanVerdicts(Latest<(u64, bool), Result<(), Obstacle>>);

impl PlanVerdicts {
    /// Records the verdict on a template.
    pub fn note(&self, id: TemplateId, verdict: Result<&Proof, &Obstacle>) {
        let verdict = verdict.map(drop).map_err(|obstacle| *obstacle);
        self.0.note((id.digest, id.has_keys), verdict);
    }

    /// The verdict on the digest's template for all values if it `has_keys`, or on one of its texts.
    pub fn of(&self, digest: u64, has_keys: bool) -> Option<Result<(), Obstacle>> {
        let (verdict, age) = self.0.get(&(digest, has_keys))?;
        (age <= MAX_AGE).then_some(verdict)
    }
}

#[cfg(test)]
impl Proof {
    pub(in crate::backend::pgsql) fn with_memory(memory: usize) -> Self {
        let plan = Fitness {
            memory,
            settled_size: 0,
        };
        Self::new(&Tables::of(&[("t", None)], &[]), plan)
    }
}
