//! The statements that read a source's table. Each statement has a connection and a transaction of
//! its own, so that no snapshot is held while a batch is embedded or committed. The [`Reader`] takes
//! all those connections to one machine.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use quorumsql_ai_sql::dialect::Syntax;
use quorumsql_ai_sql::key::{Column, Key};
use quorumsql_ai_sql::raw::{Cell, Page, ValueKind};
use quorumsql_ai_sql::read_only::check_read_only;
use quorumsql_proto::ai::Target;

use super::cursor::Place;
use super::document::{Mapper, Row, is_tombstone, shortened};
use super::{IngestError, watermark};
use crate::batch::Hash;
use crate::binlog::{self, Position};
use crate::config::{Mode, Source};
use crate::machine::Reader;

/// The most rows of a page.
pub(super) const PAGE_ROWS: usize = 2000;

/// Rows in the order of their keys.
pub(super) struct Rows {
    /// The rows without a tombstone.
    pub(super) live: Vec<Row>,
    /// The keys of the rows with a tombstone.
    pub(super) tombstoned: Vec<String>,
    pub(super) last_key: Option<String>,
    /// Whether the page ended at its limit on bytes.
    pub(super) is_cut: bool,
    /// The size of all values, as the server has sent them.
    pub(super) bytes: usize,
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.live.len() + self.tombstoned.len()
    }
}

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

/// A source's table, with the types of its columns as the server has described them.
pub(super) struct Table {
    source: Arc<Source>,
    pub(super) reader: Arc<Reader>,
    syntax: Syntax,
    name: String,
    key: Key,
    mark: Option<Column>,
    /// The mapper's columns.
    columns: Vec<Column>,
    /// The select list of the key and the tombstone.
    key_list: String,
    /// `key_list`, followed by the mapper's columns.
    row_list: String,
    pub(super) mapper: Arc<Mapper>,
}

/// SQLite takes an unknown name in double quotes for a string, unless it is qualified.
fn qualified(source: &Source, syntax: Syntax, column: &str) -> String {
    format!("{}.{}", syntax.name(&source.table), syntax.name(column))
}

fn mark_name(source: &Source) -> Option<&String> {
    match &source.watermark.mode {
        Mode::Column(column) => Some(column),
        Mode::Pk => source.key_columns.first(),
        Mode::Hash | Mode::Binlog => None,
    }
}

/// All columns that a source reads.
fn column_names(source: &Source) -> Vec<String> {
    let mut names = [source.key_columns.clone(), source.document_columns()].concat();
    names.extend(source.watermark.tombstone_column.clone());
    names.extend(mark_name(source).cloned());
    names
}

/// A statement that returns no rows, and needs every privilege that reading the source needs.
pub(super) fn description(source: &Source, target: &Target) -> Result<String, IngestError> {
    let syntax = Syntax::of(target);
    let columns: Vec<_> = column_names(source)
        .iter()
        .map(|name| qualified(source, syntax, name))
        .collect();
    let table = syntax.table(source.schema.as_deref(), &source.table);
    // The condition is checked without parentheses, so that it cannot close those that later
    // statements put around it.
    let condition = source.where_sql.as_deref().unwrap_or("1 = 1");
    let sql = format!(
        "SELECT {} FROM {table} WHERE {condition}\nLIMIT 0",
        columns.join(", ")
    );
    if source.where_sql.is_some() {
        let refused = |why| IngestError::Source(format!("where_sql is refused: {why}"));
        check_read_only(target, &sql).map_err(|error| refused(error.message))?;
    }
    Ok(sql)
}

/// Refuses a column as key or watermark if its text cannot find its row again, or if it stands
/// alone and has too few distinct values.
fn check_order(name: &str, column: Column, is_alone: bool) -> Result<Column, IngestError> {
    use ValueKind::{Bits, Boolean, Enumeration, Float, Json};
    match (column.kind, is_alone) {
        (Float | Bits | Json, _) | (Boolean | Enumeration, true) => {
            Err(IngestError::Source(format!(
                "the column {name} cannot be a key or a watermark: \
             it must be an exact number, a time or a string"
            )))
        }
        _ => Ok(column),
    }
}

