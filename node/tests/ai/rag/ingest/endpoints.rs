//! An endpoint as Azure has it, behind a proxy, that fails for one text.

use quorumsql_harness::certificates::Authority;
use quorumsql_harness::own_file;
use quorumsql_harness::servers::Embeddings;
use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};

use super::super::control::ctl;
use super::super::lab::insert;
use super::{CLEAR, Content, await_content, await_error, source, stats};
use crate::lab::{Lab, PATIENCE};

/// A source with the default chunks, and a source that sets the size of chunks.
const FITTED: i64 = 72;
const STATED: i64 = 73;

#[has_steps]
pub(in super::super) fn check(lab: &mut Lab) {
    let model = Embeddings::start();
    model.fail_for(Some("poison"));
    lab.on_mariadb(
        "CREATE TABLE leaflets (id INT PRIMARY KEY, body TEXT); INSERT INTO leaflets VALUES (1, 'poison'), \
         (2, CONCAT(REPEAT('Visitors sign in at the desk. ', 12), '\n\nDogs are welcome.'))",
    );
    let row = json!({
        "endpoint_id": "azure", "base_url": model.azure_url(), "max_rps": 10_000, "timeout_ms": 90_000,
        "api_key_ref": format!("file:{}", model.file("key")), "max_tokens": 64,
        "query_prefix": "query: ", "passage_prefix": "passage: ",
    });
    let mut columns = json!({"embedding_json": {"endpoint": "azure", "dim": Embeddings::DIM}});
    let fitted = source(FITTED, "docs", "leaflets", &columns);
    columns["chunking_json"] = json!({"chunk_size": 4000});
    let stated = source(STATED, "docs", "leaflets", &columns);
    lab.load_rag(&format!(
        "{}; {fitted}; {stated}",
        insert("genai_endpoints", &row)
    ));
    stage!(the_certificate_is_checked(lab, &model));
    stage!(refused_and_truncated_chunks_are_shown(lab, &model));
    stage!(refused_chunks_are_retried_through_a_proxy(lab, &model));
    step!(a_renewed_authority_needs_no_load(lab, &model));
    step!(another_prefix_replaces_all_vectors(lab));
    step!(a_model_that_refuses_all_replaces_nothing(lab, &model));
    lab.load_rag(CLEAR);
}

fn the_certificate_is_checked(lab: &Lab, model: &Embeddings) {
    await_error(lab, FITTED, "certificate");

    lab.load_rag(&format!(
        "UPDATE genai_endpoints SET tls_ca = '{}'",
        model.file("ca.pem")
    ));
}

fn refused_and_truncated_chunks_are_shown(lab: &Lab, model: &Embeddings) {
    let sql = "SELECT chunks > 2, chunks - embedded, truncated, refused_chunks, last_error \
               FROM stats_rag_sources ORDER BY source_id";
    lab.await_rows(
        2,
        sql,
        &[
            &["1", "1", "0", "s72:1#0", ""],
            &["0", "1", "1", "s73:1#0", ""],
        ],
    );
    let status = ctl(&lab.demo, 2, "status").out;
    assert!(
        status.contains("s73: the model has refused s73:1#0\ns73: 1 chunks are truncated"),
        "{status}"
    );
    let found = search(lab, "pets");
    assert_eq!(
        found["degraded_reasons"][1],
        "s73 has vectors for 1 of 2 chunks"
    );
    for text in ["passage: poison", "query: pets"] {
        assert!(model.texts().contains(&text.into()), "{text}");
    }
}

fn refused_chunks_are_retried_through_a_proxy(lab: &Lab, model: &Embeddings) {
    assert!(!model.was_proxy());
    lab.load_rag(&format!(
        "UPDATE genai_endpoints SET http_proxy = 'file:{}'",
        model.file("proxy")
    ));
    model.fail_for(None);
    let run = ctl(&lab.demo, 2, "ingest --full");
    assert_eq!(run.code, 0, "{}", run.error);
    wait_for("all vectors", PATIENCE, || {
        search(lab, "pets")["degraded"] == false
    });
    assert!(model.was_proxy());
    assert_eq!(stats(lab, FITTED)["refused_chunks"], json!([]));
}

fn a_renewed_authority_needs_no_load(lab: &Lab, model: &Embeddings) {
    let file = model.file("ca.pem");
    let right = own_file::read_to_string(&file).unwrap();
    // Each search has a text of its own, so that no cache answers.
    let mut searches = 0;
    for (pem, is_trusted) in [(Authority::new("stranger").pem, false), (right, true)] {
        std::fs::write(&file, pem).unwrap();
        wait_for("the renewed authority", PATIENCE, || {
            searches += 1;
            let query = json!({"query_text": format!("dogs {searches}")});
            let found = lab.call(2, &lab.ann, "rag.search_vector", query);
            found.is_ok_and(|found| found["degraded"] == false) == is_trusted
        });
    }
}

fn a_model_that_refuses_all_replaces_nothing(lab: &Lab, model: &Embeddings) {
    // The two texts have this letter. The probe and the prefix do not.
    model.fail_for(Some("i"));
    lab.load_rag(&format!(
        "DELETE FROM rag_sources WHERE source_id = {FITTED}; \
         UPDATE genai_endpoints SET passage_prefix = 'text: '"
    ));
    await_error(lab, STATED, "has refused 2 of 2 chunks");
    lab.await_rows(2, "SELECT embedded FROM stats_rag_sources", &[&["2"]]);
}

fn another_prefix_replaces_all_vectors(lab: &Lab) {
    let old = await_content(lab, (1, STATED), &vec![2], Content::vector_counts);
    lab.load_rag("UPDATE genai_endpoints SET passage_prefix = NULL");
    let id = format!("azure/{}", Embeddings::DIM);
    let models = |content: &Content| content.vectors.keys().cloned().collect::<Vec<_>>();
    let new = await_content(lab, (1, STATED), &vec![id.clone()], models);
    for (text, vector) in old.vectors.values().flatten() {
        assert_ne!(*vector, new.vectors[&id][text]);
    }
}

fn search(lab: &Lab, text: &str) -> Value {
    lab.call(
        2,
        &lab.ann,
        "rag.search_vector",
        json!({"query_text": text}),
    )
    .unwrap()
}
