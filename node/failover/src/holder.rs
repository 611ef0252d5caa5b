//! The leader's state as the holder of all failover locks. The state lasts for one term; the next
//! leader starts from the Raft log and new reports.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use quorumsql_cutover::checks::EqualSchemas;
use quorumsql_readiness::Evidence;
use quorumsql_runtime::Effective;
use quorumsql_topology::cutover::Follower;
use quorumsql_topology::decide::{Alert, AlertKind, RoundMemory, decide};
use quorumsql_topology::management::Management;
use quorumsql_topology::promotion::{Diagnoses, Inspections, Rehearsal, explain_alerts};
use quorumsql_topology::{DomainId, Executor, ServerId};
use tokio::sync::{Notify, Semaphore, watch};

use super::bursts::Bursts;
use super::comparison::Comparisons;
use super::lease::{self, Grants};
use super::local::LocalNode;
use super::management::Status;
use super::message::{News, PeerAnswer, Report};
use super::reports::Reports;
use super::view::{DomainView, HostReports};

/// The most decisions that wait for the log at once. The proposer commits them in batches, and
/// refuses those that its queue has no room for.
const PROPOSALS: usize = 128;

/// The leader's failover state for one term.
pub struct Holder {
    pub(super) node: Arc<LocalNode>,
    pub(super) term: u64,
    pub(super) domains: watch::Sender<HashMap<DomainId, Arc<HeldDomain>>>,
    pub(super) reports: watch::Sender<Reports>,
    pub(super) grants: watch::Sender<Grants>,
    pub(super) bursts: watch::Sender<Bursts>,
    /// The domains whose last evaluation has found a hold or an admission.
    pub(super) guiding: Mutex<HashSet<DomainId>>,
    /// The voters have sent their first reports, or the wait for those reports has ended.
    pub(super) has_listened: AtomicBool,
    pub(super) equal_schemas: Arc<EqualSchemas>,
    pub(super) comparisons: Comparisons,
    pub(super) proposal_places: Semaphore,
}

/// A domain whose lock this leader holds. Each task publishes one value, and [`Holder::view`] reads
/// them all without waiting for any task.
#[derive(Default)]
pub(super) struct HeldDomain {
    /// The lock's fencing token, which every entry carries.
    pub(super) token: u64,
    /// Locked by whoever decides; see [`Holder::turn`].
    pub(super) turn: Arc<tokio::sync::Mutex<ProposalProgress>>,
    /// Wakes the task for automatic decisions.
    pub(super) wake: Notify,
    /// Makes the executor look whether its round is outdated.
    pub(super) wake_executor: Notify,
    /// Published by whoever has the turn.
    pub(super) evaluation: watch::Sender<Evaluation>,
    /// Published by the executor.
    pub(super) round: watch::Sender<Round>,
    /// Published by the watcher, and by the turn that commits a change. `None` unless the domain is
    /// managed, and its watcher has begun.
    pub(super) management: watch::Sender<Option<Status>>,
    /// Published by the follower's task, and during a cutover by the executor instead.
    pub(super) follower: watch::Sender<Option<Follower>>,
    /// Published by the verifier.
    pub(super) evidence: Evidence,
}

/// What the turns have found, and what commands have left for other tasks.
#[derive(Clone, Default)]
pub(super) struct Evaluation {
    pub(super) memory: RoundMemory,
    /// The alert that blocks the domain's writes.
    pub(super) hold: Option<AlertKind>,
    pub(super) host_reports: HostReports,
    /// How often operators have told the executor to try its ineffective operations again.
    pub(super) retries: u64,
}

/// The results of the executor's last round.
#[derive(Clone, Default)]
pub(super) struct Round {
    /// The [`Evaluation::retries`] that the round has heeded.
    pub(super) retries: u64,
    pub(super) inspections: Arc<Inspections>,
    pub(super) alerts: Vec<Alert>,
    pub(super) rehearsal: Option<Arc<Rehearsal>>,
    pub(super) diagnoses: Arc<Diagnoses>,
}

/// The state that one turn leaves for the next.
#[derive(Default)]
pub(super) struct ProposalProgress {
    /// The last proposal may have changed the state, and this node may not show the change yet.
    pub(super) unsure: bool,
    /// Since when an opening has waited for route leases.
    pub(super) waiting_since: Option<Instant>,
}

