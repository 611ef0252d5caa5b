//! Finds the *stops*: the bytes that may begin a literal or a comment, and all unusual ones.

use super::Dialect;

const BLOCK: usize = 32;

/// The bytes that are read one by one before blocks are tried, since stops often come close
/// together.
const NEAR: usize = 8;

/// The bytes that may be a stop or the quote of a name.
static NOTABLE: [bool; 256] = {
    let mut table = [false; 256];
    let mut i = 0;
    while i < 256 {
        table[i] = is_stop(b' ', i as u8) || i as u8 == b'`';
        i += 1;
    }
    table
};

/// The search through one text.
pub(super) struct Stops {
    name_quote: u8,
    /// The last stop is within a quoted name.
    pub(super) is_in_name: bool,
}

impl Stops {
    #[inline]
    pub(super) fn new(dialect: Dialect) -> Self {
        let name_quote = match dialect {
            Dialect::Mysql => b'`',
            Dialect::Pgsql => b'"',
        };
        Self {
            name_quote,
            is_in_name: false,
        }
    }

    /// The index of the first stop at or after `from`.
    #[inline]
    pub(super) fn next(&mut self, sql: &[u8], mut from: usize) -> Option<usize> {
        if sql.len() >= from + NEAR + BLOCK {
            if let Some(at) = self.next_by_bytes(&sql[..from + NEAR], from) {
                return Some(at);
            }
            from = self.skip_blocks(sql, from + NEAR);
        }
        self.next_by_bytes(sql, from)
    }

    #[inline(always)]
    fn next_by_bytes(&mut self, sql: &[u8], mut at: usize) -> Option<usize> {
        loop {
            at += (sql[at..].iter()).position(|byte| NOTABLE[usize::from(*byte)])?;
            if sql[at] == self.name_quote {
                self.is_in_name = !self.is_in_name;
            } else if is_stop(sql[..at].last().map_or(b' ', |last| *last), sql[at]) {
                return Some(at);
            }
            at += 1;
        }
    }

    /// Skips the blocks without a stop. The inner loop has no branch and no table, so that the
    /// compiler turns it into vector instructions.
    #[inline(never)]
    fn skip_blocks(&mut self, sql: &[u8], mut at: usize) -> usize {
        while let Some(window) = sql[at - 1..].first_chunk::<{ BLOCK + 1 }>() {
            let mut has_stop = false;
            let mut has_odd_quotes = false;
            for index in 0..BLOCK {
                let before = window[index];
                let byte = window[index + 1];
                has_stop |= is_stop(before, byte) & (byte != self.name_quote);
                has_odd_quotes ^= byte == self.name_quote;
            }
            if has_stop {
                break;
            }
            self.is_in_name ^= has_odd_quotes;
            at += BLOCK;
        }
        at
    }
}

#[inline(always)]
const fn is_stop(before: u8, byte: u8) -> bool {
    let is_in_word =
        within(before | 0x20, b'a', b'z') | within(before, b'0', b'9') | (before == b'_');
    (within(byte, b'0', b'9') & !is_in_word)
        | !within(byte, b'\t', 0x7f)
        | within(byte, b'"', b'\'')
        | within(byte, b'[', b'\\')
        // `-` and `/`.
        | (byte | 2 == b'/')
        | (byte == b':')
        | (byte == b'@')
}

#[inline(always)]
const fn within(byte: u8, first: u8, last: u8) -> bool {
    byte.wrapping_sub(first) <= last - first
}
