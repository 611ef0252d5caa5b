//! Maps a row to a document. Pure.

use std::borrow::Cow;
use std::sync::Arc;

use quorumsql_ai_sql::key;
use quorumsql_ai_sql::raw::{Cell, Page, ValueKind, from_hex};
use quorumsql_ai_sql::time::split_offset;
use quorumsql_ai_sql::value::{SUMMARY_BYTES, binary_summary, bits_text, typed};
use serde_json::{Map, Value};

use super::chunks;
use super::chunks::WindowFit;
use crate::batch::{Chunk, Document, FieldTypes, Hash, Skipped};
use crate::config::{IdPiece, Piece, Source};
use crate::embed;
use crate::hash::digest;
use crate::vector::{column_floats, has_direction, to_bytes};

/// A title is small, because it is indexed and embedded with every chunk.
const MAX_TITLE_BYTES: usize = 8 << 10;
const MAX_ID_BYTES: usize = 8 << 10;
const MAX_METADATA_BYTES: usize = 64 << 10;

/// Why a row is not indexed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Skip {
    TooLarge,
    NotText,
}

/// The change that a row causes in the index.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Change {
    /// A new or changed document. If vectors come from a column, the second field is the vector of
    /// all its chunks, and is empty if the row has no usable vector.
    Put(Document, Option<Vec<f32>>),
    Skip(Skipped, Skip),
    Delete,
}

impl Change {
    /// The hash that the index has of the row after this change.
    pub(super) fn row_hash(&self) -> Option<Hash> {
        match self {
            Self::Put(document, _) => Some(document.row_hash.clone()),
            Self::Skip(skipped, _) => Some(skipped.row_hash.clone()),
            Self::Delete => None,
        }
    }
}

/// A row as a source reads it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Row {
    pub(crate) key: String,
    /// The values of [`Source::document_columns`].
    pub(super) cells: Vec<Cell>,
}

/// A source's mapping from rows to documents, for the current types of its columns.
pub(crate) struct Mapper {
    source: Arc<Source>,
    columns: Vec<String>,
    kinds: Vec<ValueKind>,
    /// A hash of all settings that shape a document. The salt is part of each row's hash.
    salt: Hash,
}

impl Mapper {
    pub(super) fn new(source: Arc<Source>, kinds: Vec<ValueKind>, salt: Hash) -> Self {
        Self {
            columns: source.document_columns(),
            source,
            kinds,
            salt,
        }
    }

    pub(super) fn field_types(&self) -> FieldTypes {
        use ValueKind::{Datetime, Decimal, Integer, Padded, Timestamp, TimestampTz};
        let fields = |kinds: &[ValueKind]| {
            let all = self.source.doc_map.metadata.iter();
            all.filter(|(column, _)| kinds.contains(&self.kind(column)))
                .map(|(_, name)| name.clone())
                .collect()
        };
        FieldTypes {
            decimals: fields(&[Decimal, Integer]),
            padded: fields(&[Padded]),
            times: fields(&[Datetime, Timestamp, TimestampTz]),
        }
    }

    /// A hash that changes whenever the row's document may change.
    pub(super) fn row_hash(&self, row: &Row) -> Hash {
        let cells = row.cells.iter().zip(&self.kinds);
        let tag = |(cell, kind): (&Cell, &ValueKind)| match (cell, kind) {
            (Cell::Null, _) => b'0',
            (Cell::TooLarge, _) => b'>',
            (_, ValueKind::Integer | ValueKind::Float | ValueKind::Bits) => b'n',
            (_, ValueKind::Json | ValueKind::Boolean) => b'j',
            _ => b't',
        };
        let tags: Vec<u8> = cells.map(tag).collect();
        let values = row.cells.iter().filter_map(|cell| match cell {
            Cell::Bytes(bytes) => Some(&bytes[..]),
            Cell::Null | Cell::TooLarge => None,
        });
        digest([&self.salt[..], &tags[..]].into_iter().chain(values))
    }

    /// Maps `row` to a document, or to a skipped row.
    ///
    /// # Errors
    /// If the column of vectors holds no vector, or one of another dimension.
    pub(super) fn map(
        &self,
        row: &Row,
        row_hash: Hash,
        fit: Option<&WindowFit>,
    ) -> Result<Change, String> {
        let vector = self.vector(row)?;
        let reason = match self.document(row, vector.as_deref(), fit) {
            Ok(document) => {
                return Ok(Change::Put(
                    Document {
                        row_hash,
                        ..document
                    },
                    vector,
                ));
            }
            Err(reason) => reason,
        };
        let skipped = Skipped {
            key: row.key.clone(),
            row_hash,
            reason: match reason {
                Skip::TooLarge => "too_large".into(),
                Skip::NotText => "not_text".into(),
            },
        };
        Ok(Change::Skip(skipped, reason))
    }

