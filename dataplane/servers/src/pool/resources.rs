//! The per-worker resources that sessions and pools share.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use arc_swap::{ArcSwap, Cache};
use quorumsql_config::origin::Origin;
use quorumsql_config::{HostgroupId, Protocol, RuntimeState};
use quorumsql_errors::{NodeError, Sender};
use quorumsql_io::random::Random;
use quorumsql_io::{ChunkPool, Ticker};
use quorumsql_observe::stats::client_errors::RefusalCause;
use quorumsql_observe::stats::{ErrorSource, ProtocolCells, RowCells, WorkerCells, errors};
use tokio::sync::Notify;

use super::snapshot::{Candidate, Candidates, Snapshot};
use super::{ServerRow, ServerRows};
use crate::consistency::{WriterProof, WriterProofs};
use crate::dialer::Dialer;
use crate::fence::Fence;

/// A worker's view of the configuration, with its buffers, clock and counters. It belongs to one
/// thread and holds no sessions.
pub struct WorkerResources {
    /// The worker's number, from 0.
    pub index: usize,
    /// This worker's counters.
    pub cells: Arc<WorkerCells>,
    /// The server rows, shared by all workers.
    pub rows: Arc<ServerRows>,
    /// The state for logins to servers, shared by all workers.
    pub dialer: Arc<Dialer>,
    chunks: ChunkPool,
    ticker: Ticker,
    random: Random,
    view: RefCell<View>,
    fences: RefCell<Newest<Vec<Fence>>>,
    writer_proofs: RefCell<Newest<WriterProofs>>,
    /// Notified when this worker sees a new placement.
    pub(super) placed: Notify,
}

type Newest<T> = Cache<Arc<ArcSwap<T>>, Arc<T>>;

/// The runtime state as the worker last saw it, with the data derived from it.
struct View {
    newest: Newest<RuntimeState>,
    state: Arc<RuntimeState>,
    config: Rc<Snapshot>,
    candidates: Rc<Candidates>,
    /// Counts the changes of configuration or placement that the worker has seen.
    generation: u64,
}

impl WorkerResources {
    /// Creates the resources of worker number `index`, which follows the published `state`.
    pub fn new(
        index: usize,
        state: &Arc<ArcSwap<RuntimeState>>,
        cells: Arc<WorkerCells>,
        rows: Arc<ServerRows>,
        dialer: Arc<Dialer>,
    ) -> Self {
        let newest = Cache::new(Arc::clone(state));
        let state = state.load_full();
        let config = Rc::new(Snapshot::new(Arc::clone(&state.config)));
        let candidates = Rc::new(Candidates::new(
            &state.placement,
            &rows,
            &Candidates::default(),
        ));
        let view = RefCell::new(View {
            newest,
            state,
            config,
            candidates,
            generation: 1,
        });
        let fences = RefCell::new(Cache::new(Arc::clone(&rows.fences)));
        let writer_proofs = RefCell::new(Cache::new(Arc::clone(&rows.writer_proofs)));
        Self {
            index,
            cells,
            rows,
            dialer,
            chunks: ChunkPool::new(),
            ticker: Ticker::new(),
            random: Random::default(),
            view,
            fences,
            writer_proofs,
            placed: Notify::new(),
        }
    }

    /// The current configuration. Costs one atomic load unless the runtime state has changed; then
    /// only the changed part (configuration or placement) is derived again.
    #[inline]
    pub fn config(&self) -> Rc<Snapshot> {
        let view = &mut *self.view.borrow_mut();
        if !Arc::ptr_eq(view.newest.load(), &view.state) {
            self.refresh(view);
        }
        Rc::clone(&view.config)
    }

    #[cold]
    fn refresh(&self, view: &mut View) {
        let newest = view.newest.load();
        if !Arc::ptr_eq(&newest.config, &view.state.config) {
            view.config = Rc::new(Snapshot::new(Arc::clone(&newest.config)));
        }
        if !Arc::ptr_eq(&newest.placement, &view.state.placement) {
            view.candidates = Rc::new(Candidates::new(
                &newest.placement,
                &self.rows,
                &view.candidates,
            ));
            self.placed.notify_waiters();
        }
        view.state = Arc::clone(newest);
        view.generation += 1;
    }

    /// The servers of each hostgroup as of the last call to [`Self::config`], which happens with
    /// every statement and tick.
    #[inline]
    pub fn candidates(&self) -> Rc<Candidates> {
        Rc::clone(&self.view.borrow().candidates)
    }

    /// Returns the error message if a fence blocks a statement to `hostgroup`. Costs one atomic
    /// load while no domain has a fence.
    pub fn fenced(
        &self,
        protocol: Protocol,
        hostgroup: HostgroupId,
        may_write: bool,
    ) -> Option<String> {
        self.fences
            .borrow_mut()
            .load()
            .iter()
            .find_map(|fence| fence.refusal(protocol, hostgroup, may_write))
    }

