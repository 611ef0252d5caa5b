//! Executes a write on this node if this node leads, and otherwise forwards the write to the leader.
//!
//! "Not leader" and an expired lease are retried until the deadline. After a broken connection, a lost leader or an
//! unknown outcome, the node first asks the leader for the request's outcome. Only a request that the leader has not
//! applied is sent again, with the same id. The proposer and apply look each id up in `request_ids`, so nothing is
//! executed twice.

use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use quorumsql_basics::backoff::Backoff;
use quorumsql_proto::peer as pb;
use quorumsql_store::command::{
    Committed, Op, Outcome, ReadLevel, Rejection, Request, RequestId, Value,
};
use quorumsql_store::state_machine::known_result;

use super::{Core, left};
use crate::{
    membership,
    network::{MAX_STATEMENT_BYTES, client::never_sent, request},
    proposer::ProposerAnswer,
};

/// The pauses between attempts to reach a leader.
pub(crate) const BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(5),
    longest: Duration::from_millis(100),
};

/// How one attempt ended.
enum Attempt {
    Decided(Outcome),
    /// Nothing was executed; there may be a leader soon.
    NoLeader,
    /// Nothing was executed: the leader could not be reached.
    Unreachable {
        leader: u64,
        address: String,
    },
    /// The request may have been executed.
    Unknown,
    /// The leader was asked, and has not applied the request so far.
    NotApplied,
}

/// The knowledge about a request's earlier attempts.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct RequestHistory {
    /// An earlier attempt may have been executed, or may still be.
    pub(crate) maybe_done: bool,
}

impl RequestHistory {
    /// Returns `answer` if the answer is final. A transient refusal, such as a full queue, is not final after an
    /// uncertain attempt: that attempt may still wait in the same queue.
    pub(crate) fn decide(&mut self, answer: Outcome) -> Option<Outcome> {
        match answer {
            Outcome::Rejected(rejection) if self.maybe_done && rejection.is_transient() => None,
            Outcome::Unknown(_) => {
                self.maybe_done = true;
                None
            }
            decided => Some(decided),
        }
    }
}

fn no_answer(request: &Request, started: Instant) -> Outcome {
    Outcome::Unknown(Rejection::no_answer(
        started.elapsed().as_millis(),
        &request.id.client,
        request.id.seq,
    ))
}

impl Core {
    /// See [`crate::Consensus::submit`].
    pub(crate) async fn submit(&self, request: Request) -> Outcome {
        if let Err(rejection) = membership::satellites::check(self, &request) {
            return Outcome::Rejected(rejection);
        }
        if let Op::Sql { text, params, .. } = &request.op {
            let bytes = text.len() + params.iter().map(Value::size).sum::<usize>();
            if bytes > MAX_STATEMENT_BYTES {
                return Outcome::Rejected(Rejection::long_statement(bytes, MAX_STATEMENT_BYTES));
            }
        }
        let started = Instant::now();
        if membership::upgrade::check(self, &request).is_err() {
            // A new member replays the log from level 1, so only a current state tells the level.
            let _is_checked_below = self.barrier(ReadLevel::Linearizable, request.timeout).await;
        }
        if let Err(rejection) = membership::upgrade::check(self, &request) {
            return Outcome::Rejected(rejection);
        }
        let deadline = started + request.timeout;
        // `ask`: whether to ask for the request's outcome before sending the request again.
        let mut known = RequestHistory::default();
        let mut ask = false;
        let mut back_off = BACKOFF.first;
        loop {
            if let Some(reason) = self.read_only_reason(&self.metrics()) {
                return if known.maybe_done {
                    no_answer(&request, started)
                } else {
                    Outcome::Rejected(Rejection::read_only(reason))
                };
            }
            let attempt = match ask {
                true => self.inquire(&request.id, deadline).await,
                false => self.attempt(&request, deadline).await,
            };
            let mut refusal = None;
            match attempt {
                Attempt::Decided(outcome) => match known.decide(outcome) {
                    Some(Outcome::Committed(committed)) => {
                        return Outcome::Committed(self.until_live(committed, deadline).await);
                    }
                    Some(outcome) => return outcome,
                    None => ask = true,
                },
                Attempt::Unknown => (known.maybe_done, ask) = (true, true),
                // An attempt that is still in transit has the same request id, so the write cannot run twice.
                Attempt::NotApplied => {
                    ask = false;
                    continue;
                }
                Attempt::NoLeader => {}
                Attempt::Unreachable { leader, address } => {
                    refusal = Some(format!(
                        "configuration is read-only: leader node {leader} at {address} does not answer"
                    ));
                }
            }
            if left(deadline) <= back_off {
                let refused = || Outcome::Rejected(Rejection::read_only(self.refusal(refusal)));
                return if known.maybe_done {
                    no_answer(&request, started)
                } else {
                    refused()
                };
            }
            // A new leader ends the wait at once.
            let leader = self.metrics().current_leader;
            drop(tokio::time::timeout(back_off, self.leader_is_not(leader)).await);
            back_off = BACKOFF.after(back_off);
        }
    }

