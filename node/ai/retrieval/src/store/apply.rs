//! Applies a batch to a store.

use std::collections::{BTreeSet, HashMap};
use std::sync::OnceLock;

use prost::Message as _;
use quorumsql_proto::feed;
use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, params};
use serde_json::json;

use super::matrix::{self, Matrix};
use super::metadata::MetadataIndex;
use super::{ChunkSet, Error, Memory, Position, Store, all, bigrams, deleted};
use crate::batch::{Batch, Document, Hash, Layout};
use crate::vector::to_bytes;
use crate::words::create_words;

impl Store {
    /// Applies `batch`, the content of `entry`, in one transaction.
    pub(crate) fn apply(&self, entry: &feed::Batch, batch: &Batch) -> Result<(), Error> {
        let mut writer = self.writer.lock();
        let transaction = writer.transaction()?;
        let old = self.memory.read().layout.clone();
        let new = &batch.layout;
        let is_emptied = change_layout(&transaction, &old, new)?;
        deleted::keep(&transaction, batch)?;
        let forgotten = deleted::forget(&transaction, batch)?;
        let removed = remove_documents(&transaction, batch)?;
        let added = add_documents(&transaction, entry.number, batch)?;
        add_vectors(&transaction, batch)?;
        let vector_texts = batch.vectors.iter().map(|vector| &vector.text_hash);
        let removed_texts = removed.iter().map(|(_, text_hash)| text_hash);
        let texts = removed_texts.chain(vector_texts).chain(&forgotten);
        remove_unused_vectors(&transaction, new, texts)?;
        let position = Position {
            number: entry.number,
            index: entry.index,
            sha256: entry.sha256.clone(),
            created_ms: batch.created_ms,
        };
        write_state(&transaction, &position, new)?;

        let difference = Difference {
            is_emptied,
            removed: removed.into_iter().map(|(id, _)| id).collect(),
            added,
            embedded: chunks_with_new_vectors(&transaction, batch)?,
        };
        let update = self.memory.read().prepare(&transaction, new, difference)?;

        let mut memory = self.memory.write();
        transaction.commit()?;
        memory.update(update);
        memory.position = position;
        memory.layout = new.clone();
        memory.counts = OnceLock::new();
        Ok(())
    }

    /// Follows a change of `genai-flat_max_bytes`.
    pub(crate) fn set_flat_max_bytes(&self, bytes: u64) -> Result<(), Error> {
        let writer = self.writer.lock();
        let memory = self.memory.read();
        if memory.matrix.flat_max_bytes() == bytes {
            return Ok(());
        }
        let model = memory.layout.active.clone();
        let chunks = memory.chunks;
        drop(memory);
        let matrix = Matrix::load(&writer, model.as_ref(), chunks, bytes)?;
        let change = matrix::Change::Whole(matrix);
        self.memory.write().matrix.change(change);
        Ok(())
    }
}

/// The chunks that a batch has changed in the file.
struct Difference {
    /// Whether all documents were removed first.
    is_emptied: bool,
    removed: Vec<i64>,
    added: BTreeSet<i64>,
    /// The chunks that have got a vector of the active model.
    embedded: Vec<i64>,
}

/// A change of a store's memory, prepared while searches continue.
struct Update {
    chunks: u64,
    matrix: matrix::Change,
    /// The chunks to remove from the index of metadata; `None` for all.
    removed: Option<ChunkSet>,
    metadata: MetadataIndex,
}

impl Memory {
    fn prepare(
        &self,
        connection: &Connection,
        layout: &Layout,
        difference: Difference,
    ) -> Result<Update, Error> {
        let Difference {
            is_emptied,
            removed,
            mut added,
            embedded,
        } = difference;
        let kept = if is_emptied {
            0
        } else {
            self.chunks - removed.len() as u64
        };
        let chunks = kept + added.len() as u64;

        let keeps_metadata = !is_emptied && layout.field_types == self.layout.field_types;
        let metadata = match added.first() {
            _ if !keeps_metadata => MetadataIndex::load(connection, layout, None)?,
            Some(first) => MetadataIndex::load(connection, layout, Some(*first))?,
            None => MetadataIndex::default(),
        };

        added.extend(embedded);
        let model = layout.active.as_ref();
        let old = &self.matrix;
        let stale = removed.iter().chain(&added).copied().collect();
        let change = match is_emptied {
            true => None,
            false => old.follow(connection, model, stale, &added)?,
        };
        let load = || Matrix::load(connection, model, chunks, old.flat_max_bytes());
        Ok(Update {
            chunks,
            matrix: change.map_or_else(|| load().map(matrix::Change::Whole), Ok)?,
            removed: keeps_metadata.then(|| removed.into_iter().collect()),
            metadata,
        })
    }

