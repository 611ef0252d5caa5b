//! The exclusive right to decide about one domain, and the only path by which decisions are
//! committed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorumsql_proto::log as pb;
use quorumsql_store::failover::{DecisionResult, ProposalError, Receipt};
use quorumsql_topology::decide::{Decision, RoleRequest};
use quorumsql_topology::{DomainId, Phase};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use super::command::HostReport;
use super::entry::{Author, DomainChange, decision_id, entry, ms};
use super::guidance;
use super::holder::{HeldDomain, Holder, ProposalProgress};
use super::local::PATIENCE;
use super::management::Status;
use super::view::DomainView;

/// The exclusive right to decide about one domain, held until the value is dropped.
pub(crate) struct DecisionTurn<'a> {
    holder: &'a Holder,
    held: Arc<HeldDomain>,
    progress: OwnedMutexGuard<ProposalProgress>,
    view: DomainView,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CommittedDecision {
    pub(crate) id: String,
    pub(crate) index: u64,
    /// The domain's role version after the decision.
    pub(crate) role_version: u64,
}

/// Why a commit failed. Only after `Unknown` may the decision still be committed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub(crate) enum CommitError {
    #[error("this node does not hold the failover lock, or has lost contact with the quorum")]
    NotHolder,
    #[error("the domain does not exist")]
    NoDomain,
    #[error("fenced: the lock changed hands before the decision was committed")]
    Fenced,
    #[error("version_conflict: the roles changed before the decision was committed")]
    VersionConflict,
    #[error("frozen: an operator has frozen the domain; FAILOVER UNFREEZE ends that")]
    Frozen,
    #[error(
        "blocked: the primary changed more often than failover-openings_max allows; FAILOVER ACK allows it again, as does the end of failover-openings_window_ms"
    )]
    Blocked,
    #[error("{0}")]
    Refused(String),
    #[error(
        "no quorum answered in time; the decision may still be committed, see SHOW FAILOVER HISTORY"
    )]
    Unknown,
}

impl Holder {
    /// Waits until nobody else decides about the domain.
    pub(crate) async fn turn(&self, id: DomainId) -> Result<DecisionTurn<'_>, CommitError> {
        // The lock of a domain that was just loaded is about to be taken.
        let mut domains = self.domains.subscribe();
        drop(
            tokio::time::timeout(
                PATIENCE,
                domains.wait_for(|domains| domains.contains_key(&id)),
            )
            .await,
        );
        let held = domains
            .borrow()
            .get(&id)
            .cloned()
            .ok_or(CommitError::NotHolder)?;
        let mut progress = held.turn.clone().lock_owned().await;
        let view = self.current(id, &held, &mut progress).await?;
        Ok(DecisionTurn {
            holder: self,
            held,
            progress,
            view,
        })
    }

    /// The view on which the next decision may be based. The view includes the outcome of the last
    /// proposal.
    async fn current(
        &self,
        id: DomainId,
        held: &HeldDomain,
        progress: &mut ProposalProgress,
    ) -> Result<DomainView, CommitError> {
        if progress.unsure && self.node.catch_up().await {
            progress.unsure = false;
        }
        if progress.unsure || self.node.consensus.confirmed_leader(self.term).is_none() {
            return Err(CommitError::NotHolder);
        }
        let view = self.view(id).ok_or(CommitError::NoDomain)?;
        if view.record.lock.is_none_or(|lock| lock.token != held.token) {
            return Err(CommitError::NotHolder);
        }
        // A writer with a full or hung disk answers every probe, so only its stall dates the fault.
        let has_stall = !self.reports.borrow().stalls(&view.domain).is_empty();
        if has_stall {
            self.reports
                .send_modify(|reports| reports.incidents.note(id, view.survey.at));
        }
        let hold = guidance::hold(&view.alerts);
        held.evaluation.send_modify(|evaluation| {
            evaluation.memory.clone_from(&view.memory);
            evaluation.hold = hold;
        });
        if hold.is_some() || !view.memory.admissions.is_empty() {
            self.guiding.lock().insert(id);
        } else {
            self.guiding.lock().remove(&id);
        }
        Ok(view)
    }
}

