//! Decides which tables and actions a user's statement may use on the proposer's connection.

use quorumsql_store::tables::Schema;
use rusqlite::hooks::{AuthAction, AuthContext};

use super::capture::CAPTURE;

/// The authorizer's decision. A denial has the message for the client.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Access {
    Allowed,
    Denied(String),
}

pub(super) fn check(context: &AuthContext<'_>) -> Access {
    match context.action {
        AuthAction::Select | AuthAction::Recursive => Access::Allowed,
        AuthAction::Function { function_name }
            if function_name.eq_ignore_ascii_case("load_extension") =>
        {
            Access::Denied("extensions cannot be loaded".into())
        }
        AuthAction::Function { .. } => Access::Allowed,
        AuthAction::Update {
            table_name,
            column_name: "weight" | "comment",
        } if lists_members(table_name) => Access::Allowed,
        AuthAction::Insert { table_name }
        | AuthAction::Delete { table_name }
        | AuthAction::Update { table_name, .. } => write(table_name, context.accessor),
        // No column is read: rows are only counted, and the name may belong to a WITH clause.
        AuthAction::Read {
            column_name: "", ..
        } => Access::Allowed,
        AuthAction::Read { table_name, .. } => read(table_name, context.accessor),
        AuthAction::Pragma { pragma_name, .. } => {
            Access::Denied(format!("PRAGMA {pragma_name} is not available here"))
        }
        AuthAction::Attach { .. } | AuthAction::Detach { .. } => {
            Access::Denied("ATTACH and DETACH are not available here".into())
        }
        AuthAction::Transaction { .. } | AuthAction::Savepoint { .. } => {
            Access::Denied("transaction control does not belong into a change".into())
        }
        _ => Access::Denied(
            "tables of the configuration cannot be created, changed or dropped".into(),
        ),
    }
}

/// Allows writes to the MEMORY and DISK layers. Only the capture triggers may write the capture table.
fn write(name: &str, accessor: Option<&str>) -> Access {
    if lists_members(name) {
        let why = "proxysql_servers has one row for each member, and only weight and comment can be updated: \
                   use `quorumsql join` and `quorumsql ctl remove` to change the members";
        return Access::Denied(why.into());
    }
    if writable(name)
        || (name == CAPTURE && accessor.is_some_and(|accessor| accessor.starts_with("qs_")))
    {
        return Access::Allowed;
    }
    if is_mirror(name) {
        return Access::Denied(mirror_is_read_only(name));
    }
    if quorumsql_store::failover::TABLES.contains(&name) {
        return Access::Denied(format!(
            "{name} is written by decisions only: use the FAILOVER commands"
        ));
    }
    if name.starts_with("sqlite_") {
        return Access::Denied(
            "tables of the configuration cannot be created, changed or dropped".into(),
        );
    }
    Access::Denied(format!("table {name} cannot be changed"))
}

pub(super) fn mirror_is_read_only(name: &str) -> String {
    let source = name.get("runtime_".len()..).unwrap_or(name);
    format!("{name} is read-only: change {source} and LOAD it TO RUNTIME")
}

fn lists_members(name: &str) -> bool {
    matches!(name, "proxysql_servers" | "disk_proxysql_servers")
}

/// Whether `name` is a table of MEMORY or DISK. SQLite gives the authorizer the declared names, which are lower case.
fn writable(name: &str) -> bool {
    Schema::newest()
        .table(name.strip_prefix("disk_").unwrap_or(name))
        .is_some()
}

fn is_mirror(name: &str) -> bool {
    name.strip_prefix("runtime_")
        .is_some_and(|name| Schema::newest().table(name).is_some())
}

/// Allows reads of all layers (RUNTIME through the `runtime_*` views), but of no internal table.
fn read(name: &str, accessor: Option<&str>) -> Access {
    // A WITH clause can be named like a view or a trigger, so the accessor's name alone proves nothing.
    let through_mirror = accessor.is_some_and(|accessor| {
        name.strip_prefix("base_")
            .is_some_and(|mirror| mirror.eq_ignore_ascii_case(accessor))
            || (name == CAPTURE && accessor.starts_with("qs_"))
    });
    let function = matches!(name, "json_each" | "json_tree");
    if through_mirror
        || function
        || writable(name)
        || is_mirror(name)
        || quorumsql_store::failover::TABLES.contains(&name)
    {
        return Access::Allowed;
    }
    Access::Denied(format!("no such table: {name}"))
}
