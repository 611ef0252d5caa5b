//! Parses the JSON columns of `rag_sources`.
//!
//! Unknown keys are refused, because a misspelt key would change what is indexed or where it is
//! sent. Each error text continues a sentence that begins with the column's name.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use quorumsql_proto::ai;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{identifier, table_name};
use crate::words::{DEFAULT_TOKENIZER, check_tokenizer};

const MAX_JSON_BYTES: usize = 16 << 10;

/// Reads an object. An empty column is an empty object.
fn object<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    let text = Some(text.trim())
        .filter(|it| !it.is_empty())
        .unwrap_or("{}");
    if !text.starts_with('{') || text.len() > MAX_JSON_BYTES {
        return Err(format!(
            "must be a JSON object of up to {MAX_JSON_BYTES} bytes"
        ));
    }
    serde_json::from_str(text).map_err(|error| format!("is not valid: {error}"))
}

fn within<N: PartialOrd + std::fmt::Display>(
    key: &str,
    value: N,
    range: RangeInclusive<N>,
) -> Result<N, String> {
    if range.contains(&value) {
        return Ok(value);
    }
    let (least, most) = range.into_inner();
    Err(format!(
        "has {key} {value}, which must be from {least} to {most}"
    ))
}

fn optional_name(name: Option<String>) -> Result<Option<String>, String> {
    name.as_deref().map(identifier).transpose()
}

/// `doc_map_json`: how the columns of a row become a document.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DocMap {
    /// `doc_id.format`, by default `NAME:{KEY}`. The format contains every column of the key.
    pub doc_id: Vec<IdPiece>,
    /// `title.concat`; may be empty.
    pub title: Vec<Piece>,
    /// `body.concat`.
    pub body: Vec<Piece>,
    /// `metadata.pick`: each column, and its key after `metadata.rename`.
    pub metadata: Vec<(String, String)>,
}

/// A part of a document's id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub enum IdPiece {
    /// The value of a column, written as `{name}`.
    Column(String),
    /// Fixed text between columns.
    Literal(String),
    /// The values of a composite key, escaped and separated by colons.
    Key,
}

