//! Calls reuse server connections, and leave no state there.

use std::collections::HashSet;

use quorumsql_harness::wait::{equal, wait_for};
use serde_json::json;

use super::Servers;
use crate::lab::PATIENCE;

#[has_steps]
pub(super) fn check(servers: &Servers<'_>, target: &str) {
    step!(calls_reuse_them(servers, target));
    step!(other_agents_statements_are_closed(servers, target));
    step!(a_lock_of_stored_code_ends(servers, target));
}

fn calls_reuse_them(servers: &Servers<'_>, target: &str) {
    let connection = match target {
        "pg" => "SELECT inet_client_port()",
        _ => {
            servers.root(
                target,
                "CREATE VIEW shop.own_session AS SELECT id FROM information_schema.processlist \
                 WHERE info LIKE '%own_session%'",
            );
            "SELECT id FROM own_session"
        }
    };
    // The call before may still be rolling back, so a few connections take turns.
    let mut seen = HashSet::new();
    let mut calls = 0;
    while seen.insert(servers.rows(target, connection).to_string()) {
        calls += 1;
        assert!(calls < 30, "each call has opened a server connection");
    }
}

fn other_agents_statements_are_closed(servers: &Servers<'_>, target: &str) {
    let (schema, table) = match target {
        "pg" => ("pg_catalog", "pg_stat_activity"),
        _ => ("information_schema", "PROCESSLIST"),
    };
    let sql = format!("SELECT * FROM {table}");
    for (tool, arguments) in [
        ("run_sql_readonly", json!({"schema": schema, "sql": sql})),
        ("sample_rows", json!({"schema": schema, "table": table})),
    ] {
        servers.assert_refused(target, tool, arguments, "FORBIDDEN");
    }
}

/// The read-only check does not see what stored code does.
fn a_lock_of_stored_code_ends(servers: &Servers<'_>, target: &str) {
    let (function, is_locked) = match target {
        "pg" => (
            "CREATE FUNCTION shop.locks() RETURNS int LANGUAGE sql \
             AS 'SELECT pg_try_advisory_lock(30)::int'",
            "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 30",
        ),
        _ => (
            "CREATE VIEW shop.locks AS SELECT GET_LOCK('of a view', 0)",
            "SELECT IS_USED_LOCK('of a view') IS NOT NULL",
        ),
    };
    servers.root(target, function);
    let sql = match target {
        "pg" => "SELECT locks()",
        _ => "SELECT * FROM locks",
    };
    assert_eq!(servers.rows(target, sql), json!([[1]]));
    wait_for("the lock's end", PATIENCE, || {
        equal(servers.root(target, is_locked), "0")
    });
}
