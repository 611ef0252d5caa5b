//! A search serves only what SQL shows. No pass runs after the first, so only the check of the hits
//! can notice a change.

use serde_json::{Value, json};

use super::super::watch::await_equal;
use super::{CLEAR, add_targets, await_content, remove_targets, source};
use crate::lab::Lab;

const TABLES: &str = "\
    CREATE TABLE calls (id INT PRIMARY KEY, body TEXT, is_open INT); \
    INSERT INTO calls SELECT id, concat('caller c', id, ' phone 5550123'), 1 FROM orders WHERE id <= 90; \
    CREATE VIEW open_calls AS SELECT id, body FROM calls WHERE is_open = 1; \
    GRANT SELECT ON open_calls TO helper";

#[has_steps]
pub(in super::super) fn check(lab: &mut Lab) {
    lab.on_mariadb(&format!(
        "CREATE USER helper IDENTIFIED BY 'helper'; {TABLES}"
    ));
    lab.on_postgres(&format!(
        "CREATE ROLE helper LOGIN PASSWORD 'helper'; {TABLES}"
    ));
    add_targets(lab, "helper");
    let columns = json!({"watermark_json": {"mode": "pk"}, "refresh_sec": 3600});
    let sources = [(71, "helper_my"), (72, "helper_pg")];
    let inserts = sources.map(|(id, target)| source(id, target, "open_calls", &columns));
    lab.load_rag(&inserts.join("; "));
    let lab = &*lab;
    let calls = |id, run| Calls { lab, id, run };
    steps!(mariadb = check_source(&calls(71, Lab::on_mariadb)));
    steps!(postgresql = check_source(&calls(72, Lab::on_postgres)));
    lab.load_rag(CLEAR);
    remove_targets(lab, "helper");
}

/// One server's source.
struct Calls<'a> {
    lab: &'a Lab,
    id: i64,
    run: fn(&Lab, &str),
}

impl Calls<'_> {
    fn change(&self, sql: &str) {
        (self.run)(self.lab, sql);
    }

    fn call(&self, tool: &str, mut arguments: Value) -> Value {
        arguments["return"] = json!({"include_body": true});
        let found = self.lab.call(self.lab.last, &self.lab.ann, tool, arguments);
        found.unwrap()
    }

    fn search(&self, tool: &str, words: &str) -> Value {
        let filters = json!({"source_ids": [self.id]});
        self.call(tool, json!({"query": words, "filters": filters}))
    }

    /// The bodies of the hits.
    fn finds(&self, words: &str) -> Vec<String> {
        let found = self.search("rag.search_fts", words);
        let hits = found["results"].as_array().unwrap().iter();
        Vec::from_iter(hits.map(|hit| hit["body"].as_str().unwrap().to_owned()))
    }

    fn await_documents(&self, count: usize) {
        let place = (self.lab.last, self.id);
        await_content(self.lab, place, &count, |content| content.documents.len());
    }
}

#[has_steps]
fn check_source(calls: &Calls<'_>) {
    calls.await_documents(90);
    step!(no_tool_serves_an_erased_text(calls));
    stage!(further_hits_take_the_place_of_hidden_rows(calls));
    step!(a_masked_row_is_indexed_at_once(calls));
    step!(a_revoked_grant_counts_at_once(calls));
}

fn no_tool_serves_an_erased_text(calls: &Calls<'_>) {
    let id = calls.id;
    assert_eq!(calls.finds("c81"), ["caller c81 phone 5550123"]);
    // Each tool has a row of its own, since the first call has its row indexed again.
    calls.change("UPDATE calls SET body = 'erased' WHERE id BETWEEN 81 AND 84");
    for found in [
        calls.search("rag.search_fts", "c81"),
        calls.search("rag.search_hybrid", "c82"),
        calls.call("rag.get_docs", json!({"doc_ids": [format!("s{id}:83")]})),
        calls.call(
            "rag.get_chunks",
            json!({"chunk_ids": [format!("s{id}:84#0")]}),
        ),
    ] {
        assert!(!found.to_string().contains("5550123"), "{found}");
        assert_eq!(found["reindexing"], true, "{found}");
    }
    await_equal("the erased rows", &4, || calls.finds("erased").len());
}

fn further_hits_take_the_place_of_hidden_rows(calls: &Calls<'_>) {
    calls.change("DELETE FROM calls WHERE id <= 40; UPDATE calls SET is_open = 0 WHERE id <= 70");
    let bodies = calls.finds("caller");
    let expected = (71..=80).map(|id| format!("caller c{id} phone 5550123"));
    assert_eq!(bodies, Vec::from_iter(expected));
    assert!(calls.finds("c8 c9").is_empty());
    calls.await_documents(20);
}

fn a_masked_row_is_indexed_at_once(calls: &Calls<'_>) {
    calls.change(
        "CREATE OR REPLACE VIEW open_calls AS \
         SELECT id, replace(body, '5550123', 'masked') AS body FROM calls WHERE is_open = 1",
    );
    assert!(calls.finds("5550123").is_empty());
    let masked = vec!["caller c75 phone masked".to_owned()];
    await_equal("the masked row", &masked, || calls.finds("c75"));
}

fn a_revoked_grant_counts_at_once(calls: &Calls<'_>) {
    calls.change("REVOKE SELECT ON open_calls FROM helper");
    let found = calls.search("rag.search_fts", "caller");
    assert_eq!(found["results"], json!([]));
    assert_eq!(found["hidden_sources"], json!([format!("s{}", calls.id)]));
}
