//! Reads a running ProxySQL through its admin port, with only SHOW TABLES and SELECT.

use std::collections::{BTreeMap, BTreeSet};

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, Value};
use quorumsql_store::command::Layer;

use super::{from_tables, is_configuration, text};
use crate::Row;
use crate::import::{FindingClass, Import, ImportError};
use crate::limits::Budget;

/// The most repeated readings. The admin port has no transactions, so all tables are read until two
/// readings agree.
const REREADS: usize = 5;

impl From<mysql_async::Error> for ImportError {
    fn from(error: mysql_async::Error) -> Self {
        Self::AdminPort(Box::new(error))
    }
}

/// Reads one layer of a running ProxySQL through its admin port.
pub async fn read(login: OptsBuilder, layer: Layer) -> Result<Import, ImportError> {
    // These options keep the driver from asking for variables that ProxySQL's admin port lacks.
    let mut connection = Conn::new(
        login
            .prefer_socket(false)
            .max_allowed_packet(Some(64 << 20))
            .wait_timeout(Some(28_800)),
    )
    .await?;
    let mut import = Import::from(from_tables(steady_tables(&mut connection, layer).await?)?);
    for table in ["mysql_servers", "pgsql_servers"] {
        if layer == Layer::Runtime && import.document.tables.contains_key(table) {
            compare_placement(
                &mut import,
                table,
                &rows(&mut connection, table, &mut Budget::default()).await?,
            );
        }
    }
    connection.disconnect().await?;
    Ok(import)
}

async fn steady_tables(
    connection: &mut Conn,
    layer: Layer,
) -> Result<BTreeMap<String, Vec<Row>>, ImportError> {
    let mut previous = tables(connection, layer).await?;
    for _ in 0..REREADS {
        let current = tables(connection, layer).await?;
        if current == previous {
            return Ok(current);
        }
        previous = current;
    }
    Err(ImportError::Unsteady)
}

async fn tables(
    connection: &mut Conn,
    layer: Layer,
) -> Result<BTreeMap<String, Vec<Row>>, ImportError> {
    let names: Vec<mysql_async::Row> = connection.query("SHOW TABLES").await?;
    let names: Vec<String> = names
        .iter()
        .filter_map(|row| row.get_opt(0)?.ok())
        .collect();
    let prefix = match layer {
        Layer::Memory => "",
        Layer::Runtime => "runtime_",
        Layer::Disk => "disk.",
    };
    let mut tables = BTreeMap::new();
    let mut budget = Budget::default();
    for name in names
        .iter()
        .filter(|name| is_configuration(name) && names.contains(&format!("runtime_{name}")))
    {
        tables.insert(
            name.clone(),
            rows(connection, &format!("{prefix}{name}"), &mut budget).await?,
        );
    }
    Ok(tables)
}

async fn rows(
    connection: &mut Conn,
    table: &str,
    budget: &mut Budget,
) -> Result<Vec<Row>, ImportError> {
    let cell = |value: Option<&Value>| match value {
        Some(Value::Bytes(bytes)) => Some(String::from_utf8_lossy(bytes).into_owned()),
        _ => None,
    };
    let named = |row: mysql_async::Row| -> Row {
        row.columns_ref()
            .iter()
            .enumerate()
            .map(|(at, column)| (column.name_str().into_owned(), cell(row.as_ref(at))))
            .collect()
    };
    let mut result = connection
        .query_iter(format!("SELECT * FROM {table}"))
        .await?;
    let mut rows = Vec::new();
    while let Some(row) = result.next().await? {
        budget
            .add_row_of(row.len())
            .map_err(ImportError::TooLarge)?;
        rows.push(named(row));
    }
    Ok(rows)
}

/// Undoes or reports the work of ProxySQL's monitor in RUNTIME: drops rows that wait to be purged,
/// and reports servers that were moved.
pub(super) fn compare_placement(import: &mut Import, table: &str, memory: &[Row]) {
    let in_use = |row: &Row| text(row, "status") != "OFFLINE_HARD";
    let place = |row: &Row| {
        format!(
            "{}:{} in hostgroup {}",
            text(row, "hostname"),
            text(row, "port"),
            text(row, "hostgroup_id")
        )
    };
    let rows = import.document.tables.entry(table.to_owned()).or_default();
    rows.retain(in_use);
    let runtime: BTreeSet<_> = rows.iter().map(place).collect();
    let memory: BTreeSet<_> = memory.iter().filter(|row| in_use(row)).map(place).collect();
    for server in runtime.symmetric_difference(&memory) {
        let layer = if runtime.contains(server) {
            "RUNTIME"
        } else {
            "MEMORY"
        };
        import.report(
            FindingClass::NeedsDecision,
            table,
            format!("only {layer} has {server}; the monitor may have moved it"),
        );
    }
}
