//! The tokens of a statement, and the small phrases that reads and writes have in common.

use quorumsql_wire::sql::LexemeKind::{Number, Quoted, String, Symbol, Word};
use quorumsql_wire::sql::{Dialect, Lexeme, LexemeKind, lexemes};

/// The most elements of an `IN` list of keys. Each length needs its own plan.
const MAX_LIST: usize = 16;
/// The words that continue the name of a type.
const TYPE_WORDS: [&str; 6] = ["precision", "time", "varying", "with", "without", "zone"];

pub(super) struct Tokens<'a> {
    sql: &'a str,
    pub(super) all: Vec<Lexeme>,
}

/// The bit of a parameter such as `$2`. The lowest is that of `$1`.
pub(super) fn parameter_bit(token: &str) -> Option<u64> {
    let number: u32 = token.strip_prefix('$')?.parse().ok()?;
    1_u64.checked_shl(number.checked_sub(1)?)
}

impl<'a> Tokens<'a> {
    pub(super) fn of(sql: &'a str) -> Self {
        Self {
            sql,
            all: lexemes(Dialect::Pgsql, sql).collect(),
        }
    }

    /// The token's bytes; empty beyond the end.
    pub(super) fn text(&self, at: usize) -> &'a str {
        let span = self.all.get(at).map(|token| token.span.clone());
        span.and_then(|span| self.sql.get(span)).unwrap_or("")
    }

    pub(super) fn kind(&self, at: usize) -> Option<LexemeKind> {
        self.all.get(at).map(|token| token.kind)
    }

    /// Whether the token is this keyword or symbol.
    #[inline]
    pub(super) fn is(&self, at: usize, word: &str) -> bool {
        (self.all.get(at)).is_some_and(|token| token.span.len() == word.len())
            && self.text(at).eq_ignore_ascii_case(word)
    }

    /// The name that begins `at`, perhaps with its schema, and its last token.
    pub(super) fn name(&self, at: usize) -> Option<(&'a str, usize)> {
        let last = if self.is(at + 1, ".") { at + 2 } else { at };
        let span = self.all.get(at)?.span.start..self.all.get(last)?.span.end;
        Some((self.sql.get(span)?, last))
    }

    /// The index of the parameter `at`, from 0, and the first token of the type that it is cast to.
    pub(super) fn cast_parameter(&self, at: usize) -> Option<(usize, usize)> {
        let index = parameter_bit(self.text(at))?.trailing_zeros() as usize;
        let is_cast = self.is(at + 1, ":") && self.is(at + 2, ":");
        (is_cast && self.kind(at + 3) == Some(Word)).then_some((index, at + 3))
    }

    /// The last token of the literal or parameter `at`. A parameter includes its cast, which
    /// SQLAlchemy adds to each.
    pub(super) fn value_end(&self, at: usize) -> Option<usize> {
        let Some((_, mut last)) = self.cast_parameter(at) else {
            return matches!(self.kind(at)?, Number | String | Symbol(b'$')).then_some(at);
        };
        loop {
            if TYPE_WORDS.iter().any(|word| self.is(last + 1, word)) {
                last += 1;
            } else if self.is(last + 1, "(") {
                let is_modifier = |at| matches!(self.kind(at), Some(Number | Symbol(b',')));
                let close = (last + 2..).find(|at| !is_modifier(*at))?;
                last = self.is(close, ")").then_some(close)?;
            } else {
                return Some(last);
            }
        }
    }

    /// The values and the last token of `column = value` or of `column IN (value, …)`, if `at` is
    /// the operator.
    pub(super) fn compared_values(&self, at: usize) -> Option<(Vec<usize>, usize)> {
        if !matches!(self.kind(at - 1), Some(Word | Quoted)) || self.is(at - 1, "not") {
            return None;
        }
        if self.is(at, "=") {
            let last = self.value_end(at + 1)?;
            let is_whole = match self.all.get(last + 1) {
                // `0x1F` and `1_000` are read as a number and a word.
                Some(next) if next.kind == Word => next.span.start > self.all[last].span.end,
                Some(next) => matches!(next.kind, Symbol(b')' | b';' | b',')),
                None => true,
            };
            return is_whole.then(|| (vec![at + 1], last));
        }
        if !self.is(at, "in") || !self.is(at + 1, "(") {
            return None;
        }
        let mut values = Vec::new();
        let mut separator = at + 1;
        while values.len() < MAX_LIST {
            values.push(separator + 1);
            separator = self.value_end(separator + 1)? + 1;
            if !self.is(separator, ",") {
                break;
            }
        }
        self.is(separator, ")").then_some((values, separator))
    }
}
