//! The tokens of a SQL text, with lookups by position.

use std::borrow::Cow;

use quorumsql_wire::sql::{Dialect, Lexeme, LexemeKind, lexemes};

/// The tokens of a SQL text. A test of a position beyond either end returns false.
pub struct Tokens<'a> {
    pub(crate) dialect: Dialect,
    pub(crate) sql: &'a str,
    pub(crate) list: Vec<Lexeme>,
}

impl<'a> Tokens<'a> {
    /// Splits `sql` into tokens.
    pub fn new(dialect: Dialect, sql: &'a str) -> Self {
        Self {
            dialect,
            sql,
            list: lexemes(dialect, sql).collect(),
        }
    }

    /// The number of tokens.
    pub fn count(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn kind(&self, at: usize) -> Option<LexemeKind> {
        self.list.get(at).map(|lexeme| lexeme.kind)
    }

    pub(crate) fn text(&self, at: usize) -> &'a str {
        let span = self.list.get(at).map(|lexeme| lexeme.span.clone());
        span.and_then(|span| self.sql.get(span)).unwrap_or_default()
    }

    /// The byte offset at which the token begins.
    pub(crate) fn offset(&self, at: usize) -> usize {
        self.list
            .get(at)
            .map_or(self.sql.len(), |lexeme| lexeme.span.start)
    }

    /// Whether the token at `at` is `symbol`.
    pub fn is_symbol(&self, at: usize, symbol: u8) -> bool {
        self.kind(at) == Some(LexemeKind::Symbol(symbol))
    }

    /// Whether the token before `at` is `symbol`.
    pub(crate) fn follows_symbol(&self, at: usize, symbol: u8) -> bool {
        self.is_symbol(at.wrapping_sub(1), symbol)
    }

    /// Whether the token is one of the keywords `words`. The second part of `t.into` is a name.
    pub fn is_any(&self, at: usize, words: &[&str]) -> bool {
        let text = self.text(at);
        self.kind(at) == Some(LexemeKind::Word)
            && words.iter().any(|word| word.eq_ignore_ascii_case(text))
            && !self.is_qualified(at)
    }

    /// Whether the token at `at` is the keyword `word`.
    pub fn is(&self, at: usize, word: &str) -> bool {
        self.is_any(at, &[word])
    }

    /// Whether `words` follow one another from `at` on.
    pub(crate) fn is_phrase(&self, at: usize, words: &[&str]) -> bool {
        (at..).zip(words).all(|(at, word)| self.is(at, word))
    }

    /// Whether a name and a dot stand before the token. In `1.INTO` the dot ends a number.
    fn is_qualified(&self, at: usize) -> bool {
        self.follows_symbol(at, b'.') && self.is_name(at.wrapping_sub(2))
    }

    pub(crate) fn is_name(&self, at: usize) -> bool {
        matches!(self.kind(at), Some(LexemeKind::Word | LexemeKind::Quoted))
    }

    /// The name that the token spells, without quotes.
    pub fn name(&self, at: usize) -> Option<Cow<'a, str>> {
        let text = self.text(at);
        match self.kind(at)? {
            LexemeKind::Word => Some(text.into()),
            LexemeKind::Quoted => {
                let quote = text.get(..1)?;
                let inner = text[1..].strip_suffix(quote).unwrap_or(&text[1..]);
                Some(inner.replace(&quote.repeat(2), quote).into())
            }
            _ => None,
        }
    }

    /// The blanks and comments between the tokens and around them, each with its offset.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = (usize, &'a str)> {
        let ends = std::iter::once(0).chain(self.list.iter().map(|lexeme| lexeme.span.end));
        let gap = |(at, start): (usize, usize)| {
            let gap = self.sql.get(start..self.offset(at));
            (start, gap.unwrap_or_default())
        };
        ends.enumerate().map(gap)
    }
}
