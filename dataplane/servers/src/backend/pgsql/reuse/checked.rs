//! The tables that have passed a plan's check in the open transaction.
//!
//! The transaction's lock keeps others from changing such a table. So another plan that was made for
//! the same state of that table needs neither its own check nor a savepoint. A plan from before a
//! change has another [`TableMark`], and so no newer plan vouches for it.
//!
//! That ends when the transaction rolls back to a savepoint, or calls code, which may have DDL. The
//! plans that it has made then lose their marks for good: their checks tell transactions apart, and so
//! would miss a change within this one.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::TemplateId;
use super::plans::MAX_PLANS;
use super::tables::StateHash;

/// The executions without a check and the written rows, together, after which all tables are checked
/// again. The lock keeps no small table from growing, and only the check sees that.
const MAX_WEAR: u64 = 100;
const MAX_TABLES: usize = 32;

/// One table in one state, under one configuration of its server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TableMark(u64);

impl TableMark {
    /// `loaded` is the time at which the server has last read its configuration.
    pub(super) fn new(state: StateHash, loaded: &[u8]) -> Self {
        Self(xxh3_64_with_seed(loaded, state.0))
    }
}

/// The checked tables of one transaction.
#[derive(Debug, Default)]
pub struct CheckedTables {
    marks: Vec<TableMark>,
    wear: u64,
    /// The hashes of the plans with a mark that the transaction has made.
    new_plans: Vec<u64>,
}

impl CheckedTables {
    /// Notes that a plan of this table is bound, and has passed its check.
    pub fn add(&mut self, mark: TableMark) {
        if self.marks.len() < MAX_TABLES && !self.marks.contains(&mark) {
            self.marks.push(mark);
        }
    }

    /// Notes a plan with a mark that the transaction has made. Returns `false` if there are too many.
    #[must_use]
    pub fn note_new_plan(&mut self, id: TemplateId) -> bool {
        if !self.new_plans.contains(&id.hash) {
            self.new_plans.push(id.hash);
        }
        self.new_plans.len() < MAX_PLANS
    }

    /// Forgets all tables, and returns the hashes of the transaction's new plans.
    pub(super) fn take_new_plans(&mut self) -> Vec<u64> {
        self.clear();
        std::mem::take(&mut self.new_plans)
    }

    /// Whether a plan of this table may run without a check. Counts that execution.
    pub fn vouch_for(&mut self, mark: TableMark) -> bool {
        self.wear_by(1);
        self.marks.contains(&mark)
    }

    /// Counts executions or written rows.
    #[inline]
    pub fn wear_by(&mut self, amount: u64) {
        self.wear = self.wear.saturating_add(amount);
        if self.wear > MAX_WEAR {
            self.clear();
        }
    }

    /// Forgets all tables, as when their locks are released.
    pub fn clear(&mut self) {
        self.marks.clear();
        self.wear = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_vouches_for_its_own_state_and_configuration_for_a_while() {
        let mark = |state, loaded: &str| TableMark::new(StateHash(state), loaded.as_bytes());
        let mut checked = CheckedTables::default();
        checked.add(mark(1, "noon"));
        let others = [mark(1, "noon"), mark(2, "noon"), mark(1, "dusk")];
        assert_eq!(others.map(|it| checked.vouch_for(it)), [true, false, false]);
        checked.wear_by(MAX_WEAR);
        assert!(!checked.vouch_for(mark(1, "noon")));
    }
}
