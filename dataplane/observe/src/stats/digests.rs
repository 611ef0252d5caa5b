//! Statement statistics by digest: `stats_mysql_query_digest` and `stats_pgsql_query_digest`.
//!
//! Each worker has its own map and counts without a lock. A reader asks every worker for shared
//! pointers to its entries, and sums them. A reset (`…_reset`, TRUNCATE) runs on the worker's
//! thread between two statements, so no execution is lost or reported twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorumsql_config::intern::HashedMap;
use quorumsql_config::origin::Origin;
use quorumsql_config::workload::Class;
use quorumsql_io::TICK;
use quorumsql_types::{Counter, HostgroupId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::budget::Budget;
use super::classes::ClassCells;
use super::histogram::{Histogram, Percentiles};
use super::seqlock::SeqLock;

/// The maximum number of entries of a node, per protocol.
const MAX_ENTRIES: usize = 10_000;
/// The memory limit of a node's entries, per protocol.
const MAX_BYTES: usize = 64 << 20;
/// The digest text of the entry that accumulates the counts of evicted entries.
const OTHER: &[u8] = b"<other>";

/// The key of a row of `stats_*_query_digest`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestKey<'a> {
    /// The hostgroup that ran the statement; `None` if the proxy answered it.
    pub hostgroup: Option<HostgroupId>,
    /// The schema; for PostgreSQL, the database.
    pub schema: &'a str,
    /// The session's user.
    pub user: &'a str,
    /// The client's address; empty unless `query_digests_track_hostname` is on.
    pub client: &'a str,
    /// The hash of `text`.
    pub digest: u64,
    /// The digest text: the statement in normalised form.
    pub text: &'a [u8],
}

impl DigestKey<'_> {
    fn hash(&self) -> u64 {
        let hostgroup = self
            .hostgroup
            .map_or(u64::MAX, |hostgroup| u64::from(hostgroup.0));
        let user = xxh3_64_with_seed(
            self.user.as_bytes(),
            self.digest ^ hostgroup.rotate_left(32),
        );
        let schema = xxh3_64_with_seed(self.schema.as_bytes(), user);
        if self.client.is_empty() {
            schema
        } else {
            xxh3_64_with_seed(self.client.as_bytes(), schema)
        }
    }
}

/// The row counts of one execution.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RowCounts {
    /// Rows affected.
    pub affected: u64,
    /// Rows returned.
    pub sent: u64,
}

/// The counters in which the executions of a statement are recorded.
#[derive(Debug)]
pub struct StatementCounters {
    /// The statement's digest entry.
    pub entry: Arc<DigestEntry>,
    /// The statement's workload class.
    pub class: Class,
    /// The counters of the workload class; `None` if the proxy answered the statement.
    pub cells: Option<Arc<ClassCells>>,
}

/// One worker's counters for one [`DigestKey`].
#[derive(Debug)]
pub struct DigestEntry {
    hostgroup: Option<HostgroupId>,
    schema: Box<str>,
    user: Box<str>,
    client: Box<str>,
    digest: u64,
    text: Box<[u8]>,
    /// The index of the command class, set before the first execution is counted.
    pub command: Counter,
    /// The workload class of the latest executions, as an index into [`Class::ALL`].
    pub workload: Counter,
    /// The executions that have reused a plan, each added after the execution was counted.
    pub plan_reuses: Counter,
    /// The executions that were sent behind another session's read, added in the same way.
    pub pipelined: Counter,
    first_tick: u64,
    /// Guards the counters below, so that a row never shows half an execution.
    lock: SeqLock,
    last_tick: Counter,
    /// The totals of executions, microseconds, rows affected and rows sent.
    sums: [Counter; 4],
    min: Counter,
    max: Counter,
    histogram: Histogram,
    /// The entry has left the map, and must not count further executions.
    retired: AtomicBool,
}

impl DigestEntry {
    fn new(key: &DigestKey<'_>, tick: u64) -> Self {
        let last_tick = Counter::default();
        last_tick.add(tick);
        Self {
            hostgroup: key.hostgroup,
            schema: key.schema.into(),
            user: key.user.into(),
            client: key.client.into(),
            digest: key.digest,
            text: key.text.into(),
            command: Counter::default(),
            workload: Counter::default(),
            plan_reuses: Counter::default(),
            pipelined: Counter::default(),
            first_tick: tick,
            lock: SeqLock::default(),
            last_tick,
            sums: Default::default(),
            min: Counter::default(),
            max: Counter::default(),
            histogram: Histogram::default(),
            retired: AtomicBool::new(false),
        }
    }

