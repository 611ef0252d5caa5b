//! Carries out the work of `quorumsql_topology::cutover`.

use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_replication::Server;
use quorumsql_topology::cutover::{Failure, Operation, Work};
use quorumsql_topology::promotion;

use super::Executor;
use super::stages::{Basis, Stopped, Watchdog, run_stages};
use crate::accounts;
use crate::entry::ms;
use crate::view::DomainView;

/// The state that nodes must have in force for their reports to prove a drain.
#[derive(Clone, Copy)]
pub(super) struct Drain {
    role_version: u64,
    index: u64,
}

impl<S: Server> Executor<'_, S> {
    /// The session or the node that a cutover's drain waits for.
    pub(super) fn blocker(&mut self, view: &DomainView) -> Option<String> {
        let role_version = view.state.role_version;
        let kept = (self.drain.take()).filter(|drain| drain.role_version == role_version);
        (view.state.cutover.as_ref()).filter(|record| record.is_draining())?;
        let index = self.holder.effective().states.index;
        let drain = self.drain.insert(kept.unwrap_or(Drain {
            role_version,
            index,
        }));
        self.holder.reports.borrow().blocker(self.id, drain.index)
    }

    /// Returns when `drain` has no [`Self::blocker`].
    pub(super) async fn drained(&self, drain: Drain) {
        let mut reports = self.holder.reports.subscribe();
        let drained = reports.wait_for(|reports| reports.blocker(self.id, drain.index).is_none());
        drop(drained.await);
    }

    /// Runs the stages of `work`, and commits its entry if all have succeeded.
    pub(super) async fn cut_over(&mut self, watchdog: Watchdog<'_>, work: Work, timeout: Duration) {
        let view = watchdog.seen;
        let Work { stages, entry } = work;
        let summary = entry.as_ref().map(|entry| entry.summary.as_str());
        tracing::debug!(domain = %self.id, stages = stages.len(), summary, "the rules of the cutover have work");
        let takes_over = (stages.iter().flatten()).any(|(_, operation)| {
            matches!(
                operation,
                Operation::Physical(promotion::Operation::TakeOver(_))
            )
        });
        let basis = if takes_over { Basis::Step } else { Basis::All };
        let version = view.state.role_version;
        self.failed_version.take_if(|failed| *failed != version);
        let running = self.operate_sides(view, &stages, timeout);
        let result = watchdog.run(basis, running).await.flatten();
        self.worked_at = Instant::now();
        match (result, entry) {
            (Ok(()), Some(entry)) => {
                let plan = |now: &DomainView| entry.plan(&now.state, &now.plan);
                let _ = self.commit(view, entry.decision.clone(), plan).await;
            }
            (Err(Stopped::Failed), _) => self.failed_version = Some(version),
            (Ok(()), None) | (Err(Stopped::Outdated), _) => {}
        }
    }

    /// Runs `stages`, and tells the rules each result.
    async fn operate_sides(
        &mut self,
        view: &DomainView,
        stages: &[Vec<(ServerAddress, Operation)>],
        timeout: Duration,
    ) -> Result<(), Stopped> {
        let record = (view.state.cutover.as_ref()).expect("only a cutover's record gives work");
        let domain = self.id;
        let is_repetition = self.failed_version.is_some();
        let users = || accounts::users(&self.holder.node, &view.domain).names;
        let run = async |server: &ServerAddress, operation: &Operation| {
            let began = Instant::now();
            let result = if let Operation::Physical(physical) = operation {
                let result = self.sessions.run(server, physical, timeout).await;
                result.map_err(|error| Failure::new(operation.cause(), error.to_string()))
            } else {
                self.sides
                    .run(record, server, operation, &users, timeout)
                    .await
            };
            let ms = ms(began.elapsed());
            match &result {
                _ if is_repetition => {}
                Ok(()) => tracing::info!(%domain, %server, ms, "cutover: {operation}"),
                Err(error) => {
                    tracing::warn!(%domain, %server, %error, "cutover: {operation} failed")
                }
            }
            result
        };
        let memory = &mut self.cutover_memory;
        run_stages(stages, run, |server, operation, result| {
            memory.on_done(server, operation, result, Instant::now());
        })
        .await
    }
}
