//! The proof that a template's plan may be kept, and the latest verdicts for `EXPLAIN RULES`.

use std::time::Duration;

use super::explanation::Costs;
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
    pub(super) costs: Costs,
}

impl Proof {
    pub(super) fn new(tables: &Tables, costs: Costs) -> Self {
        Self {
            state: tables.state(),
            state_arguments: tables.arguments_of_states(),
            check: tables.check(),
            costs,
        }
    }
}

/// Where a proved read reuses its plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Proved {
    /// Planning takes less time than a savepoint would.
    OutsideTransactions,
    /// Also in transactions.
    Everywhere,
}

/// The latest verdicts of all workers, by digest.
#[derive(Debug, Default)]
pub struct PlanVerdicts(Latest<(u64, bool), Result<Proved, Obstacle>>);

impl PlanVerdicts {
    /// Records the verdict on a template.
    pub fn note(&self, id: TemplateId, verdict: Result<&Proof, &Obstacle>) {
        let verdict = match verdict {
            Ok(proof) if proof.costs.is_dear => Ok(Proved::Everywhere),
            Ok(_) => Ok(Proved::OutsideTransactions),
            Err(obstacle) => Err(*obstacle),
        };
        self.0.note((id.digest, id.has_keys), verdict);
    }

    /// The verdict on the digest's template for all values if it `has_keys`, or on one of its texts.
    pub fn of(&self, digest: u64, has_keys: bool) -> Option<Result<Proved, Obstacle>> {
        let (verdict, age) = self.0.get(&(digest, has_keys))?;
        (age <= MAX_AGE).then_some(verdict)
    }
}

#[cfg(test)]
impl Proof {
    pub(in crate::backend::pgsql) fn with_costs(is_dear: bool, memory: usize) -> Self {
        Self::new(&Tables::default(), Costs { is_dear, memory })
    }
}