    fn key(&self) -> DigestKey<'_> {
        let Self {
            hostgroup,
            schema,
            user,
            client,
            digest,
            text,
            ..
        } = self;
        DigestKey {
            hostgroup: *hostgroup,
            schema,
            user,
            client,
            digest: *digest,
            text,
        }
    }

    /// Whether a cached pointer to this entry is still valid for a statement that ran on
    /// `hostgroup`. `by_client` is the current `query_digests_track_hostname`.
    #[inline]
    pub fn may_count(&self, hostgroup: Option<HostgroupId>, by_client: bool) -> bool {
        self.hostgroup == hostgroup
            && self.client.is_empty() != by_client
            && !self.retired.load(Ordering::Relaxed)
    }

    /// Whether the entry has the user and schema of `origin`, and its client address if the entry
    /// tracks one. Check [`Self::may_count`] as well.
    pub fn is_of(&self, origin: &Origin) -> bool {
        self.schema == origin.schema
            && self.user == origin.user
            && (self.client.is_empty() || self.client == origin.client_addr)
    }

    /// Whether the entry has counted no execution yet.
    #[inline]
    pub fn is_new(&self) -> bool {
        self.sums[0].get() == 0
    }

    /// Counts one execution. Only the owning worker may call it.
    #[inline]
    pub fn record(&self, tick: u64, micros: u64, rows: RowCounts) {
        self.lock.write(|| {
            self.add(tick, [1, micros, rows.affected, rows.sent], micros, micros);
            self.histogram.add(micros);
        });
    }

    /// Adds the counts of `other`. Needs no lock, because `&mut` proves that no reader has this
    /// entry yet.
    fn fold(&mut self, other: &Self) {
        self.add(
            other.last_tick.get(),
            other.sums.each_ref().map(Counter::get),
            other.min.get(),
            other.max.get(),
        );
        self.histogram.merge(&other.histogram);
        self.plan_reuses.add(other.plan_reuses.get());
        self.pipelined.add(other.pipelined.get());
    }

    #[inline]
    fn add(&self, tick: u64, sums: [u64; 4], shortest: u64, longest: u64) {
        self.min.set(if self.is_new() {
            shortest
        } else {
            self.min.get().min(shortest)
        });
        self.max.raise_to(longest);
        self.last_tick.raise_to(tick);
        self.sums
            .iter()
            .zip(sums)
            .for_each(|(sum, more)| sum.add(more));
    }

    /// Takes a consistent snapshot of the entry. `tick` is the owning worker's current time.
    fn row(&self, tick: u64) -> DigestRow {
        self.lock.read(|| self.unlocked_row(tick))
    }

    fn unlocked_row(&self, tick: u64) -> DigestRow {
        let ago = |then: u64| {
            (TICK * u32::try_from(tick.saturating_sub(then)).unwrap_or(u32::MAX)).as_secs()
        };
        let [count, sum_time, rows_affected, rows_sent] = self.sums.each_ref().map(Counter::get);
        let mut percentiles = Percentiles::default();
        self.histogram.add_to(&mut percentiles);
        DigestRow {
            hostgroup: self.hostgroup,
            schema: self.schema.to_string(),
            user: self.user.to_string(),
            client: self.client.to_string(),
            digest: self.digest,
            text: self.text.to_vec(),
            count,
            first_seen_ago: ago(self.first_tick),
            last_seen_ago: ago(self.last_tick.get()),
            sum_time,
            min_time: self.min.get(),
            max_time: self.max.get(),
            rows_affected,
            rows_sent,
            percentiles,
            workload: Class::ALL[self.workload.get() as usize],
            plan_reuses: self.plan_reuses.get(),
            pipelined: self.pipelined.get(),
        }
    }

    fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.schema.len()
            + self.user.len()
            + self.client.len()
            + self.text.len()
    }
}

type Entries = HashedMap<Arc<DigestEntry>>;

/// The bounded digest map of one worker and protocol.
#[derive(Debug)]
pub struct Digests {
    entries: Entries,
    /// The approximate memory use of all entries.
    pub bytes: usize,
    max_entries: usize,
    max_bytes: usize,
    entry_budget: Budget,
    byte_budget: Budget,
}