    fn update(&mut self, update: Update) {
        self.chunks = update.chunks;
        self.matrix.change(update.matrix);
        match update.removed {
            Some(removed) => {
                self.metadata.remove(&removed);
                self.metadata.add(update.metadata);
            }
            None => self.metadata = update.metadata,
        }
    }
}

/// Gives the writing connection the SQL function `bigrams`.
pub(super) fn add_functions(writer: &Connection) -> rusqlite::Result<()> {
    writer.create_scalar_function("bigrams", 1, FunctionFlags::SQLITE_UTF8, |call| {
        Ok(bigrams::indexed(&call.get::<String>(0)?).into_owned())
    })
}

/// The title and the body of `chunk_texts`, as FTS5 gets them.
fn indexed_texts(layout: &Layout) -> &'static str {
    if layout.uses_bigrams() {
        "bigrams(title), bigrams(body)"
    } else {
        "title, body"
    }
}

/// Indexes the chunks from the id `first` on.
fn add_words(connection: &Connection, layout: &Layout, first: i64) -> rusqlite::Result<()> {
    let sql = format!(
        "INSERT INTO words (rowid, title, body)
         SELECT id, {} FROM chunk_texts WHERE id >= ?1 ORDER BY id",
        indexed_texts(layout)
    );
    connection.execute(&sql, [first]).map(drop)
}

/// Returns whether all documents were removed.
fn change_layout(connection: &Connection, old: &Layout, new: &Layout) -> Result<bool, Error> {
    let is_emptied = new.empties(old);
    if is_emptied {
        connection
            .execute_batch("DELETE FROM documents; DELETE FROM chunks; DELETE FROM vectors; DELETE FROM deleted_rows")?;
    }
    if is_emptied || old.tokenizer != new.tokenizer || old.has_bigrams != new.has_bigrams {
        connection.execute_batch("DROP TABLE words")?;
        create_words(connection, &new.tokenizer)?;
        add_words(connection, new, 0)?;
    }
    for model in old.models() {
        if !new.models().any(|kept| kept.id == model.id) {
            connection.execute("DELETE FROM vectors WHERE model = ?1", [&model.id])?;
        }
    }
    Ok(is_emptied)
}

/// Removes all that the batch deletes or replaces. Returns the ids and text hashes of the chunks.
fn remove_documents(connection: &Connection, batch: &Batch) -> Result<Vec<(i64, Hash)>, Error> {
    let skipped = batch.skipped.iter().map(|row| &row.key);
    let written = batch.documents.iter().map(|document| &document.key);
    let keys = batch.deleted.iter().chain(skipped).chain(written);
    let mut ids = Vec::<i64>::new();
    let sql = "SELECT id FROM documents WHERE key = ?1";
    for key in keys {
        ids.extend(all(
            connection,
            sql,
            [key],
            |row| Ok(row.get::<_, i64>(0)?),
        )?);
    }
    let ids = [json!(ids).to_string()];
    // FTS5 writes a segment at each statement and whenever an id is less than the one before.
    let sql = format!(
        "INSERT INTO words (words, rowid, title, body) SELECT 'delete', id, {}
         FROM chunk_texts WHERE document IN (SELECT value FROM json_each(?1)) ORDER BY id",
        indexed_texts(&batch.layout)
    );
    connection.execute(&sql, ids.clone())?;
    let sql = "DELETE FROM documents WHERE id IN (SELECT value FROM json_each(?1))";
    connection.execute(sql, ids.clone())?;
    let sql = "DELETE FROM chunks WHERE document IN (SELECT value FROM json_each(?1))
               RETURNING id, text_hash";
    all(connection, sql, ids, |row| Ok((row.get(0)?, row.get(1)?)))
}

