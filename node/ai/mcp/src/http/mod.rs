//! Checks an HTTP request and hands it to `rmcp`. No session state is kept between requests, so any
//! node can answer any request.

mod head;
pub(crate) mod listener;
mod message;
mod metadata;
mod refusal;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Version};
use parking_lot::Mutex;
use quorumsql_ai_tool::{ErrorCode, now_us};
use quorumsql_proto::ai;
use rmcp::transport::streamable_http_server::session::never::NeverSessionManager;
use rmcp::transport::{StreamableHttpServerConfig, StreamableHttpService};
use tokio::time::timeout;

use self::listener::Client;
use self::message::Message;
use self::refusal::Refusal;
use crate::admission::{Capacity, Demand, Permit};
use crate::auth_error::AuthError;
use crate::config::Config;
use crate::handler::Handler;
use crate::request::Request;
use crate::server::Server;
use crate::token::{self, Caller};

/// How long a client may take to send a body.
const BODY_TIME: Duration = Duration::from_secs(10);
/// How long a connection may be idle after a request with a valid token.
const IDLE_TIME: Duration = Duration::from_secs(75);
/// The most time and bytes that are spent on reading and discarding the body of a refused request.
const DISCARD_TIME: Duration = Duration::from_secs(2);
const DISCARD_BYTES: usize = 32 << 20;

type Response = hyper::Response<Full<Bytes>>;

/// Answers one request, and counts it.
async fn answer(
    server: Arc<Server>,
    client: Arc<Client>,
    request: hyper::Request<Incoming>,
) -> Response {
    let config = server.config.borrow().clone();
    let (head, mut body) = request.into_parts();
    let version = head.version;
    let origin = head::allowed_origin(&config, &head).cloned();
    let expects_continue = head.headers.contains_key(header::EXPECT);
    let mut message = Message::default();
    let mut response = match serve(&server, &config, &client, head, &mut body, &mut message).await {
        Ok(response) => response,
        Err(refusal) => {
            // Closing with unread data resets the connection, and the client would lose the reason.
            if !expects_continue {
                discard(body).await;
            }
            let oauth = server.oauth();
            let urls = oauth.as_ref().map(|it| &it.urls);
            let mut response = refusal.response(&message.id, urls, &config.settings.oauth_scopes);
            if version < Version::HTTP_2 && refusal.ends_connection() {
                response
                    .headers_mut()
                    .insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            response
        }
    };
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            HeaderValue::from_static("WWW-Authenticate"),
        );
    }
    server
        .audit
        .count(message.era, message.method, response.status().as_u16());
    response
}

/// Runs the checks in order. No memory is allocated for the body before the token has been checked.
async fn serve(
    server: &Arc<Server>,
    config: &Arc<Config>,
    client: &Client,
    mut head: Parts,
    body: &mut Incoming,
    message: &mut Message,
) -> Result<Response, Refusal> {
    if let Some(oauth) = server.oauth()
        && metadata::is_asked_for(&oauth.urls, &head)
    {
        return metadata::answer(config, &oauth.urls, &head, client.address.ip());
    }
    let group = head::check_route(config, &head, client.address.ip())?;
    if head.method == Method::OPTIONS {
        return Ok(head::preflight(&head, "POST"));
    }
    let mut record = ai::Record {
        address: client.address.ip().to_canonical().to_string(),
        endpoint: group.map_or_else(|| "/mcp".into(), |group| format!("/mcp/{group}")),
        ..ai::Record::default()
    };
    let caller = identify(server, config, &head, group, client, &mut record).await;
    let caller = caller.inspect_err(|error| {
        record.error_code = error.word().into();
        server.audit.refusal(ai::Phase::AuthFailed, record.clone());
    })?;
    let call_time = Duration::from_millis(config.settings.timeout_ms.into());
    // A call may wait for the end of another person's call.
    client.keep_for(BODY_TIME + 2 * call_time + IDLE_TIME);
    head::check_content(config, &mut head)?;
    let permit = admit(server, config, &caller).inspect_err(|_| {
        record.error_code = ErrorCode::Busy.name().into();
        server.audit.refusal(ai::Phase::Denied, record.clone());
    })?;
    let body = read(body, config.settings.max_request_bytes as usize).await?;
    *message = Message::read(&head.headers, &body)?;
    if message.era == message::LEGACY && !config.settings.legacy_enabled {
        return Err(Refusal::Legacy(message.version.clone()));
    }
    // People who act as one user through a hosted agent also share its address and its request ids.
    let key = |id| {
        format!(
            "{} {} {:?} {} {id}",
            record.user, record.token_id, record.subject, record.address
        )
    };
    if let Some(id) = &message.cancels {
        let _ = server.admission.cancellations.send(key(id));
    }
    let request = Arc::new(Request {
        cancellation_key: key(&message.id),
        record: ai::Record {
            era: message.era.into(),
            client_name: message.client_name.clone(),
            ..record
        },
        server: server.clone(),
        config: config.clone(),
        caller,
        group,
        permits: Mutex::new(vec![permit]),
    });
    Ok(dispatch(request, head, body).await)
}

