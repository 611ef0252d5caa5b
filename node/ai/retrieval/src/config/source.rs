//! Rows of `rag_sources` and `vector_columns`.

use std::time::Duration;

use quorumsql_proto::ai;

use super::columns::{Chunking, DocMap, Embedding, Mode, Sink, Watermark};
use super::{identifier, plain_name, table_name};

/// The most columns of a key, as of an index in MySQL.
const MAX_KEY_COLUMNS: usize = 16;

/// A table whose rows are indexed.
#[derive(Clone, PartialEq, Debug)]
pub struct Source {
    /// `source_id`.
    pub id: i64,
    /// The source's name: letters, digits and `_.-`.
    pub name: String,
    /// The column `enabled`.
    pub is_enabled: bool,
    /// The MCP target through which the table is read. Every user of that target may search the
    /// source.
    pub target_id: String,
    /// The schema, if `table_name` is `schema.table`.
    pub schema: Option<String>,
    /// The table or view, unquoted.
    pub table: String,
    /// The columns of the table's unique key, unquoted; at least one.
    pub key_columns: Vec<String>,
    /// The admin's condition on rows, unchecked. Ingest applies the read-only check to the
    /// statement that contains it.
    pub where_sql: Option<String>,
    /// How a row becomes a document.
    pub doc_map: DocMap,
    /// How a document becomes chunks.
    pub chunking: Chunking,
    /// Where vectors come from; `None` if the source is searched by words only.
    pub embedding: Option<Embedding>,
    /// How changes are found.
    pub watermark: Watermark,
    /// The table to which chunks and vectors are written, too.
    pub sink: Option<Sink>,
    /// The columns that `rag.fetch_from_source` may return.
    pub fetch_columns: Vec<String>,
    /// The interval between two passes; `None` if the source is read only by manual runs.
    pub refresh: Option<Duration>,
}

impl Source {
    /// Like [`Self::parse`], for a row that is in force. LOAD refuses `max_delete_fraction`, but a
    /// row that an earlier build has loaded may have it.
    ///
    /// # Errors
    /// A text with the row, the column and the reason.
    pub fn parse_stored(row: &ai::RagSource, endpoints: &[ai::Endpoint]) -> Result<Self, String> {
        let mut row = row.clone();
        if let Ok(serde_json::Value::Object(mut keys)) = serde_json::from_str(&row.watermark_json) {
            keys.remove("max_delete_fraction");
            row.watermark_json = serde_json::Value::Object(keys).to_string();
        }
        Self::parse(&row, endpoints)
    }

    /// The columns that documents and vectors are made of. A column of vectors comes last.
    pub(crate) fn document_columns(&self) -> Vec<String> {
        let vectors = self.embedding.as_ref().and_then(|it| it.column.as_deref());
        let names = self.doc_map.columns().into_iter().chain(vectors);
        names.map(str::to_owned).collect()
    }

    /// The source without its columns of vectors and watermarks, which no search returns.
    pub(crate) fn as_served(&self) -> Self {
        let mut source = self.clone();
        source.embedding = None;
        source.watermark.mode = Mode::Hash;
        source
    }

