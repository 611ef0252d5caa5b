//! Runs a reading statement over stored and per-statement tables.
//!
//! ```text
//! text ─► rewrite ─► make the named tables, empty ─► prepare under the authoriser: which are read? ─► fill those ─► run
//! ```
//! Filling and running share one read transaction, and so see one state. A stats account's statement is prepared and
//! run in [`sandbox`].

mod catalog_gaps;
mod guard;
mod opened;
pub mod sandbox;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quorumsql_raft::TableRead;
use quorumsql_sql::engine::{ColumnTypes, EngineError, describe, query_rows};
use quorumsql_sql::functions::{ClientFacts, register};
use quorumsql_sql::lexer::{Kind, tokens};
use quorumsql_sql::{Description, Face, Rows};
use quorumsql_store::command::Layer;
use quorumsql_store::tables::Schema;
use rusqlite::Connection;
use rusqlite::types::Value;

use self::guard::ReadGuard;
pub(super) use self::opened::opened_tables;
use super::catalog::{self, Relation};
use super::context::Context;
use super::rewrite::{self, Rewritten};
use super::secrets::{Secrets, mask_tables};
use super::tables::{
    TableSchema, VirtualTable, memory_indexes, variables_of_stats_users, virtual_tables,
};
use super::variables::{Layered, client_variable, effective, plain_name};

/// `@@quorumsql_applied_index`: the index of the state that a statement reads.
const APPLIED_INDEX: &str = "quorumsql_applied_index";

/// The rights of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audience {
    /// An admin account, which reads all visible tables.
    Admin,
    /// A stats account, which reads `stats`, `monitor` and `stats_history`, and sees no configuration tables.
    Stats,
}

/// A reading statement, with the reader's rights and identity.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    pub(crate) sql: String,
    pub(crate) params: Vec<Value>,
    pub(crate) audience: Audience,
    pub(crate) secrets: Secrets,
    /// The protocol, which decides the SQL dialect.
    pub(crate) face: Face,
    /// The values for functions such as `user()`.
    pub(crate) client: ClientFacts,
}

