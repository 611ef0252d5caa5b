//! The leader's task for a domain that is managed, or has a second side for a cutover. The task
//! inspects the servers, gets the next work from `quorumsql_topology::cutover` or else from
//! `quorumsql_topology::promotion`, does the work, and commits the result.
//!
//! ```text
//! view ─► sessions: inspect ─► rules: next ─► sessions: run ─► turn: commit
//! ```
//! A round is dropped when the Raft log or a verdict changes meanwhile, so a failover never waits
//! behind upkeep. The domain's turn is held only to commit.

mod cutover;
mod follower;
mod lock;
mod tasks;
mod watcher;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::join_all;
use quorumsql_config::ServerAddress;
use quorumsql_cutover::Sides;
use quorumsql_replication::{Server, Sessions};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_store::failover::{COLLATION_LEVEL, FROZEN_POSITION_LEVEL};
use quorumsql_topology::decide::{Action, Decision, Plan};
use quorumsql_topology::promotion::{self, Inspections, Memory, Operation, Sighting, Step, Work};
use quorumsql_topology::{DomainId, Reason, cutover as rules};

use self::cutover::Drain;
use self::lock::Lock;
pub(crate) use self::tasks::Executors;
use crate::entry::{Author, DomainChange};
use crate::holder::{Findings, HeldDomain, Holder};
use crate::turn::CommitError;
use crate::view::DomainView;

/// The shortest and the longest pause between two rounds of a promotion. The pause grows with the
/// time for which nothing has happened.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(200));

async fn execute<S: Server>(
    holder: &Holder,
    id: DomainId,
    held: &HeldDomain,
    connector: &ProbeConnector,
) {
    let lock = Lock {
        holder,
        id,
        token: held.token,
    };
    loop {
        let mut executor = Executor::<S> {
            holder,
            id,
            held,
            sessions: Sessions::new(&lock, connector),
            memory: Memory::default(),
            sides: Sides::new(&lock, &holder.equal_schemas, connector),
            cutover_memory: rules::Memory::default(),
            drain: None,
            failed_version: None,
            worked_at: Instant::now(),
            configured: 0,
        };
        // The panic hook logs a panic, which must not leave the domain without an executor.
        while AssertUnwindSafe(executor.step())
            .catch_unwind()
            .await
            .is_ok()
        {}
        tokio::time::sleep(PAUSES.1).await;
    }
}

struct Executor<'a, S> {
    holder: &'a Holder,
    id: DomainId,
    held: &'a HeldDomain,
    sessions: Sessions<'a, S>,
    memory: Memory,
    sides: Sides<'a>,
    cutover_memory: rules::Memory,
    drain: Option<Drain>,
    /// The role version at which a cutover's work has failed. Further attempts are not logged.
    failed_version: Option<u64>,
    /// When the executor last had work.
    worked_at: Instant,
    /// The log index of the last round's configuration.
    configured: u64,
}

/// The work that a round leaves.
enum Due {
    /// The stages have succeeded.
    Promotion(Box<Work>),
    Cutover(Box<rules::Work>),
}

