//! The description of a schema, the same for every kind of server.

use serde::{Deserialize, Serialize};

/// A MySQL database or a PostgreSQL schema, with what the target's account can see of it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Schema {
    /// The schema's name.
    pub name: String,
    /// Default character set (MySQL).
    pub charset: Option<String>,
    /// Default collation (MySQL).
    pub collation: Option<String>,
    /// The schema's comment (PostgreSQL).
    pub comment: Option<String>,
    /// Tables and views, by name.
    pub tables: Vec<Table>,
    /// Functions, procedures and triggers, by name.
    pub routines: Vec<Routine>,
}

/// The kind of a [`Table`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TableKind {
    /// An ordinary table.
    #[default]
    Table,
    /// A view.
    View,
    /// A materialized view (PostgreSQL).
    MaterializedView,
    /// A foreign table (PostgreSQL).
    Foreign,
    /// A partitioned table. Its partitions are not listed.
    Partitioned,
}

impl TableKind {
    /// The name that tools use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::View => "view",
            Self::MaterializedView => "materialized_view",
            Self::Foreign => "foreign",
            Self::Partitioned => "partitioned",
        }
    }
}

/// A table or a view.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Table {
    /// The table's name, without its schema.
    pub name: String,
    /// Whether this is a table, a view or another kind.
    pub kind: TableKind,
    /// Storage engine (MySQL).
    pub engine: Option<String>,
    /// The server's estimate of the number of rows.
    pub rows_est: Option<u64>,
    /// The size of the rows, in bytes.
    pub data_bytes: Option<u64>,
    /// The size of the indexes, in bytes.
    pub index_bytes: Option<u64>,
    /// Time of creation in the session's zone (MySQL).
    pub created: Option<String>,
    /// Time of the last change in the session's zone (MySQL).
    pub updated: Option<String>,
    /// The table's comment.
    pub comment: Option<String>,
    /// The query of a view, if the account may see it.
    pub definition: Option<String>,
    /// Columns, in the table's order.
    pub columns: Vec<Column>,
    /// Indexes, the primary key among them.
    pub indexes: Vec<Index>,
    /// Foreign keys of which this table is the child.
    pub foreign_keys: Vec<ForeignKey>,
    /// CHECK constraints.
    pub checks: Vec<Check>,
    /// The schema and name of each table that a view reads. MariaDB does not expose them.
    pub depends_on: Vec<(String, String)>,
    /// Whether row-level security applies to the account's reads of this table, or of a table
    /// behind this view (PostgreSQL).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_row_security: bool,
}

impl Table {
    /// Why a query on this table may not give the whole, present truth, in words for a model.
    #[must_use]
    pub fn caveat(&self) -> Option<&'static str> {
        if self.has_row_security {
            Some("row-level security limits this account: results may lack rows")
        } else if self.kind == TableKind::MaterializedView {
            Some("materialized: as old as its last refresh")
        } else {
            None
        }
    }

    /// The columns of the primary key; empty if there is none.
    #[must_use]
    pub fn primary_key(&self) -> Vec<&str> {
        let key = self.indexes.iter().filter(|index| index.primary);
        key.flat_map(Index::column_names).collect()
    }

    /// Whether an index makes `column` unique by itself, in all rows.
    #[must_use]
    pub fn is_unique(&self, column: &str) -> bool {
        self.indexes.iter().any(|index| {
            index.unique && index.predicate.is_none() && index.column_names() == [column]
        })
    }

    /// Whether an index begins with `column`.
    #[must_use]
    pub fn is_indexed(&self, column: &str) -> bool {
        let mut first = self
            .indexes
            .iter()
            .filter_map(|index| index.columns.first());
        first.any(|first| first.name == column)
    }
}

/// A column of a table or view.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Column {
    /// The column's name.
    pub name: String,
    /// The type as the server prints it: `varchar(40)`, `int unsigned`.
    pub column_type: String,
    /// The type without length or attributes, in lower case: `varchar`, `int`. For a domain, the
    /// type behind it.
    pub base_type: String,
    /// The whole type behind a PostgreSQL domain: `numeric(10,2)`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub domain_of: Option<String>,
    /// Whether the column may be NULL.
    pub nullable: bool,
    /// Default, as the server prints it.
    pub default: Option<String>,
    /// `auto_increment`, `identity`, `generated` and the like.
    pub extra: Option<String>,
    /// Character set (MySQL).
    pub charset: Option<String>,
    /// Collation (MySQL).
    pub collation: Option<String>,
    /// The column's comment.
    pub comment: Option<String>,
    /// The first 500 labels of a PostgreSQL enum. MySQL has them in `column_type`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub enum_labels: Vec<String>,
}

impl Column {
    /// Whether the column holds a date or a time.
    #[must_use]
    pub fn is_time(&self) -> bool {
        let first = self.base_type.split(' ').next().unwrap_or_default();
        matches!(
            first,
            "date" | "datetime" | "timestamp" | "timestamptz" | "time" | "timetz" | "year"
        )
    }

    /// Whether the column is named like a key: `id`, `customer_id`, `CustomerId`.
    #[must_use]
    pub fn is_id_like(&self) -> bool {
        let lower = self.name.to_ascii_lowercase();
        lower == "id" || lower.ends_with("_id") || self.name.ends_with("Id")
    }
}

/// An index.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Index {
    /// The index's name.
    pub name: String,
    /// Whether the index is unique.
    pub unique: bool,
    /// Whether the index is the primary key.
    pub primary: bool,
    /// Access method in lower case: `btree`, `fulltext`, `gin`.
    pub method: String,
    /// The server's estimate of the number of distinct keys (MySQL).
    pub cardinality: Option<u64>,
    /// The condition of a partial index.
    pub predicate: Option<String>,
    /// The parts of the index's key, in order.
    pub columns: Vec<IndexColumn>,
}

impl Index {
    /// The names of the index's columns, in order.
    #[must_use]
    pub fn column_names(&self) -> Vec<&str> {
        let names = self.columns.iter().map(|column| column.name.as_str());
        names.collect()
    }
}

/// One part of an index's key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct IndexColumn {
    /// The column's name, or an expression.
    pub name: String,
    /// Length of the indexed prefix (MySQL).
    pub prefix: Option<u64>,
    /// Whether the part is in descending order.
    pub descending: bool,
}

/// A declared foreign key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ForeignKey {
    /// Name of the constraint.
    pub name: String,
    /// The child's columns.
    pub columns: Vec<String>,
    /// The parent's schema.
    pub parent_schema: String,
    /// The referenced table.
    pub parent_table: String,
    /// The parent's columns, in the order of `columns`.
    pub parent_columns: Vec<String>,
    /// The action on update: `CASCADE`, `RESTRICT` and so on. MariaDB hides the action from
    /// accounts that only read.
    pub on_update: Option<String>,
    /// The action on delete, in the same form as `on_update`.
    pub on_delete: Option<String>,
}

/// A CHECK constraint.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Check {
    /// Name of the constraint.
    pub name: String,
    /// The condition, as the server prints it.
    pub condition: String,
}

/// A function, procedure or trigger.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Routine {
    /// The routine's name. PostgreSQL may have several routines of one name.
    pub name: String,
    /// `function`, `procedure` or `trigger`.
    pub kind: String,
    /// Arguments and result; for a trigger, its event and table.
    pub signature: String,
    /// The routine's comment.
    pub comment: Option<String>,
    /// The body, if the account may see it; cut at 64 KiB.
    pub definition: Option<String>,
}
