//! Transfers batch files between members.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorumsql_proto::ai::Question;
use quorumsql_proto::feed::Batch;
use quorumsql_proto::peer::{BatchAnswer, BatchCall};
use quorumsql_raft::BatchHandler;
use quorumsql_raft::{Consensus, MemberStatus};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::files::{Files, PIECE_BYTES, has_hash};
use super::log::Log;
use crate::Link;

/// The time limit for one piece. The last piece of a file includes the flush.
const PIECE_TIME: Duration = Duration::from_secs(10);

/// Answers the calls of other members.
pub(super) fn handler(files: Arc<Files>, link: Weak<Link>) -> BatchHandler {
    let runtime = tokio::runtime::Handle::current();
    Box::new(move |sender, call| {
        let files = files.clone();
        let link = link.upgrade();
        let runtime = runtime.clone();
        Box::pin(async move {
            if let Some(topic) = call.topic {
                let link = link.ok_or_else(|| Status::unavailable("it is ending"))?;
                let body = call.data.unwrap_or_default().into();
                // Run the question off the consensus thread. Dropping the set cancels the question.
                let mut task = JoinSet::new();
                task.spawn_on(
                    async move { link.ask_own(Question { topic, body }).await },
                    &runtime,
                );
                let answer = task.join_next().await.and_then(Result::ok);
                let data = answer.ok_or_else(|| Status::unavailable("it is ending"))??;
                return Ok(BatchAnswer { data: data.into() });
            }
            let answer = files.run(move |files| match &call.data {
                Some(data) => files
                    .store_piece(sender, &call, data)
                    .map(|()| Some(Vec::new())),
                None => files.piece(&call.sha256, call.offset),
            });
            let data = answer
                .await?
                .ok_or_else(|| Status::not_found("no such file"))?;
            Ok(BatchAnswer { data: data.into() })
        })
    })
}

/// Sends a file of this node to the other voters, until a majority has stored it.
pub(super) async fn ship(
    consensus: &Consensus,
    sha256: &[u8],
    content: &[u8],
) -> Result<(), Status> {
    let status = consensus.status();
    let voters: Vec<_> = status
        .members
        .iter()
        .filter(|member| member.voter)
        .collect();
    let mut sending: FuturesUnordered<_> = voters
        .iter()
        .filter(|voter| voter.node_id != status.node_id)
        .map(|voter| send(consensus, voter, sha256, content))
        .collect();
    let mut copies = voters.len() - sending.len();
    let mut failures = Vec::new();
    while copies <= voters.len() / 2 {
        match sending.next().await {
            Some(Ok(())) => copies += 1,
            Some(Err(failure)) => failures.push(failure),
            None => {
                return Err(Status::unavailable(format!(
                    "no quorum: {copies} of {} voters have stored the batch ({})",
                    voters.len(),
                    failures.join("; ")
                )));
            }
        }
    }
    Ok(())
}

async fn send(
    consensus: &Consensus,
    member: &MemberStatus,
    sha256: &[u8],
    content: &[u8],
) -> Result<(), String> {
    // An empty file has one piece.
    for offset in (0..content.len().max(1)).step_by(PIECE_BYTES) {
        let piece = &content[offset..content.len().min(offset + PIECE_BYTES)];
        let call = BatchCall {
            sha256: sha256.to_vec().into(),
            size: content.len() as u64,
            offset: offset as u64,
            data: Some(piece.to_vec().into()),
            topic: None,
        };
        consensus
            .call_batch(member, call, PIECE_TIME)
            .await
            .map_err(|status| format!("{}: {}", member.name, status.message()))?;
    }
    Ok(())
}

/// Fetches a file from any member; `None` if every member has confirmed that it lacks the file.
pub(super) async fn fetch(
    consensus: &Consensus,
    log: &Log,
    batch: &Batch,
) -> Result<Option<Vec<u8>>, Status> {
    let asked = others(consensus);
    let mut failures = Vec::new();
    for member in &asked {
        match receive(consensus, member, batch).await {
            Ok(content) => return Ok(Some(content)),
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => failures.push(format!("{}: {}", member.name, status.message())),
        }
    }
    if failures.is_empty() {
        // A node that is catching up may not know all members yet.
        log.confirm().await?;
        let was_asked = |member: &MemberStatus| asked.iter().any(|it| it.node_id == member.node_id);
        if others(consensus).iter().all(was_asked) {
            return Ok(None);
        }
        failures.push("the members have changed".into());
    }
    Err(Status::unavailable(format!(
        "this node lacks batch {} of {}, and cannot fetch it ({})",
        batch.number,
        batch.feed,
        failures.join("; ")
    )))
}

/// The other members, most recently heard first.
fn others(consensus: &Consensus) -> Vec<MemberStatus> {
    let status = consensus.status();
    let mut members = status.expected_members();
    members.retain(|member| member.node_id != status.node_id);
    members.sort_by_key(|member| (member.role == "unreachable", member.contact_ms));
    members
}

async fn receive(
    consensus: &Consensus,
    member: &MemberStatus,
    batch: &Batch,
) -> Result<Vec<u8>, Status> {
    let mut content = Vec::new();
    for offset in (0..batch.size.max(1)).step_by(PIECE_BYTES) {
        let call = BatchCall {
            sha256: batch.sha256.clone().into(),
            size: batch.size,
            offset,
            data: None,
            topic: None,
        };
        content.extend_from_slice(&consensus.call_batch(member, call, PIECE_TIME).await?.data);
    }
    let sha256 = batch.sha256.clone();
    let check = move || has_hash(&content, &sha256).then_some(content);
    let checked = quorumsql_tasks::spawn_blocking(check).await;
    checked
        .map_err(|error| Status::internal(error.to_string()))?
        .ok_or_else(|| Status::not_found("its file is damaged"))
}
