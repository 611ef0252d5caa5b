//! Answers the routes of `/api/v1`.

mod session;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{ConnectInfo, RawPathParams, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodFilter, on};
use futures::StreamExt as _;
use quorumsql_api::grpc::limits::{MAX_STATS_BYTES, max_request_bytes};
use quorumsql_api::web_listener::WebClient;
use quorumsql_proto::limits::{CALL_TIME, MAX_DOCUMENT_BYTES};
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Code;

pub(crate) use self::session::{Caller, TOKEN_HEADER};
use crate::error::ApiError;
use crate::gateway::Call;
use crate::reply::{self, JSON, SharedBody, text_of};
use crate::routes::{Method, PREFIX, ROUTES, Target};
use crate::{Port, openapi};

/// How many times longer a text gets in JSON that escapes all but ASCII.
const JSON_GROWTH: usize = 3;
/// How long consoles share one status of the cluster.
const STATUS_AGE: Duration = Duration::from_secs(1);
/// How long a console waits for a newer status, which takes seconds while the leader hangs.
const STATUS_WAIT: Duration = Duration::from_secs(1);

static DESCRIPTION: LazyLock<SharedBody> =
    LazyLock::new(|| SharedBody::new(JSON, format!("{:#}\n", openapi::description())));

pub(crate) fn router() -> Router<Arc<Port>> {
    let mut router = Router::new();
    for &(method, path, target) in ROUTES {
        let filter = match method {
            Method::Get => MethodFilter::GET,
            Method::Post => MethodFilter::POST,
            Method::Delete => MethodFilter::DELETE,
        };
        let handler = move |State(port): State<Arc<Port>>,
                            ConnectInfo(client): ConnectInfo<WebClient>,
                            path: Result<RawPathParams, RawPathParamsRejection>,
                            request: Request| async move {
            let fields = fields(&path.map_err(ApiError::invalid)?, &request);
            answer(&port, &client, target, fields, request).await
        };
        router = router.route(&format!("{PREFIX}{path}"), on(filter, handler));
    }
    let unknown = || ApiError::new(Code::NotFound, "no such route: see /api/v1/openapi.json");
    router
        .method_not_allowed_fallback(async move || {
            unknown().with_http(StatusCode::METHOD_NOT_ALLOWED)
        })
        .fallback(async move || unknown())
}

/// The fields from the path, followed by the fields from the query.
fn fields(path: &RawPathParams, request: &Request) -> Vec<(String, String)> {
    let query = request.uri().query().unwrap_or_default();
    let of_path = path.iter().map(|(name, text)| (name.into(), text.into()));
    of_path
        .chain(form_urlencoded::parse(query.as_bytes()).into_owned())
        .collect()
}

async fn answer(
    port: &Port,
    client: &WebClient,
    target: Target,
    fields: Vec<(String, String)>,
    request: Request,
) -> Result<Response, ApiError> {
    let headers = request.headers().clone();
    let caller = || session::authenticate(port, client.address, &headers);
    match target {
        Target::Description => Ok(DESCRIPTION.reply(&headers)),
        Target::LogIn => session::log_in(port, client.address, request).await,
        Target::Account => Ok(reply::json(caller()?.to_json())),
        Target::LogOut => caller().map(|_| session::log_out(port, &headers)),
        Target::Overview => overview(port, caller()?, &fields).await,
        Target::View => {
            let is_admin = caller()?.is_admin;
            let [(_, name)] = &fields[..] else {
                return Err(ApiError::invalid("this call takes no parameters"));
            };
            let statistics = &port.web.statistics;
            let rows = port.views.get(statistics, name, is_admin, &headers).await?;
            Ok(rows.reply(&headers))
        }
        Target::Rpc(name) => {
            let call = Call {
                fields,
                ..Call::new(name, caller()?)?
            };
            if request.method().is_safe() && !call.method.is_server_streaming() {
                return call.answer(&port.web).await.map(reply::json);
            }
            let permit = admit(port, &call.caller)?;
            // The call may need more time and bytes than an unauthenticated client gets. Without
            // those limits, nothing would end an idle connection, so the connection is closed after
            // this answer.
            client.lifter.lift();
            let answer = tokio::time::timeout(CALL_TIME, long_call(port, call, permit, request));
            let late = || {
                Err(ApiError::new(
                    Code::DeadlineExceeded,
                    "the call took too long",
                ))
            };
            let mut response = answer.await.unwrap_or_else(|_| late()).into_response();
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(header::CONNECTION, close);
            Ok(response)
        }
    }
}

