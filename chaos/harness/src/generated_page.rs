//! Keeps the generated pages of `docs/reference` current.

use std::fs;
use std::path::Path;

use crate::own_file;

const WRITE: &str = "QUORUMSQL_WRITE_DOCS";
/// Runs every generator, because each generator's test has `reference` in its path.
const COMMAND: &str = "cargo test --workspace --lib reference";

/// Panics unless `docs/reference/NAME` has `body`. With `QUORUMSQL_WRITE_DOCS` set, writes the page first.
///
/// A source may link to a page by its path in the repository, as `[text](docs/…)`. Such links become relative.
pub fn assert_current(name: &str, body: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs/reference")
        .join(name);
    let body = body
        .replace("](docs/reference/", "](")
        .replace("](docs/", "](../");
    let page = format!("<!-- Generated; do not edit. To rewrite: {WRITE}=1 {COMMAND} -->\n{body}");
    if std::env::var_os(WRITE).is_some() {
        fs::write(&path, &page).expect("the page can be written");
    }
    assert!(
        own_file::read_to_string(&path).is_ok_and(|committed| committed == page),
        "docs/reference/{name} is stale. To rewrite it: {WRITE}=1 {COMMAND}"
    );
}
