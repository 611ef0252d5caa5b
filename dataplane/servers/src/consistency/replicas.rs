//! Polls the replicas behind one reader address, and publishes the progress of each.
//!
//! Most addresses lead to one machine, and have one *poller*: a task with a connection. If reads
//! reach a machine that has no poller, as behind a load balancer, another poller starts. So does
//! one while all known machines lag, because reads then stay away and find no other. The balancer
//! decides where a connection goes. A poller that arrives at a machine which already has one ends,
//! and a later sample starts the next attempt.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use quorumsql_io::driver::sleep;
use quorumsql_io::ticker::micros;
use quorumsql_positions::proof::{self, Doubt, Report};
use tokio::sync::Notify;

use super::backlog::{Backlog, Pause, ReaderStatus, WriterSample};
use super::branch::{Branch, Verdict};
use super::domains::Domain;
use super::signals::Demand;
use super::source::{IDLE_TIME, PositionSource, RETRY_PAUSE, idle_until};
use crate::machine::Machine;
use crate::pool::ServerRow;

/// Most pollers of one address. Reads that reach further machines go to the writer.
const MAX_POLLERS: usize = 32;
/// Pause between two attempts to find a machine that does not lag. Most addresses have no other.
const SEARCH_PAUSE: Duration = Duration::from_secs(5);
/// How long a replica's last position may be reused without a new query, in microseconds.
const MAX_POSITION_AGE: u64 = 1_000_000;
/// Most entries of [`Relays`].
const MAX_RELAYS: usize = 1024;

/// The last reports of a domain's replicas by `server_id`. A replica may be the source of another.
type Relays = RefCell<BTreeMap<u64, Rc<Report>>>;

/// The machines behind the address of one reader row.
pub(super) struct Replicas {
    domain: Arc<Domain>,
    row: Arc<ServerRow>,
    /// The model for each poller's source; never connected.
    model: PositionSource,
    relays: Rc<Relays>,
    pollers: RefCell<Vec<Rc<Poller>>>,
    /// When the newest poller started.
    last_start: Cell<Instant>,
}

/// The state that the writers' task shares with the task of one poller.
#[derive(Default)]
struct Poller {
    /// The machine that told the last position; `None` before the first and after a failure.
    machine: Cell<Option<Machine>>,
    pace: Cell<Pace>,
    /// Why the machine's last report has proven nothing.
    doubt: RefCell<Option<Doubt>>,
    backlog: RefCell<Backlog>,
    /// A sample is under way that the machine's last position will probably not contain.
    asks_ahead: Cell<bool>,
    /// Notified when a sample is added to the backlog, or `asks_ahead` is set.
    sampled: Notify,
}

/// How well a poller's machine follows the writer.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Pace {
    /// No position has been compared.
    #[default]
    Unknown,
    /// Reads may wait for the machine.
    Prompt,
    Lagging,
}

impl Replicas {
    pub(super) fn new(
        domain: &Arc<Domain>,
        row: &Arc<ServerRow>,
        model: PositionSource,
        relays: &Rc<Relays>,
    ) -> Rc<Self> {
        Rc::new(Self {
            domain: Arc::clone(domain),
            row: Arc::clone(row),
            model,
            relays: Rc::clone(relays),
            pollers: RefCell::default(),
            last_start: Cell::new(Instant::now()),
        })
    }

    /// Makes each poller compare its machine with `sample`.
    pub(super) fn add(self: &Rc<Self>, sample: &WriterSample) {
        if self.needs_poller() {
            self.last_start.set(Instant::now());
            let poller = Rc::<Poller>::default();
            self.pollers.borrow_mut().push(Rc::clone(&poller));
            self.domain.spawn(Rc::clone(self).run(poller));
        }
        for poller in self.pollers.borrow().iter() {
            poller.backlog.borrow_mut().push(sample.clone());
            poller.sampled.notify_one();
        }
    }

    /// Queries the machines that keep up now, without waiting for the sample that is under way.
    pub(super) fn ask_ahead(&self) {
        let pollers = self.pollers.borrow();
        for poller in (pollers.iter()).filter(|poller| poller.pace.get() == Pace::Prompt) {
            poller.asks_ahead.set(true);
            poller.sampled.notify_one();
        }
    }

