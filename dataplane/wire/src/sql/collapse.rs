//! The second to fourth pass of digest normalisation, in place on the text that a dialect's
//! lexical pass has made. All four are linear in the text.

use super::ScanOptions;
use super::bytes::{self, BLANK_OR_SIGN, DIGIT, HIGH, WORD};

/// The settings of the passes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Collapse<'a> {
    /// Options of the digest.
    pub(crate) options: &'a ScanOptions,
    /// Double quotes enclose identifiers, which are copied byte for byte (PostgreSQL).
    pub(crate) quoted_identifiers: bool,
    /// The text has been through the passes before and has grown since, so it may have lists that
    /// are already cut.
    pub(crate) continued: bool,
}

impl Collapse<'_> {
    /// Runs all passes.
    pub(crate) fn run(&self, text: &mut Vec<u8>) {
        shorten(text, |text| self.blanks_and_signs(text));
        if text.contains(&b'(') {
            shorten(text, |text| self.value_lists(text));
            if self.options.groups_grouping_limit > 0 {
                shorten(text, |text| self.tuple_lists(text));
            }
        }
    }

    /// Pass 2: blanks and signs. As in ProxySQL, a byte's neighbours are read from the buffer that
    /// is being overwritten. Once the text has shrunk, the preceding bytes may already be output,
    /// and digests depend on that.
    fn blanks_and_signs(&self, text: &mut [u8]) -> usize {
        let special = BLANK_OR_SIGN | if self.options.no_digits { DIGIT } else { 0 };
        let mut write = 0;
        let mut read = 0;
        let mut parameter = false;
        while read < text.len() {
            let byte = text[read];
            if !bytes::is(byte, special) {
                text[write] = byte;
                (read, write, parameter) = (read + 1, write + 1, false);
                continue;
            }
            match byte {
                b'"' if self.quoted_identifiers => {
                    let end =
                        bytes::quoted_end(text, read, false).map_or(text.len(), |(_, end)| end);
                    text.copy_within(read..end, write);
                    write += end - read;
                    read = end;
                    continue;
                }
                b' ' if self.drops_blank(text, read) => {}
                b'+' | b'-' if drops_sign(text, read) => {}
                b'0'..=b'9' if self.options.no_digits => {
                    parameter = self.quoted_identifiers
                        && (parameter || (read > 0 && text[read - 1] == b'$'));
                    if parameter || write == 0 || text[write - 1] != b'?' {
                        text[write] = if parameter { byte } else { b'?' };
                        write += 1;
                    }
                    read += 1;
                    continue;
                }
                _ => {
                    text[write] = byte;
                    write += 1;
                }
            }
            parameter = false;
            read += 1;
        }
        write
    }

    fn drops_blank(&self, text: &[u8], at: usize) -> bool {
        let before = left(text, at, 1);
        let after = right(text, at);
        if before == b'(' || after == b')' {
            return true;
        }
        if self.options.keep_comment && before == b'/' && left(text, at, 2) == b'*' {
            return false;
        }
        before == b','
            || after == b','
            || (is_operator(before) && after == b'?')
            || (before == b'?' && is_operator(after))
    }

    /// Pass 3: between `(` and the next `)`, cuts a run of values that exceeds the limit by two or
    /// more.
    fn value_lists(&self, text: &mut [u8]) -> usize {
        let limit = self.options.grouping_limit;
        let mut read = 0;
        let mut write = 0;
        let mut inside = false;
        while read < text.len() {
            let byte = text[read];
            if !inside
                || byte != b'?'
                || !text[read..].starts_with(b"?,?,")
                || is_operator(left(text, read, 1))
            {
                inside = if inside { byte != b')' } else { byte == b'(' };
                text[write] = byte;
                write += 1;
                read += 1;
                if byte == b'.'
                    && self.continued
                    && inside
                    && ends_with_cut_list(&text[..write], limit)
                {
                    read = skip_values(text, read);
                }
                continue;
            }
            let pairs = leading_placeholders(&text[read..]);
            let end = read + 2 * pairs;
            let closed = text.get(end + 1) == Some(&b')');
            let elements = pairs + usize::from(closed);
            if elements < limit.saturating_add(2) {
                text.copy_within(read..end, write);
                write += end - read;
                read = end;
                continue;
            }
            text.copy_within(read..read + 2 * limit, write);
            write += 2 * limit;
            text[write..write + 3].copy_from_slice(b"...");
            write += 3;
            read = if closed { end + 1 } else { end - 1 };
            if self.continued && !closed {
                read = skip_values(text, read);
            }
        }
        write
    }

    /// Pass 4: shortens lists of the tuples that pass 3 has cut.
    fn tuple_lists(&self, text: &mut [u8]) -> usize {
        let limit = self.options.grouping_limit;
        let groups = self.options.groups_grouping_limit;
        let tuple = 2 * limit + 5;
        let mut read = 0;
        let mut write = 0;
        while read < text.len() {
            if !is_cut_tuple(&text[read..], limit) {
                text[write] = text[read];
                write += 1;
                read += 1;
                continue;
            }
            let start = read;
            read += tuple;
            let mut count = 1;
            while text.get(read) == Some(&b',') && is_cut_tuple(&text[read + 1..], limit) {
                count += 1;
                read += tuple + 1;
            }
            let kept = count.min(groups);
            let length = kept * (tuple + 1) - 1;
            text.copy_within(start..start + length, write);
            write += length;
            let was_cut = self.continued && count >= groups && text[read..].starts_with(b",...");
            if was_cut {
                read += 4;
                while text.get(read) == Some(&b',') && is_cut_tuple(&text[read + 1..], limit) {
                    read += tuple + 1;
                }
            }
            if was_cut || count > groups {
                text[write..write + 4].copy_from_slice(b",...");
                write += 4;
            }
        }
        write
    }
}

