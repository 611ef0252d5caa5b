//! A document is a desired configuration: rows by table, and values of variables
//! (docs/configure/admin.md#keep-the-configuration-in-a-file).
//!
//! ```text
//! YAML, JSON ─► yaml ──────┐
//! proxysql.cnf ─► libconfig ┴► tree ─► Document ─► plan (against the stored rows) ─► one commit
//! other sources ─► crate::import ─────────┘
//! ```
//!
//! This crate never writes to the cluster. No error repeats a value, because any value may be a
//! password.
#![forbid(unsafe_code)]

mod environment;
mod error;
pub mod import;
mod libconfig;
mod limits;
mod lines;
pub mod password_hashes;
pub mod plan;
mod spelling;
pub mod stored;
mod tree;
pub mod unbuilt;
pub mod yaml;

use std::collections::BTreeMap;

use quorumsql_store::tables::{ModuleDescription, Schema};

pub use self::error::DocumentError;
pub use self::lines::Lines;
use self::tree::Tree;

/// The table that holds the variables.
pub(crate) const VARIABLES: &str = "global_variables";

/// The table of the cluster's members. The cluster maintains these rows, so documents never have
/// the table.
pub(crate) const MEMBERS: &str = "proxysql_servers";

/// A value as text; `None` is NULL. The column decides the type, so that the password `007` keeps its zeros.
pub type Cell = Option<String>;

/// Values by column name. A column that is left out has its default.
pub type Row = BTreeMap<String, Cell>;

/// The desired rows and values. Tables and variables that the document does not name stay
/// unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Document {
    /// Rows by table name.
    pub tables: BTreeMap<String, Vec<Row>>,
    /// Values by full name, e.g. `mysql-max_connections`.
    pub variables: BTreeMap<String, String>,
}

impl Document {
    /// Reads the sections of a file. `PREFIX_variables` is a group of values, and every other
    /// section is a list of rows.
    pub(crate) fn from_sections(sections: Vec<(String, Tree)>) -> Result<Self, DocumentError> {
        let mut document = Self::default();
        for (section, tree) in sections {
            document.add_section(&section, tree)?;
        }
        Ok(document)
    }

    /// Adds one section. Names, and the keyword values of variables, may have any letter case.
    pub(crate) fn add_section(&mut self, section: &str, tree: Tree) -> Result<(), DocumentError> {
        let section = section.to_ascii_lowercase();
        let shape = |row, (member, expected)| DocumentError::Shape {
            section: section.clone(),
            row,
            member,
            expected,
        };
        if let Some(prefix) = section.strip_suffix("_variables") {
            for (name, value) in tree.into_row().map_err(|wrong| shape(None, wrong))? {
                let value =
                    value.ok_or_else(|| shape(None, (Some(name.clone()), "a value, not null")))?;
                let (name, value) = spelling::variable(format!("{prefix}-{name}"), value);
                self.variables.insert(name, value);
            }
            return Ok(());
        }
        let Tree::List(items) = tree else {
            return Err(shape(None, (None, "a list of rows")));
        };
        let table = Schema::newest().table(&section);
        let rows = items.into_iter().zip(1..).map(|(item, number)| {
            let row = item
                .into_row()
                .map_err(|wrong| shape(Some(number), wrong))?;
            Ok(spelling::columns(table, row))
        });
        let rows = rows.collect::<Result<_, DocumentError>>()?;
        self.tables.insert(section, rows);
        Ok(())
    }

    /// The sections of a file, with columns in the order of their table.
    pub(crate) fn sections(&self) -> Vec<(String, Tree)> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in &self.variables {
            let (prefix, name) = name.split_once('-').unwrap_or(("", name));
            groups
                .entry(format!("{prefix}_variables"))
                .or_default()
                .push((name.to_owned(), Tree::number_or_text(value)));
        }
        let groups = groups
            .into_iter()
            .map(|(name, members)| (name, Tree::Group(members)));
        let lists = self.tables.iter().map(|(name, rows)| {
            (
                name.clone(),
                Tree::List(rows.iter().map(|row| group(name, row)).collect()),
            )
        });
        groups.chain(lists).collect()
    }

    /// Whether the document has a table or a variable of `module`.
    pub(crate) fn names(&self, module: &ModuleDescription) -> bool {
        match module.variable_prefix {
            Some(prefix) => self.variables.keys().any(|name| name.starts_with(prefix)),
            None => module
                .tables
                .iter()
                .any(|table| self.tables.contains_key(*table)),
        }
    }

    /// Keeps only the tables and variables that belong to `modules`.
    pub fn restrict(&mut self, modules: &[&ModuleDescription]) {
        self.tables.retain(|name, _| {
            modules
                .iter()
                .any(|module| module.tables.contains(&name.as_str()))
        });
        self.variables.retain(|name, _| {
            modules
                .iter()
                .filter_map(|module| module.variable_prefix)
                .any(|prefix| name.starts_with(prefix))
        });
    }
}

fn group(table: &str, row: &Row) -> Tree {
    let table = Schema::newest().table(table);
    let value = |name: &str, cell: &Cell| match cell {
        None => Tree::Null,
        Some(text)
            if table
                .and_then(|table| table.column(name))
                .is_some_and(stored::is_integer) =>
        {
            Tree::number_or_text(text)
        }
        Some(text) => Tree::Text(text.clone()),
    };
    let mut members: Vec<_> = row
        .iter()
        .map(|(name, cell)| (name.clone(), value(name, cell)))
        .collect();
    members.sort_by_cached_key(|(name, _)| table.and_then(|table| table.position(name)));
    Tree::Group(members)
}

/// Whether a module has this variable. The variables of ProxySQL's other servers (`clickhouse-…`)
/// are described, but cannot be loaded.
pub(crate) fn is_loadable_variable(name: &str) -> bool {
    let schema = Schema::newest();
    schema.variable(name).is_some()
        && schema
            .modules
            .iter()
            .filter_map(|module| module.variable_prefix)
            .any(|prefix| name.starts_with(prefix))
}

/// Whether each node has its own value of a variable, from its bootstrap file or its build.
pub(crate) fn is_node_variable(name: &str) -> bool {
    name == "admin-version"
        || ["-interfaces", "_ifaces", "sql-threads"]
            .iter()
            .any(|end| name.ends_with(end))
}
