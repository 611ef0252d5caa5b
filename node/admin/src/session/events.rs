//! `DUMP EVENTSLOG`, and DELETE on the table that the dump fills.

use quorumsql_config::Protocol;
use quorumsql_sql::lexer::tokens;
use quorumsql_sql::{Done, SqlError};
use quorumsql_stats::events::{DumpTarget, protocol_of};
use quorumsql_stats::spelling::spell;
use rusqlite::types::Value;

use super::AdminSession;
use crate::error::handler_error;

impl AdminSession {
    pub(super) async fn dump_events(
        &mut self,
        protocol: Protocol,
        target: DumpTarget,
    ) -> Result<usize, SqlError> {
        let variables = self.context.variables().await?;
        let name = |name: &str| spell("{mysql|pgsql}-eventslog_", protocol) + name;
        let number = |name: &str| variables.get(name)?.parse::<usize>().ok();
        let size = name("buffer_history_size");
        if number(&size).unwrap_or(0) == 0 {
            self.warn(format!("no events are collected: {size} is 0"));
        }
        let max_rows = number(&name("table_memory_size")).unwrap_or(10_000);
        let dumped = self.context.read(None, move |context, _| {
            let statistics = context.facts.statistics();
            Ok(statistics.dump_events(protocol, target, max_rows))
        });
        dumped.await?.map_err(|error| {
            handler_error(format!(
                "stats.db: {error}; the events are kept for the next DUMP"
            ))
        })
    }

    /// Carries out a DELETE on a table of `stats`.
    pub(super) async fn delete_statistics(
        &mut self,
        table: &str,
        sql: &str,
        params: &[Value],
    ) -> Result<Done, SqlError> {
        // In ProxySQL, such a DELETE only empties a copy that the next SELECT fills again.
        let Some(protocol) = protocol_of(table) else {
            self.warn("nothing to do: statistics are collected when they are read; TRUNCATE or a _reset table empties them");
            return Ok(Done::default());
        };
        let from = tokens(sql).first().map_or(0, |verb| verb.end());
        let select = format!("SELECT id {}", &sql[from..]);
        let found = self.select(&select, params).await?;
        let ids = found.rows.iter().filter_map(|row| match row.first()? {
            Value::Integer(id) => Some(*id),
            Value::Text(id) => id.parse().ok(),
            _ => None,
        });
        let statistics = self.context.facts.statistics();
        Ok(Done {
            tag: "DELETE".into(),
            affected: statistics.delete_events(protocol, &ids.collect()) as u64,
            ..Done::default()
        })
    }
}
