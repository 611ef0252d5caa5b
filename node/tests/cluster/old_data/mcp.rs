//! Compares a node's MCP answers with the answers of the build that wrote the data directory.

use std::process::Command;

use quorumsql_harness::wait::{PATIENCE, wait_for};
use serde_json::{Value, json};

use crate::support::{admin, run};
use crate::upgrade::done;

/// `kept` is JSON with a valid token, a revoked one, and calls with their results. The databases are
/// gone, so a call that finds indexed text must fail for the lack of its check.
pub(super) fn assert_mcp_answers(host: &str, kept: &str) {
    let unchecked = json!({"error": {"code": "BACKEND_UNAVAILABLE"}});
    assert_answers(host, kept, |result| {
        let has_items = |list: &str| result[list][0]["source_name"].is_string();
        match ["results", "docs", "chunks"].into_iter().any(has_items) {
            true => unchecked.clone(),
            false => result.clone(),
        }
    });
}

/// Lets the sources of an upgraded cluster serve unchecked, and compares all results.
pub(super) fn assert_unchecked_mcp_answers(host: &str, kept: &str) {
    let statements = [
        "UPDATE rag_sources SET watermark_json = \
         json_set(coalesce(nullif(watermark_json, ''), '{}'), '$.serve_unchecked', json('true'))",
        "LOAD RAG TO RUNTIME",
    ];
    run(async { done(&mut admin(host).await, &statements).await });
    assert_answers(host, kept, Value::clone);
}

/// `expected` turns a kept result into the one that this build must give.
fn assert_answers(host: &str, kept: &str, expected: impl Fn(&Value) -> Value) {
    let kept: Value = serde_json::from_str(kept).expect("JSON");
    let calls = kept["calls"].as_array().expect("a list of calls");
    for kept_call in calls {
        // The worker starts after the node, and loads the indexes after that.
        let mut last = None;
        wait_for(&kept_call["tool"].to_string(), PATIENCE, || {
            let (status, answer) = call(host, &kept["token"], kept_call);
            let result = &answer["result"]["structuredContent"];
            let is_as_kept = includes(result, &expected(&kept_call["result"]));
            if !is_as_kept && last.replace(answer.clone()).as_ref() != Some(&answer) {
                println!("HTTP {status}: {answer}");
            }
            is_as_kept.then_some(())
        });
    }
    assert_eq!(call(host, &kept["revoked_token"], &calls[0]).0, "401");
}

/// The HTTP status and the body; `null` if there is none.
fn call(host: &str, token: &Value, call: &Value) -> (String, Value) {
    let params = json!({"name": call["tool"], "arguments": call["arguments"]});
    let request = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    let token = token.as_str().expect("a token");
    // The kept certificate names the address at which the directory was written.
    let output = Command::new("curl")
        .args(["--silent", "--insecure", "--max-time", "60"])
        .args(["--write-out", "\n%{http_code}"])
        .args(["--header", &format!("Authorization: Bearer {token}")])
        .args(["--json", &request.to_string()])
        .arg(format!("https://{host}:6071/mcp"))
        .output()
        .expect("curl is installed");
    let printed = String::from_utf8_lossy(&output.stdout);
    let (body, status) = printed.rsplit_once('\n').expect("curl prints a status");
    (
        status.into(),
        serde_json::from_str(body).unwrap_or_default(),
    )
}

/// Whether `found` has all of `kept`. A later build may add fields, and round scores differently.
fn includes(found: &Value, kept: &Value) -> bool {
    match (found, kept) {
        (Value::Object(_), Value::Object(kept)) => {
            kept.iter().all(|(key, kept)| includes(&found[key], kept))
        }
        (Value::Array(found), Value::Array(kept)) => {
            found.len() == kept.len() && found.iter().zip(kept).all(|(a, b)| includes(a, b))
        }
        _ => match (found.as_f64(), kept.as_f64()) {
            (Some(found), Some(score)) if kept.is_f64() => {
                (found - score).abs() <= score.abs() * 1e-4
            }
            _ => found == kept,
        },
    }
}