impl Table {
    /// Checks the table, its columns and `where_sql`. The server names what is missing.
    pub(super) async fn describe(
        source: &Arc<Source>,
        reader: &Arc<Reader>,
        salt: Hash,
    ) -> Result<Self, IngestError> {
        let mut connection = reader.open().await?;
        let target = reader.target();
        let syntax = connection.syntax();
        let name = syntax.table(source.schema.as_deref(), &source.table);
        let kinds = connection.page(&description(source, target)?).await?.kinds;
        let kinds: HashMap<_, _> = column_names(source).into_iter().zip(kinds).collect();
        let column = |name: &String| {
            let kind = kinds.get(name).copied().unwrap_or(ValueKind::Text);
            Column::new(syntax, qualified(source, syntax, name), kind)
        };
        let key_part =
            |name: &String| check_order(name, column(name), source.key_columns.len() == 1);
        let key = Key(source
            .key_columns
            .iter()
            .map(key_part)
            .collect::<Result<_, _>>()?);
        let mark = mark_name(source).map(|name| check_order(name, column(name), true));
        let tombstone = source.watermark.tombstone_column.as_ref().map(column);
        let key_list = format!(
            "{}, {}",
            key.selection(),
            tombstone.map_or("0".into(), |it| it.sql)
        );
        let columns: Vec<_> = source.document_columns().iter().map(column).collect();
        let selections: Vec<_> = columns.iter().map(Column::selection).collect();
        let row_list = format!("{key_list}, {}", selections.join(", "));
        let kinds = columns.iter().map(|column| column.kind).collect();
        Ok(Self {
            key,
            columns,
            mark: mark.transpose()?,
            mapper: Arc::new(Mapper::new(source.clone(), kinds, salt)),
            source: source.clone(),
            reader: reader.clone(),
            syntax,
            name,
            key_list,
            row_list,
        })
    }

    /// The next rows in the order of their keys, from a server that has reached `position`.
    pub(super) async fn rows_after(
        &self,
        key: Option<&str>,
        limit: usize,
        position: Option<&Position>,
    ) -> Result<Rows, IngestError> {
        let mut range = self.key.not_null();
        if let Some(key) = key {
            range = format!("{range} AND {}", self.key.after(&self.key.values(key)));
        }
        let select = self.select(&self.row_list, &range, self.condition());
        let sql = format!("{select} ORDER BY {} LIMIT {limit}", self.key.order());
        self.rows(self.page(&sql, position).await?)
    }

    /// The rows that have these keys.
    pub(super) async fn rows_of(
        &self,
        keys: &[String],
        position: Option<&Position>,
    ) -> Result<Rows, IngestError> {
        let rows = self.look_up(&self.row_list, keys, position).await?;
        match keys {
            [key] if rows.is_cut => Err(self.not_unique(key)),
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
            let rows = self.look_up(&self.key_list, keys, position).await?;
            if rows.is_cut {
                let name = self.key_name();
                return Err(IngestError::Source(format!(
                    "the values of {name} are too long"
                )));
            }
            found.extend(rows.live.into_iter().map(|row| row.key));
        }
        keys.retain(|key| !found.contains(key));
        Ok(keys)
    }

    /// The number of rows that have a key and meet `where_sql`, with or without a tombstone.
    pub(super) async fn count(&self) -> Result<Option<u64>, IngestError> {
        let sql = self.select("COUNT(*)", &self.key.not_null(), self.condition());
        let mut cells = self.page(&sql, None).await?.rows.into_iter().flatten();
        Ok(match cells.next() {
            Some(Cell::Bytes(digits)) => String::from_utf8_lossy(&digits).parse().ok(),
            _ => None,
        })
    }

    /// Whether rows that seem gone may have been made private, by row-level security or by the
    /// condition of a view.
    pub(super) async fn may_hide_rows(&self) -> Result<bool, IngestError> {
        let text = |text: &str| self.syntax.text(text);
        let sql = match self.syntax {
            Syntax::Pgsql => format!(
                "SELECT 1 FROM pg_catalog.pg_class WHERE oid = {}::regclass AND \
                 (pg_catalog.row_security_active(oid) OR relkind IN ('v', 'm'))",
                text(&self.name)
            ),
            Syntax::Mysql => format!(
                "SELECT 1 FROM information_schema.TABLES \
                 WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {} AND TABLE_TYPE = 'VIEW'",
                self.source
                    .schema
                    .as_deref()
                    .map_or("DATABASE()".into(), text),
                text(&self.source.table)
            ),
            _ => return Ok(false),
        };
        Ok(!self.page(&sql, None).await?.rows.is_empty())
    }

    /// Whether every change of a row gives it a greater watermark. A DATE column, for example, does
    /// not.
    pub(super) fn has_fine_marks(&self) -> bool {
        use ValueKind::{Datetime, Decimal, Integer, Timestamp, TimestampTz};
        let kind = self.mark.as_ref().map(|mark| mark.kind);
        matches!(
            kind,
            Some(Datetime | Timestamp | TimestampTz | Integer | Decimal)
        )
    }

