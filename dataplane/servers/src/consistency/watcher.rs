//! The `positions` thread, which polls servers for their replication positions.
//!
//! Each domain has one task for its writers and one for each replica. The tasks query only on
//! demand, and close their connections when there is none. Strong reads wait for these queries,
//! which must not delay health checks, so the thread is separate from the monitor's `prober`.

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_io::driver;
use quorumsql_io::ticker::micros;
use tokio::time::{sleep, timeout};

use super::backlog::WriterSample;
use super::domains::{Demand, Domain, Domains};
use super::position::Position;
use super::replicas::Replicas;
use super::source::{PositionSource, RETRY_PAUSE, Role, idle_until};
use super::survey;
use crate::dialer::Dialer;
use crate::machine::Machine;
use crate::pool::ServerRows;
use crate::probe::{ProbeConnector, ProbedServer, Prober};

/// Minimum interval between two queries to a writer, unless a read is waiting.
const INTERVAL: Duration = Duration::from_millis(100);

/// Owns the thread that polls servers for their replication positions. Dropping it ends the thread.
#[derive(Debug)]
pub struct PositionWatcher {
    _thread: Prober,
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
    let readers = members.readers.iter().zip(&domain.rows);
    let readers = readers
        .map(|((_, server), row)| Replicas::new(domain, row, source(server, Role::Reader)))
        .collect();
    let writers = members.writers.iter();
    let writers = writers.map(|server| source(server, Role::Writer)).collect();
    domain.spawn(watch_writers(Arc::clone(domain), writers, readers));
}

/// On demand, samples the writers' positions and passes them to each reader. One query serves all
/// demands made before it.
async fn watch_writers(
    domain: Arc<Domain>,
    mut writers: Vec<PositionSource>,
    readers: Vec<Rc<Replicas>>,
) {
    let mut reached = vec![0; writers.len()];
    loop {
        idle_until(&mut writers, domain.demanded(Demand::Soon)).await;
        domain.take_demand();
        let time = micros();
        follow_pools(&domain, &mut writers, &mut reached);
        let Some(positions) = ask_all(&mut writers).await else {
            domain.give_up_waiting();
            sleep(RETRY_PAUSE).await;
            continue;
        };
        // A sample taken before a failover was known says nothing about the new writer.
        if *domain.is_replaced.borrow() {
            return;
        }
        let sample = WriterSample { time, positions };
        readers.iter().for_each(|reader| reader.add(&sample));
        let _is_urgent = timeout(INTERVAL, domain.demanded(Demand::Now)).await;
    }
}

/// Reconnects to a writer whose address has led the pools to another machine. The former machine
/// may go on answering, with a position that lacks the new writes. `reached` has the machines that
/// the pools had reached at the last call.
fn follow_pools(domain: &Domain, writers: &mut [PositionSource], reached: &mut [u64]) {
    for ((writer, row), before) in writers.iter_mut().zip(&domain.writer_rows).zip(reached) {
        let now = row.last_reached.load(Ordering::SeqCst);
        if std::mem::replace(before, now) != now && writer.machine.map(Machine::server) != Some(now)
        {
            writer.close();
        }
    }
}

async fn ask_all(writers: &mut [PositionSource]) -> Option<Rc<[Position]>> {
    let mut positions = Vec::with_capacity(writers.len());
    for writer in writers {
        positions.push(writer.ask().await?);
    }
    Some(positions.into())
}
