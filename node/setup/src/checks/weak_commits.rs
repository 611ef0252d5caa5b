//! Names the users of a managed domain whose commits are exempt from its promise, because of a
//! setting of the server or of the cluster. `facts::traffic` names the users who opt out.

use quorumsql_config::{ConnectionSetup, HostgroupId, Protocol, RuntimeConfig};
use quorumsql_dataplane::weak_commits::{SYNCHRONOUS_COMMIT, is_weak};

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::checks::replication::Layout;
use crate::facts::answer::{Access, Setting};
use crate::facts::survey::Survey;
use crate::facts::tables::prefix;
use crate::facts::traffic::commits::{SQL_LOG_BIN, may_stop_binlog};

/// Checks the group `index` of `survey`, if it is managed or is to become managed.
pub(crate) fn check(
    config: &RuntimeConfig,
    survey: &Survey,
    index: usize,
    layout: &Layout,
    findings: &mut Findings,
) {
    let group = &survey.groups[index];
    if group.executor.is_none() {
        return;
    }
    let hostgroup = group.hostgroups[0];
    let side = config.side(group.protocol);
    let setup = side.hostgroups.of(HostgroupId(hostgroup)).setup.as_deref();
    if let Some(change) = setup.and_then(|setup| weak_init_connect(group.protocol, setup)) {
        let name = prefix(group.protocol);
        let message = format!(
            "the init_connect of hostgroup {hostgroup} {change}, so a failover can lose the \
             commits of all its users"
        );
        let mut finding = Finding::warning(Check::Promotion, message).action(format!(
            "Remove that from init_connect in {name}_hostgroup_attributes, or from \
             {name}-init_connect."
        ));
        finding.server.clients = group.users.iter().map(|user| user.name.clone()).collect();
        findings.add(finding.of(group.protocol));
    }
    let Some(writer) = layout.writer else {
        return;
    };
    for visit in survey.at(index, writer) {
        for (user, login) in group.users.iter().zip(&visit.users) {
            if let Some(Ok(access)) = login
                && let Some(finding) = weak_default(&user.name, access)
            {
                let finding = finding.of(group.protocol).at(&group.servers[writer]);
                findings.add(finding.client(&user.name));
            }
        }
    }
}

/// Describes how `init_connect` exempts commits; `None` if it does not.
fn weak_init_connect(protocol: Protocol, setup: &ConnectionSetup) -> Option<String> {
    match protocol {
        Protocol::Mysql => {
            may_stop_binlog(&setup.statements).then(|| format!("sets {SQL_LOG_BIN}"))
        }
        Protocol::Pgsql => {
            let mut parameters = setup.parameters.iter();
            let (name, level) = parameters.rfind(|(name, _)| name == SYNCHRONOUS_COMMIT)?;
            is_weak(level).then(|| format!("sets {name} to {level}"))
        }
    }
}

/// The finding for a user whose role or database has a weak `synchronous_commit`. The executor's
/// check gives the same text for the same setting, so that the two merge.
fn weak_default(user: &str, access: &Access) -> Option<Finding> {
    let Setting { setting, source } = access.synchronous_commit.as_ref()?;
    let (role, database) = match source.as_str() {
        _ if !is_weak(setting) => return None,
        "user" => (Some(user), None),
        "database" => (None, Some(&*access.database)),
        "database user" => (Some(user), Some(&*access.database)),
        "global" => (None, None),
        // The server's own setting is the executor's concern.
        _ => return None,
    };
    let lack = quorumsql_replication::weak_default(role, database, setting);
    Some(Finding::warning(Check::Promotion, lack.problem).action(lack.remedy.to_string()))
}
