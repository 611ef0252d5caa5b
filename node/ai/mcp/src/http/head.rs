//! The checks that need only the method, the URI and the headers of a request.

use std::net::IpAddr;

use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, StatusCode};

use super::{Refusal, Response, empty};
use crate::config::Config;

/// The groups of tools that have a path of their own, `/mcp/GROUP`, as in ProxySQL.
const GROUPS: [&str; 7] = ["query", "stats", "config", "admin", "cache", "rag", "ai"];

fn text(head: &Parts, name: HeaderName) -> Option<&str> {
    head.headers.get(name)?.to_str().ok()
}

/// Checks the path, the method, Host, Origin and the client's address. Returns the group if the
/// path is `/mcp/GROUP`.
pub(super) fn check_route(
    config: &Config,
    head: &Parts,
    client: IpAddr,
) -> Result<Option<&'static str>, Refusal> {
    let group = group(head.uri.path())?;
    let has_origin = head.headers.contains_key(header::ORIGIN);
    if head.method != Method::POST && !(head.method == Method::OPTIONS && has_origin) {
        return Err(Refusal::Method);
    }
    check_sender(config, head, client)?;
    let mut query = head.uri.query().unwrap_or_default().split('&');
    if query.any(|pair| pair.starts_with("token=") || pair.starts_with("access_token=")) {
        return Err(Refusal::TokenInUrl);
    }
    match config.node.unavailable.as_str() {
        "" => Ok(group),
        why => Err(Refusal::Unavailable(why.into())),
    }
}

/// Checks Host, Origin and the client's address.
pub(super) fn check_sender(config: &Config, head: &Parts, client: IpAddr) -> Result<(), Refusal> {
    if !is_allowed_host(&config.settings.allowed_hosts, head) {
        return Err(Refusal::Forbidden(
            "the Host header is not in mcp-allowed_hosts",
        ));
    }
    if head.headers.contains_key(header::ORIGIN) && allowed_origin(config, head).is_none() {
        return Err(Refusal::Forbidden(
            "the Origin header is not in mcp-allowed_origins",
        ));
    }
    if !config.clients.admit(client) {
        return Err(Refusal::Forbidden(
            "the client's address is not in mcp-client_cidrs",
        ));
    }
    Ok(())
}

/// The group of the path `/mcp/GROUP`; `None` for `/mcp`.
pub(super) fn group(path: &str) -> Result<Option<&'static str>, Refusal> {
    match path.trim_end_matches('/').strip_prefix("/mcp") {
        Some("") => Ok(None),
        rest => {
            let name = rest.and_then(|rest| rest.strip_prefix('/'));
            let group = GROUPS.into_iter().find(|group| Some(*group) == name);
            group.map(Some).ok_or(Refusal::Path)
        }
    }
}

/// Whether the request's host is in `allowed`. An entry without a port admits every port.
fn is_allowed_host(allowed: &[String], head: &Parts) -> bool {
    let of_header = || text(head, header::HOST)?.parse::<Authority>().ok();
    let Some(given) = head.uri.authority().cloned().or_else(of_header) else {
        return allowed.is_empty();
    };
    let names = [
        given.as_str(),
        given.host(),
        given.host().trim_matches(['[', ']']),
    ];
    let is_given = |entry: &String| names.iter().any(|name| name.eq_ignore_ascii_case(entry));
    allowed.is_empty() || allowed.iter().any(is_given)
}

/// The request's Origin header, if `mcp-allowed_origins` lists it.
pub(super) fn allowed_origin<'a>(config: &Config, head: &'a Parts) -> Option<&'a HeaderValue> {
    let origin = head.headers.get(header::ORIGIN)?;
    let is_given = |entry: &String| {
        entry
            .trim_end_matches('/')
            .as_bytes()
            .eq_ignore_ascii_case(origin.as_bytes())
    };
    config
        .settings
        .allowed_origins
        .iter()
        .any(is_given)
        .then_some(origin)
}

/// Answers the CORS preflight of an allowed origin: the browser may use `method`.
pub(super) fn preflight(head: &Parts, method: &'static str) -> Response {
    let mut response = empty(StatusCode::NO_CONTENT);
    let headers = response.headers_mut();
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static(method),
    );
    if let Some(asked) = head.headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, asked.clone());
    }
    response
}

/// The token of the Authorization header.
pub(super) fn bearer(head: &Parts) -> Option<&str> {
    let (scheme, token) = text(head, header::AUTHORIZATION)?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Checks Content-Length, Content-Type and Accept. Then rewrites Accept for `rmcp`, and removes the
/// token.
pub(super) fn check_content(config: &Config, head: &mut Parts) -> Result<(), Refusal> {
    let max_bytes = config.settings.max_request_bytes as usize;
    let length = text(head, header::CONTENT_LENGTH).and_then(|text| text.parse::<usize>().ok());
    if length.is_some_and(|length| length > max_bytes) {
        return Err(Refusal::TooLarge(max_bytes));
    }
    let is_one_of = |value: &str, types: &[&str]| {
        let essence = value.split(';').next().unwrap_or_default().trim();
        types
            .iter()
            .any(|known| essence.eq_ignore_ascii_case(known))
    };
    if !text(head, header::CONTENT_TYPE)
        .is_some_and(|value| is_one_of(value, &["application/json"]))
    {
        return Err(Refusal::ContentType);
    }
    // Every answer is JSON, so a client need not accept event streams, although `rmcp` demands
    // that.
    let mut accepted = head
        .headers
        .get_all(header::ACCEPT)
        .iter()
        .filter_map(|v| v.to_str().ok())
        .flat_map(|v| v.split(','))
        .peekable();
    if accepted.peek().is_some()
        && !accepted.any(|value| is_one_of(value, &["application/json", "application/*", "*/*"]))
    {
        return Err(Refusal::Accept);
    }
    let both = HeaderValue::from_static("application/json, text/event-stream");
    head.headers.insert(header::ACCEPT, both);
    head.headers.remove(header::AUTHORIZATION);
    Ok(())
}
