//! The SQL with which clusters recognise each other on a server. The marks belong to sessions, so
//! they need no privilege, work on replicas, and end with their connection.
//!
//! On PostgreSQL, the watching session's `application_name` has the mark and the cluster's id. On
//! MySQL and MariaDB, the session holds a user lock for each.
//!
//! Any client can choose these names. On PostgreSQL, only the sessions of roles that may promote a
//! server count. On MySQL, a claim of another account is only a [`Mark::Stranger`].
//!
//! Without privileges, MySQL lists no locks: each name ends with the session's id, and is asked for.
//! Nor does it list other accounts' sessions, so a watching session also takes one of a few *slots*,
//! which are locks with fixed names.

use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::management::{ForeignSession, MAX_IDLE, Mark};

use crate::connection::{Connection, Row};
use crate::error::ExecutorError;
use crate::refusal::Refusal;
use crate::server::Login;

const PGSQL_SETUP: &str = "SET search_path = pg_catalog, pg_temp";
const MYSQL_SETUP: &str = "SET autocommit = 1, sql_select_limit = 1000000, sql_big_selects = 1";

/// The most sessions that are read from one server.
const MAX_SESSIONS: usize = 32;

/// The number of MySQL's slots. A former leader's session keeps its slot for [`MAX_IDLE`].
const SLOTS: usize = 8;

/// A query that returns `name` while a cluster other than `cluster` claims the server. The query
/// needs no privilege, and trusts any account's claim.
#[must_use]
pub fn claim_query(protocol: Protocol, cluster: &str, name: &str) -> String {
    let sessions = match protocol {
        Protocol::Pgsql => format!(
            "pg_catalog.pg_stat_activity WHERE {} = 'claims'",
            pgsql_mark(cluster)
        ),
        Protocol::Mysql => format!(
            "{} WHERE {} = 'stranger'",
            mysql_slots(),
            mysql_slot_mark(cluster)
        ),
    };
    format!("SELECT '{name}' FROM {sessions} LIMIT 1")
}

/// The sessions to look for.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    /// The id of this cluster, whose sessions are left out.
    pub cluster: &'a str,
}

impl Search<'_> {
    pub(crate) async fn run(
        self,
        protocol: Protocol,
        connection: &mut Connection,
    ) -> Result<Vec<ForeignSession>, ExecutorError> {
        let sessions = match protocol {
            Protocol::Pgsql => self.pgsql(),
            Protocol::Mysql => self.mysql(),
        };
        let sql = format!(
            "SELECT mark, host, idle FROM ({sessions}) AS sessions \
             WHERE mark IS NOT NULL AND idle < {} ORDER BY mark, idle LIMIT {MAX_SESSIONS}",
            MAX_IDLE.as_secs()
        );
        let session = |row: &Row| {
            Ok(ForeignSession {
                mark: row.text("mark").parse().map_err(Refusal::UnknownMark)?,
                host: row.text("host").into(),
                idle: Duration::from_secs(row.number("idle")?),
            })
        };
        connection.rows(&sql).await?.iter().map(session).collect()
    }

    /// With `track_activities` off, `state_change` is NULL, and every session counts as active.
    fn pgsql(self) -> String {
        format!(
            "SELECT {} AS mark, host(client_addr) AS host, \
             greatest(0, floor(extract(epoch FROM now() - state_change)))::bigint AS idle \
             FROM pg_stat_activity WHERE backend_type = 'client backend' \
             AND application_name LIKE 'quorumsql-%' AND (usename = session_user \
             OR has_function_privilege(usesysid, 'pg_promote(boolean, integer)', 'EXECUTE'))",
            pgsql_mark(self.cluster)
        )
    }

    fn mysql(self) -> String {
        let Self { cluster } = self;
        let [own, claims, watches] = [cluster, "claims", "watches"].map(mysql_holds);
        let of_account = "information_schema.processlist \
            WHERE user = (SELECT user FROM information_schema.processlist WHERE id = CONNECTION_ID())";
        let slot_mark = mysql_slot_mark(cluster);
        let slots = mysql_slots();
        format!(
            "SELECT CASE WHEN {own} THEN NULL WHEN {claims} THEN 'claims' \
             WHEN {watches} THEN 'watches' END AS mark, \
             REGEXP_REPLACE(host, ':[0-9]+$', '') AS host, GREATEST(0, time) AS idle \
             FROM {of_account} AND command IN ('Sleep', 'Query') \
             UNION ALL SELECT {slot_mark}, CONCAT('session ', id), 0 FROM {slots} \
             WHERE id NOT IN (SELECT id FROM {of_account})"
        )
    }
}

/// The mark of a row of `pg_stat_activity`; NULL for `cluster`'s own sessions.
fn pgsql_mark(cluster: &str) -> String {
    format!(
        "CASE WHEN application_name LIKE '% {cluster}' THEN NULL \
         WHEN application_name LIKE 'quorumsql-claims %' THEN 'claims' \
         WHEN application_name LIKE 'quorumsql-watches %' THEN 'watches' END"
    )
}

