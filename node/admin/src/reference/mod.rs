//! Generates `docs/reference/variables.md` and `docs/reference/tables.md` from the descriptions of this build.

mod columns;
mod meanings;
mod tables;
mod variables;

use std::path::Path;

use quorumsql_harness::{generated_page, own_file};

/// Formats `text` as code for a table cell.
fn code(text: &str) -> String {
    if text.is_empty() {
        return "empty".into();
    }
    format!("`{}`", text.replace('|', "\\|"))
}

/// Reads a file of this module's directory.
fn read(name: &str) -> String {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/reference");
    own_file::read_to_string(directory.join(name)).expect(name)
}

/// Whether `pattern`, in which `*` stands for `mysql` and `pgsql`, names `table`.
fn names_table(pattern: &str, table: &str) -> bool {
    ["mysql", "pgsql"]
        .iter()
        .any(|protocol| pattern.replace('*', protocol) == table)
}

#[test]
fn the_page_of_variables_is_current() {
    generated_page::assert_current("variables.md", &variables::page());
}

#[test]
fn the_page_of_tables_is_current() {
    generated_page::assert_current("tables.md", &tables::page());
}
