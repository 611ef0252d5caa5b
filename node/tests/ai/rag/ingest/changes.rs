//! Random inserts, updates, deletions and kills of the leader's worker, under each watermark mode.
//!
//! `drafts` has rows that change in every way; `journal` only gains and loses rows. Each paragraph is
//! written once and is one chunk, so the model's log shows whether a text was sent again.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::depth;
use quorumsql_harness::process::signal_pid;
use quorumsql_harness::servers::Embeddings;
use quorumsql_harness::wait::wait_for;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{CLEAR, Content, Document, EVERY_PASS, await_content, endpoint, source};
use crate::lab::{Lab, NODES, PATIENCE};

const COLUMNS: &str = "id INT PRIMARY KEY, body TEXT, team TEXT, is_gone INT, version BIGINT";
const KEYS: usize = 16;
/// The offset from a source's id to the id of the twin source, which is built from scratch.
const TWIN: i64 = 10;

/// Id, target, table, and `mode` and `column` of the watermark.
type Source = (i64, &'static str, &'static str, &'static str, &'static str);

const SOURCES: [Source; 9] = [
    (41, "docs", "drafts", "column", "updated_at"),
    (42, "docs", "drafts", "column", "version"),
    (43, "docs", "drafts", "hash", ""),
    (44, "docs", "drafts", "binlog", ""),
    (45, "docs", "journal", "pk", ""),
    (46, "pg", "drafts", "column", "updated_at"),
    (47, "pg", "drafts", "column", "version"),
    (48, "pg", "drafts", "hash", ""),
    (49, "pg", "journal", "pk", ""),
];

#[derive(Clone)]
struct Row {
    paragraphs: Vec<String>,
    team: &'static str,
    is_gone: bool,
}

/// The rows that both servers hold.
struct Tables {
    random: SeededRandom,
    rows: BTreeMap<(&'static str, usize), Row>,
    /// Grows with each row and paragraph that is written.
    version: usize,
    /// The paragraphs that have left the indexes in this round, together with their vectors.
    hidden: BTreeSet<String>,
}

impl Row {
    fn counts(&self) -> bool {
        !self.is_gone && self.team != "secret"
    }
}

pub(in super::super) fn check(lab: &mut Lab) {
    let seed = std::env::var("QUORUMSQL_SEED").ok();
    let seed = seed.map_or(std::process::id().into(), |seed| seed.parse().unwrap());
    println!("QUORUMSQL_SEED={seed}");
    let mut tables = Tables {
        random: SeededRandom(seed),
        rows: BTreeMap::new(),
        version: 0,
        hidden: BTreeSet::new(),
    };
    let model = Embeddings::start();
    for table in ["drafts", "journal"] {
        let create = |time| format!("CREATE TABLE {table} ({COLUMNS}, updated_at {time})");
        lab.on_mariadb(&create("DATETIME"));
        lab.on_postgres(&create("TIMESTAMPTZ"));
    }
    tables.change(lab, 20);
    let sources = SOURCES.map(|it| definition(it.0, it, watermark(it)));
    lab.load_rag(&format!("{}; {}", endpoint(&model), sources.join("; ")));

    let mut embedded = BTreeSet::new();
    let mut sent = 0;
    for round in 0..depth(2, 30) {
        tables.change(lab, 10);
        // The first kill ends the first pass. The others come while a batch is being embedded.
        if round == 0 || tables.random.below(3) > 0 {
            wait_for("a new text", PATIENCE, || model.texts().len() > sent);
            kill_leading_worker(lab);
        }
        tables.change(lab, 10);
        let contents = tables.await_indexes(lab, NODES[round % NODES.len()]);
        let texts = model.texts();
        let hidden = std::mem::take(&mut tables.hidden);
        embedded.retain(|text: &String| !hidden.contains(text.split_once('\n').unwrap().1));
        let again: Vec<_> = texts[sent..]
            .iter()
            .filter(|it| embedded.contains(*it))
            .collect();
        assert!(
            again.is_empty(),
            "embedded again in round {round}: {again:?}"
        );
        let vectors = contents.into_iter().flat_map(|it| it.vectors.into_values());
        (embedded, sent) = (vectors.flat_map(BTreeMap::into_keys).collect(), texts.len());
    }

    let twins = SOURCES.map(|it| definition(it.0 + TWIN, it, json!({"mode": "hash"})));
    lab.load_rag(&twins.join("; "));
    for node in NODES {
        for (source, content) in SOURCES.iter().zip(tables.await_indexes(lab, node)) {
            await_content(lab, (node, source.0 + TWIN), &true, |twin| *twin == content);
        }
    }
    lab.load_rag(CLEAR);
}

fn watermark((.., mode, column): Source) -> Value {
    let mut watermark = json!({"mode": mode});
    if !column.is_empty() {
        watermark["column"] = column.into();
    }
    if matches!(mode, "column" | "pk") {
        watermark["reconcile_hours"] = EVERY_PASS.into();
    }
    // With one writer, numbers commit in their order, and no overlap can hide a wrong cursor.
    if column != "updated_at" {
        watermark["overlap_sec"] = 0.into();
    }
    watermark
}

fn definition(id: i64, (original, target, table, ..): Source, mut watermark: Value) -> String {
    watermark["tombstone_column"] = "is_gone".into();
    let columns = json!({
        "where_sql": "team <> 'secret'",
        "doc_map_json": {
            "doc_id": {"format": "row:{id}"},
            "title": {"concat": [{"lit": original.to_string()}]},
            "body": {"concat": [{"col": "body"}]},
            "metadata": {"pick": ["team"]},
        },
        "chunking_json": {"chunk_size": 20, "overlap": 0, "min_chunk_size": 0},
        "embedding_json": {"endpoint": "minilm", "dim": Embeddings::DIM},
        "watermark_json": watermark,
    });
    source(id, target, table, &columns)
}

fn kill_leading_worker(lab: &Lab) {
    let node = lab.leader(1);
    let worker = wait_for("a worker", PATIENCE, || lab.worker(node));
    signal_pid(worker, Signal::KILL);
}

impl Tables {
    /// Writes `count` random changes, and a row that every source indexes.
    fn change(&mut self, lab: &Lab, count: usize) {
        let mut statements: Vec<_> = (0..count).map(|_| self.random_statement()).collect();
        for table in ["drafts", "journal"] {
            statements.push(self.insert(table, KEYS + self.version));
        }
        let sql = statements.join("; ");
        lab.on_mariadb(&sql);
        lab.on_postgres(&sql);
    }

