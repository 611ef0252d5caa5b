//! Closes and opens databases with their connection limits, and ends their clients' sessions.

use std::time::Duration;

use quorumsql_replication::{Connection, ExecutorError, Row};
use quorumsql_wire::sql::quote;

use crate::side::{Access, NAME, array};
use crate::wait::Wait;

/// Sets the limits of databases, in one transaction. Where the executor lacks the owner's
/// privileges, it calls the function of `checks/sql/limit.sql`.
pub(crate) async fn set_limits(
    primary: &mut Connection,
    limits: impl Iterator<Item = (&String, i32)>,
) -> Result<(), ExecutorError> {
    let foreign = format!(
        "SELECT datname FROM pg_database, pg_namespace JOIN pg_roles AS r ON r.oid = nspowner \
         WHERE nspname = '{NAME}' AND rolsuper AND NOT pg_has_role(datdba, 'USAGE')"
    );
    let foreign = primary.rows(&foreign).await?;
    let mut statements = Vec::new();
    let mut calls = Vec::new();
    for (database, limit) in limits {
        if foreign.iter().any(|row| row.text("datname") == database) {
            let database = quote::pgsql_string(database);
            calls.push(format!("{NAME}.set_connection_limit({database}, {limit})"));
        } else {
            let database = quote::pgsql_identifier(database);
            statements.push(format!(
                "ALTER DATABASE {database} CONNECTION LIMIT {limit}"
            ));
        }
    }
    if !calls.is_empty() {
        statements.push(format!("SELECT {}", calls.join(", ")));
    }
    primary.rows(&statements.join("; ")).await.map(drop)
}

/// Returns when the closed `databases` have no client, and none can still get in.
pub(crate) async fn end_clients(
    server: &mut Connection,
    databases: &[String],
    limit: Duration,
) -> Result<(), ExecutorError> {
    let wait = Wait::up_to(limit);
    let for_superuser = Wait::up_to(limit / 2);
    await_logins(server, databases, &wait).await?;
    let clients = clients(databases);
    let first = format!("SELECT * FROM {clients} ORDER BY is_protected DESC, pid LIMIT 1");
    let end =
        format!("SELECT count(pg_terminate_backend(pid)) FROM {clients} WHERE NOT is_protected");
    while let Some(client) = server.rows(&first).await?.pop() {
        let session = describe(&client);
        if client.is_on("is_protected") {
            // Unless this session leaves, the cutover is undone. So the others stay meanwhile.
            let paused = for_superuser.pause(&session).await;
            paused.map_err(|_| ExecutorError::Superuser(session))?;
        } else {
            server.rows(&end).await?;
            wait.pause(&format!("{session} has not ended")).await?;
        }
    }
    Ok(())
}

/// Waits for the logins that may have read the former limit. A login locks its database before it
/// reads the limit, and until `pg_stat_activity` shows the session. Later logins are refused, and
/// are not waited for, because they may never cease.
async fn await_logins(
    server: &mut Connection,
    databases: &[String],
    wait: &Wait,
) -> Result<(), ExecutorError> {
    let sql = format!(
        "SELECT virtualtransaction AS id, datname FROM pg_locks JOIN pg_database AS d \
         ON d.oid = objid WHERE locktype = 'object' AND classid = 'pg_database'::regclass \
         AND mode = 'RowExclusiveLock' AND datname = ANY ({})",
        array(databases)
    );
    let mut logins = server.rows(&sql).await?;
    while let Some(login) = logins.first() {
        let obstacle = format!("a login to database {} is under way", login.text("datname"));
        wait.pause(&obstacle).await?;
        let now = server.rows(&sql).await?;
        logins.retain(|login| now.iter().any(|row| row.get("id") == login.get("id")));
    }
    Ok(())
}

/// A subquery for the sessions that can run a client's SQL, as a WAL sender without a slot can.
/// A session whose type the executor may not see counts too.
fn clients(databases: &[String]) -> String {
    format!(
        "(SELECT pid, usename, datname, \
         rolsuper IS TRUE AND current_setting('is_superuser') = 'off' AS is_protected \
         FROM pg_stat_activity LEFT JOIN pg_roles AS r ON r.oid = usesysid \
         WHERE datname = ANY ({}) AND (backend_type IN ('client backend', 'walsender')) IS NOT FALSE \
         AND (backend_type = 'walsender' \
         AND pid IN (SELECT active_pid FROM pg_replication_slots)) IS NOT TRUE \
         AND (usename = session_user AND application_name = ANY ({})) IS NOT TRUE) AS clients",
        array(databases),
        array([Access::Check, Access::Change].map(Access::application_name))
    )
}

fn describe(client: &Row) -> String {
    let [pid, user, database] = ["pid", "usename", "datname"].map(|name| client.text(name));
    format!("process {pid} of user {user} in database {database}")
}
