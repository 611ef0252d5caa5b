//! Where PostgreSQL's comments and constants end (manual 17, "Lexical Structure"). Shared by digest
//! and lexer.

use crate::sql::bytes::{self, DIGIT, HIGH, WORD};

/// Bytes of an unquoted identifier.
pub(super) const IDENTIFIER: u8 = WORD | HIGH;

/// At `--`: index of the line's end.
pub(super) fn line_comment_end(sql: &[u8], at: usize) -> usize {
    sql[at..]
        .iter()
        .position(|byte| matches!(byte, b'\n' | b'\r'))
        .map_or(sql.len(), |offset| at + offset)
}

/// At `/*`: index after the matching `*/`, or the end. Comments nest.
pub(crate) fn block_comment_end(sql: &[u8], at: usize) -> usize {
    let mut depth = 0_usize;
    let mut at = at;
    while let Some(found) = bytes::find_any(sql, at, *b"/*") {
        at = found;
        match (sql[at], sql.get(at + 1)) {
            (b'/', Some(b'*')) => {
                depth += 1;
                at += 2;
            }
            (b'*', Some(b'/')) => {
                depth -= 1;
                at += 2;
                if depth == 0 {
                    return at;
                }
            }
            _ => at += 1,
        }
    }
    sql.len()
}

/// At `$`: the index after `$tag$`, if one opens here.
pub(super) fn dollar_quote_start(sql: &[u8], at: usize) -> Option<usize> {
    let tag = at + 1;
    if sql.get(tag).is_some_and(|byte| bytes::is(*byte, DIGIT)) {
        return None;
    }
    let length = sql
        .get(tag..)?
        .iter()
        .position(|byte| *byte == b'$' || !bytes::is(*byte, IDENTIFIER))?;
    (sql[tag + length] == b'$').then_some(tag + length + 1)
}

/// At a `$tag$` that ends at `inner`: the start of the closing tag, and the index after it. `None`
/// if the quote is never closed.
pub(super) fn dollar_quote_end(sql: &[u8], at: usize, inner: usize) -> Option<(usize, usize)> {
    let tag = &sql[at..inner];
    let mut from = inner;
    loop {
        let dollar = bytes::find(sql, from, b'$');
        let rest = sql.get(dollar..)?;
        if rest.is_empty() {
            return None;
        }
        if rest.starts_with(tag) {
            return Some((dollar, dollar + tag.len()));
        }
        from = dollar + 1;
    }
}

/// Like [`bytes::quoted_end`], through all continuations of the constant. After white space with a
/// newline, and any line comments, another quote continues the constant with the same escapes
/// (`quotecontinue` in PostgreSQL's `scan.l`).
pub(super) fn string_end(sql: &[u8], start: usize, backslash: bool) -> Option<(usize, usize)> {
    let (mut close, mut end) = bytes::quoted_end(sql, start, backslash)?;
    while let Some(quote) = continuation(sql, end) {
        (close, end) = bytes::quoted_end(sql, quote, backslash)?;
    }
    Some((close, end))
}

/// After a constant: the index of the quote that continues it, if any.
fn continuation(sql: &[u8], mut at: usize) -> Option<usize> {
    let mut has_newline = false;
    loop {
        match sql.get(at)? {
            b'\'' => return has_newline.then_some(at),
            b'\n' | b'\r' => has_newline = true,
            b' ' | b'\t' | 0x0b | 0x0c => {}
            b'-' if sql.get(at + 1) == Some(&b'-') => {
                at = line_comment_end(sql, at);
                continue;
            }
            _ => return None,
        }
        at += 1;
    }
}

/// The kind of constant or identifier that a prefix before a quote selects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Prefix {
    /// `E'…'`: backslashes escape.
    Escape,
    /// `N'…'`: like a string without a prefix.
    Plain,
    /// `B'…'`, `X'…'`: backslashes never escape.
    Bits,
    /// `U&'…'`: the quote comes one byte later.
    Unicode,
    /// `U&"…"`.
    UnicodeIdentifier,
}

/// The prefix that the word `sql[at..end]` forms with a following quote, if any.
pub(super) fn prefix(sql: &[u8], at: usize, end: usize) -> Option<Prefix> {
    if end != at + 1 {
        return None;
    }
    match (sql[at], sql.get(end), sql.get(end + 1)) {
        (b'e' | b'E', Some(b'\''), _) => Some(Prefix::Escape),
        (b'n' | b'N', Some(b'\''), _) => Some(Prefix::Plain),
        (b'b' | b'B' | b'x' | b'X', Some(b'\''), _) => Some(Prefix::Bits),
        (b'u' | b'U', Some(b'&'), Some(b'\'')) => Some(Prefix::Unicode),
        (b'u' | b'U', Some(b'&'), Some(b'"')) => Some(Prefix::UnicodeIdentifier),
        _ => None,
    }
}
