//! The watcher: tasks that poll servers for their replication positions.
//!
//! Each domain has one task for its writers and one for each replica. The tasks query only on
//! demand, and close their connections when there is none.
//!
//! The tasks run on the first worker, onto which sessions are packed. Waking a thread costs more
//! than a position query, and there the queries share their system calls with the sessions'.

use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use quorumsql_config::Protocol;
use quorumsql_io::driver::{self, sleep};
use quorumsql_io::ticker::micros;
use quorumsql_positions::proof::Report;

use super::backlog::WriterSample;
use super::domains::Domain;
use super::early::Forecast;
use super::inquiry::Role;
use super::replicas::Replicas;
use super::source::{PositionSource, RETRY_PAUSE, idle_until};
use super::{Readers, survey};
use crate::machine::Machine;
use crate::pool::WorkerResources;
use crate::probe::{ProbeConnector, ProbedServer};

/// From this round trip to the writer, in microseconds, replicas are queried at the same time as
/// the writer. Over a shorter one, the query would reach most replicas before the commit does.
const LONG_ROUND_TRIP: u64 = 500;

impl Readers {
    /// Runs the watcher on this worker's thread, and starts the tasks of each new domain. Only one
    /// worker may call this.
    pub async fn watch(&self) {
        let worker = &self.worker;
        let domains = &self.domains;
        while !domains.is_watched.load(Ordering::Acquire) {
            domains.changed.notified().await;
        }
        let connector = Rc::new(ProbeConnector::of_worker(worker).with_node_share());
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let domains = Arc::clone(domains);
            let worker = Rc::clone(worker);
            let connector = Rc::clone(&connector);
            driver::spawn(restart_on_panic(move || {
                let of_node = (Arc::clone(&domains), Rc::clone(&worker));
                survey::run(of_node, Rc::clone(&connector), protocol)
            }));
        }
        let mut started = Arc::<Vec<Arc<Domain>>>::default();
        loop {
            let all = domains.all.load_full();
            for (at, domain) in all.iter().enumerate() {
                let is_in_place = started.get(at).is_some_and(|it| Arc::ptr_eq(it, domain));
                if !is_in_place && !domain.is_among(&started) {
                    start_tasks(domain, &connector, worker);
                }
            }
            started = all;
            domains.changed.notified().await;
        }
    }
}

fn start_tasks(domain: &Arc<Domain>, connector: &Rc<ProbeConnector>, worker: &Rc<WorkerResources>) {
    let members = &domain.members;
    if members.writers.is_empty() || members.readers.is_empty() {
        return domain.give_up_waiting();
    }
    let source = |server: &ProbedServer, role| {
        let connector = Rc::clone(connector);
        let account = members.account.clone();
        PositionSource::new(connector, Rc::clone(worker), server.clone(), account, role)
    };
    let relays = Rc::default();
    let readers = members.readers.iter().zip(&domain.rows);
    let readers: Vec<_> = readers
        .map(|((_, server), row)| Replicas::new(domain, row, source(server, Role::Reader), &relays))
        .collect();
    let writers = members.writers.iter();
    let writers: Vec<_> = writers.map(|server| source(server, Role::Writer)).collect();
    let watched = Arc::clone(domain);
    domain.spawn(restart_on_panic(move || {
        // New connections, because an old one may still owe the answer to an earlier query.
        let writers = writers.iter().map(PositionSource::sibling).collect();
        watch_writers(Arc::clone(&watched), writers, readers.clone())
    }));
}

/// Runs the future that `start` makes, and a new one after each panic. Reads go to the writer meanwhile.
async fn restart_on_panic<F: Future<Output = ()>>(start: impl Fn() -> F) {
    while AssertUnwindSafe(start()).catch_unwind().await.is_err() {
        sleep(RETRY_PAUSE).await;
    }
}

/// On demand, samples the writers' positions and passes them to each reader. One query serves all
/// demands made before it.
async fn watch_writers(
    domain: Arc<Domain>,
    mut writers: Vec<PositionSource>,
    readers: Vec<Rc<Replicas>>,
) {
    let mut reached = vec![0; writers.len()];
    let signals = &domain.signals;
    let mut forecast = Forecast::default();
    let mut round_trip = 0;
    loop {
        idle_until(&mut writers, signals.sample_due()).await;
        let (time, hints) = signals.begin_sample();
        if round_trip >= LONG_ROUND_TRIP && forecast.expects_commits(hints) {
            readers.iter().for_each(|reader| reader.ask_ahead());
        }
        follow_pools(&domain, &mut writers, &mut reached);
        let Some(reports) = ask_all(&mut writers).await else {
            domain.give_up_waiting();
            sleep(RETRY_PAUSE).await;
            continue;
        };
        // A sample taken before a failover was known says nothing about the new writer.
        if *domain.is_replaced.borrow() {
            return;
        }
        round_trip = micros() - time;
        let sample = WriterSample { time, reports };
        forecast.learn(&sample, hints);
        signals.set_still_since(forecast.still_since());
        readers.iter().for_each(|reader| reader.add(&sample));
    }
}

/// Reconnects to a writer whose address has led the pools to another machine. The former machine
/// may go on answering, with a position that lacks the new writes. `reached` has the machines that
/// the pools had reached at the last call.
fn follow_pools(domain: &Domain, writers: &mut [PositionSource], reached: &mut [u64]) {
    for ((writer, row), before) in writers.iter_mut().zip(&domain.writer_rows).zip(reached) {
        let now = row.server.last_reached.load(Ordering::SeqCst);
        if std::mem::replace(before, now) != now && writer.machine.map(Machine::server) != Some(now)
        {
            writer.close();
        }
    }
}

async fn ask_all(writers: &mut [PositionSource]) -> Option<Rc<[Report]>> {
    let mut reports = Vec::with_capacity(writers.len());
    for writer in writers {
        reports.push(writer.ask().await?);
    }
    Some(reports.into())
}
