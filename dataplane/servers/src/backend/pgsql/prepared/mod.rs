//! PostgreSQL prepared statements, shared among clients on server connections.
//!
//! A [`StatementText`] is a client's SQL with the lexer's findings. A [`PreparedStatement`] is one
//! client's statement. Its [`ParsedStatement`] is the server's description: parameter types and row
//! shape. Clients share a server-side statement only if all of these agree.
//!
//! A worker's [`Registry`] finds equal statements. `HeldStatements` lists the statements on one
//! connection, where each has a [`ServerName`]. A [`StatementMap`] maps messages between the two.

mod detached;
mod held;
mod map;
mod name;
mod registry;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorumsql_observe::statement::KnownStatement;
use quorumsql_wire::sql::{Dialect, StatementClass, lexemes};
use xxhash_rust::xxh3::Xxh3;

use super::settings::Parameters;

pub use detached::DetachedPrepared;
pub(crate) use held::HeldStatements;
pub use map::{ChangedRows, ClientParse, Location, Original, StatementMap, may_be_of_sql};
pub use name::{ServerName, is_ours, renamed};
pub use registry::Registry;

/// The words that a server turns into constants when it parses a literal of a time.
pub(super) const TIME_LITERALS: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// Ids are unique in the process, because a connection may go to another worker with its
/// statements.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// Returns a new id, never 0.
pub fn next_id() -> u64 {
    NEXT_ID.fetch_add(1, Ordering::Relaxed)
}

/// The settings under which a text is read, as far as they matter for that text.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct TextMode<'a> {
    /// The `client_encoding`, if the text is not ASCII and its session has a known one.
    pub encoding: Option<&'a str>,
    /// The text has a backslash, and `standard_conforming_strings` is off.
    pub has_backslash_escapes: bool,
}

/// A statement's SQL, the parameter types that its client gave, and the lexer's findings.
#[derive(Debug, Default)]
pub struct StatementText {
    /// A unique id, from [`next_id`].
    pub id: u64,
    /// The text that is sent to servers.
    pub sql: Box<[u8]>,
    /// The parameter type OIDs, encoded as in Parse.
    pub types: Box<[u8]>,
    /// See [`TextMode::encoding`].
    pub encoding: Option<Box<str>>,
    /// See [`TextMode::has_backslash_escapes`].
    pub has_backslash_escapes: bool,
    /// A backslash stands before a quote, so the mode decides where a string ends.
    pub has_escaped_quote: bool,
    /// The lexer's findings, and the outcome of the last execution.
    pub scanned: Rc<KnownStatement>,
}

impl StatementText {
    /// The client's original text, if rules have rewritten it.
    pub fn written(&self) -> Option<&[u8]> {
        self.scanned.written.as_ref().map(|written| &*written.sql)
    }

    /// The mode in which the text was scanned.
    #[inline]
    pub fn mode(&self) -> TextMode<'_> {
        TextMode {
            encoding: self.encoding.as_deref(),
            has_backslash_escapes: self.has_backslash_escapes,
        }
    }

    /// Whether [`Registry::text`] may return this text for these arguments.
    #[inline]
    pub fn is(
        &self,
        (sql, mode): (&[u8], TextMode<'_>),
        written: Option<&[u8]>,
        types: &[u8],
    ) -> bool {
        *self.sql == *sql
            && *self.types == *types
            && self.mode() == mode
            && self.written() == written
    }

    /// The combined length of the sent text, the original text and the parameter types.
    pub fn bytes(&self) -> usize {
        self.sql.len() + self.scanned.original_len() + self.types.len()
    }

    /// The bytes of memory that the text takes, with the lexer's findings.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.sql.len() + self.types.len() + self.scanned.bytes(self.sql.len())
    }

    /// Whether the statement means the same on every server at any time. Transaction control does:
    /// it names no object, has no parameters and returns no rows.
    pub fn needs_no_description(&self) -> bool {
        matches!(self.scanned.class, StatementClass::Transaction(_))
    }

    /// Whether a server chooses the columns anew at each execution: FETCH and EXECUTE return those
    /// of the cursor or statement that has the name then.
    pub fn has_varying_columns(&self) -> bool {
        let sql = String::from_utf8_lossy(&self.sql);
        let first = lexemes(Dialect::Pgsql, &sql).next();
        let verb = first.and_then(|it| sql.get(it.span)).unwrap_or_default();
        verb.eq_ignore_ascii_case("fetch") || verb.eq_ignore_ascii_case("execute")
    }

    /// Whether the meaning may depend on the time of parsing: a server turns literals such as
    /// `'now'` into constants when it parses them.
    fn may_have_time_literal(&self) -> bool {
        let is_call = |rest: &[u8]| rest.trim_ascii_start().starts_with(b"(");
        let begins = |rest: &[u8]| {
            let named = |moment: &&&str| {
                rest.get(..moment.len())
                    .is_some_and(|word| word.eq_ignore_ascii_case(moment.as_bytes()))
            };
            TIME_LITERALS
                .iter()
                .find(named)
                .is_some_and(|moment| !is_call(&rest[moment.len()..]))
        };
        self.sql.iter().any(|byte| matches!(byte, b'\'' | b'$'))
            && (0..self.sql.len()).any(|at| begins(&self.sql[at..]))
    }
}

