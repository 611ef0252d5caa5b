//! Pins that end when the last lock is released, or the last temporary table is dropped.

use quorumsql_wire::sql::{
    Effects, StatementClass, TableName, TemporaryTables, lock_names, temporary_tables,
};

use super::run::{PendingCommand, ServerCommand};
use super::{MysqlSession, RESET_LIMIT};
use crate::backend::mysql::{Mysql, Traces};
use crate::frontend::drive::Next;
use crate::pool::PooledConnection;
use crate::session::mysql::affinity::Failed;

/// Names of each kind that are followed.
const MAX_NAMES: usize = 64;

impl PendingCommand {
    fn sql(&self) -> Option<&[u8]> {
        matches!(self.command, ServerCommand::Query).then(|| &self.request.payload()[1..])
    }
}

impl MysqlSession {
    /// A statement has run in a session that has locks or other state. `is_unknown` = it has changed
    /// more than its text shows.
    #[cold]
    pub(super) fn follow_names(
        &mut self,
        server: &mut PooledConnection<Mysql>,
        unit: &PendingCommand,
        failed: Failed,
        is_unknown: bool,
    ) {
        let (affinity, schema) = (
            &mut self.state.affinity,
            self.state.settings.schema.as_bytes(),
        );
        let effects = unit.traits.effects;
        if effects.contains(Effects::LOCK) {
            match unit
                .sql()
                .and_then(lock_names)
                .filter(|_| affinity.named.locks.len() < MAX_NAMES)
            {
                Some(names) => affinity.named.locks.extend(names),
                None => affinity.named.has_other_locks = true,
            }
            affinity.named.locks.sort_unstable();
            affinity.named.locks.dedup();
        }
        if !affinity.state || affinity.named.has_other_state {
            return;
        }
        let named = &mut affinity.named;
        let full = |(own_schema, table): TableName| {
            (Some(own_schema.unwrap_or_else(|| schema.into())), table)
        };
        let is_ddl = unit.traits.class == StatementClass::Ddl && unit.facts.statements == 1;
        match unit.sql().filter(|_| is_ddl).and_then(temporary_tables) {
            Some(_) if failed == Failed::Yes => {}
            Some(TemporaryTables::Create(table)) if named.tables.len() < MAX_NAMES => {
                named.tables.push(full(table))
            }
            Some(TemporaryTables::Drop(tables)) if !named.tables.is_empty() => {
                for table in tables.into_iter().map(full) {
                    named.tables.retain(|known| *known != table);
                }
                if named.tables.is_empty() && affinity.end_temporary_tables() {
                    server.state.leave(Traces::OfSession);
                }
            }
            _ => {
                let may_rename = unit.traits.class == StatementClass::Other
                    || matches!(&*unit.facts.verb(), "ALTER" | "RENAME");
                named.has_other_state = named.tables.is_empty()
                    || is_unknown
                    || may_rename
                    || effects.contains(Effects::TEMP_TABLE);
            }
        }
    }

    /// Whether the server can tell if the command has released the session's last lock.
    pub(super) fn may_have_unlocked(&self, unit: &PendingCommand) -> bool {
        let affinity = &self.state.affinity;
        affinity.locks
            && unit.traits.effects.contains(Effects::MAY_UNPIN)
            && !affinity.named.has_other_locks
            && unit.command.runs()
    }

    /// Asks it. A lock is released as often as it was taken, and GET_LOCK may not have got it.
    pub(super) async fn ask_for_locks(&mut self, mut server: PooledConnection<Mysql>) -> Next {
        let holders = self
            .state
            .affinity
            .named
            .locks
            .iter()
            .map(|name| format!("IS_USED_LOCK('{name}'), "));
        let question = format!(
            "SELECT IFNULL(CONNECTION_ID() IN ({}0), 0) LIMIT 1",
            holders.collect::<String>()
        );
        let Ok(Ok(row)) = self
            .ctx
            .ticker()
            .guard(RESET_LIMIT, Box::pin(server.select_row(&question)))
            .await
        else {
            return self.lose_held();
        };
        if matches!(&row[..], [Some(holds)] if holds == "0") {
            self.state.affinity.locks = false;
            self.state.affinity.named.locks.clear();
        }
        self.keep_or_release(server)
    }
}