impl<S: Server> Executor<'_, S> {
    /// Runs one round, and commits the round's entry if there is one.
    async fn step(&mut self) {
        let holder = self.holder;
        let held = self.held;
        let is_confirmed = holder
            .node
            .consensus
            .confirmed_leader(holder.term)
            .is_some();
        let Some(view) = holder.view(self.id).filter(|_| is_confirmed) else {
            return tokio::time::sleep(PAUSES.1).await;
        };
        let timeout = holder.node.variables().executor_timeout;
        let work = tokio::select! {
            biased;
            () = outdated(holder, held, &view, |it| (it.state.clone(), it.domain.clone())) => None,
            work = self.round(&view, timeout) => work,
        };
        let Work {
            entry, afterwards, ..
        } = match work {
            Some(Due::Promotion(work)) => *work,
            Some(Due::Cutover(work)) => {
                return Box::pin(self.cut_over(&view, *work, timeout)).await;
            }
            None => return,
        };
        let Some(entry) = entry else {
            // Only a lost server or a promotion is worth interrupting a takeover.
            return tokio::select! {
                biased;
                _ = self.carry_out(&afterwards, timeout) => {}
                () = outdated(holder, held, &view, |it| it.state.promotion.step) => {}
            };
        };
        if let Some(testimony_ends) = entry.testimony_ends {
            tokio::select! {
                biased;
                () = self.await_nodes(&view, testimony_ends) => {}
                () = outdated(holder, held, &view, |it| (it.state.clone(), it.domain.clone())) => return,
            }
        }
        let plan = |now: &DomainView| entry.plan(&now.state, &now.plan);
        match self.commit(&view, entry.decision(&view.state), plan).await {
            Ok(()) => {
                // An attachment interrupts replication, so the replicas take turns.
                for stage in
                    afterwards.chunk_by(|_, (_, next)| !matches!(next, Operation::Attach { .. }))
                {
                    self.carry_out(stage, timeout).await;
                }
            }
            Err(CommitError::VersionConflict) => {}
            Err(_) => tokio::time::sleep(PAUSES.1).await,
        }
    }

    /// Inspects the servers and asks the rules. Runs a promotion's stages, or pauses without work.
    async fn round(&mut self, view: &DomainView, timeout: Duration) -> Option<Due> {
        let sightings = view.sightings();
        let record = view.state.cutover.as_ref();
        if record.is_some() {
            self.held.follower.lock().clone_from(&view.follower);
        }
        let is_drained =
            (self.holder.reports.borrow()).is_drained(self.id, view.record.closed_index);
        let inspected = rules::inspected(&view.domain, &view.state, &sightings);
        let sides = Box::pin(self.sides.inspect(record, &inspected, timeout));
        let ((mut inspections, request), sides) =
            tokio::join!(self.inspect(view, &sightings, timeout), sides);
        promotion::mark_errant(&view.state, &sightings, &mut self.memory, &mut inspections);
        let blocker = self.blocker(view);
        let situation = rules::Situation {
            base: promotion::Situation {
                domain: &view.domain,
                state: &view.state,
                sightings: &sightings,
                inspections: &inspections,
                is_drained,
                timeout,
                grace: self.grace(timeout),
                now: Instant::now(),
            },
            inspections: &sides,
            blocker: blocker.as_deref(),
        };
        self.end_pauses_if_due();
        let cutover = rules::next(&situation, &mut self.cutover_memory);
        let promotion = if view.domain.is_managed() {
            promotion::next(&situation.base, &mut self.memory)
        } else {
            promotion::Next::default()
        };
        self.show(Findings {
            inspections: Arc::new(inspections),
            alerts: [cutover.alerts, promotion.alerts].concat(),
            rehearsal: promotion.rehearsal.map(Arc::new),
            diagnoses: Arc::new(promotion.diagnoses),
        });
        self.held.evidence.on_shown(request);
        if let Some(work) = cutover.work {
            return Some(Due::Cutover(Box::new(work)));
        }
        let Some(work) = promotion
            .work
            .filter(|work| !self.is_frozen_out(view, work) && !self.needs_upgrade(work))
        else {
            tokio::select! {
                () = self.pause(view) => {}
                () = self.drained(), if blocker.is_some() => {}
            }
            return None;
        };
        for stage in &work.stages {
            if !self.carry_out(stage, timeout).await {
                return None;
            }
        }
        self.worked_at = Instant::now();
        Some(Due::Promotion(Box::new(work)))
    }

    /// The inspections for the rules of promotion, and the request for evidence that they satisfy.
    async fn inspect(
        &self,
        view: &DomainView,
        sightings: &promotion::Sightings,
        timeout: Duration,
    ) -> (Inspections, Option<Instant>) {
        let mut inspections = Inspections::new();
        if view.domain.is_managed() {
            let monitor = self
                .holder
                .node
                .dataplane
                .config()
                .side(self.id.protocol)
                .monitor
                .clone();
            inspections = self
                .sessions
                .inspect(
                    &view.domain,
                    &view.state,
                    sightings,
                    monitor.as_deref(),
                    timeout,
                )
                .await;
        }
        let is_choosing = view.state.promotion.step == Some(Step::Revoke);
        let request = self
            .held
            .evidence
            .annotate(&mut inspections, is_choosing)
            .await;
        (inspections, request)
    }

    /// Whether a freeze would reject the entry that notes a position. Until the upgrade is
    /// finalized, only the leader's memory then has the position.
    fn is_frozen_out(&self, view: &DomainView, work: &Work) -> bool {
        let is_note = (work.entry.as_ref()).is_some_and(|it| it.action == Action::NotePosition);
        is_note
            && view.state.frozen
            && self.holder.node.consensus.schema().version < FROZEN_POSITION_LEVEL
    }

    /// Whether the entry has a reason that a member of an earlier build could not read.
    fn needs_upgrade(&self, work: &Work) -> bool {
        (work.entry.as_ref()).is_some_and(|entry| entry.reason == Reason::Collation)
            && self.holder.node.consensus.schema().version < COLLATION_LEVEL
    }

    fn show(&self, findings: Findings) {
        let mut shown = self.held.findings.lock();
        if shown.alerts != findings.alerts {
            self.held.wake.notify_one();
        }
        *shown = findings;
    }

    async fn pause(&self, view: &DomainView) {
        let is_moving =
            (view.state.cutover.as_ref()).is_some_and(|it| it.stage != rules::Stage::Tidy);
        let longest = if is_moving || view.state.promotion.step.is_some() {
            PAUSES.1
        } else {
            self.holder.node.variables().observation_interval
        };
        let pause = (self.worked_at.elapsed() / 10).max(PAUSES.0);
        self.held.evidence.sleep(pause.min(longest)).await;
    }

    /// Tries ineffective operations again after `FAILOVER ACK`, and after a change of the
    /// configuration, such as a new password.
    fn end_pauses_if_due(&mut self) {
        let index = self.holder.effective().committed.index;
        let is_wanted = std::mem::take(&mut *self.held.wants_retry.lock());
        if is_wanted {
            self.sessions.acknowledge();
        }
        if std::mem::replace(&mut self.configured, index) != index || is_wanted {
            self.memory.try_again();
        }
    }

    /// The grace time for a writer that restarts. The time is capped so that waiting statements can
    /// still outlast a failover if the writer stays away.
    fn grace(&self, timeout: Duration) -> Duration {
        let effective = self.holder.effective();
        let variables = effective.committed.variables.of(self.id.protocol);
        timeout.min(variables.millis("connect_timeout_server_max", Duration::MAX) / 2)
    }

    /// Runs operations concurrently, and returns whether all have succeeded.
    async fn carry_out(&mut self, stage: &[(ServerAddress, Operation)], timeout: Duration) -> bool {
        let running = stage
            .iter()
            .map(|(server, operation)| self.sessions.run(server, operation, timeout));
        let results = join_all(running).await.into_iter();
        let results = Vec::from_iter(results.map(|one| one.map_err(|error| error.to_string())));
        for ((server, operation), result) in stage.iter().zip(&results) {
            let is_news = self
                .memory
                .on_done(server, operation, result, timeout, Instant::now());
            match result {
                Ok(()) => tracing::info!(domain = %self.id, %server, "executor: {operation}"),
                Err(error) if is_news => {
                    tracing::warn!(domain = %self.id, %server, %error, "executor: {operation} failed")
                }
                Err(_) => {}
            }
        }
        results.iter().all(Result::is_ok)
    }

    /// Waits until no node can take the old writer for the writer: every node has obeyed, or has lost
    /// both its lease and the servers' testimony.
    async fn await_nodes(&self, view: &DomainView, testimony_ends: Instant) {
        let mut progress = self.held.turn.lock().await;
        progress.waiting_since.get_or_insert_with(Instant::now);
        drop(progress);
        self.holder.all_obeyed(view, testimony_ends).await;
        self.holder.fence_passed(view).await;
    }

    /// Commits `decision` unless the domain has changed since `seen`.
    async fn commit(
        &self,
        seen: &DomainView,
        decision: Decision,
        plan: impl FnOnce(&DomainView) -> Plan,
    ) -> Result<(), CommitError> {
        let turn = self.holder.turn(self.id).await?;
        let view = turn.view();
        if (&view.state, &view.domain) != (&seen.state, &seen.domain) {
            return Err(CommitError::VersionConflict);
        }
        let plan = Box::new(plan(view));
        turn.commit(DomainChange::Roles(decision, plan), &Author::Holder)
            .await
            .map(drop)
    }
}

/// Returns when a `part` of the view or the set of down servers differs from `seen`.
async fn outdated<T: PartialEq>(
    holder: &Holder,
    held: &HeldDomain,
    seen: &DomainView,
    part: fn(&DomainView) -> T,
) {
    let down = |view: &DomainView| {
        let sightings = view.sightings().into_values();
        sightings
            .map(|Sighting { is_down, .. }| is_down)
            .collect::<Vec<_>>()
    };
    let before = (part(seen), down(seen));
    let is_same = |view: DomainView| (part(&view), down(&view)) == before;
    loop {
        held.wake_executor.notified().await;
        if !holder.view(seen.domain.id).is_some_and(is_same) {
            return;
        }
    }
}
