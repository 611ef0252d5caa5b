//! The leader's task for one domain, which decides after every change and once in every observation
//! interval.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use quorumsql_topology::DomainId;
use quorumsql_topology::decide::{Action, Alert};

use super::entry::{Author, DomainChange};
use super::holder::{HeldDomain, Holder};
use super::timers::Timers;
use super::turn::CommitError;
use super::view::DomainView;

/// The shortest time between two entries that change neither a writer nor a quarantine.
const PLACEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed step.
const BACK_OFF: Duration = Duration::from_millis(200);

/// The task's state between steps.
#[derive(Default)]
struct Steps {
    timers: Timers,
    placed_at: Option<Instant>,
    /// The alerts that are logged as raised.
    alerts: Vec<Alert>,
}

/// The event that the next step waits for.
enum Next {
    /// A report, a commit or the end of the observation interval.
    Change,
    /// Also the end of the leases for the writer that this view has closed.
    Fence(Box<DomainView>),
}

/// Runs until the leader's lock of the domain is no longer `held`.
pub(super) async fn run(holder: Arc<Holder>, id: DomainId, held: Arc<HeldDomain>, timers: Timers) {
    let mut steps = Steps {
        timers,
        ..Steps::default()
    };
    while holder
        .held(id)
        .is_some_and(|current| Arc::ptr_eq(&current, &held))
    {
        // The panic hook logs a panic, which must not end the decisions about this domain.
        match AssertUnwindSafe(steps.step(&holder, id))
            .catch_unwind()
            .await
        {
            Ok(Ok(Next::Change)) => held.wake.notified().await,
            Ok(Ok(Next::Fence(view))) => tokio::select! {
                () = held.wake.notified() => {}
                () = holder.leases_ended(&view) => {}
            },
            Ok(Err(error)) => {
                tracing::debug!(domain = %id, %error, "no automatic decision");
                tokio::time::sleep(BACK_OFF).await;
            }
            Err(_) => tokio::time::sleep(BACK_OFF).await,
        }
    }
}

impl Steps {
    /// Commits at most one entry; a commit wakes the task again.
    async fn step(&mut self, holder: &Holder, id: DomainId) -> Result<Next, CommitError> {
        let mut turn = holder.turn(id).await?;
        let view = turn.view();
        let now = view.survey.at;
        self.log_alerts(view);
        holder.burst(
            view.plan
                .probe
                .iter()
                .map(|address| (id.protocol, address.clone())),
        );
        if let Some(end) =
            self.timers
                .expired(&view.record, holder.node.variables().openings_window, now)
        {
            let ends_window = matches!(end, DomainChange::EndWindow);
            turn.commit(end, &Author::Holder).await?;
            // A failover that has waited may begin the next window before the next step.
            if ends_window {
                self.timers.forget_window();
            }
            return Ok(Next::Change);
        }
        if let Some(change) = crate::rebuild::next(view) {
            return turn
                .commit(change, &Author::Holder)
                .await
                .map(|_| Next::Change);
        }
        let Some(decision) = view.plan.decision.clone() else {
            let Some(position) = view.plan.last_position.clone() else {
                return Ok(Next::Change);
            };
            return turn
                .commit(DomainChange::LastPosition(position), &Author::Holder)
                .await
                .map(|_| Next::Change);
        };
        if turn.must_wait(&decision) {
            tracing::debug!(domain = %id, "the opening waits: a node may still have a lease for the old writer");
            return Ok(Next::Fence(Box::new(turn.view().clone())));
        }
        // Lifting a latch is never delayed, because a former writer that has rejoined may be
        // promoted at any moment.
        let roles = &turn.view().state.roles;
        let lifts_latch = |server| roles.get(server).is_some_and(|before| before.latched);
        if decision.action == Action::Place && !decision.changes.keys().any(lifts_latch) {
            if self
                .placed_at
                .is_some_and(|placed| now < placed + PLACEMENT_INTERVAL)
            {
                tracing::debug!(domain = %id, "the placement waits: the last one was too recent");
                return Ok(Next::Change);
            }
            self.placed_at = Some(now);
        }
        let change = DomainChange::Roles(decision, Box::new(turn.view().plan.clone()));
        turn.commit(change, &Author::Holder)
            .await
            .map(|_| Next::Change)
    }

    /// Logs one line when an alert begins, and one when it ends.
    fn log_alerts(&mut self, view: &DomainView) {
        let lacks = |alerts: &[Alert], one: &Alert| {
            !alerts
                .iter()
                .any(|alert| alert.kind == one.kind && alert.server == one.server)
        };
        let domain = view.domain.id;
        for Alert { kind, server, text } in view
            .alerts
            .iter()
            .filter(|alert| lacks(&self.alerts, alert))
        {
            tracing::warn!(%domain, alert = %kind, server = server.as_ref().map(ToString::to_string), "failover alert: {text}");
        }
        for Alert { kind, server, .. } in self
            .alerts
            .iter()
            .filter(|alert| lacks(&view.alerts, alert))
        {
            tracing::info!(%domain, alert = %kind, server = server.as_ref().map(ToString::to_string), "failover alert ended");
        }
        self.alerts.clone_from(&view.alerts);
    }
}
