//! The variables `mcp-*` and `genai-*`.

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use quorumsql_proto::ai;
use quorumsql_store::mcp_tokens;
use quorumsql_store::tables::Schema;
use url::Url;

use super::{list, networks};
use crate::variable_map::VariableMap;

const DEFAULT_PORT: u16 = 6071;
const MAX_URL_BYTES: usize = 1024;
const MAX_WORDS_BYTES: usize = 1024;
const ENDPOINTS: [&str; 7] = ["query", "stats", "config", "admin", "cache", "ai", "rag"];

/// The MCP variables in force on this node.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct McpSettings {
    /// `mcp-enabled`.
    pub is_enabled: bool,
    /// `mcp-interfaces`. The bootstrap file may overrule it.
    pub interfaces: String,
    /// `mcp-port`, unless it has its default.
    pub port: Option<u16>,
    /// `mcp-allow_insecure`.
    pub allow_insecure: bool,
    /// `mcp-quorum_grace_ms`; zero = no limit.
    pub quorum_grace: Duration,
    /// `mcp-threads`.
    pub threads: u32,
    /// `genai-memory_mb`.
    pub memory_mb: u64,
    /// `mcp-audit_filename`.
    pub audit_filename: String,
    /// `mcp-audit_filesize`.
    pub audit_filesize: u64,
    /// The variables that the worker reads.
    pub of_worker: ai::Settings,
}

/// Reads variables by full name, with the defaults of `variables.tsv`.
struct Values<'a>(&'a VariableMap);

impl Values<'_> {
    fn text(&self, name: &str) -> &str {
        let default = || Schema::newest().variable(name).map(|known| known.default);
        self.0.get(name).or_else(default).unwrap_or_default()
    }

    fn flag(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    /// LOAD has already checked that the value is a number.
    fn number<N: FromStr + Default>(&self, name: &str) -> N {
        self.text(name).parse().unwrap_or_default()
    }
}

impl McpSettings {
    pub(super) fn of(variables: &VariableMap) -> Self {
        let values = Values(variables);
        Self {
            is_enabled: values.flag("mcp-enabled"),
            interfaces: values.text("mcp-interfaces").into(),
            port: Some(values.number("mcp-port")).filter(|port| *port != DEFAULT_PORT),
            allow_insecure: values.flag("mcp-allow_insecure"),
            quorum_grace: Duration::from_millis(values.number("mcp-quorum_grace_ms")),
            threads: values.number("mcp-threads"),
            memory_mb: values.number("genai-memory_mb"),
            audit_filename: values.text("mcp-audit_filename").into(),
            audit_filesize: values.number("mcp-audit_filesize"),
            of_worker: of_worker(&values),
        }
    }
}

fn of_worker(values: &Values<'_>) -> ai::Settings {
    let endpoint_token = |name: &str| {
        let token = values.text(&format!("mcp-{name}_endpoint_auth"));
        (!token.is_empty()).then(|| (name.to_owned(), mcp_tokens::hash(token)))
    };
    let audit_arguments = match values.text("mcp-audit_arguments") {
        "none" => ai::AuditArguments::None,
        "full" => ai::AuditArguments::Full,
        _ => ai::AuditArguments::Digest,
    };
    let mut oauth_audiences = list(values.text("mcp-oauth_audience"));
    if oauth_audiences.is_empty() {
        oauth_audiences.push(values.text("mcp-oauth_resource").into());
    }
    ai::Settings {
        use_ssl: values.flag("mcp-use_ssl"),
        timeout_ms: values.number("mcp-timeout_ms"),
        legacy_enabled: values.flag("mcp-legacy_enabled"),
        block_by_default: values.text("mcp-default_policy") == "block",
        allowed_hosts: list(values.text("mcp-allowed_hosts")),
        allowed_origins: list(values.text("mcp-allowed_origins")),
        client_cidrs: list(values.text("mcp-client_cidrs")),
        max_request_bytes: values.number("mcp-max_request_bytes"),
        max_connections: values.number("mcp-max_connections"),
        max_inflight: values.number("mcp-max_inflight"),
        memory_mb: values.number("mcp-memory_mb"),
        max_backend_connections: values.number("mcp-max_backend_connections"),
        audit_arguments: audit_arguments.into(),
        stats_show_queries_max_rows: values.number("mcp-stats_show_queries_max_rows"),
        stats_show_processlist_max_rows: values.number("mcp-stats_show_processlist_max_rows"),
        stats_enable_debug_tools: values.flag("mcp-stats_enable_debug_tools"),
        endpoint_tokens: ENDPOINTS.into_iter().filter_map(endpoint_token).collect(),
        catalog_keep_runs: values.number("genai-catalog_keep_runs"),
        discovery_max_qps: values.number("genai-discovery_max_qps"),
        oauth_issuer: values.text("mcp-oauth_issuer").into(),
        oauth_resource: values.text("mcp-oauth_resource").into(),
        oauth_scopes: list(values.text("mcp-oauth_scopes")),
        oauth_audiences,
    }
}

