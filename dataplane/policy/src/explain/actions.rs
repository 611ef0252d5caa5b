//! The steps of EXPLAIN RULES for hints, rewriting, delays and retries.

use quorumsql_config::Variables;
use quorumsql_config::rules::RuleOutcome;

use super::ExplainStep;
use crate::pipeline::Run;
use crate::pipeline::attempts::{self, Failure};
use crate::pipeline::hints::HintResult;

pub(super) fn hints(result: &HintResult<'_>) -> impl Iterator<Item = ExplainStep> {
    let hostgroup = result.hostgroup.map(|hint| {
        hint.map(|id| {
            (
                "the first comment names a hostgroup",
                format!("hostgroup {id}"),
            )
        })
    });
    let others = result
        .others
        .map(|hint| hint.map(|asked| ("the first comment sets columns", columns(asked))));
    let steps = hostgroup.into_iter().chain(others).map(|hint| match hint {
        Ok((detail, effect)) => ExplainStep::new("hint", "applied", detail, effect),
        Err(reason) => ExplainStep::new("hint", "skipped", reason, ""),
    });
    let ignored = (!result.ignored.is_empty()).then(|| {
        let detail = format!("unknown name or value: {}", result.ignored.join(", "));
        ExplainStep::new("hint", "skipped", detail, "")
    });
    steps.chain(ignored)
}

fn columns(asked: &RuleOutcome) -> String {
    let parts = [
        asked.timeout.map(|timeout| format!("timeout={timeout}")),
        asked
            .read_consistency
            .map(|level| format!("read_consistency={}", level.as_str())),
        asked.actions.as_ref().map(ToString::to_string),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

pub(super) fn rewritten(sql: &[u8]) -> ExplainStep {
    let sql = String::from_utf8_lossy(sql);
    ExplainStep::new("rewrite", "applied", "replace_pattern of the rules", sql)
}

/// The steps for a statement's delay and retries, if they differ from the defaults.
pub(super) fn attempts(run: &Run, variables: &Variables) -> impl Iterator<Item = ExplainStep> {
    let actions = run.actions.as_deref();
    let delay = attempts::delay(actions, variables);
    let retries = attempts::retries(actions, variables, Failure::Lost);
    let steps = [
        (delay > 0).then(|| {
            let effect = format!("the statement waits {delay} ms");
            ExplainStep::new("delay", "applied", "delay or default_query_delay", effect)
        }),
        (retries != Variables::default().query_retries).then(|| {
            let effect = format!("a plain read runs again at most {retries} times; a write never");
            ExplainStep::new("retries", "applied", "if the connection is lost", effect)
        }),
    ];
    steps.into_iter().flatten()
}