impl Digests {
    /// Creates one worker's map. The workers share the node's limits through the budgets.
    pub fn new(entry_budget: Budget, byte_budget: Budget) -> Self {
        Self {
            entries: Entries::default(),
            bytes: 0,
            max_entries: MAX_ENTRIES,
            max_bytes: MAX_BYTES,
            entry_budget,
            byte_budget,
        }
    }

    /// Returns the entry for `key`, and creates it if needed. `tick` is the worker's current time.
    #[cold]
    pub fn entry(&mut self, key: &DigestKey<'_>, tick: u64) -> Arc<DigestEntry> {
        let hash = key.hash();
        let free = match self.find(hash, key) {
            Ok(entry) => return Arc::clone(entry),
            Err(free) => free,
        };
        let entry = Arc::new(DigestEntry::new(key, tick));
        if (self.entry_budget).allows(self.entries.len() + 1, self.max_entries)
            && (self.byte_budget).allows(self.bytes + entry.bytes(), self.max_bytes)
        {
            self.insert(free, &entry);
            return entry;
        }
        self.make_room(tick);
        if let Err(free) = self.find(hash, key) {
            self.insert(free, &entry);
        }
        entry
    }

    /// Returns the entry for `key`, or else the free slot for it. Colliding keys take the following
    /// slots (linear probing).
    fn find(&self, hash: u64, key: &DigestKey<'_>) -> Result<&Arc<DigestEntry>, u64> {
        let mut slot = hash;
        while let Some(entry) = self.entries.get(&slot) {
            if entry.key() == *key {
                return Ok(entry);
            }
            slot = slot.wrapping_add(1);
        }
        Err(slot)
    }

    fn insert(&mut self, slot: u64, entry: &Arc<DigestEntry>) {
        self.bytes += entry.bytes();
        self.entries.insert(slot, Arc::clone(entry));
        self.report_use();
    }

    fn report_use(&self) {
        self.entry_budget.set_used(self.entries.len());
        self.byte_budget.set_used(self.bytes);
    }

    /// Returns shared pointers to all entries.
    pub fn list(&self) -> Vec<Arc<DigestEntry>> {
        self.entries.values().cloned().collect()
    }

    /// Removes and returns all entries.
    pub fn take(&mut self) -> Vec<Arc<DigestEntry>> {
        self.take_until(u64::MAX)
    }

    /// Removes and returns the entries that have not run after `tick`.
    pub fn take_until(&mut self, tick: u64) -> Vec<Arc<DigestEntry>> {
        let (taken, kept): (Vec<_>, _) = std::mem::take(&mut self.entries)
            .into_values()
            .partition(|entry| entry.last_tick.get() <= tick);
        self.refill(kept.iter());
        self.report_use();
        taken
            .iter()
            .for_each(|entry| entry.retired.store(true, Ordering::Relaxed));
        taken
    }

    /// Evicts the twentieth of the entries with the fewest executions, least recently used first.
    /// Their counts go to the `<other>` entry, so that totals stay correct.
    fn make_room(&mut self, tick: u64) {
        let key = DigestKey {
            hostgroup: None,
            schema: "",
            user: "",
            client: "",
            digest: 0,
            text: OTHER,
        };
        // Always create a new `<other>` entry. A reader that holds the old one also holds the
        // entries that are evicted now, and would count their executions twice.
        let mut other = DigestEntry::new(&key, tick);
        if let Ok(old) = self.find(key.hash(), &key) {
            other = DigestEntry::new(&key, old.first_tick);
            other.fold(old);
        }
        let mut all: Vec<_> = std::mem::take(&mut self.entries)
            .into_values()
            .filter(|entry| entry.key() != key)
            .collect();
        all.sort_unstable_by_key(|entry| {
            std::cmp::Reverse((entry.sums[0].get(), entry.last_tick.get()))
        });
        let kept = all.len() - all.len().div_ceil(20);
        for folded in all.drain(kept..) {
            folded.retired.store(true, Ordering::Relaxed);
            other.fold(&folded);
        }
        self.refill(all.iter().chain([&Arc::new(other)]));
    }

    fn refill<'a>(&mut self, entries: impl Iterator<Item = &'a Arc<DigestEntry>>) {
        self.bytes = 0;
        for entry in entries {
            if let Err(free) = self.find(entry.key().hash(), &entry.key()) {
                self.insert(free, entry);
            }
        }
    }
}

