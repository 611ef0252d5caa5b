//! Rows that are skipped, and sources that do not fit their table or model.

use std::collections::BTreeMap;

use quorumsql_harness::servers::Embeddings;
use quorumsql_harness::wait::wait_for;
use serde_json::json;

use super::{CLEAR, Content, await_content, await_error, endpoint, source, stats};
use crate::lab::{Lab, PATIENCE};

const ON_MARIADB: &str = "\
    CREATE TABLE files (id INT PRIMARY KEY, body LONGBLOB); \
    INSERT INTO files VALUES (1, 'text'), (2, REPEAT('large ', 800000)), (3, 0xFFD8FF), (4, 'more'); \
    CREATE TABLE pages (id INT PRIMARY KEY, body TEXT); \
    INSERT INTO pages SELECT id, note FROM orders WHERE id BETWEEN 11 AND 50";
const ON_POSTGRES: &str = r"
    CREATE TABLE files (id INT PRIMARY KEY, body BYTEA);
    INSERT INTO files VALUES
        (1, 'text'), (2, repeat('large ', 800000)::bytea), (3, '\xFFD8FF'), (4, 'more')";

#[has_steps]
pub(in super::super) fn check(lab: &mut Lab) {
    let model = Embeddings::start();
    lab.on_mariadb(ON_MARIADB);
    lab.on_postgres(ON_POSTGRES);
    let misspelt = json!({"doc_map_json": {"body": {"concat": [{"col": "bdoy"}]}}});
    let statements = [
        endpoint(&model),
        source(61, "docs", "files", &json!({})),
        source(62, "pg", "files", &json!({})),
        source(63, "docs", "pages", &misspelt),
        source(
            64,
            "pg",
            "files",
            &json!({"watermark_json": {"column": "changed_at"}}),
        ),
        source(
            65,
            "docs",
            "pages",
            &json!({"embedding_json": {"endpoint": "minilm", "dim": 768}}),
        ),
        source(67, "docs", "pages", &json!({"pk_column": "body"})),
    ];
    lab.load_rag(&statements.join("; "));
    step!(bad_rows_are_skipped_until_they_are_mended(lab));
    step!(mistakes_are_named(lab));
    lab.load_rag(CLEAR);
}

fn keys(content: &Content) -> String {
    content
        .documents
        .keys()
        .cloned()
        .collect::<Vec<_>>()
        .join(" ")
}

fn bad_rows_are_skipped_until_they_are_mended(lab: &Lab) {
    let expect = |source, documents: &str, skipped: [(&str, &str); 2]| {
        let skipped = BTreeMap::from(skipped.map(|(key, why)| (key.to_owned(), why.to_owned())));
        let expected = (documents.to_owned(), skipped);
        await_content(lab, (1, source), &expected, |it| {
            (keys(it), it.skipped.clone())
        });
    };
    for source in [61, 62] {
        expect(source, "1 4", [("2", "too_large"), ("3", "not_text")]);
        wait_for("the counts", PATIENCE, || {
            let stats = stats(lab, source);
            (stats["docs"] == 2).then(|| {
                assert_eq!(
                    stats["skipped"],
                    json!({"not_text": 1, "too_large": 1}),
                    "{stats}"
                )
            })
        });
    }
    let mend = "UPDATE files SET body = 'small' WHERE id = 2";
    lab.on_mariadb(&format!(
        "{mend}; UPDATE files SET body = 0x00 WHERE id = 1"
    ));
    lab.on_postgres(&format!(
        r"{mend}; UPDATE files SET body = '\x00' WHERE id = 1"
    ));
    for source in [61, 62] {
        expect(source, "2 4", [("1", "not_text"), ("3", "not_text")]);
    }
}

fn mistakes_are_named(lab: &Lab) {
    await_error(lab, 63, "bdoy");
    await_error(lab, 64, "changed_at");
    await_error(lab, 65, "dimension 384, but embedding_json.dim is 768");
    await_error(lab, 67, "pk_column body is not unique");
    let counts = |content: &Content| (content.documents.len(), content.vector_counts());
    await_content(lab, (1, 65), &(40, vec![]), counts);
    lab.load_rag("UPDATE rag_sources SET embedding_json = replace(embedding_json, '768', '384')");
    // All rows have the same text.
    await_content(lab, (1, 65), &(40, vec![1]), counts);
}
