//! Runs a hostgroup's `init_connect` on a new or reset connection.

use std::sync::Arc;

use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::{ErrPacket, Status};

use super::Backend;
use super::call::{BrokenBackend, query};

impl Backend {
    /// Runs the hostgroup's `init_connect`, if any. The inner error says why the statements failed
    /// or are not allowed; the caller must then close the connection.
    pub(super) async fn run_init_connect(&mut self) -> Result<Result<(), String>, BrokenBackend> {
        let Some(setup) = self
            .state
            .setup
            .clone()
            .filter(|setup| !setup.statements.is_empty())
        else {
            return Ok(Ok(()));
        };
        // Allow several statements in UTF-8, whatever the first client uses. Alignment restores
        // each client's options and character sets before its statement.
        self.pipeline(&[vec![byte::SET_OPTION, 0, 0], query("SET NAMES utf8mb4")])
            .await?;
        (
            self.state.settings.multi_statements,
            self.state.settings.variables,
        ) = (true, Arc::default());
        let schema = self.state.settings.schema.clone();
        let status = self.state.status;
        Ok(match self.run(&setup.statements).await? {
            Err(payload) => Err(ErrPacket::decode(&payload)?.message),
            Ok(_) if self.state.in_transaction() => Err("it leaves a transaction open".into()),
            Ok(_) if self.state.settings.schema != schema => {
                Err("it changes the schema, which each client chooses".into())
            }
            // Drivers escape values according to the last status flags that they received, and
            // those may come from the proxy or from another hostgroup.
            Ok(_) if (self.state.status.0 ^ status.0) & Status::NO_BACKSLASH_ESCAPES.0 != 0 => {
                Err("it changes NO_BACKSLASH_ESCAPES, by which clients escape their values".into())
            }
            Ok(_) => Ok(()),
        })
    }
}
