//! `docs/reference/tables.md`.

use quorumsql_raft::tables::{ModuleDescription, Schema, TableDescription};
use quorumsql_runtime::unbuilt;
use rusqlite::Connection;

use super::{code, level_note};
use crate::tables::{TableSchema, VirtualTable, virtual_tables};

const INTRODUCTION: &str = "\
# Tables

Both admin ports have all of these tables. `SHOW CREATE TABLE name` (psql: `\\d name`) also shows a \
table's constraints. Key columns are in **bold**.

- [Configuration tables](#configuration-tables) are replicated, and you edit them.
- [Read-only tables](#read-only-tables) show the state of the cluster.
- The schemas [stats](#schema-stats), [monitor](#schema-monitor) and \
[stats_history](#schema-stats_history) are for [monitoring](../operate/monitoring.md).

## Configuration tables

Each table `t` has three layers: `t` (MEMORY, which you edit), `runtime_t` (in force) and `disk.t` \
(the saved copy). LOAD and SAVE move all tables of a module together; see [admin.md](../configure/admin.md). \
What is marked *not built* is stored, but has no effect.

| Module | Tables |
|---|---|";

const READ_ONLY: [(&str, TableSchema); 5] = [
    ("Read-only tables", TableSchema::Temp),
    ("Schema disk", TableSchema::Disk),
    ("Schema stats", TableSchema::Stats),
    ("Schema monitor", TableSchema::Monitor),
    ("Schema stats_history", TableSchema::History),
];

pub(super) fn page() -> String {
    let schema = Schema::newest();
    let mut lines = vec![INTRODUCTION.to_owned()];
    lines.extend(schema.modules.iter().map(module_row));
    for table in &schema.tables {
        lines.push(configuration_table(schema, table));
    }
    let is_layer = |name: &str| schema.table(name.trim_start_matches("runtime_")).is_some();
    let made = virtual_tables(schema);
    for (title, place) in READ_ONLY {
        lines.push(format!(
            "\n## {title}\n\n| Table | Purpose | Columns |\n|---|---|---|"
        ));
        let own = made.iter().filter(|table| table.place == place);
        lines.extend(
            own.filter(|table| place.is_for_stats() || !is_layer(&table.name))
                .map(read_only_row),
        );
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

fn module_row(module: &ModuleDescription) -> String {
    let links: Vec<_> = module
        .tables
        .iter()
        .map(|name| format!("[{name}](#{name})"))
        .collect();
    format!("| `{}` | {} |", module.name, links.join(", "))
}

fn configuration_table(schema: &Schema, table: &TableDescription) -> String {
    let name = table.name;
    let loads: Vec<_> = schema
        .modules
        .iter()
        .filter(|module| module.tables.contains(&name))
        .map(|module| format!("`LOAD {} TO RUNTIME`", module.name))
        .collect();
    let status = match unbuilt::table(name) {
        Some(why) if name == unbuilt::MEANINGLESS => {
            format!(
                "\n\n**No meaning here**: {}. LOAD warns about its rows.",
                escape(why)
            )
        }
        Some(missing) => {
            format!(
                "\n\n**Not built**: {}. LOAD warns about its rows.",
                escape(missing)
            )
        }
        None => String::new(),
    };
    let mut lines = vec![format!(
        "\n### {name}\n\n{}{} Load it with {}.{status}\n\n\
         | Column | Type | Default | Notes |\n|---|---|---|---|",
        purpose(name),
        level_note(table.since),
        loads.join(" or "),
    )];
    for (column, description) in columns(name, &table.show_create(name))
        .iter()
        .zip(table.columns)
    {
        let default = match &column.default {
            Some(default) => code(default),
            None if table.autoincrement && column.is_key => "automatic".into(),
            None if column.is_required => "required".into(),
            None => "`NULL`".into(),
        };
        let mut notes = String::new();
        if let Some(why) = unbuilt::meaningless_column(name, &column.name) {
            notes += &format!(" No meaning: {why}.");
        }
        let first = Schema::at(table.since).table(name);
        if first.is_some_and(|first| first.column(description.name).is_none()) {
            notes += &level_note(description.since);
        }
        lines.push(format!(
            "| {} | {} | {default} |{notes} |",
            column.label(),
            column.kind
        ));
    }
    lines.join("\n")
}

fn read_only_row(table: &VirtualTable) -> String {
    let name = &table.name;
    let columns: Vec<_> = columns(name, &table.show_create())
        .iter()
        .map(|column| format!("{} {}", column.label(), column.kind))
        .collect();
    let variant = [
        ("_reset", "The same as `*`; reading it resets the counts."),
        ("_hour", "`*` by the hour."),
        ("_day", "`*` by the day."),
    ]
    .into_iter()
    .find_map(|(suffix, text)| Some(text.replace('*', name.strip_suffix(suffix)?)));
    match variant {
        Some(text) => format!("| `{name}` | {text} | the same |"),
        None => format!("| `{name}` | {} | {} |", purpose(name), columns.join(", ")),
    }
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

fn escape(text: &str) -> String {
    text.replace('*', "\\*")
}

struct Column {
    name: String,
    kind: String,
    default: Option<String>,
    is_required: bool,
    is_key: bool,
}

impl Column {
    fn label(&self) -> String {
        let bold = if self.is_key { "**" } else { "" };
        format!("{bold}`{}`{bold}", self.name)
    }
}

/// The columns of a `CREATE TABLE` statement, as SQLite reads it.
fn columns(table: &str, definition: &str) -> Vec<Column> {
    let read = || -> rusqlite::Result<_> {
        let connection = Connection::open_in_memory()?;
        connection.execute_batch(definition)?;
        let sql = r#"SELECT name, type, dflt_value, "notnull", pk FROM pragma_table_info(?1)"#;
        let mut statement = connection.prepare(sql)?;
        let columns = statement.query_map([table], |row| {
            Ok(Column {
                name: row.get(0)?,
                kind: row.get(1)?,
                default: row.get(2)?,
                is_required: row.get(3)?,
                is_key: row.get(4)?,
            })
        })?;
        columns.collect()
    };
    read().expect(table)
}
