//! Finds the account of a request, and handles login and logout.

use std::net::SocketAddr;
use std::time::Instant;

use axum::extract::Request;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorumsql_api::grpc::credentials::{Right, parse_basic};
use quorumsql_stats::audit::AuditEvent;
use quorumsql_store::command::{Channel, Origin};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::Code;

use super::read_json;
use crate::Port;
use crate::error::ApiError;
use crate::logins::{self, SessionKeys};
use crate::reply::{self, text_of};

/// Carries [`SessionKeys::token`].
pub(crate) const TOKEN_HEADER: &str = "x-csrf-token";
const MAX_LOGIN_BYTES: usize = 4096;

/// A client whose account has been checked.
#[derive(Clone)]
pub(crate) struct Caller {
    user: String,
    pub(crate) is_admin: bool,
    /// The `authorization` header for the gRPC services, which check the account again.
    pub(crate) authorization: String,
    pub(crate) address: SocketAddr,
}

impl Caller {
    fn check(port: &Port, address: SocketAddr, authorization: String) -> Result<Self, ApiError> {
        let credentials = &port.web.services.credentials;
        let check = |right| credentials.check_header(Some(&authorization), Some(address), right);
        Ok(Self {
            user: check(Right::Read)?,
            is_admin: check(Right::Change).is_ok(),
            authorization,
            address,
        })
    }

    pub(super) fn to_json(&self) -> Value {
        json!({ "user": self.user, "role": if self.is_admin { "admin" } else { "stats" } })
    }
}

/// Authenticates by the session's keys if the request has a token, or else by
/// `Authorization: Basic`.
pub(super) fn authenticate(
    port: &Port,
    address: SocketAddr,
    headers: &HeaderMap,
) -> Result<Caller, ApiError> {
    let Some(token) = text_of(headers, TOKEN_HEADER) else {
        let authorization = text_of(headers, "authorization").unwrap_or_default();
        return check_password(port, address, authorization);
    };
    let ended = || ApiError::new(Code::Unauthenticated, "the session has ended: log in again");
    let cookie = session_cookie(port, headers).ok_or_else(ended)?;
    let authorization = port.logins.lock().resume(cookie, token, Instant::now());
    Caller::check(port, address, authorization.ok_or_else(ended)?).map_err(|_| {
        port.logins.lock().close(cookie);
        ended()
    })
}

/// Checks a password. The attempt is counted and audited.
fn check_password(port: &Port, address: SocketAddr, basic: &str) -> Result<Caller, ApiError> {
    let (actor, _) = parse_basic(basic).ok_or_else(|| {
        let advice = "this call needs an admin or stats account: curl -u USER:PASSWORD";
        ApiError::new(Code::Unauthenticated, advice)
    })?;
    let ip = address.ip().to_canonical();
    let now = Instant::now();
    let caller = {
        // Hold the lock throughout, so that concurrent attempts are all counted.
        let mut logins = port.logins.lock();
        if let Some(wait) = logins.wait(ip, now) {
            let seconds = wait.as_secs() + 1;
            let message = format!("too many failed logins from {ip}: try again in {seconds} s");
            return Err(ApiError::new(Code::ResourceExhausted, message));
        }
        Caller::check(port, address, basic.into()).inspect_err(|_| logins.count_failure(ip, now))
    };
    let origin = Origin {
        actor,
        channel: Channel::Web,
        node: port.web.node.consensus.identity().node_id,
        client_addr: ip.to_string(),
    };
    let (event, result) = match &caller {
        Ok(caller) if caller.is_admin => (AuditEvent::Login, ""),
        Ok(_) => (AuditEvent::StatsLogin, ""),
        Err(error) => (AuditEvent::LoginRefused, error.message.as_str()),
    };
    port.web.services.audit.record(event, &origin, "", result);
    caller
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LoginRequest {
    user: String,
    password: String,
}

pub(super) async fn log_in(
    port: &Port,
    address: SocketAddr,
    request: Request,
) -> Result<Response, ApiError> {
    let body = read_json(request, MAX_LOGIN_BYTES, 0).await?;
    // Do not use serde's message, which may quote the password.
    let LoginRequest { user, password } = serde_json::from_slice(&body)
        .map_err(|_| ApiError::invalid(r#"send {"user": "…", "password": "…"}"#))?;
    let basic = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
    let caller = check_password(port, address, &basic)?;
    let keys = SessionKeys::random().map_err(ApiError::internal)?;
    port.logins
        .lock()
        .open(keys.clone(), &caller.user, &basic, Instant::now());
    let mut account = caller.to_json();
    account["token"] = keys.token.into();
    Ok(with_cookie(port, &keys.cookie, &account))
}

pub(super) fn log_out(port: &Port, headers: &HeaderMap) -> Response {
    if let Some(cookie) = session_cookie(port, headers) {
        port.logins.lock().close(cookie);
    }
    with_cookie(port, "; Max-Age=0", &json!({}))
}

fn with_cookie(port: &Port, value: &str, body: &Value) -> Response {
    let name = cookie_name(port);
    let secure = if port.is_tls { "; Secure" } else { "" };
    let cookie = format!("{name}={value}; HttpOnly; SameSite=Strict{secure}");
    ([(header::SET_COOKIE, cookie)], reply::json(body)).into_response()
}

fn session_cookie<'a>(port: &Port, headers: &'a HeaderMap) -> Option<&'a str> {
    logins::cookie(text_of(headers, "cookie")?, &cookie_name(port))
}

/// The cookie's name includes the node, because several nodes may share a host, and browsers do not
/// separate cookies by port.
fn cookie_name(port: &Port) -> String {
    let identity = port.web.node.consensus.identity();
    format!("quorumsql-{:.8}-{}", identity.cluster_id, identity.node_id)
}
