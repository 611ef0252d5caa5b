//! First pass of the PostgreSQL digest.

use super::literal::{self, IDENTIFIER, Prefix};
use crate::sql::ScanOptions;
use crate::sql::bytes::{self, DIGIT, SPACE};
use crate::sql::output::Output;

/// Fills `text` with the digest text of `sql`. Returns whether the digest text was truncated.
pub(in crate::sql) fn normalize(sql: &[u8], options: &ScanOptions, text: &mut Vec<u8>) -> bool {
    let mut pass = Pass {
        sql,
        at: 0,
        previous: 0,
        array_tried: 0,
        options,
        out: Output::new(text, options, true),
    };
    while pass.at < sql.len() && !pass.out.is_full() {
        pass.step();
    }
    pass.out.finish()
}

struct Pass<'a> {
    sql: &'a [u8],
    at: usize,
    /// The previous input byte, or its substitute after a replaced piece.
    previous: u8,
    /// No ARRAY before this index needs another try. This keeps the look-ahead linear.
    array_tried: usize,
    options: &'a ScanOptions,
    out: Output<'a>,
}

impl Pass<'_> {
    fn peek(&self, offset: usize) -> u8 {
        self.sql.get(self.at + offset).copied().unwrap_or(0)
    }

    fn goto(&mut self, at: usize, previous: u8) {
        self.at = at;
        self.previous = previous;
    }

    fn step(&mut self) {
        let byte = self.sql[self.at];
        if bytes::is(byte, DIGIT) || (byte == b'.' && self.starts_fraction()) {
            return self.replace(number_end(self.sql, self.at));
        }
        match byte {
            b',' => {
                let end = self.out.comma_and_values(self.sql, self.at);
                self.goto(end, self.sql[end - 1]);
            }
            b'$' => self.dollar(),
            _ if bytes::is(byte, IDENTIFIER) => self.word(),
            b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c => {
                self.out.blank();
                self.goto(self.at + 1, b' ');
            }
            b'-' if self.peek(1) == b'-' => {
                self.goto(literal::line_comment_end(self.sql, self.at), b' ')
            }
            b'/' if self.peek(1) == b'*' => self.comment(),
            b'\'' => self.string(self.at, self.options.backslash_escapes),
            b'"' => {
                let end = bytes::quoted_end(self.sql, self.at, false)
                    .map_or(self.sql.len(), |(_, end)| end);
                self.out.copy_exact(&self.sql[self.at..end]);
                self.goto(end, b'"');
            }
            _ => {
                self.out.byte(byte);
                self.goto(self.at + 1, byte);
            }
        }
    }

    /// Whether the point begins a number, as in `.5` but not in `t.5`.
    fn starts_fraction(&self) -> bool {
        bytes::is(self.peek(1), DIGIT)
            && !bytes::is(self.previous, IDENTIFIER)
            && !matches!(self.previous, b')' | b'"' | b']' | b'.')
    }

    fn comment(&mut self) {
        let end = literal::block_comment_end(self.sql, self.at);
        if self.options.keep_comment {
            self.out.copy(&self.sql[self.at..end]);
        }
        self.out.blank();
        self.goto(end, b' ');
    }

    /// At the opening quote `quote`.
    fn string(&mut self, quote: usize, backslash: bool) {
        match literal::string_end(self.sql, quote, backslash) {
            Some((_, end)) => self.replace(end),
            None => self.goto(self.sql.len(), 0),
        }
    }

    fn dollar(&mut self) {
        if let Some(inner) = literal::dollar_quote_start(self.sql, self.at) {
            match literal::dollar_quote_end(self.sql, self.at, inner) {
                Some((_, end)) => self.replace(end),
                None => self.goto(self.sql.len(), 0),
            }
            return;
        }
        // A parameter such as `$1` is copied.
        let end = bytes::skip(self.sql, self.at + 1, DIGIT);
        self.out.copy(&self.sql[self.at..end]);
        self.goto(end, b'$');
    }

    fn word(&mut self) {
        let end = bytes::skip(self.sql, self.at, IDENTIFIER);
        match literal::prefix(self.sql, self.at, end) {
            Some(Prefix::Escape) => return self.string(end, true),
            Some(Prefix::Plain) => return self.string(end, self.options.backslash_escapes),
            Some(Prefix::Bits) => return self.string(end, false),
            Some(Prefix::Unicode) => {
                self.string(end + 1, self.options.backslash_escapes);
                return;
            }
            Some(Prefix::UnicodeIdentifier) => {
                self.out.copy(&self.sql[self.at..=end]);
                return self.goto(end + 1, b'&');
            }
            None => {}
        }
        let word = &self.sql[self.at..end];
        if word.eq_ignore_ascii_case(b"true")
            || word.eq_ignore_ascii_case(b"false")
            || (self.options.replace_null && word.eq_ignore_ascii_case(b"null"))
        {
            return self.replace(end);
        }
        if word.eq_ignore_ascii_case(b"array") && end > self.array_tried {
            match constant_array(self.sql, self.at, self.options) {
                Ok(end) => return self.replace(end),
                Err(tried) => self.array_tried = tried,
            }
        }
        if word.eq_ignore_ascii_case(b"uescape") && self.previous == b'?' {
            return self.uescape(end);
        }
        self.out.copy(word);
        self.goto(end, word[word.len() - 1]);
    }

    /// Writes one `?` for the literal that ends at `end`, and for the casts after it.
    fn replace(&mut self, end: usize) {
        self.out.literal();
        let mut at = end;
        let mut cast = false;
        while let Some(next) = cast_end(self.sql, at) {
            at = next;
            cast = true;
        }
        if cast {
            // ProxySQL drops the blank with the cast. Before a word, that would join the two
            // tokens.
            let next = bytes::skip(self.sql, at, SPACE);
            if self
                .sql
                .get(next)
                .is_some_and(|byte| !bytes::is(*byte, IDENTIFIER) && !matches!(byte, b'"' | b'\''))
            {
                at = next;
            }
        }
        self.goto(at, b'?');
        self.skip_uescape();
    }

    /// `UESCAPE 'c'` belongs to the constant before it.
    fn skip_uescape(&mut self) {
        let start = bytes::skip(self.sql, self.at, SPACE);
        if let Some(end) = word_at(self.sql, start, b"uescape") {
            self.uescape(end);
        }
    }

    /// After the word UESCAPE.
    fn uescape(&mut self, end: usize) {
        let quote = bytes::skip(self.sql, end, SPACE);
        let string = (self.sql.get(quote) == Some(&b'\''))
            .then(|| literal::string_end(self.sql, quote, self.options.backslash_escapes));
        self.goto(string.flatten().map_or(end, |(_, end)| end), b'?');
    }
}

