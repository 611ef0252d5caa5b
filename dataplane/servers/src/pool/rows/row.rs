//! The state that all workers share about one row of `*_servers`: slots, health and counters. Rows
//! outlive configurations, so limits and counters carry over when a new one is loaded.

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use quorumsql_config::{HostgroupId, Protocol, Server, ServerAddress, ServerStatus};
use quorumsql_observe::stats::{PoolRow, RowCells};
use quorumsql_types::Counter;

use super::handover::Handover;
use super::health::Health;
use super::progress::Progress;
use super::server::ServerState;
use super::stall::{StallCause, StallWatch, WriteCounts};
use crate::connect_error::Denial;
use crate::pool::key::{PoolKey, RefusedLogin};
use crate::pool::limits::permits::Limit;

/// Most refused accounts that are remembered. A client can name any number of databases that the
/// server denies it.
const MAX_REFUSED: usize = 1000;

/// The shared runtime state of one server in one hostgroup.
pub struct ServerRow {
    /// Unique for the life of the process, and never 0.
    pub(crate) id: u64,
    /// The state that the server's rows in all hostgroups share.
    pub(crate) server: Arc<ServerState>,
    pub(crate) protocol: Protocol,
    hostgroup: HostgroupId,
    address: ServerAddress,
    /// The row's `max_connections`.
    pub(crate) slots: Arc<Limit>,
    /// The statement that makes the latest exemption from `slots` unnecessary.
    pub(crate) missing_grant: Mutex<String>,
    pub(crate) health: Health,
    pub(crate) progress: Progress,
    /// A [`ServerStatus`]: the one in the placement, or the one given to the row when it was
    /// removed.
    status: AtomicU8,
    /// Whether the row is in the current placement.
    present: AtomicBool,
    latency_us: AtomicU64,
    /// The accounts whose last login the server refused. Their existing connections are not reused
    /// until a login succeeds again.
    refused: Mutex<HashSet<RefusedLogin>>,
    has_refused: AtomicBool,
    handover: Mutex<Handover>,
    /// The handover is `Drained` or `Deposed`. Kept as an atomic because each statement reads it.
    is_closed: AtomicBool,
    /// When the monitor was last asked for a probe.
    pub(crate) suspected: Mutex<Option<Instant>>,
    pub(crate) stall: Mutex<StallWatch>,
    /// By worker.
    pub(crate) cells: Box<[RowCells]>,
}

impl ServerRow {
    /// Creates a row that is out of service until the first [`Self::update`]. `sibling` is a row
    /// of the same server in another hostgroup.
    pub(crate) fn new(
        id: u64,
        sibling: Option<&Self>,
        protocol: Protocol,
        server: &Server,
        workers: usize,
    ) -> Self {
        Self {
            id,
            server: sibling.map_or_else(Arc::default, |row| Arc::clone(&row.server)),
            protocol,
            hostgroup: server.hostgroup,
            address: server.address.clone(),
            slots: Arc::new(Limit::new(server.max_connections)),
            missing_grant: Mutex::default(),
            health: Health::default(),
            progress: Progress::default(),
            status: AtomicU8::new(ServerStatus::OfflineHard as u8),
            present: AtomicBool::new(false),
            latency_us: AtomicU64::new(0),
            refused: Mutex::default(),
            has_refused: AtomicBool::new(false),
            handover: Mutex::new(Handover::None),
            is_closed: AtomicBool::new(false),
            suspected: Mutex::default(),
            stall: Mutex::default(),
            cells: (0..workers).map(|_| RowCells::default()).collect(),
        }
    }

    /// Identifies the server: equal for all rows with the same protocol and address.
    #[inline]
    pub fn server_id(&self) -> u64 {
        Arc::as_ptr(&self.server).addr() as u64
    }

    /// Whether the row is ONLINE in the newest placement.
    #[inline]
    pub(crate) fn is_online(&self) -> bool {
        self.status.load(Ordering::Relaxed) == ServerStatus::Online as u8
    }

    /// Whether idle connections may be kept and used again.
    #[inline]
    pub(crate) fn keeps_connections(&self) -> bool {
        self.is_online() && !self.health.is_shunned()
    }

    /// Whether running work must be aborted: the server is OFFLINE_HARD, unreachable, removed, or a
    /// former writer.
    #[inline]
    pub fn is_cut(&self) -> bool {
        self.is_out_of_service() || self.is_closed.load(Ordering::Relaxed)
    }

    #[inline]
    fn is_out_of_service(&self) -> bool {
        matches!(
            self.status(),
            ServerStatus::OfflineHard | ServerStatus::Unreachable
        )
    }

    /// Whether the row is cut only because the drain time of a planned switchover is over. A single
    /// statement may then still finish.
    pub fn is_drained(&self) -> bool {
        self.handover() == Handover::Drained && !self.is_out_of_service()
    }

    /// Whether the server has lost the writer role.
    pub fn is_demoted(&self) -> bool {
        !matches!(self.handover(), Handover::None | Handover::Opening { .. })
    }

    pub(crate) fn handover(&self) -> Handover {
        *self.handover.lock()
    }

    /// Applies `step` to the handover state. The caller must hold the lock on all rows.
    pub(crate) fn hand_over(&self, now: Instant, step: impl FnOnce(Handover) -> Handover) {
        let handover = step(self.handover());
        *self.handover.lock() = handover;
        self.is_closed.store(
            matches!(handover, Handover::Drained | Handover::Deposed),
            Ordering::Relaxed,
        );
        self.slots
            .allowance
            .store(handover.allowance(now), Ordering::Relaxed);
        self.slots.serve_waiters();
    }

