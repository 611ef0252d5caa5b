//! The cutover's part of the executor's round.

use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_config::ServerAddress;
use quorumsql_replication::Server;
use quorumsql_topology::cutover::{Cutover, Failure, Operation, Work};
use quorumsql_topology::promotion;

use super::{Executor, PAUSES, outdated};
use crate::accounts;
use crate::turn::CommitError;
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
        let kept = self
            .drain
            .take()
            .filter(|it| it.role_version == role_version);
        view.state.cutover.as_ref().filter(|it| it.is_draining())?;
        let index = self.holder.effective().states.index;
        let drain = self.drain.insert(kept.unwrap_or(Drain {
            role_version,
            index,
        }));
        self.holder.reports.borrow().blocker(self.id, drain.index)
    }

    /// Returns when the drain has no [`Self::blocker`].
    pub(super) async fn drained(&self) {
        if let Some(Drain { index, .. }) = self.drain {
            let mut reports = self.holder.reports.subscribe();
            drop(
                reports
                    .wait_for(|it| it.blocker(self.id, index).is_none())
                    .await,
            );
        }
    }

    /// Runs the stages of `work`, and commits its entry if all have succeeded.
    pub(super) async fn cut_over(&mut self, view: &DomainView, work: Work, timeout: Duration) {
        let holder = self.holder;
        let held = self.held;
        let takes_over = (work.stages.iter().flatten())
            .any(|(_, it)| matches!(it, Operation::Physical(promotion::Operation::TakeOver(_))));
        let interrupted = async {
            if takes_over {
                outdated(holder, held, view, |it| it.state.promotion.step).await;
            } else {
                outdated(holder, held, view, |it| {
                    (it.state.clone(), it.domain.clone())
                })
                .await;
            }
        };
        let has_succeeded = tokio::select! {
            biased;
            () = interrupted => false,
            has_succeeded = self.run_stages(view, &work, timeout) => has_succeeded,
        };
        self.worked_at = Instant::now();
        if let Some(entry) = work.entry.filter(|_| has_succeeded) {
            let plan = |now: &DomainView| entry.plan(&now.state, &now.plan);
            let result = self.commit(view, entry.decision.clone(), plan).await;
            if result.is_err_and(|error| error != CommitError::VersionConflict) {
                tokio::time::sleep(PAUSES.1).await;
            }
        }
    }

    async fn run_stages(&mut self, view: &DomainView, work: &Work, timeout: Duration) -> bool {
        let Some(record) = &view.state.cutover else {
            return false;
        };
        let version = view.state.role_version;
        self.failed_version.take_if(|it| *it != version);
        for stage in &work.stages {
            let running =
                (stage.iter()).map(|(server, it)| self.operate(view, record, server, it, timeout));
            let results = join_all(running).await;
            for ((server, operation), result) in stage.iter().zip(&results) {
                (self.cutover_memory).on_done(server, operation, result, Instant::now());
            }
            if results.iter().any(Result::is_err) {
                self.failed_version = Some(version);
                return false;
            }
        }
        true
    }

    async fn operate(
        &self,
        view: &DomainView,
        record: &Cutover,
        server: &ServerAddress,
        operation: &Operation,
        timeout: Duration,
    ) -> Result<(), Failure> {
        let domain = self.id;
        let began = Instant::now();
        let result = if let Operation::Physical(physical) = operation {
            let result = self.sessions.run(server, physical, timeout).await;
            result.map_err(|error| Failure::new(operation.cause(), error.to_string()))
        } else {
            let users = || accounts::users(&self.holder.node, &view.domain).names;
            self.sides
                .run(record, server, operation, &users, timeout)
                .await
        };
        let ms = crate::entry::ms(began.elapsed());
        match &result {
            _ if self.failed_version.is_some() => {}
            Ok(()) => tracing::info!(%domain, %server, ms, "cutover: {operation}"),
            Err(error) => tracing::warn!(%domain, %server, %error, "cutover: {operation} failed"),
        }
        result
    }
}
