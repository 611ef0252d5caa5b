//! Decides whether the rules and variables let a read share a connection with other reads.

use quorumsql_config::{Pipelining, Variables};
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_wire::sql::StatementFacts;

use super::Run;
use super::attempts::{Failure, retries};

/// Why the configuration keeps a read out of pipelines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum PipelineObstacle {
    /// The rule's attribute.
    #[error("pipeline_reads=0 of a rule")]
    Rule,
    /// The rule overrules the catalog, or pins the session.
    #[error("multiplex of a rule")]
    Multiplex,
    /// Both expect one execution.
    #[error("it is mirrored or cached")]
    MirrorOrCache,
    /// A pipelined read may have to run again.
    #[error("it may not be retried")]
    NoRetries,
    /// A throttled session reads its answers at its own pace.
    #[error("throttle_max_bytes_per_second_to_client is set")]
    Throttle,
}

impl Run {
    /// When the statement may share a connection, if it is a plain read.
    #[inline]
    pub(crate) fn pipelining(&self, variables: &Variables) -> Result<Pipelining, PipelineObstacle> {
        let of_rules = (self.actions.as_ref()).and_then(|actions| actions.pipeline_reads);
        if of_rules == Some(false) {
            Err(PipelineObstacle::Rule)
        } else if self.multiplex.is_some() {
            Err(PipelineObstacle::Multiplex)
        } else if self.mirror.is_some() || self.cache.is_some() {
            Err(PipelineObstacle::MirrorOrCache)
        } else if retries(self.actions.as_deref(), variables, Failure::Lost) == 0 {
            Err(PipelineObstacle::NoRetries)
        } else if variables.bytes_per_second > 0 {
            Err(PipelineObstacle::Throttle)
        } else {
            Ok(variables.pipelining)
        }
    }

    /// The statement as a candidate for a pipeline, unless its text or the configuration rules that out.
    #[inline]
    pub fn plain_read(&self, facts: &StatementFacts, variables: &Variables) -> Option<PlainRead> {
        PlainRead::planned(facts, self.pipelining(variables).ok()?)
    }
}
