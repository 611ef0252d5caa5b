//! Ingest: what the stores hold after changes, kills, bad rows and a change of the model.

pub(super) mod access;
pub(super) mod changes;
pub(super) mod checks;
pub(super) mod convergence;
pub(super) mod deletions;
pub(super) mod endpoints;
#[cfg(feature = "local-model")]
pub(super) mod models;
pub(super) mod refusals;
pub(super) mod status;
pub(super) mod types;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Instant;

use quorumsql_harness::servers::Embeddings;
use quorumsql_harness::wait::wait_for;
use rusqlite::{Connection, OpenFlags};
use serde_json::{Value, json};

use super::lab::insert;
use crate::lab::{Lab, PATIENCE};

const CLEAR: &str = "DELETE FROM rag_sources; DELETE FROM genai_endpoints";

/// A `reconcile_hours` with which every pass compares all keys, and so removes deleted rows.
const EVERY_PASS: f64 = 0.0001;

/// The content of a store, without anything that depends on the store's history.
#[derive(Clone, PartialEq, Debug, Default)]
struct Content {
    /// By key.
    documents: BTreeMap<String, Document>,
    /// The reasons, by key.
    skipped: BTreeMap<String, String>,
    /// By model, and by the text that was embedded. The kept vectors of deleted rows are left out.
    vectors: BTreeMap<String, BTreeMap<String, Vec<f32>>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Document {
    id: String,
    title: String,
    metadata: String,
    chunks: Vec<String>,
}

impl Content {
    /// `None` while the node has no store of the source.
    fn of(lab: &Lab, node: usize, source: i64) -> Option<Self> {
        let file = lab.data_dir(node).join(format!("ai/rag/{source}.db"));
        let store = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY).ok()?;
        Self::read(&store).ok()
    }

    fn read(store: &Connection) -> rusqlite::Result<Self> {
        let mut content = Self::default();
        let store = store.unchecked_transaction()?;
        let mut statement = store.prepare(
            "SELECT key, skipped, doc_id, title, metadata, chunks.body FROM documents \
             LEFT JOIN chunks ON document = documents.id ORDER BY position",
        )?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            if let Some(reason) = row.get(1)? {
                content.skipped.insert(row.get(0)?, reason);
                continue;
            }
            let document = content.documents.entry(row.get(0)?).or_default();
            (document.id, document.title) = (row.get(2)?, row.get(3)?);
            document.metadata = row.get(4)?;
            document.chunks.extend(row.get::<_, Option<String>>(5)?);
        }
        let mut statement = store.prepare(
            "SELECT model, coalesce(title || char(10) || chunks.body, 'of no chunk'), vector \
             FROM vectors LEFT JOIN chunks USING (text_hash) \
             LEFT JOIN documents ON document = documents.id \
             WHERE document IS NOT NULL OR text_hash NOT IN (SELECT text_hash FROM deleted_rows)",
        )?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let bytes: Vec<u8> = row.get(2)?;
            let values = bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes);
            let of_model = content.vectors.entry(row.get(0)?).or_default();
            of_model.insert(row.get(1)?, values.collect());
        }
        Ok(content)
    }

    /// The number of vectors of each model.
    fn vector_counts(&self) -> Vec<usize> {
        self.vectors.values().map(BTreeMap::len).collect()
    }
}

/// Waits until `aspect` of a store is `expected`, and returns what the store holds then.
fn await_content<T: PartialEq + Debug>(
    lab: &Lab,
    (node, source): (usize, i64),
    expected: &T,
    aspect: impl Fn(&Content) -> T,
) -> Content {
    let began = Instant::now();
    wait_for("a store", PATIENCE * 2, || {
        let content = Content::of(lab, node, source).unwrap_or_default();
        let found = aspect(&content);
        if began.elapsed() > PATIENCE {
            let stats = stats(lab, source);
            assert_eq!(found, *expected, "on node {node}: {stats}");
        }
        (found == *expected).then_some(content)
    })
}

/// The entry of a source in `rag.admin.stats`.
fn stats(lab: &Lab, source: i64) -> Value {
    let all = lab.call(1, &lab.ann, "rag.admin.stats", json!({}));
    let all = all.unwrap_or_default();
    let mut sources = all["sources"].as_array().into_iter().flatten();
    let found = sources.find(|it| it["source_id"] == source);
    found.cloned().unwrap_or_default()
}

/// Waits until the source's last error has `part`.
fn await_error(lab: &Lab, source: i64, part: &str) {
    let mut last = Value::Null;
    wait_for(part, PATIENCE, || {
        let error = stats(lab, source)["last_error"].take();
        if error != last {
            println!("source {source} has the error {error}");
        }
        last = error;
        last.as_str()?.contains(part).then_some(())
    });
}

/// Has a source read now, and returns the ended run.
fn sync(lab: &Lab, source: i64) -> Value {
    let mut arguments = json!({"source_id": source});
    wait_for("the end of a run", PATIENCE, || {
        let run = lab
            .call(1, &lab.ann, "rag.admin.sync", arguments.clone())
            .unwrap();
        arguments["run_id"] = run["run_id"].clone();
        (run["state"] != "running").then_some(run)
    })
}

/// Adds the targets `ACCOUNT_my` and `ACCOUNT_pg`. The password is the account's name.
fn add_targets(lab: &Lab, account: &str) {
    lab.admin(1, &format!(
        "INSERT INTO mcp_auth_profiles (auth_profile_id, db_username, db_password, default_schema) \
             VALUES ('{account}', '{account}', '{account}', 'demo'); \
         INSERT INTO mcp_target_profiles (target_id, protocol, hostgroup_id, auth_profile_id, timeout_ms) \
             VALUES ('{account}_my', 'mysql', 20, '{account}', 30000), \
                    ('{account}_pg', 'pgsql', 20, '{account}', 30000); \
         LOAD MCP PROFILES TO RUNTIME WAIT ALL"
    ));
}

fn remove_targets(lab: &Lab, account: &str) {
    lab.admin(
        1,
        &format!(
            "DELETE FROM mcp_target_profiles WHERE auth_profile_id = '{account}'; \
         DELETE FROM mcp_auth_profiles WHERE auth_profile_id = '{account}'; \
         LOAD MCP PROFILES TO RUNTIME WAIT ALL"
        ),
    );
}

/// The INSERT of the endpoint `minilm`.
fn endpoint(model: &Embeddings) -> String {
    let row = json!({
        "endpoint_id": "minilm", "base_url": model.base_url(), "model": Embeddings::MODEL,
        "max_rps": 10_000, "timeout_ms": 90_000,
    });
    insert("genai_endpoints", &row)
}

/// The INSERT of a source that scans the column `body` each second, unless `columns` differ.
fn source(id: i64, target: &str, table: &str, columns: &Value) -> String {
    let mut row = json!({
        "source_id": id, "name": format!("s{id}"), "target_id": target, "table_name": table,
        "pk_column": "id", "doc_map_json": {"body": {"concat": [{"col": "body"}]}},
        "watermark_json": {"mode": "hash"}, "refresh_sec": 1,
    });
    for (name, value) in columns.as_object().unwrap() {
        row[name] = value.clone();
    }
    insert("rag_sources", &row)
}
