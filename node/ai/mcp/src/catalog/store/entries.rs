//! The copy of the curated rows.

use std::collections::HashSet;

use quorumsql_proto::feed::{CuratedRow, RowChanges};
use rusqlite::Row;

use super::{Error, Hit, Store, TOKENIZER, document, number};
use crate::catalog::entry::{Entry, KINDS, StoredEntry};
use crate::catalog::words::{searchable, strings};

/// A stored question with at least this score is ranked before all other entries.
const REUSE_SCORE: f64 = 3.0;
/// The most entries of one kind that are shown with an object.
const MAX_ABOUT_OBJECT: usize = 200;

impl Store {
    /// The Raft log index up to which the copy is complete.
    pub(crate) fn curated_index(&self) -> Result<u64, Error> {
        Ok(self.position()?.1)
    }

    fn position(&self) -> Result<(String, u64), Error> {
        let read = |row: &Row<'_>| Ok((row.get("cluster_id")?, number(row, "curated_index")?));
        Ok(self
            .one("SELECT * FROM copy", [], read)?
            .unwrap_or_default())
    }

    /// Applies the changes after the index `since`. Returns whether the copy is now complete.
    pub(crate) fn apply(&self, since: u64, changes: &RowChanges) -> Result<bool, Error> {
        if self.position()?.0 != changes.cluster_id {
            self.clear()?;
            let sql = "UPDATE copy SET cluster_id = ?1";
            self.connection.execute(sql, [&changes.cluster_id])?;
            return Ok(false);
        }
        if changes.index == since {
            return Ok(true);
        }
        let transaction = self.begin()?;
        if self.curated_index()? != since {
            return Ok(false);
        }
        if let Some(remaining) = &changes.remaining {
            let remaining: HashSet<_> = remaining.ids.iter().collect();
            let ids = self.all("SELECT id FROM curated", [], |row| number(row, "id"))?;
            for id in ids.into_iter().filter(|id| !remaining.contains(id)) {
                self.remove_row(id)?;
            }
        }
        for row in &changes.rows {
            self.remove_row(row.id)?;
            self.add_row(row)?;
        }
        let sql = "UPDATE copy SET curated_index = ?1";
        transaction.execute(sql, [changes.index.cast_signed()])?;
        transaction.commit()?;
        Ok(!changes.more)
    }

    fn remove_row(&self, id: u64) -> Result<(), Error> {
        let id = id.cast_signed();
        let sql = "SELECT number FROM curated JOIN targets USING (target_id) WHERE id = ?1";
        if let Some(target) = self.one(sql, [id], |row| number(row, "number"))? {
            let sql = format!("DELETE FROM fts_llm_{target} WHERE rowid = ?1");
            self.connection.execute(&sql, [id])?;
        }
        for table in ["vectors", "mentions", "curated"] {
            let sql = format!("DELETE FROM {table} WHERE id = ?1");
            self.connection.execute(&sql, [id])?;
        }
        Ok(())
    }

    fn add_row(&self, row: &CuratedRow) -> Result<(), Error> {
        let id = row.id.cast_signed();
        let entry: Entry = match serde_json::from_str(&row.body) {
            Ok(entry) => entry,
            Err(error) => {
                tracing::warn!(id, %error, "a curated row cannot be read and is left out");
                return Ok(());
            }
        };
        self.connection
            .prepare_cached("INSERT INTO curated VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)")?
            .execute((
                id,
                &row.scope,
                &row.kind,
                &row.key,
                row.version.cast_signed(),
                &row.author,
                (row.updated_ms / 1000).cast_signed(),
                entry.confidence,
                entry.agent_run_id.map(u64::cast_signed),
                &row.body,
            ))?;
        if !KINDS.contains(&row.kind.as_str()) {
            return Ok(());
        }
        for mention in &entry.mentions {
            self.connection
                .prepare_cached("INSERT OR IGNORE INTO mentions VALUES (?1, ?2)")?
                .execute((id, mention.name.key()))?;
        }
        let fts = match self.fts_of(&row.scope)? {
            Some(fts) => fts,
            None => self.add_target(&row.scope)?,
        };
        // The wording of a question counts as much as a title.
        let mut title = entry.title;
        let mut content = entry.content;
        if let Some(question) = content.remove("question_nl") {
            title = format!("{title}: {}", question.as_str().unwrap_or_default());
        }
        let body = strings(&content.into()).join("; ");
        let sql = format!("INSERT INTO {fts} (rowid, title, body) VALUES (?1, ?2, ?3)");
        self.connection.prepare_cached(&sql)?.execute((
            id,
            searchable(&title),
            searchable(&body),
        ))?;
        Ok(())
    }

