//! Finds the [`Outline`] of a frequent text without lexing it.
//!
//! Most texts differ from an earlier one only in the values of their keys. The bytes between those
//! values are compared, and the values are read on their own. That equals a full lexing, because:
//!
//! 1. a key follows `=`, `(` or `,`, so no earlier token depends on its bytes;
//! 2. an integer replaces only an integer, and a string only a string, each without escapes, so the
//!    same bytes after it end it in the same way;
//! 3. an outline depends on a key only by its [`Literal`].

use std::ops::Range;
use std::sync::Arc;

use quorumsql_config::intern::HashedMap;

use super::outline::{Literal, Outline, Parameters};

/// The most patterns of one digest. Its texts may differ in a `LIMIT`, or in the length of a list.
const MAX_VARIANTS: usize = 16;
/// The bytes after which a worker forgets all patterns. Each then costs one lexing again.
const BUDGET: usize = 2 << 20;

/// The patterns of one worker. A digest only says where to look, so collisions do no harm.
#[derive(Debug, Default)]
pub(super) struct Patterns {
    by_digest: HashedMap<Vec<Pattern>>,
    /// The size of all patterns that were added since `by_digest` was empty.
    added: usize,
}

/// A lexed text, which stands for all texts with other values of its keys.
#[derive(Debug)]
struct Pattern {
    sql: Box<[u8]>,
    /// The places of the keys' values in `sql`, in order.
    values: Box<[Range<usize>]>,
    tables: Arc<[String]>,
    parameters: Parameters,
}

impl Patterns {
    /// The outline of `sql`, if a pattern of its `digest` stands for it.
    pub(super) fn find<'a>(&self, digest: u64, sql: &'a [u8]) -> Option<Outline<'a>> {
        let variants = self.by_digest.get(&digest)?;
        variants.iter().find_map(|pattern| pattern.outline(sql))
    }

    /// Keeps `sql`, whose lexing has given this `outline`.
    #[cold]
    pub(super) fn add(&mut self, digest: u64, sql: &[u8], outline: &Outline<'_>) {
        let pattern = Pattern {
            sql: sql.into(),
            values: (outline.literals.iter().map(|key| key.span.clone())).collect(),
            tables: Arc::clone(&outline.tables),
            parameters: outline.parameters,
        };
        if self.added + pattern.size() > BUDGET {
            *self = Self::default();
        }
        self.added += pattern.size();
        let variants = self.by_digest.entry(digest).or_default();
        if variants.len() == MAX_VARIANTS {
            variants.remove(0);
        }
        variants.push(pattern);
    }
}

impl Pattern {
    fn size(&self) -> usize {
        let of_table = |name: &String| size_of::<String>() + name.len();
        let tables: usize = self.tables.iter().map(of_table).sum();
        size_of::<Self>() + self.sql.len() + size_of_val(&*self.values) + tables
    }

