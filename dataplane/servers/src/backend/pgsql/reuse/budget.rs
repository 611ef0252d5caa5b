//! Limits a worker's proofs and new plans to what reuse has saved the servers.
//!
//! Whether a plan pays shows only afterwards: its read may end after one burst. So each use of a plan
//! earns points, and proofs and plans spend them. A point is about a microsecond of a server's CPU.

/// The earnings of any read that might reuse a plan: a hundredth of its cost.
const READ: u32 = 1;
/// The earnings of a reused plan: half of what the simplest one saves. The server keeps the rest.
const REUSE: u32 = 16;
/// The cost of a plan's statements, beyond that of planning the read once.
const PLAN: u32 = 256;
/// The cost of the questions to the catalog, and of the `EXPLAIN`.
const PROOF: u32 = 1600;
/// The most points, and those of a new worker.
const MAX_POINTS: u32 = 40 * PROOF;

/// One worker's points.
#[derive(Debug)]
pub struct Budget(u32);

impl Default for Budget {
    fn default() -> Self {
        Self(MAX_POINTS)
    }
}

impl Budget {
    /// Counts a read that might reuse a plan.
    #[inline]
    pub fn note_read(&mut self) {
        self.0 = (self.0 + READ).min(MAX_POINTS);
    }

    /// Counts a read that reuses a plan.
    #[inline]
    pub fn note_reuse(&mut self) {
        self.0 = (self.0 + REUSE).min(MAX_POINTS);
    }

    /// Pays for a new plan if the read `is_proved`, and otherwise for its proof. Returns `false` if
    /// the points do not suffice.
    pub fn spend(&mut self, is_proved: bool) -> bool {
        // A plan waits for as many points as a proof, or plans would leave none for proofs.
        if self.0 < PROOF {
            return false;
        }
        self.0 -= if is_proved { PLAN } else { PROOF };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The share of 100,000 plans that the budget allows, if each would be used so many times.
    fn percent_made(uses: u32) -> u32 {
        let mut budget = Budget::default();
        let mut made = 0;
        for _ in 0..100_000 {
            let is_made = budget.spend(true);
            made += u32::from(is_made);
            for _ in 0..uses {
                budget.note_read();
                if is_made {
                    budget.note_reuse();
                }
            }
        }
        made / 1000
    }

    #[test]
    fn plans_that_do_not_pay_become_rare_and_those_that_pay_are_all_made() {
        assert_eq!([2, 5, 16].map(percent_made), [1, 3, 100]);
    }
}
