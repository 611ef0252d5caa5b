//! The statements that read a source's table. Each has a connection and a transaction of its own,
//! so that no snapshot is held while a batch is embedded or committed.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_proto::ai::Target;

use super::IngestError;
use super::cursor::Place;
use super::document::{Mapper, Row, is_tombstone, key_text, shortened};
use crate::rag::batch::Hash;
use crate::rag::binlog::{self, Position};
use crate::rag::config::{Mode, Source};
use crate::sql::{Cell, Connection, Page, Syntax, ValueKind, check_read_only};

/// The most rows of a page.
pub(super) const PAGE_ROWS: usize = 2000;
/// The longest time of a page.
const PAGE_TIME: Duration = Duration::from_secs(120);

/// A column by which rows are ordered.
struct Column {
    name: String,
    /// Quoted and qualified.
    sql: String,
    kind: ValueKind,
}

/// Rows in the order of their keys.
pub(super) struct Rows {
    /// Without those that have a tombstone.
    pub(super) live: Vec<Row>,
    /// The keys of the others.
    pub(super) buried: Vec<String>,
    pub(super) last_key: Option<String>,
    /// Whether the size of a page has ended it.
    pub(super) is_cut: bool,
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.live.len() + self.buried.len()
    }
}

/// The rows from a watermark on. While all three stay the same, so do probably the rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Window {
    /// The greatest watermark that is a second old by the server's clock. A cursor never passes
    /// that, so neither a second in progress nor a date in the future makes it skip rows.
    pub(super) settled_mark: Option<String>,
    greatest_mark: Option<String>,
    rows: Option<String>,
}

/// A table whose columns were found.
pub(super) struct Table {
    source: Arc<Source>,
    target: Target,
    syntax: Syntax,
    name: String,
    key: Column,
    mark: Option<Column>,
    /// The key and the tombstone.
    key_list: String,
    /// These, and the mapper's columns.
    row_list: String,
    pub(super) mapper: Arc<Mapper>,
}