pub(super) fn of_rag(variables: &VariableMap) -> ai::RagSettings {
    let values = Values(variables);
    ai::RagSettings {
        enabled: values.flag("genai-rag_enabled"),
        k_max: values.number("genai-rag_k_max"),
        candidates_max: values.number("genai-rag_candidates_max"),
        query_max_bytes: values.number("genai-rag_query_max_bytes"),
        response_max_bytes: values.number("genai-rag_response_max_bytes"),
        timeout_ms: values.number("genai-rag_timeout_ms"),
        keep_batches: values.number("genai-rag_keep_batches"),
        flat_max_bytes: values.number("genai-flat_max_bytes"),
        catalog_endpoint: values.text("genai-catalog_endpoint").into(),
    }
}

/// Checks the variables that hold networks, URLs or addresses. The error holds the variable's name
/// and the problem.
pub(crate) fn check<'a>(
    value: impl Fn(&str) -> Option<&'a str>,
) -> Result<(), (&'static str, String)> {
    networks(value("mcp-client_cidrs").unwrap_or_default())
        .map_err(|why| ("mcp-client_cidrs", why))?;
    let issuer = "mcp-oauth_issuer";
    let resource = "mcp-oauth_resource";
    let is_set = |name: &str| value(name).is_some_and(|text| !text.is_empty());
    for name in [issuer, resource].into_iter().filter(|name| is_set(name)) {
        check_oauth_url(value(name).unwrap_or_default()).map_err(|why| (name, why))?;
    }
    if is_set(issuer) && value(resource) == Some("") {
        let why = format!("needs {resource}, the URL at which clients reach /mcp");
        return Err((issuer, why));
    }
    for name in ["mcp-oauth_scopes", "mcp-oauth_audience"] {
        check_oauth_words(value(name).unwrap_or_default()).map_err(|why| (name, why))?;
    }
    let is_address = |one: &str| {
        let parts = one.trim().rsplit_once(':');
        parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    let mut addresses = value("mcp-interfaces").unwrap_or_default().split(';');
    if addresses.all(|one| one.trim().is_empty() || is_address(one)) {
        return Ok(());
    }
    Err((
        "mcp-interfaces",
        "must be HOST:PORT, several separated by `;`".into(),
    ))
}

/// Checks for the characters of a scope (RFC 6749, 3.3), which a header can quote as they are.
fn check_oauth_words(text: &str) -> Result<(), String> {
    let is_plain = |byte: u8| (b' '..=b'~').contains(&byte) && !b"\"\\".contains(&byte);
    if text.len() <= MAX_WORDS_BYTES && text.bytes().all(is_plain) {
        return Ok(());
    }
    Err(format!(
        "must be at most {MAX_WORDS_BYTES} bytes of ASCII words, without quotes or backslashes"
    ))
}

/// Checks the identifier of an OAuth issuer or resource. Without TLS, anybody on the way could
/// replace the issuer's keys or read a token.
fn check_oauth_url(text: &str) -> Result<(), String> {
    // The URL parser would drop blanks and replace backslashes, and then no token would match.
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"\"\\?#".contains(&byte);
    let url = Url::parse(text)
        .ok()
        .filter(|_| text.len() <= MAX_URL_BYTES && text.bytes().all(is_plain))
        .filter(|url| url.username().is_empty() && url.password().is_none())
        .ok_or_else(|| {
            format!(
                "must be a URL of at most {MAX_URL_BYTES} bytes, without user, query or fragment"
            )
        })?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    match url.scheme() {
        "https" => Ok(()),
        "http" if is_loopback => Ok(()),
        _ => Err("needs HTTPS, except on loopback".into()),
    }
}