    pub(super) fn refusal(&self, known: Option<String>) -> String {
        known
            .or_else(|| self.read_only_reason(&self.metrics()))
            .unwrap_or_else(|| "configuration is read-only: no leader yet, try again".into())
    }

    async fn attempt(&self, request: &Request, deadline: Instant) -> Attempt {
        let metrics = self.metrics();
        match metrics.current_leader {
            None => Attempt::NoLeader,
            Some(leader) if leader == self.identity.node_id => {
                let request = Request {
                    timeout: left(deadline),
                    ..request.clone()
                };
                match self.execute(request).await {
                    ProposerAnswer::Outcome(outcome) => Attempt::Decided(outcome),
                    ProposerAnswer::NotLeader => Attempt::NoLeader,
                }
            }
            Some(leader) => {
                let Some(address) = metrics
                    .membership_config
                    .get_node(&leader)
                    .map(|node| node.raft_addr.clone())
                else {
                    return Attempt::NoLeader;
                };
                self.forward(request, leader, address, deadline).await
            }
        }
    }

    async fn forward(
        &self,
        request: &Request,
        leader: u64,
        address: String,
        deadline: Instant,
    ) -> Attempt {
        let Ok(mut client) = self.peers.internal(leader, &address) else {
            return Attempt::Unreachable { leader, address };
        };
        match self
            .while_leading(
                leader,
                deadline,
                client.forward_sql(request::request_to(request, left(deadline))),
            )
            .await
        {
            Some(Ok(response)) => match request::outcome_from(response.into_inner()) {
                Ok(Some(outcome)) => Attempt::Decided(outcome),
                Ok(None) => Attempt::NoLeader,
                Err(_) => Attempt::Unknown,
            },
            Some(Err(status)) if never_sent(&status) => Attempt::Unreachable { leader, address },
            Some(Err(_)) | None => Attempt::Unknown,
        }
    }

    /// Asks the leader for the outcome of a request.
    async fn inquire(&self, id: &RequestId, deadline: Instant) -> Attempt {
        let metrics = self.metrics();
        let Some(leader) = metrics.current_leader else {
            return Attempt::NoLeader;
        };
        let known = if leader == self.identity.node_id {
            tokio::time::timeout(left(deadline), self.outcome(id))
                .await
                .ok()
                .and_then(Result::ok)
        } else {
            let Some(node) = metrics.membership_config.get_node(&leader) else {
                return Attempt::NoLeader;
            };
            let Ok(mut client) = self.peers.internal(leader, &node.raft_addr) else {
                return Attempt::NoLeader;
            };
            let question = pb::OutcomeRequest {
                client_id: id.client.to_vec().into(),
                seq: id.seq,
            };
            let answer = self
                .while_leading(leader, deadline, client.outcome(question))
                .await;
            answer
                .and_then(Result::ok)
                .and_then(|answer| request::known_from(answer.into_inner()))
        };
        match known {
            Some(Some(outcome)) => Attempt::Decided(outcome),
            Some(None) => Attempt::NotApplied,
            None => Attempt::NoLeader,
        }
    }