/// A result set, and the state of the configuration that the result showed.
#[derive(Debug)]
pub(crate) struct Shown {
    pub(crate) rows: Rows,
    /// `(module, memory_index)` of the modules whose MEMORY tables were read.
    pub(crate) seen: Vec<(String, u64)>,
    /// The configuration tables that were read, directly or through the `runtime_*` table.
    pub(crate) reads: Vec<(&'static str, TableRead)>,
}

/// Runs `query`. A hidden table gives the same error as a missing table.
pub(crate) fn execute(
    context: &Context,
    connection: &mut Connection,
    query: &Query,
) -> Result<Shown, EngineError> {
    let prepared = PreparedRead::new(context, connection, query)?;
    let mut shown = match query.audience {
        Audience::Admin => execute_here(context, connection, query, &prepared)?,
        Audience::Stats => Shown {
            rows: sandbox::execute(context, connection, query, &prepared)?,
            seen: Vec::new(),
            reads: Vec::new(),
        },
    };
    if prepared.nothing {
        shown.rows.rows.clear();
    }
    Ok(shown)
}

fn execute_here(
    context: &Context,
    connection: &mut Connection,
    query: &Query,
    prepared: &PreparedRead,
) -> Result<Shown, EngineError> {
    let guard = prepared.guard(connection, query.secrets)?;
    let filled = catalog_gaps::fill(connection, &guard, query.face, &prepared.sql);
    let sql = filled.as_ref().unwrap_or(&prepared.sql);
    let touched = guard.check(connection, sql)?;
    let mut notices = Vec::new();
    for table in prepared
        .made
        .iter()
        .filter(|table| touched.contains(&table.name))
    {
        table.fill(context, connection, &mut notices)?;
    }
    let masked = (query.secrets == Secrets::Masked)
        .then(|| mask_tables(connection, &touched, sql))
        .transpose()?;
    let seen = seen(prepared.schema, connection, &touched)?;
    let rows = guard.run(connection, |connection| {
        query_rows(connection, masked.as_ref().unwrap_or(sql), &query.params)
    })?;
    Ok(Shown {
        rows: Rows { notices, ..rows },
        seen,
        reads: table_reads(connection, &touched)?,
    })
}

/// Returns the columns and parameters of `query`.
pub(crate) fn describe_query(
    context: &Context,
    connection: &mut Connection,
    query: &Query,
) -> Result<Description, EngineError> {
    let prepared = PreparedRead::new(context, connection, query)?;
    match query.audience {
        Audience::Admin => {
            let guard = prepared.guard(connection, query.secrets)?;
            let filled = catalog_gaps::fill(connection, &guard, query.face, &prepared.sql);
            let sql = filled.as_ref().unwrap_or(&prepared.sql);
            guard.run(connection, |connection| {
                describe(connection, sql, ColumnTypes::Text)
            })
        }
        Audience::Stats => sandbox::describe_query(context, connection, query, &prepared),
    }
}

struct PreparedRead {
    sql: String,
    made: Vec<VirtualTable>,
    schema: &'static Schema,
    /// The statement selects one unknown `@@name`, so the result has columns but no row.
    nothing: bool,
}

impl PreparedRead {
    fn new(context: &Context, connection: &Connection, query: &Query) -> Result<Self, EngineError> {
        let schema = context.consensus.schema();
        let made = make_tables(connection, schema, query, || {
            context.facts.statistics().history.created()
        })?;
        let mut values = BTreeMap::new();
        if query.sql.contains("@@") {
            values = query
                .secrets
                .of_variables(effective(context, connection, Layered::Memory)?);
            // The index is read inside this transaction, so the index dates the answer even if newer entries are
            // applied.
            let index: i64 =
                connection.query_row("SELECT last_index FROM main.raft_meta", [], |row| {
                    row.get(0)
                })?;
            values.insert(APPLIED_INDEX.into(), index.to_string());
        }
        let Rewritten { sql, nothing } = rewrite::statement(&query.sql, query.face, |name| {
            variable(context, &values, query.audience, name)
        });
        let sql = if query.audience == Audience::Stats {
            rewrite::main_as_stats(&sql)
        } else {
            sql
        };
        Ok(Self {
            sql,
            made,
            schema,
            nothing,
        })
    }

    /// The guard for an admin account, which hides the internal tables of `main`.
    fn guard(&self, connection: &Connection, secrets: Secrets) -> Result<ReadGuard, EngineError> {
        let mut statement = connection.prepare("SELECT lower(name) FROM main.sqlite_master")?;
        let mut names = statement
            .query_map([], |row| row.get::<_, String>(0))?
            .collect::<Result<Vec<_>, _>>()?;
        let stored = |name: &str| {
            self.schema.table(name).is_some() || self.schema.state_tables().contains(&name)
        };
        names.retain(|name| !stored(name) && !self.made.iter().any(|table| table.name == *name));
        Ok(ReadGuard {
            hidden: Arc::new(names),
            hides_literals: secrets != Secrets::Shown,
        })
    }
}

/// Begins the read transaction, and creates the per-statement tables that `query` names, without rows.
fn make_tables<'a>(
    connection: &Connection,
    schema: &'static Schema,
    query: &Query,
    history: impl FnOnce() -> rusqlite::Result<&'a Path>,
) -> Result<Vec<VirtualTable>, EngineError> {
    register(connection, &query.client)?;
    let named = names(&query.sql);
    let made = made_tables(schema, query.audience, &named);
    let catalog = query.face == Face::Pgsql && catalog::is_named(&query.sql);
    let needed = |schema: &&str| {
        made.iter().any(|table| table.place.schema() == *schema)
            || named.iter().any(|name| name == schema)
    };
    for schema in ["disk", "stats", "monitor"]
        .into_iter()
        .filter(needed)
        .chain(catalog.then_some("pg_catalog"))
    {
        connection.execute_batch(&format!("ATTACH 'file:{schema}?mode=memory' AS {schema}"))?;
    }
    if needed(&"stats_history") {
        connection.execute("ATTACH ?1 AS stats_history", [history()?.to_string_lossy()])?;
    }
    connection.execute_batch("BEGIN")?;
    if catalog {
        catalog::create(
            connection,
            &relations(schema, connection, query.audience)?,
            &query.sql,
        )?;
    }
    made.iter().try_for_each(|table| table.create(connection))?;
    Ok(made)
}

