//! Makes a node diverge on purpose, for tests; in debug builds only.
//!
//! A process with `QUORUMSQL_TEST_OMIT=mysql_servers` skips all row changes of that table.

use quorumsql_proto::log as pb;

/// The table whose changes are skipped, if any.
#[derive(Debug, Default)]
pub(super) struct Omission {
    #[cfg(debug_assertions)]
    table: parking_lot::Mutex<Option<String>>,
}

#[cfg(debug_assertions)]
impl Omission {
    pub(super) fn from_environment() -> Self {
        Self {
            table: parking_lot::Mutex::new(std::env::var("QUORUMSQL_TEST_OMIT").ok()),
        }
    }

    /// Skips the changes of `table` in all further entries.
    pub(super) fn set(&self, table: &str) {
        *self.table.lock() = Some(table.to_owned());
    }

    /// Removes the skipped table's changes from the entry.
    pub(super) fn filter(&self, mut entry: pb::LogEntry) -> pb::LogEntry {
        if let (Some(table), Some(pb::log_entry::Op::Change(change))) =
            (&*self.table.lock(), &mut entry.op)
        {
            change.tables.retain(|changed| changed.table != *table);
        }
        entry
    }
}

#[cfg(not(debug_assertions))]
impl Omission {
    pub(super) fn from_environment() -> Self {
        Self::default()
    }

    pub(super) fn filter(&self, entry: pb::LogEntry) -> pb::LogEntry {
        entry
    }
}
