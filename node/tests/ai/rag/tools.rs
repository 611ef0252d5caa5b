//! The tools: the same answers on all nodes, only from the caller's targets, and also without the
//! model or the node's own index.

use std::fs;
use std::io::Write as _;

use quorumsql_harness::process::signal_pid;
use quorumsql_harness::servers::Embeddings;
use quorumsql_harness::wait::wait_for;
use rusqlite::{Connection, OpenFlags};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::lab::insert;
use crate::lab::{Lab, NODES, PATIENCE, answer};

/// The first two keys are the same number as a double.
const ON_MARIADB: &str = "\
    CREATE TABLE guides (id BIGINT PRIMARY KEY, body TEXT, team TEXT, pin INT); \
    INSERT INTO guides VALUES \
        (9007199254740992, 'The replica lags: look for a long transaction', 'dba', 1), \
        (9007199254740993, 'The disk is full: remove old binary logs', 'dba', 2), \
        (3, 'The certificate has expired: renew it', 'web', 3); \
    CREATE TABLE tickets (id VARBINARY(4) PRIMARY KEY, body TEXT); \
    INSERT INTO tickets VALUES (0xFF00, 'A printer is on fire')";
const ON_POSTGRES: &str = "\
    CREATE TABLE payroll (id TEXT PRIMARY KEY, body TEXT, team TEXT); \
    INSERT INTO payroll VALUES ('o''hara', 'Salaries are on the second disk', 'hr')";
const DISK_FULL: &str = "guides:9007199254740993";

#[has_steps]
pub(super) fn check(lab: &mut Lab) {
    let mut model = Embeddings::start();
    lab.on_mariadb(ON_MARIADB);
    lab.on_postgres(ON_POSTGRES);
    add_sources(lab, &model);
    let expected = stage!(all_nodes_agree(lab));
    step!(callers_find_only_their_targets(lab));
    step!(rules_on_a_target_hold_for_its_sources(lab));
    step!(rows_are_fetched_as_they_are_now(lab));
    add_questions(lab);
    step!(the_catalog_is_searched_by_meaning(lab));
    step!(an_8_bit_copy_gives_the_same_scores(lab, &expected));
    step!(a_node_without_its_index_answers_the_same(lab, &expected));
    model.stop();
    step!(without_the_model_words_answer(lab));

    lab.load_rag("DELETE FROM rag_sources; DELETE FROM genai_endpoints");
    step!(stores_go_with_their_sources(lab));
}

fn stores_go_with_their_sources(lab: &Lab) {
    for node in NODES {
        let store = lab.data_dir(node).join("ai/rag/21.db");
        wait_for("a store's removal", PATIENCE, || !store.exists());
    }
}

fn add_sources(lab: &Lab, model: &Embeddings) {
    let endpoint = json!({
        "endpoint_id": "tools", "base_url": model.base_url(), "model": Embeddings::MODEL,
        "is_cloud": 0, "max_rps": 10_000,
    });
    let source = |id: i64, table: &str, target: &str, metadata: &[&str], fetched: &str| {
        let row = json!({
            "source_id": id, "name": table, "target_id": target, "table_name": table,
            "pk_column": "id", "fetch_columns": fetched, "where_sql": "body <> 'withdrawn'",
            "doc_map_json": {
                "doc_id": {"format": format!("{table}:{{id}}")},
                "body": {"concat": [{"col": "body"}]},
                "metadata": {"pick": metadata},
            },
            "embedding_json": {"enabled": true, "endpoint": "tools", "dim": Embeddings::DIM},
            "watermark_json": {"mode": "hash"}, "refresh_sec": 3600,
        });
        insert("rag_sources", &row)
    };
    let statements = [
        insert("genai_endpoints", &endpoint),
        source(21, "guides", "my", &["team"], "body,team"),
        source(22, "payroll", "pg", &["team"], "team"),
        source(23, "tickets", "my", &[], "body"),
    ];
    lab.load_rag(&statements.join("; "));
}

fn doc_ids(hits: &Value) -> Vec<&str> {
    let hits = hits.as_array().unwrap().iter();
    hits.map(|hit| hit["doc_id"].as_str().unwrap()).collect()
}