/// Every token that could be the name of a table, in lower case.
fn names(sql: &str) -> Vec<String> {
    let found = tokens(sql);
    let can_name = |kind: Kind| {
        matches!(
            kind,
            Kind::Word | Kind::DoubleQuoted | Kind::Name | Kind::String
        )
    };
    found
        .iter()
        .filter(|token| can_name(token.kind))
        .map(|token| token.unquoted().to_ascii_lowercase())
        .collect()
}

fn made_tables(schema: &'static Schema, audience: Audience, named: &[String]) -> Vec<VirtualTable> {
    let visible = |table: &VirtualTable| {
        named.contains(&table.name) && (audience == Audience::Admin || table.place.is_for_stats())
    };
    let mut made: Vec<VirtualTable> = virtual_tables(schema).into_iter().filter(visible).collect();
    if audience == Audience::Stats {
        made.extend(Some(variables_of_stats_users()).filter(|table| named.contains(&table.name)));
    }
    made
}

/// All tables that `audience` can read, each with the schema that users see.
fn relations(
    schema: &'static Schema,
    connection: &Connection,
    audience: Audience,
) -> Result<Vec<Relation>, EngineError> {
    let mut found = Vec::new();
    if audience == Audience::Admin {
        let mut definition =
            connection.prepare("SELECT sql FROM main.sqlite_schema WHERE name = ?1")?;
        for name in schema
            .tables
            .iter()
            .map(|table| table.name)
            .chain(schema.state_tables().iter().copied())
        {
            found.push(Relation {
                schema: "main",
                name: name.into(),
                definition: definition.query_row([name], |row| row.get(0))?,
            });
        }
    }
    for table in virtual_tables(schema)
        .into_iter()
        .filter(|table| audience == Audience::Admin || table.place.is_for_stats())
    {
        let schema = if table.place == TableSchema::Temp {
            "main"
        } else {
            table.place.schema()
        };
        found.push(Relation {
            schema,
            definition: table.show_create(),
            name: table.name,
        });
    }
    Ok(found)
}

fn seen(
    schema: &Schema,
    connection: &Connection,
    touched: &[String],
) -> Result<Vec<(String, u64)>, EngineError> {
    let modules: Vec<_> = schema
        .modules
        .iter()
        .filter(|module| {
            module
                .tables
                .iter()
                .any(|table| touched.iter().any(|name| name == table))
        })
        .collect();
    if modules.is_empty() {
        return Ok(Vec::new());
    }
    let indexes = memory_indexes(connection)?;
    Ok(indexes
        .into_iter()
        .filter(|(name, _)| {
            modules
                .iter()
                .any(|module| module.name == name || module.key() == *name)
        })
        .collect())
}

/// Records the reads of the configuration tables in `touched`.
fn table_reads(
    connection: &Connection,
    touched: &[String],
) -> rusqlite::Result<Vec<(&'static str, TableRead)>> {
    let tables = touched.iter().filter_map(|name| {
        let (name, layer) = name
            .strip_prefix("runtime_")
            .map_or((name.as_str(), Layer::Memory), |name| {
                (name, Layer::Runtime)
            });
        Some((Schema::newest().table(name)?.name, layer))
    });
    tables
        .map(|(table, layer)| Ok((table, TableRead::of(connection, table, layer)?)))
        .collect()
}

/// The value of `@@name`.
fn variable(
    context: &Context,
    values: &BTreeMap<String, String>,
    audience: Audience,
    name: &str,
) -> Option<String> {
    let name = plain_name(name);
    match name.as_str() {
        APPLIED_INDEX => values.get(&name).cloned(),
        "quorumsql_leader_contact_ms" => context
            .consensus
            .status()
            .leader_contact_ms
            .map(|age| age.to_string()),
        _ if audience == Audience::Admin => {
            let found = values
                .iter()
                .find(|(known, _)| known.eq_ignore_ascii_case(&name));
            found
                .map(|(_, value)| value.clone())
                .or_else(|| client_variable(context, values, &name))
        }
        _ => client_variable(context, values, &name),
    }
}
