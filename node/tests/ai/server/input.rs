//! Requests that are wrong, too large or too many get the protocol's error, and the worker lives on.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use quorumsql_harness::cluster::binary;
use quorumsql_harness::own_file;
use quorumsql_harness::wait::{equal, wait_for};
use serde_json::{Value, json};

use super::{add_user, output_of, remove_user, with_variables};
use crate::lab::{Answer, Lab, PATIENCE, answer};

const LIST: &str = r#"{"jsonrpc":"2.0","id":1,"method":"tools/list"}"#;
const MODERN: (&str, &str) = ("MCP-Protocol-Version", "2026-07-28");

type Headers<'a> = &'a [(&'a str, &'a str)];

/// Sends `ann`'s request to node 1. `headers` replace the usual ones; an empty value removes one.
fn send(lab: &Lab, line: &str, headers: Headers<'_>, body: &str) -> Answer {
    let authorization = format!("Bearer {}", lab.ann);
    let length = body.len().to_string();
    let usual = [
        ("Host", "proxy.test:6071"),
        ("Authorization", &authorization),
        ("Content-Type", "application/json"),
        ("Content-Length", &length),
        ("Connection", "close"),
    ];
    let kept = usual
        .iter()
        .filter(|(name, _)| headers.iter().all(|(given, _)| given != name));
    let lines = kept.chain(headers).filter(|(_, value)| !value.is_empty());
    let head: String = lines
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let mut stream = lab.tls(1);
    let request = format!("{line} HTTP/1.1\r\n{head}\r\n{body}");
    stream
        .write_all(request.as_bytes())
        .expect("the request is read");
    answer(stream)
}

/// The HTTP status, and the JSON-RPC error's code or 0.
fn codes(answer: &Answer) -> (u16, i64) {
    (
        answer.status,
        answer.body["error"]["code"].as_i64().unwrap_or(0),
    )
}

fn post(lab: &Lab, headers: Headers<'_>, body: &str) -> (u16, i64) {
    codes(&send(lab, "POST /mcp", headers, body))
}

fn modern(method: &str, version: &str, mut params: Value) -> String {
    params["_meta"] = json!({
        "io.modelcontextprotocol/protocolVersion": version,
        "io.modelcontextprotocol/clientCapabilities": {},
    });
    json!({"jsonrpc": "2.0", "id": "a", "method": method, "params": params}).to_string()
}

#[has_steps]
pub(crate) fn check(lab: &mut Lab) {
    let worker = lab.worker(1).expect("a worker");
    step!(heads(lab));
    step!(bodies(lab));
    step!(eras(lab));
    step!(settings(lab));
    step!(paths(lab));
    step!(max_rps(lab));
    step!(max_inflight(lab));
    step!(max_connections(lab));
    step!(bridge(lab));
    step!(the_worker_lives_on(lab, worker));
}

fn the_worker_lives_on(lab: &Lab, worker: u32) {
    assert_eq!(
        lab.worker(1),
        Some(worker),
        "the worker has not been restarted"
    );
    let status = own_file::read_to_string(format!("/proc/{worker}/status")).expect("a process");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let kib: u64 = line
        .expect("a size")
        .trim_matches([' ', '\t', 'k', 'B'])
        .parse()
        .expect("a number");
    assert!(kib < 100 << 10, "the worker has {kib} KiB");
}

