//! Applies a batch to a store.

use std::collections::{BTreeSet, HashMap};
use std::sync::OnceLock;

use prost::Message as _;
use quorumsql_proto::feed;
use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, params};
use serde_json::json;

use super::matrix::{self, Matrix};
use super::{Error, Position, Store, all, bigrams, document_ids};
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
        let removed = remove_documents(&transaction, batch)?;
        let mut embedded = add_documents(&transaction, entry.number, batch)?;
        add_vectors(&transaction, batch)?;
        let vector_texts = batch.vectors.iter().map(|vector| &vector.text_hash);
        let removed_texts = removed.iter().map(|(_, text_hash)| text_hash);
        remove_unused_vectors(&transaction, new, removed_texts.chain(vector_texts))?;
        let position = Position {
            number: entry.number,
            index: entry.index,
            sha256: entry.sha256.clone(),
            created_ms: batch.created_ms,
        };
        write_state(&transaction, &position, new)?;

        embedded.extend(chunks_with_new_vectors(&transaction, batch)?);
        let mut stale = embedded.clone();
        stale.extend(removed.iter().map(|(id, _)| id));
        let change = {
            let matrix = &self.memory.read().matrix;
            match is_emptied {
                true => matrix.reload(&transaction, new.active.as_ref())?,
                false => matrix.follow(&transaction, new.active.as_ref(), stale, &embedded)?,
            }
        };

        let mut memory = self.memory.write();
        transaction.commit()?;
        memory.matrix.change(change);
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
        drop(memory);
        let matrix = Matrix::load(&writer, model.as_ref(), bytes)?;
        let change = matrix::Change::Whole(matrix);
        self.memory.write().matrix.change(change);
        Ok(())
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
    let is_emptied = (&old.target_id, &old.origin) != (&new.target_id, &new.origin);
    if is_emptied {
        connection
            .execute_batch("DELETE FROM documents; DELETE FROM chunks; DELETE FROM vectors")?;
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
    let ids: Vec<i64> = document_ids(connection, keys)?;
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
               AND NOT EXISTS (SELECT 1 FROM chunks WHERE text_hash = ?2)";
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
