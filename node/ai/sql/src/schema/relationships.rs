//! Relationships between tables: declared foreign keys, and those that names suggest.

use std::collections::HashMap;

use quorumsql_wire::sql::Dialect;
use serde_json::{Value, json};

use super::{Column, Schema, Table, quoted_if_needed};

/// The most parents that are proposed for one column. With a schema for each tenant, every schema
/// may have a candidate.
const MAX_CANDIDATES: usize = 5;

/// Columns of a child that refer to columns of a parent.
#[derive(Clone, PartialEq, Debug)]
pub struct Relationship {
    /// The child's schema.
    pub child_schema: String,
    /// The referencing table.
    pub child_table: String,
    /// The referencing columns.
    pub child_columns: Vec<String>,
    /// The parent's schema.
    pub parent_schema: String,
    /// The referenced table.
    pub parent_table: String,
    /// The referenced columns.
    pub parent_columns: Vec<String>,
    /// From 0 to 1; a declared key has 1.
    pub confidence: f64,
    /// The signs from which the relationship was inferred; empty for a declared key.
    pub evidence: Vec<&'static str>,
}

impl Relationship {
    /// The relationship as tools return it.
    #[must_use]
    pub fn to_json(&self, dialect: Dialect) -> Value {
        let end = |schema: &str, table: &str, columns: &[String]| {
            let mut end = json!({"schema": schema, "object": table, "columns": columns});
            let quoted = |column: &String| quoted_if_needed(dialect, &[schema, table, column]);
            let quoted: Vec<_> = columns.iter().filter_map(quoted).collect();
            if !quoted.is_empty() {
                end["sql_names"] = quoted.into();
            }
            end
        };
        let is_declared = self.evidence.is_empty();
        let mut value = json!({
            "child": end(&self.child_schema, &self.child_table, &self.child_columns),
            "parent": end(&self.parent_schema, &self.parent_table, &self.parent_columns),
            "kind": if is_declared { "fk" } else { "fk_like" },
            "source": if is_declared { "declared" } else { "inferred" },
            "confidence": self.confidence,
        });
        if !is_declared {
            value["evidence"] = json!(self.evidence);
        }
        value
    }
}

/// The foreign keys of `table`.
pub fn declared_relationships(schema: &str, table: &Table) -> Vec<Relationship> {
    let keys = table.foreign_keys.iter().map(|key| Relationship {
        child_schema: schema.into(),
        child_table: table.name.clone(),
        child_columns: key.columns.clone(),
        parent_schema: key.parent_schema.clone(),
        parent_table: key.parent_table.clone(),
        parent_columns: key.parent_columns.clone(),
        confidence: 1.0,
        evidence: Vec::new(),
    });
    keys.collect()
}

/// A table with a primary key of one column.
#[derive(Clone, Copy)]
struct Parent<'a> {
    schema: &'a str,
    table: &'a str,
    key: &'a Column,
}

/// The relationships that no key declares: `customer_id` refers to the primary key of `customer`
/// or `customers`, if the types agree. No rows are read.
#[must_use]
pub fn infer_relationships(schemas: &[Schema]) -> Vec<Relationship> {
    let tables = || {
        let schemas = schemas.iter();
        schemas.flat_map(|schema| {
            schema
                .tables
                .iter()
                .map(|table| (schema.name.as_str(), table))
        })
    };
    let mut parents: HashMap<String, Vec<Parent<'_>>> = HashMap::new();
    for (schema, table) in tables() {
        if let [key] = table.primary_key()[..]
            && let Some(key) = table.columns.iter().find(|column| column.name == key)
        {
            let table = &table.name;
            let parent = Parent { schema, table, key };
            parents.entry(folded(table)).or_default().push(parent);
        }
    }
    let mut found = Vec::new();
    for (schema, table) in tables() {
        for column in table.columns.iter().filter(|one| is_open(table, one)) {
            let mut candidates: Vec<_> = parent_names(&column.name)
                .iter()
                .filter_map(|name| parents.get(name))
                .flatten()
                .filter(|parent| parent.key.base_type == column.base_type)
                .copied()
                .collect();
            // `album.album_id` is the parent's own key, here and in every copy of the schema.
            if candidates
                .iter()
                .any(|parent| std::ptr::eq(parent.key, column))
            {
                continue;
            }
            if candidates.iter().any(|parent| parent.schema == schema) {
                candidates.retain(|parent| parent.schema == schema);
            }
            let is_ambiguous = candidates.len() > 1;
            let relate = |parent| inferred(schema, table, column, parent, is_ambiguous);
            found.extend(candidates.into_iter().take(MAX_CANDIDATES).map(relate));
        }
    }
    found
}

