//! The console's requests to all members. These requests need neither a leader nor a quorum.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_raft::MemberStatus;
use quorumsql_stats::excerpt::Excerpt;
use quorumsql_stats::members::{MAX_BYTES, PGBOUNCER_PREFIX};
use quorumsql_tasks::boxed;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use super::local;
use crate::context::Context;

/// How long a member may take for a list. A scrape of an exporter asks for up to six.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a member may take for a command, which has no partial result to fall back on.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to a member, sent as JSON and answered by an [`Excerpt`]. A database of `None` means
/// all databases.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered by rows of [`local::Pool`].
    Pools,
    /// Answered by rows of [`local::DatabaseStats`].
    Stats,
    /// Answered, like `Servers`, by rows of [`local::Socket`].
    Clients,
    Servers,
    /// Answered by rows of [`local::DnsHost`].
    DnsHosts,
    /// Answered by the number of connections that WAIT_CLOSE waits for.
    Closing(Option<String>),
    /// Answered by one [`local::Drain`].
    Drain(Option<String>),
    /// Answered, like `ReloadTls`, without rows.
    Reconnect(Option<String>),
    ReloadTls,
    /// Answered by the refusal of the file that the member serves, or without rows.
    ReloadFile,
}

/// Why a member's answer is missing.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Silence(String);

/// Installs the handler for the other members' requests. Must be called on the control plane's
/// runtime.
pub(crate) fn answer_others(context: &Arc<Context>) {
    let weak = Arc::downgrade(context);
    let handler = move |request: &str| {
        let context = weak.upgrade().ok_or("it is stopping")?;
        let request = serde_json::from_str(request).map_err(|error| error.to_string())?;
        answer(&context, &request, MAX_BYTES)
    };
    let _ = context.facts.statistics().pgbouncer.set(Box::new(handler));
}

/// Answers a request on this node. Blocks.
fn answer(context: &Context, request: &Request, max_bytes: usize) -> Result<String, String> {
    fn json<Row: Serialize>(rows: Vec<Row>, max_bytes: usize) -> Result<String, String> {
        serde_json::to_string(&Excerpt::whole(rows).cut(max_bytes))
            .map_err(|error| error.to_string())
    }
    let plane = &context.dataplane;
    let done = || json(Vec::<()>::new(), 0);
    let answer = async {
        match request {
            Request::Pools => json(local::Census::take(plane).await.pools(plane), max_bytes),
            Request::Clients => json(local::Census::take(plane).await.clients(context), max_bytes),
            Request::Servers => json(
                local::Census::of_servers(plane).await.servers(context),
                max_bytes,
            ),
            Request::Stats => json(local::stats(plane), max_bytes),
            Request::DnsHosts => json(local::dns_hosts(plane), max_bytes),
            Request::Closing(database) => {
                let census = local::Census::of_servers(plane).await;
                json(
                    vec![census.closing(context, database.as_deref())],
                    max_bytes,
                )
            }
            Request::Drain(database) => {
                json(vec![local::drain(context, database.as_deref())], max_bytes)
            }
            Request::Reconnect(None) => {
                plane.retire_connections(Protocol::Pgsql).await;
                done()
            }
            Request::Reconnect(Some(database)) => {
                plane.retire_connections_to(database).await;
                done()
            }
            Request::ReloadTls => context.facts.reload_tls().and_then(|()| done()),
            Request::ReloadFile => {
                let Some(outcome) = context.facts.reload_file() else {
                    return done();
                };
                let outcome = outcome.await.map_err(|_| "too many reloads are waiting")?;
                json(Vec::from_iter(outcome.err()), max_bytes)
            }
        }
    };
    let limited = async { tokio::time::timeout(COMMAND_TIMEOUT, answer).await };
    Handle::current()
        .block_on(limited)
        .map_err(|_| "one of its workers is stuck")?
}

async fn ask(
    context: Arc<Context>,
    member: &MemberStatus,
    request: Request,
) -> Result<String, Silence> {
    if member.node_id == context.consensus.identity().node_id {
        let own = quorumsql_tasks::spawn_blocking(move || answer(&context, &request, usize::MAX));
        let own = own.await.unwrap_or_else(|error| Err(error.to_string()));
        return own.map_err(Silence);
    }
    let limit = match request {
        Request::Pools
        | Request::Stats
        | Request::Clients
        | Request::Servers
        | Request::DnsHosts
        | Request::Closing(_)
        | Request::Drain(_) => LIST_TIMEOUT,
        Request::Reconnect(_) | Request::ReloadTls | Request::ReloadFile => COMMAND_TIMEOUT,
    };
    let text = format!("{PGBOUNCER_PREFIX}{}", serde_json::json!(request));
    let answer = context.consensus.stats_of(member, text, limit).await;
    answer.map_err(|status| Silence(status.message().into()))
}

/// Asks all members but absent satellites at once, and returns the answers sorted by member name.
pub(crate) async fn ask_all<Row: DeserializeOwned + Send + 'static>(
    context: &Arc<Context>,
    request: &Request,
) -> Vec<(String, Result<Excerpt<Row>, Silence>)> {
    let mut calls = JoinSet::new();
    for member in context.consensus.status().expected_members() {
        let context = Arc::clone(context);
        let request = request.clone();
        calls.spawn(boxed(async move {
            let read = |text: String| {
                serde_json::from_str(&text).map_err(|error| Silence(error.to_string()))
            };
            let answer = ask(context, &member, request).await.and_then(read);
            (member.name, answer)
        }));
    }
    let mut answers = calls.join_all().await;
    answers.sort_by(|(one, _), (other, _)| one.cmp(other));
    answers
}

/// Collects the rows of all members, with a warning for each member whose rows are missing or
/// truncated.
pub(super) async fn rows<Row: DeserializeOwned + Send + 'static>(
    context: &Arc<Context>,
    request: Request,
    warnings: &mut Vec<String>,
) -> Vec<Row> {
    let mut all = Vec::new();
    for (member, answer) in ask_all(context, &request).await {
        match answer {
            Ok(Excerpt { rows, omitted }) => {
                all.extend(rows);
                if omitted > 0 {
                    warnings.push(format!(
                        "member {member} has {omitted} more rows; its own admin port lists all"
                    ));
                }
            }
            Err(why) => warnings.push(format!(
                "member {member} does not answer ({why}): its part is missing"
            )),
        }
    }
    all
}
