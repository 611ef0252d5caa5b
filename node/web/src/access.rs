//! Refuses requests from the pages of other sites, and adds the browser security headers to every
//! answer.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use quorumsql_api::host_header::is_address_or_localhost;
use tonic::Code;

use crate::Port;
use crate::error::ApiError;
use crate::reply::text_of;

/// With Trusted Types and no policy, a browser refuses to parse any string as HTML or script.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The security headers. HSTS is omitted, because it would also bind all other ports of the host.
const HEADERS: [(&str, &str); 4] = [
    ("content-security-policy", CONTENT_SECURITY_POLICY),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
];

pub(crate) async fn guard(State(port): State<Arc<Port>>, request: Request, next: Next) -> Response {
    let mut response = match refusal(&port, &request) {
        Some(why) => ApiError::new(Code::PermissionDenied, why).into_response(),
        None => next.run(request).await,
    };
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}

fn refusal(port: &Port, request: &Request) -> Option<&'static str> {
    let headers = request.headers();
    // Without this check, any site could use DNS rebinding to try `stats` with its default
    // password.
    if port.is_loopback && !text_of(headers, "host").is_some_and(is_address_or_localhost) {
        return Some("on loopback, the header Host must be an IP address or localhost");
    }
    let is_foreign = matches!(
        text_of(headers, "sec-fetch-site"),
        Some("cross-site" | "same-site")
    );
    (is_foreign && request.uri().path().starts_with("/api/"))
        .then_some("the pages of other sites may not call this API")
}
