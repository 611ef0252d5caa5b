//! Normalizes names and keywords. A file may use any letter case, but the tables have one spelling.

use quorumsql_store::command::Value;
use quorumsql_store::tables::{ColumnDescription, Schema, TableDescription, VariableKind};

use crate::{Row, VARIABLES, stored};

/// A variable's name in the cluster's spelling, and likewise the value if it is a keyword.
pub(crate) fn variable(name: String, value: String) -> (String, String) {
    let schema = Schema::newest();
    let found = schema.variable(&name).or_else(|| {
        let mut all = schema.variables.iter();
        all.find(|variable| variable.name.eq_ignore_ascii_case(&name))
    });
    let Some(variable) = found else {
        return (name, value);
    };
    let switch = (variable.kind == VariableKind::Bool).then(|| vec!["true", "false"]);
    let mut words = switch.or_else(|| variable.allowed()).into_iter().flatten();
    let word = words.find(|word| word.eq_ignore_ascii_case(&value));
    (variable.name.to_owned(), word.map_or(value, str::to_owned))
}

/// A row with the names of its columns as `table` spells them.
pub(crate) fn columns(table: Option<&TableDescription>, row: Row) -> Row {
    let spell = |(name, cell): (String, _)| match table.and_then(|table| table.column(&name)) {
        Some(column) if column.name != name => (column.name.to_owned(), cell),
        _ => (name, cell),
    };
    row.into_iter().map(spell).collect()
}

/// The keyword in the column's `CHECK (… IN (…))` that equals `text`, ignoring case.
pub(crate) fn word(column: &ColumnDescription, text: &str) -> Option<&'static str> {
    let (_, list) = column.clause.split_once(" IN ('")?;
    let (list, _) = list.split_once("')")?;
    let mut words = list.split('\'').step_by(2);
    words.find(|word| word.eq_ignore_ascii_case(text))
}

/// Keeps the stored spelling of a keyword that SQL wrote in another letter case, so that applying
/// an exported document changes nothing.
pub(crate) fn keep_stored(table: &TableDescription, row: &mut [Value], stored: &[Value]) {
    let is_switch = table.name == VARIABLES
        && stored::text(&row[0])
            .and_then(|name| Schema::newest().variable(&name))
            .is_some_and(|variable| variable.kind == VariableKind::Bool);
    for ((column, given), stored) in table.columns.iter().zip(row).zip(stored) {
        if let (Value::Text(new), Value::Text(old)) = (given, stored)
            && new != old
            && new.eq_ignore_ascii_case(old)
            && (is_switch || word(column, new).is_some())
        {
            new.clone_from(old);
        }
    }
}

/// `1` for `true` and `0` for `false`, in any letter case. Other text is returned unchanged.
pub(crate) fn number(text: &str) -> &str {
    match text {
        _ if text.eq_ignore_ascii_case("true") => "1",
        _ if text.eq_ignore_ascii_case("false") => "0",
        _ => text,
    }
}
