//! Parses a request's body before `rmcp` does, to bound its size and to get the fields that
//! statistics and the audit need.

use hyper::HeaderMap;
use quorumsql_ai_tool::{JsonExtent, cut};
use rmcp::model::ProtocolVersion;
use serde_json::Value;

use super::Refusal;

/// The era of the protocol revisions in which a client begins with `initialize`.
pub(super) const LEGACY: &str = "legacy";
const MODERN: &str = "modern";

/// How deep arrays and objects may nest.
const MAX_DEPTH: usize = 64;
/// The most values in a message. A small value takes a hundred times its text in memory once it is
/// parsed.
const MAX_VALUES: usize = 10_000;
/// The longest id of a request.
const MAX_ID_BYTES: usize = 256;
/// How much of a client's name and version is kept.
const MAX_NAME_BYTES: usize = 64;

/// The methods that statistics count by name.
const METHODS: [&str; 12] = [
    "initialize",
    "notifications/cancelled",
    "notifications/initialized",
    "ping",
    "prompts/get",
    "prompts/list",
    "resources/list",
    "resources/read",
    "resources/templates/list",
    "server/discover",
    "tools/call",
    "tools/list",
];

/// One JSON-RPC request or notification.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Message {
    /// The request's id; null for a notification.
    pub(super) id: Value,
    /// The method if it is in [`METHODS`], or else `other`.
    pub(super) method: &'static str,
    pub(super) era: &'static str,
    /// The protocol revision that the client asks for.
    pub(super) version: String,
    /// The name that the client gives for itself.
    pub(super) client_name: String,
    /// The id of the request that a `notifications/cancelled` names.
    pub(super) cancels: Option<Value>,
}

impl Message {
    pub(super) fn read(headers: &HeaderMap, body: &[u8]) -> Result<Self, Refusal> {
        check_bounds(body)?;
        let message: Value =
            serde_json::from_slice(body).map_err(|e| Refusal::NotJson(e.to_string()))?;
        if message.is_array() {
            return Err(Refusal::NotRequest("batches are not supported"));
        }
        let (Some("2.0"), Some(method)) = (message["jsonrpc"].as_str(), message["method"].as_str())
        else {
            return Err(Refusal::NotRequest(
                "expected an object with jsonrpc 2.0 and a method",
            ));
        };
        if message.get("id").is_some_and(|id| !is_id(id)) {
            return Err(Refusal::NotRequest(
                "the id must be an integer or a short string",
            ));
        }
        let params = &message["params"];
        let header = |name| headers.get(name)?.to_str().ok();
        let meta = &params["_meta"];
        let version = match method {
            "initialize" => params["protocolVersion"].as_str(),
            _ => meta["io.modelcontextprotocol/protocolVersion"].as_str(),
        };
        let version = version
            .or_else(|| header("mcp-protocol-version"))
            .unwrap_or("2025-03-26");
        let is_modern = method != "initialize" && version >= ProtocolVersion::V_2026_07_28.as_str();
        let client_name = meta["io.modelcontextprotocol/clientInfo"]["name"].as_str();
        let client_name = client_name
            .or_else(|| header("user-agent"))
            .unwrap_or_default();
        let cancelled = &params["requestId"];
        Ok(Self {
            id: message["id"].clone(),
            method: METHODS
                .into_iter()
                .find(|known| *known == method)
                .unwrap_or("other"),
            era: if is_modern { MODERN } else { LEGACY },
            version: cut(version, MAX_NAME_BYTES).into(),
            client_name: cut(client_name, MAX_NAME_BYTES).into(),
            cancels: (method == "notifications/cancelled" && is_id(cancelled))
                .then(|| cancelled.clone()),
        })
    }
}

fn is_id(id: &Value) -> bool {
    id.is_i64() || id.as_str().is_some_and(|id| id.len() <= MAX_ID_BYTES)
}

/// Checks the nesting depth and the number of values, without allocating.
fn check_bounds(body: &[u8]) -> Result<(), Refusal> {
    let extent = JsonExtent::of(body);
    if extent.depth > MAX_DEPTH {
        return Err(Refusal::NotRequest(
            "the message nests deeper than 64 levels",
        ));
    }
    if extent.values > MAX_VALUES {
        return Err(Refusal::NotRequest(
            "the message has more than 10000 values",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_structure_counts_against_the_bounds() {
        let fits = |text: String| check_bounds(text.as_bytes()).is_ok();
        assert!(fits("[".repeat(64)) && !fits("[".repeat(65)));
        assert!(fits("[]".repeat(10_000)) && !fits("[]".repeat(10_001)));
        assert!(fits(format!(r#"["\"{}"]"#, "[,".repeat(20_000))));
        assert!(!fits(format!(r#"["\\",{}"#, "[".repeat(64))));
    }
}
