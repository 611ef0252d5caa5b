//! Decides which node answers a request: this node once its stores have the last batches that it
//! knows, or else a peer.

use std::pin::pin;
use std::time::Duration;

use quorumsql_ai_tool::{ErrorCode, ToolError};
use quorumsql_proto::ai::Topic;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::execute::execute;
use super::request::Request;
use crate::context::RagContext;
use crate::peers::{self, unavailable};
use crate::replica::Listing;

/// How long a store may take to catch up before a peer is asked, but at most a quarter of the
/// call's time.
const CATCH_UP_TIME: Duration = Duration::from_millis(250);

#[derive(Serialize, Deserialize)]
struct Question {
    request: Request,
    time: Duration,
}

type Answer = Result<Value, (ErrorCode, String)>;

pub(super) async fn answer(
    rag: &RagContext,
    mut request: Request,
    deadline: Instant,
) -> Result<Value, ToolError> {
    let listing = rag.replica.listing().await?;
    let mut hidden = remove_hidden(&mut request, &listing);
    for source in &mut request.sources {
        source.head = listing.head(source.id).map_or(0, |head| head.index);
    }
    let mut result = answer_anywhere(rag, request, deadline).await?;
    let denied = result["hidden_sources"].as_array().into_iter().flatten();
    hidden.extend(denied.filter_map(Value::as_str).map(str::to_owned));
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
    rag: &RagContext,
    request: Request,
    deadline: Instant,
) -> Result<Value, ToolError> {
    let mut ready = pin!(wait_for_heads(rag, &request));
    let outcome = match timeout(catch_up_time(deadline), &mut ready).await {
        Ok(outcome) => outcome,
        Err(_) => tokio::select! {
            outcome = ready => outcome,
            Some(answer) = ask_peer(rag, &request, deadline) => return answer,
        },
    };
    let own = match outcome {
        Ok(()) => execute(rag, &request, deadline).await,
        Err(error) => Err(error),
    };
    match own {
        Err(error) if error.code == ErrorCode::Busy => {
            ask_peer(rag, &request, deadline).await.ok_or(error)?
        }
        own => own,
    }
}

fn catch_up_time(deadline: Instant) -> Duration {
    CATCH_UP_TIME.min((deadline - Instant::now()) / 4)
}

async fn wait_for_heads(rag: &RagContext, request: &Request) -> Result<(), ToolError> {
    let replica = &rag.replica;
    for source in &request.sources {
        match source.head {
            0 => drop(replica.catch_up(source.id).await?),
            index => replica.wait_for_index(source.id, index).await?,
        }
    }
    Ok(())
}

/// `None` if no peer can answer.
async fn ask_peer(
    rag: &RagContext,
    request: &Request,
    deadline: Instant,
) -> Option<Result<Value, ToolError>> {
    let request = request.clone();
    let time = deadline - Instant::now();
    let question = serde_json::to_vec(&Question { request, time }).ok()?;
    let answer = peers::ask_any(&rag.channel, Topic::Search, question, time).await;
    let answer: Answer = serde_json::from_slice(&answer.ok()?).ok()?;
    Some(answer.map_err(|(code, message)| ToolError::new(code, message)))
}

/// Answers the request of a member whose store is behind. The request is never forwarded.
pub(crate) async fn answer_peer(rag: &RagContext, body: &[u8]) -> Result<Vec<u8>, Status> {
    let Question { mut request, time } = serde_json::from_slice(body).map_err(unavailable)?;
    let deadline = Instant::now() + time;
    let listing = rag.replica.listing().await.map_err(unavailable)?;
    remove_hidden(&mut request, &listing);
    let ready = timeout(catch_up_time(deadline), wait_for_heads(rag, &request)).await;
    if !matches!(ready, Ok(Ok(()))) {
        return Err(Status::unavailable("its index is behind, too"));
    }
    let answer: Answer = match timeout(time, execute(rag, &request, deadline)).await {
        Err(_) => return Err(Status::deadline_exceeded("the search took too long")),
        Ok(Err(error)) if error.code == ErrorCode::Busy => {
            return Err(Status::unavailable(error.message));
        }
        Ok(answer) => answer.map_err(|error| (error.code, error.message)),
    };
    serde_json::to_vec(&answer).map_err(unavailable)
}
