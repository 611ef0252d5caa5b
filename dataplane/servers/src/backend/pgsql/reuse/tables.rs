//! What the catalog says of a template's tables, and the statements that see whether it still holds.
//!
//! `EXPLAIN` shows neither views nor row security that the user bypasses, and may leave a table out.
//! So the tables are those that the text names, and those of their views.

use std::fmt::Write as _;
use std::sync::LazyLock;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Obstacle;
use super::commands::{Commands, arguments};
use super::outline::Outline;
use super::template::Template;

/// Three columns about the relation `c`: its OID, a text that changes with its definition, and its
/// size if it had less than 8 MB at its last `ANALYZE`. The `xmax` shows a change even to a
/// transaction whose snapshot is older.
const STATE: &str = include_str!("state.sql");
/// A row for each relation that the names in `$1` lead to: its [`STATE`], its name as `EXPLAIN` shows
/// it, its schema if `$1` names it, a word for what is special about it, the text of a view, and
/// whether it has a rule or a statement-level trigger.
///
/// `labels` stands for a column whose constants depend on the catalog, as those of an enum do: its
/// type's input function is not `IMMUTABLE`, and not that of a built-in time or range.
static TABLES: LazyLock<String> =
    LazyLock::new(|| include_str!("tables.sql").replace("$state", STATE));
/// The [`STATE`] of the relations with the names in `$1` or the OIDs in `$2`, and the start of the
/// transaction. The subqueries hide the values from the planner, so that it keeps this plan too.
pub(super) static STATES: LazyLock<String> = LazyLock::new(|| {
    format!(
        "SELECT {STATE}, pg_catalog.now() \
        FROM pg_catalog.pg_class c WHERE c.oid = ANY (ARRAY(\
        SELECT pg_catalog.to_regclass(name)::pg_catalog.oid FROM pg_catalog.unnest(\
        pg_catalog.string_to_array((SELECT $1::pg_catalog.text), pg_catalog.chr(1))) AS name\
        ) || (SELECT $2::pg_catalog.oid[]))"
    )
});
/// The columns of the unique indexes of the tables in `$1`, with names as `EXPLAIN` shows them.
const UNIQUE_KEYS: &[u8] = b"SELECT pg_catalog.concat(c.relnamespace::pg_catalog.regnamespace, '.', \
    pg_catalog.quote_ident(c.relname)), pg_catalog.quote_ident(a.attname) \
    FROM pg_catalog.pg_index i, pg_catalog.pg_class c, pg_catalog.pg_attribute a \
    WHERE i.indrelid = ANY (pg_catalog.string_to_array($1, pg_catalog.chr(1))::pg_catalog.regclass[]) \
    AND i.indisunique AND i.indexprs IS NULL AND c.oid = i.indexrelid \
    AND a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey[0:i.indnkeyatts - 1])";
/// The server's log shows this text when a plan's check fails.
pub(super) const OUTDATED: &str =
    "quorumsql: a kept plan is outdated, so the original statement runs";
/// The most tables and views of a template.
const MAX_TABLES: usize = 32;

/// The relations of one template.
#[derive(Debug, Default)]
pub(super) struct Tables {
    /// The names in the template, with `chr(1)` between them.
    names: String,
    has_string: bool,
    is_write: bool,
    all: Vec<Table>,
    /// Each unique index, with its schema, and each of its columns.
    keys: Vec<(String, String)>,
    state: StateHash,
    obstacle: Option<Obstacle>,
}

#[derive(Debug)]
pub(super) struct Table {
    oid: u32,
    /// With its schema.
    pub(super) name: String,
    /// The schema that the user needs `USAGE` of; `None` if only a view names the table.
    schema: Option<u32>,
    /// The bytes that a small table may grow to; `None` for a large one, and for a view.
    pub(super) limit: Option<u64>,
}

/// A hash of the [`STATE`] of some relations, in any order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct StateHash(pub(super) u64);

impl StateHash {
    pub(super) fn add(&mut self, oid: &[u8], version: &[u8], size: Option<&[u8]>) {
        let seed = xxh3_64_with_seed(oid, limit_of(size).unwrap_or(u64::MAX));
        self.0 = self.0.wrapping_add(xxh3_64_with_seed(version, seed));
    }
}

fn number<T: std::str::FromStr>(value: &[u8]) -> Option<T> {
    str::from_utf8(value).ok()?.parse().ok()
}

/// The planner scales its estimates by a table's present size, so a new plan notices growth at once.
/// A kept one may miss a doubling at most, and never the first page: an empty table stands for one row.
fn limit_of(size: Option<&[u8]>) -> Option<u64> {
    match number(size?)? {
        0_u64 => Some(0),
        bytes => bytes.checked_next_power_of_two(),
    }
}

impl Tables {
    /// Sends the questions about the tables of `template`.
    pub(super) fn request(commands: &mut Commands<'_>, template: &Template<'_>) -> Self {
        let sql = String::from_utf8_lossy(&template.sql);
        let names = Outline::tables_of(&sql).join("\x01");
        let arguments = arguments(&[&names]);
        commands.run_text(TABLES.as_bytes(), &arguments);
        if template.parameters.count > 0 {
            commands.run_text(UNIQUE_KEYS, &arguments);
        }
        Self {
            names,
            has_string: super::obstacle::has_string(&sql),
            is_write: template.parameters.write.is_some(),
            ..Self::default()
        }
    }

    /// Takes a row of the answers.
    pub(super) fn add_row(&mut self, values: &[Option<&[u8]>]) {
        if let Err(obstacle) = self.read_row(values) {
            self.obstacle.get_or_insert(obstacle);
        }
    }

