//! Warns when a LOAD mixes MariaDB and MySQL servers, because clients see only one server version in the greeting.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::ServerAddress;
use rusqlite::Connection;

use super::context::Context;

/// The modules that can cause the warning.
const MODULES: [&str; 3] = ["MYSQL SERVERS", "MYSQL USERS", "MYSQL VARIABLES"];
/// How long a LOAD waits for the monitor to reach a new server, once for each server. Slower servers are reported in
/// the log only.
const PATIENCE: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(5);

/// The warning, if the users' default hostgroups have both products and no version is set.
pub(super) async fn mixed_products(context: &Arc<Context>, loaded: &[String]) -> Option<String> {
    let config = context.dataplane.config();
    if !config.mysql.variables.follows_server_versions()
        || !loaded
            .iter()
            .any(|module| MODULES.contains(&module.as_str()))
    {
        return None;
    }
    let defaults = config
        .mysql
        .users
        .values()
        .map(|user| user.default_hostgroup.0)
        .collect();
    let servers = context
        .read(None, move |_, connection| {
            Ok(servers_of(connection, &defaults)?)
        })
        .await
        .ok()?;
    let versions = context.dataplane.server_versions();
    let all_tried = async {
        while servers.len() > 1 && !servers.iter().all(|server| versions.was_tried(server)) {
            tokio::time::sleep(PAUSE).await;
        }
    };
    if tokio::time::timeout(PATIENCE, all_tried).await.is_err() {
        servers
            .iter()
            .for_each(|server| versions.note_silent(server));
    }
    versions.mixed(&servers)
}

/// The servers that are configured in `hostgroups`. The effective rows would not do: a new server of a failover domain
/// is in no hostgroup until the server has a role.
fn servers_of(
    connection: &Connection,
    hostgroups: &HashSet<u32>,
) -> rusqlite::Result<Vec<ServerAddress>> {
    let sql = "SELECT hostgroup_id, hostname, port FROM base_runtime_mysql_servers WHERE UPPER(status) <> 'OFFLINE_HARD'";
    let mut statement = connection.prepare(sql)?;
    let rows = statement.query_map([], |row| {
        let address = ServerAddress {
            host: row.get::<_, String>(1)?.into(),
            port: row.get(2)?,
        };
        Ok(hostgroups
            .contains(&row.get::<_, u32>(0)?)
            .then_some(address))
    })?;
    rows.filter_map(Result::transpose).collect()
}
