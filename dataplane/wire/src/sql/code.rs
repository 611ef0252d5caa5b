//! The words of stored code: of a routine, trigger, view or block.
//!
//! The code is scanned word by word, not parsed. The scan tells what the code may leave, never what
//! it has left.

use std::ops::Range;

use super::token::Token;
use super::{CodeEffects, Lifelong, Names, Suspect};

/// The most tokens that are searched for the ends of a call or statement.
const REACH: usize = 2000;

/// What the words of a body show.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Code {
    /// The effects of the body itself, without the code that it runs.
    pub effects: CodeEffects,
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
    /// Whether a session that runs this code may be pinned, or must follow what the code does.
    #[must_use]
    pub fn has_effects(&self) -> bool {
        let effects = &self.effects;
        effects.keeps.is_some()
            || effects.suspects.iter().any(|it| *it != Suspect::Created)
            || effects.reads_numbers
            || effects.names_settings
            || effects.sets_locally
            || effects.hides_warnings
            || effects.lists_statements
            || effects.causes_report
            || self.stores_id
    }

    /// Notes the call of `pg_backend_pid()` or `CONNECTION_ID()` at `call`.
    ///
    /// An audit row only stores the id. Code that finds rows by the id keeps session state in a table,
    /// unless that table is the server's own list of sessions.
    pub(super) fn note_connection_id(&mut self, call: Cursor<'_>) {
        const COMPARES: [&str; 5] = ["where", "if", "elsif", "elseif", "when"];
        let is_within = |here: &Cursor<'_>| !here.is(0, b';') && here.word(0) != "then";
        let earlier = Cursor::all(&call.words[..call.at]).rev();
        let mut before = earlier.take(REACH).take_while(is_within);
        let after = call.nearby().take_while(is_within);
        let is_of_server = |name: &str| {
            name.starts_with("pg_stat_") || matches!(name, "pg_locks" | "processlist" | "threads")
        };
        let mut names = before.clone().chain(after).filter_map(|here| here.name(0));
        if names.any(is_of_server) {
            return;
        }
        let start = if call.is(-1, b'.') { -3 } else { -1 };
        let has_operator = call.is(start, b'=') || call.is(3, b'=');
        if has_operator && before.any(|here| COMPARES.contains(&here.word(0))) {
            self.effects.keep(Lifelong::ConnectionId);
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

/// A token of a body.
pub(super) struct Word<'a> {
    token: Token<'a>,
    text: &'a [u8],
    /// The name in lower case, if the token is a word or a quoted name.
    name: Box<str>,
}

impl<'a> Word<'a> {
    /// Reads all of `body`. `next` yields each token with its position there.
    pub(super) fn all(
        body: &'a [u8],
        mut next: impl FnMut() -> (Token<'a>, Range<usize>),
    ) -> Vec<Self> {
        let mut words = Vec::new();
        loop {
            let (token, span) = next();
            let name = match token {
                Token::End => return words,
                Token::Word(_, name) | Token::Quoted(name) => lower(name),
                _ => Box::default(),
            };
            let text = &body[span];
            words.push(Self { token, text, name });
        }
    }
}

/// A position in a body. Offsets count tokens from there; outside the body, all are semicolons.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'w> {
    words: &'w [Word<'w>],
    pub(super) at: usize,
}

impl<'w> Cursor<'w> {
    /// The position of each word.
    pub(super) fn all(words: &'w [Word<'w>]) -> impl DoubleEndedIterator<Item = Self> + Clone {
        (0..words.len()).map(move |at| Self { words, at })
    }

    /// The position `offset` tokens further on.
    pub(super) fn after(mut self, offset: usize) -> Self {
        self.at += offset;
        self
    }

    /// This position and all later ones.
    pub(super) fn rest(self) -> impl Iterator<Item = Self> {
        (self.at..self.words.len()).map(move |at| Self { at, ..self })
    }

    /// Like [`Self::rest`], as far as the end of a call or statement is searched.
    pub(super) fn nearby(self) -> impl Iterator<Item = Self> {
        self.rest().take(REACH)
    }

    /// The first position from here on that is not `is_skipped`.
    pub(super) fn skip(self, is_skipped: impl FnMut(&Self) -> bool) -> Self {
        self.after(self.rest().take_while(is_skipped).count())
    }

    /// The words from here up to `end`, as a body of their own.
    pub(super) fn until(self, end: Self) -> Self {
        let words = &self.words[self.at..end.at];
        Self { words, at: 0 }
    }

    fn get(self, offset: isize) -> Option<&'w Word<'w>> {
        self.words.get(self.at.checked_add_signed(offset)?)
    }

    pub(super) fn token(self, offset: isize) -> Token<'w> {
        self.get(offset).map_or(Token::Symbol(b';'), |at| at.token)
    }

    /// The token here as the body spells it, with quotes and prefix.
    pub(super) fn text(self) -> &'w [u8] {
        self.get(0).map_or(b";", |word| word.text)
    }

    /// An unquoted word in lower case; empty for any other token.
    pub(super) fn word(self, offset: isize) -> &'w str {
        let is_unquoted = matches!(self.token(offset), Token::Word(..));
        self.name(offset).filter(|_| is_unquoted).unwrap_or("")
    }

    /// A word or quoted name in lower case.
    pub(super) fn name(self, offset: isize) -> Option<&'w str> {
        let word = self.get(offset)?;
        matches!(word.token, Token::Word(..) | Token::Quoted(_)).then_some(&word.name)
    }

    /// The inside of a string constant, with its escapes.
    pub(super) fn string(self, offset: isize) -> Option<&'w [u8]> {
        match self.token(offset) {
            Token::String(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn is(self, offset: isize, symbol: u8) -> bool {
        self.token(offset) == Token::Symbol(symbol)
    }

    /// Whether a statement begins at this word.
    pub(super) fn begins_statement(self) -> bool {
        let follows_end = self.is(-1, b';')
            || matches!(self.word(-1), "begin" | "then" | "else" | "loop" | "atomic");
        let is_assigned = self.is(1, b':') || self.is(1, b'=') || self.is(1, b'.');
        follows_end && !is_assigned
    }
}