impl HeldDomain {
    pub(super) fn status(&self) -> Option<Status> {
        self.management.borrow().clone()
    }

    /// Wakes the domain's task for automatic decisions, and its executor.
    pub(super) fn wake_all(&self) {
        self.wake.notify_one();
        self.wake_executor.notify_one();
    }
}

impl Holder {
    /// `node` must have everything in force that earlier leaders committed.
    pub(super) fn new(node: Arc<LocalNode>, term: u64, grants: Grants) -> Self {
        Self {
            node,
            term,
            domains: watch::Sender::default(),
            reports: watch::Sender::default(),
            grants: watch::Sender::new(grants),
            bursts: watch::Sender::default(),
            guiding: Mutex::default(),
            has_listened: AtomicBool::new(false),
            equal_schemas: Arc::default(),
            comparisons: Comparisons::default(),
            proposal_places: Semaphore::new(PROPOSALS),
        }
    }

    /// The configuration and roles in force on the leader.
    pub fn effective(&self) -> Arc<Effective> {
        self.node.runtime.effective()
    }

    /// The state of a domain whose lock this leader has taken.
    pub(super) fn held(&self, id: DomainId) -> Option<Arc<HeldDomain>> {
        self.domains.borrow().get(&id).cloned()
    }

    /// The current view of a domain; `None` if there is no such domain. The call decides nothing
    /// and never waits.
    pub fn view(&self, id: DomainId) -> Option<DomainView> {
        let effective = self.effective();
        let now = Instant::now();
        let domain = effective.committed.domain(id)?;
        let state = effective.states.of(domain).clone();
        let record = effective
            .states
            .record(id)
            .filter(|record| record.kind == domain.kind.as_str())?
            .clone();
        let voters = self.node.consensus.leadership().borrow().voters.clone();
        let interval = effective
            .committed
            .variables
            .failover()
            .observation_interval;
        self.reports
            .send_if_modified(|reports| reports.forget_silent(interval, now));
        let survey = self.reports.borrow().survey(domain, &voters, now);
        let held = self.held(id);
        let held = held.as_deref();
        let evaluation = held.map(|held| held.evaluation.borrow().clone());
        let Evaluation {
            mut memory,
            host_reports,
            retries,
            ..
        } = evaluation.unwrap_or_default();
        let mut round = held
            .map(|held| held.round.borrow().clone())
            .unwrap_or_default();
        let follower = held.and_then(|held| held.follower.borrow().clone());
        let management = held.and_then(HeldDomain::status);
        if round.retries < retries {
            // The operator who asked for the retry must not see the old alert any more.
            round
                .alerts
                .retain(|alert| alert.kind != AlertKind::Ineffective);
        }
        let mut domain = domain.clone();
        let has_yielded = management
            .as_ref()
            .is_some_and(|status| status.management == Management::Yielded);
        if has_yielded || self.node.consensus.identity().is_drill() {
            // The roles follow the other cluster's promotions, as they would follow any other manager's.
            domain.policy.executor = Executor::None;
        }
        let plan = decide(&domain, &state, &survey, &mut memory);
        let stalls = self.reports.borrow().stalls(&domain);
        let mut alerts = [round.alerts, plan.alerts.clone(), stalls].concat();
        alerts.extend(management.iter().filter_map(|status| status.alert.clone()));
        explain_alerts(&mut alerts, &round.diagnoses);
        let view = DomainView {
            domain,
            management,
            state,
            record,
            survey,
            memory,
            plan,
            alerts,
            inspections: round.inspections,
            rehearsal: round.rehearsal,
            diagnoses: round.diagnoses,
            host_reports,
            follower: None,
        };
        Some(view.with_follower(follower).with_advice_for_stalls())
    }