/// The hits of each kind of search, with scores.
fn rankings(lab: &Lab, node: usize) -> Result<Vec<Value>, String> {
    let searches = [
        (
            "rag.search_vector",
            json!({"query_text": "no storage space left"}),
        ),
        ("rag.search_fts", json!({"query": "full disks"})),
        ("rag.search_hybrid", json!({"query": "full disks"})),
        (
            "rag.search_hybrid",
            json!({"query": "disks", "mode": "fts_then_vec"}),
        ),
    ];
    let search =
        |(tool, arguments)| Ok(lab.call(node, &lab.ann, tool, arguments)?["results"].take());
    searches.into_iter().map(search).collect()
}

fn all_nodes_agree(lab: &Lab) -> Vec<Value> {
    let complete = |node| {
        let mut last = None;
        wait_for("five vectors", PATIENCE, || {
            let found = rankings(lab, node);
            if let Err(error) = &found
                && last.replace(error.clone()).as_ref() != Some(error)
            {
                println!("node {node}: {error}");
            }
            found.ok().filter(|found| doc_ids(&found[0]).len() == 5)
        })
    };
    let expected = complete(1);
    assert_eq!([complete(2), complete(3)], [&expected; 2].map(Vec::clone));
    assert_eq!(doc_ids(&expected[0])[0], DISK_FULL);
    assert_eq!(doc_ids(&expected[1]), [DISK_FULL, "payroll:o'hara"]);
    assert_eq!(doc_ids(&expected[2])[0], DISK_FULL);
    let filtered = json!({"query": "full disks", "filters": {"metadata": {"team": "web"}}});
    let found = lab
        .call(2, &lab.ann, "rag.search_hybrid", filtered)
        .unwrap();
    assert_eq!(doc_ids(&found["results"]), ["guides:3"]);
    expected
}

