//! Overrides keys of the bootstrap file with the environment variables `QUORUMSQL_SECTION__KEY`.

use toml::{Table, Value};

use super::{ConfigError, NodeConfig};

const PREFIX: &str = "QUORUMSQL_";

/// The environment variables of this process.
pub(super) fn of_process() -> impl Iterator<Item = (String, String)> {
    let lossy = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (lossy(name), lossy(value)))
}

/// The variable that overrides `section.key`.
pub(super) fn name_of(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', "__").to_ascii_uppercase())
}

/// Puts each variable of the form `QUORUMSQL_SECTION__KEY` into `table`. Variables without `__` belong to other tools
/// (`QUORUMSQL_BIN`, `QUORUMSQL_ENDPOINT`) and are left alone.
pub(super) fn overlay(
    table: &mut Table,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<(), ConfigError> {
    let defaults =
        Table::try_from(NodeConfig::default()).expect("the default configuration is a table");
    for (name, text) in environment {
        let Some((section, key)) = name
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split_once("__"))
        else {
            continue;
        };
        let section = section.to_ascii_lowercase();
        let key = key.to_ascii_lowercase();
        let error = |message: &str| ConfigError::Environment {
            name: name.clone(),
            message: message.into(),
        };
        // Every key has a default, which gives the key's type.
        let default = defaults
            .get(&section)
            .and_then(|section| section.get(&key))
            .ok_or_else(|| error("no such key"))?;
        let value = match default {
            Value::Integer(_) => Value::Integer(text.parse().map_err(|_| error("not a number"))?),
            Value::Boolean(_) => {
                Value::Boolean(parse_bool(&text).ok_or_else(|| error("must be true or false"))?)
            }
            _ => Value::String(text),
        };
        let entry = table
            .entry(section)
            .or_insert_with(|| Value::Table(Table::new()));
        entry
            .as_table_mut()
            .ok_or_else(|| error("its section is not a table in the file"))?
            .insert(key, value);
    }
    Ok(())
}

fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" | "on" => Some(true),
        "false" | "0" | "off" => Some(false),
        _ => None,
    }
}