    fn random_statement(&mut self) -> String {
        let key = self.random.below(KEYS);
        let Some(mut row) = self.rows.remove(&("drafts", key)) else {
            return self.insert("drafts", key);
        };
        match self.random.below(7) {
            0 => return format!("DELETE FROM drafts WHERE id = {key}"),
            1 => {
                let first = self
                    .rows
                    .keys()
                    .next()
                    .copied()
                    .filter(|it| it.0 == "journal");
                self.rows.insert(("drafts", key), row);
                let first = first.inspect(|first| drop(self.rows.remove(first)));
                return format!(
                    "DELETE FROM journal WHERE id = {}",
                    first.map_or(0, |it| it.1)
                );
            }
            2 => row.team = self.random.of(&["dba", "web", "secret"]),
            3 => row.is_gone = !row.is_gone,
            4 => row.paragraphs.insert(0, self.paragraph()),
            5 => row.paragraphs[0] = self.paragraph(),
            _ => row.paragraphs.reverse(),
        }
        if !row.counts() {
            self.hidden.extend(row.paragraphs.clone());
        }
        self.version += 1;
        let sql = format!(
            "UPDATE drafts SET body = '{}', team = '{}', is_gone = {}, version = {}, \
             updated_at = now() WHERE id = {key}",
            row.paragraphs.join("\n\n"),
            row.team,
            u8::from(row.is_gone),
            self.version
        );
        self.rows.insert(("drafts", key), row);
        sql
    }

    fn insert(&mut self, table: &'static str, key: usize) -> String {
        let count = 1 + self.random.below(2);
        let row = Row {
            paragraphs: (0..count).map(|_| self.paragraph()).collect(),
            team: "dba",
            is_gone: false,
        };
        let body = row.paragraphs.join("\n\n");
        let version = self.version;
        self.rows.insert((table, key), row);
        format!("INSERT INTO {table} VALUES ({key}, '{body}', 'dba', 0, {version}, now())")
    }

    /// More than half of a chunk.
    fn paragraph(&mut self) -> String {
        self.version += 1;
        format!("Störung Nr {}", self.version)
    }

    /// Waits until each source of a node has exactly the rows that count, and their vectors.
    fn await_indexes(&self, lab: &Lab, node: usize) -> [Content; SOURCES.len()] {
        SOURCES.map(|(id, _, table, ..)| {
            let mut documents = BTreeMap::new();
            let mut texts = BTreeSet::new();
            for ((of, key), row) in &self.rows {
                if *of == table && row.counts() {
                    let document = Document {
                        id: format!("row:{key}"),
                        title: id.to_string(),
                        metadata: json!({"team": row.team}).to_string(),
                        chunks: row.paragraphs.clone(),
                    };
                    documents.insert(key.to_string(), document);
                    texts.extend(row.paragraphs.iter().map(|text| format!("{id}\n{text}")));
                }
            }
            await_content(lab, (node, id), &(documents, texts), |content| {
                let texts = content.vectors.values().flat_map(BTreeMap::keys);
                (content.documents.clone(), texts.cloned().collect())
            })
        })
    }
}