    /// Parses a row. `endpoints` are all rows of `genai_endpoints`.
    ///
    /// # Errors
    /// A text with the row, the column and the reason.
    pub fn parse(row: &ai::RagSource, endpoints: &[ai::Endpoint]) -> Result<Self, String> {
        let at = |column: &'static str| {
            move |why: String| format!("rag_sources ({}): {column} {why}", row.id)
        };
        let name = plain_name(&row.name).map_err(at("name"))?;
        let (schema, table) = table_name(&row.table_name).map_err(at("table_name"))?;
        let key_columns = key_columns(&row.pk_column).map_err(at("pk_column"))?;
        if row.target_id.is_empty() {
            return Err(at("target_id")(
                "must name a row of mcp_target_profiles".into(),
            ));
        }
        let fetched = row.fetch_columns.split(',').map(str::trim);
        let fetched = fetched.filter(|name| !name.is_empty()).map(identifier);
        Ok(Self {
            id: row.id,
            is_enabled: row.enabled,
            target_id: row.target_id.clone(),
            where_sql: Some(row.where_sql.trim().to_owned()).filter(|sql| !sql.is_empty()),
            doc_map: DocMap::parse(&row.doc_map_json, &name, &key_columns)
                .map_err(at("doc_map_json"))?,
            chunking: Chunking::parse(&row.chunking_json).map_err(at("chunking_json"))?,
            embedding: Embedding::parse(&row.embedding_json, endpoints)
                .map_err(at("embedding_json"))?,
            watermark: Watermark::parse(&row.watermark_json).map_err(at("watermark_json"))?,
            sink: Sink::parse(&row.sink_json).map_err(at("sink_json"))?,
            fetch_columns: fetched
                .collect::<Result<_, _>>()
                .map_err(at("fetch_columns"))?,
            refresh: (row.refresh_sec > 0).then(|| Duration::from_secs(row.refresh_sec.into())),
            name,
            schema,
            table,
            key_columns,
        })
    }

    /// Identifies the table and its key columns, as read through `target`. See
    /// [`Layout::origin`](crate::batch::Layout::origin).
    #[must_use]
    pub fn origin(&self, target: Option<&ai::Target>) -> String {
        let database = target.map(|it| (it.protocol, &it.default_schema));
        serde_json::json!([
            database,
            self.schema,
            self.table,
            self.key_columns.join(",")
        ])
        .to_string()
    }
}

fn key_columns(list: &str) -> Result<Vec<String>, String> {
    if !list.contains(',') {
        return Ok(vec![identifier(list)?]);
    }
    let mut names = Vec::new();
    for name in list.split(',') {
        let name = identifier(name.trim())?;
        if names.contains(&name) || names.len() == MAX_KEY_COLUMNS {
            return Err(format!(
                "must name up to {MAX_KEY_COLUMNS} columns, each once"
            ));
        }
        names.push(name);
    }
    Ok(names)
}

/// A row of `vector_columns`: `DISTANCE()` on this column is answered from a source's vectors. The
/// column need not exist in the table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VectorColumn {
    /// `schemaname`.
    pub schema: String,
    /// `tablename`.
    pub table: String,
    /// The key column, which is the same as the source's.
    pub pk_column: String,
    /// `vector_column`.
    pub column: String,
    /// The source whose vectors are used.
    pub source_id: i64,
    /// The dimension of the source's vectors.
    pub dim: usize,
    /// The metric for a call that names none: `COSINE`, `DOT`, `EUCLIDEAN`, `EUCLIDEAN_SQUARED` or
    /// `MANHATTAN`.
    pub metric: String,
}

impl VectorColumn {
    /// Parses a row.
    ///
    /// # Errors
    /// A text with the row, the column and the reason.
    pub fn parse(row: &ai::VectorColumn, sources: &[Source]) -> Result<Self, String> {
        let name = format!("{}.{}.{}", row.schemaname, row.tablename, row.vector_column);
        let at = |column: &'static str| {
            let name = &name;
            move |why: String| format!("vector_columns ({name}): {column} {why}")
        };
        let source = sources.iter().find(|source| source.id == row.source_id);
        let source = source.ok_or_else(|| at("source_id")("is not in rag_sources".into()))?;
        let Some(Embedding { dim, .. }) = source.embedding else {
            return Err(at("source_id")(format!(
                "names {}, which has no vectors",
                source.name
            )));
        };
        if row.dim as usize != dim {
            return Err(at("dim")(format!(
                "is {}, but the source has {dim}",
                row.dim
            )));
        }
        let [key] = &source.key_columns[..] else {
            let why = format!("names {}, whose key has several columns", source.name);
            return Err(at("source_id")(why));
        };
        if !row.pk_column.eq_ignore_ascii_case(key) {
            let why = format!("must be {key}, as in the source");
            return Err(at("pk_column")(why));
        }
        Ok(Self {
            schema: identifier(&row.schemaname).map_err(at("schemaname"))?,
            table: identifier(&row.tablename).map_err(at("tablename"))?,
            pk_column: row.pk_column.clone(),
            column: identifier(&row.vector_column).map_err(at("vector_column"))?,
            source_id: row.source_id,
            dim,
            metric: row.metric.to_ascii_uppercase(),
        })
    }
}
