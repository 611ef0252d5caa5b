//! The database servers, with which `ctl status` begins.

use quorumsql_proto::admin::{DatabaseServer, ListServersRequest, ServerList};

use crate::args::GrpcArgs;
use crate::{cluster_admin, columns, refused};

pub(crate) async fn list(connection: &GrpcArgs) -> anyhow::Result<ServerList> {
    let mut client = cluster_admin(connection).await?;
    let list = client.list_servers(ListServersRequest {}).await;
    Ok(list.map_err(refused)?.into_inner())
}

/// Formats the servers. Each row starts with the protocol, so that a script that selects a line by
/// its first word never selects a server.
pub(crate) fn text(servers: &[DatabaseServer]) -> String {
    if servers.is_empty() {
        return "servers    none\n".into();
    }
    let header = [
        "protocol",
        "hostgroups",
        "server",
        "role",
        "state",
        "lag",
        "connections",
    ];
    columns(&header, servers.iter().map(row)) + "\n"
}

fn row(server: &DatabaseServer) -> Vec<String> {
    let hostgroups = Vec::from_iter(server.hostgroups.iter().map(u32::to_string));
    let lag = server.lag_ms.map(|ms| format!("{} s", ms / 1000));
    let cells = [
        server.protocol.clone(),
        hostgroups.join(","),
        server.server.clone(),
        server.role.clone(),
        server.state.clone(),
        lag.unwrap_or_default(),
        format!(
            "{} busy, {} idle",
            server.used_connections, server.idle_connections
        ),
    ];
    let or_dash = |cell: String| if cell.is_empty() { "-".into() } else { cell };
    cells.map(or_dash).into()
}