    fn read_row(&mut self, values: &[Option<&[u8]>]) -> Result<(), Obstacle> {
        let text = |value| String::from_utf8_lossy(value).into_owned();
        match *values {
            [Some(index), Some(column)] => self.keys.push((text(index), text(column))),
            [
                Some(oid),
                Some(version),
                size,
                Some(name),
                schema,
                special,
                view,
                Some(has_statement_code),
            ] => {
                match special {
                    None => {}
                    Some(b"labels") if !self.has_string => {}
                    Some(b"labels") => return Err(Obstacle::Label),
                    Some(b"path") => return Err(Obstacle::SearchPath),
                    Some(b"security") => return Err(Obstacle::RowSecurity),
                    Some(_) => return Err(Obstacle::SpecialTable),
                }
                if view.and_then(Obstacle::in_text).is_some() {
                    return Err(Obstacle::View);
                }
                if self.is_write && has_statement_code == b"t" {
                    return Err(Obstacle::StatementTrigger);
                }
                self.state.add(oid, version, size);
                self.all.push(Table {
                    oid: number(oid).ok_or(Obstacle::SpecialTable)?,
                    name: text(name),
                    schema: schema.and_then(number),
                    limit: limit_of(size),
                });
            }
            _ => return Err(Obstacle::TooLarge),
        }
        Ok(())
    }

    /// The first reason against a plan for these tables.
    pub(super) fn obstacle(&self) -> Option<Obstacle> {
        self.obstacle.or(match self.all.len() {
            0 => Some(Obstacle::SpecialTable),
            1..=MAX_TABLES => None,
            _ => Some(Obstacle::TooLarge),
        })
    }

    pub(super) fn find(&self, name: &str) -> Option<&Table> {
        self.all.iter().find(|table| table.name == name)
    }

    /// The columns of a unique `index`, whose name has its schema. Any other index has none.
    pub(super) fn key_of<'a>(&'a self, index: &'a str) -> impl Iterator<Item = &'a str> {
        let columns = self.keys.iter().filter(move |key| key.0 == index);
        columns.map(|key| &*key.1)
    }

    pub(super) fn state(&self) -> StateHash {
        self.state
    }

    /// The rest of a Bind of [`STATES`].
    pub(super) fn arguments_of_states(&self) -> Vec<u8> {
        let of_views = self.all.iter().filter(|table| table.schema.is_none());
        let oids: Vec<_> = of_views.map(|table| table.oid.to_string()).collect();
        arguments(&[&self.names, &format!("{{{}}}", oids.join(","))])
    }

    /// The statement that runs before each reuse of a plan.
    ///
    /// Its row has the start of the transaction in which the server has last analyzed it. The server
    /// does that whenever a relation of a `regclass` constant or the search path has changed, and so
    /// whenever it analyzes the read again (`plancache.c`). The statement fails for the changes that
    /// the server ignores.
    ///
    /// Asking for a table's size costs the server more than all the rest, so that is left out for a
    /// table that has outgrown the plan's [`settled_size`](super::explanation::Fitness::settled_size).
    pub(super) fn check(&self, settled_size: u64) -> String {
        const ANALYZED: &str = "'now'::pg_catalog.timestamptz";
        let mut is_outdated = format!("pg_catalog.pg_conf_load_time() > {ANALYZED}");
        let mut add = |condition: std::fmt::Arguments<'_>| {
            write!(is_outdated, " OR {condition}").expect("a string takes any text");
        };
        let mut schemas: Vec<_> = self.all.iter().filter_map(|table| table.schema).collect();
        schemas.sort_unstable();
        schemas.dedup();
        for schema in schemas {
            add(format_args!(
                "NOT pg_catalog.has_schema_privilege('{schema}'::pg_catalog.oid, 'USAGE')"
            ));
        }
        for Table { oid, limit, .. } in &self.all {
            match limit.filter(|limit| *limit < settled_size) {
                Some(limit) => add(format_args!(
                    "pg_catalog.pg_relation_size('{oid}'::pg_catalog.regclass, 'main') > {limit}"
                )),
                None => add(format_args!("'{oid}'::pg_catalog.regclass IS NULL")),
            }
        }
        format!(
            "SELECT {ANALYZED} WHERE (CASE WHEN {is_outdated} THEN '{OUTDATED}' END)::pg_catalog.int4 IS NULL"
        )
    }
}

#[cfg(test)]
impl Tables {
    /// Tables of the schema `s` with these sizes, and the columns of their unique indexes.
    pub(super) fn of(sizes: &[(&str, Option<&str>)], keys: &[(&str, &str)]) -> Self {
        let mut tables = Self::default();
        for (name, size) in sizes {
            let name = format!("s.{name}");
            let row = [
                Some("1"),
                Some(""),
                *size,
                Some(&name),
                Some("2"),
                None,
                None,
                Some("f"),
            ];
            tables.add_row(&row.map(|value| value.map(str::as_bytes)));
        }
        for (index, column) in keys {
            tables.add_row(&[
                Some(format!("s.{index}").as_bytes()),
                Some(column.as_bytes()),
            ]);
        }
        tables
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_a_small_table_changes_when_it_doubles_or_gets_its_first_page() {
        let state = |pages: u64| Tables::of(&[("t", Some(&(pages * 8192).to_string()))], &[]).state;
        let changes = (1..20).filter(|pages| state(*pages) != state(pages - 1));
        assert_eq!(changes.collect::<Vec<_>>(), [1, 2, 3, 5, 9, 17]);
    }
}
