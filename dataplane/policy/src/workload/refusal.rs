//! Why admission refuses a statement, in the client's words.

use std::fmt;
use std::time::Duration;

use quorumsql_config::workload::Class;
use quorumsql_types::HostgroupId;

/// Who or what has refused a statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// A limit that does not queue, or whose queue is full.
    Rejected,
    /// A breaker.
    Shed,
    /// The deadline of a queue.
    TimedOut,
    /// `vector_enabled` of its tenant.
    Forbidden,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Cause {
    pub(super) verdict: Verdict,
    pub(super) text: String,
    pub(super) retry_after: Duration,
}

/// A statement that admission has refused. No server has seen it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    pub(super) class: Class,
    pub(super) hostgroup: HostgroupId,
    pub(super) cause: Cause,
}

impl Refusal {
    /// Whether another attempt would be refused, too.
    pub fn is_final(&self) -> bool {
        self.cause.verdict == Verdict::Forbidden
    }
}

/// Programs read the beginning and the end of this text.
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
