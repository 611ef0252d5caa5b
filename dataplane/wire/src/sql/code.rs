//! The effects of stored code on its session: of a routine, trigger, view or block.
//!
//! The code is scanned word by word, not parsed. The scan tells what the code may leave, never what
//! it has left.

use std::ops::Range;

use super::token::Token;
use super::{Lifelong, Names, Suspect, Suspects};

/// The most tokens that are searched for the ends of a call or statement.
pub(super) const REACH: usize = 2000;

/// The first words of a composed text that is a write or DDL.
const COMPOSED_VERBS: [&str; 17] = [
    "alter", "analyze", "comment", "create", "delete", "drop", "grant", "insert", "lock", "merge",
    "refresh", "reindex", "rename", "replace", "revoke", "truncate", "update",
];

/// The effects of a body itself, without the routines that it calls.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Code {
    /// The state that the code may leave, and that a server can be asked about.
    pub suspects: Suspects,
    /// Why the code pins its session without a question.
    pub keeps: Option<Lifelong>,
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
    /// MySQL: the server may report a changed session although the code leaves nothing, as for the
    /// SET of a local variable or the first read of a user variable.
    pub causes_report: bool,
    /// The code uses the connection's id, but does not compare it.
    pub stores_id: bool,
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
    /// Notes a reason to pin. Only the first is kept, except that a library's variables always count:
    /// they concern all dynamic SQL of the database.
    pub fn keep(&mut self, reason: Lifelong) {
        if self.keeps.is_none() || reason == Lifelong::Library {
            self.keeps = Some(reason);
        }
    }

    /// Whether the code runs a text that its literals show only in part.
    #[must_use]
    pub fn is_dynamic(&self) -> bool {
        self.suspects.has(&Suspect::Composed) || self.suspects.has(&Suspect::Anything)
    }

    /// Whether a session that runs this code may be pinned, or must follow what the code does.
    #[must_use]
    pub fn has_effects(&self) -> bool {
        self.keeps.is_some()
            || !self.suspects.is_empty()
            || self.reads_numbers
            || self.names_settings
            || self.sets_locally
            || self.causes_report
            || self.stores_id
    }

    /// Notes the call of `pg_backend_pid()` or `CONNECTION_ID()` at `call`.
    ///
    /// An audit row only stores the id. Code that finds rows by the id keeps session state in a table,
    /// unless that table is the server's own list of sessions.
    pub(super) fn note_connection_id(&mut self, call: Cursor<'_, '_>) {
        const COMPARES: [&str; 5] = ["where", "if", "elsif", "elseif", "when"];
        let is_within = |word: &&Word<'_>| **word != Word::Symbol(b';') && word.plain() != "then";
        let (before, after) = call.words.split_at(call.at);
        let mut before = before.iter().rev().take(REACH).take_while(is_within);
        let after = after.iter().take(REACH).take_while(is_within);
        let is_of_server = |name: &str| {
            name.starts_with("pg_stat_") || matches!(name, "pg_locks" | "processlist" | "threads")
        };
        let mut names = before.clone().chain(after).filter_map(Word::name);
        if names.any(is_of_server) {
            return;
        }
        let start = if call.is(-1, b'.') { -3 } else { -1 };
        let has_operator = call.is(start, b'=') || call.is(3, b'=');
        if has_operator && before.any(|word| COMPARES.contains(&word.plain())) {
            self.keep(Lifelong::ConnectionId);
        } else {
            self.stores_id = true;
        }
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
    UserVariable(Box<str>),
    SystemVariable { is_global: bool, name: Box<str> },
    Other,
}

impl<'a> Word<'a> {
    /// Reads tokens up to the end of `text`, each with its position there.
    pub(super) fn all(
        text: &[u8],
        mut next: impl FnMut() -> (Token<'a>, Range<usize>),
    ) -> (Vec<Self>, Vec<Range<usize>>) {
        std::iter::from_fn(|| {
            let (token, span) = next();
            let word = match token {
                Token::End => return None,
                Token::Word(_, text) => Self::Plain(lower(text)),
                Token::Quoted(text) => Self::Quoted(lower(text)),
                Token::String(text) => Self::String(text),
                Token::Symbol(symbol) => Self::Symbol(symbol),
                Token::UserVariable => Self::UserVariable(lower(&text[span.start + 1..span.end])),
                Token::SystemVariable(scope, name) => Self::SystemVariable {
                    is_global: scope.eq_ignore_ascii_case(b"global"),
                    name: lower(name),
                },
                Token::Number(_) => Self::Other,
            };
            Some((word, span))
        })
        .unzip()
    }

    /// The text of an unquoted word; empty for any other token.
    pub(super) fn plain(&self) -> &str {
        if let Self::Plain(text) = self {
            text
        } else {
            ""
        }
    }

    fn begins_write(&self) -> bool {
        let Self::String(text) = self else {
            return false;
        };
        let mut words = text.trim_ascii_start().split(u8::is_ascii_whitespace);
        (words.next()).is_some_and(|verb| COMPOSED_VERBS.contains(&&*lower(verb)))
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

    /// The position `offset` tokens further on.
    pub(super) fn after(self, offset: usize) -> Self {
        Self {
            at: self.at + offset,
            ..self
        }
    }

    /// Whether the expression here yields the text of a write or DDL. A variable does if each of its
    /// assignments does, or appends to it.
    pub(super) fn is_composed_write(self) -> bool {
        let variable = self.first_operand();
        // The limit bounds the work for a body that has little else than EXECUTEs.
        if matches!(variable, Word::String(_)) || self.words.len() > 5 * REACH {
            return variable.begins_write();
        }
        let values = (0..self.words.len()).filter_map(|at| Self { at, ..self }.value_of(variable));
        let mut operands = values
            .map(Self::first_operand)
            .filter(|operand| *operand != variable && operand.plain() != "null")
            .peekable();
        operands.peek().is_some() && operands.all(Word::begins_write)
    }

    /// The start of the value, if an assignment to `variable` begins here.
    fn value_of(self, variable: &Word<'_>) -> Option<Self> {
        if self.get(0) != variable {
            return None;
        }
        // A declaration has a type before its value.
        let operator = if self.get(1).name().is_some() { 2 } else { 1 };
        let mut value = self.after(operator);
        if value.is(0, b':') {
            value = value.after(1);
        }
        (value.is(0, b'=') || value.word(0) == "default").then(|| value.after(1))
    }

    /// The token that gives the text of the expression here its beginning.
    fn first_operand(self) -> &'w Word<'a> {
        let is_wrapper = |word: &&Word<'_>| {
            **word == Word::Symbol(b'(') || matches!(word.plain(), "format" | "concat")
        };
        let wrappers = self.words.iter().skip(self.at).take_while(is_wrapper);
        self.after(wrappers.count()).get(0)
    }
}
