//! A bounded statistics table, for keys that clients can choose freely.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::SystemTime;

use super::budget::Budget;

/// The maximum number of rows of one table, over all workers.
const MAX_ROWS: usize = 10_000;
/// Texts in a row are truncated to this many bytes.
const MAX_TEXT: usize = 2048;

/// One worker's rows. A full table evicts the least recently used tenth.
#[derive(Debug)]
pub struct RecentRows<K, V> {
    /// Each row has the value of `uses` at its last use.
    rows: HashMap<K, (u64, V)>,
    uses: u64,
    budget: Budget,
}

impl<K: Clone + Eq + Hash, V: Clone> RecentRows<K, V> {
    /// Creates one worker's table. The workers share the node's row limit through `budget`.
    pub fn new(budget: Budget) -> Self {
        Self {
            rows: HashMap::new(),
            uses: 0,
            budget,
        }
    }

    /// Returns the row for `key`, and creates it with `make` if needed.
    pub fn row(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        if !self.rows.contains_key(&key) {
            let count = self.rows.len();
            if count > 0 && !self.budget.allows(count + 1, MAX_ROWS) {
                let mut uses: Vec<_> = self.rows.values().map(|(used, _)| *used).collect();
                let last = *uses.select_nth_unstable(count / 10).1;
                self.rows.retain(|_, (used, _)| *used > last);
            }
            self.budget.set_used(self.rows.len() + 1);
        }
        self.uses += 1;
        let (used, row) = self.rows.entry(key).or_insert_with(|| (0, make()));
        *used = self.uses;
        row
    }

    /// Returns all rows. With `take`, also empties the table.
    pub fn list(&mut self, take: bool) -> Vec<(K, V)> {
        let copy = |(key, (_, row)): (&K, &(u64, V))| (key.clone(), row.clone());
        let rows = self.rows.iter().map(copy).collect();
        if take {
            self.rows = HashMap::new();
            self.budget.set_used(0);
        }
        rows
    }
}

/// Truncates a text from a client or a server for storage in a row.
pub fn excerpt(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(MAX_TEXT)]).into_owned()
}

/// The current time in seconds since the Unix epoch.
pub fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |time| time.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_bounded_and_keeps_what_is_used() {
        let budget = Budget::new(100);
        budget.of(1).set_used(MAX_ROWS);
        let mut table = RecentRows::new(budget);
        for key in 1..1000 {
            *table.row(0, || 0) += 1;
            table.row(key, || 0);
        }
        let rows = table.list(true);
        assert!(rows.len() <= 100 && rows.contains(&(0, 999)) && rows.contains(&(999, 0)));
        assert_eq!(table.list(false), []);
    }
}
