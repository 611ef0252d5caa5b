//! The leader's task that changes the servers of a domain which is managed, or has a second side for
//! a cutover. The executor decides nothing, and keeps no progress: the Raft log has the step, and
//! the servers show the rest. So every round, and every new leader, begins in the same way.
//!
//! ```text
//! view ─► inspect the servers ─► ask the rules ─► run the stages ─► commit the entry
//! ```
//! The rules are `quorumsql_topology::cutover`, and else `quorumsql_topology::promotion`. A round is
//! dropped when the Raft log or a verdict changes meanwhile (`stages`), so a failover never waits
//! behind upkeep. The domain's turn is held only to commit.

mod cutover;
mod follower;
mod lock;
mod promotion;
mod stages;
mod tasks;
mod watcher;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use quorumsql_cutover::Sides;
use quorumsql_replication::{Server, Sessions};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::decide::{Action, Decision, Plan};
use quorumsql_topology::promotion::{Inspections, Sightings, Step, Work};
use quorumsql_topology::{self as rules, DomainId};

use self::cutover::Drain;
use self::lock::Lock;
use self::stages::{Basis, Watchdog};
pub(crate) use self::tasks::Executors;
use crate::entry::{Author, DomainChange};
use crate::holder::{HeldDomain, Holder, Round};
use crate::turn::CommitError;
use crate::view::DomainView;

/// The shortest pause between two rounds. The pause grows with the time for which nothing has
/// happened.
const SHORTEST_PAUSE: Duration = Duration::from_millis(5);
/// The longest pause during a promotion or a cutover, and the pause after a failure.
const BACK_OFF: Duration = Duration::from_millis(200);

/// Runs rounds until the future is dropped.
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
            promotion_memory: rules::promotion::Memory::default(),
            sides: Sides::new(&lock, &holder.equal_schemas, connector),
            cutover_memory: rules::cutover::Memory::default(),
            drain: None,
            failed_version: None,
            worked_at: Instant::now(),
            configured: 0,
            retries: held.evaluation.borrow().retries,
        };
        // The panic hook logs a panic, which must not leave the domain without an executor.
        while AssertUnwindSafe(executor.round())
            .catch_unwind()
            .await
            .is_ok()
        {}
        tokio::time::sleep(BACK_OFF).await;
    }
}

struct Executor<'a, S> {
    holder: &'a Holder,
    id: DomainId,
    held: &'a HeldDomain,
    /// The sessions for physical replication, which promotions and cutovers change.
    sessions: Sessions<'a, S>,
    promotion_memory: rules::promotion::Memory,
    /// The sessions for logical replication, and for closing a side of a cutover.
    sides: Sides<'a>,
    cutover_memory: rules::cutover::Memory,
    drain: Option<Drain>,
    /// The role version at which a cutover's work has failed. Further attempts are not logged.
    failed_version: Option<u64>,
    /// When the executor last had work.
    worked_at: Instant,
    /// The log index of the last round's configuration.
    configured: u64,
    /// The operators' requests for a retry that are heeded.
    retries: u64,
}

/// The rules' answer in one round.
enum Due {
    /// A step of a promotion, or upkeep that keeps the domain protected.
    Promotion(Box<rules::promotion::Work>),
    Cutover(Box<rules::cutover::Work>),
    /// A cutover waits for the sessions of a node.
    Drain(Drain),
    Nothing,
}