/// Runs a pass, which returns the new length.
fn shorten(text: &mut Vec<u8>, pass: impl FnOnce(&mut [u8]) -> usize) {
    let length = pass(text);
    text.truncate(length);
}

/// Removes trailing blanks and semicolons, but keeps the first byte.
pub(crate) fn trim_end(text: &mut Vec<u8>) {
    while text.len() > 1 && matches!(text.last(), Some(b' ' | b';')) {
        text.pop();
    }
}

fn left(text: &[u8], at: usize, distance: usize) -> u8 {
    if at >= distance {
        text[at - distance]
    } else {
        b'0'
    }
}

fn right(text: &[u8], at: usize) -> u8 {
    text.get(at + 1).copied().unwrap_or(0)
}

fn is_operator(byte: u8) -> bool {
    matches!(byte, b'+' | b'-' | b'*' | b'/' | b'%')
}

/// Whether the sign at `at` belongs to the following number.
fn drops_sign(text: &[u8], at: usize) -> bool {
    let before = left(text, at, 1);
    let after = right(text, at);
    let starts_number = after == b'?' || after == b' ';
    if before == b' ' {
        let further = left(text, at, 2);
        return bytes::is(further, WORD) || (further != b'?' && further != b')' && starts_number);
    }
    !bytes::is(before, WORD) && before != b'?' && before != b')' && starts_number
}

/// `(` + limit × `?,` + `...)`.
fn is_cut_tuple(text: &[u8], limit: usize) -> bool {
    let Some(rest) = text.strip_prefix(b"(") else {
        return false;
    };
    rest.len() >= 2 * limit + 4
        && rest[2 * limit..].starts_with(b"...)")
        && leading_placeholders(&rest[..2 * limit]) == limit
}

fn ends_with_cut_list(text: &[u8], limit: usize) -> bool {
    let Some(rest) = text.strip_suffix(b"...") else {
        return false;
    };
    rest.len() >= 2 * limit && leading_placeholders(&rest[rest.len() - 2 * limit..]) == limit
}

/// How often `?,` stands at the start of `text`.
#[inline]
fn leading_placeholders(text: &[u8]) -> usize {
    let (pairs, _) = text.as_chunks::<2>();
    pairs.iter().take_while(|pair| *pair == b"?,").count()
}

/// Skips the values that follow a list that is already cut.
fn skip_values(text: &[u8], mut at: usize) -> usize {
    while text[at..].starts_with(b",?")
        && text
            .get(at + 2)
            .is_none_or(|byte| !bytes::is(*byte, WORD | DIGIT | HIGH))
    {
        at += 2;
    }
    at
}
