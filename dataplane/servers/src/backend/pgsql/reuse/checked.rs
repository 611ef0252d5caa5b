//! The tables that have passed a plan's check in the open transaction.
//!
//! The transaction's lock keeps such a table as it is. So another plan that was made for the same
//! state of that table needs neither its own check nor a savepoint. A plan from before a change has
//! another [`TableMark`], and so no newer plan vouches for it.

use xxhash_rust::xxh3::xxh3_64_with_seed;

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
}

impl CheckedTables {
    /// Notes that a plan of this table is bound, and has passed its check.
    pub fn add(&mut self, mark: TableMark) {
        if self.marks.len() < MAX_TABLES && !self.marks.contains(&mark) {
            self.marks.push(mark);
        }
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
