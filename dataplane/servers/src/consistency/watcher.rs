//! The `positions` thread, which polls servers for their replication positions.
//!
//! Each domain has one task for its writers and one for each reader. The tasks query only on
//! demand, and close their connections when there is none. Strong reads wait for these queries,
//! which must not delay health checks, so the thread is separate from the monitor's `prober`.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_io::driver;
use quorumsql_io::ticker::micros;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::backlog::{Backlog, ReaderStatus, WriterSample};
use super::domains::{Demand, Domain, Domains};
use super::position::Position;
use super::source::{PositionSource, Role};
use super::survey;
use crate::dialer::Dialer;
use crate::pool::{ConnectError, ServerRow, ServerRows};
use crate::probe::{ProbeConnector, ProbedServer, Prober};

/// Minimum interval between two queries to a writer, unless a read is waiting.
const INTERVAL: Duration = Duration::from_millis(100);
/// Pause after a failed query.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A connection is closed after this time without a query.
const IDLE_TIME: Duration = Duration::from_secs(30);
/// How long a reader's last position may be reused without a new query, in microseconds.
const MAX_POSITION_AGE: u64 = 1_000_000;

/// Owns the thread that polls servers for their replication positions. Dropping it ends the thread.
#[derive(Debug)]
pub struct PositionWatcher {
    _thread: Prober,
}

/// The state that the writers' task shares with the task of one reader.
struct ReaderWatch {
    row: Arc<ServerRow>,
    backlog: RefCell<Backlog>,
    /// Notified when a sample is added to the backlog.
    sampled: Notify,
}

impl PositionWatcher {
    /// Starts the thread.
    ///
    /// # Errors
    /// The system has no thread or no descriptors left, or the caller is not in a tokio runtime.
    pub fn start(
        domains: Arc<Domains>,
        rows: Arc<ServerRows>,
        dialer: Arc<Dialer>,
    ) -> io::Result<Self> {
        let thread = Prober::start("positions", dialer)?;
        thread.spawn(move |connector| supervise(domains, rows, Rc::new(connector)));
        Ok(Self { _thread: thread })
    }
}

/// Starts the tasks of each new domain.
async fn supervise(domains: Arc<Domains>, rows: Arc<ServerRows>, connector: Rc<ProbeConnector>) {
    for protocol in [Protocol::Mysql, Protocol::Pgsql] {
        driver::spawn(survey::run(
            (Arc::clone(&domains), Arc::clone(&rows)),
            Rc::clone(&connector),
            protocol,
        ));
    }
    let mut started = Arc::<Vec<Arc<Domain>>>::default();
    loop {
        let all = domains.all.load_full();
        for domain in all.iter() {
            if !started.iter().any(|known| Arc::ptr_eq(known, domain)) {
                start_tasks(domain, &connector, &rows);
            }
        }
        started = all;
        domains.changed.notified().await;
    }
}

fn start_tasks(domain: &Arc<Domain>, connector: &Rc<ProbeConnector>, rows: &ServerRows) {
    let members = &domain.members;
    if members.writers.is_empty() || members.readers.is_empty() {
        return domain.give_up_waiting();
    }
    let source = |server: &ProbedServer, role| {
        let (connector, account) = (Rc::clone(connector), members.account.clone());
        let gate = Arc::clone(rows.gate(server.protocol));
        PositionSource::new(connector, gate, server.clone(), account, role)
    };
    let mut readers = Vec::new();
    for ((_, server), row) in members.readers.iter().zip(&domain.rows) {
        let reader = Rc::new(ReaderWatch {
            row: Arc::clone(row),
            backlog: RefCell::default(),
            sampled: Notify::new(),
        });
        readers.push(Rc::clone(&reader));
        let source = source(server, Role::Reader);
        spawn_for(domain, watch_reader(Arc::clone(domain), reader, source));
    }
    let writers = members.writers.iter();
    let writers = writers.map(|server| source(server, Role::Writer)).collect();
    spawn_for(domain, watch_writers(Arc::clone(domain), writers, readers));
}

/// Runs `task` until the domain is replaced.
fn spawn_for(domain: &Domain, task: impl Future<Output = ()> + 'static) {
    let mut is_replaced = domain.is_replaced.subscribe();
    driver::spawn(async move {
        tokio::select! {
            biased;
            _ = is_replaced.wait_for(|is_replaced| *is_replaced) => {}
            () = task => {}
        }
    });
}

