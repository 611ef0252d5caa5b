//! Who answers a request: this node once its stores have the heads that it knows, or else a peer.

use std::pin::pin;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, timeout};
use tonic::Status;

use quorumsql_proto::ai::Topic;

use super::execute::execute;
use super::request::Request;
use crate::mcp::{ErrorCode, ToolError};
use crate::rag::peers;
use crate::rag::replica::Listing;
use crate::worker::Worker;

/// How long a store may take to catch up before a peer is asked, if the call has four times that.
const PATIENCE: Duration = Duration::from_millis(250);

#[derive(Serialize, Deserialize)]
struct Question {
    request: Request,
    time: Duration,
}

type Answer = Result<Value, (ErrorCode, String)>;

pub(super) async fn answer(
    worker: &Worker,
    mut request: Request,
    deadline: Instant,
) -> Result<Value, ToolError> {
    let listing = worker.rag.replica.listing().await?;
    let hidden = remove_hidden(&mut request, &listing);
    for source in &mut request.sources {
        source.head = listing.head(source.id).map_or(0, |head| head.index);
    }
    let mut result = answer_anywhere(worker, request, deadline).await?;
    if !hidden.is_empty() {
        result["hidden_sources"] = hidden.into();
    }
    Ok(result)
}

/// Removes the sources whose account is denied access, and returns their names.
fn remove_hidden(request: &mut Request, listing: &Listing) -> Vec<String> {
    let hidden = request
        .sources
        .extract_if(.., |source| listing.is_hidden(source.id));
    hidden.map(|source| source.name).collect()
}

async fn answer_anywhere(
    worker: &Worker,
    request: Request,
    deadline: Instant,
) -> Result<Value, ToolError> {
    let mut ready = pin!(wait_for_heads(worker, &request));
    let outcome = match timeout(patience(deadline), &mut ready).await {
        Ok(outcome) => outcome,
        Err(_) => tokio::select! {
            outcome = ready => outcome,
            Some(answer) = ask_peer(worker, &request, deadline) => return answer,
        },
    };
    let own = match outcome {
        Ok(()) => execute(worker, &request, deadline).await,
        Err(error) => Err(error),
    };
    match own {
        Err(error) if error.code == ErrorCode::Busy => {
            ask_peer(worker, &request, deadline).await.ok_or(error)?
        }
        own => own,
    }
}

fn patience(deadline: Instant) -> Duration {
    PATIENCE.min((deadline - Instant::now()) / 4)
}

async fn wait_for_heads(worker: &Worker, request: &Request) -> Result<(), ToolError> {
    let replica = &worker.rag.replica;
    for source in &request.sources {
        match source.head {
            0 => replica.wait_for(source.id, None).await?,
            index => replica.wait_for_index(source.id, index).await?,
        }
    }
    Ok(())
}

/// `None` if no peer can answer.
async fn ask_peer(
    worker: &Worker,
    request: &Request,
    deadline: Instant,
) -> Option<Result<Value, ToolError>> {
    let (request, time) = (request.clone(), deadline - Instant::now());
    let question = serde_json::to_vec(&Question { request, time }).ok()?;
    let answer = peers::ask_any(&worker.channel, Topic::Search, question, time).await;
    let answer: Answer = serde_json::from_slice(&answer.ok()?).ok()?;
    Some(answer.map_err(|(code, message)| ToolError::new(code, message)))
}

/// Answers the request of a member that is behind. It is never passed on.
pub(in crate::rag) async fn answer_peer(worker: &Worker, body: &[u8]) -> Result<Vec<u8>, Status> {
    let unavailable = |error: serde_json::Error| Status::unavailable(error.to_string());
    let Question { mut request, time } = serde_json::from_slice(body).map_err(unavailable)?;
    let deadline = Instant::now() + time;
    let listing = worker.rag.replica.listing().await;
    let listing = listing.map_err(|error| Status::unavailable(error.to_string()))?;
    remove_hidden(&mut request, &listing);
    let ready = timeout(patience(deadline), wait_for_heads(worker, &request)).await;
    if !matches!(ready, Ok(Ok(()))) {
        return Err(Status::unavailable("its index is behind, too"));
    }
    let answer: Answer = match timeout(time, execute(worker, &request, deadline)).await {
        Err(_) => return Err(Status::deadline_exceeded("the search took too long")),
        Ok(Err(error)) if error.code == ErrorCode::Busy => {
            return Err(Status::unavailable(error.message));
        }
        Ok(answer) => answer.map_err(|error| (error.code, error.message)),
    };
    serde_json::to_vec(&answer).map_err(unavailable)
}
