//! Generates `docs/reference/variables.md` and `docs/reference/tables.md` from the descriptions of this build.

mod columns;
mod tables;
mod variables;

use std::fs;
use std::path::Path;

use quorumsql_host::own_file;

const WRITE: &str = "QUORUMSQL_WRITE_DOCS";
const COMMAND: &str = "cargo test --workspace --lib reference";

/// Every cluster that this build opens has at least this feature level.
const OLDEST_LEVEL: u32 = 2;

/// Formats `text` as code for a table cell.
fn code(text: &str) -> String {
    if text.is_empty() {
        return "empty".into();
    }
    format!("`{}`", text.replace('|', "\\|"))
}

/// A sentence that names the feature level `since`; empty if every cluster has that level.
fn level_note(since: u32) -> String {
    if since <= OLDEST_LEVEL {
        return String::new();
    }
    format!(" Needs feature level {since}.")
}

fn assert_current(name: &str, body: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs/reference")
        .join(name);
    let page = format!("<!-- Generated; do not edit. To rewrite: {WRITE}=1 {COMMAND} -->\n{body}");
    if std::env::var_os(WRITE).is_some() {
        fs::write(&path, &page).expect("the page can be written");
    }
    assert!(
        own_file::read_to_string(&path).is_ok_and(|committed| committed == page),
        "docs/reference/{name} is stale. To rewrite it: {WRITE}=1 {COMMAND}"
    );
}

#[test]
fn the_page_of_variables_is_current() {
    assert_current("variables.md", &variables::page());
}

#[test]
fn the_page_of_tables_is_current() {
    assert_current("tables.md", &tables::page());
}