/// A part of a title or a body.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub enum Piece {
    /// The value of a column: `{"col": …}`.
    Column {
        /// The column's name.
        name: String,
        /// The value is cut to this many characters.
        max_chars: Option<usize>,
    },
    /// Fixed text: `{"lit": …}`.
    Literal(String),
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DocMapJson {
    doc_id: Option<FormatJson>,
    title: ConcatJson,
    body: ConcatJson,
    metadata: MetadataJson,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FormatJson {
    format: String,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConcatJson {
    concat: Vec<PieceJson>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PieceJson {
    col: Option<String>,
    lit: Option<String>,
    max_chars: Option<usize>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MetadataJson {
    pick: Vec<String>,
    rename: BTreeMap<String, String>,
}

impl DocMap {
    pub(super) fn parse(text: &str, source: &str, key: &[String]) -> Result<Self, String> {
        let json: DocMapJson = object(text)?;
        let doc_id = match json.doc_id {
            Some(FormatJson { format }) => id_pieces(&format, key)?,
            None => vec![
                IdPiece::Literal(format!("{source}:")),
                match key {
                    [only] => IdPiece::Column(only.clone()),
                    _ => IdPiece::Key,
                },
            ],
        };
        let map = Self {
            doc_id,
            title: json.title.pieces()?,
            body: json.body.pieces()?,
            metadata: json.metadata.pairs()?,
        };
        let is_column = |piece: &Piece| matches!(piece, Piece::Column { .. });
        if !map.title.iter().chain(&map.body).any(is_column) {
            return Err(r#"needs a column, as in {"body": {"concat": [{"col": "body"}]}}"#.into());
        }
        Ok(map)
    }

    /// Each column that a document is made of, once.
    #[must_use]
    pub fn columns(&self) -> Vec<&str> {
        let of_id = self.doc_id.iter().filter_map(|piece| match piece {
            IdPiece::Column(name) => Some(name),
            IdPiece::Literal(_) | IdPiece::Key => None,
        });
        let of_text = self
            .title
            .iter()
            .chain(&self.body)
            .filter_map(|piece| match piece {
                Piece::Column { name, .. } => Some(name),
                Piece::Literal(_) => None,
            });
        let mut names = Vec::new();
        for name in of_id
            .chain(of_text)
            .chain(self.metadata.iter().map(|pair| &pair.0))
        {
            if !names.contains(&name.as_str()) {
                names.push(name.as_str());
            }
        }
        names
    }
}

fn id_pieces(format: &str, key: &[String]) -> Result<Vec<IdPiece>, String> {
    let mut pieces = Vec::new();
    let mut rest = format;
    while let Some((literal, after)) = rest.split_once('{') {
        let (name, after) = after.split_once('}').ok_or("has a { without } in doc_id")?;
        pieces.push(IdPiece::Literal(literal.into()));
        pieces.push(IdPiece::Column(identifier(name)?));
        rest = after;
    }
    pieces.push(IdPiece::Literal(rest.into()));
    pieces.retain(|piece| *piece != IdPiece::Literal(String::new()));
    if let Some(key) = key
        .iter()
        .find(|name| !pieces.contains(&IdPiece::Column((*name).clone())))
    {
        return Err(format!(
            "needs {{{key}}} in doc_id.format, so that each row has its own id"
        ));
    }
    Ok(pieces)
}

impl ConcatJson {
    fn pieces(self) -> Result<Vec<Piece>, String> {
        let piece = |json: PieceJson| match (json.col, json.lit, json.max_chars) {
            (Some(name), None, max_chars) => {
                identifier(&name).map(|name| Piece::Column { name, max_chars })
            }
            (None, Some(text), None) => Ok(Piece::Literal(text)),
            _ => Err(r#"needs either "col" or "lit" in each item of concat"#.to_owned()),
        };
        self.concat.into_iter().map(piece).collect()
    }
}

impl MetadataJson {
    fn pairs(self) -> Result<Vec<(String, String)>, String> {
        if let Some(name) = self.rename.keys().find(|name| !self.pick.contains(name)) {
            return Err(format!("renames {name}, which is not in metadata.pick"));
        }
        let pair = |name: &String| {
            Ok((
                identifier(name)?,
                self.rename.get(name).unwrap_or(name).clone(),
            ))
        };
        self.pick.iter().map(pair).collect()
    }
}

/// `chunking_json`: how a document's body is cut into chunks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Chunking {
    /// If false, a document is one chunk.
    pub enabled: bool,
    /// The unit of the three sizes.
    pub unit: Unit,
    /// The largest chunk.
    pub chunk_size: usize,
    /// Whether the row has `chunk_size`. If not, chunks may be cut to the model's window.
    #[serde(skip)]
    pub is_size_stated: bool,
    /// How much of the previous chunk a chunk repeats; less than `chunk_size`.
    pub overlap: usize,
    /// A last chunk below this size is joined to the previous chunk.
    pub min_chunk_size: usize,
    /// FTS5's option `tokenize`. SQLite has accepted the text, and it contains no quotes.
    pub tokenizer: String,
}

/// The unit of the sizes of chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Unicode scalar values.
    Chars,
    /// Tokens of a model, estimated.
    Tokens,
}

impl Default for Chunking {
    fn default() -> Self {
        Self {
            enabled: true,
            unit: Unit::Chars,
            chunk_size: 4000,
            is_size_stated: false,
            overlap: 400,
            min_chunk_size: 800,
            tokenizer: DEFAULT_TOKENIZER.into(),
        }
    }
}

impl Chunking {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut chunking: Self = object(text)?;
        chunking.is_size_stated = object::<serde_json::Value>(text)?
            .get("chunk_size")
            .is_some();
        let size = within("chunk_size", chunking.chunk_size, 16..=100_000)?;
        if chunking.overlap >= size {
            chunking.overlap = size / 4;
        }
        // With a small `chunk_size`, the default minimum would let the last chunk grow to twice
        // that size.
        if chunking.min_chunk_size >= size {
            chunking.min_chunk_size = size / 5;
        }
        if chunking.tokenizer != DEFAULT_TOKENIZER && !is_tokenizer(&chunking.tokenizer) {
            return Err("has a tokenizer that FTS5 does not know; try unicode61 or trigram".into());
        }
        Ok(chunking)
    }
}

fn is_tokenizer(text: &str) -> bool {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || " _".contains(character);

    (1..=100).contains(&text.trim().len())
        && text.chars().all(is_plain)
        && check_tokenizer(text).is_ok()
}

/// `embedding_json`: where a source's vectors come from. An endpoint, a column or both are set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Embedding {
    /// The row of `genai_endpoints` that embeds queries, and chunks unless there is a column.
    pub endpoint: Option<String>,
    /// The column of the table that has each row's vector.
    pub column: Option<String>,
    /// `model`, or else the endpoint's model; may be empty.
    pub model: String,
    /// The length of every vector.
    pub dim: usize,
    /// Whether requests ask for that length, with OpenAI's parameter `dimensions`.
    pub send_dimensions: bool,
    /// The most texts in one request.
    pub batch_size: usize,
    /// The timeout of one request of ingest; `None` for the endpoint's timeout.
    pub timeout: Option<Duration>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct EmbeddingJson {
    enabled: Option<bool>,
    provider: Option<String>,
    endpoint: Option<String>,
    column: Option<String>,
    model: String,
    dim: Option<usize>,
    send_dimensions: bool,
    batch_size: Option<usize>,
    timeout_ms: Option<u64>,
}

impl Embedding {
    pub(super) fn parse(text: &str, endpoints: &[ai::Endpoint]) -> Result<Option<Self>, String> {
        let json: EmbeddingJson = object(text)?;
        let has_origin = json.endpoint.is_some() || json.column.is_some();
        if !json.enabled.unwrap_or(has_origin) {
            return Ok(None);
        }
        if !has_origin {
            return Err("needs an endpoint of genai_endpoints, or a column".into());
        }
        if json.provider.is_some_and(|name| name != "openai") {
            return Err("has a provider other than openai".into());
        }
        let find = |id: &String| {
            let found = endpoints.iter().find(|endpoint| endpoint.id == *id);
            found.ok_or_else(|| format!("has the endpoint {id}, which is not in genai_endpoints"))
        };
        let model = match json.endpoint.as_ref().map(find).transpose()? {
            Some(endpoint) if json.model.is_empty() => endpoint.model.clone(),
            _ => json.model,
        };
        let timeout = json
            .timeout_ms
            .map(|ms| within("timeout_ms", ms, 100..=600_000));
        Ok(Some(Self {
            endpoint: json.endpoint,
            column: optional_name(json.column)?,
            model,
            dim: within("dim", json.dim.unwrap_or(1536), 1..=16_000)?,
            send_dimensions: json.send_dimensions,
            batch_size: within("batch_size", json.batch_size.unwrap_or(16), 1..=2048)?,
            timeout: timeout.transpose()?.map(Duration::from_millis),
        }))
    }
}

/// `watermark_json`: how changed and deleted rows are found.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Watermark {
    /// How new and changed rows are found.
    pub mode: Mode,
    /// How far before the cursor a pass by a time column begins, for rows that committed late.
    pub overlap: Duration,
    /// A column that is neither NULL, 0 nor false in rows that count as deleted.
    pub tombstone_column: Option<String>,
    /// The interval of the comparison of all keys, which frees the space of deleted rows; `None`
    /// for never.
    pub reconcile: Option<Duration>,
    /// Whether hits are served unchecked while the database does not answer.
    pub serves_unchecked: bool,
}

/// How new and changed rows are found.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub enum Mode {
    /// By this column, a time or a version.
    Column(String),
    /// By the key, for tables that only grow.
    Pk,
    /// By reading all rows.
    Hash,
    /// By the binary log.
    Binlog,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct WatermarkJson {
    mode: Option<String>,
    column: Option<String>,
    tie: Option<String>,
    overlap_sec: Option<u64>,
    tombstone_column: Option<String>,
    reconcile_hours: Option<f64>,
    serve_unchecked: bool,
}

impl Watermark {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let json: WatermarkJson = object(text)?;
        let mode = match json.mode.as_deref().unwrap_or("column") {
            "column" => Mode::Column(optional_name(json.column)?.unwrap_or("updated_at".into())),
            "pk" => Mode::Pk,
            "hash" => Mode::Hash,
            "binlog" => Mode::Binlog,
            _ => return Err("has a mode that is not column, pk, hash or binlog".into()),
        };
        if json.tie.is_some_and(|tie| tie != "pk") {
            return Err("has a tie other than pk".into());
        }
        let overlap = within("overlap_sec", json.overlap_sec.unwrap_or(60), 0..=86_400)?;
        let hours = within(
            "reconcile_hours",
            json.reconcile_hours.unwrap_or(24.0),
            0.0..=8760.0,
        )?;
        Ok(Self {
            mode,
            overlap: Duration::from_secs(overlap),
            tombstone_column: optional_name(json.tombstone_column)?,
            reconcile: (hours > 0.0).then(|| Duration::from_secs_f64(hours * 3600.0)),
            serves_unchecked: json.serve_unchecked,
        })
    }
}

/// `sink_json`: a database table that receives a copy of the chunks and vectors.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Sink {
    /// The type of the table's vector column, which also decides the protocol.
    pub format: SinkFormat,
    /// The hostgroup of the writer.
    pub hostgroup_id: u32,
    /// The row of `mcp_auth_profiles` that may write the table.
    pub auth_profile_id: String,
    /// The schema, if `table` was given as `schema.table`.
    pub schema: Option<String>,
    /// The table, unquoted.
    pub table: String,
}

