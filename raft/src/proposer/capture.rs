//! Captures the rows that a statement changes.
//!
//! TEMP triggers put the old and new values of each changed row into one TEMP table; `recursive_triggers` makes REPLACE
//! show the deleted rows too.

use quorumsql_proto::log as pb;
use quorumsql_store::command::{Layer, Value};
use quorumsql_store::state_machine::change;
use quorumsql_store::state_machine::row::{self, Row};
use quorumsql_store::tables::{Schema, TableDescription};
use rusqlite::Connection;

/// The most rows that one statement may change, which bounds the memory for captured rows.
const MAX_CAPTURED_ROWS: u32 = if cfg!(test) { 5_000 } else { 500_000 };

/// The TEMP table of captured rows: position, physical table, operation (`i`, `u` or `d`), old values and new values.
pub(super) const CAPTURE: &str = "qs_captured";

/// The counters of AUTOINCREMENT.
pub(super) fn counters(connection: &Connection) -> rusqlite::Result<Vec<(String, i64)>> {
    let mut statement = connection.prepare_cached("SELECT name, seq FROM sqlite_sequence")?;
    let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
    rows.collect()
}

/// Collects the captured rows into a change. `before` has the AUTOINCREMENT counters from before the statement.
pub(super) fn collect(
    connection: &Connection,
    schema: &Schema,
    affected: usize,
    before: &[(String, i64)],
) -> rusqlite::Result<pb::Change> {
    let mut change = pb::Change {
        affected: affected as u64,
        ..pb::Change::default()
    };
    let mut statement =
        connection.prepare_cached(&format!("SELECT * FROM temp.{CAPTURE} ORDER BY seq"))?;
    let mut rows = statement.query([])?;
    let width = capture_width(schema);
    while let Some(found) = rows.next()? {
        let physical: String = found.get(1)?;
        let Some((table, layer)) = schema
            .tables
            .iter()
            .find_map(|table| Some((table, layer_named(table, &physical)?)))
        else {
            continue;
        };
        let op: String = found.get(2)?;
        let values = |from: usize| row::values_of(found, from, table.columns.len());
        let old = if op == "i" { Row::new() } else { values(3)? };
        let new = if op == "d" {
            Row::new()
        } else {
            values(3 + width)?
        };
        if op == "i"
            && table.autoincrement
            && let Some(Value::Integer(id)) = row::key_of(table, &new).first()
        {
            change.last_insert_id = *id;
        }
        let changes = table_change(&mut change, table, layer);
        changes.rows.push(pb::RowChange {
            old: row::to_proto(&old),
            new: row::to_proto(&new),
        });
    }
    for table in &mut change.tables {
        let Some(description) = schema
            .table(&table.table)
            .filter(|table| table.autoincrement)
        else {
            continue;
        };
        let physical = description.physical(change::layer_of(table.layer()));
        let counter = |list: &[(String, i64)]| {
            list.iter()
                .find(|(name, _)| *name == physical)
                .map(|(_, counter)| *counter)
        };
        let after = counters(connection)?;
        table.autoincrement = counter(&after).filter(|after| Some(*after) != counter(before));
    }
    Ok(change)
}

/// Drops the rows that a statement rewrote with the same values.
pub(super) fn drop_unchanged(change: &mut pb::Change) {
    for table in &mut change.tables {
        // Protobuf considers -0.0 equal to 0.0, but the table hashes differ.
        table.rows.retain(|row| {
            row.old != row.new || !row::same(&row::from_proto(&row.old), &row::from_proto(&row.new))
        });
    }
    change.tables.retain(|table| !table.rows.is_empty());
}

fn table_change<'a>(
    change: &'a mut pb::Change,
    table: &TableDescription,
    layer: Layer,
) -> &'a mut pb::TableChange {
    let wanted = i32::from(change::layer_to_proto(layer));
    let found = change
        .tables
        .iter()
        .position(|known| known.table == table.name && known.layer == wanted);
    let position = found.unwrap_or_else(|| {
        change.tables.push(pb::TableChange {
            layer: wanted,
            table: table.name.into(),
            columns: table.column_names(),
            ..pb::TableChange::default()
        });
        change.tables.len() - 1
    });
    &mut change.tables[position]
}

fn layer_named(table: &TableDescription, physical: &str) -> Option<Layer> {
    [Layer::Memory, Layer::Disk]
        .into_iter()
        .find(|layer| physical.ends_with(table.name) && table.physical(*layer) == physical)
}

fn capture_width(schema: &Schema) -> usize {
    schema
        .tables
        .iter()
        .map(|table| table.columns.len())
        .max()
        .unwrap_or(0)
}

/// The DDL for the capture table, the capture triggers and the `runtime_*` views.
pub(super) fn capture_ddl(schema: &Schema) -> String {
    let width = capture_width(schema);
    let columns: Vec<String> = ["o", "n"]
        .iter()
        .flat_map(|side| (0..width).map(move |n| format!("{side}{n}")))
        .collect();
    let mut ddl = format!(
        "CREATE TEMP TABLE {CAPTURE} (seq INTEGER PRIMARY KEY, phys, op, {});",
        columns.join(", ")
    );
    for table in &schema.tables {
        for layer in [Layer::Memory, Layer::Disk] {
            for (event, op) in [("INSERT", 'i'), ("UPDATE", 'u'), ("DELETE", 'd')] {
                ddl.push_str(&trigger(table, layer, event, op));
            }
        }
        ddl.push_str(&format!(
            "CREATE TEMP VIEW {} AS SELECT * FROM main.{};",
            table.runtime_name(),
            table.physical(Layer::Runtime)
        ));
    }
    ddl
}

fn trigger(table: &TableDescription, layer: Layer, event: &str, op: char) -> String {
    let physical = table.physical(layer);
    let mut names = vec!["phys".to_string(), "op".to_string()];
    let mut values = vec![format!("'{physical}'"), format!("'{op}'")];
    for (side, source) in [("o", "OLD"), ("n", "NEW")] {
        if (op == 'i' && side == "o") || (op == 'd' && side == "n") {
            continue;
        }
        for (n, column) in table.columns.iter().enumerate() {
            names.push(format!("{side}{n}"));
            values.push(format!("{source}.{}", column.name));
        }
    }
    let size = |source: &str| {
        let values = table
            .columns
            .iter()
            .map(|it| format!("{source}.{}", it.name));
        format!("qs_size({})", Vec::from_iter(values).join(", "))
    };
    let growth = match op {
        'i' => format!("SELECT qs_grow({});", size("NEW")),
        'u' => format!("SELECT qs_grow({} - {});", size("NEW"), size("OLD")),
        _ => String::new(),
    };
    format!(
        "CREATE TEMP TRIGGER qs_{op}_{physical} AFTER {event} ON main.{physical} WHEN qs_capturing() BEGIN {growth} \
         SELECT RAISE(ABORT, 'one statement cannot change more than {MAX_CAPTURED_ROWS} rows') \
         WHERE (SELECT max(seq) FROM {CAPTURE}) >= {MAX_CAPTURED_ROWS}; \
         INSERT INTO {CAPTURE} ({}) VALUES ({}); END;",
        names.join(", "),
        values.join(", ")
    )
}
