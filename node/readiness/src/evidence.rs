//! The state that a domain's verifier shares with the executor and with operators' commands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::ServerAddress;
use quorumsql_topology::promotion::{Fitness, Inspections, SortOrder};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// The longest wait of a new leader's failover for the first findings.
const FIRST_PASS_TIME: Duration = Duration::from_millis(500);
/// The longest wait of an operator's command for fresh findings.
pub const REFRESH_TIME: Duration = Duration::from_secs(4);

/// The findings of one pass of the verifier.
#[derive(Default)]
pub(crate) struct Report {
    pub(crate) fitness: BTreeMap<ServerAddress, Fitness>,
    /// The last request for fresh findings that this report satisfies.
    pub(crate) request: Option<Instant>,
}

/// What the executor and operators want of the verifier.
#[derive(Clone, Default)]
pub(crate) struct Demand {
    /// The servers that have answered the executor's last round.
    pub(crate) answering: BTreeSet<ServerAddress>,
    /// When `answering` has last changed.
    changed_at: Option<Instant>,
    /// The last request for fresh findings.
    pub(crate) request: Option<Instant>,
}

/// The verifier's input and output. A request is identified by its time.
#[derive(Default)]
pub struct Evidence {
    pub(crate) demand: Mutex<Demand>,
    pub(crate) wake: Notify,
    pub(crate) report: watch::Sender<Report>,
    /// The last request whose findings the leader's view shows.
    shown: watch::Sender<Option<Instant>>,
}

impl Evidence {
    /// Repeats the checks, and waits until the leader's view shows their result.
    pub async fn refresh(&self) {
        let request = *self.demand.lock().request.insert(Instant::now());
        self.wake.notify_one();
        let mut shown = self.shown.subscribe();
        let is_shown = shown.wait_for(|shown| shown.is_some_and(|shown| shown >= request));
        drop(timeout(REFRESH_TIME, is_shown).await);
    }

    /// Adds the latest findings to `inspections`, and returns the request that they satisfy.
    /// `is_choosing`: the round may choose the target of a failover.
    pub async fn annotate(
        &self,
        inspections: &mut Inspections,
        is_choosing: bool,
    ) -> Option<Instant> {
        let answers = inspections
            .iter()
            .filter(|(_, inspection)| inspection.is_ok());
        let answering: BTreeSet<_> = answers.map(|(server, _)| server.clone()).collect();
        let has_answers = !answering.is_empty();
        let changed_at = self.note_answering(answering);
        if is_choosing && has_answers {
            let mut reports = self.report.subscribe();
            drop(
                timeout(
                    FIRST_PASS_TIME,
                    reports.wait_for(|report| !report.fitness.is_empty()),
                )
                .await,
            );
        }
        // A verifier that gives no result must not hold up a failover for ever.
        let is_awaited = changed_at.is_some_and(|at| at.elapsed() < REFRESH_TIME);
        let report = self.report.borrow();
        for (server, inspection) in inspections {
            let Ok(inspection) = inspection else { continue };
            match report.fitness.get(server) {
                Some(fitness) => inspection.fitness.clone_from(fitness),
                None => {
                    inspection.fitness.unverified = vec![format!("{server} (not checked yet)")];
                    if inspection.wal.is_some() {
                        inspection.fitness.collations.order = if is_awaited {
                            SortOrder::Pending
                        } else {
                            SortOrder::Unverified
                        };
                    }
                }
            }
        }
        report.request
    }

    /// Wakes the verifier if other servers answer than before, and returns when that last happened.
    fn note_answering(&self, answering: BTreeSet<ServerAddress>) -> Option<Instant> {
        let mut demand = self.demand.lock();
        if demand.answering != answering {
            demand.answering = answering;
            demand.changed_at = Some(Instant::now());
            self.wake.notify_one();
        }
        demand.changed_at
    }

    /// Records that the leader's view has the findings for `request`.
    pub fn on_shown(&self, request: Option<Instant>) {
        self.shown.send_replace(request);
    }

    /// Sleeps for `pause`, or until a command waits for findings that the view lacks.
    pub async fn sleep(&self, pause: Duration) {
        let shown = *self.shown.borrow();
        let mut reports = self.report.subscribe();
        drop(
            timeout(
                pause,
                reports.wait_for(|report| is_newer(report.request, shown)),
            )
            .await,
        );
    }
}

/// Whether there is a `request` that came after the `satisfied` one.
pub(crate) fn is_newer(request: Option<Instant>, satisfied: Option<Instant>) -> bool {
    request.is_some_and(|request| satisfied.is_none_or(|satisfied| request > satisfied))
}
