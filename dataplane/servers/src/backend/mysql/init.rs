//! `init_connect` of a hostgroup on a connection that is new or has been reset.

use std::sync::Arc;

use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::{ErrPacket, Status};

use super::Backend;
use super::call::{BrokenBackend, query};

impl Backend {
    /// Runs it, if there is one. The inner error says what is wrong with it; the connection must be closed then.
    pub(super) async fn run_init_connect(&mut self) -> Result<Result<(), String>, BrokenBackend> {
        let Some(setup) = self
            .state
            .setup
            .clone()
            .filter(|setup| !setup.statements.is_empty())
        else {
            return Ok(Ok(()));
        };
        // Several statements in UTF-8, whatever the first client has. Each client's options and names are aligned before its statement.
        self.pipeline(&[vec![byte::SET_OPTION, 0, 0], query("SET NAMES utf8mb4")])
            .await?;
        (
            self.state.settings.multi_statements,
            self.state.settings.variables,
        ) = (true, Arc::default());
        let (schema, status) = (self.state.settings.schema.clone(), self.state.status);
        Ok(match self.run(&setup.statements).await? {
            Err(payload) => Err(ErrPacket::decode(&payload)?.message),
            Ok(_) if self.state.in_transaction() => Err("it leaves a transaction open".into()),
            Ok(_) if self.state.settings.schema != schema => {
                Err("it changes the schema, which each client chooses".into())
            }
            // Drivers escape values by the status that they heard last, which may be ours or another hostgroup's.
            Ok(_) if (self.state.status.0 ^ status.0) & Status::NO_BACKSLASH_ESCAPES.0 != 0 => {
                Err("it changes NO_BACKSLASH_ESCAPES, by which clients escape their values".into())
            }
            Ok(_) => Ok(()),
        })
    }
}
