//! The tokens that a node accepts, the user of each token, and changes of the issuer's keys.

use std::io::{Read as _, Write as _};
use std::time::Instant;

use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};

use super::issuer::{Issuer, Key, RESOURCE, now};
use super::{load_users, set_issuer};
use crate::lab::{Answer, Lab, NODES, PATIENCE};

const ERROR: &str =
    "SELECT Variable_Value FROM stats_mcp_global WHERE Variable_Name = 'mcp_oauth_error'";

/// Waits until all nodes take the issuer's tokens.
pub(super) fn await_keys(lab: &Lab, issuer: &Issuer) {
    let token = issuer.token(json!({}));
    for node in NODES {
        wait_for("the issuer's keys", PATIENCE, || {
            let answer = lab.request(node, &token, "tools/list", &json!({}));
            answer.status == 200
        });
    }
}

#[has_steps]
pub(super) fn check(lab: &Lab, issuer: &Issuer) {
    assert_eq!(list(lab, &lab.bob).status, 200, "own tokens keep working");
    step!(a_client_is_led_to_the_issuer(lab, issuer));
    step!(scopes_are_told_and_the_audience_can_differ(lab, issuer));
    step!(every_flaw_is_refused(lab, issuer));
    step!(the_first_matching_user_is_taken(lab, issuer));
}

#[has_steps]
pub(super) fn check_keys(lab: &Lab, issuer: &mut Issuer) {
    step!(a_new_key_replaces_the_old(lab, issuer));
    step!(unknown_keys_cause_few_fetches(lab, issuer));
    step!(metadata_of_another_issuer_is_not_used(lab, issuer));
}

fn a_new_key_replaces_the_old(lab: &Lab, issuer: &mut Issuer) {
    for id in ["second", "second"] {
        let old = issuer.token(json!({}));
        issuer.rotate(id);
        let new = issuer.token(json!({}));
        wait_for("the new key", PATIENCE, || {
            let answer = lab.request(2, &new, "tools/list", &json!({}));
            answer.status == 200
        });
        assert_eq!(lab.request(2, &old, "tools/list", &json!({})).status, 401);
    }
}

pub(super) fn an_issuer_needs_https(lab: &Lab, issuer: &Issuer) {
    // Name the issuer's listener by an address outside loopback.
    let remote = issuer.url.replace("127.0.0.1", "0.0.0.0");
    let load = |issuer: &str| {
        let sql = format!("SET mcp-oauth_issuer = '{issuer}'; LOAD MCP VARIABLES TO RUNTIME");
        lab.try_admin(1, &sql).unwrap_err()
    };
    let of_node = lab.try_admin(1, &format!("SET NODE 1 mcp-oauth_issuer = '{remote}'"));
    for (refusal, expected) in [
        (load(&remote), "needs HTTPS"),
        (of_node.unwrap_err(), "needs HTTPS"),
        (load(&issuer.url), "needs mcp-oauth_resource"),
    ] {
        assert!(refusal.contains(expected), "{refusal}");
    }
    let answer = without_token(lab, "GET /.well-known/oauth-protected-resource/mcp");
    assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
}

fn list(lab: &Lab, token: &str) -> Answer {
    lab.request(1, token, "tools/list", &json!({}))
}

