//! How tables refer to each other: by declared keys, and by what the names of columns suggest.

use quorumsql_ai_sql::schema::{self, Schema, Table};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::entry::Mention;
use super::harvest::Name;

/// Where the knowledge of a relationship comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    Declared,
    Inferred,
    Curated,
}

/// A reference from a child table to a parent table. Tools show the serialised form as it is.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Relationship {
    pub(crate) child: Mention,
    pub(crate) parent: Mention,
    /// `fk`, `fk_like`, `view`, or an agent's word.
    pub(crate) kind: String,
    pub(crate) confidence: f64,
    pub(crate) source: Source,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(crate) evidence: Value,
}

fn side(schema: &str, object: &str, columns: &[String]) -> Mention {
    Mention {
        name: Name::new(schema, object),
        columns: columns.to_vec(),
    }
}

fn tables(schemas: &[Schema]) -> impl Iterator<Item = (&str, &Table)> {
    schemas.iter().flat_map(|schema| {
        let tables = schema.tables.iter();
        tables.map(|table| (schema.name.as_str(), table))
    })
}

/// Foreign keys, and the tables that views read.
pub(crate) fn declared(schemas: &[Schema]) -> Vec<Relationship> {
    let mut found = Vec::new();
    for (schema, table) in tables(schemas) {
        let relationship = |kind: &str, columns, parent| Relationship {
            child: side(schema, &table.name, columns),
            parent,
            kind: kind.into(),
            confidence: 1.0,
            source: Source::Declared,
            evidence: Value::Null,
        };
        for key in &table.foreign_keys {
            let parent = side(&key.parent_schema, &key.parent_table, &key.parent_columns);
            found.push(relationship("fk", &key.columns, parent));
        }
        for (parent_schema, parent) in &table.depends_on {
            found.push(relationship("view", &[], side(parent_schema, parent, &[])));
        }
    }
    found
}

/// Columns such as `customer_id` that have no foreign key, with the tables that they seem to name.
pub(crate) fn inferred(schemas: &[Schema]) -> Vec<Relationship> {
    let stored = |it: schema::Relationship| Relationship {
        child: side(&it.child_schema, &it.child_table, &it.child_columns),
        parent: side(&it.parent_schema, &it.parent_table, &it.parent_columns),
        kind: "fk_like".into(),
        confidence: it.confidence,
        source: Source::Inferred,
        evidence: json!(it.evidence),
    };
    schema::infer_relationships(schemas)
        .into_iter()
        .map(stored)
        .collect()
}
