//! Generates `docs/reference/tables.md`. Tables that differ little share one entry.

use quorumsql_runtime::unbuilt;
use quorumsql_store::tables::{ModuleDescription, Schema, TableDescription};

use super::columns::{self, Column};
use super::{OLDEST_LEVEL, code, level_note};
use crate::tables::{TableSchema, VirtualTable, virtual_tables};

const INTRODUCTION: &str = "\
# Tables

Both admin ports have all of these tables. `SHOW CREATE TABLE name` (psql: `\\d name`) also shows a \
table's constraints. Key columns are in **bold**. A MySQL table and its PostgreSQL twin share an \
entry, whose notes tell the differences.

- [Configuration tables](#configuration-tables) are replicated, and you edit them.
- [Read-only tables](#read-only-tables) show the state of the cluster.
- The schemas [stats](#schema-stats), [monitor](#schema-monitor) and \
[stats_history](#schema-stats_history) are for [monitoring](../operate/monitoring.md). Reading a \
table that ends in `_reset` also resets its counts. Tables that end in `_hour` and `_day` have the \
samples by the hour and by the day.

## Configuration tables

Each table `t` has three [layers](../configure/admin.md): `t` (MEMORY, which you edit), `runtime_t` \
(in force) and `disk.t` (the saved copy). `LOAD module TO RUNTIME` and `SAVE module TO DISK` move all \
tables of a module together. A table marked *not built* is stored, but has no effect.

| Module | Tables |
|---|---|";

const READ_ONLY: [(&str, TableSchema); 5] = [
    ("Read-only tables", TableSchema::Temp),
    ("Schema disk", TableSchema::Disk),
    ("Schema stats", TableSchema::Stats),
    ("Schema monitor", TableSchema::Monitor),
    ("Schema stats_history", TableSchema::History),
];

/// A table with one of these suffixes has the same columns as the table without the suffix.
const VARIANTS: [&str; 3] = ["_reset", "_hour", "_day"];

/// An entry of the page, which describes one table or several similar tables.
struct Entry {
    names: Vec<String>,
    text: String,
    columns: Vec<Column>,
}

pub(super) fn page() -> String {
    let schema = Schema::newest();
    let entries = join_twins(schema.tables.iter().map(configuration_entry));
    let mut lines = vec![INTRODUCTION.to_owned()];
    lines.extend(schema.modules.iter().map(|one| module_row(one, &entries)));
    lines.extend(entries.iter().map(configuration_section));

    let is_layer = |name: &str| schema.table(name.trim_start_matches("runtime_")).is_some();
    let made = virtual_tables(schema);
    for (title, place) in READ_ONLY {
        lines.push(format!(
            "\n## {title}\n\n| Table | Purpose | Columns |\n|---|---|---|"
        ));
        let own: Vec<_> = made
            .iter()
            .filter(|table| table.place == place)
            .filter(|table| place.is_for_stats() || !is_layer(&table.name))
            .collect();
        lines.extend(read_only_entries(&own).iter().map(read_only_row));
        if place == TableSchema::Temp {
            lines.extend(
                schema.state_tables().iter().map(|name| {
                    format!("| `{name}` | {} | see `SHOW CREATE TABLE` |", purpose(name))
                }),
            );
        }
    }
    lines.join("\n") + "\n"
}

/// Joins each PostgreSQL table to its MySQL twin, which comes earlier, where one entry can describe both.
fn join_twins(entries: impl Iterator<Item = Entry>) -> Vec<Entry> {
    let mut joined: Vec<Entry> = Vec::new();
    for entry in entries {
        let twin_name = entry.names[0].replace("pgsql", "mysql");
        let twin = joined
            .iter_mut()
            .find(|twin| twin.names[0] == twin_name && twin.text == entry.text);
        if let Some(twin) = twin
            && let Some(columns) = columns::joined(&twin.columns, &entry.columns)
        {
            twin.names.extend(entry.names);
            twin.columns = columns;
        } else {
            joined.push(entry);
        }
    }
    joined
}

fn module_row(module: &ModuleDescription, entries: &[Entry]) -> String {
    let link = |name: &&str| {
        let is_named = |entry: &&Entry| entry.names.iter().any(|own| own == name);
        let entry = entries.iter().find(is_named).expect(name);
        format!("[{name}](#{})", entry.names.join("-"))
    };
    let links: Vec<_> = module.tables.iter().map(link).collect();
    format!("| `{}` | {} |", module.name, links.join(", "))
}

fn configuration_entry(table: &TableDescription) -> Entry {
    let name = table.name;
    let mut text = format!("{}{}", purpose(name), level_note(table.since));
    if let Some(why) = unbuilt::table(name) {
        let status = match name {
            unbuilt::MEANINGLESS => "No meaning here",
            _ => "Not built",
        };
        let why = why.replace('*', "\\*");
        text += &format!(" **{status}**: {why}. LOAD warns about its rows.");
    }
    let first = Schema::at(table.since).table(name);
    let mut columns = columns::read(name, &table.show_create(name));
    for (column, description) in columns.iter_mut().zip(table.columns) {
        if table.autoincrement && column.is_key {
            column.default = "automatic".into();
        }
        if let Some(why) = unbuilt::meaningless_column(name, &column.name) {
            column.notes.push(format!("no effect ({why})"));
        }
        let is_added_later = first.is_some_and(|first| first.column(description.name).is_none());
        if is_added_later && description.since > OLDEST_LEVEL {
            let note = format!("needs feature level {}", description.since);
            column.notes.push(note);
        }
    }
    Entry {
        names: vec![name.into()],
        text,
        columns,
    }
}

fn configuration_section(entry: &Entry) -> String {
    let has_notes = entry.columns.iter().any(|one| !one.notes.is_empty());
    let head = if has_notes {
        "| Column | Type | Default | Notes |\n|---|---|---|---|"
    } else {
        "| Column | Type | Default |\n|---|---|---|"
    };
    let mut section = format!(
        "\n### {}\n\n{}\n\n{head}",
        entry.names.join(", "),
        entry.text
    );
    for column in &entry.columns {
        section += &format!(
            "\n| {} | {} | {} |",
            column.label(),
            column.kind,
            column.default
        );
        if !column.notes.is_empty() {
            section += &format!(" {} |", column.notes.join("; "));
        }
    }
    section
}

fn read_only_entries(tables: &[&VirtualTable]) -> Vec<Entry> {
    let is_variant = |name: &str| VARIANTS.iter().any(|ending| name.ends_with(ending));
    let entry = |table: &&VirtualTable| {
        let variants = VARIANTS
            .map(|ending| format!("{}{ending}", table.name))
            .into_iter()
            .filter(|name| tables.iter().any(|table| table.name == *name));
        Entry {
            names: [table.name.clone()].into_iter().chain(variants).collect(),
            text: purpose(&table.name).into(),
            columns: columns::read(&table.name, &table.show_create()),
        }
    };
    let bases = tables.iter().filter(|table| !is_variant(&table.name));
    join_twins(bases.map(entry))
}

fn read_only_row(entry: &Entry) -> String {
    let names: Vec<_> = entry.names.iter().map(|name| code(name)).collect();
    let cell = |column: &Column| {
        let mut cell = format!("{} {}", column.label(), column.kind);
        if !column.notes.is_empty() {
            cell += &format!(" ({})", column.notes.join("; "));
        }
        cell
    };
    let columns: Vec<_> = entry.columns.iter().map(cell).collect();
    format!(
        "| {} | {} | {} |",
        names.join(", "),
        entry.text,
        columns.join(", ")
    )
}

/// The line of `purposes.tsv` for a table. There, `*` stands for `mysql` and `pgsql`.
fn purpose(table: &str) -> &'static str {
    let is_for_table = |pattern: &str| {
        ["mysql", "pgsql"]
            .iter()
            .any(|protocol| pattern.replace('*', protocol) == table)
    };
    let found = include_str!("purposes.tsv")
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .find(|(pattern, _)| is_for_table(pattern));
    found
        .unwrap_or_else(|| panic!("purposes.tsv lacks {table}"))
        .1
}
