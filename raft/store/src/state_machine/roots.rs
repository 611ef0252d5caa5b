//! Remembers the running hashes at each recent index. A root is one hash over all tables. Each node
//! compares its roots with the leader's (`expect` in an entry) and with those that peers report.

use std::collections::VecDeque;

use super::hash::{HashKey, TableHash, TableHashes, root_of};

/// The number of indexes that are remembered.
const KEPT: usize = 4096;

/// The current hashes of all tables, and the root at each of the last [`KEPT`] indexes.
#[derive(Debug)]
pub(crate) struct Roots {
    tables: TableHashes,
    /// Oldest first, never empty.
    past: VecDeque<EarlierRoot>,
}

#[derive(Debug)]
struct EarlierRoot {
    index: u64,
    root: u128,
    /// The hashes that this entry replaced. The default stands for a table that had no hash.
    undo: Vec<(HashKey, TableHash)>,
}

impl Roots {
    /// Starts with a single known index, as after a restart or an installed snapshot.
    pub(crate) fn new(index: u64, tables: TableHashes) -> Self {
        let root = root_of(&tables);
        Self {
            tables,
            past: VecDeque::from([EarlierRoot {
                index,
                root,
                undo: Vec::new(),
            }]),
        }
    }

    /// The newest index and its root.
    pub(crate) fn newest(&self) -> (u64, u128) {
        self.past
            .back()
            .map_or((0, 0), |past| (past.index, past.root))
    }

    /// Hashes at the newest index.
    pub(crate) fn tables(&self) -> &TableHashes {
        &self.tables
    }

    /// The root at `index`; `None` = too old, or not applied yet.
    pub(crate) fn at(&self, index: u64) -> Option<u128> {
        let position = self
            .past
            .binary_search_by_key(&index, |past| past.index)
            .ok()?;
        self.past.get(position).map(|past| past.root)
    }

    /// The hashes of all tables at `index`; `None` as for [`Self::at`].
    pub(crate) fn tables_at(&self, index: u64) -> Option<TableHashes> {
        self.at(index)?;
        let mut tables = self.tables.clone();
        self.past
            .iter()
            .rev()
            .take_while(|past| past.index > index)
            .for_each(|past| undo(&mut tables, &past.undo));
        Some(tables)
    }

    /// Records an applied entry and the new hashes of the tables that it changed.
    pub(crate) fn push(&mut self, index: u64, changed: Vec<(HashKey, TableHash)>) {
        let (_, mut root) = self.newest();
        let mut replaced = Vec::with_capacity(changed.len());
        for (key, hash) in changed {
            let before = self.tables.get(&key).copied().unwrap_or_default();
            set(&mut self.tables, &key, hash);
            replaced.push((key, before));
        }
        if !replaced.is_empty() {
            root = root_of(&self.tables);
        }
        self.past.push_back(EarlierRoot {
            index,
            root,
            undo: replaced,
        });
        if self.past.len() > KEPT {
            self.past.pop_front();
        }
    }

    /// Forgets the entries after `index`, because their transaction was rolled back.
    pub(crate) fn rewind(&mut self, index: u64) {
        while self.past.len() > 1 && self.past.back().is_some_and(|past| past.index > index) {
            if let Some(past) = self.past.pop_back() {
                undo(&mut self.tables, &past.undo);
            }
        }
    }
}

fn undo(tables: &mut TableHashes, replaced: &[(HashKey, TableHash)]) {
    // Undo in reverse order, because one entry may have replaced a hash twice.
    replaced
        .iter()
        .rev()
        .for_each(|(key, before)| set(tables, key, *before));
}

fn set(tables: &mut TableHashes, key: &HashKey, hash: TableHash) {
    if hash == TableHash::default() {
        tables.remove(key);
    } else {
        tables.insert(key.clone(), hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Layer;
    use crate::state_machine::hash::key;

    fn part(table: &str, rows: i64) -> (HashKey, TableHash) {
        (
            key(Layer::Memory, "M", table),
            TableHash {
                rows,
                hash: rows.unsigned_abs().into(),
                autoincrement: 0,
            },
        )
    }

    #[test]
    fn earlier_indexes_are_remembered_rewound_and_forgotten() {
        let mut roots = Roots::new(7, TableHashes::from([part("a", 1)]));
        let empty = Roots::new(0, TableHashes::new()).newest().1;
        roots.push(8, vec![part("a", 5), part("a", 2), part("b", 1)]);
        roots.push(9, vec![]);
        roots.push(10, vec![part("a", 0), part("b", 0)]);
        assert_eq!(
            roots.newest(),
            (10, empty),
            "an emptied table and one that never had rows are equal"
        );
        assert_eq!(roots.at(9), roots.at(8));
        assert_ne!(roots.at(8), roots.at(7));
        assert_eq!((roots.at(6), roots.at(11)), (None, None));
        assert_eq!(roots.tables_at(7), Some(TableHashes::from([part("a", 1)])));
        assert_eq!(
            roots.tables_at(9),
            Some(TableHashes::from([part("a", 2), part("b", 1)]))
        );

        let at_eight = roots.at(8).unwrap();
        roots.rewind(8);
        assert_eq!(roots.newest(), (8, at_eight));
        assert_eq!(
            roots.tables(),
            &TableHashes::from([part("a", 2), part("b", 1)])
        );
        roots.rewind(0);
        assert_eq!(roots.newest().0, 7, "what was loaded stays");

        for index in 8..8 + KEPT as u64 {
            roots.push(index, vec![part("a", index.cast_signed())]);
        }
        assert_eq!(roots.at(7), None);
        assert_eq!(roots.tables_at(8), Some(TableHashes::from([part("a", 8)])));
    }
}
