//! The `runtime_*` tables: the committed RUNTIME rows, combined with this node's roles and observations.

use quorumsql_config::{Protocol, ServerStatus};
use quorumsql_observe::stats::PoolRow;
use quorumsql_sql::engine::EngineError;
use quorumsql_store::tables::{Schema, TableDescription};
use rusqlite::Connection;
use rusqlite::types::Value;

use super::{integer, select, text};
use crate::context::Context;
use crate::variables::{Layered, effective};

/// Rows of `runtime_t` in the columns of `t`.
pub(super) fn rows(
    context: &Context,
    connection: &Connection,
    table: &TableDescription,
) -> Result<Vec<Vec<Value>>, EngineError> {
    if table.name == "global_variables" {
        let values = effective(context, connection, Layered::Runtime)?;
        return Ok(values
            .into_iter()
            .map(|(name, value)| {
                vec![
                    text(&*name),
                    text(Schema::newest().plain_value(&name, value)),
                ]
            })
            .collect());
    }
    if let Some(mut rows) = context.facts.effective(&table.runtime_name()) {
        let protocol = if table.name.starts_with("mysql") {
            Protocol::Mysql
        } else {
            Protocol::Pgsql
        };
        show_shunned(
            &mut rows,
            table,
            context
                .dataplane
                .stats()
                .pool
                .iter()
                .filter(|row| row.protocol == protocol),
        );
        return Ok(rows);
    }
    match table.name {
        "mysql_users" | "pgsql_users" => users(connection, table),
        "mysql_query_rules" | "pgsql_query_rules" | "mcp_query_rules" => select(
            connection,
            &format!(
                "SELECT {} FROM main.base_runtime_{} WHERE active = 1 ORDER BY rule_id",
                table.column_list(),
                table.name
            ),
        ),
        _ => {
            let order = table.primary_key.join(", ");
            select(
                connection,
                &format!(
                    "SELECT {} FROM main.base_runtime_{} ORDER BY {order}",
                    table.column_list(),
                    table.name
                ),
            )
        }
    }
}

/// Shows a server as SHUNNED if the data plane has shunned the server. The monitor may find a server healthy that the
/// data plane cannot log in to.
fn show_shunned<'a>(
    rows: &mut [Vec<Value>],
    table: &TableDescription,
    pool: impl Iterator<Item = &'a PoolRow>,
) {
    let at = |name: &str| table.columns.iter().position(|column| column.name == name);
    let (Some(hostgroup), Some(host), Some(port), Some(status)) =
        (at("hostgroup_id"), at("hostname"), at("port"), at("status"))
    else {
        return;
    };
    for shunned in pool.filter(|row| row.status == ServerStatus::Shunned) {
        let address = &shunned.address;
        let server = [
            integer(shunned.hostgroup.0.into()),
            text(address.host.as_ref()),
            integer(address.port.into()),
        ];
        for row in rows.iter_mut().filter(|row| {
            [hostgroup, host, port]
                .iter()
                .zip(&server)
                .all(|(at, value)| row[*at] == *value)
        }) {
            row[status] = text(shunned.status.as_str());
        }
    }
}

/// Two rows for each active user: one as server account, one as client account.
fn users(
    connection: &Connection,
    table: &TableDescription,
) -> Result<Vec<Vec<Value>>, EngineError> {
    let columns = |backend: u8| {
        let pick = |name: &'static str| match name {
            "backend" => backend.to_string(),
            "frontend" => (1 - backend).to_string(),
            other => other.to_owned(),
        };
        table
            .columns
            .iter()
            .map(|column| pick(column.name))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let part = |backend: u8, kind: &str| {
        format!(
            "SELECT {} FROM main.base_runtime_{} WHERE active = 1 AND {kind} = 1",
            columns(backend),
            table.name
        )
    };
    select(
        connection,
        &format!("{} UNION ALL {}", part(0, "frontend"), part(1, "backend")),
    )
}

#[cfg(test)]
mod tests {
    use quorumsql_config::{HostgroupId, ServerAddress};

    use super::*;

    #[test]
    fn what_the_data_plane_has_shunned_is_shown_as_shunned() {
        let table = Schema::newest().table("pgsql_servers").unwrap();
        let server = |hostgroup: i64, host: &str| -> Vec<Value> {
            let value = |name| match name {
                "hostgroup_id" => Value::Integer(hostgroup),
                "hostname" => text(host),
                "port" => Value::Integer(5432),
                "status" => text("ONLINE"),
                _ => Value::Null,
            };
            table
                .columns
                .iter()
                .map(|column| value(column.name))
                .collect()
        };
        let mut rows = [server(10, "a"), server(20, "a"), server(20, "b")];
        let pool =
            [(10, ServerStatus::Online), (20, ServerStatus::Shunned)].map(|(hostgroup, status)| {
                PoolRow {
                    protocol: Protocol::Pgsql,
                    hostgroup: HostgroupId(hostgroup),
                    address: ServerAddress {
                        host: "a".into(),
                        port: 5432,
                    },
                    status,
                    used: 0,
                    free: 0,
                    queued: 0,
                    refused: 0,
                    last_failure: Default::default(),
                    ok: 0,
                    err: 0,
                    max_used: 0,
                    queries: 0,
                    bytes_sent: 0,
                    bytes_recv: 0,
                    latency_us: 0,
                }
            });
        show_shunned(&mut rows, table, pool.iter());
        let at = table
            .columns
            .iter()
            .position(|column| column.name == "status")
            .unwrap();
        assert_eq!(
            rows.map(|row| row[at].clone()),
            [text("ONLINE"), text("SHUNNED"), text("ONLINE")]
        );
    }
}
