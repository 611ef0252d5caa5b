//! The rows of `stats_*_errors`, and the counts of errors by server for the metrics.

use std::collections::BTreeMap;
use std::time::SystemTime;

use quorumsql_types::{HostgroupId, ServerAddress};

/// The maximum size of each map of one worker and protocol. Clients can choose error codes and
/// schemas, so the maps need a bound.
const MAX_ROWS: usize = 1000;
/// Messages and schema names are truncated to this many characters.
const MAX_TEXT: usize = 512;

/// An error code, and the server that it came from.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ErrorSource {
    /// The hostgroup by which the server was chosen.
    pub hostgroup: HostgroupId,
    /// The server's address.
    pub server: ServerAddress,
    /// MySQL's error number or PostgreSQL's SQLSTATE.
    pub code: String,
}

impl ErrorSource {
    /// An error that the node itself has sent to a client. The source has no server.
    pub fn of_node(code: String) -> Self {
        Self {
            hostgroup: HostgroupId(0),
            server: ServerAddress {
                host: "".into(),
                port: 0,
            },
            code,
        }
    }

    /// Whether the source comes from [`Self::of_node`].
    pub fn is_node(&self) -> bool {
        self.server.host.is_empty()
    }
}

/// The key of a row of `stats_*_errors`: the source, the user and the schema.
pub type ErrorKey = (ErrorSource, String, String);

/// The occurrences of one error.
#[derive(Clone, Debug)]
pub struct ErrorRow {
    /// The number of occurrences.
    pub count: u64,
    /// The time of the first occurrence.
    pub first_seen: SystemTime,
    /// The time of the last occurrence.
    pub last_seen: SystemTime,
    /// The client address of the last occurrence.
    pub client: String,
    /// The error message of the last occurrence.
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
    /// The errors since the last reset. A full map evicts the row that was seen least recently.
    pub rows: BTreeMap<ErrorKey, ErrorRow>,
    /// The error counts since the process started. A full map ignores new sources.
    pub totals: BTreeMap<ErrorSource, u64>,
    /// Like `totals`, for connections that could not be opened or were lost.
    pub failures: BTreeMap<ErrorSource, u64>,
}

/// Counts one occurrence of `source`, unless `totals` is full and `source` is new.
pub fn count(totals: &mut BTreeMap<ErrorSource, u64>, source: ErrorSource) {
    if totals.len() < MAX_ROWS || totals.contains_key(&source) {
        *totals.entry(source).or_default() += 1;
    }
}

impl ServerErrors {
    /// Records an error that a server has returned.
    pub fn note(
        &mut self,
        source: ErrorSource,
        user: &str,
        schema: &str,
        client: &str,
        message: &str,
    ) {
        count(&mut self.totals, source.clone());
        self.add_row(source, user, schema, client, message);
    }

    /// Shows an error in `stats_*_errors`, and counts it for no metric.
    pub fn add_row(
        &mut self,
        source: ErrorSource,
        user: &str,
        schema: &str,
        client: &str,
        message: &str,
    ) {
        let now = SystemTime::now();
        let cut = |text: &str| text.chars().take(MAX_TEXT).collect();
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