/// The type of a sink's vector column.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SinkFormat {
    /// `VECTOR` of MySQL 9.
    Mysql,
    /// `VECTOR` of MariaDB 11.7 and later.
    Mariadb,
    /// MyVector's column.
    Myvector,
    /// `vector` of PostgreSQL's extension.
    Pgvector,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SinkJson {
    format: SinkFormat,
    hostgroup_id: u32,
    auth_profile_id: String,
    table: String,
}

impl Sink {
    /// Parses `sink_json`; `None` if it is empty. The node calls this too, to set up the sink's
    /// login.
    ///
    /// # Errors
    /// The text that says what is wrong with the column.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        if ["", "{}"].contains(&text.trim()) {
            return Ok(None);
        }
        let json: SinkJson = object(text)?;
        let (schema, table) = table_name(&json.table)?;
        Ok(Some(Self {
            format: json.format,
            hostgroup_id: json.hostgroup_id,
            auth_profile_id: json.auth_profile_id,
            schema,
            table,
        }))
    }

    /// The protocol of the sink's servers.
    #[must_use]
    pub fn protocol(&self) -> ai::Protocol {
        match self.format {
            SinkFormat::Pgvector => ai::Protocol::Pgsql,
            SinkFormat::Mysql | SinkFormat::Mariadb | SinkFormat::Myvector => ai::Protocol::Mysql,
        }
    }
}
