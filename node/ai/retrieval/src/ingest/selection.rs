//! The statements that select a source's rows, and the decoding of their answers. Ingest and the
//! check of hits both use them, so that both see a row alike. Pure.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use quorumsql_ai_sql::dialect::Syntax;
use quorumsql_ai_sql::key::{Column, Key};
use quorumsql_ai_sql::raw::{Cell, Page, ValueKind};
use quorumsql_ai_sql::read_only::check_read_only;
use quorumsql_proto::ai::Target;

use super::IngestError;
use super::document::{Mapper, Row, is_tombstone, shortened};
use crate::batch::Hash;
use crate::config::{Mode, Source};

/// Rows in the order of their keys.
pub(crate) struct Rows {
    /// The rows without a tombstone.
    pub(crate) live: Vec<Row>,
    /// The keys of the rows with a tombstone.
    pub(crate) tombstoned: Vec<String>,
    pub(super) last_key: Option<String>,
    /// Whether the page ended at its limit on bytes.
    pub(crate) is_cut: bool,
    /// The size of all values, as the server has sent them.
    pub(super) bytes: usize,
}

impl Rows {
    pub(super) fn len(&self) -> usize {
        self.live.len() + self.tombstoned.len()
    }
}

/// A source's columns, with their types as the server has described them.
pub(crate) struct Selection {
    pub(crate) source: Arc<Source>,
    /// The table's quoted name.
    pub(super) name: String,
    pub(super) key: Key,
    pub(super) mark: Option<Column>,
    /// The mapper's columns.
    columns: Vec<Column>,
    /// The select list of the key and the tombstone.
    key_list: String,
    /// `key_list`, followed by the mapper's columns.
    row_list: String,
    pub(crate) mapper: Arc<Mapper>,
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
pub(crate) fn description(source: &Source, target: &Target) -> Result<String, IngestError> {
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

impl Selection {
    /// `kinds` are those of the columns of [`description`].
    pub(crate) fn new(
        source: &Arc<Source>,
        syntax: Syntax,
        kinds: Vec<ValueKind>,
        salt: Hash,
    ) -> Result<Self, IngestError> {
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
            name: syntax.table(source.schema.as_deref(), &source.table),
            key_list,
            row_list,
        })
    }

    /// The statement for the rows after `key`, in the order of their keys.
    pub(super) fn rows_after(&self, key: Option<&str>, limit: usize) -> String {
        let mut range = self.key.not_null();
        if let Some(key) = key {
            range = format!("{range} AND {}", self.key.after(&self.key.values(key)));
        }
        let select = self.select(&self.row_list, &range, self.source.where_sql.as_deref());
        format!("{select} ORDER BY {} LIMIT {limit}", self.key.order())
    }

    /// The statement for the rows that have these keys.
    pub(crate) fn rows_of(&self, keys: &[String]) -> String {
        self.look_up(&self.row_list, keys)
    }

    /// Like [`Self::rows_of`], but for the keys and tombstones alone.
    pub(super) fn keys_of(&self, keys: &[String]) -> String {
        self.look_up(&self.key_list, keys)
    }

    fn look_up(&self, list: &str, keys: &[String]) -> String {
        let condition = self.source.where_sql.as_deref();
        let select = self.select(list, &self.key.among(keys), condition);
        // One row more than there are keys shows that a key is not unique.
        format!("{select} LIMIT {}", keys.len() + 1)
    }

    pub(super) fn select(&self, list: &str, range: &str, condition: Option<&str>) -> String {
        let select = format!("SELECT {list} FROM {} WHERE {range}", self.name);
        match condition {
            Some(condition) => format!("{select} AND ({condition}\n)"),
            None => select,
        }
    }

    /// Decodes the answer to one of the statements above.
    pub(crate) fn decode(&self, page: Page) -> Result<Rows, IngestError> {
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

    pub(super) fn key_text(
        &self,
        cells: &mut impl Iterator<Item = Cell>,
    ) -> Result<String, IngestError> {
        self.key
            .text(cells)
            .ok_or_else(|| not_text(&self.key_name()))
    }

    pub(super) fn key_name(&self) -> String {
        self.source.key_columns.join(", ")
    }

    pub(super) fn not_unique(&self, key: &str) -> IngestError {
        let name = self.key_name();
        let key = shortened(key);
        IngestError::Source(format!(
            "pk_column {name} is not unique: several rows have {key}"
        ))
    }
}

pub(super) fn not_text(column: &str) -> IngestError {
    IngestError::Source(format!("a value of {column} is not UTF-8 text"))
}
