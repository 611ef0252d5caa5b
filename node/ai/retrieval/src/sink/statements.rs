//! The statements of a sink, for each kind of server. Pure.

use std::collections::HashMap;

use data_encoding::HEXUPPER;
use quorumsql_ai_sql::dialect::Syntax;

use crate::batch::{Document, Hash, Model};
use crate::config::{Sink, SinkFormat};
use crate::hash::digest;

/// An INSERT is closed at this size, far below any `max_allowed_packet`.
const INSERT_BYTES: usize = 512 << 10;

const COLUMNS: &str = "row_id, chunk_index, row_version, source_id, source_key, doc_id, chunk_id, \
                       title, body, metadata";

/// The rows that the table should have for one key.
pub(super) struct Entry {
    /// A hash of the source and the key. MariaDB's vector index allows only short primary keys.
    pub(super) row_id: String,
    version: String,
    document: Document,
    /// The numbers of the chunks that are written. A vector index takes no NULL, so a chunk waits
    /// for its vector.
    written: Vec<usize>,
    /// `None` for a source of words only.
    vectors: Option<HashMap<Hash, Vec<f32>>>,
}

impl Entry {
    pub(super) fn new(
        source_id: i64,
        key: &str,
        document: Document,
        model: Option<&Model>,
        mut vectors: HashMap<Hash, Vec<f32>>,
    ) -> Self {
        vectors.retain(|_, values| !values.is_empty());
        let is_ready =
            |at: &usize| model.is_none() || vectors.contains_key(&document.chunks[*at].text_hash);
        let mut written: Vec<_> = (0..document.chunks.len()).filter(is_ready).collect();
        // PostgreSQL's text cannot hold a NUL, and one refused row would block all others.
        if key.contains('\0') {
            written.clear();
        }
        let model_id = model.map_or("", |model| &model.id);
        Self {
            // Sinks store both values, so their case must not change.
            row_id: HEXUPPER.encode(&digest([&source_id.to_le_bytes()[..], key.as_bytes()])),
            version: HEXUPPER.encode(&digest([&document.row_hash[..], model_id.as_bytes()])),
            vectors: model.map(|_| vectors),
            document,
            written,
        }
    }

    /// The version and count that [`Statements::versions`] returns for this key when the table is
    /// correct.
    pub(super) fn summary(&self) -> Option<(String, String)> {
        let count = self.written.len();
        (count > 0).then(|| (self.version.clone(), count.to_string()))
    }
}

pub(super) struct Statements {
    source_id: i64,
    format: SinkFormat,
    syntax: Syntax,
    table: String,
}

impl Statements {
    pub(super) fn new(source_id: i64, sink: &Sink) -> Self {
        let syntax = match sink.format {
            SinkFormat::Pgvector => Syntax::Pgsql,
            SinkFormat::Mysql | SinkFormat::Mariadb | SinkFormat::Myvector => Syntax::Mysql,
        };
        Self {
            source_id,
            format: sink.format,
            table: syntax.table(sink.schema.as_deref(), &sink.table),
            syntax,
        }
    }

    /// The table, with a column for vectors of `dim` values unless the source has none.
    pub(super) fn create(&self, dim: Option<u32>) -> String {
        let embedding = dim.map(|dim| match self.format {
            SinkFormat::Pgvector => format!("embedding vector({dim}) NOT NULL, "),
            SinkFormat::Mysql => format!("embedding VECTOR({dim}) NOT NULL, "),
            SinkFormat::Mariadb => format!(
                "embedding VECTOR({dim}) NOT NULL, VECTOR INDEX (embedding) DISTANCE = cosine, "
            ),
            // MyVector adds eight bytes to a vector, finds its column by the comment, and needs an
            // integer key. Unlike HNSW, KNN has no fixed size that the table could outgrow.
            SinkFormat::Myvector => format!(
                "embedding VARBINARY({}) NOT NULL \
                 COMMENT 'MYVECTOR Column |type=KNN,dim={dim},dist=Cosine', \
                 vector_id BIGINT NOT NULL AUTO_INCREMENT, UNIQUE KEY (vector_id), ",
                4 * dim + 8
            ),
        });
        // The type JSON of MariaDB and MySQL would refuse a deeply nested value.
        let (hash, long, json, options) = match self.syntax {
            Syntax::Mysql => (
                "CHAR(32) CHARACTER SET ascii",
                "MEDIUMTEXT",
                "MEDIUMTEXT",
                " CHARACTER SET utf8mb4",
            ),
            _ => ("VARCHAR(32) COLLATE \"C\"", "TEXT", "JSON", ""),
        };
        format!(
            "CREATE TABLE IF NOT EXISTS {} (row_id {hash} NOT NULL, chunk_index INT NOT NULL, \
             row_version {hash} NOT NULL, source_id BIGINT NOT NULL, source_key TEXT NOT NULL, \
             doc_id TEXT NOT NULL, chunk_id TEXT NOT NULL, title TEXT NOT NULL, \
             body {long} NOT NULL, metadata {json}, {}PRIMARY KEY (row_id, chunk_index)){options}",
            self.table,
            embedding.unwrap_or_default()
        )
    }