impl Table {
    /// Checks the table, its columns and `where_sql`. The server names what is missing.
    pub(super) async fn describe(
        source: &Arc<Source>,
        target: &Target,
        salt: Hash,
    ) -> Result<Self, IngestError> {
        let mut connection = Connection::open(target, None, PAGE_TIME).await?;
        let syntax = connection.syntax();
        let name = syntax.table(source.schema.as_deref(), &source.table);
        // SQLite takes an unknown name in double quotes for a string, unless it is qualified.
        let quoted =
            |column: &str| format!("{}.{}", syntax.name(&source.table), syntax.name(column));
        let tombstone = source.watermark.tombstone_column.as_deref();
        let key_sql = quoted(&source.pk_column);
        let key_list = format!("{key_sql}, {}", tombstone.map_or("0".into(), quoted));
        let columns: Vec<_> = Mapper::columns(source)
            .iter()
            .map(|it| quoted(it))
            .collect();
        let row_list = format!("{key_list}, {}", columns.join(", "));
        let mark = match &source.watermark.mode {
            Mode::Column(column) => Some(column),
            Mode::Pk => Some(&source.pk_column),
            Mode::Hash | Mode::Binlog => None,
        };
        // Here the condition has no parentheses, so that it cannot close those it gets later.
        let condition = source.where_sql.as_deref().unwrap_or("1 = 1");
        let mark_sql = mark.map_or("0".into(), |it| quoted(it));
        let sql = format!("SELECT {row_list}, {mark_sql} FROM {name} WHERE {condition}\nLIMIT 0");
        if source.where_sql.is_some() {
            let refused = |why| IngestError::Source(format!("where_sql is refused: {why}"));
            check_read_only(target, &sql).map_err(|error| refused(error.message))?;
        }
        let kinds = connection.page(&sql).await?.kinds;
        let [key_kind, _, kinds @ .., mark_kind] = &kinds[..] else {
            return Err(IngestError::Source("the table has no columns".into()));
        };
        let mark = mark.map(|name| Column::new(name, mark_sql, *mark_kind));
        Ok(Self {
            key: Column::new(&source.pk_column, key_sql, *key_kind)?,
            mark: mark.transpose()?,
            mapper: Arc::new(Mapper::new(source.clone(), kinds.to_vec(), salt)),
            source: source.clone(),
            target: target.clone(),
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
        let column = &self.key.sql;
        let range = match key {
            Some(key) => format!("{column} > {}", self.key.literal(self.syntax, key)),
            None => format!("{column} IS NOT NULL"),
        };
        let sql = format!(
            "{} ORDER BY {column} LIMIT {limit}",
            self.select(&self.row_list, &range)
        );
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

    /// Those of `keys` whose row is gone, has a tombstone or fails `where_sql`.
    pub(super) async fn missing(
        &self,
        mut keys: Vec<String>,
        position: Option<&Position>,
    ) -> Result<Vec<String>, IngestError> {
        let mut present = HashSet::new();
        // So many of the longest keys that an index can have still fit a page.
        for keys in keys.chunks(500) {
            let rows = self.look_up(&self.key_list, keys, position).await?;
            if rows.is_cut {
                let name = &self.key.name;
                return Err(IngestError::Source(format!(
                    "the values of {name} are too long"
                )));
            }
            present.extend(rows.live.into_iter().map(|row| row.key));
        }
        keys.retain(|key| !present.contains(key));
        Ok(keys)
    }

    /// Whether every change of a row gives it a greater watermark. A date does not.
    pub(super) fn has_fine_marks(&self) -> bool {
        use ValueKind::{Decimal, Integer, Timestamp};
        let kind = self.mark.as_ref().map(|mark| mark.kind);
        matches!(kind, Some(Timestamp | Integer | Decimal))
    }

    /// The rows from the watermark `from` on; `None` if the source has no watermark.
    pub(super) async fn window(&self, from: Option<&str>) -> Result<Option<Window>, IngestError> {
        let Some(mark) = &self.mark else {
            return Ok(None);
        };
        let (column, table) = (&mark.sql, &self.name);
        let greatest = |condition: &str| {
            format!(
                "(SELECT {column} FROM {table} WHERE {condition} ORDER BY {column} DESC LIMIT 1)"
            )
        };
        let any = format!("{column} IS NOT NULL");
        let settled = match (mark.kind, self.syntax) {
            (ValueKind::Timestamp, Syntax::Mysql) => {
                format!("{column} <= NOW(6) - INTERVAL 1 SECOND")
            }
            (ValueKind::Timestamp, Syntax::Pgsql) => {
                format!("{column} <= now() - interval '1 second'")
            }
            _ => any.clone(),
        };
        let rows = from.map_or("0".into(), |from| {
            let range = self.overlapping(mark, Some(from));
            format!("(SELECT COUNT(*) FROM {table} WHERE {range})")
        });
        let sql = format!("SELECT {}, {}, {rows}", greatest(&settled), greatest(&any));
        let mut cells = self.page(&sql, None).await?.rows.into_iter().flatten();
        let mut next = |kind| cells.next().and_then(|cell| key_text(cell, kind));
        Ok(Some(Window {
            settled_mark: next(mark.kind),
            greatest_mark: next(mark.kind),
            rows: next(ValueKind::Integer),
        }))
    }

    /// The next rows from the watermark `from` on, and whether there may be more. `where_sql` does
    /// not apply: a row that has ceased to meet it must be found, too.
    pub(super) async fn places_after(
        &self,
        from: Option<&str>,
        after: Option<&Place>,
        limit: usize,
    ) -> Result<(Vec<Place>, bool), IngestError> {
        let Some(mark) = &self.mark else {
            return Ok((Vec::new(), false));
        };
        let (column, key) = (&mark.sql, &self.key.sql);
        let range = match after {
            Some(place) => {
                let at = mark.literal(self.syntax, &place.mark);
                let last = self.key.literal(self.syntax, &place.key);
                format!("{column} >= {at} AND ({column} > {at} OR {key} > {last})")
            }
            None => self.overlapping(mark, from),
        };
        let sql = format!(
            "SELECT {column}, {key} FROM {} WHERE {range} AND {key} IS NOT NULL \
             ORDER BY {column}, {key} LIMIT {limit}",
            self.name
        );
        let page = self.page(&sql, None).await?;
        let has_more = page.is_cut || page.rows.len() == limit;
        let place = |row: Vec<Cell>| {
            let mut cells = row.into_iter();
            Ok(Place {
                mark: mark.text(cells.next())?,
                key: self.key.text(cells.next())?,
            })
        };
        let places: Result<_, IngestError> = page.rows.into_iter().map(place).collect();
        Ok((places?, has_more))
    }

    /// The condition for the rows from `from` on, and those that may have committed late.
    fn overlapping(&self, mark: &Column, from: Option<&str>) -> String {
        // MySQL does not calculate with a zero date.
        let is_date = |text: &&str| mark.kind != ValueKind::Timestamp || !text.contains("-00");
        let Some(from) = from.filter(is_date) else {
            return format!("{} IS NOT NULL", mark.sql);
        };
        let literal = mark.literal(self.syntax, from);
        let overlap = self.source.watermark.overlap.as_secs();
        let start = match (mark.kind, self.syntax, from.parse::<i128>()) {
            (ValueKind::Timestamp, Syntax::Mysql, _) => {
                format!("{literal} - INTERVAL {overlap} SECOND")
            }
            (ValueKind::Timestamp, Syntax::Pgsql, _) => {
                format!("{literal}::timestamptz - interval '{overlap} seconds'")
            }
            (ValueKind::Integer | ValueKind::Decimal, _, Ok(number)) => {
                number.saturating_sub(overlap.into()).to_string()
            }
            _ => literal,
        };
        format!("{} >= {start}", mark.sql)
    }

    async fn look_up(
        &self,
        list: &str,
        keys: &[String],
        position: Option<&Position>,
    ) -> Result<Rows, IngestError> {
        let literals = keys.iter().map(|key| self.key.literal(self.syntax, key));
        let literals = literals.collect::<Vec<_>>().join(", ");
        let select = self.select(list, &format!("{} IN ({literals})", self.key.sql));
        // One row more than there are keys shows that a key is not unique.
        let limit = keys.len() + 1;
        let page = self
            .page(&format!("{select} LIMIT {limit}"), position)
            .await?;
        self.rows(page)
    }

    fn select(&self, list: &str, range: &str) -> String {
        let select = format!("SELECT {list} FROM {} WHERE {range}", self.name);
        match &self.source.where_sql {
            Some(condition) => format!("{select} AND ({condition}\n)"),
            None => select,
        }
    }

    async fn page(&self, sql: &str, position: Option<&Position>) -> Result<Page, IngestError> {
        let mut connection = Connection::open(&self.target, None, PAGE_TIME).await?;
        if let Some(position) = position {
            binlog::wait_for(&mut connection, position).await?;
        }
        Ok(connection.page(sql).await?)
    }

    fn rows(&self, page: Page) -> Result<Rows, IngestError> {
        let mut rows = Rows {
            live: Vec::new(),
            buried: Vec::new(),
            last_key: None,
            is_cut: page.is_cut,
        };
        let mut seen = HashSet::new();
        for row in page.rows {
            let mut cells = row.into_iter();
            let key = self.key.text(cells.next())?;
            if !seen.insert(key.clone()) {
                return Err(self.not_unique(&key));
            }
            rows.last_key = Some(key.clone());
            if cells.next().is_some_and(|cell| is_tombstone(&cell)) {
                rows.buried.push(key);
            } else {
                let cells = cells.collect();
                rows.live.push(Row { key, cells });
            }
        }
        Ok(rows)
    }

    fn not_unique(&self, key: &str) -> IngestError {
        let (name, key) = (&self.key.name, shortened(key));
        IngestError::Source(format!(
            "pk_column {name} is not unique: several rows have {key}"
        ))
    }
}

impl Column {
    fn new(name: &str, sql: String, kind: ValueKind) -> Result<Self, IngestError> {
        use ValueKind::{Bits, Boolean, Enumeration, Float, Json};
        if matches!(kind, Float | Bits | Boolean | Enumeration | Json) {
            return Err(IngestError::Source(format!(
                "the column {name} cannot be a key or a watermark: \
                 it must be an exact number, a time or a string"
            )));
        }
        let name = name.into();
        Ok(Self { name, sql, kind })
    }

    fn text(&self, cell: Option<Cell>) -> Result<String, IngestError> {
        let text = cell.and_then(|cell| key_text(cell, self.kind));
        let name = &self.name;
        text.ok_or_else(|| IngestError::Source(format!("a value of {name} is not UTF-8 text")))
    }

    /// MySQL would compare a quoted number as a double, which a large key does not fit.
    fn literal(&self, syntax: Syntax, text: &str) -> String {
        let digits = text.strip_prefix('-').unwrap_or(text).replacen('.', "", 1);
        let is_number = !digits.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
        match self.kind {
            ValueKind::Integer | ValueKind::Decimal if is_number => text.into(),
            ValueKind::Binary if text.bytes().all(|it| it.is_ascii_hexdigit()) => {
                format!("X'{text}'")
            }
            _ => syntax.text(text),
        }
    }
}