/// A server's description of a text. Clients share a statement only if the descriptions are equal.
#[derive(Debug, Default)]
pub struct ParsedStatement {
    /// The key under which connections hold the statement.
    pub id: u64,
    /// The text that the server described.
    pub text: Rc<StatementText>,
    /// The settings under which the text was parsed, which give its literals and names their
    /// meaning.
    pub settings: Arc<Parameters>,
    /// The parameter type OIDs.
    pub types: Box<[u8]>,
    /// The [`shape`] of the result rows.
    pub rows: u64,
    /// The text was parsed under state of its session alone, such as `SET LOCAL`, and is never
    /// shared.
    pub is_private: bool,
}

impl ParsedStatement {
    /// The bytes of memory that the description takes besides its text.
    fn memory(&self) -> usize {
        size_of::<Self>() + self.types.len() + self.settings.bytes()
    }
}

/// A prepared statement of one client.
#[derive(Clone, Debug, Default)]
pub struct PreparedStatement {
    id: u64,
    /// The statement's text.
    pub text: Rc<StatementText>,
    /// The server's description; `None` until it arrives.
    pub parsed: Option<Rc<ParsedStatement>>,
}

impl PreparedStatement {
    /// A statement that no server has described yet.
    pub fn new(text: Rc<StatementText>) -> Self {
        Self {
            id: next_id(),
            text,
            parsed: None,
        }
    }

    /// The key under which connections hold the statement: shared once it is described, else
    /// [`Self::id`].
    pub fn key(&self) -> u64 {
        self.parsed.as_ref().map_or(self.id, |parsed| parsed.id)
    }

    /// The bytes of memory that the statement would take if it shared nothing.
    pub fn memory(&self) -> usize {
        self.text.memory() + self.parsed.as_deref().map_or(0, ParsedStatement::memory)
    }

    /// The key of a copy that no other client uses.
    pub fn private_key(&self) -> u64 {
        !self.id
    }

    /// The statement's own id, which is its key until a server has described it.
    pub fn id(&self) -> u64 {
        self.id
    }
}

/// A client's prepared statements by name; the unnamed statement has the empty name. Most clients
/// have few, so comparing is cheaper than hashing.
pub type Names = BTreeMap<Box<[u8]>, PreparedStatement>;

/// Hashes the parts of a RowDescription that must not change when a statement is planned again:
/// column names, types and type modifiers. NoData has an empty `description`.
pub fn shape(description: &[u8]) -> u64 {
    let mut hash = Xxh3::new();
    let mut rest = description.get(2..).unwrap_or_default();
    // After the name: table (4), column (2), type (4), type length (2), modifier (4), format (2).
    while let Some(end) = rest.iter().position(|byte| *byte == 0)
        && let Some(field) = rest.get(end + 1..end + 19)
    {
        hash.update(&rest[..=end]);
        hash.update(&field[6..10]);
        hash.update(&field[12..16]);
        rest = &rest[end + 19..];
    }
    hash.digest()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shape_of_rows_is_names_and_types() {
        let row = |name: &str, table: u8, kind: u8, format: u8| {
            let field = [
                0, 0, 0, table, 0, 1, 0, 0, 0, kind, 0, 4, 0xff, 0xff, 0xff, 0xff, 0, format,
            ];
            [&b"\0\x01"[..], name.as_bytes(), b"\0", &field].concat()
        };
        let a = shape(&row("a", 1, 23, 0));
        assert_eq!(a, shape(&row("a", 2, 23, 1)));
        for other in [
            row("b", 1, 23, 0),
            row("a", 1, 25, 0),
            [&row("a", 1, 23, 0)[..], &row("b", 1, 23, 0)[2..]].concat(),
            Vec::new(),
        ] {
            assert_ne!(a, shape(&other));
        }
    }

    #[test]
    fn a_moment_is_a_constant_only_in_quotes() {
        for (sql, expected) in [
            ("INSERT INTO t VALUES ('Now')", true),
            ("SELECT $$today$$::date", true),
            ("SELECT 'x' WHERE t < now()", false),
            ("SELECT now () - '1 day'::interval", false),
            ("SELECT now FROM t", false),
            ("SELECT 'x'", false),
        ] {
            assert_eq!(
                StatementText {
                    sql: sql.as_bytes().into(),
                    ..StatementText::default()
                }
                .may_have_time_literal(),
                expected,
                "{sql}"
            );
        }
    }
}
