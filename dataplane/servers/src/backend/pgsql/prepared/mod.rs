//! Prepared statements.
//!
//! A [`StatementText`] is what the lexer said of what a client wrote, a [`PreparedStatement`] what one client has prepared, and its [`ParsedStatement`]
//! what a server made of that: which types its parameters have and which rows it yields. Clients whose statements mean the same share them on server
//! connections. [`registry`] finds what is equal, [`held`] knows what one connection holds, by which [`name`].

mod held;
mod name;
mod registry;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorumsql_observe::statement::KnownStatement;
use quorumsql_wire::sql::StatementClass;
use xxhash_rust::xxh3::Xxh3;

use super::settings::Parameters;

pub(crate) use held::HeldStatements;
pub use name::{ServerName, is_ours, renamed};
pub use registry::Registry;

/// Ids are unique in the process, because a connection may go to another worker with its statements.
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

/// An id that nothing has.
pub fn next_id() -> u64 {
    NEXT_ID.fetch_add(1, Ordering::Relaxed)
}

/// A text with the parameter types that its client gave, and what the lexer said of it.
#[derive(Debug, Default)]
pub struct StatementText {
    pub id: u64,
    pub sql: Box<[u8]>,
    /// Oids as in Parse.
    pub types: Box<[u8]>,
    /// `client_encoding` of its text, if the client has named one and that matters.
    pub encoding: Option<Box<str>>,
    /// What its text scanned to, and what came of its last execution.
    pub scanned: Rc<KnownStatement>,
}

impl StatementText {
    /// The text of its client, if rules have rewritten that.
    pub fn written(&self) -> Option<&[u8]> {
        self.scanned.written.as_ref().map(|written| &*written.sql)
    }

    /// The bytes of both texts.
    pub fn bytes(&self) -> usize {
        self.sql.len() + self.scanned.written_len()
    }

    /// Whether it means the same to every server at any time: it names nothing, has no parameters and yields no rows.
    pub fn says_all(&self) -> bool {
        matches!(self.scanned.class, StatementClass::Transaction(_))
    }

    /// Whether what it means may depend on when it is parsed: a server reads 'now' and its like as a constant then.
    fn may_name_a_moment(&self) -> bool {
        const MOMENTS: [&[u8]; 4] = [b"now", b"today", b"tomorrow", b"yesterday"];
        let is_call = |rest: &[u8]| rest.trim_ascii_start().starts_with(b"(");
        let begins = |rest: &[u8]| {
            let named = |moment: &&&[u8]| {
                rest.get(..moment.len())
                    .is_some_and(|word| word.eq_ignore_ascii_case(moment))
            };
            MOMENTS
                .iter()
                .find(named)
                .is_some_and(|moment| !is_call(&rest[moment.len()..]))
        };
        self.sql.iter().any(|byte| matches!(byte, b'\'' | b'$'))
            && (0..self.sql.len()).any(|at| begins(&self.sql[at..]))
    }
}

/// What a server has made of a text. Statements are shared only if all of it is equal.
#[derive(Debug, Default)]
pub struct ParsedStatement {
    /// By which connections know that they hold it.
    pub id: u64,
    pub text: Rc<StatementText>,
    /// Under which it was parsed: literals and names take their meaning from them.
    pub settings: Arc<Parameters>,
    /// Oids of its parameters.
    pub types: Box<[u8]>,
    /// [`shape`] of its rows.
    pub rows: u64,
    /// The connection was in a state that no other client can have been in.
    pub is_private: bool,
}

/// A prepared statement of one client.
#[derive(Clone, Debug, Default)]
pub struct PreparedStatement {
    id: u64,
    pub text: Rc<StatementText>,
    /// `None` until a server has said it.
    pub parsed: Option<Rc<ParsedStatement>>,
}

impl PreparedStatement {
    /// One that a server is to parse.
    pub fn new(text: Rc<StatementText>) -> Self {
        Self {
            id: next_id(),
            text,
            parsed: None,
        }
    }

    /// By which a connection knows that it holds the statement.
    pub fn key(&self) -> u64 {
        self.parsed.as_ref().map_or(self.id, |parsed| parsed.id)
    }

    /// The same for a copy that no other client gets.
    pub fn private_key(&self) -> u64 {
        !self.id
    }

    /// The same before it was known what it means.
    pub fn id(&self) -> u64 {
        self.id
    }
}

/// A client's prepared statements by its names for them; the unnamed one has the empty name. Most clients have few: comparing is cheaper than hashing.
pub type Names = BTreeMap<Box<[u8]>, PreparedStatement>;

/// What a RowDescription (or the empty NoData) says that a plan may not change, in one number: names, types and type modifiers of the columns.
pub fn shape(description: &[u8]) -> u64 {
    let mut hash = Xxh3::new();
    let mut rest = description.get(2..).unwrap_or_default();
    // Behind the name: table (4), column (2), type (4), its length (2), modifier (4), format (2).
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
                .may_name_a_moment(),
                expected,
                "{sql}"
            );
        }
    }
}
