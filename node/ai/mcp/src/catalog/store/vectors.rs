//! The vectors of the curated rows.

use quorumsql_ai_retrieval::cosine_distance;
use quorumsql_ai_retrieval::vector::{floats, to_bytes};
use quorumsql_ai_tool::first_chars;
use rusqlite::Row;

use super::entries::stored;
use super::{Error, Hit, MAX_SNIPPET_CHARS, Store, number};
use crate::catalog::entry::{KINDS, StoredEntry};

/// Entries below this cosine are left out. Some entry is always the nearest, even if it is
/// unrelated to the query.
const LEAST_COSINE: f64 = 0.25;

impl Store {
    /// Up to `limit` entries of a target that `model` has not seen.
    pub(crate) fn unembedded(
        &self,
        target: &str,
        model: &str,
        limit: usize,
    ) -> Result<Vec<StoredEntry>, Error> {
        let sql = "SELECT * FROM curated
                   WHERE target_id = ?1 AND kind IN (SELECT value FROM json_each(?3))
                   AND NOT EXISTS (SELECT 1 FROM vectors WHERE id = curated.id AND model = ?2)";
        let parameters = (target, model, serde_json::to_string(KINDS)?);
        self.first(limit, sql, parameters, |row| stored(row).map(Some))
    }

    /// Stores an entry's vector, unless the entry has changed meanwhile. `None` records that the
    /// model has refused the text.
    pub(crate) fn add_vector(
        &self,
        entry: &StoredEntry,
        model: &str,
        vector: Option<&[f32]>,
    ) -> Result<(), Error> {
        let bytes = to_bytes(vector.unwrap_or_default());
        let sql = "INSERT OR REPLACE INTO vectors
                   SELECT id, ?3, ?4 FROM curated WHERE id = ?1 AND version = ?2";
        let id = entry.id.cast_signed();
        let version = entry.version.cast_signed();
        self.connection.execute(sql, (id, version, model, bytes))?;
        Ok(())
    }

    /// The `limit` entries of these kinds that are nearest to `query` and that `wanted` accepts.
    pub(crate) fn nearest_entries(
        &self,
        target: &str,
        kinds: &[&str],
        (model, query): (&str, &[f32]),
        limit: usize,
        wanted: impl Fn(&StoredEntry) -> bool,
    ) -> Result<Vec<Hit<StoredEntry>>, Error> {
        let sql = "SELECT id, confidence, vector FROM curated JOIN vectors USING (id)
                   WHERE target_id = ?1 AND model = ?2 AND kind IN (SELECT value FROM json_each(?3))";
        let score = |row: &Row<'_>| {
            let id = number(row, "id")?;
            let confidence = row.get::<_, f64>("confidence")?;
            let distance = cosine_distance(query, floats(&row.get::<_, Vec<u8>>("vector")?));
            let cosine = distance.map(|it| 1.0 - it).filter(|it| *it >= LEAST_COSINE);
            Ok(cosine.map(|cosine| (id, cosine * (0.5 + confidence / 2.0))))
        };
        let parameters = (target, model, serde_json::to_string(kinds)?);
        let mut scores = self.first(usize::MAX, sql, parameters, score)?;
        scores.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.cmp(&b.0)));
        let hit = |(id, score)| {
            let entry = self.entry(id)?.map(|(_, entry)| entry).filter(&wanted);
            Ok(entry.map(|item| Hit {
                snippet: first_chars(&item.entry.text(), MAX_SNIPPET_CHARS),
                item,
                score,
            }))
        };
        let hits = scores.into_iter().map(hit).filter_map(Result::transpose);
        hits.take(limit).collect()
    }
}
