//! Generates `docs/reference/tables.md`. A MySQL table and its PostgreSQL twin share one entry.

use quorumsql_runtime::unbuilt;
use quorumsql_store::tables::{Schema, TableDescription};

use super::columns::{self, Column};
use super::meanings::{self, Meaning};
use super::{code, names_table, read};
use crate::tables::{TableSchema, VirtualTable, virtual_tables};

const INTRODUCTION: &str = "\
# Tables

Both admin ports have all of these tables. `SHOW CREATE TABLE name` (psql: `\\d name`) shows a \
table's types and constraints. Key columns are in **bold**, and `*` in a name stands for `mysql` or `pgsql`.

- [Configuration tables](#configuration-tables) are replicated, and you edit them.
- [Read-only tables](#read-only-tables) show the state of the cluster.
- The schemas [stats](#schema-stats), [monitor](#schema-monitor) and \
[stats_history](#schema-stats_history) are for [monitoring](../operate/monitoring.md). Reading the \
`_reset` variant of a table also resets its counts, but neither the metrics nor the history.
- The history keeps samples for a week, in a file of less than 512 MiB. The variants `_hour` and `_day` \
keep the means of gauges and the maxima of counters for a year.

## Configuration tables

Each table `t` has three [layers](../configure/admin.md): `t` (MEMORY, which you edit), `runtime_t` \
(in force) and `disk.t` (the saved copy). `LOAD module TO RUNTIME` and `SAVE module TO DISK` move all \
tables of a module together. A default that is not shown is NULL or the empty string.";

const READ_ONLY: [(&str, TableSchema); 5] = [
    ("Read-only tables", TableSchema::Temp),
    ("Schema disk", TableSchema::Disk),
    ("Schema stats", TableSchema::Stats),
    ("Schema monitor", TableSchema::Monitor),
    ("Schema stats_history", TableSchema::History),
];

/// A table with one of these suffixes has the same columns as the table without the suffix.
const VARIANTS: [&str; 3] = ["_reset", "_hour", "_day"];

/// An entry of the page, which describes one table or a pair of twins.
struct Entry {
    names: Vec<String>,
    columns: Vec<Column>,
}

pub(super) fn page() -> String {
    let schema = Schema::newest();
    let entries = join_twins(schema.tables.iter().map(configuration_entry));
    let mut lines = vec![INTRODUCTION.to_owned()];
    lines.extend(entries.iter().map(configuration_section));

    let is_layer = |name: &str| schema.table(name.trim_start_matches("runtime_")).is_some();
    let made = virtual_tables(schema);
    for (title, place) in READ_ONLY {
        lines.push(format!("\n## {title}\n"));
        let own: Vec<_> = made
            .iter()
            .filter(|table| table.place == place)
            .filter(|table| place.is_for_stats() || !is_layer(&table.name))
            .collect();
        let entries = read_only_entries(&own);
        lines.extend(entries.iter().map(|entry| read_only_item(entry, &own)));
        if place == TableSchema::Temp {
            let names = schema.state_tables().iter();
            lines.extend(names.map(|name| format!("- `{name}`: {}", purpose(name))));
        }
    }
    lines.join("\n") + "\n"
}

/// Joins each PostgreSQL table to its MySQL twin, which comes earlier.
fn join_twins(entries: impl Iterator<Item = Entry>) -> Vec<Entry> {
    let mut joined: Vec<Entry> = Vec::new();
    for entry in entries {
        let twin_name = entry.names[0].replace("pgsql", "mysql");
        match joined.iter_mut().find(|twin| twin.names[0] == twin_name) {
            Some(twin) => {
                twin.names.extend(entry.names);
                twin.columns = columns::joined(&twin.columns, &entry.columns);
            }
            None => joined.push(entry),
        }
    }
    joined
}

fn configuration_entry(table: &TableDescription) -> Entry {
    let name = table.name;
    let mut columns = columns::read(name, &table.show_create(name));
    for column in &mut columns {
        if table.autoincrement && column.is_key {
            column.default = "automatic".into();
        }
        if unbuilt::meaningless_column(name, &column.name).is_some() {
            column.notes.push("no effect".into());
        }
    }
    Entry {
        names: vec![name.into()],
        columns,
    }
}

fn configuration_section(entry: &Entry) -> String {
    let name = entry.names[0].as_str();
    let mut section = format!("\n### {}\n\n{}", entry.names.join(", "), purpose(name));
    if let Some(why) = unbuilt::table(name) {
        return format!("{section} It is stored, but has no effect: {why}.");
    }
    section += &modules(entry);

    let meanings = meanings::of_table(name, &entry.columns);
    if !meanings.is_empty() {
        section += "\n\n| Column | Default | Meaning |\n|---|---|---|";
        section.extend(meanings.iter().map(configuration_row));
    }
    let with_default = |column: &Column| match column.default.as_str() {
        "" => column.label(),
        "required" | "automatic" => format!("{} ({})", column.label(), column.default),
        default => format!("{} = {default}", column.label()),
    };
    let others: Vec<_> = unexplained(entry, &meanings).map(with_default).collect();
    let title = if meanings.is_empty() {
        "Columns"
    } else {
        "Other columns"
    };
    if !others.is_empty() {
        section += &format!("\n\n{title}: {}.", others.join(", "));
    }
    section
}

/// A sentence that names the modules of the entry's tables.
fn modules(entry: &Entry) -> String {
    let modules = Schema::newest().modules.iter();
    let own = modules.filter(|module| {
        let mut tables = module.tables.iter();
        tables.any(|table| entry.names.iter().any(|name| name == table))
    });
    let names: Vec<_> = own.map(|module| code(module.name)).collect();
    format!(" Module: {}.", names.join(", "))
}

fn configuration_row(meaning: &Meaning<'_>) -> String {
    let defaults = meaning.columns.iter().map(|column| match &*column.default {
        "" => "none",
        default => default,
    });
    let mut defaults: Vec<_> = defaults.collect();
    if defaults.iter().all(|default| *default == "none") {
        defaults.clear();
    }
    format!(
        "\n| {} | {} | {} |",
        labels(meaning.columns.iter().copied()),
        defaults.join(", "),
        meaning.text.replace('|', "\\|")
    )
}

fn labels<'a>(columns: impl Iterator<Item = &'a Column>) -> String {
    Vec::from_iter(columns.map(Column::label)).join(", ")
}

fn unexplained<'a>(
    entry: &'a Entry,
    meanings: &'a [Meaning<'_>],
) -> impl Iterator<Item = &'a Column> {
    entry.columns.iter().filter(move |column| {
        let mut explained = meanings.iter().flat_map(|meaning| &meaning.columns);
        !explained.any(|other| other.name == column.name)
    })
}