/// The end of the number that begins at `at`, with a digit or a point.
///
/// PostgreSQL 16 added underscores and the prefixes `0x`, `0o` and `0b`. A word that touches a
/// number is an error since 15. Before, the word began at the first byte that is not decimal.
fn number_end(sql: &[u8], at: usize) -> usize {
    let end = match sql[at..] {
        [b'0', b'x' | b'X' | b'o' | b'O' | b'b' | b'B', ..] => {
            let is_digit = |byte: &&u8| byte.is_ascii_hexdigit() || **byte == b'_';
            at + 2 + sql[at + 2..].iter().take_while(is_digit).count()
        }
        _ => decimal_end(sql, at, |byte| byte.is_ascii_digit() || byte == b'_'),
    };
    if sql
        .get(end)
        .is_some_and(|next| bytes::is(*next, IDENTIFIER))
    {
        decimal_end(sql, at, |byte| byte.is_ascii_digit())
    } else {
        end
    }
}

/// The end of the digits, the fraction and the exponent at `at`.
#[inline]
fn decimal_end(sql: &[u8], at: usize, is_digit: impl Fn(u8) -> bool) -> usize {
    let digits_end = |from: usize| {
        from + sql[from..]
            .iter()
            .take_while(|byte| is_digit(**byte))
            .count()
    };
    let mut end = digits_end(at);
    if sql.get(end) == Some(&b'.') {
        end += 1;
        if sql.get(end).is_some_and(u8::is_ascii_digit) {
            end = digits_end(end);
        }
    }
    match sql[end..] {
        [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => {
            digits_end(end + 2)
        }
        _ => end,
    }
}

/// At a literal's end: the index after `::type`, `::type(n,m)` or `::type[]`, if a cast follows.
fn cast_end(sql: &[u8], at: usize) -> Option<usize> {
    let colons = bytes::skip(sql, at, SPACE);
    if !sql[colons..].starts_with(b"::") {
        return None;
    }
    let mut end = type_name_end(sql, bytes::skip(sql, colons + 2, SPACE))?;
    if sql.get(end) == Some(&b'(') {
        let close = end
            + 1
            + sql[end + 1..]
                .iter()
                .position(|byte| !matches!(byte, b'0'..=b'9' | b',' | b' ' | b'-'))?;
        if sql[close] != b')' {
            return Some(end);
        }
        end = close + 1;
    }
    end = zone_end(sql, end);
    while sql.get(end) == Some(&b'[') {
        let close = bytes::skip(sql, end + 1, DIGIT);
        if sql.get(close) != Some(&b']') {
            break;
        }
        end = close + 1;
    }
    Some(end)
}

/// The end of a type name, which may be qualified or have two words.
fn type_name_end(sql: &[u8], start: usize) -> Option<usize> {
    let mut from = start;
    loop {
        let end = match sql.get(from) {
            Some(b'"') => bytes::quoted_end(sql, from, false)?.1,
            Some(b'$' | b'0'..=b'9') => return None,
            _ => bytes::skip(sql, from, IDENTIFIER),
        };
        if end == from || literal::prefix(sql, from, end).is_some() {
            return None;
        }
        if sql.get(end) != Some(&b'.') {
            let second = match () {
                () if sql[from..end].eq_ignore_ascii_case(b"double") => b"precision".as_slice(),
                () if sql[from..end].eq_ignore_ascii_case(b"character") => b"varying",
                () if sql[from..end].eq_ignore_ascii_case(b"bit") => b"varying",
                () => return Some(end),
            };
            return Some(word_behind(sql, end, second).unwrap_or(end));
        }
        from = end + 1;
    }
}

/// `with time zone`, `without time zone`.
fn zone_end(sql: &[u8], at: usize) -> usize {
    let zone = |with: &[u8]| {
        word_behind(
            sql,
            word_behind(sql, word_behind(sql, at, with)?, b"time")?,
            b"zone",
        )
    };
    zone(b"with").or_else(|| zone(b"without")).unwrap_or(at)
}

/// The index after `word`, if blanks and that word come next.
fn word_behind(sql: &[u8], at: usize, word: &[u8]) -> Option<usize> {
    let start = bytes::skip(sql, at, SPACE);
    if start > at {
        word_at(sql, start, word)
    } else {
        None
    }
}

/// The index after `word`, if that word is at `start`. Reads no further, because this runs after
/// every literal.
fn word_at(sql: &[u8], start: usize, word: &[u8]) -> Option<usize> {
    let end = start + word.len();
    let found = sql.get(start..end)?.eq_ignore_ascii_case(word);
    (found
        && sql
            .get(end)
            .is_none_or(|byte| !bytes::is(*byte, IDENTIFIER)))
    .then_some(end)
}

/// At the word ARRAY: `Ok(end)` for an `ARRAY[…]` of constants, which may be nested. Otherwise
/// `Err` with the index at which the match failed.
fn constant_array(sql: &[u8], at: usize, options: &ScanOptions) -> Result<usize, usize> {
    let mut at = at;
    let mut depth = 0_usize;
    loop {
        let byte = *sql.get(at).ok_or(at)?;
        match byte {
            b'[' => {
                depth += 1;
                at += 1;
            }
            b']' if depth <= 1 => return if depth == 1 { Ok(at + 1) } else { Err(at) },
            b']' => {
                depth -= 1;
                at += 1;
            }
            b'\'' => {
                at = literal::string_end(sql, at, options.backslash_escapes)
                    .ok_or(at)?
                    .1
            }
            b'-' if sql.get(at + 1) == Some(&b'-') => return Err(at),
            b',' | b' ' | b'\t' | b'\n' | b'\r' | b'-' | b'+' => {
                if depth == 0 && byte != b' ' {
                    return Err(at);
                }
                at += 1;
            }
            _ if bytes::is(byte, DIGIT) || byte == b'.' => at = number_end(sql, at),
            _ => {
                let end = bytes::skip(sql, at, IDENTIFIER);
                let word = &sql[at..end];
                let constant = [b"array".as_slice(), b"true", b"false", b"null"]
                    .iter()
                    .any(|name| word.eq_ignore_ascii_case(name));
                let escape = literal::prefix(sql, at, end);
                if constant {
                    at = end;
                } else if let Some(prefix @ (Prefix::Escape | Prefix::Plain | Prefix::Bits)) =
                    escape
                {
                    let backslash = prefix == Prefix::Escape
                        || (prefix == Prefix::Plain && options.backslash_escapes);
                    at = literal::string_end(sql, end, backslash).ok_or(end)?.1;
                } else {
                    return Err(end.max(at + 1));
                }
            }
        }
    }
}
