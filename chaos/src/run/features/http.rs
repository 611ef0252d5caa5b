//! The requests of a browser, a script, Prometheus and an agent.

use anyhow::ensure;

use super::Access;

pub(in crate::run) const CALLS: [Call; 7] = [
    Call {
        feature: "console, page",
        request: Request::Get("6080/"),
        expected: "<title>",
    },
    Call {
        feature: "console, overview",
        request: Request::Get("6080/api/v1/overview"),
        expected: "node1",
    },
    Call {
        feature: "REST",
        request: Request::Get("6080/api/v1/cluster"),
        expected: "node1",
    },
    Call {
        feature: "metrics",
        request: Request::Get("6070/metrics"),
        expected: "quorumsql_raft_has_quorum",
    },
    Call {
        feature: "MCP",
        request: Request::Tool("run_sql_readonly", r#"{"sql": "SELECT body FROM notes"}"#),
        expected: "The disk is full",
    },
    Call {
        feature: "retrieval by words",
        request: Request::Tool("rag.search_fts", r#"{"query": "disk", "k": 1}"#),
        expected: "1#0",
    },
    Call {
        feature: "retrieval by meaning",
        request: Request::Tool(
            "rag.search_vector",
            r#"{"query_text": "no storage left", "k": 1}"#,
        ),
        expected: "1#0",
    },
];

pub(in crate::run) struct Call {
    pub(in crate::run) feature: &'static str,
    request: Request,
    /// A part of the right answer.
    expected: &'static str,
}

enum Request {
    /// Port and path.
    Get(&'static str),
    /// An MCP tool and its arguments.
    Tool(&'static str, &'static str),
}

impl Call {
    pub(in crate::run) async fn send(&self, access: &Access, host: &str) -> anyhow::Result<()> {
        let request = match self.request {
            Request::Get(place) => access
                .http
                .get(format!("http://{host}:{place}"))
                .basic_auth("stats", Some("stats")),
            Request::Tool(name, arguments) => {
                let params = format!(r#"{{"name": "{name}", "arguments": {arguments}}}"#);
                let body = format!(
                    r#"{{"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {params}}}"#
                );
                access
                    .http
                    .post(format!("https://{host}:6071/mcp"))
                    .bearer_auth(&access.mcp_token)
                    .header("Content-Type", "application/json")
                    .body(body)
            }
        };
        let answer = request.send().await?;
        let status = answer.status();
        let text = answer.text().await?;
        ensure!(
            status.is_success() && text.contains(self.expected),
            "{status}: {text:.500}"
        );
        Ok(())
    }
}
