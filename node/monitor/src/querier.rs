//! Runs the monitor's statements, but never while the server is still busy with an earlier copy of
//! the same statement.
//!
//! A probe that times out closes its connection, but MySQL and PostgreSQL keep running a statement
//! that waits for a lock. Asking again in every round would use up the server's connections.

use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{ProbeConnection, QueryRows};
use quorumsql_topology::promotion::Synchrony;

/// The pause between two polls of a statement that still runs.
const PAUSE: Duration = Duration::from_millis(100);

/// The statements that timed out, each with the server's id of its connection.
pub(super) type Abandoned = Vec<(String, u32)>;

pub(super) struct Querier<'a> {
    pub(super) protocol: Protocol,
    pub(super) connection: &'a mut ProbeConnection,
    pub(super) abandoned: &'a mut Abandoned,
    /// The machine's identity, which a role check sets.
    pub(super) machine: Option<String>,
    /// The server's part in synchronous replication, which a role check may set. A check sets `None`
    /// if some of its facts are from an earlier check, so that they count as no testimony.
    pub(super) synchrony: Option<Synchrony>,
}

impl Querier<'_> {
    /// Runs `sql`. If the future is dropped, the statement stays in `abandoned`.
    pub(super) async fn query(&mut self, sql: &str) -> Result<QueryRows, ConnectError> {
        if let Some(at) = self.abandoned.iter().position(|(text, _)| text == sql) {
            while self.still_runs(self.abandoned[at].1, sql.len()).await? {
                tokio::time::sleep(PAUSE).await;
            }
            self.abandoned.swap_remove(at);
        }
        self.abandoned.push((sql.to_owned(), self.connection.id()));
        let answer = self.connection.query(sql).await;
        self.abandoned.pop();
        answer
    }

    /// Whether connection `id` still runs the statement. Ids are reused after a restart, so the
    /// length of the text must match too. Users see their own sessions without a privilege.
    async fn still_runs(&mut self, id: u32, length: usize) -> Result<bool, ConnectError> {
        let sql = match self.protocol {
            Protocol::Mysql => format!(
                "SELECT 1 FROM information_schema.processlist WHERE id = {id} AND id <> CONNECTION_ID() AND LENGTH(info) = {length}"
            ),
            Protocol::Pgsql => format!(
                "SELECT 1 FROM pg_stat_activity WHERE pid = {id} AND state = 'active' AND length(query) = \
                 least({length}, (SELECT setting::int - 1 FROM pg_settings WHERE name = 'track_activity_query_size'))"
            ),
        };
        match self.connection.query(&sql).await {
            Err(ConnectError::Server { .. }) => Ok(false),
            answer => Ok(!answer?.rows.is_empty()),
        }
    }
}
