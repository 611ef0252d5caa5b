//! Keeps `proxysql_servers` in step with the members: one row in all three layers for each member
//! that has reported its admin port.
//!
//! Members are not configuration, so adding or removing such a row makes no revision, and no
//! rollback undoes it.

use std::collections::BTreeSet;

use quorumsql_proto::log::log_entry::Op;
use rusqlite::Connection;

use super::apply::Context;
use super::schema::LAYERS;
use super::{StorageError, row};
use crate::command::Value;
use crate::integer::unsigned;

/// A member's MySQL admin port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdminPort {
    /// The member's id.
    pub node_id: u64,
    /// The member's name.
    pub name: String,
    /// The host of the member's `[cluster] advertise`.
    pub host: String,
    /// The port of `listener`; 0 = the listener has no port.
    pub port: u16,
    /// The member's `[listen] admin_mysql`.
    pub listener: String,
    /// Whether clients without TLS are refused.
    pub requires_tls: bool,
}

/// The admin ports that the members have reported, ordered by node id.
///
/// # Errors
/// SQLite fails.
pub fn admin_ports(connection: &Connection) -> rusqlite::Result<Vec<AdminPort>> {
    let sql = "SELECT n.node_id, n.name, n.raft_addr, listener.value, tls.value IS 'true' FROM main.cluster_nodes n \
               JOIN main.node_overrides listener ON listener.node_id = n.node_id AND listener.name = 'admin-mysql_ifaces' \
               LEFT JOIN main.node_overrides tls ON tls.node_id = n.node_id AND tls.name = 'admin-mysql_requires_tls' \
               WHERE n.removed_index IS NULL ORDER BY n.node_id";
    let mut statement = connection.prepare_cached(sql)?;
    let rows = statement.query_map([], |row| {
        let advertised: String = row.get(2)?;
        let listener: String = row.get(3)?;
        let host = advertised
            .rsplit_once(':')
            .map_or(&*advertised, |(host, _)| host)
            .trim_matches(['[', ']'])
            .to_owned();
        let port = listener
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse().ok())
            .unwrap_or(0);
        Ok(AdminPort {
            node_id: unsigned(row.get(0)?),
            name: row.get(1)?,
            host,
            port,
            listener,
            requires_tls: row.get(4)?,
        })
    })?;
    rows.collect()
}

/// Adds and removes rows after an entry that may have changed the members or their addresses.
pub(super) fn sync_with_members(context: &mut Context<'_>) -> Result<(), StorageError> {
    let is_about_rows = matches!(
        context.entry.op,
        Some(Op::Change(_) | Op::LayerCopy(_) | Op::Transaction(_) | Op::Decision(_))
    );
    let Some(table) = context
        .schema()
        .table("proxysql_servers")
        .filter(|_| !is_about_rows)
    else {
        return Ok(());
    };
    // A node and its replacement may have the same address.
    let addresses: BTreeSet<_> = admin_ports(context.connection)?
        .into_iter()
        .map(|member| (member.host, member.port))
        .collect();
    let keys: Vec<_> = addresses
        .into_iter()
        .map(|(host, port)| [Value::Text(host), Value::Integer(port.into())])
        .collect();
    for layer in LAYERS {
        let rows = row::fetch_all(context.connection, table, layer)?;
        let (kept, gone): (Vec<_>, Vec<_>) = rows
            .into_iter()
            .partition(|row| keys.iter().any(|key| row.starts_with(key)));
        // When a member's address changes, one row replaces another and inherits its weight and
        // comment.
        let rest = match gone.as_slice() {
            [moved] => moved[2..].to_vec(),
            _ => vec![Value::Integer(0), Value::Text(String::new())],
        };
        for row in gone {
            context.change_row(table, layer, Some(row), None)?;
        }
        for key in keys
            .iter()
            .filter(|key| !kept.iter().any(|row| row.starts_with(*key)))
        {
            context.change_row(table, layer, None, Some([&key[..], &rest].concat()))?;
        }
    }
    Ok(())
}
