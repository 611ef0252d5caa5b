//! Reports another failover manager, because two managers can lose writes.

use quorumsql_config::Protocol;

use crate::checks::findings::{Build as _, Check, Finding, Severity};
use crate::facts::managers::managers;
use crate::facts::survey::Survey;
use crate::facts::tables::Tables;

/// A finding for each server of the survey's group `index` on which any member has seen a manager.
pub(crate) fn signs(
    tables: Tables<'_>,
    survey: &Survey,
    index: usize,
    severity: Severity,
) -> Vec<Finding> {
    let group = &survey.groups[index];
    // The cluster may have inherited a former manager's account.
    let is_ours = |name: &str| {
        let mut accounts = group.users.iter().chain(&group.executor);
        let is_known = group.monitor.name == name || accounts.any(|account| account.name == name);
        group.protocol == Protocol::Mysql && (is_known || tables.user(name).is_some())
    };
    let sign = |session: &String| {
        let manager = managers(group.protocol)
            .find(|manager| manager.sessions.contains(&session.as_str()))?;
        let message = format!(
            "{} seems to manage the server (it has a session of \"{session}\"), and two failover \
             managers can lose writes",
            manager.name
        );
        Some(Finding::new(severity, Check::Promotion, message).action(manager.action))
    };
    let of_server = |server: usize| {
        let states = survey
            .at(index, server)
            .filter_map(|visit| visit.state.as_ref());
        let sessions = states.flat_map(|state| &state.traits.manager_sessions);
        let finding = sessions
            .filter(|session| !is_ours(session))
            .find_map(sign)?;
        Some(finding.of(group.protocol).at(&group.servers[server]))
    };
    (0..group.servers.len()).filter_map(of_server).collect()
}