    /// The proof that writes and `strong` reads in `hostgroup` need, if any.
    #[inline]
    pub fn writer_proof(&self, protocol: Protocol, hostgroup: HostgroupId) -> Option<WriterProof> {
        let mut proofs = self.writer_proofs.borrow_mut();
        proofs.load().of(protocol, hostgroup)
    }

    /// The reader hostgroup that runs a session's `SET` statements while the writer hostgroup
    /// `wanted` has no server.
    ///
    /// Drivers begin with a `SET`, so without a stand-in no new client could read until there is a
    /// writer again. A hostgroup without multiplexing is never returned, because the session would
    /// keep its connection there.
    pub fn stand_in(&self, protocol: Protocol, wanted: HostgroupId) -> Option<HostgroupId> {
        let config = self.config();
        let candidates = self.candidates();
        let reader = config.side(protocol).pair_of_writer(wanted)?.reader;
        let open = |hostgroup| {
            candidates
                .of(protocol, hostgroup)
                .iter()
                .find(|candidate| candidate.is_open())
        };
        let is_shared = open(reader)?.server.attributes.multiplex;
        (open(wanted).is_none() && is_shared).then_some(reader)
    }

    /// A counter that grows whenever this worker sees a new configuration or placement.
    pub fn generation(&self) -> u64 {
        self.view.borrow().generation
    }

    /// The worker's buffers.
    pub fn chunks(&self) -> &ChunkPool {
        &self.chunks
    }

    /// The worker's clock and deadlines.
    pub fn ticker(&self) -> &Ticker {
        &self.ticker
    }

    /// This worker's counters of one protocol.
    pub fn stats(&self, protocol: Protocol) -> &ProtocolCells {
        self.cells.protocol(protocol)
    }

    /// This worker's counters of a server's row.
    pub fn row_cells<'a>(&self, row: &'a ServerRow) -> &'a RowCells {
        &row.cells[self.index]
    }

    /// Counts an error that the server of `row` has returned.
    #[cold]
    pub fn note_error(
        &self,
        row: &ServerRow,
        origin: &Origin,
        code: &dyn fmt::Display,
        message: &str,
    ) {
        let source = ErrorSource {
            hostgroup: row.hostgroup(),
            server: row.address().clone(),
            code: format!("{code:.5}"),
        };
        self.cells.errors[row.protocol.index()].lock().note(
            source,
            &origin.user,
            &origin.schema,
            &origin.client_addr,
            message,
        );
    }

    /// Counts an error that a client receives for a statement.
    #[cold]
    pub fn note_client_error(
        &self,
        protocol: Protocol,
        origin: &Origin,
        sender: Sender,
        code: &dyn fmt::Display,
        message: &str,
    ) {
        let code = format!("{code:.5}");
        // A server's error has its row from `note_error`.
        if matches!(sender, Sender::Node(_)) {
            self.cells.errors[protocol.index()].lock().add_row(
                ErrorSource::of_node(code.clone()),
                &origin.user,
                &origin.schema,
                &origin.client_addr,
                message,
            );
        }
        let mut errors = self.cells.client_errors[protocol.index()].lock();
        errors.note(protocol, sender, code, message);
    }

    /// Counts a login that this node refuses.
    #[cold]
    pub fn note_refused_login(
        &self,
        protocol: Protocol,
        user: &str,
        client: &str,
        message: &str,
        cause: RefusalCause,
    ) {
        let mut errors = self.cells.client_errors[protocol.index()].lock();
        errors.note_login(user, client, message, cause);
    }

    /// Counts a connection to the server of `row` that failed without an error from the server.
    #[cold]
    pub fn note_failure(&self, row: &ServerRow, origin: &Origin, error: NodeError, message: &str) {
        let source = ErrorSource {
            hostgroup: row.hostgroup(),
            server: row.address().clone(),
            code: error.code(row.protocol),
        };
        let mut errors = self.cells.errors[row.protocol.index()].lock();
        errors::count(&mut errors.failures, source.clone());
        errors.add_row(
            source,
            &origin.user,
            &origin.schema,
            &origin.client_addr,
            message,
        );
    }

    /// A pseudo-random number for load balancing and jitter. Not suitable for secrets.
    pub fn random(&self) -> u64 {
        self.random.draw()
    }

    /// Whether a hostgroup has a server that accepts new work.
    pub fn has_server(&self, protocol: Protocol, hostgroup: HostgroupId) -> bool {
        // Asking for the configuration brings the candidates up to date.
        drop(self.config());
        let candidates = self.candidates();
        (candidates.of(protocol, hostgroup).iter()).any(Candidate::takes_work)
    }
}
