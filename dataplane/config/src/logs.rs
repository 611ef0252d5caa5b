//! The variables of the logs, parsed.

use std::path::{Component, Path};
use std::sync::Arc;
use std::time::Duration;

/// Longest name of a log, so that it fits a file system with its number.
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
    /// All, in the order of their numbers.
    pub const ALL: [Self; 3] = [Self::Events, Self::Audit, Self::Slow];

    /// The word with which its variables begin.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Events => "eventslog",
            Self::Audit => "auditlog",
            Self::Slow => "slowlog",
        }
    }
}

/// How records are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// ProxySQL's format 1.
    Binary,
    /// One JSON object a line.
    Json,
}

/// The files of one log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileSettings {
    /// What [`file_name`] makes of `*_filename`.
    pub name: String,
    /// A file holds one format only.
    pub format: Format,
    /// `*_filesize`: beyond it, the next file begins.
    pub max_bytes: u64,
    /// `*_flush_size`: bytes that a worker collects.
    pub flush_bytes: usize,
    /// `*_flush_timeout`: for how long it collects them.
    pub flush_after: Duration,
}

/// What one protocol logs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogSettings {
    /// By [`LogKind`]; `None` = that log has no file.
    pub files: [Option<Arc<FileSettings>>; 3],
    /// `eventslog_default_log`.
    pub default_log: bool,
    /// `eventslog_rate_limit`: one of so many events is logged; 0 counts as 1.
    pub one_in: u64,
    /// `eventslog_stmt_parameters`.
    pub parameters: bool,
    /// `eventslog_extended`: JSON events say where the time went.
    pub extended: bool,
    /// `eventslog_buffer_history_size`.
    pub ring_events: usize,
    /// `eventslog_buffer_max_query_length`.
    pub ring_text_bytes: usize,
    /// `slowlog_rate`: most records a second.
    pub slow_rate: u32,
    /// `slowlog_literals`: the slow log has texts in place of digest texts.
    pub slow_literals: bool,
    /// `stats_time_backend_query`: statements are followed for their time on servers.
    pub times_servers: bool,
    /// `verbose_query_error`: the node's own log tells of statements that fail.
    pub errors: bool,
    /// `log_mysql_warnings_enabled`: and of those that have warnings.
    pub warnings: bool,
}

impl LogSettings {
    /// `None` = that log has no file.
    #[must_use]
    pub fn file(&self, kind: LogKind) -> Option<&Arc<FileSettings>> {
        self.files[kind as usize].as_ref()
    }

    /// Whether events go anywhere.
    pub fn keeps_events(&self) -> bool {
        self.file(LogKind::Events).is_some() || self.ring_events > 0
    }

    /// Whether a statement is an event, by the column `log` of its rules.
    pub fn selects(&self, rule: Option<bool>) -> bool {
        self.keeps_events() && rule.unwrap_or(self.default_log)
    }

    /// Whether any log needs to follow statements.
    pub fn traces(&self) -> bool {
        self.keeps_events() || self.judges_outcome() || self.times_servers
    }

    /// Whether a statement may be logged for how it ends, whatever its rules say.
    pub fn judges_outcome(&self) -> bool {
        self.file(LogKind::Slow).is_some() || self.errors || self.warnings
    }
}

/// The name of a log's files, by the value of its `*_filename`. Folders are left out: an admin
/// account sets the variable for all nodes, and must not choose where on their machines they write.
///
/// # Errors
/// Why the value names no file.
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
