//! A target is served only if the account has no way to write.

use quorumsql_harness::wait::wait_for;
use serde_json::json;

use super::Servers;
use crate::lab::PATIENCE;

/// On MariaDB (`my`) or MySQL 9 (`my9`).
pub(super) fn check_roles(servers: &Servers<'_>, target: &str) {
    let by_role = "CREATE ROLE writers; GRANT DELETE ON shop.sales TO writers; \
        CREATE USER sly@'%' IDENTIFIED BY 'sly'; GRANT SELECT ON demo.* TO sly@'%'; \
        GRANT writers TO sly@'%'; SET DEFAULT ROLE writers";
    let keyword = if target == "my" { "FOR" } else { "TO" };
    servers.root(target, &format!("{by_role} {keyword} sly@'%'"));
    assert_writes(servers, target, "DELETE on `shop`.`sales`");
}

pub(super) fn check_postgres(servers: &Servers<'_>) {
    servers.root(
        "pg",
        "CREATE ROLE writers; GRANT UPDATE (city) ON shop.sales TO writers; \
         CREATE ROLE sly LOGIN REPLICATION PASSWORD 'sly' IN ROLE writers; \
         CREATE VIEW constant AS SELECT 1; GRANT ALL ON constant TO sly",
    );
    // The account can use neither privilege, like the privileges that `pg_cron` grants to
    // everybody.
    servers.add_target("sly", "pg", "sly", "comment = ''");
    assert_eq!(servers.lab.sql(1, "sly", "SELECT 1"), Ok(json!([[1]])));
    servers.root(
        "pg",
        "DROP VIEW constant; CREATE VIEW door AS TABLE shop.sales; GRANT DELETE ON door TO sly",
    );
    assert_writes(servers, "pg", "DELETE on door");
    servers.root("pg", "DROP VIEW door; GRANT USAGE ON SCHEMA shop TO sly");
    assert_writes(servers, "pg", "UPDATE on shop.sales");
    servers.root(
        "pg",
        "REVOKE writers FROM sly; GRANT pg_signal_backend TO sly",
    );
    assert_writes(servers, "pg", "membership in pg_signal_backend");
    servers.root("pg", "REVOKE pg_signal_backend FROM sly");
    await_service(servers, "sly");
}

/// An account that is created late is found by the next call, without a LOAD.
pub(super) fn check_late_account(servers: &Servers<'_>) {
    servers.add_target("late", "my", "late", "comment = ''");
    let error = servers.lab.sql(1, "late", "SELECT 1").unwrap_err();
    assert!(
        error.starts_with("BACKEND_UNAVAILABLE") && error.contains("Access denied"),
        "{error}"
    );
    servers.root(
        "my",
        "CREATE USER late@'%' IDENTIFIED BY 'late'; GRANT SELECT ON demo.* TO late@'%'",
    );
    await_service(servers, "late");
}

/// A call may get the verdict of a check that began before the account was mended.
fn await_service(servers: &Servers<'_>, target: &str) {
    let rows = wait_for(target, PATIENCE, || {
        servers.lab.sql(1, target, "SELECT 1").ok()
    });
    assert_eq!(rows, json!([[1]]));
}

fn assert_writes(servers: &Servers<'_>, like: &str, privilege: &str) {
    // The changed description makes the node check the target anew.
    servers.add_target("sly", like, "sly", &format!("description = '{privilege}'"));
    let expected = format!("FORBIDDEN: target sly is not served: account can write ({privilege})");
    assert_eq!(servers.lab.sql(1, "sly", "SELECT 1"), Err(expected));
}
