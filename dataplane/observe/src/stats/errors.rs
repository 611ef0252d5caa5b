//! Errors with which servers have answered (`stats_*_errors`), and connections that failed without
//! one.

use std::collections::BTreeMap;
use std::time::SystemTime;

use quorumsql_types::{HostgroupId, ServerAddress};

/// Most rows, and most totals, of one worker and protocol. Clients can choose codes and schemas.
const MAX_ROWS: usize = 1000;
/// Characters that are kept of a message or a schema.
const MAX_TEXT: usize = 512;

/// Which server gave which error.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ErrorSource {
    /// The hostgroup by which the server was chosen.
    pub hostgroup: HostgroupId,
    /// The server.
    pub server: ServerAddress,
    /// MySQL's error number or PostgreSQL's SQLSTATE.
    pub code: String,
}

/// Source, user and schema.
pub type ErrorKey = (ErrorSource, String, String);

/// The occurrences of one error.
#[derive(Clone, Debug)]
pub struct ErrorRow {
    /// How many.
    pub count: u64,
    /// Time of the first.
    pub first_seen: SystemTime,
    /// Time of the last.
    pub last_seen: SystemTime,
    /// Client address of the last.
    pub client: String,
    /// Text of the last.
    pub message: String,
}

impl ErrorRow {
    /// Adds these occurrences to `rows`.
    pub fn add_to(self, key: ErrorKey, rows: &mut BTreeMap<ErrorKey, Self>) {
        let Some(row) = rows.get_mut(&key) else {
            return drop(rows.insert(key, self));
        };
        row.count += self.count;
        row.first_seen = row.first_seen.min(self.first_seen);
        if self.last_seen >= row.last_seen {
            (row.last_seen, row.client, row.message) = (self.last_seen, self.client, self.message);
        }
    }
}

/// The errors of one worker and protocol.
#[derive(Debug, Default)]
pub struct ServerErrors {
    /// Since the last reset. When it is full, the row that was seen longest ago makes room.
    pub rows: BTreeMap<ErrorKey, ErrorRow>,
    /// Since the start. When it is full, new sources are left out.
    pub totals: BTreeMap<ErrorSource, u64>,
    /// The same for connections that could not be opened, or were lost.
    pub failures: BTreeMap<ErrorSource, u64>,
}

pub fn count(totals: &mut BTreeMap<ErrorSource, u64>, source: ErrorSource) {
    if totals.len() < MAX_ROWS || totals.contains_key(&source) {
        *totals.entry(source).or_default() += 1;
    }
}

impl ServerErrors {
    pub fn note(
        &mut self,
        source: ErrorSource,
        user: &str,
        schema: &str,
        client: &str,
        message: &str,
    ) {
        count(&mut self.totals, source.clone());
        let (now, cut) = (SystemTime::now(), |text: &str| {
            text.chars().take(MAX_TEXT).collect()
        });
        let row = ErrorRow {
            count: 1,
            first_seen: now,
            last_seen: now,
            client: client.into(),
            message: cut(message),
        };
        row.add_to((source, user.into(), cut(schema)), &mut self.rows);
        if self.rows.len() > MAX_ROWS
            && let Some(oldest) = self
                .rows
                .iter()
                .min_by_key(|(_, row)| row.last_seen)
                .map(|(key, _)| key.clone())
        {
            self.rows.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_codes_is_bounded_and_keeps_what_recurs() {
        let server = ServerAddress {
            host: "a".into(),
            port: 1,
        };
        let source = |code: usize| ErrorSource {
            hostgroup: HostgroupId(1),
            server: server.clone(),
            code: code.to_string(),
        };
        let mut errors = ServerErrors::default();
        for code in (1..=1100).flat_map(|code| [0, code]) {
            errors.note(source(code), "u", "s", "c", &"x".repeat(600));
        }
        assert_eq!(
            (
                errors.rows.len(),
                errors.totals.len(),
                errors.totals[&source(0)]
            ),
            (MAX_ROWS, MAX_ROWS, 1100)
        );
        let row = &errors.rows[&(source(0), "u".into(), "s".into())];
        assert_eq!((row.count, row.message.len()), (1100, MAX_TEXT));
    }
}
