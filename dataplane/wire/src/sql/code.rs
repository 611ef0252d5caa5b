//! The effects of stored code on its session: of a routine, trigger, view or block.
//!
//! The code is scanned word by word, not parsed. Anything that may leave state counts as leaving
//! it.

use super::Names;

/// The effects of a body itself, without the routines that it calls.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Code {
    /// Why the code pins its session, as a phrase: "takes a lock".
    pub keeps: Option<&'static str>,
    /// The code may change data, and so fire triggers.
    pub writes: bool,
    /// The code's result may depend on a setting or on the role.
    pub reads_settings: bool,
    /// The code reads the session's last generated id: `lastval()`, `LAST_INSERT_ID()`.
    pub reads_numbers: bool,
    /// PostgreSQL: the code sets a custom setting temporarily. The connection never forgets the
    /// name.
    pub names_settings: bool,
    /// PostgreSQL: the code sets a parameter for the rest of the transaction.
    pub sets_locally: bool,
    /// PL/pgSQL: the code runs dynamic SQL, so the server is asked afterwards for leftover state.
    pub is_dynamic: bool,
    /// The code leaves state that the server can neither show nor reset, such as a library's
    /// variables. `keeps` is set too.
    pub hides_state: bool,
    /// The routines that the code may call, in lower case. MySQL: `name` or `schema.name`.
    pub calls: Vec<Box<str>>,
    /// MySQL: the names before a dot, in lower case, which include all schemas.
    pub qualifiers: Vec<Box<str>>,
    /// MySQL: the qualifiers that can only be schemas.
    pub schemas: Vec<Box<str>>,
    /// The names in the code's statements, which include all tables and views.
    pub names: Names,
}

impl Code {
    /// Notes a reason to pin. Only the first reason is kept.
    pub fn keep(&mut self, reason: &'static str) {
        self.keeps.get_or_insert(reason);
    }

    /// Like [`Self::keep`], for state that the server can neither show nor reset.
    pub fn hide(&mut self, reason: &'static str) {
        self.hides_state = true;
        self.keep(reason);
    }

    /// Whether a session that runs this code is pinned, or must follow what the code does.
    #[must_use]
    pub fn has_effects(&self) -> bool {
        self.keeps.is_some()
            || self.reads_numbers
            || self.names_settings
            || self.sets_locally
            || self.is_dynamic
    }

    /// Removes duplicate names.
    pub(super) fn finished(mut self) -> Self {
        for names in [&mut self.calls, &mut self.qualifiers, &mut self.schemas] {
            names.sort_unstable();
            names.dedup();
        }
        self.names.compact();
        self
    }
}

/// A name in lower case, as routines are looked up.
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

    /// The text of an unquoted word; empty for any other token.
    pub(super) fn plain(&self) -> &str {
        if let Self::Plain(text) = self {
            text
        } else {
            ""
        }
    }

    /// The text of a token that may be a name.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Plain(text) | Self::Quoted(text) => Some(text),
            _ => None,
        }
    }
}

/// A position in a body.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'w, 'a> {
    pub(super) words: &'w [Word<'a>],
    pub(super) at: usize,
}

impl<'w, 'a> Cursor<'w, 'a> {
    /// The token at `offset` from the cursor. Outside the text, that is a semicolon.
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