    /// On the leader: looks up a request's outcome, at a read index that a quorum confirmed after the question. `None`
    /// = not applied.
    pub(crate) async fn outcome(&self, id: &RequestId) -> Result<Option<Outcome>, String> {
        let index = self.read_index().await?.index;
        self.applied_at_least(index)
            .await
            .ok_or("this node's state machine has stopped")?;
        let known = self
            .query(|connection| known_result(connection, index, id))
            .map_err(|e| e.to_string())?;
        Ok(known.map(|result| match result.into_committed() {
            Ok(committed) => Outcome::Committed(committed),
            Err(rejection) => Outcome::Rejected(rejection),
        }))
    }

    /// Waits for a call to `leader`; `None` = the deadline has passed, or the leader has changed. A frozen or isolated
    /// leader may never answer, but its successor can.
    pub(super) async fn while_leading<T>(
        &self,
        leader: u64,
        deadline: Instant,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            answer = tokio::time::timeout(left(deadline), call) => answer.ok(),
            () = self.leader_is_not(Some(leader)) => None,
        }
    }

    /// Waits until the leader that this node knows differs from `leader`.
    pub(super) async fn leader_is_not(&self, leader: Option<u64>) {
        let mut metrics = self.raft.metrics();
        while metrics.borrow_watched().current_leader == leader {
            if metrics.changed().await.is_err() {
                // openraft has ended, so the leader will not change; the caller's deadline ends the wait.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Executes a request on the leader.
    async fn execute(&self, request: Request) -> ProposerAnswer {
        match request.op {
            Op::ChangeNode { .. } => membership::roles::change(self, request).await,
            Op::RemoveNode { node_id, force } => {
                membership::remove(self, request, node_id, force).await
            }
            Op::FinalizeUpgrade { level } => {
                membership::upgrade::finalize(self, request, level).await
            }
            _ => self.proposer.execute(request).await,
        }
    }

    /// Executes a request that another node has forwarded. A request is never forwarded twice.
    pub(crate) async fn execute_forwarded(&self, request: Request) -> pb::ForwardResponse {
        if let Err(rejection) = membership::upgrade::check(self, &request) {
            return request::outcome_to(Outcome::Rejected(rejection));
        }
        match self.execute(request).await {
            ProposerAnswer::Outcome(outcome) => request::outcome_to(outcome),
            ProposerAnswer::NotLeader => {
                let result =
                    pb::forward_response::Result::NotLeader(self.not_leader(String::new()));
                pb::ForwardResponse {
                    result: Some(result),
                }
            }
        }
    }

    pub(crate) fn not_leader(&self, reason: String) -> pb::NotLeader {
        pb::NotLeader {
            leader_id: self.metrics().current_leader.unwrap_or(0),
            reason,
        }
    }

    /// Waits until a committed write is applied and in force on this node, so that the client reads its own write.
    async fn until_live(&self, committed: Committed, deadline: Instant) -> Committed {
        let index = committed.index;
        let mut stopped = self.stopped.subscribe();
        let live = async {
            let target = self.applied_at_least(index).await?.min(index);
            let mut live = self.live.subscribe();
            live.wait_for(|live| live.is_none_or(|live| live >= target))
                .await
                .ok()
                .map(drop)
        };
        let live = tokio::select! {
            live = tokio::time::timeout(left(deadline), live) => matches!(live, Ok(Some(()))),
            // A node whose consensus has stopped, perhaps by this very removal, applies nothing more.
            _ = stopped.wait_for(Option::is_some) => false,
        };
        let mut warnings = committed.warnings;
        if !live {
            warnings.push(format!("committed at index {index}, not yet live here"));
        }
        Committed {
            live,
            warnings,
            ..committed
        }
    }

    /// Waits until `index` is applied, and returns the `runtime_index` at that time.
    pub(super) async fn applied_at_least(&self, index: u64) -> Option<u64> {
        let mut applied = self.state.watch();
        let applied = applied
            .wait_for(|applied| applied.index >= index)
            .await
            .ok()?;
        Some(applied.runtime_index)
    }
}