fn slot_names() -> impl Iterator<Item = String> {
    (0..SLOTS).map(|number| format!("'quorumsql.slot.{number}'"))
}

/// A derived table with the `id` of each slot's session, or NULL.
fn mysql_slots() -> String {
    let holders = slot_names().map(|name| format!("SELECT IS_USED_LOCK({name}) AS id"));
    format!("({}) AS slots", Vec::from_iter(holders).join(" UNION ALL "))
}

/// The mark of a row of [`mysql_slots`]; NULL for a free slot, and for `cluster`'s own sessions.
fn mysql_slot_mark(cluster: &str) -> String {
    let [own, claims, watches] = [cluster, "claims", "watches"].map(mysql_holds);
    format!(
        "CASE WHEN id IS NULL OR {own} THEN NULL WHEN {claims} THEN 'stranger' \
         WHEN {watches} THEN 'watches' END"
    )
}

/// The condition that a row of the process list holds its lock of this name.
pub(crate) fn mysql_holds(name: &str) -> String {
    format!("(IS_USED_LOCK(CONCAT('quorumsql.{name}.', id)) <=> id)")
}

fn mysql_lock(name: &str) -> String {
    format!("CONCAT('quorumsql.{name}.', CONNECTION_ID())")
}

fn pgsql_name(mark: Mark, cluster: &str) -> String {
    format!("quorumsql-{mark} {cluster}")
}

/// The session with which a leader watches one server, and claims it.
pub struct MarkedSession {
    /// The login with which the session was opened.
    pub login: Login,
    connection: Connection,
    mark: Mark,
    /// MySQL and MariaDB: other accounts cannot see the session yet.
    needs_slot: bool,
}

impl MarkedSession {
    /// Opens a session that only watches. The server ends the session after [`MAX_IDLE`], so a
    /// paused leader cannot wake up with its old claim.
    pub async fn open(
        connector: &ProbeConnector,
        login: Login,
        cluster: &str,
    ) -> Result<Self, ExecutorError> {
        let seconds = MAX_IDLE.as_secs();
        let mark = Mark::Watches;
        let connection = match login.server.protocol {
            Protocol::Pgsql => {
                // Under the usual first name, an executor could take the session for a former leader's.
                let startup = [("application_name".into(), pgsql_name(mark, cluster))];
                let connecting =
                    connector.connect_with_parameters(&login.server, &login.account, &startup);
                let mut connection = Connection::new(connecting.await?, PGSQL_SETUP);
                connection
                    .execute(&format!("SET idle_session_timeout = '{seconds}s'"))
                    .await?;
                connection
            }
            Protocol::Mysql => {
                let connecting = connector.connect(&login.server, &login.account);
                let mut connection = Connection::new(connecting.await?, MYSQL_SETUP);
                // Without the first lock, the session would look foreign to its own cluster.
                let [own, watches] = [cluster, mark.as_str()].map(mysql_lock);
                let sql = format!(
                    "SELECT IF(GET_LOCK({own}, 0), GET_LOCK({watches}, 0), 0) AS is_marked"
                );
                if !connection.row(&sql).await?.is_on("is_marked") {
                    return Err(Refusal::LockTaken.into());
                }
                connection
                    .execute(&format!("SET wait_timeout = {seconds}"))
                    .await?;
                connection
            }
        };
        Ok(Self {
            needs_slot: login.server.protocol == Protocol::Mysql,
            login,
            connection,
            mark,
        })
    }

    /// Lists the other clusters' sessions.
    pub async fn look(&mut self, search: Search<'_>) -> Result<Vec<ForeignSession>, ExecutorError> {
        if self.needs_slot {
            let attempts = slot_names().map(|name| format!("WHEN GET_LOCK({name}, 0) THEN 1"));
            let sql = format!(
                "SELECT CASE {} END AS has_slot",
                Vec::from_iter(attempts).join(" ")
            );
            self.needs_slot = !self.connection.row(&sql).await?.is_on("has_slot");
        }
        search
            .run(self.login.server.protocol, &mut self.connection)
            .await
    }

    /// Makes the session claim the server, or only watch it.
    pub async fn set_mark(&mut self, mark: Mark, cluster: &str) -> Result<(), ExecutorError> {
        if mark == self.mark {
            return Ok(());
        }
        let claim = mysql_lock(Mark::Claims.as_str());
        let sql = match self.login.server.protocol {
            Protocol::Pgsql => format!("SET application_name = '{}'", pgsql_name(mark, cluster)),
            Protocol::Mysql if mark == Mark::Claims => format!("DO GET_LOCK({claim}, 0)"),
            Protocol::Mysql => format!("DO RELEASE_LOCK({claim})"),
        };
        self.connection.execute(&sql).await?;
        self.mark = mark;
        Ok(())
    }
}
