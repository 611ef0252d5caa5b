//! Limits the servers and users that a survey covers, and says what is left out.

use quorumsql_documents::Row;
use quorumsql_failover::operator::Operator;

use crate::checks::findings::{Build as _, Check, Finding, Findings};
use crate::facts::account::Account;
use crate::facts::group::{Group, Kind};
use crate::facts::tables::Tables;

/// The most servers in one survey.
const MAX_SERVERS: usize = 128;
/// The most users of one group.
const MAX_USERS: usize = 50;

/// Gives `group` its first [`MAX_USERS`] users, and adds a warning if there are more.
pub(crate) fn add_users(group: &mut Group, tables: Tables<'_>, findings: &mut Findings) {
    let rows = group.user_rows(tables);
    let databases = group.databases(tables);
    let account = |row: &&Row| Account::of_user(tables, row).mapped(tables, &databases);
    group.users = rows.iter().take(MAX_USERS).map(account).collect();
    if rows.len() > MAX_USERS {
        let message = format!(
            "only {MAX_USERS} of the {} users of hostgroup {} were checked",
            rows.len(),
            group.hostgroups[0]
        );
        findings.add(Finding::warning(Check::Login, message).of(group.protocol));
    }
}

/// Drops the servers beyond [`MAX_SERVERS`], and adds a warning.
pub(crate) fn cap_servers(groups: &mut [Group], findings: &mut Findings) {
    let total: usize = groups.iter().map(|group| group.servers.len()).sum();
    if total > MAX_SERVERS {
        let message = format!("only {MAX_SERVERS} of {total} servers were checked");
        findings.add(Finding::warning(Check::Connection, message));
    }
    let mut left = MAX_SERVERS;
    for group in groups {
        if group.servers.len() > left {
            group.servers.truncate(left);
            // A truncated domain might seem to lack its writer.
            group.kind = Kind::Hostgroup;
        }
        left -= group.servers.len();
    }
}

/// Removes the following sides from `groups`, and reports those that have stopped following.
/// The following side of a cutover has its own primary and refuses clients on purpose;
/// `FAILOVER PREPARE … TO` checks that side.
pub(crate) async fn omit_following_sides(
    operator: &Operator,
    groups: &mut [Group],
    findings: &mut Findings,
) {
    let effective = operator.runtime.effective();
    for domain in effective.committed.domains.iter() {
        let is_own = |group: &&mut Group| {
            group.protocol == domain.id.protocol && group.hostgroups.contains(&domain.id.writer.0)
        };
        let Some(group) = groups.iter_mut().find(is_own) else {
            continue;
        };
        let side = operator.following_side(domain).await;
        group
            .servers
            .retain(|server| !side.servers.contains(&server.to_string()));
        if let Some(fault) = side.fault {
            findings.add(Finding::warning(Check::Replication, fault).of(group.protocol));
        }
    }
}
