//! The statements prepared on one server connection.

use std::collections::HashSet;

use quorumsql_config::intern::HashedMap;

use crate::backend::pgsql::reuse::Plans;

/// The most statements that a connection holds when a client's unit begins. Beyond that, all are
/// closed and parsed again on demand.
const LIMIT: usize = 200;
/// Retired statements are closed together once there are more than this many.
const CLOSE_BATCH: usize = 50;

/// The statements prepared on a connection. Each is known by the number in its server-side name.
#[derive(Debug, Default)]
pub struct HeldStatements {
    /// The numbers by [`super::PreparedStatement::key`].
    held: HashedMap<u64>,
    /// The numbers of retired statements that are not closed yet.
    pub(in crate::backend::pgsql) retired: Vec<u64>,
    /// The statements of frequent reads.
    pub(in crate::backend::pgsql) plans: Plans,
    /// The id of the unnamed statement; 0 if none is known.
    pub unnamed: u64,
}

impl HeldStatements {
    /// The number of the statement with `key`, if the connection holds it.
    pub fn find(&self, key: u64) -> Option<u64> {
        self.held.get(&key).copied()
    }

    /// The keys of all held statements.
    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.held.keys().copied()
    }

    /// Records a prepared statement, and retires an earlier one with the same key.
    pub fn add(&mut self, key: u64, number: u64) {
        self.retired.extend(self.held.insert(key, number));
    }

    /// Moves the statement with the key `own` to the key `shared`, after the two proved equal. An
    /// earlier statement with `shared` is retired.
    pub fn settle(&mut self, own: u64, shared: u64) {
        if own != shared
            && let Some(number) = self.held.remove(&own)
        {
            self.add(shared, number);
        }
    }

    /// Stops using a statement; [`Self::take_old`] returns it later for closing.
    pub fn retire(&mut self, key: u64) {
        self.retired.extend(self.held.remove(&key));
    }

    /// Retires the private copies, which were parsed under other settings than the connection has.
    /// Once their plans are discarded, the server would read them differently.
    pub fn retire_private(&mut self) {
        let private = self.held.extract_if(|key, _| key.leading_zeros() == 0);
        self.retired.extend(private.map(|(_, number)| number));
    }

    /// Retires all statements if the server has fewer than are held: dynamic SQL has deallocated
    /// some.
    pub fn verify_count(&mut self, on_server: usize) {
        // The statement with the key 0 was parsed for one use, which may be its DEALLOCATE.
        if on_server < self.keys().filter(|key| *key != 0).count() + self.plans.count() {
            self.retired
                .extend(self.held.drain().map(|(_, number)| number));
            self.plans.end_all();
        }
    }

    /// The key of the statement with `number`.
    pub fn key_of(&self, number: u64) -> Option<u64> {
        self.held
            .iter()
            .find(|(_, held)| **held == number)
            .map(|(key, _)| *key)
    }

    /// Notes the microseconds of a statement that has ended, which may have run with a kept plan.
    #[inline]
    pub fn note_time(&mut self, time: u64) {
        self.plans.note_time(time);
    }

    /// Forgets all statements, after DISCARD ALL or DEALLOCATE ALL.
    pub fn clear(&mut self) {
        self.held.clear();
        self.retired.clear();
        self.plans = Plans::default();
    }

    /// Removes and returns the numbers of all statements except those with the `kept` keys.
    pub fn take_others(&mut self, kept: &HashSet<u64>) -> Vec<u64> {
        self.retire_others(kept);
        std::mem::take(&mut self.retired)
    }

    /// Like [`Self::take_others`], but the statements will be closed again later.
    pub fn retire_others(&mut self, kept: &HashSet<u64>) -> &[u64] {
        let others = self.held.extract_if(|key, _| !kept.contains(key));
        self.retired.extend(others.map(|(_, number)| number));
        self.retired.extend(self.plans.take_all());
        &self.retired
    }

    /// Removes and returns the numbers of the statements to close now.
    #[inline]
    pub fn take_old(&mut self) -> Vec<u64> {
        if self.held.len() > LIMIT {
            self.retired
                .extend(self.held.drain().map(|(_, number)| number));
        }
        if self.retired.len() > CLOSE_BATCH {
            std::mem::take(&mut self.retired)
        } else {
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn their_number_is_bounded() {
        let mut prepared = HeldStatements::default();
        for key in 0..LIMIT as u64 {
            prepared.add(key, key + 1000);
            assert!(prepared.take_old().is_empty());
        }
        assert_eq!(prepared.find(1), Some(1001));
        prepared.add(LIMIT as u64, 1);
        assert_eq!(
            (prepared.take_old().len(), prepared.find(1)),
            (LIMIT + 1, None)
        );
        for number in 0..=CLOSE_BATCH as u64 {
            assert!(prepared.take_old().is_empty());
            prepared.add(7, number);
        }
        prepared.add(7, 1000);
        assert_eq!(
            (prepared.take_old().len(), prepared.find(7)),
            (CLOSE_BATCH + 1, Some(1000))
        );
    }

    #[test]
    fn the_latest_of_equal_statements_is_used() {
        let mut prepared = HeldStatements::default();
        prepared.add(1, 1);
        prepared.add(2, 2);
        prepared.settle(2, 1);
        assert_eq!(
            (
                prepared.find(1),
                prepared.find(2),
                prepared.key_of(2),
                prepared.key_of(1)
            ),
            (Some(2), None, Some(1), None)
        );
        prepared.retire(1);
        assert_eq!(
            (prepared.find(1), prepared.retired.as_slice()),
            (None, &[1, 2][..])
        );
    }
}