    /// The [`Document::fingerprint`] that `row` would get; `None` if the row would be skipped.
    pub(crate) fn fingerprint(&self, row: &Row) -> Option<Hash> {
        self.texts(row).ok().as_ref().map(Document::fingerprint)
    }

    /// The document of `row`, without its chunks.
    fn texts(&self, row: &Row) -> Result<Document, Skip> {
        if row.cells.contains(&Cell::TooLarge) {
            return Err(Skip::TooLarge);
        }
        let map = &self.source.doc_map;
        Ok(Document {
            key: row.key.clone(),
            title: self.concat(row, &map.title, MAX_TITLE_BYTES)?,
            body: self.concat(row, &map.body, Page::MAX_BYTES)?,
            doc_id: self.doc_id(row)?,
            metadata: self.metadata(row)?,
            ..Document::default()
        })
    }

    fn document(
        &self,
        row: &Row,
        vector: Option<&[f32]>,
        fit: Option<&WindowFit>,
    ) -> Result<Document, Skip> {
        let mut document = self.texts(row)?;
        let Document { title, body, .. } = &document;
        let mut ranges = chunks::split(body, &self.source.chunking).ok_or(Skip::TooLarge)?;
        if let Some(fit) = fit {
            ranges = fit.apply(title, body, &self.source.chunking, ranges);
        }
        if ranges.is_empty() && (!title.trim().is_empty() || vector.is_some()) {
            ranges.push(0..0);
        }
        let vector_hash = vector.map(|values| digest([&b""[..], &to_bytes(values)]));
        let chunk = |range: std::ops::Range<usize>| Chunk {
            start: range.start as u32,
            end: range.end as u32,
            is_truncated: fit.is_some_and(|fit| !fit.window.holds(title, &body[range.clone()])),
            text_hash: (vector_hash.clone())
                .unwrap_or_else(|| digest([embed::input(title, &body[range]).as_bytes()])),
        };
        document.chunks = ranges.into_iter().map(chunk).collect();
        Ok(document)
    }

    fn doc_id(&self, row: &Row) -> Result<String, Skip> {
        let mut id = String::new();
        for piece in &self.source.doc_map.doc_id {
            match piece {
                IdPiece::Literal(text) => id.push_str(text),
                IdPiece::Column(name) => id.push_str(&match self.key_value(row, name) {
                    Some(value) => value,
                    None => key::stored_text(
                        &self.text(row, name)?.unwrap_or_default(),
                        self.kind(name),
                    ),
                }),
                IdPiece::Key => {
                    let values = key::split(&row.key, self.source.key_columns.len());
                    let escape = |value: &String| value.replace('%', "%25").replace(':', "%3A");
                    id.push_str(&values.iter().map(escape).collect::<Vec<_>>().join(":"));
                }
            }
            within(&id, MAX_ID_BYTES)?;
        }
        if id.contains('\0') {
            return Err(Skip::NotText);
        }
        Ok(id)
    }

    fn concat(&self, row: &Row, pieces: &[Piece], limit: usize) -> Result<String, Skip> {
        let mut whole = String::new();
        for piece in pieces {
            match piece {
                Piece::Literal(text) => whole.push_str(text),
                Piece::Column { name, max_chars } => {
                    let text = self.text(row, name)?.unwrap_or_default();
                    let text = match self.kind(name) {
                        ValueKind::Timestamp => split_offset(&text).0,
                        _ => &text,
                    };
                    let cut = max_chars.and_then(|most| text.char_indices().nth(most));
                    whole.push_str(&text[..cut.map_or(text.len(), |(at, _)| at)]);
                }
            }
            within(&whole, limit)?;
        }
        Ok(whole)
    }

    fn metadata(&self, row: &Row) -> Result<String, Skip> {
        let mut object = Map::new();
        for (column, name) in &self.source.doc_map.metadata {
            object.insert(name.clone(), self.field(row, column)?);
        }
        if object.is_empty() {
            return Ok(String::new());
        }
        let json = Value::Object(object).to_string();
        within(&json, MAX_METADATA_BYTES).map(|()| json)
    }