    /// Selects the id, the version and the number of chunks for each of `row_ids` that the table
    /// has.
    pub(super) fn versions(&self, row_ids: &[String]) -> String {
        format!(
            "SELECT row_id, MIN(row_version), COUNT(*) FROM {} WHERE row_id IN ({}) \
             GROUP BY row_id LIMIT {}",
            self.table,
            self.list(row_ids),
            row_ids.len()
        )
    }

    /// The next `row_id` and `source_key` of this source's rows.
    pub(super) fn keys_after(&self, row_id: &str, limit: usize) -> String {
        format!(
            "SELECT row_id, source_key FROM {} WHERE row_id > {} AND source_id = {} \
             ORDER BY row_id LIMIT {limit}",
            self.table,
            self.syntax.text(row_id),
            self.source_id
        )
    }

    pub(super) fn delete(&self, row_ids: &[String]) -> String {
        format!(
            "DELETE FROM {} WHERE row_id IN ({})",
            self.table,
            self.list(row_ids)
        )
    }

    pub(super) fn inserts<'a>(&'a self, entries: &'a [Entry]) -> Inserts<'a> {
        let chunks = entries
            .iter()
            .flat_map(|entry| entry.written.iter().map(move |at| (entry, *at)));
        Inserts {
            statements: self,
            chunks: chunks.collect::<Vec<_>>().into_iter(),
        }
    }

    fn list(&self, texts: &[String]) -> String {
        let literals = texts.iter().map(|text| self.syntax.text(text));
        literals.collect::<Vec<_>>().join(", ")
    }

    fn values(&self, entry: &Entry, at: usize) -> String {
        let document = &entry.document;
        let text = |text: &str| self.syntax.text(text);
        let chunk = &document.chunks[at];
        let metadata = Some(&document.metadata).filter(|json| !json.is_empty());
        let mut values = vec![
            text(&entry.row_id),
            at.to_string(),
            text(&entry.version),
            self.source_id.to_string(),
            text(&document.key),
            text(&document.doc_id),
            text(&format!("{}#{at}", document.doc_id)),
            text(&document.title),
            text(document.text(chunk)),
            metadata.map_or("NULL".into(), |json| text(json)),
        ];
        let vector = entry
            .vectors
            .as_ref()
            .and_then(|all| all.get(&chunk.text_hash));
        values.extend(vector.map(|vector| self.vector(vector)));
        values.join(", ")
    }

    fn vector(&self, values: &[f32]) -> String {
        // MySQL refuses a number below 1e-38.
        let number = |value: &f32| if value.is_normal() { *value } else { 0.0 }.to_string();
        let numbers: Vec<_> = values.iter().map(number).collect();
        let text = format!("'[{}]'", numbers.join(","));
        match self.format {
            SinkFormat::Pgvector => text,
            SinkFormat::Mysql => format!("STRING_TO_VECTOR({text})"),
            SinkFormat::Mariadb => format!("VEC_FromText({text})"),
            SinkFormat::Myvector => format!("myvector_construct({text})"),
        }
    }
}

/// The INSERT statements of some entries, built one at a time.
pub(super) struct Inserts<'a> {
    statements: &'a Statements,
    chunks: std::vec::IntoIter<(&'a Entry, usize)>,
}

impl Iterator for Inserts<'_> {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        let statements = self.statements;
        let (entry, at) = self.chunks.next()?;
        let embedding = entry.vectors.as_ref().map_or("", |_| ", embedding");
        let mut sql = format!(
            "INSERT INTO {} ({COLUMNS}{embedding}) VALUES ({})",
            statements.table,
            statements.values(entry, at)
        );
        while sql.len() < INSERT_BYTES
            && let Some((entry, at)) = self.chunks.next()
        {
            sql.extend([", (", &statements.values(entry, at), ")"]);
        }
        Some(sql)
    }
}