fn callers_find_only_their_targets(lab: &Lab) {
    let bob = |tool, arguments| lab.call(3, &lab.bob, tool, arguments);
    let found = bob("rag.search_hybrid", json!({"query": "salaries"})).unwrap();
    assert_eq!(found["stats"]["k_returned"], 4);
    assert!(!found.to_string().contains("payroll"), "{found}");
    let named = json!({"query": "disk", "filters": {"source_names": ["payroll"]}});
    let refusal = bob("rag.search_fts", named).unwrap_err();
    assert_eq!(refusal, "NOT_FOUND: there is no source \"payroll\"");
    let secret = json!({"doc_ids": ["payroll:o'hara"]});
    assert_eq!(
        bob("rag.get_docs", secret.clone()).unwrap()["docs"],
        json!([])
    );
    let refusal = bob("rag.fetch_from_source", secret).unwrap_err();
    assert!(refusal.starts_with("NOT_FOUND"), "{refusal}");

    let body = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/list"}).to_string();
    let mut stream = lab.tls(1);
    let request = format!(
        "POST /mcp/rag HTTP/1.1\r\nHost: {}\r\nAuthorization: Bearer {}\r\nConnection: close\r\n\
         Content-Type: application/json\r\nAccept: application/json, text/event-stream\r\n\
         MCP-Protocol-Version: 2025-11-25\r\nContent-Length: {}\r\n\r\n{body}",
        lab.address(1),
        lab.bob,
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let listed = answer(stream).body;
    let tools = listed["result"]["tools"].as_array().unwrap().iter();
    let names: Vec<_> = tools.map(|tool| tool["name"].as_str().unwrap()).collect();
    let is_search = |name: &&str| name.starts_with("rag.") && !name.contains("admin");
    assert!(names.len() == 6 && names.iter().all(is_search), "{names:?}");
}

/// Runs `check` while only this rule is in force.
fn with_rule(lab: &Lab, mut rule: Value, check: impl FnOnce()) {
    (rule["rule_id"], rule["active"]) = (21.into(), 1.into());
    let load = "LOAD MCP QUERY RULES TO RUNTIME FORCE WAIT ALL";
    lab.admin(1, &format!("{}; {load}", insert("mcp_query_rules", &rule)));
    check();
    lab.admin(1, &format!("DELETE FROM mcp_query_rules; {load}"));
}

fn rules_on_a_target_hold_for_its_sources(lab: &Lab) {
    let call = |tool: &str, arguments| lab.call(2, &lab.ann, tool, arguments);
    let only = |source: &str| json!({"query": "disk", "filters": {"source_names": [source]}});
    let hits = |arguments| call("rag.search_fts", arguments).unwrap()["results"].take();
    let disk = json!({"query": "disk"});
    let both = [DISK_FULL, "payroll:o'hara"];
    for (column, value, closed, open) in [
        ("target_id", "pg", "payroll", "guides"),
        ("target_id", "my", "guides", "payroll"),
        ("schemaname", "public", "payroll", "guides"),
    ] {
        with_rule(lab, json!({column: value, "error_msg": "closed"}), || {
            for (tool, arguments, list) in [
                ("rag.search_fts", disk.clone(), "results"),
                ("rag.search_hybrid", disk.clone(), "results"),
                (
                    "rag.search_vector",
                    json!({"query_text": "disk"}),
                    "results",
                ),
                ("rag.get_docs", json!({"doc_ids": both}), "docs"),
                (
                    "rag.get_chunks",
                    json!({"chunk_ids": both.map(|id| format!("{id}#0"))}),
                    "chunks",
                ),
                ("rag.fetch_from_source", json!({"doc_ids": both}), "rows"),
                ("rag.admin.stats", json!({}), "sources"),
            ] {
                let found = call(tool, arguments).unwrap()[list].to_string();
                assert!(found.contains(open) && !found.contains(closed), "{found}");
            }
            let present = both.iter().find(|id| id.starts_with(closed));
            for (tool, arguments) in [
                ("rag.search_fts", only(closed)),
                ("rag.admin.sync", json!({"name": closed})),
                ("rag.fetch_from_source", json!({"doc_ids": [present]})),
                ("rag.fetch_from_source", json!({"doc_ids": ["absent"]})),
            ] {
                assert_eq!(call(tool, arguments), Err("BLOCKED_BY_RULE: closed".into()));
            }
        });
    }
    with_rule(lab, json!({"db_username": "agent", "OK_msg": "no"}), || {
        assert_eq!(
            call("rag.search_fts", disk.clone()).unwrap()["message"],
            "no"
        );
    });
    with_rule(
        lab,
        json!({"target_id": "pg", "attributes": {"max_rows": 1}}),
        || {
            assert_eq!(doc_ids(&hits(disk.clone())).len(), 1);
            let others = json!({"query": "disk replica", "filters": {"source_ids": [21]}});
            assert_eq!(doc_ids(&hits(others)).len(), 2);
        },
    );
    let rewrite = json!({"target_id": "my", "match_pattern": "disk", "replace_pattern": "renew"});
    with_rule(lab, rewrite, || {
        assert_eq!(doc_ids(&hits(disk.clone())), ["payroll:o'hara"]);
        assert_eq!(doc_ids(&hits(only("guides"))), ["guides:3"]);
    });

    let policy = |word: &str| {
        let load = "LOAD MCP VARIABLES TO RUNTIME WAIT ALL";
        lab.admin(1, &format!("SET mcp-default_policy = '{word}'; {load}"));
    };
    with_rule(lab, json!({"target_id": "my"}), || {
        policy("block");
        assert_eq!(doc_ids(&hits(disk.clone())), [DISK_FULL]);
        policy("allow");
    });
}

fn rows_are_fetched_as_they_are_now(lab: &Lab) {
    let fetch = |arguments| lab.call(2, &lab.ann, "rag.fetch_from_source", arguments);
    lab.on_mariadb(
        "UPDATE guides SET team = 'ops' WHERE pin = 2; UPDATE guides SET body = 'withdrawn' WHERE id = 3",
    );
    let ids = [DISK_FULL, "guides:3", "guides:4", "tickets:FF00"];
    let found = fetch(json!({"doc_ids": ids})).unwrap();
    let expected = json!({"body": "The disk is full: remove old binary logs", "team": "ops"});
    assert_eq!(found["rows"][0]["row"], expected, "{found}");
    assert_eq!(
        found["rows"][1]["row"]["body"], "A printer is on fire",
        "{found}"
    );
    assert_eq!(found["missing"], json!(["guides:4", "guides:3"]));
    let first = fetch(json!({"doc_ids": ids, "limits": {"max_rows": 1}})).unwrap();
    assert_eq!(
        (doc_ids(&first["rows"]), &first["truncated"]),
        (vec![DISK_FULL], &json!(true))
    );
    let of_postgres = json!({"doc_ids": ["payroll:o'hara"]});
    assert_eq!(
        fetch(of_postgres).unwrap()["rows"][0]["row"],
        json!({"team": "hr"})
    );

    for (arguments, expected) in [
        (
            json!({"doc_ids": [DISK_FULL], "columns": ["pin"]}),
            "FORBIDDEN",
        ),
        (
            json!({"doc_ids": [DISK_FULL, "payroll:o'hara"]}),
            "INVALID_ARGUMENT: target_id",
        ),
    ] {
        let refusal = fetch(arguments).unwrap_err();
        assert!(refusal.starts_with(expected), "{refusal}");
    }
    // The later steps expect the hits that were indexed.
    lab.on_mariadb(
        "UPDATE guides SET team = 'dba' WHERE pin = 2; \
         UPDATE guides SET body = 'The certificate has expired: renew it' WHERE id = 3",
    );
}

fn add_questions(lab: &Lab) {
    lab.call(
        1,
        &lab.ann,
        "discovery.run_static",
        json!({"target_id": "my"}),
    )
    .unwrap();
    for question in [
        "Which customers place the most orders?",
        "When was a backup made?",
    ] {
        let entry = json!({
            "target_id": "my", "title": "", "question_nl": question, "template": {"sql": "SELECT 1"},
        });
        lab.call(1, &lab.ann, "llm.question_template_add", entry)
            .unwrap();
    }
}

fn the_catalog_is_searched_by_meaning(lab: &Lab) {
    // The first search has the entries embedded, and does not wait long for that.
    let found = wait_for("the model", PATIENCE, || {
        let found = lab.call(2, &lab.bob, "llm.search", json!({"query": "top buyers"}));
        Some(found.unwrap()).filter(|found| found["degraded"] != true)
    });
    let questions = found["results"].as_array().unwrap().iter();
    let questions: Vec<_> = questions.map(|entry| &entry["question_nl"]).collect();
    assert_eq!(questions, ["Which customers place the most orders?"]);
}

fn an_8_bit_copy_gives_the_same_scores(lab: &Lab, expected: &[Value]) {
    for (bytes, kind) in [(0, "flat_8bit"), (256 << 20, "flat")] {
        let set = format!("SET genai-flat_max_bytes = {bytes}; LOAD GENAI VARIABLES TO RUNTIME");
        lab.admin(1, &set);
        wait_for(kind, PATIENCE, || {
            let found = lab.call(
                1,
                &lab.ann,
                "rag.search_vector",
                json!({"query_text": "disk"}),
            );
            found.unwrap()["stats"]["index"]["kind"] == kind
        });
        assert_eq!(rankings(lab, 1).unwrap(), expected);
    }
}

fn a_node_without_its_index_answers_the_same(lab: &Lab, expected: &[Value]) {
    let node = lab.leader(1) % NODES.len() + 1;
    let store = lab.data_dir(node).join("ai/rag/21.db");
    let old = lab.worker(node).unwrap();
    let aside = store.with_extension("aside");
    for suffix in ["db", "db-wal", "db-shm"] {
        fs::remove_file(store.with_extension(suffix)).unwrap();
    }
    // A link to a folder cannot be opened, and can be replaced in one step.
    std::os::unix::fs::symlink(".", &store).unwrap();
    signal_pid(old, Signal::KILL);
    wait_for("a new worker", PATIENCE, || {
        lab.worker(node).filter(|pid| *pid != old)
    });
    lab.await_service(node);
    assert_eq!(rankings(lab, node).unwrap(), expected, "a peer answers");

    fs::write(&aside, [7; 9000]).unwrap();
    fs::rename(&aside, &store).unwrap();
    wait_for("the damaged store to be made again", PATIENCE, || {
        let store = Connection::open_with_flags(&store, OpenFlags::SQLITE_OPEN_READ_ONLY).ok()?;
        let count = store.query_row("SELECT count(*) FROM vectors", [], |row| row.get(0));
        (count == Ok(3)).then_some(())
    });
    assert_eq!(rankings(lab, node).unwrap(), expected);
}

fn without_the_model_words_answer(lab: &Lab) {
    let call = |tool, arguments| lab.call(1, &lab.ann, tool, arguments);
    let found = call("rag.search_hybrid", json!({"query": "printers"})).unwrap();
    assert_eq!(doc_ids(&found["results"]), ["tickets:FF00"]);
    assert_eq!(found["degraded"], true);
    let refusal = call("rag.search_vector", json!({"query_text": "printers"})).unwrap_err();
    assert!(
        refusal.starts_with("UPSTREAM_ERROR: the endpoint tools"),
        "{refusal}"
    );
    let found = call("llm.search", json!({"target_id": "my", "query": "backups"})).unwrap();
    assert_eq!(
        found["results"][0]["question_nl"],
        "When was a backup made?"
    );
    assert_eq!(found["degraded"], true);
}
