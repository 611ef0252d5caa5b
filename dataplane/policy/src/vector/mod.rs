//! `DISTANCE()` for MySQL servers that have none, in hostgroups with `vector_mode` `emulate`.
//!
//! An index outside the data plane knows the keys of the nearest rows. The server says which of
//! them exist and meet the condition. Then it gets the client's statement with these keys in the
//! place of the call, and its answer is relayed like any other. `frontend/mysql/nearest.rs` has
//! the dialogue.

pub mod keys;
pub mod statements;

use std::future::Future;
use std::pin::Pin;

use quorumsql_wire::mysql::error_code::{self, ErrorCode};
use quorumsql_wire::sql::{Effects, StatementClass, StatementFacts};

/// The most rows of a statement: its limit and its offset together.
pub const MAX_ROWS: usize = 1000;
/// The most rows that meet a condition and are listed for the index to choose from.
pub const MAX_LISTED: usize = 50_000;
/// The most nearest rows that are tried against a condition which more rows meet.
pub const MAX_CANDIDATES: usize = 10_000;
/// The longest statement or list of keys. A server closes a connection over too long a packet.
pub const MAX_BYTES: usize = 4 << 20;

/// What an index will answer. Dropping it withdraws the question.
pub type Reply<T> = Pin<Box<dyn Future<Output = Result<T, IndexError>> + Send>>;

/// Knows the vectors of rows. It limits the time of its replies.
pub trait VectorIndex: Send + Sync {
    /// What is indexed for a column; `None` = nothing.
    fn describe(&self, schema: String, table: String, column: String) -> Reply<Option<Indexed>>;

    /// The nearest rows, the nearest first. Equal distances always come in the same order.
    fn nearest(&self, search: Search) -> Reply<Vec<Neighbor>>;
}

/// The table from which a column's vectors were made.
#[derive(Clone, Debug)]
pub struct Indexed {
    /// Its id in the index.
    pub source_id: i64,
    /// Changes when the source is given another table, whose rights are not checked then.
    pub origin: String,
    /// Its schema.
    pub schema: String,
    /// Its name.
    pub table: String,
    /// Its key.
    pub key: String,
    /// Distances tell about these columns, so a client must have the right to read them.
    pub columns: Vec<String>,
    /// For a call that names none.
    pub metric: String,
}

/// A question for the nearest rows.
#[derive(Clone, Debug)]
pub struct Search {
    /// [`Indexed::source_id`].
    pub source_id: i64,
    /// [`Indexed::origin`].
    pub origin: String,
    /// The vector.
    pub vector: Vec<f32>,
    /// In capitals.
    pub metric: String,
    /// Fewer come only if there are no more.
    pub rows: usize,
    /// The keys to choose from; `None` = all.
    pub among: Option<Vec<String>>,
}

/// A row near a vector.
#[derive(Clone, Debug)]
pub struct Neighbor {
    /// Its key as text; a binary one in hexadecimal digits.
    pub key: String,
    /// A finite number.
    pub distance: f64,
}

/// Why an index gives no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum IndexError {
    /// The vector or the metric is wrong.
    #[error("Incorrect arguments to DISTANCE: {0}")]
    Arguments(String),
    /// It cannot answer at present.
    #[error("DISTANCE() has no index to ask: {0}")]
    Unavailable(String),
}

/// Why a statement that has the shape is not answered.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("Incorrect arguments to DISTANCE: a vector is a list of numbers, such as '[1, 0.5]'")]
    Vector,
    #[error("DISTANCE() is not emulated in prepared statements; send the statement as text")]
    Prepared,
    #[error("DISTANCE() is emulated for up to {MAX_ROWS} rows, LIMIT and OFFSET together")]
    Rows,
    #[error(
        "DISTANCE() with this filter needs a full scan: more than {MAX_LISTED} rows or 4 MiB of \
         keys meet it, but too few of the {MAX_CANDIDATES} nearest"
    )]
    Filter,
    #[error("DISTANCE() would need a statement of more than 4 MiB; ask for fewer rows")]
    Length,
    #[error(
        "DISTANCE() is not emulated in a transaction that has written: the index lacks its rows"
    )]
    Written,
    #[error("DISTANCE() is not emulated while a temporary table hides the indexed one")]
    Hidden,
    #[error("DISTANCE() needs a key that is an exact number, a string, a DATE or a DATETIME")]
    KeyType,
    #[error("DISTANCE() needs the character set utf8mb4 for the names of this table")]
    Names,
}

impl Refusal {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Index(IndexError::Unavailable(_)) => error_code::UNKNOWN,
            Self::Index(IndexError::Arguments(_)) | Self::Vector => error_code::WRONG_ARGUMENTS,
            Self::Prepared => error_code::UNSUPPORTED_PREPARE,
            Self::Rows
            | Self::Filter
            | Self::Length
            | Self::Written
            | Self::Hidden
            | Self::KeyType
            | Self::Names => error_code::NOT_SUPPORTED,
        }
    }
}

/// Whether parts of a statement may run before it, and several times, without a trace.
pub fn is_repeatable(facts: &StatementFacts) -> bool {
    const HARMLESS: Effects = Effects::CALLS_UNKNOWN
        .with(Effects::NAMES_SETTING)
        .with(Effects::USER_VARIABLE);
    facts.class == StatementClass::Read
        && facts.calls_only_vectors
        && facts.effects.without(HARMLESS).is_empty()
}
