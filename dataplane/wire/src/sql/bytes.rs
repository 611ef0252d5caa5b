//! Byte classes, as tables, and searches that read several bytes at a time.

/// `A–Z a–z 0–9 _ $`: ProxySQL's word characters.
pub(crate) const WORD: u8 = 1;
/// Blank, tab, LF, CR: ProxySQL's spaces.
pub(crate) const SPACE: u8 = 2;
/// `0–9`.
pub(crate) const DIGIT: u8 = 4;
/// Bytes from 0x80 on: parts of identifiers for the servers, not for ProxySQL's digests.
pub(crate) const HIGH: u8 = 8;
/// Vertical tab and form feed: spaces for the servers, not for ProxySQL's digests.
pub(crate) const RARE_SPACE: u8 = 16;
/// Blank, `+`, `-`, `"`: the bytes that the second pass of a digest inspects.
pub(crate) const BLANK_OR_SIGN: u8 = 32;

/// The lowest bit of each of eight bytes.
const LOW_BITS: u64 = u64::from_le_bytes([1; 8]);
const HIGH_BITS: u64 = LOW_BITS << 7;

static CLASSES: [u8; 256] = {
    let mut table = [0; 256];
    let mut i = 0;
    while i < 256 {
        table[i] = match i as u8 {
            b'0'..=b'9' => WORD | DIGIT,
            b'A'..=b'Z' | b'a'..=b'z' | b'_' | b'$' => WORD,
            b' ' => SPACE | BLANK_OR_SIGN,
            b'\t' | b'\n' | b'\r' => SPACE,
            b'+' | b'-' | b'"' => BLANK_OR_SIGN,
            0x0b | 0x0c => RARE_SPACE,
            0x80.. => HIGH,
            _ => 0,
        };
        i += 1;
    }
    table
};

/// True if `byte` is of one of the classes in `mask`.
#[inline]
pub(crate) fn is(byte: u8, mask: u8) -> bool {
    CLASSES[usize::from(byte)] & mask != 0
}

/// Index of the first byte at or after `from` that is in none of the classes in `mask`.
#[inline]
pub(crate) fn skip(text: &[u8], from: usize, mask: u8) -> usize {
    let mut at = from;
    while at < text.len() && is(text[at], mask) {
        at += 1;
    }
    at
}

/// Index of the first `needle` at or after `from`, or the end of the text.
#[inline]
pub(crate) fn find(text: &[u8], from: usize, needle: u8) -> usize {
    find_any(text, from, [needle]).unwrap_or(text.len())
}

/// Index of the first of `needles` at or after `from`. Most strings are too short to pay for a call
/// of `memchr`, so the first 16 bytes are searched here.
#[inline(always)]
pub(crate) fn find_any<const N: usize>(
    text: &[u8],
    from: usize,
    needles: [u8; N],
) -> Option<usize> {
    let rest = text.get(from..)?;
    if let Some(offset) = find_near(rest, needles) {
        return Some(from + offset);
    }
    let offset = match needles[..] {
        [a] => memchr::memchr(a, rest),
        [a, b] => memchr::memchr2(a, b, rest),
        [a, b, c] => memchr::memchr3(a, b, c, rest),
        _ => rest.iter().position(|byte| needles.contains(byte)),
    };
    Some(from + offset?)
}

/// Index of the first of `needles` among the first 16 bytes of a text that has that many.
#[inline(always)]
pub(crate) fn find_near<const N: usize>(text: &[u8], needles: [u8; N]) -> Option<usize> {
    first_flagged(text, |word| {
        needles.iter().fold(0, |flags, needle| {
            let differs = word ^ (LOW_BITS * u64::from(*needle));
            // The lowest byte that is 0 is the first to borrow.
            flags | (differs.wrapping_sub(LOW_BITS) & !differs)
        })
    })
}

/// Like [`find_near`], for a byte that is not a digit.
#[inline(always)]
pub(crate) fn near_digits_end(text: &[u8]) -> Option<usize> {
    first_flagged(text, |word| {
        let values = word ^ (LOW_BITS * u64::from(b'0'));
        values.wrapping_add(LOW_BITS * (0x80 - 10)) | values
    })
}

/// The first of 16 bytes whose highest bit `flags` sets. It gets eight bytes at a time.
#[inline(always)]
fn first_flagged(text: &[u8], flags: impl Fn(u64) -> u64) -> Option<usize> {
    let [low, high, ..] = text.as_chunks().0 else {
        return None;
    };
    let first = |word: &[u8; 8]| {
        let found = flags(u64::from_le_bytes(*word)) & HIGH_BITS;
        (found != 0).then(|| found.trailing_zeros() as usize / 8)
    };
    first(low).or_else(|| Some(8 + first(high)?))
}

/// Index of the first byte at or after `from` that is not a digit.
#[inline(always)]
pub(crate) fn digits_end(text: &[u8], from: usize) -> usize {
    match near_digits_end(&text[from..]) {
        Some(length) => from + length,
        None => skip(text, from, DIGIT),
    }
}

/// Index of the first byte at or after `from` that is not a hexadecimal digit. The compiler
/// compares each block as a whole.
pub(crate) fn hex_end(text: &[u8], from: usize) -> usize {
    const BLOCK: usize = 32;
    let is_hex = |block: &&[u8; BLOCK]| {
        let others = block.iter().map(|byte| u8::from(!byte.is_ascii_hexdigit()));
        others.fold(0, |any, other| any | other) == 0
    };
    let at = from + BLOCK * text[from..].as_chunks().0.iter().take_while(is_hex).count();
    at + text[at..]
        .iter()
        .take_while(|byte| byte.is_ascii_hexdigit())
        .count()
}

/// The index just after the first `*/` at or after `from`, or else the end of the text; and whether
/// `*/` was found.
#[inline]
pub(crate) fn comment_end(text: &[u8], from: usize) -> (usize, bool) {
    let mut at = from;
    while let Some(star) = find_any(text, at, *b"*") {
        at = star + 1;
        if text.get(at) == Some(&b'/') {
            return (at + 1, true);
        }
    }
    (text.len(), false)
}

/// Finds the end of the constant whose quote is at `start`: the index of its closing quote, and the
/// index after that. `None` if the quote is never closed. A doubled quote is part of the constant,
/// as is the byte after a backslash if `backslash` is set.
#[inline]
pub(crate) fn quoted_end(text: &[u8], start: usize, backslash: bool) -> Option<(usize, usize)> {
    let quote = *text.get(start)?;
    let escape = if backslash { b'\\' } else { quote };
    let mut at = start + 1;
    loop {
        at = find_any(text, at, [quote, escape])?;
        if text[at] == quote && text.get(at + 1) != Some(&quote) {
            return Some((at, at + 1));
        }
        at += 2;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_constant_ends_wherever_its_escapes_stand_in_a_block() {
        for length in 0..100 {
            let digits = "7".repeat(length);
            for escape in ["", "''", "\\'", "\\\\"] {
                let text = format!("'{digits}{escape}{digits}' AND a = 'b'");
                let close = 1 + 2 * length + escape.len();
                let end = quoted_end(text.as_bytes(), 0, true);
                assert_eq!(end, Some((close, close + 1)), "{text}");
                assert_eq!(quoted_end(&text.as_bytes()[..close], 0, true), None);
            }
            let text = format!("'{digits}\\' ");
            let end = quoted_end(text.as_bytes(), 0, false);
            assert_eq!(end, Some((length + 2, length + 3)));
        }
    }
}
