//! The mirror step of EXPLAIN RULES.

use quorumsql_observe::mirror::MirrorPlan;

use super::ExplainStep;

pub(super) fn step(plan: &MirrorPlan) -> ExplainStep {
    let copy = format!("a copy for hostgroup {}", plan.hostgroup.0);
    if let Some(reason) = plan.skipped {
        return ExplainStep::new("mirror", "skipped", format!("{copy}: {reason}"), "");
    }
    let detail = match &plan.rewritten {
        Some((sql, _)) => format!("{copy}: {}", String::from_utf8_lossy(sql)),
        None if plan.repeats_write => {
            format!("{copy}, unless its server is the original's or a replica")
        }
        None => copy,
    };
    let effect = if plan.compares {
        "its answer is compared with the original's"
    } else {
        "its answer is discarded"
    };
    ExplainStep::new("mirror", "applied", detail, effect)
}