    /// Whether there is no poller yet, or a machine without one is worth looking for.
    fn needs_poller(&self) -> bool {
        let pollers = self.pollers.borrow();
        let paused = self.last_start.get().elapsed();
        let may_search = pollers.len() < MAX_POLLERS
            && pollers.iter().all(|poller| poller.machine.get().is_some())
            && paused >= RETRY_PAUSE;
        let all_lag = || (pollers.iter()).all(|poller| poller.pace.get() == Pace::Lagging);
        let is_one_missing = || {
            self.row.progress.machines().iter().any(|known| {
                self.pollers_of(known.machine) == 0
                    && known.is_wanted.swap(false, Ordering::Relaxed)
            })
        };
        pollers.is_empty()
            || may_search && (is_one_missing() || paused >= SEARCH_PAUSE && all_lag())
    }

    fn pollers_of(&self, machine: Machine) -> usize {
        let is_there = |poller: &&Rc<Poller>| poller.machine.get() == Some(machine);
        self.pollers.borrow().iter().filter(is_there).count()
    }

    async fn run(self: Rc<Self>, poller: Rc<Poller>) {
        let polling = AssertUnwindSafe(self.poll(&poller, self.model.sibling()));
        // After a panic, the next sample starts another poller.
        drop(polling.catch_unwind().await);
        (self.pollers.borrow_mut()).retain(|other| !Rc::ptr_eq(other, &poller));
        self.leave_machine(&poller);
        self.wake_reads();
    }

