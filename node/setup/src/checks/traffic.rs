//! Reports what the members have found in their own traffic.

use quorumsql_config::Protocol;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::facts::survey::Survey;

/// Adds the members' symptoms to `findings`.
pub(crate) fn check(survey: &Survey, protocol: Protocol, findings: &mut Findings) {
    let are_replicas_faulty = findings.0.iter().any(|finding| {
        finding.server.protocol == Some(protocol)
            && matches!(finding.cause.check, Check::Replication | Check::Connection)
    });
    for member in &survey.members {
        let symptoms = member.answer.symptoms[protocol.index()].iter();
        for symptom in symptoms.filter(|symptom| !(symptom.is_of_replicas && are_replicas_faulty)) {
            let mut finding = Finding::warning(Check::Traffic, &symptom.message);
            finding.cause.detail = format!("on {}, {}", member.name, symptom.detail);
            finding.server.nodes.push(member.name.clone());
            findings.add(
                finding
                    .of(protocol)
                    .client(&symptom.client)
                    .action(&symptom.action),
            );
        }
    }
}
