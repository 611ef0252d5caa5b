//! A harvest, as it travels in a feed, and the objects in it.

use std::collections::HashSet;

use quorumsql_ai_sql::schema::{Routine, Schema, Table};
use quorumsql_ai_tool::glob;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::relationship::Relationship;

/// The content of a batch, as JSON. Builds of different versions read each other's batches, so a
/// new field needs a default, here and in `quorumsql_ai_sql::schema`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Harvest {
    pub(crate) run: Run,
    pub(crate) schemas: Vec<Schema>,
    /// Inferred once, by the node that harvested, so that all builds show the same relationships.
    pub(crate) inferred: Vec<Relationship>,
}

/// The metadata of a harvest.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) run_id: u64,
    pub(crate) target_id: String,
    pub(crate) server_version: String,
    /// Seconds since 1970.
    pub(crate) started_at: u64,
    pub(crate) finished_at: u64,
    /// Globs on schema names. An empty list means every schema.
    pub(crate) schema_filter: Vec<String>,
    pub(crate) notes: String,
    pub(crate) counts: Counts,
}

impl Run {
    /// Whether the run's filter includes `schema`.
    pub(crate) fn covers(&self, schema: &str) -> bool {
        self.schema_filter.is_empty() || self.schema_filter.iter().any(|it| glob(it, schema))
    }
}

/// How much a harvest has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counts {
    schemas: usize,
    objects: usize,
    columns: usize,
    indexes: usize,
    foreign_keys: usize,
    inferred: usize,
}

impl Harvest {
    pub(crate) fn count(&self) -> Counts {
        let tables = || self.schemas.iter().flat_map(|schema| &schema.tables);
        let routines = self.schemas.iter().flat_map(|schema| &schema.routines);
        Counts {
            schemas: self.schemas.len(),
            objects: tables().count() + routines.count(),
            columns: tables().map(|table| table.columns.len()).sum(),
            indexes: tables().map(|table| table.indexes.len()).sum(),
            foreign_keys: tables().map(|table| table.foreign_keys.len()).sum(),
            inferred: self.inferred.len(),
        }
    }
}

/// The name of an object. Either part may contain dots.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Name {
    pub(crate) schema: String,
    pub(crate) object: String,
}

impl Name {
    pub(crate) fn new(schema: &str, object: &str) -> Self {
        Self {
            schema: schema.into(),
            object: object.into(),
        }
    }

    /// The `object_key` that tools show and take.
    pub(crate) fn key(&self) -> String {
        format!("{}.{}", self.schema, self.object)
    }
}

/// A table, a view, a routine or a trigger.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Object {
    pub(crate) id: u64,
    pub(crate) name: Name,
    pub(crate) details: Details,
}

/// The server's description of an object.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Details {
    Table(Table),
    Routine(Routine),
}

impl Object {
    /// The `object_type` that tools show and take.
    pub(crate) fn kind(&self) -> &'static str {
        match &self.details {
            Details::Table(table) => table.kind.name(),
            Details::Routine(routine) if routine.kind == "trigger" => "trigger",
            Details::Routine(_) => "routine",
        }
    }

    pub(crate) fn table(&self) -> Option<&Table> {
        match &self.details {
            Details::Table(table) => Some(table),
            Details::Routine(_) => None,
        }
    }

    pub(crate) fn comment(&self) -> Option<&str> {
        match &self.details {
            Details::Table(table) => table.comment.as_deref(),
            Details::Routine(routine) => routine.comment.as_deref(),
        }
    }

    pub(crate) fn definition(&self) -> Option<&str> {
        match &self.details {
            Details::Table(table) => table.definition.as_deref(),
            Details::Routine(routine) => routine.definition.as_deref(),
        }
    }

    pub(crate) fn column_names(&self) -> impl Iterator<Item = &str> {
        let columns = self.table().into_iter().flat_map(|table| &table.columns);
        columns.map(|column| column.name.as_str())
    }
}

/// The objects of a harvest. An object's id is a hash of its name, so an id that a client keeps
/// across harvests still means the same object.
pub(crate) fn objects(schemas: Vec<Schema>) -> Vec<Object> {
    let mut taken = HashSet::new();
    let mut objects = Vec::new();
    for schema in schemas {
        let tables = schema.tables.into_iter().map(Details::Table);
        for details in tables.chain(schema.routines.into_iter().map(Details::Routine)) {
            let (object, signature) = match &details {
                Details::Table(table) => (&table.name, ""),
                Details::Routine(routine) => (&routine.name, routine.signature.as_str()),
            };
            let hash = Sha256::digest(format!("{}\0{object}\0{signature}", schema.name));
            let mut id = u64::from(u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]));
            while !taken.insert(id) {
                id += 1;
            }
            let name = Name::new(&schema.name, object);
            objects.push(Object { id, name, details });
        }
    }
    objects
}
