//! The reasons for refusing a request before it reaches `rmcp`, and the HTTP response for each.

use hyper::StatusCode;
use hyper::header::{self, HeaderName, HeaderValue};
use rmcp::model::ProtocolVersion;
use serde_json::{Value, json};

use super::{Response, empty};
use crate::auth_error::AuthError;
use crate::oauth::Urls;

const PARSE_ERROR: i32 = -32700;
const INVALID_REQUEST: i32 = -32600;
const INTERNAL_ERROR: i32 = -32603;
const UNSUPPORTED_VERSION: i32 = -32022;
/// Clients of ProxySQL's MCP server look for this code.
const UNAUTHORIZED: i32 = -32001;

/// The refusals, in the order of their checks.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the MCP server is at /mcp")]
    Path,
    #[error("only POST is served")]
    Method,
    #[error("{0}")]
    Forbidden(&'static str),
    #[error("token in query string is not accepted")]
    TokenInUrl,
    #[error("{0}")]
    Unavailable(String),
    #[error("Unauthorized")]
    Unauthorized(AuthError),
    #[error("the request is larger than mcp-max_request_bytes ({0})")]
    TooLarge(usize),
    #[error("the Content-Type must be application/json")]
    ContentType,
    #[error("the Accept header must allow application/json")]
    Accept,
    #[error("this user may send {0} requests a second (max_rps)")]
    Rate(u32),
    #[error("this user has too many requests in work (max_concurrency)")]
    Concurrency,
    #[error("the body did not arrive whole and in time")]
    BrokenBody,
    #[error("Parse error: {0}")]
    NotJson(String),
    #[error("Invalid request: {0}")]
    NotRequest(&'static str),
    #[error("Unsupported protocol version: mcp-legacy_enabled is false")]
    Legacy(String),
}

impl From<AuthError> for Refusal {
    fn from(error: AuthError) -> Self {
        match error {
            // The token may be right, and a 401 would make its user log in again.
            AuthError::NoKeys => Self::Unavailable(error.hint().into()),
            _ => Self::Unauthorized(error),
        }
    }
}

impl Refusal {
    fn codes(&self) -> (StatusCode, i32) {
        match self {
            Self::Path => (StatusCode::NOT_FOUND, INVALID_REQUEST),
            Self::Method => (StatusCode::METHOD_NOT_ALLOWED, INVALID_REQUEST),
            Self::Forbidden(_) | Self::Unauthorized(AuthError::Address | AuthError::NoUser) => {
                (StatusCode::FORBIDDEN, INVALID_REQUEST)
            }
            Self::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, INTERNAL_ERROR),
            Self::Unauthorized(_) => (StatusCode::UNAUTHORIZED, UNAUTHORIZED),
            Self::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, INVALID_REQUEST),
            Self::ContentType => (StatusCode::UNSUPPORTED_MEDIA_TYPE, INVALID_REQUEST),
            Self::Accept => (StatusCode::NOT_ACCEPTABLE, INVALID_REQUEST),
            Self::Rate(_) | Self::Concurrency => (StatusCode::TOO_MANY_REQUESTS, INTERNAL_ERROR),
            Self::NotJson(_) => (StatusCode::BAD_REQUEST, PARSE_ERROR),
            Self::TokenInUrl | Self::BrokenBody | Self::NotRequest(_) => {
                (StatusCode::BAD_REQUEST, INVALID_REQUEST)
            }
            Self::Legacy(_) => (StatusCode::BAD_REQUEST, UNSUPPORTED_VERSION),
        }
    }

    /// Whether the connection is closed after this refusal. A client that has shown no valid token
    /// may not keep a connection.
    pub(super) fn ends_connection(&self) -> bool {
        matches!(
            self,
            Self::Path
                | Self::Method
                | Self::Forbidden(_)
                | Self::TokenInUrl
                | Self::Unavailable(_)
                | Self::Unauthorized(_)
        )
    }

    fn header(&self, oauth: Option<&Urls>, scopes: &[String]) -> Option<(HeaderName, HeaderValue)> {
        let fixed = HeaderValue::from_static;
        Some(match self {
            Self::Method => (header::ALLOW, fixed("POST")),
            // No other token would help at this address.
            Self::Unauthorized(AuthError::Address) => return None,
            Self::Unauthorized(error) => (
                header::WWW_AUTHENTICATE,
                challenge(*error, oauth, scopes).try_into().ok()?,
            ),
            Self::Unavailable(_) | Self::Rate(_) | Self::Concurrency => {
                (header::RETRY_AFTER, fixed("1"))
            }
            _ => return None,
        })
    }

    fn data(&self) -> Option<Value> {
        Some(match self {
            Self::Legacy(requested) => {
                json!({"supported": [ProtocolVersion::V_2026_07_28], "requested": requested})
            }
            Self::Unauthorized(error) => json!({"hint": error.hint()}),
            _ => return None,
        })
    }

    /// The answer: an HTTP status, and a JSON-RPC error for the request `id`.
    pub(super) fn response(&self, id: &Value, oauth: Option<&Urls>, scopes: &[String]) -> Response {
        let (status, code) = self.codes();
        let mut body = json!({"jsonrpc": "2.0", "id": id, "error": {"code": code, "message": self.to_string()}});
        if let Some(data) = self.data() {
            body["error"]["data"] = data;
        }
        let mut response = empty(status);
        *response.body_mut() = body.to_string().into();
        let headers = response.headers_mut();
        headers.extend(self.header(oauth, scopes));
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        );
        response
    }
}

/// The value of `WWW-Authenticate`. With OAuth, it leads the client to the issuer (RFC 9728).
fn challenge(error: AuthError, oauth: Option<&Urls>, scopes: &[String]) -> String {
    let mut challenge = String::from(r#"Bearer realm="quorumsql""#);
    // The codes are those of RFC 6750, section 3.1. After `insufficient_scope`, an MCP client asks
    // the issuer for a token with the scopes of the challenge.
    challenge += match error {
        AuthError::Missing => "",
        AuthError::NoUser => r#", error="insufficient_scope""#,
        _ => r#", error="invalid_token""#,
    };
    if let Some(urls) = oauth {
        challenge += &format!(r#", resource_metadata="{}""#, urls.metadata);
        if !scopes.is_empty() {
            challenge += &format!(r#", scope="{}""#, scopes.join(" "));
        }
    }
    challenge
}
