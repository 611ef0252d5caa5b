//! Cuts the lists of a skeleton that the digest also cuts, so that their length does not matter.

use std::ops::Range;

use super::{NUMBER, VECTOR};
use crate::sql::{ScanOptions, bytes};

/// The items that stay beyond the digest's limit. The digest cuts only lists that exceed its limit
/// by two, and its second pass depends on whether it has dropped two bytes yet.
const MARGIN: usize = 4;

/// Cuts `skeleton` in place, and returns its new length.
pub(super) fn cut(skeleton: &mut [u8], options: &ScanOptions) -> usize {
    // The digest folds its text early when its buffer fills up, with a result that depends on every
    // item. Its first pass writes no more bytes than the skeleton has. A comment that it keeps may
    // have a quote, which stops the folding.
    if skeleton.len() > options.max_query_length || options.keep_comment {
        return skeleton.len();
    }
    let mut at = 0;
    let mut read = 0;
    let mut write = 0;
    while let Some(open) = bytes::find_any(skeleton, at, *b"(") {
        let surplus = surplus(&skeleton[open..], options);
        at = open + surplus.end;
        if !surplus.is_empty() {
            skeleton.copy_within(read..open + surplus.start, write);
            write += open + surplus.start - read;
            read = at;
        }
    }
    if write < read {
        skeleton.copy_within(read.., write);
    }
    write + skeleton.len() - read
}

/// The values or rows to drop from `text`, which begins with `(`. The search continues at the end
/// of the range, which is never 0.
fn surplus(text: &[u8], options: &ScanOptions) -> Range<usize> {
    let Some(width) = value_width(&text[1..]) else {
        return 1..1;
    };
    let after = |limit: usize, width: usize, count: usize| {
        count.min(limit.saturating_add(MARGIN)) * width..count * width
    };
    let count = repeats(&text[1..], width);
    let mut at = 1 + count * width;
    let mut values = count + 1;
    while let Some(width) = value_width(&text[at..]) {
        (at, values) = (at + width, values + 1);
    }
    if let [NUMBER..=VECTOR, b')', rest @ ..] = &text[at..]
        && let Some(comma) = comma_width(rest)
    {
        // The digest drops only rows whose values it has cut.
        let is_cut = values > 2 && values - 2 >= options.grouping_limit;
        let limit = match options.groups_grouping_limit {
            limit @ 1.. if is_cut => limit,
            _ => usize::MAX,
        };
        let width = at + 2 + comma;
        return after(limit, width, repeats(text, width));
    }
    let surplus = after(options.grouping_limit, width, count);
    1 + surplus.start..1 + surplus.end
}

/// The length of the literal and the comma that begin `text`.
fn value_width(text: &[u8]) -> Option<usize> {
    match text {
        [NUMBER..=VECTOR, rest @ ..] => Some(1 + comma_width(rest)?),
        _ => None,
    }
}

/// The length of the comma, with its blank, that begins `text`.
#[inline]
pub(super) fn comma_width(text: &[u8]) -> Option<usize> {
    match text {
        [b',', b' ' | b'\n', ..] => Some(2),
        [b',', ..] => Some(1),
        _ => None,
    }
}

/// How often the first `width` bytes of `text` occur in a row.
fn repeats(text: &[u8], width: usize) -> usize {
    const STEP: usize = 16;
    let later = &text[width..];
    let steps = (text.as_chunks::<STEP>().0.iter()).zip(later.as_chunks::<STEP>().0);
    let equal = STEP * steps.take_while(|(one, other)| one == other).count();
    let rest = text[equal..].iter().zip(&later[equal..]);
    1 + (equal + rest.take_while(|(one, other)| one == other).count()) / width
}
