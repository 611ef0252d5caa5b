//! The statements that read a source's table. Each statement has a connection and a transaction of
//! its own, so that no snapshot is held while a batch is embedded or committed. The [`Reader`] takes
//! all those connections to one machine.

use std::collections::HashSet;
use std::sync::Arc;

use quorumsql_ai_sql::key::{Column, Key};
use quorumsql_ai_sql::raw::{Cell, Page, ValueKind};

use super::cursor::Place;
use super::selection::{Rows, Selection, description, not_text};
use super::{IngestError, watermark};
use crate::batch::Hash;
use crate::binlog::{self, Position};
use crate::config::Source;
use crate::machine::Reader;

/// The most rows of a page.
pub(super) const PAGE_ROWS: usize = 2000;

/// A summary of the rows from a watermark on. While the summary is unchanged, the rows probably are
/// too.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Window {
    /// The greatest watermark that is a second old by the server's clock. A cursor never passes
    /// this mark, so neither a second in progress nor a date in the future makes it skip rows.
    pub(super) settled_mark: Option<String>,
    greatest_mark: Option<String>,
    rows: Option<Cell>,
}

/// A source's table on the machine that ingest reads.
pub(super) struct Table {
    pub(super) reader: Arc<Reader>,
    pub(super) selection: Selection,
}

impl Table {
    /// Checks the table, its columns and `where_sql`. The server names what is missing.
    pub(super) async fn describe(
        source: &Arc<Source>,
        reader: &Arc<Reader>,
        salt: Hash,
    ) -> Result<Self, IngestError> {
        let mut connection = reader.open().await?;
        let sql = description(source, reader.target())?;
        let kinds = connection.page(&sql).await?.kinds;
        Ok(Self {
            selection: Selection::new(source, connection.syntax(), kinds, salt)?,
            reader: reader.clone(),
        })
    }

    /// The next rows in the order of their keys, from a server that has reached `position`.
    pub(super) async fn rows_after(
        &self,
        key: Option<&str>,
        limit: usize,
        position: Option<&Position>,
    ) -> Result<Rows, IngestError> {
        let sql = self.selection.rows_after(key, limit);
        self.selection.decode(self.page(&sql, position).await?)
    }

    /// The rows that have these keys.
    pub(super) async fn rows_of(
        &self,
        keys: &[String],
        position: Option<&Position>,
    ) -> Result<Rows, IngestError> {
        let page = self.page(&self.selection.rows_of(keys), position).await?;
        let rows = self.selection.decode(page)?;
        match keys {
            [key] if rows.is_cut => Err(self.selection.not_unique(key)),
            _ => Ok(rows),
        }
    }

    /// The keys among `keys` whose row is gone, has a tombstone or fails `where_sql`.
    pub(super) async fn missing(
        &self,
        mut keys: Vec<String>,
        position: Option<&Position>,
    ) -> Result<Vec<String>, IngestError> {
        let mut found = HashSet::new();
        // 500 keys of the greatest length that an index allows still fit into a page.
        for keys in keys.chunks(500) {
            let page = self.page(&self.selection.keys_of(keys), position).await?;
            let rows = self.selection.decode(page)?;
            if rows.is_cut {
                let name = self.selection.key_name();
                return Err(IngestError::Source(format!(
                    "the values of {name} are too long"
                )));
            }
            found.extend(rows.live.into_iter().map(|row| row.key));
        }
        keys.retain(|key| !found.contains(key));
        Ok(keys)
    }

    /// Whether every change of a row gives it a greater watermark. A DATE column, for example, does
    /// not.
    pub(super) fn has_fine_marks(&self) -> bool {
        use ValueKind::{Datetime, Decimal, Integer, Timestamp, TimestampTz};
        let kind = self.selection.mark.as_ref().map(|mark| mark.kind);
        matches!(
            kind,
            Some(Datetime | Timestamp | TimestampTz | Integer | Decimal)
        )
    }

    /// Summarises the rows from the watermark `from` on; `None` if the source has no watermark.
    pub(super) async fn window(&self, from: Option<&str>) -> Result<Option<Window>, IngestError> {
        let Some(mark) = &self.selection.mark else {
            return Ok(None);
        };
        let column = &mark.sql;
        let value = mark.selection();
        let table = &self.selection.name;
        let greatest = |condition: &str| {
            format!(
                "(SELECT {value} FROM {table} WHERE {condition} ORDER BY {column} DESC LIMIT 1)"
            )
        };
        let any = format!("{column} IS NOT NULL");
        let settled = watermark::settled(mark);
        let rows = from.map_or("0".into(), |from| {
            let range = self.overlapping(mark, Some(from));
            format!("(SELECT COUNT(*) FROM {table} WHERE {range})")
        });
        let sql = format!("SELECT {}, {}, {rows}", greatest(&settled), greatest(&any));
        let mut cells = self.page(&sql, None).await?.rows.into_iter().flatten();
        Ok(Some(Window {
            settled_mark: cells.next().and_then(|cell| mark.text(cell)),
            greatest_mark: cells.next().and_then(|cell| mark.text(cell)),
            rows: cells.next(),
        }))
    }

    /// The next rows from the watermark `from` on, and whether there may be more. `where_sql` is
    /// not applied, because a row that no longer meets it must be found too.
    pub(super) async fn places_after(
        &self,
        from: Option<&str>,
        after: Option<&Place>,
        limit: usize,
    ) -> Result<(Vec<Place>, bool), IngestError> {
        let Some(mark) = &self.selection.mark else {
            return Ok((Vec::new(), false));
        };
        let key = &self.selection.key;
        let both = Key([mark].into_iter().chain(&key.0).cloned().collect());
        let range = match after {
            Some(place) => {
                let values = [vec![place.mark.clone()], key.values(&place.key)].concat();
                format!(
                    "{} AND {}",
                    mark.compare(">=", &place.mark),
                    both.after(&values)
                )
            }
            None => self.overlapping(mark, from),
        };
        let select = self
            .selection
            .select(&both.selection(), &range, Some(&key.not_null()));
        let sql = format!("{select} ORDER BY {} LIMIT {limit}", both.order());
        let page = self.page(&sql, None).await?;
        let has_more = page.is_cut || page.rows.len() == limit;
        let place = |row: Vec<Cell>| {
            let mut cells = row.into_iter();
            let mark = cells.next().and_then(|cell| mark.text(cell));
            Ok(Place {
                mark: mark.ok_or_else(|| not_text("the watermark"))?,
                key: self.selection.key_text(&mut cells)?,
            })
        };
        let places: Result<_, IngestError> = page.rows.into_iter().map(place).collect();
        Ok((places?, has_more))
    }

    fn overlapping(&self, mark: &Column, from: Option<&str>) -> String {
        let overlap = self.selection.source.watermark.overlap;
        watermark::overlapping(mark, from, overlap.as_secs().cast_signed())
    }

    async fn page(&self, sql: &str, position: Option<&Position>) -> Result<Page, IngestError> {
        let mut connection = self.reader.open().await?;
        if let Some(position) = position {
            binlog::wait_for(&mut connection, position).await?;
        }
        Ok(connection.page(sql).await?)
    }
}
