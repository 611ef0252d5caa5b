//! The directory of level 5. Beside rows in every module, it has MCP tokens, a harvested catalogue
//! with notes, and the indexes of two retrieval sources. Its databases and its model are gone, so all
//! answers come from what is stored.
//!
//! `level-5-mcp.json` has the tokens, and calls with the results of the build that wrote it.

use std::fs;
use std::process::Command;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::cluster::own_net;
use quorumsql_harness::process::wait_for;
use quorumsql_store::tables::newest_level;
use serde_json::{Value, json};

use super::{assert_contents, layout, start, unpack};
use crate::support::{admin, one, run, text};
use crate::upgrade::{NEXT, PATIENCE, ctl, done, finalize};

const ROWS: &str = include_str!("level-5.txt");
const MCP: &str = include_str!("level-5-mcp.json");

const OF_LEVEL_6: &str = "INSERT INTO mcp_target_profiles \
    (target_id, protocol, hostgroup_id, auth_profile_id, time_zone) VALUES ('z', 'mysql', 1, 'a', 'UTC')";
/// It has a value for each column of level 5.
const POSITIONAL_INSERT: &str = "INSERT INTO genai_endpoints \
    VALUES ('p', 'embedding', 'file:/m', substr('a,b', 1, 2), '', 100, 1, 1, 0, '', 0, '')";

#[test]
fn a_data_directory_of_level_5_keeps_its_rows_history_tokens_and_indexes() {
    let (directory, host) = (unpack(5), format!("{}.1", own_net()));
    let state = directory.path().join("data/state.db");
    let before = layout(&state);
    let node = start(directory.path(), &host, &[]);
    run(assert_contents(&host, ROWS, 0));
    assert_mcp_answers(&host);
    let refused = run(async { admin(&host).await.query_drop(OF_LEVEL_6).await });
    assert!(refused.is_err_and(|error| error.to_string().contains("upgrade finalize")));
    // Masking must not name a secret column of a later level.
    let masked = ctl(&host, &["sql", "-e", "SELECT * FROM genai_endpoints"]);
    assert!(masked.status.success(), "{masked:?}");
    assert_eq!(layout(&state), before, "one can go back");
    drop(node);

    let _node = start(directory.path(), &host, &[NEXT]);
    run(async {
        finalize(&host).await;
        let status = ctl(&host, &["upgrade", "status"]);
        let level = format!("the cluster has feature level {}", newest_level() + 1);
        assert!(status.stdout.starts_with(level.as_bytes()), "{status:?}");
        // The upgrade is a revision of its own.
        assert_contents(&host, ROWS, 1).await;

        let mut conn = admin(&host).await;
        done(&mut conn, &["ROLLBACK CONFIG TO 2 FOR MYSQL QUERY RULES"]).await;
        let rules = "SELECT group_concat(comment) FROM runtime_mysql_query_rules";
        assert_eq!(one(&mut conn, rules).await, "first");

        done(&mut conn, &[POSITIONAL_INSERT, OF_LEVEL_6]).await;
        let sizes = "SELECT DISTINCT max_bytes FROM mcp_target_profiles ORDER BY 1";
        assert_eq!(text(&mut conn, sizes).await, [["40000"], ["100000"]]);
        let targets = text(&mut conn, "SELECT * FROM runtime_mcp_target_profiles").await;
        assert!(
            ["0", "1"].contains(&&*targets[0][18]),
            "`effective` has moved: {targets:?}"
        );
    });
    assert_mcp_answers(&host);
}

#[test]
fn the_snapshot_and_the_feeds_of_level_5_restore_a_lost_state_and_lost_indexes() {
    let (directory, host) = (unpack(5), format!("{}.1", own_net()));
    // Reading its layout has merged the write-ahead log into this file.
    fs::remove_file(directory.path().join("data/state.db")).expect("it is there");
    fs::remove_dir_all(directory.path().join("data/ai")).expect("it is there");
    let _node = start(directory.path(), &host, &[]);
    run(assert_contents(&host, ROWS, 0));
    assert_mcp_answers(&host);
}

fn assert_mcp_answers(host: &str) {
    let kept: Value = serde_json::from_str(MCP).expect("JSON");
    let calls = kept["calls"].as_array().expect("a list of calls");
    for kept_call in calls {
        // The worker starts after the node, and loads the indexes after that.
        let mut last = None;
        wait_for(&kept_call["tool"].to_string(), PATIENCE, || {
            let (status, answer) = call(host, &kept["token"], kept_call);
            let result = &answer["result"]["structuredContent"];
            let is_as_kept = includes(result, &kept_call["result"]);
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
