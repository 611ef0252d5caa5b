//! Errors that stop this node's consensus. A refused entry is not such an error: it has an
//! `ApplyResult`.

use std::io;

use crate::tables::newest_level;

/// Why the state machine cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// SQLite failed.
    #[error("state.db: {0}")]
    Sqlite(#[from] rusqlite::Error),
    /// A file operation on a snapshot failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation.
        what: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// An entry needs a newer build; the process must stop (exit 78).
    #[error("entry {index} needs feature level {needed}, this build knows {known}")]
    FeatureLevel {
        /// The entry's index.
        index: u64,
        /// The feature level that the entry needs.
        needed: u32,
        /// The feature level of this build.
        known: u32,
    },
    /// An entry is malformed or names something that does not exist; the process must stop (exit
    /// 78).
    #[error("entry {index} is damaged: {reason}")]
    Damaged {
        /// The entry's index.
        index: u64,
        /// The defect.
        reason: String,
    },
    /// This node's rows differ from those on which the leader computed the entry. The voters decide
    /// which node is wrong.
    #[error("entry {index} does not fit this node's rows: {reason}")]
    Diverged {
        /// The entry's index.
        index: u64,
        /// The index at which the tables are known or assumed to differ.
        at: u64,
        /// The difference.
        reason: String,
    },
    /// The rows in `state.db` do not match their stored hashes: another program or a disk fault has
    /// changed them.
    #[error(
        "state.db at index {index}: the rows do not have the hashes stored with them: {differences}"
    )]
    Altered {
        /// Applied index of the file.
        index: u64,
        /// The tables that differ, with both hashes.
        differences: String,
    },
    /// `state.db` or a snapshot has a feature level that this build does not know; the process must
    /// stop (exit 78).
    #[error(
        "the configuration has feature level {found}, this build knows {}: run the build with which the upgrade was finalized, or a newer one; \
         an older build cannot read it any more",
        newest_level()
    )]
    NewerState {
        /// The file's feature level.
        found: u32,
    },
    /// A snapshot or `state.db` is inconsistent or cannot be used.
    #[error("{0}")]
    Refused(String),
    /// An earlier error has stopped the state machine.
    #[error("state machine stopped after an earlier error")]
    Stopped,
}

impl StorageError {
    pub(crate) fn io(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { what, source }
    }

    /// Whether SQLite could not read or write the file, or found it damaged. A full disk does not
    /// count, because SQLite reports the same error when an AUTOINCREMENT key is exhausted.
    pub fn is_broken_file(&self) -> bool {
        use rusqlite::ErrorCode::{CannotOpen, DatabaseCorrupt, NotADatabase, SystemIoFailure};
        let Self::Sqlite(error) = self else {
            return false;
        };
        matches!(
            error.sqlite_error_code(),
            Some(SystemIoFailure | DatabaseCorrupt | NotADatabase | CannotOpen)
        )
    }

    /// Whether the build of a snapshot has failed only at its own file, which casts no doubt on
    /// `state.db`.
    pub fn is_failed_copy(&self) -> bool {
        match self {
            Self::Io { .. } => true,
            Self::Sqlite(error) => error.sqlite_error_code() == Some(rusqlite::ErrorCode::DiskFull),
            _ => false,
        }
    }

    /// Whether SQLite was interrupted at a deadline.
    pub fn is_interrupt(&self) -> bool {
        matches!(self, Self::Sqlite(error) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::OperationInterrupted))
    }

    /// The error for an entry of a newer build. An entry that does not decode is assumed to be one.
    pub(crate) fn newer(index: u64, needed: u32) -> Self {
        Self::FeatureLevel {
            index,
            needed,
            known: newest_level(),
        }
    }

    /// Whether the process must exit with 78 because this build cannot read the log.
    pub fn is_undecodable(&self) -> bool {
        matches!(
            self,
            Self::FeatureLevel { .. } | Self::Damaged { .. } | Self::NewerState { .. }
        )
    }
}
