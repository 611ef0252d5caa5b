//! Reads the facts about a table that the binary log lacks: the position of its key, and the tables
//! whose changes cascade into it.

use quorumsql_ai_sql::connection::{Connection, Texts};
use quorumsql_ai_sql::dialect::Syntax;
use quorumsql_ai_tool::ToolError;
use quorumsql_errors::ServerErrorKind;
use quorumsql_wire::sql::{Dialect, lexemes};
use serde_json::Value;

use super::key::KeyType;
use super::{BinlogError, Table};

/// The most foreign keys that are followed from a table.
const MAX_PARENTS: usize = 64;
/// Engines whose rows change under another name, or on another server.
const INDIRECT_ENGINES: [&str; 4] = ["MRG_MYISAM", "FEDERATED", "CONNECT", "SPIDER"];

const KIND: &str = "SELECT TABLE_TYPE, ENGINE FROM information_schema.TABLES \
    WHERE TABLE_SCHEMA = ? AND TABLE_NAME = ?";
const COLUMNS: &str = "SELECT COLUMN_NAME, ORDINAL_POSITION, COLUMN_TYPE, CHARACTER_SET_NAME \
    FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = ? AND TABLE_NAME = ?";

/// A table's full name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Name {
    pub(super) schema: String,
    pub(super) table: String,
}

impl Name {
    /// Compares without regard to case, because servers differ in that.
    pub(super) fn is(&self, schema: &str, table: &str) -> bool {
        is_same(&self.table, table) && is_same(&self.schema, schema)
    }
}

pub(super) fn is_same(one: &str, other: &str) -> bool {
    let one = one.chars().flat_map(char::to_lowercase);
    one.eq(other.chars().flat_map(char::to_lowercase))
}

/// The table that the decoder looks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Layout {
    pub(super) name: Name,
    /// Each column of the key: its position in a row, from 0, and its type.
    pub(super) key: Vec<(usize, KeyType)>,
    /// The tables whose changes cascade into this table, directly or through others.
    pub(super) parents: Vec<Parent>,
    /// Whether `parents` may be incomplete, as when the account cannot see a table's definition.
    pub(super) has_unknown_parents: bool,
}

/// The referenced side of a foreign key with CASCADE, SET NULL or SET DEFAULT.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Parent {
    pub(super) name: Name,
    pub(super) on_delete: bool,
    pub(super) on_update: bool,
    /// The positions of the referenced columns; `None` if the account cannot see them.
    pub(super) columns: Option<Vec<usize>>,
}

impl Layout {
    pub(super) async fn read(
        connection: &mut Connection,
        table: &Table,
    ) -> Result<Self, BinlogError> {
        let schema = match &table.schema {
            Some(schema) => schema.clone(),
            None => first(&connection.texts("SELECT DATABASE()", &[]).await?, 0),
        };
        let name = Name {
            schema,
            table: table.name.clone(),
        };
        let refuse =
            |why: String| BinlogError::Unsuitable(format!("{}.{} {why}", name.schema, name.table));
        let kind = about(connection, KIND, &name).await?;
        if first(&kind, 0) == "VIEW" || INDIRECT_ENGINES.contains(&&*first(&kind, 1).to_uppercase())
        {
            return Err(refuse(
                "has no rows of its own; use mode column or hash".into(),
            ));
        }
        let columns = about(connection, COLUMNS, &name).await?;
        let mut key = Vec::new();
        for column in &table.key_columns {
            let missing = || refuse(format!("has no column '{column}'"));
            let (place, row) = find(&columns, column).ok_or_else(missing)?;
            let strange = || refuse(format!("has a key of type {} {}", row.text(2), row.text(3)));
            key.push((
                place,
                KeyType::of(&row.text(2), &row.text(3)).ok_or_else(strange)?,
            ));
        }
        let mut layout = Self {
            name,
            key,
            parents: Vec::new(),
            has_unknown_parents: false,
        };
        layout.find_parents(connection).await?;
        Ok(layout)
    }

