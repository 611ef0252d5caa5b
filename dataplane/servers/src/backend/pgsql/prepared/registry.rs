//! Interns the statement texts and server descriptions of one worker, so that its clients share
//! them.

use std::rc::Rc;

use quorumsql_config::intern::HashedMap;
use xxhash_rust::xxh3::xxh3_64;

use super::{ParsedStatement, PreparedStatement, StatementText, TextMode, next_id, shape};

/// The capacity for texts, and again for descriptions. Unused entries stay until it is reached.
const LIMIT: usize = 10_000;
/// Texts up to this length are shared among clients.
const SHARED_TEXT: usize = 64 * 1024;
/// A text counts as one more entry for each multiple of this many bytes.
const BYTES_PER_ENTRY: usize = 8 * 1024;

/// The interned statement texts and server descriptions of one worker.
#[derive(Debug, Default)]
pub struct Registry {
    texts: Shared<StatementText>,
    parsed: Shared<ParsedStatement>,
}

impl Registry {
    /// Returns the interned text with this SQL, mode and parameter types; `make` builds it if
    /// it is new. `written` is the client's original text, if rules have rewritten it.
    pub fn text(
        &mut self,
        (sql, mode): (&[u8], TextMode<'_>),
        written: Option<&[u8]>,
        types: &[u8],
        make: impl FnOnce() -> StatementText,
    ) -> Rc<StatementText> {
        if sql.len() + written.map_or(0, <[u8]>::len) + types.len() > SHARED_TEXT {
            return Rc::new(make());
        }
        let hash = hash(sql, types, 0);
        let is_meant = |known: &StatementText| known.is((sql, mode), written, types);
        if let Some(known) = self.texts.find(hash, is_meant) {
            return known;
        }
        let made = Rc::new(make());
        if self.texts.is_full() {
            self.parsed.forget_unused(parsed_weight);
            self.texts.forget_unused(weight);
        }
        self.texts.add(hash, &made, weight(&made));
        made
    }

    /// Interns a server's description, so that clients with equal descriptions get the same key.
    /// Private, very long and time-dependent statements are not shared. Nor are those with varying
    /// columns, whose description would show another client's cursor.
    pub fn settle(&mut self, parsed: ParsedStatement) -> Rc<ParsedStatement> {
        if parsed.is_private || parsed.text.bytes() > SHARED_TEXT {
            return Rc::new(parsed);
        }
        let hash = hash(&parsed.text.sql, &parsed.types, parsed.rows);
        // The text of an interned description has passed the checks below.
        if let Some(known) = self.parsed.find(hash, |known| known.equals(&parsed)) {
            return known;
        }
        let parsed = Rc::new(parsed);
        if !parsed.text.has_varying_columns() && !parsed.text.may_have_time_literal() {
            if self.parsed.is_full() {
                self.parsed.forget_unused(parsed_weight);
            }
            self.parsed.add(hash, &parsed, parsed_weight(&parsed));
        }
        parsed
    }

    /// Makes a statement that needs no description from a server (see [`StatementText::needs_no_description`]).
    pub fn plain(&mut self, text: Rc<StatementText>) -> PreparedStatement {
        let types = text.types.clone();
        let parsed = ParsedStatement {
            id: next_id(),
            text: Rc::clone(&text),
            types,
            rows: shape(&[]),
            ..ParsedStatement::default()
        };
        PreparedStatement {
            parsed: Some(self.settle(parsed)),
            ..PreparedStatement::new(text)
        }
    }
}

impl ParsedStatement {
    fn equals(&self, other: &Self) -> bool {
        let has_settings = self.settings == other.settings;
        has_settings
            && self.rows == other.rows
            && self.types == other.types
            && self.text.sql == other.text.sql
    }
}

/// A bounded set of interned values, by hash.
#[derive(Debug)]
struct Shared<T> {
    by_hash: HashedMap<Vec<Rc<T>>>,
    count: usize,
}

impl<T> Default for Shared<T> {
    fn default() -> Self {
        Self {
            by_hash: HashedMap::default(),
            count: 0,
        }
    }
}

impl<T> Shared<T> {
    fn find(&self, hash: u64, is_meant: impl Fn(&T) -> bool) -> Option<Rc<T>> {
        self.by_hash
            .get(&hash)?
            .iter()
            .find(|known| is_meant(known))
            .map(Rc::clone)
    }

    fn is_full(&self) -> bool {
        self.count >= LIMIT
    }