impl<S: Server> Executor<'_, S> {
    async fn round(&mut self) {
        let holder = self.holder;
        let is_confirmed = holder
            .node
            .consensus
            .confirmed_leader(holder.term)
            .is_some();
        let Some(view) = holder.view(self.id).filter(|_| is_confirmed) else {
            return tokio::time::sleep(BACK_OFF).await;
        };
        let timeout = holder.node.variables().executor_timeout;
        let watchdog = Watchdog {
            holder,
            held: self.held,
            seen: &view,
        };
        let Ok(due) = watchdog
            .run(Basis::All, Box::pin(self.ask_rules(&view, timeout)))
            .await
        else {
            return;
        };
        match due {
            Due::Promotion(work) => Box::pin(self.promote(watchdog, *work, timeout)).await,
            Due::Cutover(work) => Box::pin(self.cut_over(watchdog, *work, timeout)).await,
            Due::Drain(drain) => tokio::select! {
                () = self.pause(watchdog) => {}
                () = self.drained(drain) => {}
            },
            Due::Nothing => self.pause(watchdog).await,
        }
    }

    /// Inspects the servers, asks the rules, and shows the results in the leader's view.
    async fn ask_rules(&mut self, view: &DomainView, timeout: Duration) -> Due {
        let sightings = view.sightings();
        let record = view.state.cutover.as_ref();
        if record.is_some() {
            // The follower's task rests during a cutover, and resumes with the side that is left.
            self.held.follower.send_replace(view.follower.clone());
        }
        // The servers are inspected after this, so they show all work of a drained domain.
        let is_drained =
            (self.holder.reports.borrow()).is_drained(self.id, view.record.closed_index);
        let of_sides = rules::cutover::inspected(&view.domain, &view.state, &sightings);
        let sides = Box::pin(self.sides.inspect(record, &of_sides, timeout));
        let ((mut inspections, request), sides) =
            tokio::join!(self.inspect(view, &sightings, timeout), sides);
        rules::promotion::mark_errant(
            &view.state,
            &sightings,
            &mut self.promotion_memory,
            &mut inspections,
        );
        let blocker = self.blocker(view);
        let situation = rules::cutover::Situation {
            base: rules::promotion::Situation {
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
        let cutover = rules::cutover::next(&situation, &mut self.cutover_memory);
        let promotion = if view.domain.is_managed() {
            rules::promotion::next(&situation.base, &mut self.promotion_memory)
        } else {
            rules::promotion::Next::default()
        };
        self.publish(Round {
            retries: self.retries,
            inspections: Arc::new(inspections),
            alerts: [cutover.alerts, promotion.alerts].concat(),
            rehearsal: promotion.rehearsal.map(Arc::new),
            diagnoses: Arc::new(promotion.diagnoses),
        });
        self.held.evidence.on_shown(request);
        if let Some(work) = cutover.work {
            Due::Cutover(Box::new(work))
        } else if let Some(work) = promotion
            .work
            .filter(|work| !self.is_frozen_out(view, work))
        {
            Due::Promotion(Box::new(work))
        } else if let (Some(blocker), Some(drain)) = (blocker, self.drain) {
            tracing::debug!(domain = %self.id, blocker, "the cutover waits for a node");
            Due::Drain(drain)
        } else {
            Due::Nothing
        }
    }

    /// The inspections for the rules of promotion, and the request for evidence that they satisfy.
    async fn inspect(
        &self,
        view: &DomainView,
        sightings: &Sightings,
        timeout: Duration,
    ) -> (Inspections, Option<Instant>) {
        let mut inspections = Inspections::new();
        if view.domain.is_managed() {
            let dataplane = &self.holder.node.dataplane;
            let monitor = dataplane.config().side(self.id.protocol).monitor.clone();
            let monitor = monitor.as_deref();
            inspections = (self.sessions)
                .inspect(&view.domain, &view.state, sightings, monitor, timeout)
                .await;
        }
        let is_choosing = view.state.promotion.step == Some(Step::Revoke);
        let evidence = &self.held.evidence;
        let request = evidence.annotate(&mut inspections, is_choosing).await;
        (inspections, request)
    }

    /// Whether the store would reject the entry that notes a position, because of a freeze. Every
    /// rejection would be recorded, so only the leader's memory has the position then.
    fn is_frozen_out(&self, view: &DomainView, work: &Work) -> bool {
        let is_note =
            (work.entry.as_ref()).is_some_and(|entry| entry.action == Action::NotePosition);
        let schema = self.holder.node.consensus.schema();
        is_note && view.state.frozen && !schema.takes_position_while_frozen()
    }

    fn publish(&self, round: Round) {
        let mut has_news = false;
        self.held.round.send_modify(|last| {
            has_news = last.alerts != round.alerts || last.retries != round.retries;
            *last = round;
        });
        // The task for automatic decisions logs the alerts, and tells the nodes of a hold.
        if has_news {
            self.held.wake.notify_one();
        }
    }

    /// Waits for the next round, which a change begins at once.
    async fn pause(&self, watchdog: Watchdog<'_>) {
        let state = &watchdog.seen.state;
        let is_cutting_over = (state.cutover.as_ref())
            .is_some_and(|record| record.stage != rules::cutover::Stage::Tidy);
        let longest = if is_cutting_over || state.promotion.step.is_some() {
            BACK_OFF
        } else {
            self.holder.node.variables().observation_interval
        };
        let pause = (self.worked_at.elapsed() / 10).max(SHORTEST_PAUSE);
        let sleep = self.held.evidence.sleep(pause.min(longest));
        let _ = watchdog.run(Basis::All, sleep).await;
    }

    /// Tries ineffective operations again after `FAILOVER ACK`, and after a change of the
    /// configuration, such as a new password.
    fn end_pauses_if_due(&mut self) {
        let index = self.holder.effective().committed.index;
        let is_configured = std::mem::replace(&mut self.configured, index) != index;
        let retries = self.held.evaluation.borrow().retries;
        let is_wanted = std::mem::replace(&mut self.retries, retries) != retries;
        if is_wanted {
            self.sessions.acknowledge();
        }
        if is_configured || is_wanted {
            self.promotion_memory.try_again();
        }
    }

    /// The grace time for a writer that restarts. The time is capped so that waiting statements can
    /// still outlast a failover if the writer stays away.
    fn grace(&self, timeout: Duration) -> Duration {
        let effective = self.holder.effective();
        let variables = effective.committed.variables.of(self.id.protocol);
        timeout.min(variables.millis("connect_timeout_server_max", Duration::MAX) / 2)
    }

    /// Commits `decision` unless the domain has changed since `seen`. After such a change the next
    /// round begins at once, and after any other failure it waits.
    async fn commit(
        &self,
        seen: &DomainView,
        decision: Decision,
        plan: impl FnOnce(&DomainView) -> Plan,
    ) -> Result<(), CommitError> {
        let attempt = async {
            let turn = self.holder.turn(self.id).await?;
            let view = turn.view();
            if view.state != seen.state || view.domain != seen.domain {
                return Err(CommitError::VersionConflict);
            }
            let change = DomainChange::Roles(decision, Box::new(plan(view)));
            turn.commit(change, &Author::Holder).await.map(drop)
        };
        let result = attempt.await;
        if let Err(error) = &result {
            tracing::debug!(domain = %self.id, %error, "the round's entry is dropped");
            if *error != CommitError::VersionConflict {
                tokio::time::sleep(BACK_OFF).await;
            }
        }
        result
    }
}
