//! What one server connection has prepared.

use quorumsql_config::intern::HashedMap;

/// Statements that a connection holds when a unit begins; if there are more, all are parsed anew when they are needed.
const LIMIT: usize = 200;
/// Statements that nobody uses any more are closed when there are so many of them.
const FEW: usize = 50;

/// The statements of a connection.
#[derive(Debug, Default)]
pub struct HeldStatements {
    /// The numbers of their names there, by [`super::PreparedStatement::key`].
    held: HashedMap<u64>,
    /// Numbers of those that nobody uses any more.
    replaced: Vec<u64>,
    /// Id of the unnamed statement; 0 = none that we know.
    pub unnamed: u64,
}

impl HeldStatements {
    /// The number of a statement that it holds.
    pub fn find(&self, key: u64) -> Option<u64> {
        self.held.get(&key).copied()
    }

    /// The keys of all that it holds.
    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.held.keys().copied()
    }

    /// It holds the statement by the name with this number.
    pub fn add(&mut self, key: u64, number: u64) {
        self.replaced.extend(self.held.insert(key, number));
    }

    /// The statement that was added by the key `own` means the same as that of the key `shared`, of which it is the latest.
    pub fn settle(&mut self, own: u64, shared: u64) {
        if own != shared
            && let Some(number) = self.held.remove(&own)
        {
            self.add(shared, number);
        }
    }

    /// The statement is not to be used again.
    pub fn retire(&mut self, key: u64) {
        self.replaced.extend(self.held.remove(&key));
    }

    /// Retires the copies that were parsed under other settings than the connection has. Without
    /// their plans they would mean something else.
    pub fn retire_private(&mut self) {
        let private = self.held.extract_if(|key, _| key.leading_zeros() == 0);
        self.replaced.extend(private.map(|(_, number)| number));
    }

    /// By which key it holds the statement with this number.
    pub fn key_of(&self, number: u64) -> Option<u64> {
        self.held
            .iter()
            .find(|(_, held)| **held == number)
            .map(|(key, _)| *key)
    }

    /// Everything is gone (DISCARD ALL, DEALLOCATE ALL).
    pub fn clear(&mut self) {
        self.held.clear();
        self.replaced.clear();
    }

    /// The numbers of the statements that are to be closed now.
    pub fn take_old(&mut self) -> Vec<u64> {
        if self.held.len() > LIMIT {
            self.replaced
                .extend(self.held.drain().map(|(_, number)| number));
        }
        if self.replaced.len() > FEW {
            std::mem::take(&mut self.replaced)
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
        for number in 0..=FEW as u64 {
            assert!(prepared.take_old().is_empty());
            prepared.add(7, number);
        }
        prepared.add(7, 1000);
        assert_eq!(
            (prepared.take_old().len(), prepared.find(7)),
            (FEW + 1, Some(1000))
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
            (prepared.find(1), prepared.replaced.as_slice()),
            (None, &[1, 2][..])
        );
    }
}
