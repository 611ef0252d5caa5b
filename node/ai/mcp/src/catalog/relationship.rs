//! How tables refer to each other: by declared keys, and by what the names of columns suggest.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::harvest::Name;
use crate::sql::{self, Schema, Table};

/// One side of a relationship.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Side {
    #[serde(flatten)]
    pub(super) name: Name,
    pub(super) columns: Vec<String>,
}

/// Who says that a relationship exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Source {
    Declared,
    Inferred,
    Curated,
}

/// A child refers to a parent. Tools show it as it is serialised.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Relationship {
    pub(super) child: Side,
    pub(super) parent: Side,
    /// `fk`, `fk_like`, `view`, or an agent's word.
    pub(super) kind: String,
    pub(super) confidence: f64,
    pub(super) source: Source,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub(super) evidence: Value,
}

fn side(schema: &str, object: &str, columns: &[String]) -> Side {
    Side {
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
pub(super) fn declared(schemas: &[Schema]) -> Vec<Relationship> {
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
pub(super) fn inferred(schemas: &[Schema]) -> Vec<Relationship> {
    let stored = |it: sql::Relationship| Relationship {
        child: side(&it.child_schema, &it.child_table, &it.child_columns),
        parent: side(&it.parent_schema, &it.parent_table, &it.parent_columns),
        kind: "fk_like".into(),
        confidence: it.confidence,
        source: Source::Inferred,
        evidence: json!(it.evidence),
    };
    sql::infer_relationships(schemas)
        .into_iter()
        .map(stored)
        .collect()
}