    fn fts_of(&self, target: &str) -> Result<Option<String>, Error> {
        let sql = "SELECT 'fts_llm_' || number FROM targets WHERE target_id = ?1";
        self.one(sql, [target], |row| Ok(row.get(0)?))
    }

    fn add_target(&self, target: &str) -> Result<String, Error> {
        self.connection
            .execute("INSERT INTO targets (target_id) VALUES (?1)", [target])?;
        let fts = format!("fts_llm_{}", self.connection.last_insert_rowid());
        let sql = format!("CREATE VIRTUAL TABLE {fts} USING fts5(title, body, {TOKENIZER})");
        self.connection.execute_batch(&sql)?;
        Ok(fts)
    }

    /// The row with this id, and its target.
    pub(crate) fn entry(&self, id: u64) -> Result<Option<(String, StoredEntry)>, Error> {
        let read = |row: &Row<'_>| Ok((row.get("target_id")?, stored(row)?));
        self.one(
            "SELECT * FROM curated WHERE id = ?1",
            [id.cast_signed()],
            read,
        )
    }

    pub(crate) fn entry_by_key(
        &self,
        target: &str,
        kind: &str,
        key: &str,
    ) -> Result<Option<StoredEntry>, Error> {
        let sql = "SELECT * FROM curated WHERE target_id = ?1 AND kind = ?2 AND key = ?3";
        self.one(sql, [target, kind, key], stored)
    }

    /// The newest `limit` rows of these kinds that `wanted` accepts.
    pub(crate) fn entries(
        &self,
        target: &str,
        kinds: &[&str],
        limit: usize,
        wanted: impl Fn(&StoredEntry) -> bool,
    ) -> Result<Vec<StoredEntry>, Error> {
        let sql = "SELECT * FROM curated WHERE id IN (
                       SELECT id FROM curated WHERE target_id = ?1 AND kind IN (SELECT value FROM json_each(?2)))
                   ORDER BY id DESC";
        self.first(limit, sql, (target, serde_json::to_string(kinds)?), |row| {
            Ok(Some(stored(row)?).filter(&wanted))
        })
    }

    /// The entries of one kind that mention the object with this key, newest first.
    pub(crate) fn entries_about(
        &self,
        target: &str,
        kind: &str,
        key: &str,
    ) -> Result<Vec<StoredEntry>, Error> {
        let sql = "SELECT * FROM mentions CROSS JOIN curated USING (id)
                   WHERE object_key = ?3 AND target_id = ?1 AND kind = ?2 ORDER BY id DESC";
        self.first(MAX_ABOUT_OBJECT, sql, [target, kind, key], |row| {
            stored(row).map(Some)
        })
    }

    /// The number of entries whose last writer is this agent run.
    pub(crate) fn entries_of_run(&self, agent_run_id: u64) -> Result<u64, Error> {
        let sql = "SELECT count(*) AS entries FROM curated WHERE agent_run_id = ?1";
        let count = self.one(sql, [agent_run_id.cast_signed()], |row| {
            number(row, "entries")
        })?;
        Ok(count.unwrap_or_default())
    }

    /// The best `limit` entries of these kinds that match an FTS5 query and that `wanted` accepts.
    pub(crate) fn search_entries(
        &self,
        target: &str,
        kinds: &[&str],
        query: &str,
        limit: usize,
        wanted: impl Fn(&StoredEntry) -> bool,
    ) -> Result<Vec<Hit<StoredEntry>>, Error> {
        let Some(fts) = self.fts_of(target)? else {
            return Ok(Vec::new());
        };
        let score = format!("-bm25({fts}, 3, 1) * (0.5 + confidence / 2)");
        let sql = format!(
            "SELECT curated.*, {score} AS score, snippet({fts}, -1, '', '', '…', 24) AS snippet
             FROM {fts} CROSS JOIN curated ON id = {fts}.rowid
             WHERE {fts} MATCH ?1 AND kind IN (SELECT value FROM json_each(?2))
             ORDER BY kind = 'question' AND {score} >= {REUSE_SCORE} DESC, score DESC, id"
        );
        self.first(limit, &sql, (query, serde_json::to_string(kinds)?), |row| {
            let entry = Some(stored(row)?).filter(&wanted);
            entry.map(|entry| Hit::new(entry, row)).transpose()
        })
    }
}

pub(crate) fn stored(row: &Row<'_>) -> Result<StoredEntry, Error> {
    Ok(StoredEntry {
        id: number(row, "id")?,
        kind: row.get("kind")?,
        key: row.get("key")?,
        version: number(row, "version")?,
        author: row.get("author")?,
        updated_at: number(row, "updated_at")?,
        entry: document(row)?,
    })
}
