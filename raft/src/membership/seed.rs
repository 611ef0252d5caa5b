//! Builds a cluster's first entry, with the first node and the initial rows.

use std::collections::BTreeMap;

use quorumsql_proto::log as log_pb;
use quorumsql_store::command::Value;
use quorumsql_store::tables;

use crate::{core::Core, error::StartError};

const OVERRIDES: &str = "node_overrides";

/// A row that the first entry of a cluster puts into a replicated table (in MEMORY, RUNTIME and DISK where it has layers).
#[derive(Clone, PartialEq, Debug)]
pub struct SeedRow {
    /// The visible table name, e.g. `mysql_users`. A row of `node_overrides` (`name`, `value`) applies to the first
    /// node.
    pub table: String,
    /// Columns that are given; the others take their defaults.
    pub columns: Vec<String>,
    /// The values, in the order of `columns`.
    pub values: Vec<Value>,
}

pub(super) fn bootstrap(
    core: &Core,
    seed: &[SeedRow],
) -> Result<log_pb::log_entry::Op, StartError> {
    let node = log_pb::NodeAlloc {
        name: core.options.name.clone(),
        raft_addr: core.options.advertise.clone(),
        build: core.options.build.clone(),
        incarnation: core.identity.incarnation.clone(),
        cert_sha256: core.key().0.to_vec().into(),
        voter: true,
        overrides: seed
            .iter()
            .filter(|row| row.table == OVERRIDES)
            .map(override_of)
            .collect::<Result<_, _>>()?,
        ..Default::default()
    };
    Ok(log_pb::log_entry::Op::Bootstrap(log_pb::Bootstrap {
        cluster_id: core.identity.cluster_id.clone(),
        node_id: 1,
        node: Some(node),
        tables: seed_tables(seed)?,
        level: tables::newest_level(),
    }))
}

fn override_of(row: &SeedRow) -> Result<log_pb::Override, StartError> {
    let text = |names: [&str; 2]| {
        let found = row
            .columns
            .iter()
            .zip(&row.values)
            .find(|(column, _)| names.contains(&column.as_str()));
        match found {
            Some((_, Value::Text(text))) => Ok(text.clone()),
            _ => Err(StartError::Options(format!(
                "seed row of {OVERRIDES} has no text in column {}",
                names[0]
            ))),
        }
    };
    Ok(log_pb::Override {
        name: text(["name", "variable_name"])?,
        value: text(["value", "variable_value"])?,
    })
}

/// The initial rows by table: all variables, with defaults unless `seed` has a value, and the other rows of `seed`.
fn seed_tables(seed: &[SeedRow]) -> Result<Vec<log_pb::TableChange>, StartError> {
    let mut variables: BTreeMap<String, Value> = tables::Schema::newest()
        .variables
        .iter()
        .map(|variable| {
            (
                variable.name.to_string(),
                Value::Text(variable.default.to_string()),
            )
        })
        .collect();
    let mut changes: Vec<log_pb::TableChange> = Vec::new();
    for row in seed.iter().filter(|row| row.table != OVERRIDES) {
        if row.columns.len() != row.values.len()
            || tables::Schema::newest().table(&row.table).is_none()
        {
            return Err(StartError::Options(format!(
                "seed row of {} does not fit a table",
                row.table
            )));
        }
        if let ("global_variables", [Value::Text(name), value]) =
            (row.table.as_str(), &row.values[..])
        {
            variables.insert(name.clone(), value.clone());
            continue;
        }
        let values = log_pb::RowChange {
            old: Vec::new(),
            new: row.values.iter().map(value_to).collect(),
        };
        match changes
            .iter_mut()
            .find(|change| change.table == row.table && change.columns == row.columns)
        {
            Some(change) => change.rows.push(values),
            None => changes.push(log_pb::TableChange {
                table: row.table.clone(),
                columns: row.columns.clone(),
                rows: vec![values],
                ..Default::default()
            }),
        }
    }
    let rows = variables
        .into_iter()
        .map(|(name, value)| log_pb::RowChange {
            old: Vec::new(),
            new: vec![value_to(&Value::Text(name)), value_to(&value)],
        });
    changes.push(log_pb::TableChange {
        table: "global_variables".into(),
        columns: vec!["variable_name".into(), "variable_value".into()],
        rows: rows.collect(),
        ..Default::default()
    });
    Ok(changes)
}

fn value_to(value: &Value) -> log_pb::Value {
    use log_pb::value::Kind;
    let kind = match value {
        Value::Null => None,
        Value::Integer(v) => Some(Kind::Integer(*v)),
        Value::Real(v) => Some(Kind::Real(*v)),
        Value::Text(v) => Some(Kind::Text(v.clone())),
        Value::Blob(v) => Some(Kind::Blob(v.clone().into())),
    };
    log_pb::Value { kind }
}
