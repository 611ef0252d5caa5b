//! Waits until a connection can see the transactions that the binary log has shown.
//!
//! Rows may be read from a replica that has no suitable log, and lags behind the server whose log
//! is read. That server may lag too, because it sends a transaction before it commits it.

use std::time::Duration;

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_sql::dialect::Syntax;
use quorumsql_ai_tool::ToolError;
use quorumsql_basics::backoff::Backoff;
use quorumsql_errors::ServerErrorKind;
use tokio::time::{Instant, sleep};

use super::gtids::Gtids;
use super::{BinlogError, Position};

/// Longest wait for a server to catch up.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);
const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(5),
    longest: CATCH_UP_TIME,
};

const COMMITTED: &str = "SHOW STATUS LIKE 'Binlog_snapshot_%'";

/// Waits until the server of `connection` has committed everything up to `position`. Call this
/// before the transaction reads a table, because the first read fixes its snapshot.
///
/// # Errors
/// [`BinlogError::Behind`] after three seconds, or the server's error.
pub(crate) async fn wait_for(
    connection: &mut Connection,
    position: &Position,
) -> Result<(), BinlogError> {
    let mut pauses = Pauses {
        next: BACKOFF.first,
        until: Instant::now() + CATCH_UP_TIME,
    };
    let wanted = &position.gtids;
    if !connection.server_version().contains("MariaDB") {
        while !has(connection, "@@global.gtid_executed", wanted).await? {
            pauses.take().await?;
        }
        return Ok(());
    }
    let logged = "CONCAT(@@global.gtid_slave_pos, ',', @@global.gtid_binlog_pos)";
    while !has(connection, "@@global.gtid_slave_pos", wanted).await? {
        if has(connection, logged, wanted).await? {
            return wait_for_commits(connection, wanted, pauses).await;
        }
        pauses.take().await?;
    }
    Ok(())
}

/// Waits for MariaDB's "snapshot position", the only sign of how much of the log is committed.
/// `gtid_binlog_pos` also counts transactions that are logged but not yet committed.
async fn wait_for_commits(
    connection: &mut Connection,
    wanted: &Gtids,
    mut pauses: Pauses,
) -> Result<(), BinlogError> {
    let end = match connection.texts("SHOW MASTER STATUS", &[]).await {
        Ok(rows) => rows.first().map(|row| place(&row.text(0), &row.text(1))),
        Err(error) if error.server_kind() == Some(ServerErrorKind::GlobalPrivilegeDenied) => None,
        Err(error) => return Err(error.into()),
    };
    loop {
        let rows = connection.texts(COMMITTED, &[]).await?;
        let value = |suffix| {
            let row = rows.iter().find(|row| row.text(0).ends_with(suffix));
            row.map(|row| row.text(1)).unwrap_or_default()
        };
        let file = value("file");
        let offset = value("position");
        let committed = place(&file, &offset);
        let is_committed = match end {
            Some(end) => committed >= end,
            // BINLOG_GTID_POS needs no privilege, but makes the server read the file up to that
            // offset.
            None => {
                let file = Syntax::Mysql.text(&file);
                let gtids = format!(
                    "CONCAT_WS(',', @@global.gtid_slave_pos, BINLOG_GTID_POS({file}, {}))",
                    committed.1
                );
                has(connection, &gtids, wanted).await?
            }
        };
        if is_committed {
            return Ok(());
        }
        pauses.take().await?;
    }
}

/// The number of a file such as `binlog.000007`, and an offset in it.
fn place(file: &str, offset: &str) -> (u64, u64) {
    let number = file.rsplit('.').next().unwrap_or_default();
    (number.parse().unwrap_or(0), offset.parse().unwrap_or(0))
}

async fn has(connection: &mut Connection, gtids: &str, wanted: &Gtids) -> Result<bool, ToolError> {
    let rows = connection.texts(&format!("SELECT {gtids}"), &[]).await?;
    let gtids = rows.first().and_then(|row| Gtids::parse(&row.text(0)));
    Ok(gtids.is_some_and(|gtids| gtids.contains(wanted)))
}

/// Doubling pauses between polls, up to a deadline.
struct Pauses {
    next: Duration,
    until: Instant,
}

impl Pauses {
    async fn take(&mut self) -> Result<(), BinlogError> {
        let left = self.until.checked_duration_since(Instant::now());
        sleep(self.next.min(left.ok_or(BinlogError::Behind)?)).await;
        self.next = BACKOFF.after(self.next);
        Ok(())
    }
}