fn admit(port: &Port, caller: &Caller) -> Result<OwnedSemaphorePermit, ApiError> {
    let calls = if caller.is_admin {
        &port.admin_calls
    } else {
        &port.stats_calls
    };
    let full = |_| {
        ApiError::new(
            Code::ResourceExhausted,
            "too many calls and streams at once",
        )
    };
    calls.clone().try_acquire_owned().map_err(full)
}

async fn long_call(
    port: &Port,
    mut call: Call,
    permit: OwnedSemaphorePermit,
    request: Request,
) -> Result<Response, ApiError> {
    if call.method.is_server_streaming() {
        let mut closed = port.closed.clone();
        let end = async move {
            let _held_by_the_stream = permit;
            let _closed = closed.changed().await;
        };
        return call.stream(&port.web, end).await;
    }
    let max_bytes = if call.caller.is_admin {
        let of_service = max_request_bytes(call.method.parent_service().name());
        (JSON_GROWTH * of_service).min(MAX_DOCUMENT_BYTES)
    } else {
        MAX_STATS_BYTES
    };
    call.body = read_json(request, max_bytes, MAX_DOCUMENT_BYTES).await?;
    call.answer(&port.web).await.map(reply::json)
}

/// Reads the body, which may be empty. Requiring the JSON media type keeps out the forms of other
/// sites, which cannot send that type.
///
/// Of a body above `max_bytes`, up to `discard_bytes` more are read and dropped: a client that is
/// still sending would see a reset connection instead of the refusal.
async fn read_json(
    request: Request,
    max_bytes: usize,
    discard_bytes: usize,
) -> Result<Bytes, ApiError> {
    let media_type = text_of(request.headers(), "content-type");
    let is_json = media_type
        .map(|text| text.split(';').next().unwrap_or(text).trim())
        .map(|name| name.eq_ignore_ascii_case(JSON));
    let too_large = || {
        ApiError::invalid(format!("the body is cut off or above {max_bytes} bytes"))
            .with_http(StatusCode::PAYLOAD_TOO_LARGE)
    };
    let mut parts = request.into_body().into_data_stream();
    let mut body = Vec::new();
    let mut length = 0;
    while length <= max_bytes + discard_bytes
        && let Some(part) = parts.next().await
    {
        let part = part.map_err(|_| too_large())?;
        length += part.len();
        if length <= max_bytes {
            body.extend_from_slice(&part);
        }
    }
    if length > max_bytes {
        return Err(too_large());
    }
    if !is_json.unwrap_or(body.is_empty()) {
        return Err(
            ApiError::invalid("send the header `Content-Type: application/json`")
                .with_http(StatusCode::UNSUPPORTED_MEDIA_TYPE),
        );
    }
    Ok(body.into())
}

/// The data that a console requests at each refresh, on every page.
async fn overview(
    port: &Port,
    caller: Caller,
    fields: &[(String, String)],
) -> Result<Response, ApiError> {
    let after_ms = match fields {
        [] => Some(0),
        [(name, text)] if name == "after_ms" => text.parse().ok(),
        _ => None,
    };
    let after_ms = after_ms.ok_or_else(|| ApiError::invalid("this call takes after_ms=NUMBER"))?;
    let problems = Call::new("ClusterAdmin/ListProblems", caller.clone())?;
    let web = port.web.clone();
    // Both calls give every account the same answer, so all accounts can share the result.
    let status = async move {
        let ask = async |name| {
            let json = Call::new(name, caller.clone())?.answer(&web).await?;
            serde_json::from_str::<Value>(&json).map_err(ApiError::internal)
        };
        let failover = ask("Failover/GetStatus").await;
        let failover =
            failover.unwrap_or_else(|error| json!({ "domains": [], "warnings": [error.message] }));
        Ok(json!({ "cluster": ask("ClusterAdmin/Status").await?, "failover": failover }))
    };
    let status = port.cluster.get_within(STATUS_AGE, STATUS_WAIT, status);
    let mut overview = Value::clone(&*status.await?);
    let problems = problems.answer(&port.web).await?;
    overview["problems"] = serde_json::from_str(&problems).map_err(ApiError::internal)?;
    overview["traffic"] = port.traffic.lock().to_json(after_ms);
    Ok(reply::json(overview))
}
