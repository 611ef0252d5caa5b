//! The content of a batch file: one set of changes to a source's index.
//!
//! A file is `MAGIC`, a version byte and a protobuf message. Files outlive the build that wrote
//! them: never reuse a tag, and raise `VERSION` for a field that older builds must not ignore.

use prost::Message;

use crate::hash::digest;
use crate::words::check_tokenizer;

const MAGIC: &[u8] = b"qrag";
const VERSION: u8 = 1;

/// A SHA-256, or any other digest that ingest compares for equality.
pub type Hash = Vec<u8>;

/// Changes that every node applies in one transaction, in the order of the fields.
#[derive(Clone, PartialEq, Message)]
pub struct Batch {
    /// When the leader made the batch, in milliseconds since 1970.
    #[prost(uint64, tag = "1")]
    pub created_ms: u64,
    /// The layout of the index after this batch. Every batch states the whole layout.
    #[prost(message, required, tag = "2")]
    pub layout: Layout,
    /// Keys of rows that are gone. Unknown keys are ignored.
    #[prost(string, repeated, tag = "3")]
    pub deleted: Vec<String>,
    /// Rows that cannot be indexed. Each replaces what the store has under its key.
    #[prost(message, repeated, tag = "4")]
    pub skipped: Vec<Skipped>,
    /// New and changed rows. Each replaces what the store has under its key.
    #[prost(message, repeated, tag = "5")]
    pub documents: Vec<Document>,
    /// Vectors that the store lacks. The store keeps a vector as long as some chunk has its text
    /// after a batch, so unchanged text needs no vector here, even if it has moved to another
    /// document. See also [`Layout::keep_deleted_sec`].
    #[prost(message, repeated, tag = "6")]
    pub vectors: Vec<Vector>,
}

/// The settings of an index: where its rows come from, and how it is searched.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Layout {
    /// The target that the rows were read from. The target decides who may find the rows, so a
    /// change removes all documents first.
    #[prost(string, tag = "1")]
    pub target_id: String,
    /// Identifies the table and its key columns. A change removes all documents first, because
    /// their keys would mean other rows.
    #[prost(string, tag = "2")]
    pub origin: String,
    /// The FTS5 tokenizer; empty for `words::DEFAULT_TOKENIZER`. A change indexes all words again.
    #[prost(string, tag = "3")]
    pub tokenizer: String,
    /// The model whose vectors are searched.
    #[prost(message, optional, tag = "4")]
    pub active: Option<Model>,
    /// The model whose vectors are being collected to replace `active`. Searches switch with the
    /// batch that names this model as `active`. Vectors of any third model are removed.
    #[prost(message, optional, tag = "5")]
    pub next: Option<Model>,
    /// Whether scripts without blanks are indexed as pairs of characters. A change indexes all
    /// words again.
    #[prost(bool, tag = "6")]
    pub has_bigrams: bool,
    /// The types of metadata fields; `None` until a pass of this build has seen the table.
    #[prost(message, optional, tag = "7")]
    pub field_types: Option<FieldTypes>,
    /// The set of defaults for chunks and words that the index was created with, and keeps: 0 below
    /// feature level 6, and 1 from level 6 on.
    #[prost(uint32, tag = "10")]
    pub edition: u32,
    /// How long the keys and vectors of the rows that this batch deletes are kept; 0 below feature
    /// level 10.
    #[prost(uint64, tag = "11")]
    pub keep_deleted_sec: u64,
}

/// The metadata fields that a filter does not compare as plain text.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FieldTypes {
    /// The fields with exact numbers, which may be stored as strings.
    #[prost(string, repeated, tag = "1")]
    pub decimals: Vec<String>,
    /// The fields of type `CHAR(n)`, whose trailing blanks do not count.
    #[prost(string, repeated, tag = "2")]
    pub padded: Vec<String>,
    /// The fields with a date and a time.
    #[prost(string, repeated, tag = "3")]
    pub times: Vec<String>,
}

/// An embedding model, with everything needed to embed a query even after the configuration has
/// changed.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Model {
    /// Identifies the model and its settings. Vectors of the same id are comparable.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The number of values of a vector.
    #[prost(uint32, tag = "2")]
    pub dim: u32,
    /// The model's row in `genai_endpoints`; empty if the vectors come from a column.
    #[prost(string, tag = "3")]
    pub endpoint: String,
    /// The model's name at the endpoint.
    #[prost(string, tag = "4")]
    pub name: String,
    /// How texts are embedded. `None` means no prefixes, and `Recipe::of_plain_folder`.
    #[prost(message, optional, tag = "10")]
    pub recipe: Option<Recipe>,
}