/// A row of `stats_*_query_digest`, summed over the workers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DigestRow {
    /// The hostgroup that ran the statement; `None` if the proxy answered it.
    pub hostgroup: Option<HostgroupId>,
    /// The schema; for PostgreSQL, the database.
    pub schema: String,
    /// The session's user.
    pub user: String,
    /// The client's address; empty unless `query_digests_track_hostname` is on.
    pub client: String,
    /// The hash of `text`; 0 for the row `<other>`, which sums the evicted entries.
    pub digest: u64,
    /// The digest text: the statement in normalised form.
    pub text: Vec<u8>,
    /// The number of executions.
    pub count: u64,
    /// Seconds since the first execution.
    pub first_seen_ago: u64,
    /// Seconds since the last execution.
    pub last_seen_ago: u64,
    /// The total duration of all executions, in microseconds.
    pub sum_time: u64,
    /// The duration of the shortest execution, in microseconds.
    pub min_time: u64,
    /// The duration of the longest execution, in microseconds.
    pub max_time: u64,
    /// Affected rows.
    pub rows_affected: u64,
    /// Rows returned.
    pub rows_sent: u64,
    /// The distribution of the durations.
    pub percentiles: Percentiles,
    /// The workload class of the latest executions.
    pub workload: Class,
    /// PostgreSQL: the executions that have reused a plan.
    pub plan_reuses: u64,
    /// The executions that were sent behind another session's read.
    pub pipelined: u64,
}

/// Sums the entries of several workers into rows, sorted by key. Each worker's entries come with
/// its current tick.
pub fn merge(workers: &[(Vec<Arc<DigestEntry>>, u64)]) -> Vec<DigestRow> {
    let entries = workers
        .iter()
        .flat_map(|(entries, tick)| entries.iter().map(|entry| (entry, *tick)));
    let mut rows: Vec<DigestRow> = entries
        .map(|(entry, tick)| entry.row(tick))
        .filter(|row| row.count > 0)
        .collect();
    rows.sort_by(|a, b| a.key().cmp(&b.key()));
    rows.dedup_by(|next, row| {
        let is_same = next.key() == row.key();
        if is_same {
            row.add(next);
        }
        is_same
    });
    rows
}

