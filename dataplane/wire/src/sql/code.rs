//! What stored code does to its session: the body of a routine, a trigger or a view, or a block.
//!
//! It is read by its words, not parsed. Whatever may leave state counts as leaving it.

use super::Names;

/// What a body does itself, without the routines that it calls.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Code {
    /// What it does that ties its client to the connection, as a phrase: "takes a lock".
    pub keeps: Option<&'static str>,
    /// It may change data, and so fire triggers.
    pub writes: bool,
    /// Its result may depend on a setting or on the role.
    pub reads_settings: bool,
    /// It asks for a number that the session has taken before: `lastval()`, `LAST_INSERT_ID()`.
    pub reads_numbers: bool,
    /// PostgreSQL: it sets a custom setting for a while. The connection never forgets the name.
    pub names_settings: bool,
    /// PostgreSQL: it sets a parameter for the rest of the transaction.
    pub sets_locally: bool,
    /// PL/pgSQL: it executes a text that it composes. The server is asked what that has left.
    pub is_dynamic: bool,
    /// What it leaves can be neither asked for nor reset, such as a library's variables. `keeps` is
    /// set too.
    pub hides_state: bool,
    /// Routines that it may call, in lower case. MySQL: `name` or `schema.name`.
    pub calls: Vec<Box<str>>,
    /// MySQL: names before a dot, in lower case. Those of schemas are among them.
    pub qualifiers: Vec<Box<str>>,
    /// MySQL: the qualifiers that can only be schemas.
    pub schemas: Vec<Box<str>>,
    /// The names in its statements. Those of tables and views are among them.
    pub names: Names,
}

impl Code {
    /// Notes the first reason only.
    pub fn keep(&mut self, reason: &'static str) {
        self.keeps.get_or_insert(reason);
    }

    /// Like [`Self::keep`], for state that the server can neither show nor reset.
    pub fn hide(&mut self, reason: &'static str) {
        self.hides_state = true;
        self.keep(reason);
    }

    /// Leaves each name once.
    pub(super) fn finished(mut self) -> Self {
        for names in [&mut self.calls, &mut self.qualifiers, &mut self.schemas] {
            names.sort_unstable();
            names.dedup();
        }
        self.names.compact();
        self
    }
}

/// A name as routines are looked up.
pub(super) fn lower(name: &[u8]) -> Box<str> {
    String::from_utf8_lossy(name).to_lowercase().into()
}

/// The tokens of a body, with words in lower case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Word<'a> {
    Plain(Box<str>),
    Quoted(Box<str>),
    String(&'a [u8]),
    Symbol(u8),
    UserVariable,
    Other,
}

impl<'a> Word<'a> {
    /// Reads tokens up to the end of their text.
    pub(super) fn all(mut next: impl FnMut() -> super::token::Token<'a>) -> Vec<Self> {
        use super::token::Token;
        std::iter::from_fn(|| {
            Some(match next() {
                Token::End => return None,
                Token::Word(_, text) => Self::Plain(lower(text)),
                Token::Quoted(text) => Self::Quoted(lower(text)),
                Token::String(text) => Self::String(text),
                Token::Symbol(symbol) => Self::Symbol(symbol),
                Token::UserVariable => Self::UserVariable,
                Token::Number(_) | Token::SystemVariable(..) => Self::Other,
            })
        })
        .collect()
    }

    /// Its text if it is a word without quotes; else empty.
    pub(super) fn plain(&self) -> &str {
        if let Self::Plain(text) = self {
            text
        } else {
            ""
        }
    }

    /// Its text if it may be a name.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Plain(text) | Self::Quoted(text) => Some(text),
            _ => None,
        }
    }
}

/// A place in a body.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'w, 'a> {
    pub(super) words: &'w [Word<'a>],
    pub(super) at: usize,
}

impl<'w, 'a> Cursor<'w, 'a> {
    /// The token so far ahead or behind; beyond the text, a semicolon.
    pub(super) fn get(self, offset: isize) -> &'w Word<'a> {
        const END: &Word<'static> = &Word::Symbol(b';');
        let at = self.at.checked_add_signed(offset);
        at.and_then(|at| self.words.get(at)).unwrap_or(END)
    }

    pub(super) fn word(self, offset: isize) -> &'w str {
        self.get(offset).plain()
    }

    /// PostgreSQL: whether a statement begins at this word.
    pub(super) fn begins_statement(self) -> bool {
        let follows_end = self.is(-1, b';')
            || matches!(self.word(-1), "begin" | "then" | "else" | "loop" | "atomic");
        let is_assigned = self.is(1, b':') || self.is(1, b'=') || self.is(1, b'.');
        follows_end && !is_assigned
    }

    pub(super) fn is(self, offset: isize, symbol: u8) -> bool {
        *self.get(offset) == Word::Symbol(symbol)
    }
}
