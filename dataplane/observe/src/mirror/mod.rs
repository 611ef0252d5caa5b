//! What is recorded of a mirrored statement: its plan, a summary of both answers, and the report
//! that compares them. `dataplane/src/mirror` runs the copies.

mod answer;
mod report;

use std::rc::Rc;

use quorumsql_types::HostgroupId;

use crate::statement::KnownStatement;
pub use answer::{Answer, Tally};
pub use report::{MirrorKey, MirrorRow, Report, merge};

/// The copy of a statement.
#[derive(Debug)]
pub struct MirrorPlan {
    pub hostgroup: HostgroupId,
    /// Its text and the scan of that, if the rules behind `mirror_flagOUT` have rewritten it.
    pub rewritten: Option<(Vec<u8>, Rc<KnownStatement>)>,
    /// `timeout` of its rules.
    pub timeout: Option<u32>,
    pub may_write: bool,
    /// The copy may write and is unchanged, so the routing guard checks its server.
    pub repeats_write: bool,
    /// Its answer is compared with the original's.
    pub compares: bool,
    /// Why it does not run.
    pub skipped: Option<&'static str>,
}

impl MirrorPlan {
    /// The copy's text, given the original's.
    pub fn sql_or<'a>(&'a self, original: &'a [u8]) -> &'a [u8] {
        self.rewritten.as_ref().map_or(original, |(sql, _)| sql)
    }

    /// The same of its scan.
    pub fn facts_or<'a>(&'a self, original: &'a KnownStatement) -> &'a KnownStatement {
        self.rewritten.as_ref().map_or(original, |(_, facts)| facts)
    }
}

/// A statement that is running, and will be copied.
#[derive(Debug)]
pub struct Capture {
    pub plan: Rc<MirrorPlan>,
    pub facts: Rc<KnownStatement>,
    /// Of the original's answer.
    pub tally: Tally,
    /// The messages of the copy, where they are not at hand at the original's end.
    pub messages: Vec<u8>,
}

/// Why a queued copy has no answer.
pub enum Unanswered {
    Skipped(String),
    Failed(String),
}

impl From<String> for Unanswered {
    fn from(cause: String) -> Self {
        Self::Failed(cause)
    }
}