    /// Adds a value that counts as `weight` entries, unless the set is full.
    fn add(&mut self, hash: u64, made: &Rc<T>, weight: usize) {
        if !self.is_full() {
            self.by_hash.entry(hash).or_default().push(Rc::clone(made));
            self.count += weight;
        }
    }

    fn forget_unused(&mut self, weight: impl Fn(&T) -> usize) {
        self.by_hash.retain(|_, bucket| {
            bucket.retain(|known| Rc::strong_count(known) > 1);
            !bucket.is_empty()
        });
        self.count = self
            .by_hash
            .values()
            .flatten()
            .map(|known| weight(known))
            .sum();
    }
}

fn weight(text: &StatementText) -> usize {
    1 + text.memory() / BYTES_PER_ENTRY
}

fn parsed_weight(parsed: &ParsedStatement) -> usize {
    1 + parsed.memory() / BYTES_PER_ENTRY
}

fn hash(sql: &[u8], types: &[u8], rows: u64) -> u64 {
    xxh3_64(sql) ^ xxh3_64(types).rotate_left(1) ^ rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::pgsql::settings::Settings;

    fn text(
        registry: &mut Registry,
        sql: &str,
        encoding: Option<&str>,
        types: &[u8],
    ) -> Rc<StatementText> {
        let make = || StatementText {
            id: next_id(),
            sql: sql.as_bytes().into(),
            types: types.into(),
            encoding: encoding.map(Into::into),
            ..StatementText::default()
        };
        let mode = TextMode {
            encoding,
            ..TextMode::default()
        };
        registry.text((sql.as_bytes(), mode), None, types, make)
    }

    /// The key of a statement that was parsed in time zone `zone` and described with these types
    /// and rows.
    fn key(
        registry: &mut Registry,
        sql: &str,
        zone: &str,
        types: &[u8],
        rows: u64,
        is_private: bool,
    ) -> u64 {
        let text = text(registry, sql, None, b"");
        let settings = Settings::from_startup(vec![("timezone".into(), zone.into())]);
        let settings = settings.parse_parameters();
        registry
            .settle(ParsedStatement {
                id: next_id(),
                text,
                settings,
                types: types.into(),
                rows,
                is_private,
            })
            .id
    }

    #[test]
    fn equal_texts_are_read_once() {
        let mut registry = Registry::default();
        let first = text(&mut registry, "SELECT 1", None, b"").id;
        assert_eq!(text(&mut registry, "SELECT 1", None, b"").id, first);
        assert_ne!(
            text(&mut registry, "SELECT 1", None, b"\0\0\0\x17").id,
            first
        );
        assert_ne!(
            text(&mut registry, "SELECT 1", Some("LATIN1"), b"").id,
            first
        );
    }

    #[test]
    fn only_who_got_the_same_shares_it() {
        let mut registry = Registry::default();
        let mut key = |sql, zone, types: &[u8], rows, is_private| {
            key(&mut registry, sql, zone, types, rows, is_private)
        };
        let first = key("TABLE t", "UTC", b"", 1, false);
        assert_eq!(key("TABLE t", "UTC", b"", 1, false), first);
        for other in [
            key("TABLE u", "UTC", b"", 1, false),
            key("TABLE t", "Asia/Tokyo", b"", 1, false),
            key("TABLE t", "UTC", b"\0\0\0\x17", 1, false),
            key("TABLE t", "UTC", b"", 2, false),
            key("TABLE t", "UTC", b"", 1, true),
        ] {
            assert_ne!(other, first);
        }
        assert_ne!(
            key("SELECT 'now'::time", "UTC", b"", 1, false),
            key("SELECT 'now'::time", "UTC", b"", 1, false)
        );
    }

    #[test]
    fn it_is_bounded_and_keeps_what_is_used() {
        let mut registry = Registry::default();
        let kept = text(&mut registry, "kept", None, b"");
        for number in 0..LIMIT + 5 {
            key(&mut registry, &number.to_string(), "UTC", b"", 0, false);
        }
        assert!(registry.texts.count <= LIMIT && registry.parsed.count <= LIMIT);
        assert_eq!(text(&mut registry, "kept", None, b"").id, kept.id);
        for number in 0..LIMIT / 4 {
            text(
                &mut registry,
                &format!("{number:0$}", 4 * BYTES_PER_ENTRY),
                None,
                b"",
            );
        }
        let bytes: usize = registry
            .texts
            .by_hash
            .values()
            .flatten()
            .map(|known| known.sql.len())
            .sum();
        assert!(bytes <= (LIMIT + 4) * BYTES_PER_ENTRY, "{bytes}");
    }
}
