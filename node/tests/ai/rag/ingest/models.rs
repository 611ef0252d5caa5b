//! A source changes from an endpoint to a folder, whose files come late.

use std::os::unix::fs::symlink;

use quorumsql_harness::servers::Embeddings;
use quorumsql_harness::wait::wait_for;
use serde_json::json;

use super::super::lab::insert;
use super::super::local::{ROUNDING, difference, url};
use super::{CLEAR, Content, await_content, await_error, endpoint, source};
use crate::lab::{Lab, NODES, PATIENCE};

const SOURCE: i64 = 71;

pub(in super::super) fn check(lab: &mut Lab) {
    let mut model = Embeddings::start();
    let folder = tempfile::tempdir().unwrap();
    lab.on_mariadb(
        "CREATE TABLE hints (id INT PRIMARY KEY, body TEXT); \
         INSERT INTO hints VALUES (1, 'The replica lags'), (2, 'The disk is full')",
    );
    let embedding = json!({"embedding_json": {"endpoint": "minilm", "dim": Embeddings::DIM}});
    let hints = source(SOURCE, "docs", "hints", &embedding);
    lab.load_rag(&format!("{}; {hints}", endpoint(&model)));
    await_content(lab, (1, SOURCE), &vec![2], Content::vector_counts);

    let local =
        json!({"endpoint_id": "local", "base_url": url(folder.path()), "timeout_ms": 90_000});
    let change =
        "UPDATE rag_sources SET embedding_json = replace(embedding_json, 'minilm', 'local')";
    lab.load_rag(&format!("{}; {change}", insert("genai_endpoints", &local)));
    await_error(lab, SOURCE, "model.onnx cannot be read");
    // The old model goes on answering, also for new rows.
    lab.on_mariadb("INSERT INTO hints VALUES (3, 'The certificate has expired')");
    let old = await_content(lab, (1, SOURCE), &vec![3], Content::vector_counts);
    assert_eq!(nearest(lab, 2, "renew TLS").unwrap(), "s71:3");

    model.stop();
    for name in ["tokenizer.json", "model.onnx"] {
        symlink(Embeddings::folder().join(name), folder.path().join(name)).unwrap();
    }
    let id = format!("{}/{}", url(folder.path()), Embeddings::DIM);
    for node in NODES {
        let models = |content: &Content| content.vectors.keys().cloned().collect::<Vec<_>>();
        let new = await_content(lab, (node, SOURCE), &vec![id.clone()], models);
        assert_eq!(new.documents, old.documents);
        for (text, vector) in old.vectors.values().flatten() {
            assert!(difference(vector, &new.vectors[&id][text]) < ROUNDING);
        }
    }
    // A follower embeds queries locally.
    let node = lab.leader(1) % NODES.len() + 1;
    let found = wait_for("the model", PATIENCE, || {
        nearest(lab, node, "no space left").ok()
    });
    assert_eq!(found, "s71:2");

    // The end of a text is searched, too, although it is beyond the model's window.
    lab.load_rag("UPDATE genai_endpoints SET max_tokens = 32");
    lab.on_mariadb(
        "INSERT INTO hints VALUES (4, CONCAT(REPEAT('Sign in here. ', 7), '\n\nDogs are welcome.'))",
    );
    let sql = "SELECT chunks, embedded, truncated FROM stats_rag_sources";
    lab.await_rows(node, sql, &[&["5", "5", "0"]]);
    assert_eq!(nearest(lab, node, "may I bring my pet?").unwrap(), "s71:4");
    lab.load_rag(CLEAR);
}

fn nearest(lab: &Lab, node: usize, text: &str) -> Result<String, String> {
    let found = lab.call(
        node,
        &lab.ann,
        "rag.search_vector",
        json!({"query_text": text}),
    )?;
    Ok(found["results"][0]["doc_id"].as_str().unwrap().into())
}
