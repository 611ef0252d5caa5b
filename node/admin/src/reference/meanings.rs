//! Reads `columns.txt`, which explains columns. A block begins with the names of its tables in
//! brackets. Each further line has the names of one or more columns, a colon, and their meaning.

use super::columns::Column;
use super::{names_table, read};

/// Columns that one text explains.
pub(super) struct Meaning<'a> {
    pub(super) columns: Vec<&'a Column>,
    pub(super) text: String,
}

/// The meanings of the columns of `table`. Panics if the file names a column that the table lacks.
pub(super) fn of_table<'a>(table: &str, columns: &'a [Column]) -> Vec<Meaning<'a>> {
    let file = read("columns.txt");
    let is_for_table = |block: &&str| {
        let heading = block.lines().next().unwrap_or_default();
        let mut patterns = heading.trim_matches(['[', ']']).split(' ');
        patterns.any(|pattern| names_table(pattern, table))
    };
    let column = |name: &str| {
        let found = columns.iter().find(|column| column.name == name);
        found.unwrap_or_else(|| panic!("{table} has no column {name}"))
    };
    let meaning = |line: &str| {
        let (names, text) = line.split_once(": ").expect(line);
        Meaning {
            columns: names.split(", ").map(column).collect(),
            text: text.into(),
        }
    };
    let block = file.split("\n\n").find(is_for_table).unwrap_or_default();
    block.lines().skip(1).map(meaning).collect()
}
