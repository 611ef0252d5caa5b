//! Emulates `DISTANCE()` for MySQL servers that lack it, in hostgroups whose `vector_mode` is
//! `emulate`.
//!
//! A [`VectorIndex`] outside the data plane supplies the keys of the nearest rows. The server is
//! asked which of those rows exist and meet the WHERE condition. It then runs the client's
//! statement with those keys in place of the call, and its result is relayed like any other.
//!
//! This module builds the SQL texts. The MySQL session runs them on its own server connection
//! (`dataplane/src/frontend/mysql/send/nearest.rs`).

pub mod keys;
pub mod statements;

use std::future::Future;
use std::pin::Pin;

use quorumsql_errors::{ErrorMessage, NodeError};
use quorumsql_wire::mysql::ErrPacket;
use quorumsql_wire::sql::{
    DistanceFrom, Effects, StatementClass, StatementFacts, Unsupported, WorkloadClass,
};

/// The maximum of a statement's LIMIT plus OFFSET.
pub const MAX_ROWS: usize = 1000;
/// The maximum number of rows that meet the condition and are passed to the index to choose from.
pub const MAX_LISTED: usize = 50_000;
/// The maximum number of nearest rows to test against the condition, when too many rows meet it to
/// list them.
pub const MAX_CANDIDATES: usize = 10_000;
/// The maximum size of a generated statement or a list of keys. A server closes the connection if a
/// packet is too long.
pub const MAX_BYTES: usize = 4 << 20;

/// A pending answer from the index. Dropping it cancels the request.
pub type Reply<T> = Pin<Box<dyn Future<Output = Result<T, IndexError>> + Send>>;

/// A nearest-neighbour index over table rows. Implementations must time out their own replies.
pub trait VectorIndex: Send + Sync {
    /// Describes the index on a column, or returns `None` if the column has none.
    fn describe(
        &self,
        schema: String,
        table: String,
        column: String,
    ) -> Reply<Option<IndexedColumn>>;

    /// Finds the nearest rows, nearest first. Rows at equal distance always come in the same order.
    fn nearest(&self, search: Search) -> Reply<Vec<Neighbor>>;
}

/// An indexed column: the source table that its vectors were computed from.
#[derive(Clone, Debug)]
pub struct IndexedColumn {
    /// The id of the source in the index.
    pub source_id: i64,
    /// Identifies the source's target and table. A search fails if this has changed, because the
    /// client's privileges were checked only for the old table.
    pub origin: String,
    /// The table's schema.
    pub schema: String,
    /// The table's name.
    pub table: String,
    /// The table's key column.
    pub key: String,
    /// The indexed columns. Distances reveal their content, so the client must be allowed to read
    /// them.
    pub columns: Vec<String>,
    /// The default metric, for a call that names none.
    pub metric: String,
}

/// A request for the nearest rows.
#[derive(Clone, Debug)]
pub struct Search {
    /// [`IndexedColumn::source_id`].
    pub source_id: i64,
    /// [`IndexedColumn::origin`].
    pub origin: String,
    /// The query vector, or the question.
    pub from: DistanceFrom,
    /// The name of the distance metric, in upper case.
    pub metric: String,
    /// The number of rows wanted. The index returns fewer only if it has no more.
    pub rows: usize,
    /// The keys to choose from; `None` = all.
    pub among: Option<Vec<String>>,
}

/// A row found by a search.
#[derive(Clone, Debug)]
pub struct Neighbor {
    /// The row's key as text; a binary key is in hexadecimal digits.
    pub key: String,
    /// The distance from the query vector; always finite.
    pub distance: f64,
}

/// A failure of the vector index.
#[derive(Clone, Debug, thiserror::Error)]
pub enum IndexError {
    /// The vector or the metric is invalid.
    #[error("Incorrect arguments to DISTANCE: {0}")]
    Arguments(String),
    /// The index cannot answer now; the client may retry.
    #[error("DISTANCE() has no index to ask: {0}")]
    Unavailable(String),
}

/// The reason why a nearest-rows query cannot be emulated.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The index failed.
    #[error(transparent)]
    Index(#[from] IndexError),
    /// The argument is neither a vector nor a question.
    #[error(
        "Incorrect arguments to DISTANCE: a vector is a list of numbers, such as '[1, 0.5]', and a \
         question is a text in UTF-8"
    )]
    Vector,
    /// The statement has another form, or its column has no index.
    #[error(
        "DISTANCE() is not supported {0}. It is supported only for a column in vector_columns, and \
         in this form: SELECT ... FROM table [WHERE ...] ORDER BY DISTANCE(column, \
         STRING_TO_VECTOR('[1, 0.5]'), 'COSINE') LIMIT k. The second argument may also be a \
         question as text, or a parameter. The select list may repeat the call, with the same values"
    )]
    Form(Unsupported),
    /// LIMIT plus OFFSET exceeds [`MAX_ROWS`].
    #[error("DISTANCE() is emulated for up to {MAX_ROWS} rows, LIMIT and OFFSET together")]
    Rows,
    /// Too many rows meet the condition to list them, but too few of the nearest rows do.
    #[error(
        "DISTANCE() with this filter needs a full scan: more than {MAX_LISTED} rows or 4 MiB of \
         keys meet it, but too few of the {MAX_CANDIDATES} nearest"
    )]
    Filter,
    /// The rewritten statement would exceed [`MAX_BYTES`].
    #[error("DISTANCE() would need a statement of more than 4 MiB; ask for fewer rows")]
    Length,
    /// The open transaction has written rows, which the index cannot contain yet.
    #[error(
        "DISTANCE() is not emulated in a transaction that has written: the index lacks its rows"
    )]
    Written,
    /// A temporary table has the indexed table's name.
    #[error("DISTANCE() is not emulated while a temporary table hides the indexed one")]
    Hidden,
    /// The key column has an unsupported type.
    #[error("DISTANCE() needs a key that is an exact number, a string, a DATE or a DATETIME")]
    KeyType,
    /// The session's character set cannot carry the table's identifiers.
    #[error("DISTANCE() needs the character set utf8mb4 for the names of this table")]
    Names,
}

