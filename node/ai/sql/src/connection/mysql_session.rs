//! The settings of a MySQL session. The account's own settings apply, except for those that the
//! read-only check and the decoding of values depend on.

use std::time::Duration;

use super::failure::Failure;
use super::mysql::{Client, LOGIN_COLLATION};
use super::{DESCRIPTION, Family, Texts};
use crate::rows::Collector;

/// The flags of `sql_mode` under which a server ends a quoted text elsewhere than the read-only
/// check does, and the combined modes that include such a flag. Removing a combined mode loses
/// nothing else, because the server also lists its parts.
#[rustfmt::skip]
const LEXING_MODES: [&str; 8] = [
    "ANSI_QUOTES", "NO_BACKSLASH_ESCAPES", "ANSI", "DB2", "MAXDB", "MSSQL", "ORACLE", "POSTGRESQL",
];

/// The flags of `sql_mode` under which a key or watermark is read differently, or a stored one no
/// longer finds its row.
const VALUE_MODES: [&str; 4] = [
    "EMPTY_STRING_IS_NULL",
    "PAD_CHAR_TO_FULL_LENGTH",
    "NO_ZERO_DATE",
    "NO_ZERO_IN_DATE",
];

/// The kind of statement that a session's settings are made for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    /// A tool's statement, with at most so many rows.
    Tool(usize),
    /// A statement that reads a page of rows for retrieval's index.
    Ingest,
}

/// The settings that the server has given a session at login, and those set since.
#[derive(Debug)]
pub(super) struct MysqlSession {
    pub(super) time_zone: String,
    /// The account's own statement timeout, if it is below the connection's limit.
    pub(super) lower_limit: Option<Duration>,
    sql_mode: String,
    /// The assignments that do not depend on the statement.
    fixed: Vec<String>,
    purpose: Option<Purpose>,
}

impl MysqlSession {
    /// Sets the target's time `zone`, unless it is empty, and reads the session's settings.
    pub(super) async fn read(
        client: &mut Client,
        family: Family,
        zone: &str,
        limit: Duration,
    ) -> Result<Self, Failure> {
        if !zone.is_empty() {
            // A server knows zones by name only if its time zone tables are loaded.
            let zone = if zone.eq_ignore_ascii_case("UTC") {
                "+00:00"
            } else {
                zone
            };
            // LOAD refuses a zone with quotes or backslashes, so pasting it is safe.
            client.execute(&format!("SET time_zone = '{zone}'")).await?;
        }
        let (timer, unit_ms) = match family {
            Family::Mariadb => ("max_statement_time", 1000.0),
            _ => ("max_execution_time", 1.0),
        };
        let sql = format!(
            "SELECT @@sql_mode, @@{timer}, @@collation_connection, @@collation_server, @@time_zone, \
             @@system_time_zone, TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), NOW())"
        );
        let mut collector = Collector::new(DESCRIPTION);
        client.query(&sql, &[], &mut collector).await?;
        let row = Texts(collector.result.rows.pop().unwrap_or_default());
        let own_limit = Duration::from_millis((row.number(1).unwrap_or(0.0) * unit_ms) as u64);
        let lower_limit = (!own_limit.is_zero() && own_limit < limit).then_some(own_limit);
        let mut fixed = vec![names(&row.text(2), &row.text(3))];
        if lower_limit.is_none() {
            fixed.push(format!("{timer} = {}", limit.as_millis() as f64 / unit_ms));
        }
        Ok(Self {
            time_zone: match row.text(4).as_str() {
                "SYSTEM" => system_zone(&row.text(5), row.number(6).unwrap_or(0)),
                named => named.into(),
            },
            lower_limit,
            sql_mode: row.text(0),
            fixed,
            purpose: None,
        })
    }

    /// Sends the settings for `purpose`, unless the previous statement had the same purpose.
    pub(super) async fn prepare(
        &mut self,
        client: &mut Client,
        purpose: Purpose,
    ) -> Result<(), Failure> {
        if self.purpose == Some(purpose) {
            return Ok(());
        }
        let (rows, refused) = match purpose {
            Purpose::Tool(rows) => (rows, &[][..]),
            Purpose::Ingest => (usize::MAX, &VALUE_MODES[..]),
        };
        let mut modes: Vec<_> = self.sql_mode.split(',').collect();
        modes.retain(|mode| !LEXING_MODES.contains(mode) && !refused.contains(mode));
        let fixed = self.fixed.join(", ");
        let modes = modes.join(",");
        let sql = format!("SET {fixed}, sql_mode = '{modes}', sql_select_limit = {rows}");
        client.execute(&sql).await?;
        self.purpose = Some(purpose);
        Ok(())
    }
}

/// The `SET NAMES` assignment: always UTF-8. A collation that the server has chosen, as by
/// `init_connect`, stays. The collation that the login had to name is replaced by the default,
/// which the server's own clients get.
fn names(collation: &str, of_server: &str) -> String {
    let is_chosen = collation != LOGIN_COLLATION || collation == of_server;
    match is_chosen && collation.starts_with("utf8mb4_") {
        true => format!("NAMES utf8mb4 COLLATE {collation}"),
        false => "NAMES utf8mb4".into(),
    }
}

/// Names the zone `SYSTEM` with its current offset. The server knows only an abbreviation, and CST
/// is both Chicago and China.
fn system_zone(name: &str, offset_minutes: i32) -> String {
    let sign = if offset_minutes < 0 { '-' } else { '+' };
    let minutes = offset_minutes.abs();
    match name {
        "UTC" => name.into(),
        _ => format!("{name} (now {sign}{:02}:{:02})", minutes / 60, minutes % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_collation_of_utf8mb4_that_the_server_has_chosen_stays() {
        assert_eq!(
            names("utf8mb4_bin", "latin1_bin"),
            "NAMES utf8mb4 COLLATE utf8mb4_bin"
        );
        assert_eq!(names(LOGIN_COLLATION, "utf8mb4_bin"), "NAMES utf8mb4");
        assert_eq!(names("gbk_bin", "gbk_bin"), "NAMES utf8mb4");
    }

    #[test]
    fn a_machines_zone_has_its_offset() {
        assert_eq!(system_zone("NST", -210), "NST (now -03:30)");
    }
}
