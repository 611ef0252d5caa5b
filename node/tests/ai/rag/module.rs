//! RAG behaves like the other modules, and a refused LOAD names the cause.

use serde_json::json;

use super::lab::insert;
use crate::lab::Lab;

#[has_steps]
pub(super) fn check(lab: &mut Lab) {
    stage!(a_source_is_checked_saved_and_loaded(lab));
    step!(a_refusal_does_not_repeat_a_key(lab));
    step!(a_vector_column_of_another_table_is_named(lab));
    lab.load_rag("DELETE FROM vector_columns; DELETE FROM rag_sources");
}

fn a_source_is_checked_saved_and_loaded(lab: &Lab) {
    let source = json!({
        "source_id": 1, "name": "later", "target_id": "none", "table_name": "t", "pk_column": "id",
        "doc_map_json": {"body": {"concat": [{"column": "body"}]}},
    });
    lab.admin(2, &insert("rag_sources", &source));
    let refusal = lab.try_admin(2, "LOAD RAG TO RUNTIME").unwrap_err();
    let expected = "rag_sources (1): doc_map_json is not valid: unknown field `column`";
    assert!(refusal.contains(expected), "{refusal}");

    let mend =
        r#"UPDATE rag_sources SET doc_map_json = replace(doc_map_json, '"column"', '"col"')"#;
    let warnings = lab.admin(2, &format!("{mend}; LOAD RAG TO RUNTIME; SHOW WARNINGS"));
    assert!(
        warnings.concat().concat().contains("has no target none"),
        "{warnings:?}"
    );
    lab.admin(
        3,
        "SAVE RAG TO DISK; DELETE FROM rag_sources; LOAD RAG FROM DISK",
    );
    let sql = "SELECT name FROM rag_sources UNION ALL SELECT name FROM runtime_rag_sources";
    lab.await_rows(1, sql, &[&["later"], &["later"]]);
}

fn a_refusal_does_not_repeat_a_key(lab: &Lab) {
    let endpoint = json!({"endpoint_id": "e", "base_url": "file:/none", "api_key_ref": "hunter2"});
    let refusal = lab
        .try_admin(1, &insert("genai_endpoints", &endpoint))
        .unwrap_err();
    assert!(
        refusal.contains("api_key_ref") && !refusal.contains("hunter2"),
        "{refusal}"
    );
    assert!(!lab.demo.logs(1).contains("hunter2"));
}

fn a_vector_column_of_another_table_is_named(lab: &Lab) {
    let vectors = r#"UPDATE rag_sources SET target_id = 'docs', enabled = 0, embedding_json = '{"column": "v", "dim": 2}'"#;
    let columns = [("demo", "t"), ("demo", "u"), ("other", "t")].map(|(schema, table)| {
        let column = json!({
            "schemaname": schema, "tablename": table, "pk_column": "id",
            "vector_column": "v", "source_id": 1, "dim": 2,
        });
        insert("vector_columns", &column)
    });
    let sql = format!(
        "{vectors}; {}; LOAD RAG TO RUNTIME; SHOW WARNINGS",
        columns.join("; ")
    );
    let warnings = lab.admin(1, &sql).concat().concat();
    let is_named = |column| {
        warnings.contains(&format!(
            "({column}): source 1 (later) indexes another table, demo.t."
        ))
    };
    assert_eq!(
        ["demo.t.v", "demo.u.v", "other.t.v"].map(is_named),
        [false, true, true],
        "{warnings}"
    );
}