    /// Takes a node's observations and answers its request for a lease.
    pub(super) fn on_report(&self, node: u64, report: Report) -> PeerAnswer {
        let now = Instant::now();
        let in_force = report.in_force;
        let at_least = |least| {
            report
                .observations
                .iter()
                .filter(move |(_, news, _)| *news >= least)
                .map(|(server, ..)| server.id())
        };
        let probed = at_least(News::Probed).collect();
        let changed = at_least(News::Changed).collect();
        let withheld = report
            .observations
            .iter()
            .filter(|(.., seen)| seen.withheld);
        let withheld: Vec<_> = withheld
            .map(|(server, _, seen)| (server.id(), seen.clone()))
            .collect();
        let has_override =
            report.complete && report.observations.iter().any(|(.., seen)| seen.overridden);
        // A node that is already fenced loses little by waiting until the other nodes have reported
        // their overrides.
        let is_early = report.fenced && !self.has_listened.load(Ordering::Relaxed);
        self.reports
            .send_modify(|reports| reports.on_report(node, report, now));
        self.on_news(&probed, &changed, now);

        let refuse = |reason: &str| {
            tracing::debug!(node, reason, "no route lease");
            PeerAnswer::Noted
        };
        let Some(confirmed_ago) = self.node.consensus.confirmed_leader(self.term) else {
            return refuse("no quorum confirms this leader");
        };
        if self.is_weighing() {
            return refuse("a writer is about to be closed for a node's local override");
        }
        if has_override {
            return PeerAnswer::Weighed;
        }
        if is_early {
            return refuse("the voters' first reports are missing");
        }
        let mut renewed = false;
        // The index is read under the lock of the grants. A task that has seen a close and then
        // reads the grants therefore misses no lease from before the close.
        self.grants.send_modify(|grants| {
            renewed = grants.renew(node, in_force, self.node.applied_index(), Instant::now())
        });
        if renewed {
            PeerAnswer::Lease {
                confirmed_ago,
                guidance: self.guidance(node, &withheld),
            }
        } else {
            refuse("the node lacks the newest decision")
        }
    }

    fn on_news(&self, probed: &HashSet<ServerId>, changed: &HashSet<ServerId>, now: Instant) {
        let effective = self.effective();
        let targets = self.node.runtime.current_targets();
        let probed = probed.iter().filter_map(|server| targets.get(server));
        let ids: HashSet<_> = probed.flat_map(|target| &target.domains).collect();
        for domain in ids
            .into_iter()
            .filter_map(|id| effective.committed.domain(*id))
        {
            let Some(held) = self.held(domain.id) else {
                continue;
            };
            if domain.servers().any(|server| changed.contains(&server)) {
                self.reports
                    .send_modify(|reports| reports.incidents.note(domain.id, now));
                self.burst(domain.servers());
            }
            held.wake_all();
        }
    }

    /// Asks all nodes to probe `servers` as soon as the pace of bursts allows.
    pub(super) fn burst(&self, servers: impl IntoIterator<Item = ServerId>) {
        self.bursts
            .send_if_modified(|bursts| bursts.request(servers));
    }

    /// Returns when every node routes without the writer that was closed last, or has lost its lease.
    pub(super) async fn leases_ended(&self, view: &DomainView) {
        let mut grants = self.grants.subscribe();
        while let Some(end) = self.outstanding_lease(view) {
            drop(tokio::time::timeout_at(end.into(), grants.changed()).await);
        }
    }

    /// Returns when every member routes without the writer that was closed last, or at `end`.
    pub(super) async fn all_obeyed(&self, view: &DomainView, end: Instant) {
        let members = self.node.consensus.leadership().borrow().members.clone();
        let closed_index = view.record.closed_index;
        let mut grants = self.grants.subscribe();
        let obeyed = grants
            .wait_for(|grants| (members.iter()).all(|node| grants.has_obeyed(*node, closed_index)));
        drop(tokio::time::timeout_at(end.into(), obeyed).await);
    }

    /// The time until which some node may still write to the writer that was closed last.
    pub(super) fn outstanding_lease(&self, view: &DomainView) -> Option<Instant> {
        let lease = view.domain.policy.route_lease;
        let now = Instant::now();
        let unaware = (self.grants.borrow()).outstanding(view.record.closed_index, lease, now);
        // A node in the first phase of a drain knows of the close, and still uses the writer.
        let reported = self.reports.borrow().last_in_first_phase(view.domain.id);
        let draining = reported.map(|at| lease::end(at, lease));
        let ends = unaware.into_iter().chain(draining);
        ends.max().filter(|end| *end > now)
    }
}
