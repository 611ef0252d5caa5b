//! Finds where literals and comments end, if that takes no full scan.

use super::Dialect::{Mysql, Pgsql};
use super::NoSkeleton::{self, NeedsScan, NeedsSession};
use super::pass::{Pass, Piece};
use super::{BLOCK_COMMENT, FRACTION, HINTS, LINE_COMMENT, NUMBER, STRING, VECTOR};
use crate::sql::bytes::{self, DIGIT, HIGH, SPACE, WORD};
use crate::sql::pgsql::{block_comment_end, looks_like_vector};

type Found = Result<Piece, NoSkeleton>;

impl Pass<'_> {
    /// The piece at a stop outside quoted names.
    #[inline(always)]
    pub(super) fn piece(&mut self, at: usize) -> Found {
        match self.sql[at] {
            b'0'..=b'9' => {
                let end = bytes::digits_end(self.sql, at);
                if self.ends_number(end) {
                    marked(end, NUMBER)
                } else {
                    self.other_number(at, end)
                }
            }
            b'\'' => self.string(at),
            _ => self.symbol(at),
        }
    }

    /// The piece at a stop within a quoted name. A name with anything that looks like a string or a
    /// comment is left to the scan.
    #[inline(never)]
    pub(super) fn piece_of_name(&self, at: usize) -> Found {
        match self.sql[at] {
            b'0'..=b'9' | b'$' | b':' | b'%' | b'&' | b'[' | b'@' => kept(at + 1),
            b'-' if self.byte(at + 1) != b'-' => kept(at + 1),
            0x80.. => self.foreign_word(at),
            _ => Err(NeedsScan),
        }
    }

    /// The byte at `at`, or a blank beyond the text.
    #[inline(always)]
    fn byte(&self, at: usize) -> u8 {
        self.sql.get(at).copied().unwrap_or(b' ')
    }

    fn need_session(&self) -> Result<(), NoSkeleton> {
        self.knows_session.then_some(()).ok_or(NeedsSession)
    }

    #[inline(never)]
    fn symbol(&mut self, at: usize) -> Found {
        match (self.dialect, self.sql[at], self.byte(at + 1)) {
            (_, b'/', b'*') => return self.block_comment(at),
            (_, b'-', b'-') | (Mysql, b'#', _) => return self.line_comment(at),
            (_, 0x80.., _) => return self.foreign_word(at),
            (Pgsql, b'$', b'0'..=b'9') => return self.parameter(at),
            (Pgsql, b':', b':') => self.has_cast = true,
            (Pgsql, b'[', _) => self.has_bracket = true,
            (_, b'-' | b'/' | b':' | b'[' | b'%' | b'&', _) | (Pgsql, b'#' | b'@', _) => {}
            _ => return Err(NeedsScan),
        }
        kept(at + 1)
    }

    #[inline(always)]
    fn ends_number(&self, at: usize) -> bool {
        let next = self.byte(at);
        !bytes::is(next, WORD | HIGH) && next != b'.'
    }

    /// A number that continues after its first digits, which end at `end`.
    #[inline(never)]
    fn other_number(&self, at: usize, mut end: usize) -> Found {
        require(!self.sql[..at].ends_with(b"."))?;
        if self.dialect == Mysql && self.sql[at..].starts_with(b"0x") {
            end = bytes::hex_end(self.sql, at + 2);
            // After an `e`, the digest takes a sign for a part of the number.
            let has_sign = matches!(self.byte(end), b'+' | b'-');
            require(end > at + 2 && self.ends_number(end) && !has_sign)?;
            return marked(end, NUMBER);
        }
        if self.byte(end) == b'.' {
            end = self.some_digits_end(end + 1)?;
        }
        let has_exponent = matches!(self.byte(end), b'e' | b'E');
        if has_exponent {
            let sign = usize::from(matches!(self.byte(end + 1), b'+' | b'-'));
            end = self.some_digits_end(end + 1 + sign)?;
        }
        require(self.ends_number(end))?;
        if self.has_cast && has_exponent {
            return kept(end);
        }
        marked(end, self.fraction_mark())
    }

    #[inline]
    pub(super) fn fraction_mark(&self) -> u8 {
        if self.has_cast { FRACTION } else { NUMBER }
    }

    #[inline]
    fn some_digits_end(&self, at: usize) -> Result<usize, NoSkeleton> {
        require(bytes::is(self.byte(at), DIGIT))?;
        Ok(bytes::digits_end(self.sql, at))
    }

    fn parameter(&self, at: usize) -> Found {
        let end = bytes::digits_end(self.sql, at + 1);
        require(self.ends_number(end))?;
        kept(end)
    }

    /// The rest of a name, from a byte that is not ASCII.
    fn foreign_word(&self, at: usize) -> Found {
        self.need_session()?;
        let end = bytes::skip(self.sql, at, WORD | HIGH);
        // For MySQL's digest, a digit after such a byte begins a number, which may reach beyond the
        // name.
        let may_continue = matches!(self.byte(end), b'.' | b'+' | b'-');
        require(!may_continue || !self.sql[at..end].iter().any(u8::is_ascii_digit))?;
        kept(end)
    }

    /// No encoding has a quote within a character. So a string ends at the same byte in all
    /// sessions, unless a backslash stands before one of its quotes.
    #[inline(always)]
    fn string(&self, at: usize) -> Found {
        let mut end = at;
        loop {
            let quote = bytes::find_any(self.sql, end + 1, *b"'").ok_or(NeedsScan)?;
            if self.sql[quote - 1] == b'\\' {
                end = self.escaped_string_end(at)?;
                break;
            }
            end = quote + 1;
            if self.byte(end) != b'\'' {
                break;
            }
        }
        marked(end, self.string_mark(at))
    }

    /// The mark of the closed string at `at`.
    #[inline(always)]
    pub(super) fn string_mark(&self, at: usize) -> u8 {
        let is_vector = self.dialect == Pgsql
            && matches!(self.sql[at + 1], b'[' | ..=b' ')
            && looks_like_vector(&self.sql[at + 1..]);
        if is_vector { VECTOR } else { STRING }
    }

    /// Both readings of a backslash must agree, unless a MySQL session has backslash escapes. In
    /// PostgreSQL, escapes also depend on the text before the string.
    #[inline(never)]
    fn escaped_string_end(&self, at: usize) -> Result<usize, NoSkeleton> {
        self.need_session()?;
        let end = |backslash| bytes::quoted_end(self.sql, at, backslash).map(|(_, end)| end);
        let escaped = end(true).ok_or(NeedsScan)?;
        let always_escapes = self.dialect == Mysql && self.options.backslash_escapes;
        require(always_escapes || end(false) == Some(escaped))?;
        Ok(escaped)
    }

    fn block_comment(&mut self, at: usize) -> Found {
        let end = match self.dialect {
            Mysql => bytes::comment_end(self.sql, at + 2).0,
            Pgsql => block_comment_end(self.sql, at),
        };
        let comment = &self.sql[at..end];
        require(comment[2..].ends_with(b"*/"))?;
        let is_kept = match (self.dialect, &comment[2..]) {
            (Mysql, [b'!', ..] | [b'M', b'!', ..]) => return Err(NeedsScan),
            // An optimiser hint may set variables.
            (Mysql, [b'+', ..]) => true,
            _ => self.options.keep_comment,
        };
        if !comment.is_ascii() {
            self.need_session()?;
        }
        self.first_comment.get_or_insert(comment);
        if is_kept {
            require(comment.iter().all(|byte| *byte > HINTS))?;
            return kept(end);
        }
        marked(end, BLOCK_COMMENT)
    }

    fn line_comment(&self, at: usize) -> Found {
        let end = bytes::find_any(self.sql, at, [b'\n', b'\r', 0]).unwrap_or(self.sql.len());
        require(matches!(
            self.sql[end..],
            [] | [b'\n', ..] | [b'\r', b'\n', ..]
        ))?;
        require(match (self.dialect, &self.sql[at..]) {
            (Mysql, [b'-', b'-', next, ..]) => bytes::is(*next, SPACE),
            (Mysql, comment) => comment[0] == b'#',
            (Pgsql, _) => !self.has_cast && !self.has_bracket,
        })?;
        marked(end, LINE_COMMENT)
    }
}

#[inline(always)]
fn marked(end: usize, mark: u8) -> Found {
    let mark = Some(mark);
    Ok(Piece { end, mark })
}

fn kept(end: usize) -> Found {
    Ok(Piece { end, mark: None })
}

fn require(is_agreed: bool) -> Result<(), NoSkeleton> {
    is_agreed.then_some(()).ok_or(NeedsScan)
}
