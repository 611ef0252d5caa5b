//! The records of query mirroring: the plan for a statement's copy, summaries of both responses,
//! and the report that compares them. The crate `quorumsql-dataplane` runs the copies.

mod answer;
mod report;

use std::rc::Rc;

use quorumsql_types::HostgroupId;

use crate::statement::KnownStatement;

pub use answer::{Answer, SummaryBuilder};
pub use report::{MirrorKey, MirrorRow, Report, merge};

/// The plan for the mirrored copy of a statement.
#[derive(Clone, Debug)]
pub struct MirrorPlan {
    /// The hostgroup that the copy goes to.
    pub hostgroup: HostgroupId,
    /// The copy's text and scan, if the rules that start at `mirror_flagOUT` have rewritten it.
    pub rewritten: Option<(Vec<u8>, Rc<KnownStatement>)>,
    /// The `timeout` of the copy's rules, or else of the original's, in milliseconds.
    pub timeout: Option<u32>,
    /// The copy may change data.
    pub may_write: bool,
    /// The copy may write and has the original's text, so the routing guard checks its server to
    /// keep the write from running twice.
    pub repeats_write: bool,
    /// The copy's response is compared with the original's.
    pub compares: bool,
    /// The reason why the copy must not run, if any.
    pub skipped: Option<&'static str>,
}

impl MirrorPlan {
    /// The copy's text, given the original's.
    pub fn sql_or<'a>(&'a self, original: &'a [u8]) -> &'a [u8] {
        self.rewritten.as_ref().map_or(original, |(sql, _)| sql)
    }

    /// The copy's scan, given the original's.
    pub fn facts_or<'a>(&'a self, original: &'a KnownStatement) -> &'a KnownStatement {
        self.rewritten.as_ref().map_or(original, |(_, facts)| facts)
    }
}

/// The state of a running statement that will be mirrored once it is answered.
#[derive(Debug)]
pub struct Capture {
    /// The plan for the copy.
    pub plan: Rc<MirrorPlan>,
    /// The scan of the original.
    pub facts: Rc<KnownStatement>,
    /// The summary of the original's response so far.
    pub tally: SummaryBuilder,
    /// The encoded messages of the copy, if they cannot be built after the original has ended.
    pub messages: Vec<u8>,
}

/// The reason why a queued copy got no response.
pub enum CopyError {
    /// The copy was deliberately not sent.
    Skipped(String),
    /// The attempt to run the copy failed.
    Failed(String),
}

impl From<String> for CopyError {
    fn from(cause: String) -> Self {
        Self::Failed(cause)
    }
}
