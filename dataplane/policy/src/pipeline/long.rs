//! Scans of long texts. Another thread makes them before the plan, so that the worker stays free
//! for its other clients.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::origin::Origin;
use quorumsql_config::rules::{CandidateRules, RuleSet};
use quorumsql_config::{Protocol, ProtocolConfig};
use quorumsql_observe::statement::{KnownStatement, StatementCache};
use quorumsql_wire::sql::{Encoding, ScanOptions, StatementFacts};

use super::firewall::whitelist_digest;
use super::rules;

/// The length above which a message's text is scanned on another thread.
pub const LONG_TEXT: usize = 64 * 1024;

/// Everything besides its text that a scan depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScanMode {
    protocol: Protocol,
    configured: ScanOptions,
    of_session: ScanOptions,
    encoding: Encoding,
    has_firewall: bool,
}

/// All work on a long text that another thread can do.
pub struct ScanOrder {
    /// How the text is read.
    pub mode: ScanMode,
    /// The rules whose patterns are tried.
    pub rules: Arc<RuleSet>,
    /// The session for which they are tried.
    pub origin: Arc<Origin>,
    /// The session will keep the text, as a prepared statement.
    pub needs_copy: bool,
}

/// A scan on its way to the worker.
pub type DetachedScan = LongScan<(StatementFacts, Option<CandidateRules>)>;

/// The scan of a long text. It knows its text by address, so its holder must drop it when the text
/// is dropped or changed.
#[derive(Debug)]
pub struct LongScan<F = Rc<KnownStatement>> {
    place: (usize, usize),
    mode: ScanMode,
    facts: F,
    whitelist_digest: Option<u64>,
    copy: RefCell<Option<Box<[u8]>>>,
}

impl ScanMode {
    /// The mode of a session whose [`super::SessionFacts::text_mode`] is `text_mode`.
    pub fn new(
        protocol: Protocol,
        side: &ProtocolConfig,
        text_mode: impl FnOnce(&[u8], &mut ScanOptions) -> Encoding,
    ) -> Self {
        let configured = side.variables.digest_options;
        let mut of_session = configured;
        // Sessions name their encoding only for a text that is not ASCII.
        let encoding = text_mode(b"\x80", &mut of_session);
        Self {
            protocol,
            configured,
            of_session,
            encoding,
            has_firewall: side.variables.firewall_enabled,
        }
    }
}

impl ScanOrder {
    /// Scans `sql` with the calling thread's `caches`, of which each protocol has one.
    pub fn scan(self, sql: &[u8], caches: &mut [StatementCache; 2]) -> DetachedScan {
        let mode = self.mode;
        let known = caches[mode.protocol.index()].scan(sql, &mode.configured, |options| {
            *options = mode.of_session;
            mode.encoding
        });
        let digest = || {
            let plain = mode.encoding.plain(sql);
            whitelist_digest(mode.protocol, &plain, &mode.of_session, &known)
        };
        let input = rules::input(&self.origin, sql, &known);
        LongScan {
            place: place_of(sql),
            mode,
            facts: (StatementFacts::clone(&known), self.rules.match_text(&input)),
            whitelist_digest: mode.has_firewall.then(digest),
            copy: RefCell::new(self.needs_copy.then(|| sql.into())),
        }
    }
}

impl DetachedScan {
    /// Takes the scan over from the thread that has made it.
    #[must_use]
    pub fn attach(self) -> LongScan {
        let (facts, rules) = self.facts;
        LongScan {
            place: self.place,
            mode: self.mode,
            facts: KnownStatement::with_rules(facts, rules),
            whitelist_digest: self.whitelist_digest,
            copy: self.copy,
        }
    }
}

impl LongScan {
    /// Whether the scan was made in `mode`.
    #[must_use]
    pub fn has_mode(&self, mode: ScanMode) -> bool {
        self.mode == mode
    }

    /// The facts, if this is the scan of `sql` in `mode`.
    #[cold]
    #[must_use]
    pub fn facts_of(&self, sql: &[u8], mode: ScanMode) -> Option<Rc<KnownStatement>> {
        (self.place == place_of(sql) && self.mode == mode).then(|| Rc::clone(&self.facts))
    }

    /// The ordered copy, if this is the scan of `sql`.
    #[cold]
    pub fn take_copy(&self, sql: &[u8]) -> Option<Box<[u8]>> {
        (self.copy.borrow_mut()).take_if(|_| self.place == place_of(sql))
    }

    /// The digest for the firewall, if `facts` are this scan's.
    pub(super) fn whitelist_digest(&self, facts: &StatementFacts, mode: ScanMode) -> Option<u64> {
        let own: &StatementFacts = &self.facts;
        self.whitelist_digest
            .filter(|_| std::ptr::eq(own, facts) && self.mode == mode)
    }
}

fn place_of(sql: &[u8]) -> (usize, usize) {
    (sql.as_ptr().addr(), sql.len())
}