impl DecisionTurn<'_> {
    /// The domain as it was when the turn began. A commit does not change the view.
    pub(crate) fn view(&self) -> &DomainView {
        &self.view
    }

    /// Keeps the progress that the host of `server` reports, if that server has an order.
    pub(crate) fn note_progress(&self, server: &str, report: &HostReport) {
        let orders = &self.view.state.rebuilds;
        self.held.evaluation.send_modify(|evaluation| {
            let reports = &mut evaluation.host_reports;
            reports.retain(|server, _| orders.contains_key(server));
            if let Some(server) = orders.keys().find(|ordered| ordered.to_string() == server) {
                reports.insert(server.clone(), (report.clone(), Instant::now()));
            }
        });
    }

    /// Makes the executor try its ineffective operations again.
    pub(crate) fn retry(&self) {
        self.held
            .evaluation
            .send_modify(|evaluation| evaluation.retries += 1);
    }

    /// The decision with which this request of an operator was already carried out.
    pub(crate) fn earlier(&self, author: &Author) -> Option<CommittedDecision> {
        let Author::Operator { request, .. } = author else {
            return None;
        };
        let id = decision_id(self.view.domain.id, request);
        decided(&id, self.holder.node.consensus.receipt(&id)?).ok()
    }

    /// Carries out an operator's request for other roles: in one entry, or by closing the writer,
    /// waiting for all nodes, and opening the new writer. The request is checked again before each
    /// step. For a promotion, only the first entry is committed here.
    pub(crate) async fn carry_out(
        mut self,
        request: &RoleRequest,
        author: &Author,
    ) -> Result<CommittedDecision, CommitError> {
        let opens = matches!(
            request,
            RoleRequest::Promote { .. } | RoleRequest::Switchover { .. }
        );
        loop {
            let plan = self
                .view
                .request(request)
                .map_err(|refusal| CommitError::Refused(refusal.to_string()))?;
            let decision = plan
                .decision
                .clone()
                .ok_or_else(|| CommitError::Refused(plan.summary.clone()))?;
            if self.must_wait(&decision) {
                self.holder.leases_ended(&self.view).await;
            } else if decision.phase == Phase::Moving
                && self.view.state.phase != Phase::Moving
                && opens
                && (decision.promotion.as_ref()).is_none_or(|state| state.step.is_none())
            {
                self.propose(DomainChange::Roles(decision, Box::new(plan)), author, None)
                    .await?;
            } else {
                return self
                    .commit(DomainChange::Roles(decision, Box::new(plan)), author)
                    .await;
            }
            self.view = self
                .holder
                .current(self.view.domain.id, &self.held, &mut self.progress)
                .await?;
        }
    }

    /// Whether `decision` opens a writer while some node may still write to the previous writer.
    pub(super) fn must_wait(&mut self, decision: &Decision) -> bool {
        let waits = decision.after_fence && self.holder.outstanding_lease(&self.view).is_some();
        if waits {
            self.progress.waiting_since.get_or_insert_with(Instant::now);
        }
        waits
    }

    /// Commits one entry, and returns when the entry is in force on the leader.
    pub(crate) async fn commit(
        mut self,
        change: DomainChange,
        author: &Author,
    ) -> Result<CommittedDecision, CommitError> {
        let request = match author {
            Author::Holder => None,
            Author::Operator { request, .. } => Some(request.as_str()),
        };
        self.propose(change, author, request).await
    }

    /// Proposes one entry. `request` is given only for the entry that completes an operator's
    /// request.
    async fn propose(
        &mut self,
        change: DomainChange,
        author: &Author,
        request: Option<&str>,
    ) -> Result<CommittedDecision, CommitError> {
        // The state machine compares the entry's token, which comes from the view, with the lock.
        debug_assert_eq!(
            self.view.record.lock.map(|lock| lock.token),
            Some(self.held.token)
        );
        let node = &self.holder.node;
        let domain = self.view.domain.id;
        let number = node.proposals.fetch_add(1, Ordering::Relaxed);
        let id = decision_id(
            domain,
            request.unwrap_or(&format!("token {} proposal {number}", self.held.token)),
        );
        let actor = match author {
            Author::Holder => format!("auto:{}", node.consensus.identity().name),
            Author::Operator { name, .. } => format!("operator:{name}"),
        };
        let (summary, [detect_ms, fence_wait_ms]) = match &change {
            DomainChange::Roles(decision, plan) => {
                (Some(plan.summary.clone()), self.delays(decision).map(ms))
            }
            _ => (None, [0, 0]),
        };
        let management = match change {
            DomainChange::Management(management) => Some(management),
            _ => None,
        };
        let decide_ms = ms(self.view.survey.at.elapsed());
        let entry = pb::Decision {
            id: id.clone(),
            detect_ms,
            decide_ms,
            fence_wait_ms,
            ..entry(
                &self.view,
                change,
                author,
                &node.consensus.identity().cluster_id,
            )
        };
        let action = entry.action.clone();
        let reason = entry.reason.clone();
        let started = Instant::now();
        let place = self.holder.proposal_places.acquire().await;
        self.progress.unsure = true;
        let outcome = node
            .consensus
            .decide(actor.clone(), entry)
            .await
            .map_err(CommitError::from)
            .and_then(|receipt| decided(&id, receipt));
        drop(place);
        let took = started.elapsed();
        self.held.wake.notify_one();
        let done =
            outcome.inspect_err(|error| tracing::warn!(%domain, action, reason, actor, %error, "failover decision not committed"))?;
        let CommittedDecision {
            index,
            role_version,
            ..
        } = done;
        tracing::info!(%domain, action, reason, summary, actor, role_version, index, decision_id = id, commit_ms = ms(took), "failover decision");
        {
            let mut commits = node.commits.lock();
            *commits = (commits.0 + 1, commits.1 + took);
        }
        self.progress.unsure = !node.in_force(index).await;
        if let Some(management) = management {
            let status = Status::committed(domain, management);
            self.held.management.send_replace(Some(status));
        }
        Ok(done)
    }

    /// The detection time, from the incident's first report until `decision` was wanted, and the
    /// time that the decision then waited for the fence.
    fn delays(&mut self, decision: &Decision) -> [Duration; 2] {
        let now = self.view.survey.at;
        let wanted = self
            .progress
            .waiting_since
            .take()
            .filter(|_| decision.after_fence)
            .unwrap_or(now);
        let id = self.view.domain.id;
        let reports = &self.holder.reports;
        let began = reports
            .borrow()
            .incidents
            .start(id, wanted)
            .unwrap_or(wanted);
        if decision.phase == Phase::Open {
            reports.send_modify(|reports| reports.incidents.end(id));
        }
        [wanted.duration_since(began), now.duration_since(wanted)]
    }
}

fn decided(
    id: &str,
    Receipt {
        result,
        index,
        role_version,
    }: Receipt,
) -> Result<CommittedDecision, CommitError> {
    match result {
        DecisionResult::Committed => Ok(CommittedDecision {
            id: id.to_owned(),
            index,
            role_version,
        }),
        DecisionResult::Fenced => Err(CommitError::Fenced),
        DecisionResult::VersionConflict => Err(CommitError::VersionConflict),
        DecisionResult::Frozen => Err(CommitError::Frozen),
        DecisionResult::Blocked => Err(CommitError::Blocked),
    }
}

impl From<ProposalError> for CommitError {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::NotLeader => Self::NotHolder,
            ProposalError::Refused(reason) => Self::Refused(reason),
            ProposalError::Unknown => Self::Unknown,
        }
    }
}