    /// Polls a machine while it has a backlog. Returns when the other pollers suffice.
    async fn poll(&self, poller: &Poller, mut source: PositionSource) {
        let mut report = Rc::<Report>::default();
        let mut answered = 0;
        let mut branch = Branch::default();
        let mut branch_machine = None;
        let mut review = Instant::now() + IDLE_TIME;
        // The machine's position at the start of its epoch.
        let mut epoch_start = Rc::<Report>::default();
        loop {
            while poller.backlog.borrow().is_empty() && !poller.asks_ahead.get() {
                idle_until(std::slice::from_mut(&mut source), poller.sampled.notified()).await;
            }
            if poller.asks_ahead.take() || poller.must_ask(&report, answered) {
                let answer = source.ask().await;
                let machine = source.machine.filter(|_| answer.is_some());
                if machine != poller.machine.get() {
                    self.leave_machine(poller);
                    poller.machine.set(machine);
                    epoch_start = Rc::default();
                }
                if machine.is_some() && machine != branch_machine {
                    (branch, branch_machine) = (Branch::default(), machine);
                }
                if self.is_redundant(poller, &mut review) {
                    return;
                }
                let Some(answer) = answer else {
                    // The next demand polls the address again.
                    poller.backlog.take();
                    poller.pace.set(Pace::Unknown);
                    self.wake_reads();
                    (report, answered) = (Rc::default(), 0);
                    sleep(RETRY_PAUSE).await;
                    continue;
                };
                (report, answered) = (Rc::new(answer), micros());
                self.note_relay(&report);
            }
            let Some(sample) = poller.backlog.borrow().newest().cloned() else {
                continue;
            };
            match self.judge(&mut branch, &sample, (&report, answered)) {
                Ok((Verdict::Counts, relays)) => {
                    let status = (poller.backlog.borrow_mut()).settle(
                        &report,
                        &relays,
                        &epoch_start,
                        micros(),
                    );
                    if status.begins_epoch {
                        epoch_start = Rc::clone(&report);
                    }
                    self.set_doubt(poller, None);
                    self.publish(poller, status);
                }
                Ok((Verdict::NeedsSample, _)) => {
                    self.domain.signals.demand(Demand::Now);
                }
                Err(doubt) => {
                    (report, epoch_start) = Default::default();
                    self.reject(poller, doubt);
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            let pause = poller.backlog.borrow().pause(micros());
            if let Some(pause) = pause {
                idle_until(std::slice::from_mut(&mut source), self.pause(poller, pause)).await;
            }
        }
    }

    fn note_relay(&self, report: &Rc<Report>) {
        let mut relays = self.relays.borrow_mut();
        if relays.len() >= MAX_RELAYS {
            relays.clear();
        }
        relays.insert(report.server_id, Rc::clone(report));
    }

    /// Decides whether `report`, which arrived at `answered`, proves anything about the writers of
    /// the newest `sample`. Also returns the reports of the replicas between the writers and this one.
    fn judge(
        &self,
        branch: &mut Branch,
        sample: &WriterSample,
        (report, answered): (&Rc<Report>, u64),
    ) -> Result<(Verdict, Vec<Rc<Report>>), Doubt> {
        let writers = &*sample.reports;
        let relays = self.relays.borrow();
        let passed = RefCell::new(Vec::new());
        let relay = |id| {
            let writer = || writers.iter().find(|writer| writer.server_id == id);
            passed.borrow_mut().extend(relays.get(&id).cloned());
            relays.get(&id).map(Rc::as_ref).or_else(writer)
        };
        let is_vouched = self.domain.members.vouched.contains(&self.row.id);
        for writer in writers {
            proof::check(writer, report, relay, is_vouched)?;
        }
        let verdict = match writers {
            [only] => branch.judge((only, sample.time), (report, answered))?,
            // A replica of one writer is often ahead of another.
            _ => Verdict::Counts,
        };
        Ok((verdict, passed.take()))
    }

    /// Waits between two polls of a machine that is behind. A new sample, or a read that has found
    /// no reader, ends the pause early.
    async fn pause(&self, poller: &Poller, pause: Pause) {
        if pause.least > 0 {
            sleep(Duration::from_micros(pause.least)).await;
        }
        tokio::select! {
            biased;
            () = poller.sampled.notified() => {}
            () = self.domain.signals.next_miss() => {}
            () = sleep(Duration::from_micros(pause.most.saturating_sub(pause.least))) => {}
        }
    }

    /// Whether `poller` should end: it is not the last, and its machine does not answer, has
    /// another poller, or has had no read for [`IDLE_TIME`] at the time of `review`.
    fn is_redundant(&self, poller: &Poller, review: &mut Instant) -> bool {
        if self.pollers.borrow().len() == 1 {
            return false;
        }
        let Some(machine) = (poller.machine.get()).filter(|own| self.pollers_of(*own) == 1) else {
            return true;
        };
        let now = Instant::now();
        if now < *review {
            return false;
        }
        *review = now + IDLE_TIME;
        !self
            .row
            .progress
            .of(machine)
            .is_wanted
            .swap(false, Ordering::Relaxed)
    }

    /// Publishes `status` for the machine of `poller`.
    fn publish(&self, poller: &Poller, status: ReaderStatus) {
        if let Some(machine) = poller.machine.get() {
            let own = self.row.progress.of(machine);
            own.is_late.store(status.is_late, Ordering::Relaxed);
            if status.begins_epoch {
                own.begin_epoch();
            }
            self.row.progress.advance(&own, status.applied);
        }
        poller.pace.set(if status.is_late {
            Pace::Lagging
        } else {
            Pace::Prompt
        });
        // A read that wakes only to wait again costs as much CPU as its statement.
        if status.applied > 0 || status.is_late || self.row.progress.is_late.load(Ordering::Relaxed)
        {
            self.wake_reads();
        }
    }

    /// Drops the samples of a machine that can prove none of them, and sends waiting reads away.
    fn reject(&self, poller: &Poller, doubt: Doubt) {
        poller.backlog.take();
        self.publish(
            poller,
            ReaderStatus {
                applied: 0,
                is_late: true,
                begins_epoch: false,
            },
        );
        if doubt.lacks_position() {
            // Another machine behind the address would be no better.
            poller.pace.set(Pace::Unknown);
        }
        self.set_doubt(poller, Some(doubt));
    }

    fn set_doubt(&self, poller: &Poller, doubt: Option<Doubt>) {
        if *poller.doubt.borrow() == doubt {
            return;
        }
        if let Some(doubt) = &doubt {
            tracing::warn!(
                "read consistency: reads that must see a write avoid {}: {doubt}",
                self.row.address()
            );
        }
        poller.doubt.replace(doubt);
        let first = (self.pollers.borrow().iter()).find_map(|it| it.doubt.borrow().clone());
        let mut doubts = self.domain.doubts.lock();
        doubts.remove(&self.row.id);
        doubts.extend(first.map(|doubt| (self.row.id, doubt)));
    }

    /// Stops reads from waiting for what `poller` would have found out about its machine.
    fn leave_machine(&self, poller: &Poller) {
        self.set_doubt(poller, None);
        if let Some(machine) = poller.machine.take()
            && self.pollers_of(machine) == 0
        {
            (self.row.progress.of(machine).is_late).store(true, Ordering::Relaxed);
        }
    }

    fn wake_reads(&self) {
        let is_late =
            (self.pollers.borrow().iter()).all(|poller| poller.pace.get() != Pace::Prompt);
        self.row.progress.is_late.store(is_late, Ordering::Relaxed);
        self.domain.signals.progress.notify_waiters();
    }
}

impl Poller {
    /// Whether a new query could prove more than `report`, which was read at the time `answered`.
    fn must_ask(&self, report: &Report, answered: u64) -> bool {
        let backlog = self.backlog.borrow();
        let is_enough = micros() - answered < MAX_POSITION_AGE && backlog.is_met_by(report);
        backlog.has_positions() && !is_enough
    }
}
