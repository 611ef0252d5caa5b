//! The parsed variables of the query event log, the audit log and the slow log.

use std::path::{Component, Path};
use std::sync::Arc;
use std::time::Duration;

/// The longest file name of a log, in bytes. Leaves room for the sequence number within the file
/// system's limit.
const MAX_NAME: usize = 200;

/// One of the three logs of a protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogKind {
    /// The query event log.
    Events,
    /// The client audit log.
    Audit,
    /// The slow log.
    Slow,
}

impl LogKind {
    /// All kinds, in the order of their discriminants.
    pub const ALL: [Self; 3] = [Self::Events, Self::Audit, Self::Slow];

    /// The prefix of the log's variables.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Events => "eventslog",
            Self::Audit => "auditlog",
            Self::Slow => "slowlog",
        }
    }
}

/// The record format of a log file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// ProxySQL's binary format (`eventslog_format` 1).
    Binary,
    /// One JSON object per line.
    Json,
}

/// The file name, rotation and buffering of one log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileSettings {
    /// `*_filename` without directories; see [`file_name`].
    pub name: String,
    /// The record format. A change of format starts a new file.
    pub format: Format,
    /// `*_filesize`: the size at which the log rotates to a new file.
    pub max_bytes: u64,
    /// `*_flush_size`: the bytes that a worker buffers before it hands them to the writer thread.
    pub flush_bytes: usize,
    /// `*_flush_timeout`: the longest time that a worker buffers a record.
    pub flush_after: Duration,
}

/// The log settings of one protocol.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogSettings {
    /// Indexed by [`LogKind`]; `None` if that log has no file.
    pub files: [Option<Arc<FileSettings>>; 3],
    /// `eventslog_default_log`.
    pub default_log: bool,
    /// `eventslog_rate_limit`: one in this many events is logged; 0 counts as 1.
    pub one_in: u64,
    /// `eventslog_stmt_parameters`.
    pub parameters: bool,
    /// `eventslog_extended`: JSON events include the breakdown of their duration.
    pub extended: bool,
    /// `eventslog_buffer_history_size`.
    pub ring_events: usize,
    /// `eventslog_buffer_max_query_length`.
    pub ring_text_bytes: usize,
    /// `slowlog_rate`: the maximum number of records per second.
    pub slow_rate: u32,
    /// `slowlog_literals`: the slow log shows full statement texts instead of digest texts.
    pub slow_literals: bool,
    /// `stats_time_backend_query`: measure the time that statements spend on servers.
    pub times_servers: bool,
    /// `verbose_query_error`: report failed statements in the node's own log.
    pub errors: bool,
    /// `log_mysql_warnings_enabled`: report statements with warnings in the node's own log.
    pub warnings: bool,
}

impl LogSettings {
    /// The file settings of a log; `None` if the log has no file.
    #[must_use]
    pub fn file(&self, kind: LogKind) -> Option<&Arc<FileSettings>> {
        self.files[kind as usize].as_ref()
    }

    /// Whether query events are recorded, in a file or in the in-memory buffer.
    pub fn keeps_events(&self) -> bool {
        self.file(LogKind::Events).is_some() || self.ring_events > 0
    }

    /// Whether a statement goes to the event log. `rule` is the `log` column of its query rules.
    pub fn selects(&self, rule: Option<bool>) -> bool {
        self.keeps_events() && rule.unwrap_or(self.default_log)
    }

    /// Whether any setting requires sessions to trace their statements.
    pub fn traces(&self) -> bool {
        self.keeps_events() || self.judges_outcome() || self.times_servers
    }

    /// Whether a statement may be logged for being slow, failing or having warnings, regardless of
    /// its rules.
    pub fn judges_outcome(&self) -> bool {
        self.file(LogKind::Slow).is_some() || self.errors || self.warnings
    }
}

/// Extracts a log's file name from the value of its `*_filename`. Directories are dropped: an admin
/// account sets the variable for all nodes, and must not choose where on their machines they write.
///
/// # Errors
/// The value contains `..`, names a directory, is too long or has control characters.
pub fn file_name(value: &str) -> Result<&str, &'static str> {
    let name = value.rsplit('/').next().unwrap_or(value);
    let mut parts = Path::new(value).components();
    if parts.any(|part| part == Component::ParentDir) {
        Err("must not contain '..': logs are written to [node] logs_dir only")
    } else if matches!(name, "" | ".") {
        Err("must name a file, not a directory")
    } else if name.len() > MAX_NAME || name.contains(char::is_control) {
        Err("must be a file name of at most 200 bytes, without control characters")
    } else {
        Ok(name)
    }
}
