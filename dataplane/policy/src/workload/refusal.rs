//! The errors with which admission control refuses a statement.

use std::fmt;
use std::time::Duration;

use quorumsql_config::workload::Class;
use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_types::HostgroupId;

/// The kind of refusal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// A limit was reached that does not queue, or whose queue is full.
    Rejected,
    /// A breaker shed the statement.
    Shed,
    /// The statement reached its queue timeout.
    TimedOut,
    /// The statement is a vector search, and its tenant has `vector_enabled` 0.
    Forbidden,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Cause {
    pub(super) verdict: Verdict,
    pub(super) text: String,
    pub(super) retry_after: Duration,
}

/// The error for a statement that admission control refused. No server has seen the statement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    pub(super) class: Class,
    pub(super) hostgroup: HostgroupId,
    pub(super) cause: Cause,
}

impl Refusal {
    /// The error for the client. On PostgreSQL it avoids SQLSTATE class 53, which client pools treat
    /// as a broken connection.
    pub fn error(&self) -> ErrorMessage {
        let error = if self.is_final() {
            NodeError::Forbidden
        } else {
            NodeError::WorkloadLimited
        };
        error.with(self.to_string())
    }

    /// Whether a retry would be refused as well.
    pub fn is_final(&self) -> bool {
        self.cause.verdict == Verdict::Forbidden
    }
}

/// Client programs parse the beginning and the end of this text, so keep both stable.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_final() {
            return f.write_str(&self.cause.text);
        }
        write!(
            f,
            "Workload class '{}' is limited on hostgroup {}: {}; retry after {}ms",
            self.class,
            self.hostgroup.0,
            self.cause.text,
            self.cause.retry_after.as_micros().div_ceil(1000)
        )
    }
}