    /// Summarises the rows from the watermark `from` on; `None` if the source has no watermark.
    pub(super) async fn window(&self, from: Option<&str>) -> Result<Option<Window>, IngestError> {
        let Some(mark) = &self.mark else {
            return Ok(None);
        };
        let column = &mark.sql;
        let value = mark.selection();
        let table = &self.name;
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
        let Some(mark) = &self.mark else {
            return Ok((Vec::new(), false));
        };
        let both = Key([mark].into_iter().chain(&self.key.0).cloned().collect());
        let range = match after {
            Some(place) => {
                let values = [vec![place.mark.clone()], self.key.values(&place.key)].concat();
                format!(
                    "{} AND {}",
                    mark.compare(">=", &place.mark),
                    both.after(&values)
                )
            }
            None => self.overlapping(mark, from),
        };
        let select = self.select(&both.selection(), &range, Some(&self.key.not_null()));
        let sql = format!("{select} ORDER BY {} LIMIT {limit}", both.order());
        let page = self.page(&sql, None).await?;
        let has_more = page.is_cut || page.rows.len() == limit;
        let place = |row: Vec<Cell>| {
            let mut cells = row.into_iter();
            let mark = cells.next().and_then(|cell| mark.text(cell));
            Ok(Place {
                mark: mark.ok_or_else(|| not_text("the watermark"))?,
                key: self.key_text(&mut cells)?,
            })
        };
        let places: Result<_, IngestError> = page.rows.into_iter().map(place).collect();
        Ok((places?, has_more))
    }

    fn overlapping(&self, mark: &Column, from: Option<&str>) -> String {
        watermark::overlapping(
            mark,
            from,
            self.source.watermark.overlap.as_secs().cast_signed(),
        )
    }

    async fn look_up(
        &self,
        list: &str,
        keys: &[String],
        position: Option<&Position>,
    ) -> Result<Rows, IngestError> {
        let select = self.select(list, &self.key.among(keys), self.condition());
        // One row more than there are keys shows that a key is not unique.
        let limit = keys.len() + 1;
        let page = self
            .page(&format!("{select} LIMIT {limit}"), position)
            .await?;
        self.rows(page)
    }

    fn condition(&self) -> Option<&str> {
        self.source.where_sql.as_deref()
    }

    fn select(&self, list: &str, range: &str, condition: Option<&str>) -> String {
        let select = format!("SELECT {list} FROM {} WHERE {range}", self.name);
        match condition {
            Some(condition) => format!("{select} AND ({condition}\n)"),
            None => select,
        }
    }

    async fn page(&self, sql: &str, position: Option<&Position>) -> Result<Page, IngestError> {
        let mut connection = self.reader.open().await?;
        if let Some(position) = position {
            binlog::wait_for(&mut connection, position).await?;
        }
        Ok(connection.page(sql).await?)
    }

    fn rows(&self, page: Page) -> Result<Rows, IngestError> {
        let size = |cell: &Cell| match cell {
            Cell::Bytes(bytes) => bytes.len(),
            Cell::Null | Cell::TooLarge => 0,
        };
        let mut rows = Rows {
            bytes: page.rows.iter().flatten().map(size).sum(),
            live: Vec::new(),
            tombstoned: Vec::new(),
            last_key: None,
            is_cut: page.is_cut,
        };
        let mut seen = HashSet::new();
        for row in page.rows {
            let mut cells = row.into_iter();
            let key = self.key_text(&mut cells)?;
            if !seen.insert(key.clone()) {
                return Err(self.not_unique(&key));
            }
            rows.last_key = Some(key.clone());
            if cells.next().is_some_and(|cell| is_tombstone(&cell)) {
                rows.tombstoned.push(key);
            } else {
                let cells = cells
                    .zip(&self.columns)
                    .map(|(cell, column)| column.read(cell))
                    .collect();
                rows.live.push(Row { key, cells });
            }
        }
        Ok(rows)
    }

    fn key_text(&self, cells: &mut impl Iterator<Item = Cell>) -> Result<String, IngestError> {
        self.key
            .text(cells)
            .ok_or_else(|| not_text(&self.key_name()))
    }

    fn key_name(&self) -> String {
        self.source.key_columns.join(", ")
    }

    fn not_unique(&self, key: &str) -> IngestError {
        let name = self.key_name();
        let key = shortened(key);
        IngestError::Source(format!(
            "pk_column {name} is not unique: several rows have {key}"
        ))
    }
}

fn not_text(column: &str) -> IngestError {
    IngestError::Source(format!("a value of {column} is not UTF-8 text"))
}