/// The head and the body of the answer to a method and a path.
fn without_token(lab: &Lab, request: &str) -> String {
    let mut stream = lab.tls(1);
    let mut answer = Vec::new();
    let request = format!("{request} HTTP/1.1\r\nHost: mcp.test\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let _cut = stream.read_to_end(&mut answer);
    String::from_utf8(answer).unwrap()
}

fn a_client_is_led_to_the_issuer(lab: &Lab, issuer: &Issuer) {
    let refusal = without_token(lab, "POST /mcp");
    let challenge = "www-authenticate: Bearer realm=\"quorumsql\", \
        resource_metadata=\"https://mcp.test/.well-known/oauth-protected-resource/db/mcp\"\r\n";
    assert!(refusal.contains(challenge), "{refusal}");
    for path in ["/db/mcp", "/mcp", ""] {
        let answer = without_token(
            lab,
            &format!("GET /.well-known/oauth-protected-resource{path}"),
        );
        let metadata: Value = serde_json::from_str(answer.lines().last().unwrap()).unwrap();
        assert_eq!(metadata["resource"], RESOURCE, "{answer}");
        assert_eq!(metadata["authorization_servers"], json!([issuer.url]));
    }
}

fn scopes_are_told_and_the_audience_can_differ(lab: &Lab, issuer: &Issuer) {
    let load = |scopes: &str, audience: &str| {
        let sql = format!(
            "SET mcp-oauth_scopes = '{scopes}'; SET mcp-oauth_audience = '{audience}'; \
             LOAD MCP VARIABLES TO RUNTIME"
        );
        lab.try_admin(1, &sql)
    };
    assert!(load("a\"b", "").unwrap_err().contains("without quotes"));
    load("openid api://app/read", "app").unwrap();
    let refusal = without_token(lab, "POST /mcp");
    assert!(refusal.contains(r#", scope="openid api://app/read""#));
    let metadata = without_token(lab, "GET /.well-known/oauth-protected-resource");
    assert!(metadata.contains(r#""scopes_supported":["openid","api://app/read"]"#));
    let status = |audience: &str| list(lab, &issuer.token(json!({"aud": audience}))).status;
    assert_eq!(["app", "other", RESOURCE].map(status), [200, 401, 401]);
    let stranger = issuer.token(json!({"aud": "app", "groups": []}));
    let mut refusal = Vec::new();
    let _cut = lab
        .send(1, &stranger, "tools/list", &json!({}))
        .read_to_end(&mut refusal);
    let refusal = String::from_utf8(refusal).unwrap();
    let challenge = "www-authenticate: Bearer realm=\"quorumsql\", error=\"insufficient_scope\", \
        resource_metadata=\"https://mcp.test/.well-known/oauth-protected-resource/db/mcp\", \
        scope=\"openid api://app/read\"\r\n";
    assert!(
        refusal.starts_with("HTTP/1.1 403") && refusal.contains(challenge),
        "{refusal}"
    );
    load("", "").unwrap();
}

fn every_flaw_is_refused(lab: &Lab, issuer: &Issuer) {
    let with = |changes| issuer.token(changes);
    let with_header = |header| issuer.key.sign(&header, &issuer.claims(json!({})));
    let unsigned = with_header(json!({"alg": "none"}));
    for (token, hint) in [
        (with(json!({"aud": "https://other.test"})), "audience"),
        (with(json!({"iss": "https://other.test"})), "issuer is not"),
        (with(json!({"exp": now() - 2})), "expired"),
        (with(json!({"nbf": now() + 3600})), "not valid yet"),
        (with(json!({"cnf": {"jkt": "x"}})), "bound to a key"),
        (with(json!({"aud": null})), "needs the claims"),
        (with(json!({"aud": 1})), "needs the claims"),
        (with(json!({"iss": null})), "needs the claims"),
        (with(json!({"exp": null})), "needs the claims"),
        (with(json!({"sub": null})), "needs the claims"),
        (
            issuer.token_by(&Key::new(issuer.key.id), json!({})),
            "no key",
        ),
        (with_header(json!({"alg": "HS256"})), "no key"),
        (
            with_header(json!({"alg": "EdDSA", "crit": ["x"]})),
            "unknown",
        ),
        (
            format!("{}.", unsigned.rsplit_once('.').unwrap().0),
            "unknown",
        ),
    ] {
        let Answer { status, body } = list(lab, &token);
        let found = body["error"]["data"]["hint"].as_str().unwrap_or_default();
        assert!(status == 401 && found.contains(hint), "{hint}: {body}");
    }
    for token in [
        with(json!({"aud": ["https://other.test", RESOURCE]})),
        with(json!({"nbf": now() + 30})),
        with_header(json!({"alg": "EdDSA"})),
    ] {
        assert_eq!(list(lab, &token).status, 200, "{token}");
    }
}

fn the_first_matching_user_is_taken(lab: &Lab, issuer: &Issuer) {
    load_users(
        lab,
        r#"INSERT INTO mcp_users (name, targets, scopes, claims, active) VALUES
           ('o-2', 'my', 'query:meta', '{"groups": "sales"}', 1),
           ('o-1', 'pg', 'query:meta', '{"groups": "sales", "level": 3}', 1),
           ('o-0', '*', 'query:meta', '{"groups": "sales"}', 0),
           ('o-', '*', 'query:meta', '{}', 1)"#,
    );
    for (claims, target) in [
        (json!({"groups": ["sales"], "level": 3}), "pg"),
        (json!({"groups": ["sales"], "level": 2}), "my"),
        (json!({"groups": "sales"}), "my"),
    ] {
        let listed = lab.call(1, &issuer.token(claims), "list_targets", json!({}));
        let targets = listed.unwrap()["targets"].take();
        assert!(
            targets[0]["target_id"] == target && targets[1].is_null(),
            "{targets}"
        );
    }
    for groups in [json!(["Sales"]), json!([]), json!(null)] {
        let token = issuer.token(json!({"groups": groups}));
        assert_eq!(list(lab, &token).status, 403, "{groups}");
    }
    let broken =
        "UPDATE mcp_users SET claims = 'sales' WHERE name = 'o-2'; LOAD MCP USERS TO RUNTIME";
    let refusal = lab.try_admin(1, broken).unwrap_err();
    assert!(refusal.contains("(o-2): claims must be"), "{refusal}");
    load_users(
        lab,
        "DELETE FROM mcp_users WHERE name IN ('o-', 'o-0', 'o-1', 'o-2')",
    );
}

fn unknown_keys_cause_few_fetches(lab: &Lab, issuer: &Issuer) {
    let token = issuer.token_by(&Key::new("unknown"), json!({}));
    let started = Instant::now();
    let before = issuer.fetches();
    for _ in 0..30 {
        assert_eq!(list(lab, &token).status, 401);
    }
    let fetches = issuer.fetches() - before;
    let seconds = started.elapsed().as_secs();
    // The burst, what the budget has earned, and the scheduled fetches of three nodes.
    let allowed = 3 + (1 + seconds / 10) + 3 * (1 + seconds / 60);
    assert!(fetches <= allowed, "{fetches} fetches in {seconds} s");
}

fn metadata_of_another_issuer_is_not_used(lab: &Lab, issuer: &Issuer) {
    let other = format!("{}/", issuer.url);
    set_issuer(lab, &other, RESOURCE);
    wait_for("the error", PATIENCE, || {
        let error = lab.admin(1, ERROR).remove(0).remove(0);
        error.contains("is not mcp-oauth_issuer")
    });
    let token = issuer.token(json!({"iss": other}));
    assert_eq!(list(lab, &token).status, 503);
    assert_eq!(list(lab, &lab.bob).status, 200);
    let problem = "SELECT DISTINCT subject FROM stats_problems WHERE kind = 'issuer_failing'";
    lab.await_rows(1, problem, &[&["OAuth issuer"]]);
    set_issuer(lab, "", "");
    assert_eq!(list(lab, &token).status, 401);
    lab.await_rows(1, ERROR, &[&[""]]);
}
