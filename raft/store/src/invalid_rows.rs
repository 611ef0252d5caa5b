//! Finds all rows of a module that a check refuses, although the check names only the first.

use std::collections::HashSet;

use crate::command::{TableRows, Value};
use crate::state_machine::row;

/// The rows that `check` refuses when they stand alone, in the same tables as `tables`. Rows that
/// only clash with each other are not among them.
pub fn find(tables: &[TableRows], check: impl Fn(&[TableRows]) -> bool) -> Vec<TableRows> {
    let mut invalid = emptied(tables);
    if !check(&invalid) {
        // No row is to blame.
        return invalid;
    }
    for (position, table) in tables.iter().enumerate() {
        let mut suspects: Vec<&[Vec<Value>]> = vec![&table.rows];
        while let Some(rows) = suspects.pop() {
            let mut tried = emptied(tables);
            tried[position].rows = rows.to_vec();
            match rows {
                _ if rows.is_empty() || check(&tried) => {}
                [row] => invalid[position].rows.push(row.clone()),
                _ => suspects.extend(rows.chunks(rows.len().div_ceil(2)).rev()),
            }
        }
    }
    invalid
}

/// `tables` without the rows that `removed` has with the same values.
#[must_use]
pub fn without(tables: &[TableRows], removed: &[TableRows]) -> Vec<TableRows> {
    let mut left = tables.to_vec();
    for table in &mut left {
        let of_table = removed.iter().filter(|other| other.table == table.table);
        let rows = of_table.flat_map(|other| &other.rows);
        let rows: HashSet<_> = rows.map(|values| row::encode(values)).collect();
        table
            .rows
            .retain(|values| !rows.contains(&row::encode(values)));
    }
    left
}

/// `tables` without any row.
#[must_use]
pub fn emptied(tables: &[TableRows]) -> Vec<TableRows> {
    let empty = |table: &TableRows| TableRows {
        table: table.table.clone(),
        columns: table.columns.clone(),
        rows: Vec::new(),
    };
    tables.iter().map(empty).collect()
}
