//! Copies a text, and writes a mark for each literal and comment.

use super::stops::Stops;
use super::{Dialect, HINTS, MAX_SKELETON, NUMBER, NoSkeleton, lists};
use crate::sql::hints::MAX_COMMENT;
use crate::sql::values::{self, Kind};
use crate::sql::{Hints, ScanOptions};

/// Holds a skeleton, then [`HINTS`], then the hints with a semicolon after the last.
pub(super) type Buffer = [u8; MAX_SKELETON + MAX_COMMENT + 2];

/// One reading of a text.
pub(super) struct Pass<'a> {
    pub(super) sql: &'a [u8],
    pub(super) dialect: Dialect,
    pub(super) options: &'a ScanOptions,
    /// The text is plain, and `options` have the SQL mode of its session.
    pub(super) knows_session: bool,
    /// The digest reads ahead after PostgreSQL's `::`, by rules of its own.
    pub(super) has_cast: bool,
    /// The digest does the same after `ARRAY[`.
    pub(super) has_bracket: bool,
    pub(super) first_comment: Option<&'a [u8]>,
}

/// The part of a text that begins at a stop.
pub(super) struct Piece {
    pub(super) end: usize,
    /// The byte that replaces the piece; `None` if the piece is copied.
    pub(super) mark: Option<u8>,
}

impl Pass<'_> {
    /// Writes the skeleton, and returns its length.
    #[inline]
    pub(super) fn run(mut self, out: &mut Buffer) -> Result<usize, NoSkeleton> {
        let sql = self.sql;
        let mut stops = Stops::new(self.dialect);
        // The first `length` bytes of `out` stand for the text before `copied`.
        let mut from = 0;
        let mut copied = 0;
        let mut length = 0;
        let mut has_list = false;
        while let Some(at) = stops.next(sql, from) {
            let piece = if stops.is_in_name {
                self.piece_of_name(at)?
            } else {
                self.piece(at)?
            };
            from = piece.end;
            let Some(mark) = piece.mark else { continue };
            length = append(&sql[copied..at], out, length)?;
            length = append(&[mark], out, length)?;
            if let Some(comma) = lists::comma_width(&sql[from..]) {
                length = append(&sql[from..from + comma], out, length)?;
                (from, length) = self.mark_values(from + comma, out, length);
                has_list = true;
            }
            copied = from;
        }
        length = append(&sql[copied..], out, length)?;
        if has_list {
            length = lists::cut(&mut out[..length], self.options);
        }
        if let Some(comment) = self.first_comment {
            out[length] = HINTS;
            length += 1 + Hints::write_key(comment, &mut out[length + 1..]);
        }
        Ok(length)
    }

    /// Passes a run of values. Returns the index after it, and the new length of `out`.
    #[inline(never)]
    fn mark_values(&self, at: usize, out: &mut Buffer, mut length: usize) -> (usize, usize) {
        let end = values::take(
            self.sql,
            at,
            #[inline(always)]
            |value| {
                let room = out[..MAX_SKELETON].get_mut(length..);
                let Some(target) = room.and_then(<[u8]>::first_chunk_mut) else {
                    return false;
                };
                let mark = match value.kind {
                    Kind::Integer | Kind::Null => NUMBER,
                    Kind::Fraction => self.fraction_mark(),
                    Kind::String => self.string_mark(value.start),
                };
                length += value.write(mark, target);
                true
            },
        );
        (end, length)
    }
}

/// Appends `text` to the `length` bytes of `out`, and returns the new length.
#[inline]
fn append(text: &[u8], out: &mut Buffer, length: usize) -> Result<usize, NoSkeleton> {
    let end = length + text.len();
    let target = out[..MAX_SKELETON].get_mut(length..end);
    target.ok_or(NoSkeleton::NeedsScan)?.copy_from_slice(text);
    Ok(end)
}
