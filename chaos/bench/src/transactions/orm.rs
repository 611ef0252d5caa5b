//! A web application's requests. `shop.py` has Django make them once, and writes them as scripts.

use std::fs;
use std::process::Command;

use quorumsql_harness::own_file;
use quorumsql_harness::process::python_program;

use super::script::Script;
use crate::load;
use crate::rig::Way;
use crate::server_costs::{SHOP, has_django};

/// The rows of each table. Django's requests need the row of `KEY` in `shop.py`.
const ROWS: &str = "60000";

/// Makes and fills the tables. `None` if Django is not installed.
pub(super) fn prepare(direct: &Way) -> anyhow::Result<Option<Script>> {
    if !has_django() {
        println!("Django is not installed for {}: left out", python_program());
        return Ok(None);
    }
    let directory = tempfile::tempdir()?;
    let program = directory.path().join("shop.py");
    fs::write(&program, SHOP)?;
    let mut django = Command::new(python_program());
    django.arg(program).args(["requests", ROWS, "1"]).envs([
        ("PGHOST", &*direct.host),
        ("PGPORT", &direct.port.to_string()),
        ("PGUSER", "demo"),
        ("PGPASSWORD", "demo"),
        ("PGDATABASE", "demo"),
    ]);
    load::finish(&mut django)?;
    let read = |name| own_file::read_to_string(directory.path().join(name));
    Ok(Some(Script {
        text: read("text")?,
        unnamed: read("unnamed")?,
        variables: read("variables")?.lines().map(String::from).collect(),
    }))
}
