//! Waits for the expected index or status of a source.

use std::fmt::Debug;

use quorumsql_harness::wait::wait_for;
use serde_json::{Value, json};

use crate::lab::{Lab, PATIENCE};

/// Waits until `look` returns `expected`.
pub(super) fn await_equal<T: PartialEq + Debug>(what: &str, expected: &T, look: impl Fn() -> T) {
    let mut last = None;
    wait_for(&format!("{what} to be {expected:?}"), PATIENCE, || {
        let found = look();
        if found == *expected {
            return Some(());
        }
        if last.as_ref() != Some(&found) {
            println!("{what}: {found:?}");
        }
        last = Some(found);
        None
    });
}

impl Lab {
    /// Waits until the documents with the ids 1 to 20 are these lines of a key, a tab and a body.
    pub(super) fn await_documents(&self, source: &str, expected: &str) {
        let ids: Vec<_> = (1..=20).map(|id| format!("{source}:{id}")).collect();
        let line = |doc: &Value| {
            let id = doc["doc_id"].as_str().unwrap();
            let body = doc["body"].as_str();
            format!("{}\t{}\n", &id[source.len() + 1..], body.unwrap())
        };
        for node in self.nodes() {
            await_equal(source, &Ok(expected.to_owned()), || {
                let found = self.call(node, &self.ann, "rag.get_docs", json!({"doc_ids": ids}))?;
                let docs = found["docs"].as_array().unwrap();
                Ok::<String, String>(docs.iter().map(line).collect())
            });
        }
    }

    /// Waits until the error in the source's status has the text; if that is empty, until it is gone.
    pub(super) fn await_error(&self, source: &str, text: &str) {
        await_equal(
            &format!("the error of {source}"),
            &Ok(text.to_owned()),
            || {
                let stats = self.call(1, &self.ann, "rag.admin.stats", json!({}))?;
                let mut sources = stats["sources"].as_array().unwrap().iter();
                let own = sources.find(|one| one["name"] == source);
                let error = own.ok_or("no such source")?["last_error"]
                    .as_str()
                    .unwrap_or("");
                let has_text = !text.is_empty() && error.contains(text);
                Ok::<_, String>(if has_text { text } else { error }.to_owned())
            },
        );
    }
}