    /// Records that the server's commits are waiting for a synchronous replica.
    pub fn note_missing_acks(&self) {
        self.stall.lock().cause = Some(StallCause::AcksMissing);
    }

    /// Records that the server's writes are waiting for disk space.
    pub fn note_full_storage(&self) {
        self.stall.lock().cause = Some(StallCause::StorageFull);
    }

    /// Records that a write has failed because its table cannot grow on the disk.
    pub fn note_full_table_on_disk(&self) {
        self.stall.lock().has_full_table = true;
    }

    fn status(&self) -> ServerStatus {
        ServerStatus::ALL[usize::from(self.status.load(Ordering::Relaxed))]
    }

    /// The server's address.
    #[must_use]
    pub fn address(&self) -> &ServerAddress {
        &self.address
    }

    /// The row's hostgroup.
    #[must_use]
    pub fn hostgroup(&self) -> HostgroupId {
        self.hostgroup
    }

    /// The monitor's ping time in microseconds; 0 if unknown.
    #[inline]
    pub fn latency_us(&self) -> u64 {
        self.latency_us.load(Ordering::Relaxed)
    }

    /// Whether the server refused the last login with the account of `key`. Usually one atomic
    /// load.
    #[inline]
    pub(crate) fn refuses(&self, key: &PoolKey) -> bool {
        self.has_refused.load(Ordering::Relaxed) && self.has_refused_account(key)
    }

    #[cold]
    fn has_refused_account(&self, key: &PoolKey) -> bool {
        let logins = key.credentials();
        let refused = self.refused.lock();
        logins.iter().any(|login| refused.contains(login))
    }

    /// Records whether the server refused a login with the account of `key`.
    pub(crate) fn note_login(&self, key: &PoolKey, denial: Option<Denial>) {
        if denial.is_some() || self.has_refused.load(Ordering::Relaxed) {
            let mut refused = self.refused.lock();
            if refused.len() >= MAX_REFUSED {
                refused.clear();
            }
            let [password, account] = key.credentials();
            match denial {
                Some(Denial::Account) => refused.insert(account),
                Some(Denial::Password | Denial::Unreadable) => refused.insert(password),
                None => refused.remove(&password) | refused.remove(&account),
            };
            self.has_refused
                .store(!refused.is_empty(), Ordering::Relaxed);
        }
    }

    /// Applies a placement's status and limits. Returns whether the row has just become ONLINE.
    pub(crate) fn update(&self, server: &Server) -> bool {
        self.latency_us.store(server.latency_us, Ordering::Relaxed);
        self.present.store(true, Ordering::Relaxed);
        let was_online = self.is_online();
        self.status.store(server.status as u8, Ordering::Relaxed);
        self.slots
            .set_max(server.max_connections, server.attributes.reserve_pool_size);
        if was_online && !self.is_online() {
            self.slots.dismiss();
        }
        let is_opened = !was_online && self.is_online();
        if is_opened {
            // The verdict of the monitor or an operator overrides earlier connect failures.
            self.health.on_answer(Instant::now());
            self.health.note_return();
        }
        is_opened
    }

    /// Marks the row as removed from the placement, and sends its waiters elsewhere.
    pub(crate) fn leave(&self, status: ServerStatus) {
        self.status.store(status as u8, Ordering::Relaxed);
        self.present.store(false, Ordering::Relaxed);
        self.slots.set_max(0, 0);
        self.slots.dismiss();
    }

    /// Whether statistics list the row: it is in the current placement, or still has connections.
    pub(crate) fn is_shown(&self) -> bool {
        self.present.load(Ordering::Relaxed) || self.slots.held() > 0
    }

    fn sum(&self, counter: fn(&RowCells) -> &Counter) -> u64 {
        self.cells.iter().map(|cells| counter(cells).get()).sum()
    }

    /// The number of the row's idle connections on all workers.
    pub(crate) fn idle_connections(&self) -> u64 {
        self.sum(|cells| &cells.free)
    }

    /// The number of the row's connections that have logged in.
    pub(crate) fn open_connections(&self) -> u64 {
        self.sum(|cells| &cells.used) + self.idle_connections()
    }

    pub(crate) fn write_counts(&self) -> WriteCounts {
        WriteCounts {
            waiting: self.sum(|cells| &cells.writes_waiting),
            answered: self.sum(|cells| &cells.writes_answered),
            full: self.sum(|cells| &cells.writes_full),
        }
    }

    pub(crate) fn stats(&self) -> PoolRow {
        PoolRow {
            protocol: self.protocol,
            hostgroup: self.hostgroup,
            address: self.address.clone(),
            status: match self.status() {
                ServerStatus::Online if self.health.is_shunned() => ServerStatus::Shunned,
                status => status,
            },
            used: self.sum(|cells| &cells.used),
            free: self.sum(|cells| &cells.free),
            ok: self.sum(|cells| &cells.ok),
            err: self.sum(|cells| &cells.err),
            // The workers may have reached their maxima at different times, so cap the sum.
            max_used: self
                .sum(|cells| &cells.max_used)
                .min(u64::from(self.slots.peak())),
            queries: self.sum(|cells| &cells.queries),
            bytes_sent: self.sum(|cells| &cells.bytes_sent),
            bytes_recv: self.sum(|cells| &cells.bytes_recv),
            latency_us: self.latency_us(),
            queued: self.slots.queued(),
            refused: self.sum(|cells| &cells.refused),
            last_failure: self.health.last_failure(),
        }
    }
}

impl fmt::Debug for ServerRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerRow")
            .field("hostgroup", &self.hostgroup)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}
