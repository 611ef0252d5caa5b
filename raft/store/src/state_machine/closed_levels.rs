//! Tests that the schema of a closed feature level never changes. A cluster at that level has run its
//! migration already, so a column that is added there would never reach the cluster.

use data_encoding::HEXLOWER;
use rusqlite::Connection;
use sha2::{Digest as _, Sha256};

use super::schema::migrate;
use crate::tables::{LEVEL, Schema};

/// The fingerprint of each closed level. Level 1 has the schema of level 2. Add a line when a level
/// closes, and never change one.
const CLOSED: [(u32, &str); 10] = [
    (2, "e501b35e1fe4dae3"),
    (3, "91286c447d94bd2c"),
    (4, "6d6552246ced1325"),
    (5, "31a8e747c5dc7fc7"),
    (6, "aebb31cc2ab80848"),
    (7, "0b2bd75d49827fc7"),
    (8, "478636b971f7b4f1"),
    (9, "e66a15120da9092c"),
    (10, "e66a15120da9092c"),
    (11, "ce3a9c5d52df1b55"),
];

/// Hashes what a cluster at `level` stores: the DDL of all tables, the modules, and the names and
/// types of the variables.
fn fingerprint(level: u32) -> String {
    let schema = Schema::at(level);
    let connection = Connection::open_in_memory().unwrap();
    migrate(&connection, Schema::at(0), schema).unwrap();
    let sql = "SELECT group_concat(sql, ';' ORDER BY name) FROM sqlite_schema";
    let mut text: String = connection.query_row(sql, [], |row| row.get(0)).unwrap();
    for module in &schema.modules {
        text += &format!("\n{} {}", module.name, module.tables.join(" "));
    }
    let mut variables: Vec<_> = schema.variables.iter().collect();
    variables.sort_by_key(|variable| variable.name);
    for variable in variables {
        text += &format!("\n{} {}", variable.name, variable.kind.as_str());
    }
    let hash = Sha256::digest(text);
    HEXLOWER.encode(&hash[..8])
}

#[test]
fn the_schema_of_a_closed_level_never_changes() {
    let found: Vec<_> = (2..LEVEL)
        .map(|level| (level, fingerprint(level)))
        .collect();
    assert_eq!(
        found,
        CLOSED.map(|(level, hash)| (level, hash.to_owned())),
        "give each new table, column and variable `since` = {LEVEL}: see CONTRIBUTING.md#add-a-table-column-or-variable"
    );
}
