//! The per-worker cache of statement scans. A scan yields a text's digest, class and effects on
//! session state.
//!
//! The cache key is the text's *skeleton*: the text without its numbers, strings and comments. So a
//! text that differs from an earlier one only in these is not scanned again.

use std::ops::Deref;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_config::intern::RecentCache;
use quorumsql_config::origin::OriginCache;
use quorumsql_config::rules::CandidateRules;
use quorumsql_wire::sql::{
    Dialect, Encoding, NoSkeleton, ScanOptions, SessionChange, Skeleton, StatementFacts,
    scan_mysql, scan_pgsql,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::stats::digests::StatementCounters;

/// The entries and bytes of one generation of the cache.
const MAX_TEXTS: usize = 2048;
const MAX_BYTES: usize = 2 << 20;
/// Longer skeletons have a cache of their own. Those of a restore seldom repeat, and a few of them
/// would displace all others.
const MAX_SHORT: usize = 4096;

/// The SQL dialect of a protocol's statements.
pub fn dialect_of(protocol: Protocol) -> Dialect {
    match protocol {
        Protocol::Mysql => Dialect::Mysql,
        Protocol::Pgsql => Dialect::Pgsql,
    }
}

/// The scan of a statement text, with caches for its rules and its counters. Derefs to the scan.
#[derive(Debug, Default)]
pub struct KnownStatement {
    scan: StatementFacts,
    /// The cache key; empty if the statement is not cached.
    skeleton: Box<[u8]>,
    /// The candidate rules of the last execution.
    pub rules: OriginCache<Rc<CandidateRules>>,
    /// The counters in which the last execution was recorded.
    pub counted: OriginCache<StatementCounters>,
    /// The client's original text, for a prepared statement that rules have rewritten.
    pub written: Option<Box<OriginalText>>,
}

/// The client's text of a rewritten prepared statement. Rules match against this text.
#[derive(Clone, Debug)]
pub struct OriginalText {
    /// The text before the rewrite.
    pub sql: Box<[u8]>,
    /// The scan of `sql`.
    pub facts: Rc<KnownStatement>,
}

/// A [`KnownStatement`] without its worker's caches, on its way to another worker.
#[derive(Debug)]
pub struct DetachedStatement {
    scan: StatementFacts,
    skeleton: Box<[u8]>,
    written: Option<(Box<[u8]>, StatementFacts)>,
}

impl KnownStatement {
    /// Copies the scan for another worker, whose [`StatementCache::attach`] takes it.
    pub fn detach(&self) -> DetachedStatement {
        let written = self.written.as_ref();
        DetachedStatement {
            scan: self.scan.clone(),
            skeleton: self.skeleton.clone(),
            written: written.map(|text| (text.sql.clone(), text.facts.scan.clone())),
        }
    }

    /// Wraps a scan, with empty caches.
    pub fn new(scan: StatementFacts) -> Rc<Self> {
        Rc::new(Self {
            scan,
            ..Self::default()
        })
    }

    /// Wraps the scan of one text, with the rules that are known to match that very text. The result
    /// must not stand for any other text.
    pub fn with_rules(scan: StatementFacts, rules: Option<CandidateRules>) -> Rc<Self> {
        Rc::new(Self {
            scan,
            rules: rules.map(CandidateRules::into_cache).unwrap_or_default(),
            ..Self::default()
        })
    }

    /// Returns a value that is suitable for long-term storage: `self`, or a compact copy if the
    /// digest buffer has unused capacity.
    pub fn kept(self: Rc<Self>) -> Rc<Self> {
        let fits = self.scan.digest_text.capacity() == self.scan.digest_text.len();
        if fits || self.written.is_some() {
            self
        } else {
            Self::new(self.scan.clone())
        }
    }

    /// The length of the client's original text; 0 if the statement was not rewritten.
    pub fn original_len(&self) -> usize {
        self.written.as_ref().map_or(0, |written| written.sql.len())
    }

    /// Returns a compact copy for one prepared statement, with the client's original text attached.
    pub fn rewritten_from(&self, written: OriginalText) -> Rc<Self> {
        Rc::new(Self {
            scan: self.scan.clone(),
            written: Some(Box::new(written)),
            ..Self::default()
        })
    }

    /// The bytes that a prepared statement keeps besides its text of `length` bytes.
    pub fn bytes(&self, length: usize) -> usize {
        let changes = self.changes.iter().map(SessionChange::bytes).sum::<usize>();
        // These consist of pieces of the text.
        let has_pieces = self.command.is_some() || self.sets.is_some() || !self.suspects.is_empty();
        let pieces = if has_pieces { length } else { 0 };
        let definition = self.definition.as_deref().map_or(0, |definition| {
            let names = [&definition.targets, &definition.sources];
            let keys = names.map(|names| names.keys().map_or(0, size_of_val));
            let calls = definition.calls.len() + definition.calls_of_reads.len();
            keys.iter().sum::<usize>() + calls * 2 * size_of::<Box<str>>() + length
        });
        let written = self.written.as_deref().map_or(0, |written| {
            written.sql.len() + written.facts.bytes(written.sql.len())
        });
        self.size() + changes + pieces + definition + written
    }

    /// The bytes that a cached statement holds.
    fn size(&self) -> usize {
        let hints = self.hints.as_deref();
        let ignored = hints.into_iter().flat_map(|hints| &hints.ignored);
        let words = self.calls.iter().chain(&self.qualifiers).chain(ignored);
        size_of::<Self>()
            + self.skeleton.len()
            + self.digest_text.len()
            + self.names.keys().map_or(0, size_of_val)
            + hints.map_or(0, size_of_val)
            + words
                .map(|word| size_of::<Box<str>>() + word.len())
                .sum::<usize>()
    }
}

impl Deref for KnownStatement {
    type Target = StatementFacts;

    fn deref(&self) -> &StatementFacts {
        &self.scan
    }
}

/// A worker's bounded cache of scans for one protocol. It empties itself when the digest options
/// change.
#[derive(Debug)]
pub struct StatementCache {
    dialect: Dialect,
    options: ScanOptions,
    short: RecentCache<Rc<KnownStatement>>,
    long: RecentCache<Rc<KnownStatement>>,
    /// A reusable buffer for the skeleton of the current text.
    skeleton: Skeleton,
    /// The target of each new scan. It is reused, without an allocation, if no one else holds it.
    spare: Rc<KnownStatement>,
}

impl StatementCache {
    /// Creates an empty cache for the SQL dialect of `protocol`.
    pub fn new(protocol: Protocol) -> Self {
        let (dialect, options) = match protocol {
            Protocol::Mysql => (Dialect::Mysql, ScanOptions::MYSQL),
            Protocol::Pgsql => (Dialect::Pgsql, ScanOptions::PGSQL),
        };
        Self {
            dialect,
            options,
            short: RecentCache::new(MAX_TEXTS, MAX_BYTES),
            long: RecentCache::new(MAX_TEXTS, MAX_BYTES),
            skeleton: Skeleton::new(dialect),
            spare: Rc::default(),
        }
    }

    /// Returns the scan of `sql` under the configured `options`, from the cache if possible.
    ///
    /// `session_mode` adjusts the options to the session and returns its encoding. It is called on a
    /// miss, and for a text that sessions read differently.
    #[inline]
    pub fn scan(
        &mut self,
        sql: &[u8],
        options: &ScanOptions,
        session_mode: impl FnOnce(&mut ScanOptions) -> Encoding,
    ) -> Rc<KnownStatement> {
        if self.options != *options {
            self.options = *options;
            self.short.clear();
            self.long.clear();
        }
        let read = self.skeleton.read(sql, options);
        if read.is_ok()
            && let Some(known) = self.look_up()
        {
            return known;
        }
        let mut options = *options;
        let encoding = session_mode(&mut options);
        self.scan_in_session(&encoding.plain(sql), &options, read)
    }

    /// Takes over another worker's scan of `sql`. A scan that was cached there is cached here too,
    /// so that sessions keep sharing it. Any other may depend on the session's mode at the time of
    /// the scan, and is kept as it is.
    pub fn attach(
        &mut self,
        detached: DetachedStatement,
        sql: &[u8],
        options: &ScanOptions,
    ) -> Rc<KnownStatement> {
        if !detached.skeleton.is_empty() {
            let known = self.scan(sql, options, |_| Encoding::Plain);
            if known.skeleton == detached.skeleton {
                return known;
            }
        }
        let original = |(sql, facts)| {
            let facts = KnownStatement::new(facts);
            Box::new(OriginalText { sql, facts })
        };
        Rc::new(KnownStatement {
            scan: detached.scan,
            written: detached.written.map(original),
            ..KnownStatement::default()
        })
    }

    /// The cached scan for the current skeleton.
    #[inline]
    fn look_up(&mut self) -> Option<Rc<KnownStatement>> {
        let (cache, key) = self.cache_and_key();
        cache.get(xxh3_64(key), |known| *known.skeleton == *key)
    }

    #[inline]
    fn cache_and_key(&mut self) -> (&mut RecentCache<Rc<KnownStatement>>, &[u8]) {
        match self.skeleton.as_bytes() {
            key if key.len() <= MAX_SHORT => (&mut self.short, key),
            key => (&mut self.long, key),
        }
    }

    /// Continues once the session's mode is known. Caches a new scan if it holds for every text
    /// with the same skeleton.
    #[inline(never)]
    fn scan_in_session(
        &mut self,
        sql: &[u8],
        options: &ScanOptions,
        mut read: Result<(), NoSkeleton>,
    ) -> Rc<KnownStatement> {
        if read == Err(NoSkeleton::NeedsSession) {
            read = self.skeleton.read_in_session(sql, options);
            if read.is_ok()
                && let Some(known) = self.look_up()
            {
                return known;
            }
        }
        let scanned = self.scan_into_spare(sql, options);
        if read.is_err() || !scanned.is_of_skeleton() {
            return scanned;
        }
        // Cache a compact copy, because the buffer of `spare` is as large as the largest text so
        // far.
        let (cache, key) = self.cache_and_key();
        let known = Rc::new(KnownStatement {
            scan: scanned.scan.clone(),
            skeleton: key.into(),
            ..KnownStatement::default()
        });
        cache.insert(xxh3_64(key), known.size(), Rc::clone(&known));
        known
    }

    fn scan_into_spare(&mut self, sql: &[u8], options: &ScanOptions) -> Rc<KnownStatement> {
        if Rc::get_mut(&mut self.spare).is_none() {
            self.spare = Rc::default();
        }
        if let Some(KnownStatement {
            scan,
            rules,
            counted,
            ..
        }) = Rc::get_mut(&mut self.spare)
        {
            match self.dialect {
                Dialect::Mysql => scan_mysql(sql, options, scan),
                Dialect::Pgsql => scan_pgsql(sql, options, scan),
            }
            rules.clear();
            counted.clear();
        }
        Rc::clone(&self.spare)
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_wire::sql::StatementClass;

    use super::*;

    fn scan(scans: &mut StatementCache, sql: &str) -> Rc<KnownStatement> {
        scans.scan(sql.as_bytes(), &ScanOptions::MYSQL, |_| Encoding::Plain)
    }

    #[test]
    fn what_is_held_for_long_holds_no_more_than_it_needs() {
        let mut scans = StatementCache::new(Protocol::Mysql);
        scan(
            &mut scans,
            &format!("SET @a = '{}', @b = 2", "x".repeat(10_000)),
        );
        scan(&mut scans, &format!("DO {}1", "1, ".repeat(1000)));
        let plain = scan(&mut scans, "SELECT 1 FROM t");
        let unplain = scan(&mut scans, "DO RELEASE_ALL_LOCKS()");
        assert!(unplain.digest_text.capacity() > unplain.digest_text.len());
        assert!(Rc::ptr_eq(&plain, &Rc::clone(&plain).kept()));
        let kept = Rc::clone(&unplain).kept();
        assert_eq!(
            (&kept.digest_text, kept.digest),
            (&unplain.digest_text, unplain.digest)
        );
        assert_eq!(kept.digest_text.capacity(), kept.digest_text.len());
    }

    #[test]
    fn another_literal_is_not_another_text() {
        let mut scans = StatementCache::new(Protocol::Mysql);
        let one = scan(&mut scans, "SELECT c FROM t WHERE id=1 AND a='x'");
        let other = scan(&mut scans, "SELECT c FROM t WHERE id=22 AND a='yy'");
        assert!(Rc::ptr_eq(&one, &other));
        assert_eq!(other.digest_text, b"SELECT c FROM t WHERE id=? AND a=?");
        let different = scan(&mut scans, "SELECT d FROM t WHERE id=22 AND a='yy'");
        assert_ne!(different.digest, one.digest);
    }

    #[test]
    fn what_has_no_skeleton_is_read_every_time() {
        let mut scans = StatementCache::new(Protocol::Mysql);
        let first = scan(&mut scans, "SELECT \"a\"");
        assert_eq!(
            (first.class, first.digest_text.as_slice()),
            (StatementClass::Read, b"SELECT ?".as_slice())
        );
        let second = scan(&mut scans, "SET a = 1");
        assert_eq!(
            (first.class, second.class),
            (StatementClass::Read, StatementClass::Set),
            "one that is held is left alone"
        );
        drop(first);
        let third = scan(&mut scans, "DELETE FROM t WHERE @a");
        assert_eq!(
            (second.class, third.class),
            (StatementClass::Set, StatementClass::Write)
        );
        assert!(scans.short.len() == 0);
    }

    #[test]
    fn an_escape_hides_nothing_from_a_session_that_does_not_know_it() {
        let mut scans = StatementCache::new(Protocol::Mysql);
        let simple = scan(&mut scans, "SELECT 'a'");
        let mut in_session = |backslash_escapes, encoding| {
            scans.scan(
                b"SELECT '\x95\\' FOR UPDATE -- '",
                &ScanOptions::MYSQL,
                |options| {
                    options.backslash_escapes = backslash_escapes;
                    encoding
                },
            )
        };
        for _ in 0..2 {
            assert!(Rc::ptr_eq(&simple, &in_session(true, Encoding::Plain)));
            for (escapes, encoding) in [(false, Encoding::Plain), (true, Encoding::Sjis)] {
                assert_eq!(
                    in_session(escapes, encoding).class,
                    StatementClass::LockingRead
                );
            }
        }
    }

    #[test]
    fn long_texts_do_not_displace_short_ones() {
        let mut scans = StatementCache::new(Protocol::Mysql);
        let text = format!("SELECT {}", "a".repeat(MAX_SHORT));
        let first = scan(&mut scans, &text);
        assert!(Rc::ptr_eq(&first, &scan(&mut scans, &text)));
        assert_eq!((scans.short.len(), scans.long.len()), (0, 1));
    }

    #[test]
    fn other_options_make_other_digests() {
        let mut scans = StatementCache::new(Protocol::Mysql);
        let text = b"SELECT a FROM T";
        let one = scans.scan(text, &ScanOptions::MYSQL, |_| Encoding::Plain);
        let again = scans.scan(text, &ScanOptions::MYSQL, |_| {
            unreachable!("how strings are read does not matter without any")
        });
        assert!(Rc::ptr_eq(&one, &again));
        let lower = scans.scan(
            text,
            &ScanOptions {
                lowercase: true,
                ..ScanOptions::MYSQL
            },
            |_| Encoding::Plain,
        );
        assert_eq!(lower.digest_text, b"select a from t");
    }

    #[test]
    fn the_memory_is_bounded_and_keeps_what_is_used() {
        let mut scans = StatementCache::new(Protocol::Mysql);
        let kept = scan(&mut scans, "SELECT kept FROM t");
        for number in 0..3 * MAX_TEXTS {
            scan(&mut scans, &format!("SELECT a{number} FROM t"));
            assert!(
                Rc::ptr_eq(&kept, &scan(&mut scans, "SELECT kept FROM t")),
                "{number}"
            );
        }
        assert!(scans.short.len() <= 2 * MAX_TEXTS);
    }
}