/// On demand, samples the writers' positions and adds them to each reader's backlog. One query
/// serves all demands made before it.
async fn watch_writers(
    domain: Arc<Domain>,
    mut writers: Vec<PositionSource>,
    readers: Vec<Rc<ReaderWatch>>,
) {
    let mut log = FailureLog::default();
    loop {
        idle_until(&mut writers, domain.demanded(Demand::Soon)).await;
        domain.take_demand();
        let time = micros();
        let Some(positions) = ask_all(&mut writers, &mut log).await else {
            domain.give_up_waiting();
            sleep(RETRY_PAUSE).await;
            continue;
        };
        // A sample taken before a failover was known says nothing about the new writer.
        if *domain.is_replaced.borrow() {
            return;
        }
        for reader in &readers {
            let positions = Rc::clone(&positions);
            reader
                .backlog
                .borrow_mut()
                .push(WriterSample { time, positions });
            reader.sampled.notify_one();
        }
        let _is_urgent = timeout(INTERVAL, domain.demanded(Demand::Now)).await;
    }
}

/// Waits for `demand`. A `PAUSE` or a wait of [`IDLE_TIME`] closes the connections meanwhile.
async fn idle_until<T>(sources: &mut [PositionSource], demand: impl Future<Output = T>) -> T {
    let mut demand = std::pin::pin!(demand);
    if let Some(open) = sources.iter().find(|source| source.is_open()) {
        tokio::select! {
            biased;
            _ = timeout(IDLE_TIME, open.must_close()) => {}
            demanded = &mut demand => return demanded,
        }
        sources.iter_mut().for_each(PositionSource::close);
    }
    demand.await
}

async fn ask_all(writers: &mut [PositionSource], log: &mut FailureLog) -> Option<Rc<[Position]>> {
    let mut positions = Vec::with_capacity(writers.len());
    for writer in writers {
        let answer = writer.ask().await;
        positions.push(answer.map_err(|error| log.failure(writer, &error)).ok()?);
    }
    log.has_failed = false;
    Some(positions.into())
}

/// Polls a reader while it has a backlog, and publishes its progress.
async fn watch_reader(domain: Arc<Domain>, reader: Rc<ReaderWatch>, mut source: PositionSource) {
    let (mut position, mut answered) = (Position::Absent, 0);
    let (mut log, mut was_assumed) = (FailureLog::default(), false);
    loop {
        while reader.backlog.borrow().is_empty() {
            idle_until(std::slice::from_mut(&mut source), reader.sampled.notified()).await;
        }
        if reader.must_ask(&position, answered) {
            match source.ask().await {
                Ok(answer) => (position, answered, log.has_failed) = (answer, micros(), false),
                Err(error) => {
                    log.failure(&source, &error);
                    reader.lose_track(&domain);
                    answered = 0;
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
        }
        let status = reader.backlog.borrow_mut().settle(&position, micros());
        reader.publish(&domain, status);
        if status.is_assumed && !was_assumed {
            warn_of_assumed_lag(&domain, &source.server);
        }
        was_assumed = status.is_assumed;
        if !reader.backlog.borrow().is_empty() {
            let pause = Duration::from_micros(reader.backlog.borrow().pause(micros()));
            let sampled = timeout(pause, reader.sampled.notified());
            let _is_sampled = idle_until(std::slice::from_mut(&mut source), sampled).await;
        }
    }
}

impl ReaderWatch {
    /// Whether a new query could prove more than `position`, which was read at the time `answered`.
    fn must_ask(&self, position: &Position, answered: u64) -> bool {
        let backlog = self.backlog.borrow();
        let is_enough = micros() - answered < MAX_POSITION_AGE && backlog.is_met_by(position);
        backlog.has_positions() && !is_enough
    }

    fn publish(&self, domain: &Domain, status: ReaderStatus) {
        let progress = &self.row.progress;
        if !status.is_assumed {
            progress.proven.fetch_max(status.applied, Ordering::Release);
        }
        progress
            .applied
            .fetch_max(status.applied, Ordering::Release);
        progress.is_late.store(status.is_late, Ordering::Relaxed);
        domain.progress.notify_waiters();
    }

    /// Clears the backlog of a reader that does not answer. The next demand polls it again.
    fn lose_track(&self, domain: &Domain) {
        self.backlog.take();
        self.row.progress.is_late.store(true, Ordering::Relaxed);
        domain.progress.notify_waiters();
    }
}

fn warn_of_assumed_lag(domain: &Domain, reader: &ProbedServer) {
    tracing::warn!(
        "read consistency: the positions of reader {} and writer hostgroup {} cannot be compared, \
         so a session reads on the writer for 5 s after a write, and strong reads always do. \
         Positions need the monitor's account, and GTIDs, Galera or streaming replication",
        reader.address,
        domain.members.hostgroup.0
    );
}

/// Logs only the first of several consecutive failures.
#[derive(Default)]
struct FailureLog {
    has_failed: bool,
}

impl FailureLog {
    fn failure(&mut self, source: &PositionSource, error: &ConnectError) {
        if !std::mem::replace(&mut self.has_failed, true) {
            tracing::warn!(
                "read consistency: cannot read the position of {}: {error}",
                source.server.address
            );
        }
    }
}
