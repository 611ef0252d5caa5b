//! The role check of Group Replication members. Columns are found by name, so the server's version
//! does not matter.

use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::probe::QueryRows;
use quorumsql_topology::status::{Columns as _, TextRow};
use quorumsql_topology::{GroupFacts, GroupMember, MemberState, ServerFacts};

use super::check::{CheckAnswer, Failure};
use super::querier::Querier;
use super::row::{first_row, required};

/// Returns a row for each member, and at least one row. Flags and roles are read in one statement,
/// because they change together.
const STATEMENT: &str = "SELECT @@global.server_uuid server_uuid, @@global.read_only | @@global.super_read_only read_only, \
    @@global.offline_mode offline_mode, @@global.group_replication_group_name group_name, \
    @@global.group_replication_single_primary_mode single_primary, m.*, s.* \
    FROM (SELECT 1) one LEFT JOIN performance_schema.replication_group_members m ON TRUE \
    LEFT JOIN performance_schema.replication_group_member_stats s ON s.MEMBER_ID = m.MEMBER_ID ORDER BY m.MEMBER_ID";
/// MySQL's limit for the size of a group.
const MAX_MEMBERS: usize = 9;

pub(super) async fn role(server: &mut Querier<'_>) -> Result<CheckAnswer, Failure> {
    match server.query(STATEMENT).await {
        Ok(answer) => {
            let facts = facts(&answer)?;
            server.machine = Some(facts.id.clone());
            Ok(CheckAnswer::Role(ServerFacts::Group(facts), None))
        }
        // A server without the plugin is certainly no member, and must lose its role.
        Err(error) if error.server_kind() == Some(ServerErrorKind::UnknownVariable) => {
            Ok(CheckAnswer::Role(
                ServerFacts::Group(GroupFacts::default()),
                Some(format!(
                    "the plugin group_replication is not loaded: {error}"
                )),
            ))
        }
        Err(error) => Err(Failure::needing("SELECT ON performance_schema.*", error)),
    }
}

fn facts(answer: &QueryRows) -> Result<GroupFacts, Failure> {
    let first = first_row(answer)?;
    let id = required(first, "server_uuid", TextRow::text)?;
    let read_only = required(first, "read_only", TextRow::flag)?;
    let own = answer.named().find(|row| row.text("MEMBER_ID") == Some(id));
    let view = |row: TextRow<'_>| {
        let (incarnation, counter) = row.text("VIEW_ID")?.split_once(':')?;
        incarnation.parse().ok().zip(counter.parse().ok())
    };
    let state = own.map_or(MemberState::Offline, state);
    Ok(GroupFacts {
        group_name: first.text("group_name").map(String::from),
        state,
        // MySQL 5.7 has no roles.
        primary: own
            .and_then(|row| row.text("MEMBER_ROLE"))
            .map_or(state == MemberState::Online && !read_only, |role| {
                role == "PRIMARY"
            }),
        single_primary: required(first, "single_primary", TextRow::flag)?,
        view: own.and_then(view),
        id: id.into(),
        members: answer
            .named()
            .filter_map(member)
            .take(MAX_MEMBERS)
            .collect(),
        read_only,
        offline_mode: required(first, "offline_mode", TextRow::flag)?,
        applier_queue: own
            .and_then(|row| row.number("COUNT_TRANSACTIONS_REMOTE_IN_APPLIER_QUEUE"))
            .unwrap_or(0),
    })
}

fn member(row: TextRow<'_>) -> Option<GroupMember> {
    Some(GroupMember {
        id: row.text("MEMBER_ID")?.into(),
        host: row.text("MEMBER_HOST").unwrap_or_default().into(),
        port: row.number("MEMBER_PORT").unwrap_or(0),
        state: state(row),
        primary: row.text("MEMBER_ROLE") == Some("PRIMARY"),
    })
}

fn state(row: TextRow<'_>) -> MemberState {
    match row.text("MEMBER_STATE") {
        Some("ONLINE") => MemberState::Online,
        Some("RECOVERING") => MemberState::Recovering,
        Some("UNREACHABLE") => MemberState::Unreachable,
        Some("ERROR") => MemberState::Error,
        _ => MemberState::Offline,
    }
}