    /// Follows the foreign keys with SHOW CREATE TABLE, the only place where MariaDB shows their
    /// rules to a read-only account.
    async fn find_parents(&mut self, connection: &mut Connection) -> Result<(), ToolError> {
        let mut tables = vec![self.name.clone()];
        let mut done = 0;
        while let Some(child) = tables.get(done).cloned() {
            done += 1;
            let name = Syntax::Mysql.table(Some(&child.schema), &child.table);
            let sql = format!("SHOW CREATE TABLE {name}");
            let definition = match connection.texts(&sql, &[]).await {
                Ok(rows) => first(&rows, 1),
                Err(error) if is_hidden(&error) => String::new(),
                Err(error) => return Err(error),
            };
            // A definition that is too long for a cell also arrives empty.
            self.has_unknown_parents |= definition.is_empty();
            for (mut parent, names) in cascading_keys(&definition, &child.schema) {
                if self.parents.len() == MAX_PARENTS {
                    self.has_unknown_parents = true;
                    return Ok(());
                }
                let columns = about(connection, COLUMNS, &parent.name).await?;
                let place = |name: &String| Some(find(&columns, name)?.0);
                parent.columns = names.iter().map(place).collect();
                if !tables.contains(&parent.name) {
                    tables.push(parent.name.clone());
                }
                self.parents.push(parent);
            }
        }
        Ok(())
    }
}

/// The foreign keys with an action in a text of SHOW CREATE TABLE, each with its referenced
/// columns.
pub(super) fn cascading_keys(definition: &str, schema: &str) -> Vec<(Parent, Vec<String>)> {
    let words: Vec<&str> = lexemes(Dialect::Mysql, definition)
        .map(|lexeme| &definition[lexeme.span])
        .collect();
    let key = |words: &[&str]| {
        let mut parts = words.splitn(3, |word| matches!(*word, "(" | ")"));
        let name = match parts.next()? {
            [table] => (schema.to_owned(), unquote(table)),
            [schema, ".", table] => (unquote(schema), unquote(table)),
            _ => return None,
        };
        let columns = parts.next()?.iter().step_by(2).map(|name| unquote(name));
        let rules = parts
            .next()?
            .split(|word| matches!(*word, "," | ")"))
            .next()?;
        let acts = |on| {
            let is_action = |rule: &[&str]| rule[0] == on && matches!(rule[1], "CASCADE" | "SET");
            rules.windows(2).any(is_action)
        };
        let parent = Parent {
            name: Name {
                schema: name.0,
                table: name.1,
            },
            on_delete: acts("DELETE"),
            on_update: acts("UPDATE"),
            columns: None,
        };
        (parent.on_delete || parent.on_update).then(|| (parent, columns.collect()))
    };
    let references = words.split(|word| *word == "REFERENCES").skip(1);
    references.filter_map(key).collect()
}

fn unquote(word: &str) -> String {
    let inner = word
        .strip_prefix('`')
        .and_then(|rest| rest.strip_suffix('`'));
    inner.map_or_else(|| word.to_owned(), |inner| inner.replace("``", "`"))
}

/// Whether the error says that the account may not see a table, or that the table does not exist.
fn is_hidden(error: &ToolError) -> bool {
    error
        .server_kind()
        .is_some_and(ServerErrorKind::is_table_hidden)
}

/// A column's position and its row of `COLUMNS`.
fn find<'a>(columns: &'a [Texts], name: &str) -> Option<(usize, &'a Texts)> {
    let row = columns.iter().find(|row| is_same(&row.text(0), name))?;
    Some((row.text(1).parse::<usize>().ok()?.checked_sub(1)?, row))
}

fn first(rows: &[Texts], column: usize) -> String {
    rows.first().map(|row| row.text(column)).unwrap_or_default()
}

async fn about(
    connection: &mut Connection,
    sql: &str,
    name: &Name,
) -> Result<Vec<Texts>, ToolError> {
    let parameters = [&name.schema, &name.table].map(|part| Value::from(part.as_str()));
    connection.texts(sql, &parameters).await
}