impl Refusal {
    /// The error for the client.
    pub fn error(&self) -> ErrorMessage {
        let error = match self {
            Self::Index(IndexError::Unavailable(_)) => NodeError::NoVectorIndex,
            Self::Index(IndexError::Arguments(_)) | Self::Vector => NodeError::WrongArguments,
            Self::Form(_)
            | Self::Rows
            | Self::Filter
            | Self::Length
            | Self::Written
            | Self::Hidden
            | Self::KeyType
            | Self::Names => NodeError::NotSupported,
        };
        error.with(self.to_string())
    }
}

/// The refusal that replaces a server's error, if that says that `DISTANCE()` does not exist. The
/// server goes first, because it may have a stored function of that name. `unsupported` is the part
/// that the search has found, if the statement has come that far.
pub fn form_error(
    facts: &StatementFacts,
    unsupported: Option<Unsupported>,
    error: &ErrPacket,
) -> Option<Refusal> {
    const DISTANCES: [&str; 2] = ["distance", "vector_distance"];
    const CONVERSIONS: [&str; 2] = ["string_to_vector", "to_vector"];
    let is_distance = |name: &str| DISTANCES.contains(&name);
    if !error.kind().is_function_hidden() || !facts.calls.iter().any(|name| is_distance(name)) {
        return None;
    }
    let message = error.message.to_ascii_lowercase();
    let mut words = message.split([' ', '.', '\'']);
    let is_meant = words.any(|word| is_distance(word) || CONVERSIONS.contains(&word));
    is_meant.then(|| Refusal::Form(unsupported.unwrap_or_else(|| why_not_searched(facts))))
}

/// The part that has kept a statement from the search, which takes only those of the class `vector`
/// that are [repeatable](is_repeatable).
fn why_not_searched(facts: &StatementFacts) -> Unsupported {
    let has = |effects| facts.effects.contains(effects);
    match facts.class {
        _ if has(Effects::MULTI) => Unsupported::Statement,
        StatementClass::LockingRead => Unsupported::Lock,
        class if class != StatementClass::Read => Unsupported::Statement,
        _ if facts.workload != WorkloadClass::Vector => Unsupported::Metric,
        _ if !facts.calls_only_vectors => Unsupported::StoredFunction,
        _ if has(Effects::CALC_FOUND_ROWS) => Unsupported::FoundRows,
        _ if has(Effects::AMBIGUOUS) || has(Effects::SETS_FOR_ITSELF) => Unsupported::Comment,
        _ => Unsupported::SessionState,
    }
}

/// Whether parts of the statement can run ahead of it, and repeatedly, without side effects.
pub fn is_repeatable(facts: &StatementFacts) -> bool {
    const HARMLESS: Effects = Effects::CALLS_UNKNOWN
        .with(Effects::NAMES_SETTING)
        .with(Effects::USER_VARIABLE)
        .with(Effects::NAMES_USER_VARIABLE);
    facts.class == StatementClass::Read
        && facts.calls_only_vectors
        && facts.effects.without(HARMLESS).is_empty()
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::{ScanOptions, scan_mysql};

    use super::*;

    #[test]
    fn a_statement_that_is_not_searched_is_refused_by_name() {
        let cases = "\
            Lock | SELECT a FROM t ORDER BY @ LIMIT 1 FOR UPDATE
            Statement | DELETE FROM t ORDER BY @ LIMIT 1
            Statement | SELECT 1; SELECT a FROM t ORDER BY @ LIMIT 1
            Metric | SELECT a FROM t ORDER BY DISTANCE(v, '[1]') LIMIT 1
            StoredFunction | SELECT mine(a) FROM t ORDER BY @ LIMIT 1
            FoundRows | SELECT SQL_CALC_FOUND_ROWS a FROM t ORDER BY @ LIMIT 1
            SessionState | SELECT LAST_INSERT_ID() FROM t ORDER BY @ LIMIT 1";
        let mut facts = StatementFacts::new();
        for (expected, sql) in cases.lines().filter_map(|line| line.split_once(" | ")) {
            let sql = sql.replace('@', "DISTANCE(v, '[1]', 'DOT')");
            scan_mysql(sql.as_bytes(), &ScanOptions::MYSQL, &mut facts);
            assert!(
                facts.workload != WorkloadClass::Vector || !is_repeatable(&facts),
                "{sql}"
            );
            assert_eq!(
                format!("{:?}", why_not_searched(&facts)),
                expected.trim(),
                "{sql}"
            );
        }
    }
}
