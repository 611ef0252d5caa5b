//! Documents, chunks and vectors of a store, by their keys.

use std::collections::{BTreeMap, HashMap};

use rusqlite::{Row, params};

use super::{ChunkSet, Error, Ranked, Snapshot, all, blob, count, unsigned};
use crate::batch::{Chunk, Document, Hash, Model};
use crate::filter::{Condition, meets};
use crate::vector::floats;

/// The size of a store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Counts {
    /// Documents.
    pub docs: u64,
    /// Chunks of all documents.
    pub chunks: u64,
    /// Chunks with a vector of the active model.
    pub embedded: u64,
    /// Chunks that the active model has refused.
    pub refused: u64,
    /// The ids of the first 100 refused chunks.
    pub refused_chunks: Vec<String>,
    /// Chunks that are longer than the model's window.
    pub truncated: u64,
    /// Chunks that the next model has embedded or refused.
    pub next_embedded: u64,
    /// Rows that are not indexed, by reason.
    pub skipped: BTreeMap<String, u64>,
    /// The size of the file, the only count that may differ between nodes.
    pub file_bytes: u64,
}

/// A text that has no vector of a model, with one of the chunks that have this text.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Unembedded {
    /// The hash under which the text's vector is stored.
    pub text_hash: Hash,
    /// The primary key of the chunk's row.
    pub key: String,
    /// The document's title.
    pub title: String,
    /// The chunk's text.
    pub text: String,
}

/// A chunk with what callers see of its document.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Passage {
    /// The document's id.
    pub doc_id: String,
    /// The document's title.
    pub title: String,
    /// The document's metadata: a JSON object, or empty.
    pub metadata: String,
    /// The chunk's text.
    pub text: String,
}

pub(super) fn limit(rows: usize) -> i64 {
    rows.try_into().unwrap_or(i64::MAX)
}

/// The comparison that begins a page. The first page includes the empty key.
pub(super) fn page_start<T>(after: Option<T>) -> &'static str {
    after.map_or(">=", |_| ">")
}