impl DigestRow {
    fn key(&self) -> impl Ord + '_ {
        (
            self.hostgroup,
            &self.schema,
            &self.user,
            &self.client,
            self.digest,
            &self.text,
        )
    }

    fn add(&mut self, other: &Self) {
        if (other.last_seen_ago, self.workload) < (self.last_seen_ago, other.workload) {
            self.workload = other.workload;
        }
        self.count += other.count;
        self.plan_reuses += other.plan_reuses;
        self.pipelined += other.pipelined;
        self.first_seen_ago = self.first_seen_ago.max(other.first_seen_ago);
        self.last_seen_ago = self.last_seen_ago.min(other.last_seen_ago);
        self.sum_time += other.sum_time;
        self.min_time = self.min_time.min(other.min_time);
        self.max_time = self.max_time.max(other.max_time);
        self.rows_affected += other.rows_affected;
        self.rows_sent += other.rows_sent;
        self.percentiles.add(&other.percentiles);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(digest: u64, text: &[u8]) -> DigestKey<'_> {
        DigestKey {
            hostgroup: Some(HostgroupId(1)),
            schema: "shop",
            user: "app",
            client: "",
            digest,
            text,
        }
    }

    const fn rows_of(affected: u64, sent: u64) -> RowCounts {
        RowCounts { affected, sent }
    }

    fn rows(digests: &Digests) -> Vec<DigestRow> {
        merge(&[(digests.list(), 100)])
    }

    #[test]
    fn workers_are_summed_by_key() {
        let mut one = Digests::new(Budget::new(2), Budget::new(2));
        let mut two = Digests::new(Budget::new(2), Budget::new(2));
        one.entry(&key(7, b"SELECT ?"), 10)
            .record(20, 300, rows_of(0, 1));
        one.entry(&key(7, b"SELECT ?"), 30)
            .record(30, 100, rows_of(2, 0));
        two.entry(&key(7, b"SELECT ?"), 50)
            .record(90, 200, rows_of(0, 5));
        two.entry(
            &DigestKey {
                hostgroup: None,
                ..key(7, b"SELECT ?")
            },
            50,
        )
        .record(50, 1, rows_of(0, 0));
        let rows = merge(&[(one.list(), 100), (two.list(), 100)]);
        assert_eq!(
            rows.len(),
            2,
            "answered here and on a hostgroup are two rows"
        );
        let row = &rows[1];
        assert_eq!(
            (row.count, row.sum_time, row.min_time, row.max_time),
            (3, 600, 100, 300)
        );
        assert_eq!(
            (
                row.rows_affected,
                row.rows_sent,
                row.first_seen_ago,
                row.last_seen_ago
            ),
            (2, 6, 9, 1)
        );
    }

    #[test]
    fn a_full_map_keeps_its_sums() {
        let mut digests = Digests {
            max_entries: 100,
            ..Digests::new(Budget::new(1), Budget::new(1))
        };
        for digest in 1..=1000 {
            let entry = digests.entry(&key(digest, format!("SELECT {digest}").as_bytes()), digest);
            entry.record(digest, 10, rows_of(1, 1));
            if digest % 100 == 0 {
                (0..50).for_each(|_| entry.record(digest, 10, rows_of(1, 1)));
            }
        }
        let rows = rows(&digests);
        assert!(rows.len() <= 101, "{} entries", rows.len());
        assert_eq!(
            rows.iter().map(|row| row.count).sum::<u64>(),
            1000 + 10 * 50
        );
        assert_eq!(
            rows.iter().map(|row| row.sum_time).sum::<u64>(),
            10 * (1000 + 10 * 50)
        );
        let other = rows
            .iter()
            .find(|row| row.digest == 0)
            .expect("entry of the others");
        assert_eq!(other.text, OTHER);
        assert_eq!(
            rows.iter().filter(|row| row.count == 51).count(),
            10,
            "what runs often stays"
        );
    }

    #[test]
    fn a_reader_sees_only_whole_executions() {
        let entry = DigestEntry::new(&key(7, b"SELECT ?"), 0);
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| {
                (1..=300_000).for_each(|micros| entry.record(0, micros, rows_of(0, 1)));
            });
            while !worker.is_finished() {
                let row = entry.row(0);
                assert_eq!(row.sum_time, row.count * (row.count + 1) / 2);
                assert_eq!(
                    [row.max_time, row.rows_sent, row.percentiles.count()],
                    [row.count; 3]
                );
            }
        });
    }

    #[test]
    fn an_eviction_during_a_read_counts_nothing_twice() {
        let mut digests = Digests {
            max_entries: 10,
            ..Digests::new(Budget::new(1), Budget::new(1))
        };
        for digest in 0..30 {
            let listed = digests.list();
            digests
                .entry(&key(digest, b"SELECT ?"), digest)
                .record(digest, 1, rows_of(0, 0));
            let rows = merge(&[(listed, 100)]);
            assert_eq!(rows.iter().map(|row| row.count).sum::<u64>(), digest);
        }
    }

    #[test]
    fn entries_are_bounded_by_bytes() {
        let mut digests = Digests {
            max_bytes: 64 << 10,
            ..Digests::new(Budget::new(1), Budget::new(1))
        };
        for digest in 1..=500 {
            digests
                .entry(&key(digest, &[b'x'; 2048]), digest)
                .record(digest, 1, rows_of(0, 0));
        }
        assert!(
            digests.bytes <= (64 << 10) + 4096,
            "{} bytes",
            digests.bytes
        );
        assert_eq!(rows(&digests).iter().map(|row| row.count).sum::<u64>(), 500);
    }

    #[test]
    fn taking_leaves_nothing_and_loses_nothing() {
        let mut digests = Digests::new(Budget::new(1), Budget::new(1));
        let running = digests.entry(&key(7, b"SELECT ?"), 1);
        running.record(1, 5, rows_of(0, 0));
        assert!(running.may_count(running.hostgroup, false));
        assert_eq!(digests.take().len(), 1);
        assert!(
            !running.may_count(running.hostgroup, false),
            "what was taken stands still"
        );
        digests
            .entry(&key(7, b"SELECT ?"), 2)
            .record(2, 5, rows_of(0, 0));
        assert_eq!(rows(&digests)[0].count, 1);
    }

    #[test]
    fn keys_with_one_hash_are_two_entries() {
        let mut digests = Digests::new(Budget::new(1), Budget::new(1));
        let first = key(1, b"a");
        let second = key(1, b"b");
        digests.entry(&first, 1).record(1, 1, rows_of(0, 0));
        digests.entry(&second, 1).record(1, 1, rows_of(0, 0));
        digests.entry(&second, 1).record(1, 1, rows_of(0, 0));
        let counts: Vec<_> = rows(&digests)
            .into_iter()
            .map(|row| (row.text, row.count))
            .collect();
        assert_eq!(counts, [(b"a".to_vec(), 1), (b"b".to_vec(), 2)]);
    }
}
