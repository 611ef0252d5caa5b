//! A live feed of finished statements, for `ctl tail`.
//!
//! A reader polls, and each poll renews its lease, so a reader that has gone away soon stops
//! costing anything. Workers apply the reader's filter themselves, and lock its buffer only for a
//! statement that they add to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quorumsql_config::origin::Origin;
use quorumsql_config::{HostgroupId, Protocol};

use super::QueryEvent;

const MAX_READERS: usize = 8;
/// The maximum number of statements that are buffered for one reader.
const MAX_WAITING: usize = 2_000;
/// Digest texts in the feed are truncated to this many bytes.
pub const MAX_TEXT_BYTES: usize = 512;
const LEASE_MICROS: u64 = 10_000_000;

/// Selects the statements that a reader wants. A field that is `None` or empty matches all.
#[derive(Clone, Debug, Default)]
pub struct TailFilter {
    /// The session's protocol.
    pub protocol: Option<Protocol>,
    /// The session's user.
    pub user: String,
    /// The session's schema or database.
    pub schema: String,
    /// The hostgroup that the statement was last sent to.
    pub hostgroup: Option<HostgroupId>,
    /// The hash of the digest text.
    pub digest: Option<u64>,
    /// A substring of the digest text, ignoring case.
    pub text: String,
    /// The minimum duration, in microseconds.
    pub min_micros: u64,
    /// Match only failed statements.
    pub errors_only: bool,
}

/// The properties of a finished statement that a [`TailFilter`] matches on.
pub(super) struct FinishedStatement<'a> {
    pub(super) protocol: Protocol,
    pub(super) origin: &'a Origin,
    pub(super) hostgroup: Option<HostgroupId>,
    pub(super) digest: u64,
    pub(super) text: &'a [u8],
    pub(super) micros: u64,
    pub(super) has_failed: bool,
}

impl TailFilter {
    fn matches(&self, ended: &FinishedStatement<'_>) -> bool {
        let is = |wanted: &str, name: &str| wanted.is_empty() || wanted == name;
        let part = self.text.as_bytes();
        ended.micros >= self.min_micros
            && (ended.has_failed || !self.errors_only)
            && self.protocol.is_none_or(|it| it == ended.protocol)
            && self.digest.is_none_or(|it| it == ended.digest)
            && self.hostgroup.is_none_or(|it| Some(it) == ended.hostgroup)
            && is(&self.user, &ended.origin.user)
            && is(&self.schema, &ended.origin.schema)
            && (part.is_empty()
                || (ended.text.windows(part.len())).any(|it| it.eq_ignore_ascii_case(part)))
    }
}

/// The result of one poll of the feed.
#[derive(Debug, Default)]
pub struct TailEvents {
    /// The matching statements, with digest texts and without error messages.
    pub events: Vec<(Protocol, QueryEvent)>,
    /// The number of matching statements that did not fit into the reader's buffer.
    pub dropped: u64,
}

/// The node already has the maximum number of readers.
#[derive(Debug, thiserror::Error)]
#[error("it has {MAX_READERS} readers of the tail already")]
pub struct TooManyReaders;

struct Reader {
    id: u64,
    filter: TailFilter,
    lease_end: AtomicU64,
    /// The number of matching statements since the last poll, including the dropped ones.
    matched: AtomicUsize,
    waiting: Mutex<Vec<(Protocol, QueryEvent)>>,
}

/// The `ctl tail` readers of a node. All `now` arguments are microseconds on the same clock.
#[derive(Default)]
pub struct Tail {
    is_read: AtomicBool,
    readers: ArcSwap<Vec<Arc<Reader>>>,
    /// Serialises updates of `is_read` and `readers`.
    changing: Mutex<()>,
}

impl Tail {
    /// Whether there is a reader, so that sessions must trace their statements.
    #[inline]
    pub(crate) fn is_read(&self) -> bool {
        self.is_read.load(Relaxed)
    }

    /// Takes the buffered statements of reader `id` and renews its lease. An unknown `id` registers
    /// a new reader with `filter`.
    pub fn read(
        &self,
        id: u64,
        filter: TailFilter,
        now: u64,
    ) -> Result<TailEvents, TooManyReaders> {
        self.change(now, |readers| {
            let Some(reader) = readers.iter().find(|reader| reader.id == id) else {
                if readers.len() >= MAX_READERS {
                    return Err(TooManyReaders);
                }
                readers.push(Arc::new(Reader {
                    id,
                    filter,
                    lease_end: AtomicU64::new(now + LEASE_MICROS),
                    matched: AtomicUsize::new(0),
                    waiting: Mutex::default(),
                }));
                return Ok(TailEvents::default());
            };
            reader.lease_end.store(now + LEASE_MICROS, Relaxed);
            let mut waiting = reader.waiting.lock();
            Ok(TailEvents {
                dropped: reader.matched.swap(0, Relaxed).saturating_sub(MAX_WAITING) as u64,
                events: std::mem::take(&mut *waiting),
            })
        })
    }

    /// Adds a statement to the buffer of each reader whose filter matches.
    pub(super) fn offer(
        &self,
        ended: &FinishedStatement<'_>,
        now: u64,
        event: impl Fn() -> QueryEvent,
    ) {
        for reader in self.readers.load().iter() {
            if reader.lease_end.load(Relaxed) < now {
                self.change(now, |_| ());
            } else if reader.filter.matches(ended)
                && reader.matched.fetch_add(1, Relaxed) < MAX_WAITING
            {
                let mut event = event();
                event.text.truncate(MAX_TEXT_BYTES);
                event.text.shrink_to_fit();
                reader.waiting.lock().push((ended.protocol, event));
            }
        }
    }

    /// Removes the readers whose lease has expired, and runs `change` on the rest.
    fn change<T>(&self, now: u64, change: impl FnOnce(&mut Vec<Arc<Reader>>) -> T) -> T {
        let _changing = self.changing.lock();
        let mut readers = Vec::clone(&self.readers.load());
        readers.retain(|reader| reader.lease_end.load(Relaxed) >= now);
        let outcome = change(&mut readers);
        self.is_read.store(!readers.is_empty(), Relaxed);
        self.readers.store(Arc::new(readers));
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer(tail: &Tail, text: &[u8], now: u64) {
        let ended = FinishedStatement {
            protocol: Protocol::Mysql,
            origin: &Origin::default(),
            hostgroup: None,
            digest: 1,
            text,
            micros: 5,
            has_failed: false,
        };
        tail.offer(&ended, now, QueryEvent::default);
    }

    #[test]
    fn a_reader_gets_what_it_has_room_for_and_the_count_of_the_rest() {
        let tail = Tail::default();
        let filter = TailFilter {
            text: "from T".into(),
            ..TailFilter::default()
        };
        tail.read(7, filter.clone(), 0).unwrap();
        offer(&tail, b"SELECT ?", 0);
        for _ in 0..MAX_WAITING + 3 {
            offer(&tail, b"SELECT a FROM t", 0);
        }
        let read = tail.read(7, filter.clone(), 1).unwrap();
        assert_eq!((read.events.len(), read.dropped), (MAX_WAITING, 3));
        assert!(tail.read(7, filter, 2).unwrap().events.is_empty());
    }

    #[test]
    fn readers_are_few_and_end_with_their_lease() {
        let tail = Tail::default();
        for id in 0..MAX_READERS as u64 {
            tail.read(id, TailFilter::default(), 0).unwrap();
        }
        assert!(tail.read(99, TailFilter::default(), 0).is_err() && tail.is_read());
        offer(&tail, b"", LEASE_MICROS + 1);
        assert!(!tail.is_read());
    }
}
