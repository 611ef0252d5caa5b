//! Checks by a write of the executor's own whether a primary's data volume is full.

use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::pool::ConnectError;
use quorumsql_wire::sql::quote;

use super::Pgsql;
use super::operations::STANDBY_NAMES;
use crate::error::ExecutorError;

/// Writes about 128 kB. A temporary table's file lies beside those of the other tables, and not in
/// `pgsql_tmp` (manual, "Database File Layout"). The rollback waits for no standby.
const FILL_TABLE: &str = "BEGIN; SET LOCAL temp_tablespaces = ''; SET LOCAL lock_timeout = 100; \
    CREATE TEMPORARY TABLE quorumsql_probe AS SELECT generate_series(1, 3600)";

impl Pgsql {
    pub(super) async fn lacks_room(&mut self) -> Result<bool, ExecutorError> {
        let mut failure = self.error_of(FILL_TABLE).await?;
        self.connection.execute("ROLLBACK").await?;
        if failure.is_some_and(|kind| kind != ServerErrorKind::DiskFull) {
            // The account may lack the privilege TEMPORARY. ALTER SYSTEM writes a new file too.
            let names = quote::pgsql_string(&self.setting(STANDBY_NAMES).await?);
            let rewrite = format!("ALTER SYSTEM SET {STANDBY_NAMES} = {names}");
            failure = self.error_of(&rewrite).await?;
        }
        Ok(failure == Some(ServerErrorKind::DiskFull))
    }

    /// Runs `sql`, and returns the kind of the error with which the server answers, if any.
    async fn error_of(&mut self, sql: &str) -> Result<Option<ServerErrorKind>, ExecutorError> {
        match self.connection.try_rows(sql).await {
            Ok(_) => Ok(None),
            Err(ConnectError::Server { error, .. }) => Ok(Some(error.kind())),
            Err(error) => Err(error.into()),
        }
    }
}