/// Whether `column` is named like a reference, and is in no declared key.
fn is_open(table: &Table, column: &Column) -> bool {
    let mut keys = table.foreign_keys.iter();
    column.is_id_like() && !keys.any(|key| key.columns.contains(&column.name))
}

/// Folds a name so that `order_items` and `OrderItems` are equal.
fn folded(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}

/// The folded names of the tables to which `column` may refer.
fn parent_names(column: &str) -> Vec<String> {
    let column = folded(column);
    let Some(stem) = column.strip_suffix("id").filter(|stem| !stem.is_empty()) else {
        return Vec::new();
    };
    let mut names = vec![stem.to_owned(), format!("{stem}s"), format!("{stem}es")];
    names.extend(stem.strip_suffix('y').map(|start| format!("{start}ies")));
    names
}

fn inferred(
    schema: &str,
    table: &Table,
    column: &Column,
    parent: Parent<'_>,
    is_ambiguous: bool,
) -> Relationship {
    let (percent, finding) = if parent.schema != schema {
        (50, "other schema")
    } else if table.is_indexed(&column.name) {
        (90, "indexed")
    } else {
        (75, "not indexed")
    };
    let mut evidence = vec!["name", "type", finding];
    evidence.extend(is_ambiguous.then_some("several candidates"));
    Relationship {
        child_schema: schema.into(),
        child_table: table.name.clone(),
        child_columns: vec![column.name.clone()],
        parent_schema: parent.schema.into(),
        parent_table: parent.table.into(),
        parent_columns: vec![parent.key.name.clone()],
        confidence: f64::from(percent - 20 * i32::from(is_ambiguous)) / 100.0,
        evidence,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{Index, IndexColumn};

    /// A table whose first column is its primary key.
    fn table(name: &str, columns: &[(&str, &str)]) -> Table {
        let column = |(name, base_type): &(&str, &str)| Column {
            name: (*name).into(),
            base_type: (*base_type).into(),
            ..Column::default()
        };
        let key = IndexColumn {
            name: columns[0].0.into(),
            ..IndexColumn::default()
        };
        Table {
            name: name.into(),
            columns: columns.iter().map(column).collect(),
            indexes: vec![Index {
                primary: true,
                columns: vec![key],
                ..Index::default()
            }],
            ..Table::default()
        }
    }

    #[test]
    fn names_and_types_suggest_a_parent() {
        let schema = |name: &str, tables| Schema {
            name: name.into(),
            tables,
            ..Schema::default()
        };
        let item = [
            ("ItemId", "int"),
            ("CategoryId", "int"),
            ("user_id", "int"),
            ("order_id", "text"),
        ];
        let shop = vec![
            table("Item", &item),
            table("categories", &[("id", "int")]),
            table("orders", &[("id", "int")]),
        ];
        let other = vec![
            table("users", &[("id", "int")]),
            table("categories", &[("id", "int")]),
            table("items", &[("id", "int")]),
        ];
        let found = infer_relationships(&[schema("shop", shop), schema("other", other)]);
        let found: Vec<_> = found
            .iter()
            .map(|one| (&*one.child_columns[0], &*one.parent_schema, one.confidence))
            .collect();
        assert_eq!(
            found,
            [("CategoryId", "shop", 0.75), ("user_id", "other", 0.5)]
        );
    }
}
