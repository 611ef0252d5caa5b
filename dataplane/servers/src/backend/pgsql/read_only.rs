//! Detects connections that are read-only because of their role or database, on a server that
//! accepts writes.

use quorumsql_wire::pgsql::backend::tag;
use quorumsql_wire::pgsql::frontend;

use super::messages::MessageReader;
use super::{BackendError, PgBackend};

/// Returns a row if the default comes from `ALTER ROLE`, `ALTER DATABASE` or the session.
const QUESTION: &[u8] = b"SELECT 1 FROM pg_catalog.pg_settings \
    WHERE name OPERATOR(pg_catalog.=) 'default_transaction_read_only' AND source \
    OPERATOR(pg_catalog.=) ANY ('{global,database,user,database user,client,session}')";
/// The most bytes of the response.
const LIMIT: usize = 16 * 1024;

impl PgBackend {
    /// If a new connection to a primary is read-only, records whether its account is the reason.
    /// Only a server that is read-only for everybody may be about to give up the writer's role.
    pub(super) async fn note_read_only_account(&mut self) -> Result<(), BackendError> {
        let is_on = |name| self.state.reported(name) == Some("on");
        if !is_on("default_transaction_read_only") || is_on("in_hot_standby") {
            return Ok(());
        }
        let mut request = Vec::new();
        frontend::query(&mut request, QUESTION);
        self.link.send_bytes(&request).await?;
        let is_read_only = &mut self.state.is_read_only_account;
        let answer = MessageReader::new(&mut self.link, LIMIT).answer(|message, _| {
            *is_read_only |= message == tag::DATA_ROW;
            Ok(())
        });
        match answer.await {
            // An account that may not read `pg_settings` can still work.
            Ok(_) | Err(BackendError::Server(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