impl Snapshot<'_> {
    /// The hashes of those rows, indexed or skipped, that have one of these keys.
    pub(crate) fn row_hashes(&self, keys: &[String]) -> Result<HashMap<String, Hash>, Error> {
        let mut hashes = HashMap::new();
        for key in keys {
            let sql = "SELECT row_hash FROM documents WHERE key = ?1";
            let read = |row: &Row<'_>| Ok((key.clone(), row.get(0)?));
            hashes.extend(all(&self.connection, sql, [key], read)?);
        }
        Ok(hashes)
    }

    /// A page of the keys and hashes of all rows, indexed or skipped, in the order of bytes.
    pub(crate) fn keys(
        &self,
        after: Option<&str>,
        rows: usize,
    ) -> Result<Vec<(String, Hash)>, Error> {
        let start = page_start(after);
        let sql =
            format!("SELECT key, row_hash FROM documents WHERE key {start} ?1 ORDER BY 1 LIMIT ?2");
        let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?));
        let page = (after.unwrap_or_default(), limit(rows));
        all(&self.connection, &sql, page, read)
    }

    /// The document of a row, as its batch had it.
    pub(crate) fn document(&self, key: &str) -> Result<Option<Document>, Error> {
        let sql = "SELECT id, row_hash, doc_id, title, metadata,
                       coalesce(body, (SELECT body FROM chunks WHERE document = documents.id))
                   FROM documents WHERE key = ?1 AND skipped IS NULL";
        let mut found = all(&self.connection, sql, [key], |row| {
            Ok(Document {
                key: key.into(),
                row_hash: row.get(1)?,
                doc_id: row.get(2)?,
                title: row.get(3)?,
                metadata: row.get(4)?,
                body: row.get(5)?,
                chunks: self.chunks_of(row.get(0)?)?,
            })
        })?;
        Ok(found.pop())
    }

    fn chunks_of(&self, document: i64) -> Result<Vec<Chunk>, Error> {
        let sql = "SELECT start, start + octet_length(body), text_hash, is_truncated FROM chunks
                   WHERE document = ?1 ORDER BY position";
        all(&self.connection, sql, [document], |row| {
            Ok(Chunk {
                start: row.get(0)?,
                end: row.get(1)?,
                text_hash: row.get(2)?,
                is_truncated: row.get(3)?,
            })
        })
    }

    /// The key of the row with this `doc_id`. If a format gives several rows one id, the lowest
    /// key.
    pub(crate) fn key_of(&self, doc_id: &str) -> Result<Option<String>, Error> {
        let sql = "SELECT key FROM documents WHERE doc_id = ?1 ORDER BY key LIMIT 1";
        Ok(all(&self.connection, sql, [doc_id], |row| Ok(row.get(0)?))?.pop())
    }

    /// The id in this snapshot of the chunk that callers know as `chunk_id`, and its row's key.
    pub(crate) fn find_chunk(&self, chunk_id: &str) -> Result<Option<(i64, String)>, Error> {
        let Some((doc_id, position)) = chunk_id.rsplit_once('#') else {
            return Ok(None);
        };
        let sql = "SELECT chunks.id, key FROM documents JOIN chunks ON documents.id = document
                   WHERE doc_id = ?1 AND CAST(position AS TEXT) = ?2 ORDER BY key LIMIT 1";
        let read = |row: &Row<'_>| Ok((row.get(0)?, row.get(1)?));
        Ok(all(&self.connection, sql, [doc_id, position], read)?.pop())
    }

    /// The chunk with an id of this snapshot.
    pub(crate) fn passage(&self, chunk: i64) -> Result<Passage, Error> {
        let sql = "SELECT doc_id, title, metadata, chunks.body
                   FROM chunks JOIN documents ON documents.id = document WHERE chunks.id = ?1";
        let mut found = all(&self.connection, sql, [chunk], |row| {
            Ok(Passage {
                doc_id: row.get(0)?,
                title: row.get(1)?,
                metadata: row.get(2)?,
                text: row.get(3)?,
            })
        })?;
        let missing = || Error::Damaged("a chunk has no document".into());
        found.pop().ok_or_else(missing)
    }

    /// The chunks of the documents, all or those with `doc_ids`, that meet `conditions`; `None` if
    /// nothing is asked. Hits among these chunks must pass [`Self::confirm`].
    pub(crate) fn select_chunks(
        &self,
        doc_ids: Option<&[String]>,
        conditions: &[Condition],
    ) -> Result<Option<ChunkSet>, Error> {
        let index = &self.memory.metadata;
        let select = || index.select(conditions, || self.check_caller());
        let by_metadata = (!conditions.is_empty()).then(select).transpose()?;
        let Some(doc_ids) = doc_ids else {
            return Ok(by_metadata);
        };
        let mut chunks = self.chunks_where("doc_id", doc_ids)?;
        chunks.retain(|chunk| by_metadata.as_ref().is_none_or(|set| set.contains(*chunk)));
        Ok(Some(chunks.into_iter().collect()))
    }

    /// `among`, where `None` stands for all chunks, without the chunks of the rows with `keys`.
    pub(crate) fn without_rows(
        &self,
        mut among: Option<ChunkSet>,
        keys: &[String],
    ) -> Result<Option<ChunkSet>, Error> {
        for chunk in self.chunks_where("key", keys)? {
            let all = || ChunkSet {
                has_other_blocks: true,
                ..ChunkSet::default()
            };
            among.get_or_insert_with(all).remove(chunk);
        }
        Ok(among)
    }

    /// The chunks of the documents that have one of `values` in `column`.
    pub(super) fn chunks_where(&self, column: &str, values: &[String]) -> Result<Vec<i64>, Error> {
        let sql = format!(
            "SELECT chunks.id FROM documents CROSS JOIN chunks ON documents.id = document
             WHERE {column} = ?1"
        );
        let mut chunks = Vec::new();
        for value in values {
            chunks.extend(all(&self.connection, &sql, [value], |row| {
                Ok(row.get::<_, i64>(0)?)
            })?);
        }
        Ok(chunks)
    }

    /// Keeps the chunks whose stored metadata meets `conditions`, so that not even a collision of
    /// hashes in the index shows a document that a filter excludes.
    pub(crate) fn confirm(
        &self,
        ranking: Vec<Ranked>,
        conditions: &[Condition],
    ) -> Result<Vec<Ranked>, Error> {
        let types = self.layout().field_types.clone().unwrap_or_default();
        let mut confirmed = Vec::new();
        for chunk in ranking {
            if conditions.is_empty() || meets(conditions, &self.passage(chunk.id)?.metadata, &types)
            {
                confirmed.push(chunk);
            }
        }
        Ok(confirmed)
    }

    /// The vectors that a model has for these texts. An empty vector means that the model has
    /// refused the text.
    pub(crate) fn vectors(
        &self,
        model_id: &str,
        text_hashes: &[Hash],
    ) -> Result<HashMap<Hash, Vec<f32>>, Error> {
        let mut vectors = HashMap::new();
        for hash in text_hashes {
            let sql = "SELECT vector FROM vectors WHERE model = ?1 AND text_hash = ?2";
            let read = |row: &Row<'_>| Ok((hash.clone(), floats(blob(row, 0)?)));
            vectors.extend(all(&self.connection, sql, params![model_id, hash], read)?);
        }
        Ok(vectors)
    }

    /// The active model's vectors of a row, in the order of its chunks.
    #[cfg(test)]
    pub(crate) fn vectors_of(&self, key: &str) -> Result<Vec<Vec<f32>>, Error> {
        let model = self.layout().active.as_ref().ok_or(Error::NoVectors)?;
        let sql = "SELECT vector FROM documents CROSS JOIN chunks ON documents.id = document
                   CROSS JOIN vectors ON model = ?1 AND vectors.text_hash = chunks.text_hash
                   WHERE key = ?2 AND length(vector) > 0 ORDER BY position";
        let read = |row: &Row<'_>| Ok(floats(blob(row, 0)?));
        all(&self.connection, sql, [&model.id, key], read)
    }

    /// A page of the distinct texts that a model has neither embedded nor refused, by hash.
    pub(crate) fn unembedded(
        &self,
        model_id: &str,
        after: Option<&[u8]>,
        rows: usize,
    ) -> Result<Vec<Unembedded>, Error> {
        let sql = format!(
            "SELECT text_hash, key, title, chunks.body FROM (
                 SELECT min(id) AS first FROM chunks WHERE text_hash {} ?2 AND NOT EXISTS (
                     SELECT 1 FROM vectors WHERE model = ?1 AND text_hash = chunks.text_hash)
                 GROUP BY text_hash ORDER BY text_hash LIMIT ?3)
             CROSS JOIN chunks ON chunks.id = first CROSS JOIN documents ON documents.id = document
             ORDER BY text_hash",
            page_start(after)
        );
        self.texts(&sql, model_id, after, rows)
    }

    /// A page of the distinct texts that a model has refused, by hash.
    pub(crate) fn refused(
        &self,
        model_id: &str,
        after: Option<&[u8]>,
        rows: usize,
    ) -> Result<Vec<Unembedded>, Error> {
        let sql = "SELECT vectors.text_hash, key, title, chunks.body
                   FROM vectors INDEXED BY refused_vectors
                   CROSS JOIN chunks
                       ON chunks.id = (SELECT min(id) FROM chunks WHERE text_hash = vectors.text_hash)
                   CROSS JOIN documents ON documents.id = document
                   WHERE model = ?1 AND vectors.text_hash > ?2 AND length(vector) = 0
                   ORDER BY 1 LIMIT ?3";
        self.texts(sql, model_id, after, rows)
    }

    fn texts(
        &self,
        sql: &str,
        model_id: &str,
        after: Option<&[u8]>,
        rows: usize,
    ) -> Result<Vec<Unembedded>, Error> {
        let page = (model_id, after.unwrap_or_default(), limit(rows));
        all(&self.connection, sql, page, |row| {
            Ok(Unembedded {
                text_hash: row.get(0)?,
                key: row.get(1)?,
                title: row.get(2)?,
                text: row.get(3)?,
            })
        })
    }

    fn refused_chunks(&self, model: &Model) -> Result<Vec<String>, Error> {
        let sql = "SELECT doc_id || '#' || position FROM vectors INDEXED BY refused_vectors
                   CROSS JOIN chunks USING (text_hash) CROSS JOIN documents ON documents.id = document
                   WHERE model = ?1 AND length(vector) = 0 ORDER BY doc_id, position LIMIT 100";
        all(&self.connection, sql, [&model.id], |row| Ok(row.get(0)?))
    }

    /// The number of chunks that a model has refused.
    pub(crate) fn refused_count(&self, model_id: &str) -> Result<u64, Error> {
        let sql = "SELECT count(*) FROM vectors INDEXED BY refused_vectors
                   CROSS JOIN chunks USING (text_hash) WHERE model = ?1 AND length(vector) = 0";
        count(&self.connection, sql, [model_id])
    }

    /// The number of chunks with a vector of the active model, and of all chunks. Unlike
    /// [`Self::counts`], it is cheap enough for every search.
    pub(crate) fn coverage(&self) -> (u64, u64) {
        (self.memory.matrix.len(), self.memory.chunks)
    }

    /// The size of the store.
    pub(crate) fn counts(&self) -> Result<Counts, Error> {
        if let Some(counts) = self.memory.counts.get() {
            return Ok(counts.clone());
        }
        let counts = self.count_all()?;
        Ok(self.memory.counts.get_or_init(|| counts).clone())
    }

    fn count_all(&self) -> Result<Counts, Error> {
        let total = |sql| count(&self.connection, sql, []);
        let answered = |model: &Model| {
            let sql = "SELECT count(*) FROM vectors CROSS JOIN chunks USING (text_hash)
                       WHERE model = ?1";
            count(&self.connection, sql, [&model.id])
        };
        let sql = "SELECT skipped, count(*) FROM documents WHERE skipped IS NOT NULL GROUP BY 1";
        let read = |row: &Row<'_>| Ok((row.get(0)?, unsigned(row, 1)?));
        let skipped = BTreeMap::from_iter(all(&self.connection, sql, [], read)?);
        let (embedded, chunks) = self.coverage();
        let active = self.layout().active.as_ref();
        Ok(Counts {
            // `count(*)` reads no rows, and is ten times as fast as any other count.
            docs: total("SELECT count(*) FROM documents")? - skipped.values().sum::<u64>(),
            chunks,
            truncated: total("SELECT count(*) FROM chunks WHERE is_truncated")?,
            refused_chunks: active.map_or(Ok(Vec::new()), |model| self.refused_chunks(model))?,
            embedded,
            refused: active.map_or(Ok(0), |model| self.refused_count(&model.id))?,
            next_embedded: self.layout().next.as_ref().map_or(Ok(0), answered)?,
            skipped,
            file_bytes: total("PRAGMA page_count")? * total("PRAGMA page_size")?,
        })
    }
}