/// Authenticates the caller, and notes the token's id or subject and the user in `record`.
async fn identify(
    server: &Server,
    config: &Config,
    head: &Parts,
    group: Option<&str>,
    client: &Client,
    record: &mut ai::Record,
) -> Result<Caller, AuthError> {
    let token = head::bearer(head).ok_or(AuthError::Missing)?;
    record.token_id = token::row_of(config, token)
        .map(|row| row.id.clone())
        .unwrap_or_default();
    let own = token::authenticate(config, token, group, now_us() / 1_000_000);
    let caller = match (own, server.oauth()) {
        (Err(AuthError::Invalid), Some(oauth)) => {
            let claims = oauth
                .verify(token, &config.settings.oauth_audiences)
                .await?;
            record.subject = claims.subject().into();
            Caller::of_claims(config, claims)?
        }
        (own, _) => own?,
    };
    record.user = caller.user.name().into();
    match caller.user.may_call_from(client.address.ip()) {
        true => Ok(caller),
        false => Err(AuthError::Address),
    }
}

/// Applies the user's rate and the caps on concurrent requests. This runs before the body is read,
/// so that a flood is refused cheaply.
fn admit(server: &Server, config: &Config, caller: &Caller) -> Result<Permit, Refusal> {
    let user = &caller.user;
    if !server.admission.within_rate(user, caller.claims.subject()) {
        return Err(Refusal::Rate(user.row.max_rps));
    }
    // Models send calls in bursts; those beyond `max_concurrency` wait a moment for their turn.
    let calls = user.row.max_concurrency;
    let burst = calls.saturating_mul(2).saturating_add(16);
    let own = Capacity::RequestsBy(caller.person());
    // The bursts of some people must leave room for the first requests of others.
    let (of_person, of_user) = if caller.claims.subject().is_empty() {
        (burst, burst)
    } else if server.admission.used(&own) < u64::from(calls) {
        (calls, burst.saturating_mul(2))
    } else {
        (config.settings.max_inflight / 2, burst)
    };
    let demands = [
        Demand::one(own, of_person),
        Demand::one(Capacity::RequestsOf(user.name().into()), of_user),
        Demand::one(Capacity::Requests, config.settings.max_inflight),
    ];
    server.admission.take(&demands).map_err(|full| match full {
        Capacity::Requests => {
            Refusal::Unavailable("the node has mcp-max_inflight requests in work".into())
        }
        _ => Refusal::Concurrency,
    })
}

async fn read(body: &mut Incoming, max_bytes: usize) -> Result<Bytes, Refusal> {
    // Frames are copied as they arrive, because each frame keeps alive a buffer that may be far
    // larger than itself.
    let mut body = Limited::new(body, max_bytes);
    let mut bytes = Vec::new();
    let all = async {
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| match error.is::<LengthLimitError>() {
                true => Refusal::TooLarge(max_bytes),
                false => Refusal::BrokenBody,
            })?;
            bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
        Ok(bytes.into())
    };
    timeout(BODY_TIME, all)
        .await
        .unwrap_or(Err(Refusal::BrokenBody))
}

async fn discard(body: Incoming) {
    let mut body = Limited::new(body, DISCARD_BYTES);
    let all = async { while let Some(Ok(_)) = body.frame().await {} };
    let _ = timeout(DISCARD_TIME, all).await;
}

/// Hands the request to `rmcp`. When the client disconnects, this future is dropped, and `rmcp`
/// cancels the call.
async fn dispatch(request: Arc<Request>, head: Parts, body: Bytes) -> Response {
    // `check_route` has checked Host and Origin already, against the current configuration.
    let options = StreamableHttpServerConfig::default()
        .with_legacy_session_mode(false)
        .with_json_response(true)
        .disable_allowed_hosts()
        .with_max_request_body_bytes(body.len());
    let handler = Handler(request.clone());
    let sessions = Arc::new(NeverSessionManager::default());
    let service = StreamableHttpService::new(move || Ok(handler.clone()), sessions, options);
    let response = service
        .handle(hyper::Request::from_parts(head, Full::new(body)))
        .await;
    let (head, body) = response.into_parts();
    let Ok(body) = body.collect().await;
    let answer = Answer {
        bytes: body.to_bytes(),
        _permits: std::mem::take(&mut *request.permits.lock()),
    };
    Response::from_parts(head, Full::new(Bytes::from_owner(answer)))
}

/// The bytes of an answer, with the permits that are released once the bytes are written.
struct Answer {
    bytes: Bytes,
    _permits: Vec<Permit>,
}

impl AsRef<[u8]> for Answer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}