    fn outline<'a>(&self, sql: &'a [u8]) -> Option<Outline<'a>> {
        let mut literals = Vec::with_capacity(self.values.len());
        let mut compared = 0;
        let mut rest = sql;
        for value in &self.values {
            rest = rest.strip_prefix(&self.sql[compared..value.start])?;
            compared = value.end;
            let length = if self.sql[value.start] == b'\'' {
                let inner = rest.strip_prefix(b"'")?;
                inner.iter().position(|byte| *byte == b'\'')? + 2
            } else {
                rest.iter().take_while(|byte| byte.is_ascii_digit()).count()
            };
            let token = str::from_utf8(&rest[..length]).ok()?;
            literals.push(Literal::of(token, sql.len() - rest.len())?);
            rest = &rest[length..];
        }
        (*rest == self.sql[compared..]).then(|| Outline {
            tables: Arc::clone(&self.tables),
            literals,
            parameters: self.parameters,
        })
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_basics::random::SeededRandom;

    use super::*;

    /// The pieces of a condition, in which `?` stands for a value.
    const PIECES: [&str; 24] = [
        " AND a = ?",
        " AND a=?",
        " AND \"b\" IN (?,?)",
        " OR (c = ?)",
        " AND d =/**/?",
        " AND e > ?",
        " AND f IN (SELECT 1 FROM s.u WHERE g = ?)",
        " AND h = $1",
        " LIMIT ?",
        " -- ?\n",
        " /* ? */",
        " $x$ ? $x$",
        "?",
        "\n",
        " ",
        ";",
        ".",
        "e",
        "'",
        "\"",
        "$",
        "(",
        ")",
        " JOIN v.? ON k = ?",
    ];
    const INTEGERS: [&str; 5] = [
        "0",
        "007",
        "2147483647",
        "2147483648",
        "9223372036854775807",
    ];
    const STRINGS: [&str; 6] = ["''", "'é'", "'1'", "'\n'", "'*/ -- $x$ \"'", "') OR a = 1'"];
    const OTHERS: [&[u8]; 18] = [
        b"",
        b"9223372036854775808",
        b"-1",
        b"+1",
        b"1.",
        b"1e1",
        b"0x1F",
        b"1 OR a = 2",
        b"$1",
        b"x",
        b"'",
        b"'a''b'",
        b"'a'\n'b'",
        b"'\\'",
        b"E'a'",
        b"'a'::text",
        b"$$a$$",
        b"'\xff'",
    ];

    /// `shape` with a `value` for each `?`.
    fn fill(shape: &str, mut value: impl FnMut(usize) -> &'static [u8]) -> Vec<u8> {
        let mut sql = Vec::new();
        for (index, piece) in shape.split('?').enumerate() {
            if index > 0 {
                sql.extend_from_slice(value(index));
            }
            sql.extend_from_slice(piece.as_bytes());
        }
        sql
    }

    /// Returns the number of texts with keys that a pattern has found.
    fn play(seed: u64) -> usize {
        let dice = &mut SeededRandom(seed);
        let mut shape = String::from("SELECT 1 FROM t WHERE id = ?");
        for _ in 0..dice.below(5) {
            shape += dice.of(&PIECES);
        }
        let kinds: Vec<&[&str]> = (0..=shape.matches('?').count())
            .map(|_| dice.of(&[&INTEGERS[..], &STRINGS]))
            .collect();
        let mut patterns = Patterns::default();
        let mut found = 0;
        for _ in 0..50 {
            let sql = fill(&shape, |index| match dice.below(8) {
                0 => dice.of(&OTHERS),
                1 => dice.of(&[INTEGERS[0], STRINGS[0]]).as_bytes(),
                _ => dice.of(kinds[index]).as_bytes(),
            });
            let lexed = str::from_utf8(&sql).ok().and_then(Outline::of);
            let text = sql.escape_ascii();
            match (patterns.find(0, &sql), lexed) {
                (Some(matched), lexed) => {
                    found += usize::from(!matched.literals.is_empty());
                    assert_eq!(Some(matched), lexed, "QUORUMSQL_SEED={seed}: {text}");
                }
                (None, Some(lexed)) => {
                    patterns.add(0, &sql, &lexed);
                    assert_eq!(
                        patterns.find(0, &sql),
                        Some(lexed),
                        "QUORUMSQL_SEED={seed}: {text}"
                    );
                }
                (None, None) => {}
            }
        }
        found
    }

    #[test]
    fn a_pattern_finds_what_the_lexer_finds() {
        let chosen = std::env::var("QUORUMSQL_SEED").ok();
        if let Some(seed) = chosen.and_then(|seed| seed.parse().ok()) {
            play(seed);
        } else {
            let found: usize = (0..2000).map(play).sum();
            assert!(found > 20_000, "patterns have found only {found} texts");
        }
    }

    #[test]
    fn the_memory_of_patterns_is_bounded() {
        let sql = format!("SELECT '{}' FROM t WHERE a = 1", "x".repeat(10_000));
        let outline = Outline::of(&sql).unwrap();
        let mut patterns = Patterns::default();
        for digest in 0..1000 {
            patterns.add(digest / 20, sql.as_bytes(), &outline);
            let all = patterns.by_digest.values();
            assert!(all.clone().all(|variants| variants.len() <= MAX_VARIANTS));
            assert!(all.flatten().map(Pattern::size).sum::<usize>() <= BUDGET);
        }
    }
}