fn read_only_entries(tables: &[&VirtualTable]) -> Vec<Entry> {
    let is_variant = |name: &str| VARIANTS.iter().any(|ending| name.ends_with(ending));
    let entry = |table: &&VirtualTable| Entry {
        names: vec![table.name.clone()],
        columns: columns::read(&table.name, &table.show_create()),
    };
    let bases = tables.iter().filter(|table| !is_variant(&table.name));
    join_twins(bases.map(entry))
}

fn read_only_item(entry: &Entry, tables: &[&VirtualTable]) -> String {
    let name = entry.names[0].as_str();
    let mut item = match entry.names.len() {
        1 => format!("- `{name}`"),
        _ => format!("- `{}`", name.replace("mysql", "*")),
    };
    let exists = |ending: &&str| {
        tables
            .iter()
            .any(|table| table.name == format!("{name}{ending}"))
    };
    let variants: Vec<_> = VARIANTS.into_iter().filter(exists).map(code).collect();
    if !variants.is_empty() {
        item += &format!(" (also {})", variants.join(", "));
    }

    let purpose = purpose(name);
    item += &format!(": {purpose}");
    if purpose.starts_with("Always empty") {
        return item;
    }
    let meanings = meanings::of_table(name, &entry.columns);
    item += &format!(" Columns: {}", labels(unexplained(entry, &meanings)));
    item += if meanings.is_empty() { "." } else { ", and:" };
    for Meaning { columns, text } in &meanings {
        item += &format!("\n  - {}: {text}", labels(columns.iter().copied()));
    }
    item
}

/// The line of `purposes.tsv` for a table.
fn purpose(table: &str) -> String {
    let file = read("purposes.tsv");
    let mut lines = file.lines().filter_map(|line| line.split_once('\t'));
    let found = lines.find(|(pattern, _)| names_table(pattern, table));
    let (_, purpose) = found.unwrap_or_else(|| panic!("purposes.tsv lacks {table}"));
    purpose.into()
}