/// The settings with which a model embeds texts. They are stored with the vectors, so that every
/// node embeds queries to match, whatever the configuration or the model's files say later.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Recipe {
    /// The model's window, in tokens; 0 if it is unknown.
    #[prost(uint32, tag = "1")]
    pub max_tokens: u32,
    /// The pooling of a model in a folder.
    #[prost(enumeration = "Pooling", tag = "2")]
    pub pooling: i32,
    /// The text before each query.
    #[prost(string, tag = "3")]
    pub query_prefix: String,
    /// The text before each chunk.
    #[prost(string, tag = "4")]
    pub passage_prefix: String,
}

impl Recipe {
    /// The window of a model whose folder states none. Stored vectors depend on it.
    pub(crate) const FOLDER_TOKENS: u32 = 256;

    /// The recipe of a model whose folder has no settings.
    #[must_use]
    pub(crate) fn of_plain_folder() -> Self {
        Self {
            max_tokens: Self::FOLDER_TOKENS,
            ..Self::default()
        }
    }
}

/// How the vectors of a text's tokens are combined into one vector.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
pub enum Pooling {
    /// The mean of all tokens.
    Mean = 0,
    /// The vector of the first token.
    Cls = 1,
    /// Any other way, which the network must apply itself.
    Other = 2,
}

/// One row of a source, as it is indexed.
#[derive(Clone, PartialEq, Message)]
pub struct Document {
    /// The primary key as text.
    #[prost(string, tag = "1")]
    pub key: String,
    /// A hash that changes whenever the document would change.
    #[prost(bytes = "vec", tag = "2")]
    pub row_hash: Hash,
    /// The id that callers see.
    #[prost(string, tag = "3")]
    pub doc_id: String,
    /// The title, which is searched with every chunk.
    #[prost(string, tag = "4")]
    pub title: String,
    /// The whole text.
    #[prost(string, tag = "5")]
    pub body: String,
    /// A JSON object, or empty.
    #[prost(string, tag = "6")]
    pub metadata: String,
    /// The chunk at position `n`, from 0, has the id `<doc_id>#<n>`.
    #[prost(message, repeated, tag = "7")]
    pub chunks: Vec<Chunk>,
}

/// A range of a document's body.
#[derive(Clone, PartialEq, Message)]
pub struct Chunk {
    /// The offset of the chunk's first byte.
    #[prost(uint32, tag = "1")]
    pub start: u32,
    /// The offset after the chunk's last byte.
    #[prost(uint32, tag = "2")]
    pub end: u32,
    /// The hash of the text that is embedded. The chunk's vector is stored under this hash.
    #[prost(bytes = "vec", tag = "3")]
    pub text_hash: Hash,
    /// Whether the chunk is longer than the model's window, so that its end is not embedded.
    #[prost(bool, tag = "10")]
    pub is_truncated: bool,
}

/// A row that cannot be indexed. The status counts the row until it changes or is deleted.
#[derive(Clone, PartialEq, Message)]
pub struct Skipped {
    /// The primary key as text.
    #[prost(string, tag = "1")]
    pub key: String,
    /// A hash that changes whenever the row changes.
    #[prost(bytes = "vec", tag = "2")]
    pub row_hash: Hash,
    /// One of a few fixed words, such as `too_large`. The status counts rows by reason.
    #[prost(string, tag = "3")]
    pub reason: String,
}

/// The embedding of a text.
#[derive(Clone, PartialEq, Message)]
pub struct Vector {
    /// [`Model::id`] of the active or the next model.
    #[prost(string, tag = "1")]
    pub model: String,
    /// [`Chunk::text_hash`].
    #[prost(bytes = "vec", tag = "2")]
    pub text_hash: Hash,
    /// The vector; empty if the model has refused the text.
    #[prost(float, repeated, tag = "3")]
    pub values: Vec<f32>,
}

/// Why a file cannot be applied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    /// A newer build has written the file, in the format with this number.
    #[error("the batch has format {0}, and this build reads up to {VERSION}: upgrade this node")]
    Version(u8),
    /// The file is not a batch, or contradicts itself.
    #[error("the batch is malformed: {0}")]
    Malformed(String),
}

impl Document {
    /// The text of one of the document's chunks; empty if the range does not fit the body.
    pub fn text(&self, chunk: &Chunk) -> &str {
        self.range(chunk).unwrap_or_default()
    }

    /// A hash of all that a caller can see of the document. Unlike `row_hash`, this hash does not
    /// depend on chunks and models, so a change of those settings hides no hit.
    pub(crate) fn fingerprint(&self) -> Hash {
        let texts = [&self.doc_id, &self.title, &self.body, &self.metadata];
        digest(texts.map(String::as_bytes))
    }

