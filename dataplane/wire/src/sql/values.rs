//! The simple values of lists and rows, which make up most of a long text.
//!
//! Digests and lexers of both dialects read such a value alike, in every SQL mode and encoding. So
//! each of them can pass a run of values in a short loop.

use super::bytes;

/// The most bytes that a value and its separator leave in a digest text or a skeleton.
pub(super) const MAX_WIDTH: usize = 8;

/// Holds a short value and its separator, so that reading them needs no checks of bounds.
const WINDOW: usize = 24;

/// The kind of a [`Value`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Integer,
    /// Digits on both sides of a point.
    Fraction,
    /// A string without a quote within, and without a backslash at its end.
    String,
    /// NULL, in capitals.
    Null,
}

/// A value that a comma follows, or the end of its row and the start of the next.
#[derive(Clone, Copy, Debug)]
pub(super) struct Value {
    pub(super) kind: Kind,
    /// A minus sign stands before the number.
    pub(super) is_negative: bool,
    /// The index of the value's first byte.
    pub(super) start: usize,
    /// Four bytes that begin with the separator, the first in the lowest bits.
    behind: u32,
    /// The length of the separator.
    gap: usize,
}

/// Offers each value of the run at `at`, where a token begins, until `takes` refuses one. Returns
/// the index after the last value taken and its separator.
///
/// Short integers and strings each have a call of `takes`, so that an inlined one knows their kind.
#[inline(always)]
pub(super) fn take(sql: &[u8], mut at: usize, mut takes: impl FnMut(Value) -> bool) -> usize {
    while let Some(rest) = sql.get(at..) {
        let window = rest.first_chunk::<WINDOW>();
        let length = if let Some(window @ [b'0'..=b'9', ..]) = window
            && let Some(end) = bytes::near_digits_end(window)
            && window[end] != b'.'
        {
            offer(window, at, (Kind::Integer, end), &mut takes)
        } else if let Some(window @ [b'\'', inner @ ..]) = window
            && let Some(last) = bytes::find_near(inner, *b"'")
            && window[last] != b'\\'
        {
            offer(window, at, (Kind::String, last + 2), &mut takes)
        } else if let Some(literal) = literal(rest) {
            offer(rest, at, literal, &mut takes)
        } else {
            None
        };
        let Some(length) = length else { break };
        at += length;
    }
    at
}

/// Offers the literal that begins `text` if a separator follows. Returns the length of both.
#[inline(always)]
fn offer(
    text: &[u8],
    start: usize,
    (kind, end): (Kind, usize),
    takes: &mut impl FnMut(Value) -> bool,
) -> Option<usize> {
    let behind = u32::from_le_bytes(*text.get(end..)?.first_chunk()?);
    let is = |separator: &[u8; 4], mask: u32| behind & mask == u32::from_le_bytes(*separator);
    let gap = match () {
        () if is(b", \0\0", 0xffff) => 2,
        () if is(b",\0\0\0", 0xff) => 1,
        () if is(b"),(\0", 0xff_ffff) => 3,
        () if is(b"), (", !0) || is(b"),\n(", !0) => 4,
        () => return None,
    };
    let is_negative = text[0] == b'-';
    takes(Value {
        kind,
        is_negative,
        start,
        behind,
        gap,
    })
    .then_some(end + gap)
}

impl Value {
    /// The value with a blank in place of the line break between two rows.
    #[inline]
    pub(super) fn on_one_line(mut self) -> Self {
        if self.gap == 4 {
            self.behind = u32::from_le_bytes(*b"), (");
        }
        self
    }

    /// Writes the value and its separator, with `mark` in place of a number or a string. Returns
    /// the number of bytes.
    #[inline(always)]
    pub(super) fn write(&self, mark: u8, out: &mut [u8; MAX_WIDTH]) -> usize {
        let mut write = |start: &[u8]| {
            out[..start.len()].copy_from_slice(start);
            out[start.len()..][..4].copy_from_slice(&self.behind.to_le_bytes());
            start.len() + self.gap
        };
        match self.kind {
            Kind::Null => write(b"NULL"),
            _ if self.is_negative => write(&[b'-', mark]),
            _ => write(&[mark]),
        }
    }
}

/// The kind and the length of the literal that begins `text`.
#[inline(never)]
fn literal(text: &[u8]) -> Option<(Kind, usize)> {
    match text {
        [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..] => {
            let end = bytes::digits_end(text, 1);
            Some(match text[end..] {
                [b'.', b'0'..=b'9', ..] => (Kind::Fraction, bytes::digits_end(text, end + 1)),
                _ => (Kind::Integer, end),
            })
        }
        [b'\'', ..] => {
            let close = bytes::find_any(text, 1, *b"'")?;
            (text[close - 1] != b'\\').then_some((Kind::String, close + 1))
        }
        _ => text.starts_with(b"NULL").then_some((Kind::Null, 4)),
    }
}

/// After a comma: shows `skipped` each value of the run that follows, except the last. Returns the
/// index of that one, so that a lexer's reader sees the same tokens before whatever ends the run.
#[inline]
pub(super) fn skip_to_last(sql: &[u8], at: usize, mut skipped: impl FnMut(&Value)) -> usize {
    let mut last = None;
    take(
        sql,
        bytes::skip(sql, at, bytes::SPACE),
        #[inline(always)]
        |value| {
            if let Some(earlier) = last.replace(value) {
                skipped(&earlier);
            }
            true
        },
    );
    last.map_or(at, |value| value.start)
}