/// Returns the ids of the new chunks.
fn add_documents(
    connection: &Connection,
    batch_number: u64,
    batch: &Batch,
) -> Result<BTreeSet<i64>, Error> {
    let batch_number = batch_number.cast_signed();
    let numbered = || batch.documents.iter().enumerate();
    let last_of_key: HashMap<_, _> = numbered().map(|(at, it)| (&it.key, at)).collect();
    for row in &batch.skipped {
        if !last_of_key.contains_key(&row.key) {
            let sql = "INSERT OR REPLACE INTO documents (key, row_hash, batch_number, skipped)
                       VALUES (?1, ?2, ?3, ?4)";
            let values = params![row.key, row.row_hash, batch_number, row.reason];
            connection.prepare_cached(sql)?.execute(values)?;
        }
    }
    let mut ids = BTreeSet::new();
    for (_, document) in numbered().filter(|(at, it)| last_of_key[&it.key] == *at) {
        ids.extend(add_document(connection, batch_number, document)?);
    }
    if let Some(first) = ids.first() {
        add_words(connection, &batch.layout, *first)?;
    }
    Ok(ids)
}

fn add_document(
    connection: &Connection,
    batch_number: i64,
    document: &Document,
) -> Result<Vec<i64>, Error> {
    let is_one_chunk =
        matches!(&document.chunks[..], [only] if document.text(only).len() == document.body.len());
    let sql = "INSERT INTO documents (key, row_hash, batch_number, doc_id, bytes, metadata, title,
                                      body) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)";
    let id = connection.prepare_cached(sql)?.insert(params![
        document.key,
        document.row_hash,
        batch_number,
        document.doc_id,
        (document.title.len() + document.body.len()) as i64,
        document.metadata,
        document.title,
        (!is_one_chunk).then_some(&document.body),
    ])?;
    let sql = "INSERT INTO chunks (document, position, start, text_hash, body, is_truncated)
               VALUES (?1, ?2, ?3, ?4, ?5, ?6)";
    let mut statement = connection.prepare_cached(sql)?;
    let numbered = (0_i64..).zip(&document.chunks);
    numbered
        .map(|(position, chunk)| {
            let text = document.text(chunk);
            let values = params![
                id,
                position,
                chunk.start,
                chunk.text_hash,
                text,
                chunk.is_truncated
            ];
            Ok(statement.insert(values)?)
        })
        .collect()
}

fn add_vectors(connection: &Connection, batch: &Batch) -> Result<(), Error> {
    let sql = "INSERT OR REPLACE INTO vectors (model, text_hash, vector) VALUES (?1, ?2, ?3)";
    let mut statement = connection.prepare_cached(sql)?;
    for vector in &batch.vectors {
        statement.execute(params![
            vector.model,
            vector.text_hash,
            to_bytes(&vector.values)
        ])?;
    }
    Ok(())
}

fn remove_unused_vectors<'a>(
    connection: &Connection,
    layout: &Layout,
    text_hashes: impl Iterator<Item = &'a Hash>,
) -> Result<(), Error> {
    let sql = "DELETE FROM vectors WHERE model = ?1 AND text_hash = ?2
               AND NOT EXISTS (SELECT 1 FROM chunks WHERE text_hash = ?2)
               AND NOT EXISTS (SELECT 1 FROM deleted_rows WHERE text_hash = ?2)";
    let mut statement = connection.prepare_cached(sql)?;
    for text_hash in text_hashes {
        for model in layout.models() {
            statement.execute(params![model.id, text_hash])?;
        }
    }
    Ok(())
}

/// The chunks for which the batch has a vector of the active model.
fn chunks_with_new_vectors(connection: &Connection, batch: &Batch) -> Result<Vec<i64>, Error> {
    let active = batch.layout.active.as_ref().map(|model| &model.id);
    let mut ids = Vec::new();
    for vector in batch.vectors.iter().filter(|it| Some(&it.model) == active) {
        let sql = "SELECT id FROM chunks WHERE text_hash = ?1";
        let id = |row: &rusqlite::Row<'_>| Ok(row.get::<_, i64>(0)?);
        ids.extend(all(connection, sql, [&vector.text_hash], id)?);
    }
    Ok(ids)
}

fn write_state(connection: &Connection, position: &Position, layout: &Layout) -> Result<(), Error> {
    connection.execute(
        "UPDATE state SET batch_number = ?1, batch_index = ?2, batch_sha256 = ?3, created_ms = ?4,
                          layout = ?5",
        params![
            position.number.cast_signed(),
            position.index.cast_signed(),
            position.sha256,
            position.created_ms.cast_signed(),
            layout.encode_to_vec(),
        ],
    )?;
    Ok(())
}
