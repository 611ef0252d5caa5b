//! Finds the line of a file that a finding or a refusal is about.

use std::collections::BTreeMap;

use quorumsql_store::tables::Schema;

use crate::{Row, stored};

/// The most columns by which a message names a row.
const KEY_COLUMNS: usize = 6;

/// `FILE: line N` for the parts of a file.
#[derive(Debug, Default)]
pub(super) struct Places {
    /// Sections, settings and variables.
    names: BTreeMap<String, String>,
    /// Rows, by `table (first value, second value, …, `.
    rows: BTreeMap<String, String>,
}

impl Places {
    pub(super) fn add_name(&mut self, name: &str, place: String) {
        self.names.insert(name.to_owned(), place);
    }

    pub(super) fn add_row(&mut self, table: &str, row: &Row, place: String) {
        if let Some(key) = key_of(table, row) {
            self.rows.insert(key, place);
        }
    }

    pub(super) fn of_row(&self, table: &str, row: &Row) -> Option<&str> {
        let place = self.rows.get(&key_of(table, row)?);
        place.map(String::as_str).or_else(|| self.of_name(table))
    }

    pub(super) fn of_name(&self, name: &str) -> Option<&str> {
        self.names.get(name).map(String::as_str)
    }

    /// The place of the row that `message` names as `table (first values)` or `table rule_id N`, or
    /// else that of the first name in `message`.
    pub(super) fn of_message(&self, message: &str) -> Option<&str> {
        let words = || message.split(|sign: char| !sign.is_alphanumeric() && !"_-".contains(sign));
        let of_row = |table: &str| {
            let after = |start: &str| Some(message.split_once(&format!("{table} {start}"))?.1);
            let values = match after("(") {
                Some(rest) => rest.split_once(')')?.0,
                None => after("rule_id ")?.split([',', ':']).next()?,
            };
            let key = format!("{table} ({}, ", values.replace('\'', ""));
            let (found, place) = self.rows.range(key.clone()..).next()?;
            found.starts_with(&key).then_some(place.as_str())
        };
        words()
            .find_map(of_row)
            .or_else(|| words().find_map(|word| self.of_name(word)))
    }
}

fn key_of(table: &str, row: &Row) -> Option<String> {
    let table = Schema::newest().table(table)?;
    let mut key = format!("{} (", table.name);
    let columns = table.columns.iter().skip_while(|it| it.name == "active");
    for column in columns.take(KEY_COLUMNS) {
        let default = || stored::text(&column.default_value());
        let cell = row.get(column.name).cloned().unwrap_or_else(default);
        // A password may be filled in later, and names no row.
        let cell = cell.filter(|_| !table.secrets.contains(&column.name));
        key += cell.as_deref().unwrap_or("NULL");
        key += ", ";
    }
    Some(key)
}