fn heads(lab: &Lab) {
    let cases: &[(&str, Headers<'_>, (u16, i64))] = &[
        ("POST /mcp", &[], (200, 0)),
        (
            "POST /mcp/",
            &[("Accept", "*/*"), ("Mcp-Session-Id", "stale")],
            (200, 0),
        ),
        ("POST /", &[], (404, -32600)),
        ("POST /mcp/other", &[], (404, -32600)),
        ("GET /mcp", &[], (405, -32600)),
        ("DELETE /mcp", &[], (405, -32600)),
        (
            "POST /mcp",
            &[("Origin", "https://other.test"), ("Authorization", "")],
            (403, -32600),
        ),
        ("POST /mcp?token=x", &[], (400, -32600)),
        (
            "POST /mcp",
            &[("Authorization", ""), ("Content-Type", "text/plain")],
            (401, -32001),
        ),
        (
            "POST /mcp",
            &[("Authorization", "Bearer qsql_")],
            (401, -32001),
        ),
        (
            "POST /mcp",
            &[("Content-Type", "text/plain")],
            (415, -32600),
        ),
        ("POST /mcp", &[("Accept", "text/html")], (406, -32600)),
    ];
    for (line, headers, expected) in cases {
        assert_eq!(
            codes(&send(lab, line, headers, LIST)),
            *expected,
            "{line} {headers:?}"
        );
    }

    let mut plain = TcpStream::connect(lab.address(1)).expect("the port");
    plain
        .write_all(b"POST /mcp HTTP/1.1\r\n\r\n")
        .expect("a request");
    let mut told = String::new();
    plain.read_to_string(&mut told).expect("an answer");
    assert!(told.ends_with("This port speaks HTTPS\n"), "{told}");

    let mut curl = Command::new("curl");
    curl.args([
        "-s",
        "--noproxy",
        "*",
        "--http2",
        "-w",
        " %{http_version}",
        "--json",
        LIST,
        "--cacert",
    ])
    .arg(lab.ca_file())
    .args([
        "--oauth2-bearer",
        &lab.bob,
        &format!("https://{}/mcp", lab.address(1)),
    ]);
    let listed = output_of(&mut curl, "");
    assert!(
        listed.contains("run_sql_readonly") && listed.ends_with(" 2"),
        "{listed}"
    );
}

fn bodies(lab: &Lab) {
    let call = |arguments: String| {
        let params = format!(r#"{{"name":"list_targets","arguments":{{"x":{arguments}}}}}"#);
        format!(r#"{{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{params}}}"#)
    };
    let large = call(format!("\"{}\"", "x".repeat(2 << 20)));
    for (body, expected) in [
        (String::new(), (400, -32700)),
        (LIST[..20].into(), (400, -32700)),
        (format!("[{LIST},{LIST}]"), (400, -32600)),
        ("7".into(), (400, -32600)),
        (
            r#"{"jsonrpc":"2.0","id":1,"result":{}}"#.into(),
            (400, -32600),
        ),
        (LIST.replace("2.0", "1.0"), (400, -32600)),
        (LIST.replace(":1,", ":null,"), (400, -32600)),
        (LIST.replace(":1,", ":1.5,"), (400, -32600)),
        (call("[".repeat(400_000)), (400, -32600)),
        (
            call(format!("[{}0]", r#"{"a":0},"#.repeat(100_000))),
            (400, -32600),
        ),
        (large.clone(), (413, -32600)),
        (LIST.replace("tools/list", "foo/bar"), (200, -32601)),
        (
            LIST.replace('}', r#","params":{"cursor":"x"}}"#),
            (200, -32602),
        ),
        (
            r#"{"jsonrpc":"2.0","method":"notifications/initialized"}"#.into(),
            (202, 0),
        ),
    ] {
        assert_eq!(post(lab, &[], &body), expected, "{body:.100}");
    }
    let chunked = [("Content-Length", ""), ("Transfer-Encoding", "chunked")];
    let chunks = format!("{:x}\r\n{large}\r\n0\r\n\r\n", large.len());
    assert_eq!(post(lab, &chunked, &chunks), (413, -32600));

    let deepest = call(format!("{}{}", "[".repeat(61), "]".repeat(61)));
    let result = &send(lab, "POST /mcp", &[], &deepest).body["result"];
    assert_eq!(
        result["structuredContent"]["error"]["details"]["pointer"], "/x",
        "{result}"
    );
}

fn eras(lab: &Lab) {
    let discover = modern("server/discover", MODERN.1, json!({}));
    let found = send(
        lab,
        "POST /mcp",
        &[MODERN, ("Mcp-Method", "server/discover")],
        &discover,
    );
    let versions = &found.body["result"]["supportedVersions"];
    assert_eq!(versions.as_array().map(Vec::len), Some(5), "{found:?}");
    for version in ["2024-11-05", "2025-03-26", "2025-06-18", "2025-11-25"] {
        let client = json!({"name": "test", "version": "1"});
        let params = json!({"protocolVersion": version, "capabilities": {}, "clientInfo": client});
        let body = json!({"jsonrpc": "2.0", "id": 0, "method": "initialize", "params": params});
        let answer = send(lab, "POST /mcp", &[], &body.to_string());
        assert_eq!(answer.body["result"]["protocolVersion"], version);
    }

    let list = ("Mcp-Method", "tools/list");
    let call = modern("tools/call", MODERN.1, json!({"name": "list_targets"}));
    let cases: &[(Headers<'_>, String, (u16, i64))] = &[
        (&[MODERN], discover, (400, -32020)),
        (
            &[MODERN, list],
            modern(list.1, "2025-11-25", json!({})),
            (400, -32020),
        ),
        (
            &[
                MODERN,
                ("Mcp-Method", "tools/call"),
                ("Mcp-Name", "show_users"),
            ],
            call,
            (400, -32020),
        ),
        (&[MODERN, list], LIST.into(), (400, -32602)),
        (
            &[(MODERN.0, "2027-01-01"), list],
            modern(list.1, "2027-01-01", json!({})),
            (400, -32022),
        ),
        (
            &[MODERN, ("Mcp-Method", "foo/bar")],
            modern("foo/bar", MODERN.1, json!({})),
            (404, -32601),
        ),
    ];
    for (headers, body, expected) in cases {
        assert_eq!(post(lab, headers, body), *expected, "{headers:?} {body}");
    }
}

fn settings(lab: &Lab) {
    let variables = [
        ("legacy_enabled", "false", "true"),
        ("allowed_hosts", "proxy.test", ""),
        ("allowed_origins", "https://app.test", ""),
    ];
    with_variables(lab, &variables, || {
        let list = modern("tools/list", MODERN.1, json!({}));
        let with = |header| post(lab, &[MODERN, ("Mcp-Method", "tools/list"), header], &list).0;
        assert_eq!(with(("Origin", "https://app.test")), 200);
        assert_eq!(with(("Origin", "https://app.test.other.test")), 403);
        assert_eq!(with(("Host", "other.test:6071")), 403);
        assert_eq!(
            send(lab, "OPTIONS /mcp", &[("Origin", "https://app.test")], "").status,
            204
        );
        assert_eq!(post(lab, &[], LIST), (400, -32022));
    });
    with_variables(lab, &[("client_cidrs", "192.0.2.0/24", "")], || {
        assert_eq!(post(lab, &[], LIST).0, 403);
    });
    let token = add_user(lab, "remote", "client_cidrs", "'192.0.2.0/24'");
    assert_eq!(lab.request(1, &token, "tools/list", &json!({})).status, 403);
    remove_user(lab, "remote");
}

/// A compatible path shows one group of tools, with dots in the names, and has a separate token.
fn paths(lab: &Lab) {
    with_variables(lab, &[("query_endpoint_auth", "old-token", "")], || {
        let old = [("Authorization", "Bearer old-token")];
        let listed = send(lab, "POST /mcp/query", &old, LIST).body.to_string();
        assert!(
            listed.contains(r#""name":"catalog.search""#) && !listed.contains("show_queries"),
            "{listed}"
        );
        assert_eq!(post(lab, &old, LIST).0, 401);
        assert_eq!(send(lab, "POST /mcp/stats", &old, LIST).status, 401);
    });
    let params = json!({"name": "list_targets"});
    let call = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params});
    assert_eq!(
        codes(&send(lab, "POST /mcp/stats", &[], &call.to_string())),
        (200, -32602)
    );
}

fn max_rps(lab: &Lab) {
    let token = add_user(lab, "eager", "max_rps", "1");
    let status = |token: &str| lab.request(1, token, "ping", &json!({})).status;
    assert_eq!(status(&token), 200);
    assert!((0..100).any(|_| status(&token) == 429));
    assert_eq!(status(&lab.bob), 200);
    wait_for("the rate to allow a request", PATIENCE, || {
        equal(status(&token), 200)
    });
    remove_user(lab, "eager");
}

/// A request whose body does not come stays in work.
fn max_inflight(lab: &Lab) {
    let status = |token: &str| lab.request(1, token, "ping", &json!({})).status;
    with_variables(lab, &[("max_inflight", "1", "64")], || {
        let head = format!(
            "POST /mcp HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {}\r\nExpect: 100-continue\r\n\
             Content-Type: application/json\r\nContent-Length: 9\r\n\r\n",
            lab.ann
        );
        let mut slow = lab.tls(1);
        slow.write_all(head.as_bytes()).expect("a head");
        let mut line = [0; 12];
        slow.read_exact(&mut line).expect("an answer");
        assert_eq!(&line, b"HTTP/1.1 100");
        assert_eq!(status(&lab.bob), 503);
        drop(slow);
        wait_for("room for a request", PATIENCE, || {
            equal(status(&lab.bob), 200)
        });
    });
}

fn max_connections(lab: &Lab) {
    let open = "SELECT Variable_Value FROM stats_mcp_global WHERE Variable_Name = 'mcp_active_connections'";
    lab.await_rows(1, open, &[&["0"]]);
    with_variables(lab, &[("max_connections", "1", "256")], || {
        let mut first = lab.tls(1);
        first.flush().expect("a handshake");
        assert!(
            lab.tls(1).write_all(b"POST").is_err(),
            "the second connection is closed"
        );
    });
}

/// `mcp-stdio` answers every request under the request's id, even when the server does not answer.
fn bridge(lab: &Lab) {
    let relay = |token: &str, port: u16, input: &str| {
        let mut bridge = Command::new(binary());
        bridge
            .args([
                "mcp-stdio",
                "--url",
                &format!("https://{}:{port}/mcp", lab.demo.host(1)),
                "--ca",
            ])
            .arg(lab.ca_file())
            .env("QUORUMSQL_MCP_TOKEN", token);
        let answer: Value =
            serde_json::from_str(&output_of(&mut bridge, input)).expect("one answer");
        (answer["id"].clone(), answer["error"]["code"].clone())
    };
    assert_eq!(relay(&lab.bob, 6071, LIST), (json!(1), json!(null)));
    assert_eq!(relay("wrong", 6071, LIST), (json!(1), json!(-32001)));
    assert_eq!(relay(&lab.bob, 6071, "\n{\n"), (json!(null), json!(-32700)));
    // The node's HTTP port, which speaks no TLS.
    assert_eq!(relay(&lab.bob, 6070, LIST), (json!(1), json!(-32603)));
}
