//! Calls reuse server connections, and leave no state there.

use std::collections::HashSet;

use quorumsql_harness::wait::{equal, wait_for};
use serde_json::json;

use super::Servers;
use crate::lab::PATIENCE;

pub(super) fn check(servers: &Servers<'_>, target: &str) {
    let (connection, function, is_locked) = match target {
        "pg" => (
            "SELECT inet_client_port()",
            "CREATE FUNCTION shop.locks() RETURNS int LANGUAGE sql \
             AS 'SELECT pg_try_advisory_lock(30)::int'",
            "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 30",
        ),
        _ => (
            "SELECT id FROM information_schema.processlist WHERE info LIKE '%processlist%'",
            "CREATE VIEW shop.locks AS SELECT GET_LOCK('of a view', 0)",
            "SELECT IS_USED_LOCK('of a view') IS NOT NULL",
        ),
    };
    // The call before may still be rolling back, so a few connections take turns.
    let mut seen = HashSet::new();
    let mut calls = 0;
    while seen.insert(servers.rows(target, connection).to_string()) {
        calls += 1;
        assert!(calls < 30, "each call has opened a server connection");
    }

    // The read-only check does not see what stored code does.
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