    /// The stored value of a metadata column. A binary key has the digits that the document's id
    /// has. Other bytes are a string if they are text, because some schemas keep all text so.
    fn field(&self, row: &Row, column: &str) -> Result<Value, Skip> {
        let (cell, kind) = self.cell(row, column);
        if let (ValueKind::Binary | ValueKind::Hex, Some(digits)) =
            (kind, self.key_value(row, column))
        {
            return Ok(digits.into());
        }
        let bytes = match (self.text(row, column), cell, kind) {
            (Ok(None), ..) => return Ok(Value::Null),
            (Ok(Some(text)), ..) => {
                return within(&text, MAX_METADATA_BYTES).map(|()| typed(kind, &text));
            }
            (Err(_), Cell::Bytes(bytes), ValueKind::Binary) => Cow::Borrowed(&bytes[..]),
            (Err(_), Cell::Bytes(digits), ValueKind::Hex) => from_hex(digits).into(),
            (Err(reason), ..) => return Err(reason),
        };
        // A filter could not tell values apart whose summaries are cut.
        if bytes.len() > SUMMARY_BYTES {
            return Err(Skip::NotText);
        }
        Ok(binary_summary(&bytes, bytes.len()))
    }

    /// The stored text of the column `name`, if that is a part of the key.
    fn key_value(&self, row: &Row, name: &str) -> Option<String> {
        let columns = &self.source.key_columns;
        let at = columns.iter().position(|column| column == name)?;
        key::split(&row.key, columns.len()).into_iter().nth(at)
    }

    fn kind(&self, name: &str) -> ValueKind {
        let at = self.columns.iter().position(|column| column == name);
        at.map_or(ValueKind::Text, |at| self.kinds[at])
    }

    fn cell<'a>(&self, row: &'a Row, name: &str) -> (&'a Cell, ValueKind) {
        let at = self.columns.iter().position(|column| column == name);
        at.map_or((&Cell::Null, ValueKind::Text), |at| {
            (&row.cells[at], self.kinds[at])
        })
    }

    /// Bytes count as text if they are UTF-8 without NUL, whatever the column's type.
    fn text<'a>(&self, row: &'a Row, name: &str) -> Result<Option<Cow<'a, str>>, Skip> {
        let text = match self.cell(row, name) {
            (Cell::Null, _) => return Ok(None),
            (Cell::TooLarge, _) => return Err(Skip::TooLarge),
            (Cell::Bytes(bytes), ValueKind::Bits) => Some(bits_text(bytes).into()),
            (Cell::Bytes(bytes), ValueKind::Hex) => {
                String::from_utf8(from_hex(bytes)).ok().map(Cow::from)
            }
            (Cell::Bytes(bytes), _) => std::str::from_utf8(bytes).ok().map(Cow::from),
        };
        let text = text.filter(|text| !text.contains('\0'));
        text.map(Some).ok_or(Skip::NotText)
    }

    fn vector(&self, row: &Row) -> Result<Option<Vec<f32>>, String> {
        let Some(embedding) = &self.source.embedding else {
            return Ok(None);
        };
        let Some(column) = &embedding.column else {
            return Ok(None);
        };
        let (Cell::Bytes(bytes), kind) = self.cell(row, column) else {
            return Ok(Some(Vec::new()));
        };
        let values = match kind {
            ValueKind::Binary => column_floats(bytes),
            ValueKind::Hex => column_floats(&from_hex(bytes)),
            _ => numbers(bytes),
        };
        let place = format!("the column {column} of the row {}", shortened(&row.key));
        let values = values.ok_or_else(|| format!("{place} is not a vector"))?;
        let given = values.len();
        let wanted = embedding.dim;
        if given != wanted && given != 0 {
            return Err(format!(
                "{place} has dimension {given}, but embedding_json.dim is {wanted}"
            ));
        }
        let usable = Some(values).filter(|values| has_direction(values));
        Ok(Some(usable.unwrap_or_default()))
    }
}

/// Whether a value of the tombstone column marks its row as deleted.
pub(super) fn is_tombstone(cell: &Cell) -> bool {
    let Cell::Bytes(bytes) = cell else {
        return *cell == Cell::TooLarge;
    };
    // This covers 0, 0.0, a BIT, the empty text and MySQL's zero date.
    let is_zero = bytes.iter().all(|byte| b"0.-: \0".contains(byte));
    let words = ["f", "false", "n", "no"];
    !is_zero
        && !words
            .iter()
            .any(|it| bytes.eq_ignore_ascii_case(it.as_bytes()))
}

/// The beginning of a key, for a message.
pub(super) fn shortened(key: &str) -> String {
    key.chars().take(64).flat_map(char::escape_debug).collect()
}

fn within(text: &str, limit: usize) -> Result<(), Skip> {
    if text.len() > limit {
        return Err(Skip::TooLarge);
    }
    Ok(())
}

/// Reads `[1, 2]` as JSON and pgvector write it, or PostgreSQL's array `{1,2}`.
fn numbers(bytes: &[u8]) -> Option<Vec<f32>> {
    let text = std::str::from_utf8(bytes).ok()?.trim();
    let list = text.strip_prefix(['[', '{'])?.strip_suffix([']', '}'])?;
    let items = list.trim().split_terminator(',');
    items.map(|item| item.trim().parse().ok()).collect()
}
