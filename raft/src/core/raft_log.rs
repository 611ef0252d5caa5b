//! Appends the proposer's entries to openraft's log.

use bytes::Bytes;
use openraft::{
    async_runtime::WatchReceiver,
    errors::{ClientWriteError, ForwardReason, ForwardToLeader},
    impls::ProgressResponder,
};
use quorumsql_store::state_machine::ApplyResult;
use tracing::Instrument;

use crate::{
    machine::Raft,
    proposer::{Log, ProposeError},
    type_config::{Payload, TypeConfig},
};

/// The implementation of [`Log`] on openraft.
pub(crate) struct RaftLog {
    pub(crate) raft: Raft,
}

impl Log for RaftLog {
    async fn propose(
        &self,
        term: u64,
        entries: Vec<Bytes>,
    ) -> Vec<Result<ApplyResult, ProposeError>> {
        let span = tracing::info_span!(
            "raft.propose",
            raft.term = term,
            raft.entries = entries.len()
        );
        self.append_all(term, entries).instrument(span).await
    }

    fn is_sole_member(&self) -> bool {
        let metrics = self.raft.server_metrics();
        metrics.borrow_watched().membership_config.nodes().count() == 1
    }
}

impl RaftLog {
    async fn append_all(
        &self,
        term: u64,
        entries: Vec<Bytes>,
    ) -> Vec<Result<ApplyResult, ProposeError>> {
        let mut answers = Vec::with_capacity(entries.len());
        for entry in entries {
            let (responder, answer) = ProgressResponder::complete_only();
            let sent = self
                .raft
                .write(Payload(entry))
                .with_leader(term)
                .responder(responder)
                .await;
            answers.push(sent.map(|()| answer));
        }
        let mut results = Vec::with_capacity(answers.len());
        for answer in answers {
            results.push(match answer {
                Err(fatal) => Err(ProposeError::Fatal(fatal.to_string())),
                Ok(answer) => match answer.await {
                    Err(_) => Err(ProposeError::Fatal("consensus ended".into())),
                    Ok(Err(e)) => Err(propose_error(e)),
                    Ok(Ok(response)) => response
                        .data
                        .0
                        .ok_or_else(|| ProposeError::Fatal("apply gave no result".into())),
                },
            });
        }
        results
    }
}

fn propose_error(e: ClientWriteError<TypeConfig>) -> ProposeError {
    match e {
        ClientWriteError::ForwardToLeader(ForwardToLeader {
            reason: ForwardReason::LeaseExpired,
            ..
        }) => ProposeError::LeaseExpired,
        ClientWriteError::ForwardToLeader(forward) => ProposeError::NotLeader {
            leader: forward.leader_id,
        },
        ClientWriteError::LogEntryDiscarded(_) => ProposeError::Discarded,
        // openraft gives these errors before appending anything.
        ClientWriteError::PreconditionFailed(_) | ClientWriteError::ChangeMembershipError(_) => {
            ProposeError::NotLeader { leader: None }
        }
    }
}
