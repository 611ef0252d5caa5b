//! Applies `FeatureLevel` and `Migrate`, the two entries that upgrade a cluster.

use quorumsql_proto::log as pb;

use super::apply::Context;
use super::result::ApplyResult;
use super::schema::{self, LAYERS};
use super::{StorageError, hash, row};
use crate::command::Value;
use crate::integer::signed;
use crate::tables::Schema;

/// Allows later entries to use the operations of `op.level`.
pub(crate) fn raise_level(context: &mut Context<'_>, op: &pb::FeatureLevel) -> ApplyResult {
    context.meta.feature_level = context.meta.feature_level.max(op.level);
    ApplyResult::ok(context.index)
}

/// Migrates the tables to a later schema version, as one revision of all modules.
pub(crate) fn migrate(
    context: &mut Context<'_>,
    op: &pb::Migrate,
) -> Result<ApplyResult, StorageError> {
    if op.to <= context.meta.schema_version {
        return Ok(ApplyResult::ok(context.index));
    }
    let before = hash::runtime_summary(context.connection)?;
    let from = context.meta.schema_version;
    migrate_tables(context, op.to)?;
    if from < 3 {
        // A cluster that kept the old default gets the new one: empty, which follows the servers'
        // version.
        replace_value(context, "mysql-server_version", Some("8.0.11"), "")?;
    }
    if from < 4 && op.to >= 4 {
        // The version is a literal, because every later build must apply this entry in the same
        // way.
        replace_value(context, "admin-version", None, "3.0.10-quorumsql")?;
    }
    add_variables(context, &op.variables)?;
    let modules: Vec<&str> = context
        .schema()
        .modules
        .iter()
        .map(|module| module.name)
        .collect();
    let revision = context.new_revision(before, modules.join(","));
    let message = format!("revision {revision}, schema version {}", op.to);
    context.describe_revision(&message);
    context.meta.runtime_index = context.index;
    let sql = "UPDATE module_state SET runtime_revision = ?1, runtime_index = ?2";
    context
        .connection
        .execute(sql, (signed(revision), signed(context.index)))?;
    Ok(ApplyResult {
        revision: Some(revision),
        message,
        ..ApplyResult::ok(context.index)
    })
}

/// Migrates the tables to `version`, keeping their rows, and recomputes the hashes.
pub(crate) fn migrate_tables(context: &mut Context<'_>, version: u32) -> Result<(), StorageError> {
    let to = Schema::at(version);
    schema::migrate(context.connection, context.schema(), to)?;
    context.meta.schema_version = version;
    context.changes.hashes = hash::rehash_all(context.connection, to)?;
    Ok(())
}

/// Gives a variable the value `new` in each layer in which it has the value `old` (`None` = any).
fn replace_value(
    context: &mut Context<'_>,
    name: &str,
    old: Option<&str>,
    new: &str,
) -> Result<(), StorageError> {
    let Some(table) = context.schema().table("global_variables") else {
        return Ok(());
    };
    let with = |value: &str| vec![Value::Text(name.into()), Value::Text(value.into())];
    for layer in LAYERS {
        let found = row::fetch(context.connection, table, layer, &with(new)[..1])?;
        if found
            .as_ref()
            .is_some_and(|found| *found != with(new) && old.is_none_or(|old| *found == with(old)))
        {
            context.change_row(table, layer, found, Some(with(new)))?;
        }
    }
    Ok(())
}

fn add_variables(
    context: &mut Context<'_>,
    variables: &[pb::Override],
) -> Result<(), StorageError> {
    let Some(table) = context.schema().table("global_variables") else {
        return Ok(());
    };
    for (variable, layer) in variables
        .iter()
        .flat_map(|variable| LAYERS.map(|layer| (variable, layer)))
    {
        let row = vec![
            Value::Text(variable.name.clone()),
            Value::Text(variable.value.clone()),
        ];
        if row::fetch(context.connection, table, layer, &row[..1])?.is_none() {
            context.change_row(table, layer, None, Some(row))?;
        }
    }
    Ok(())
}