    fn range(&self, chunk: &Chunk) -> Option<&str> {
        self.body.get(chunk.start as usize..chunk.end as usize)
    }
}

impl Layout {
    /// Whether pairs of characters are indexed. The tokenizer `trigram` needs the text as it is.
    pub(crate) fn uses_bigrams(&self) -> bool {
        self.has_bigrams && !self.tokenizer.to_ascii_lowercase().contains("trigram")
    }

    /// Whether a change from `old` to this layout removes all documents.
    pub(crate) fn empties(&self, old: &Self) -> bool {
        (&old.target_id, &old.origin) != (&self.target_id, &self.origin)
    }

    /// The active and the next model.
    pub(crate) fn models(&self) -> impl Iterator<Item = &Model> {
        self.active.iter().chain(&self.next)
    }
}

impl Batch {
    /// Encodes the batch as a file.
    ///
    /// # Errors
    /// If no node could apply the batch. Once committed, such a batch would block its feed.
    pub(crate) fn to_file(&self) -> Result<Vec<u8>, Error> {
        self.check()?;
        let mut file = Vec::with_capacity(MAGIC.len() + 1 + self.encoded_len());
        file.extend(MAGIC.iter().chain([&VERSION]));
        self.encode(&mut file).map_err(malformed)?;
        Ok(file)
    }

    /// Decodes a file.
    ///
    /// # Errors
    /// If a newer build has written the file, or the file is not a batch.
    pub(crate) fn from_file(file: &[u8]) -> Result<Self, Error> {
        let batch = match file.strip_prefix(MAGIC) {
            Some([VERSION, message @ ..]) => Self::decode(message).map_err(malformed)?,
            Some([version, ..]) => return Err(Error::Version(*version)),
            _ => return Err(malformed("it has no header")),
        };
        batch.check()?;
        Ok(batch)
    }

    fn check(&self) -> Result<(), Error> {
        check_tokenizer(&self.layout.tokenizer).map_err(malformed)?;
        for document in &self.documents {
            let fits = |chunk| document.range(chunk).is_some();
            if !document.chunks.iter().all(fits) {
                return Err(malformed("a chunk is no range of its document"));
            }
        }
        for Vector { model, values, .. } in &self.vectors {
            let Some(Model { dim, .. }) = self.layout.models().find(|it| it.id == *model) else {
                return Err(malformed(format!("{model} is not one of its models")));
            };
            let has_dimension = values.is_empty() || values.len() == *dim as usize;
            if !has_dimension || !values.iter().all(|value| value.is_finite()) {
                return Err(malformed(format!("a vector is not {dim} finite numbers")));
            }
        }
        Ok(())
    }
}

fn malformed(reason: impl ToString) -> Error {
    Error::Malformed(reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Version 1: a model of two dimensions, a deletion, a skipped row, a document, its vector.
    const STORED: &[u8] = b"qrag\x01\x08\x07\x12\x0a\x0a\x01t\x22\x05\x0a\x01m\x10\x02\x1a\x011\
        \x22\x06\x0a\x012\x1a\x01x\x2a\x11\x0a\x013\x1a\x01d\x2a\x02\xc3\xa4\x3a\x05\x10\x02\x1a\x01h\
        \x32\x10\x0a\x01m\x12\x01h\x1a\x08\0\0\x80\x3f\0\0\0\x40";

    #[test]
    fn a_stored_file_keeps_its_meaning() {
        let batch = Batch::from_file(STORED).unwrap();
        let document = &batch.documents[0];
        assert_eq!(document.text(&document.chunks[0]), "ä");
        assert_eq!((&*batch.deleted[0], &*batch.skipped[0].key), ("1", "2"));
        assert_eq!(batch.vectors[0].values, [1.0, 2.0]);
        assert_eq!(batch.to_file().unwrap(), STORED);
        assert_eq!(Batch::from_file(b"qrag\x02"), Err(Error::Version(2)));
    }

    #[test]
    fn a_batch_that_no_node_could_apply_is_not_written() {
        let faults: [fn(&mut Batch); 5] = [
            |batch| batch.documents[0].chunks[0].end = 1,
            |batch| batch.vectors[0].values.push(0.0),
            |batch| batch.vectors[0].values[0] = f32::NAN,
            |batch| batch.layout.active = None,
            |batch| batch.layout.tokenizer = "unknown".into(),
        ];
        for fault in faults {
            let mut batch = Batch::from_file(STORED).unwrap();
            fault(&mut batch);
            assert!(matches!(batch.to_file(), Err(Error::Malformed(_))));
        }
    }
}
