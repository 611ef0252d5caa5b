//! The checks that both commands begin with, because the others need their [`Layout`].

use quorumsql_proto::admin::Topology;

use crate::checks::findings::{Build as _, Check, Finding, Findings, Severity};
use crate::checks::logins;
use crate::checks::replication::{self, Layout};
use crate::facts::survey::Survey;

/// Judges the replication and the logins of each group, and adds the results to `findings`.
/// A member that did not answer is a finding of severity `silence`.
pub(crate) fn judge(
    survey: &Survey,
    silence: Severity,
    findings: &mut Findings,
) -> Vec<(Layout, Topology)> {
    for (name, why) in &survey.silent {
        let message = format!("nothing was checked from node {name}: {why}");
        findings.add(
            Finding::new(silence, Check::Node, message)
                .action("See quorumsql ctl status, and run quorumsql ctl doctor when it is back."),
        );
    }
    let judge_group = |(index, group)| {
        let layout = replication::judge(group, &survey.states(index), findings);
        logins::judge(group, &layout, &survey.visits(index), findings);
        let topology = layout.message(group, |server| survey.has_tls(index, server) == Some(true));
        (layout, topology)
    };
    survey.groups.iter().enumerate().map(judge_group).collect()
}
