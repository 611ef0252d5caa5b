//! One line for each database server, for `ctl status`.

use std::collections::{BTreeSet, HashMap};

use quorumsql_config::ServerStatus;
use quorumsql_proto::admin::{DatabaseServer, ServerList};
use quorumsql_runtime::Effective;
use serde::Deserialize;

use crate::Statistics;
use crate::members::StatsRequest;
use crate::servers::{Exclusion, ServerState};
use crate::spelling::spell;
use crate::views::View;

/// The columns of [`View::Servers`] that count a member's connections to a server in one hostgroup.
#[derive(Deserialize)]
struct Pool {
    protocol: String,
    server: String,
    used: u64,
    free: u64,
}

/// A server in the pools of this node.
#[derive(Default)]
struct Placed {
    hostgroups: BTreeSet<u32>,
    /// Whether the server is online in any of its hostgroups.
    is_online: bool,
}

impl Statistics {
    /// The servers as this node sees them, with the connections of all members that answer. Blocks.
    pub fn server_list(&self, effective: &Effective) -> ServerList {
        let mut placed: HashMap<_, Placed> = HashMap::new();
        for row in &self.dataplane.traffic().pool {
            let server = placed
                .entry((row.protocol, row.address.clone()))
                .or_default();
            // A pool that a server has left stays listed until its connections have closed.
            if row.status != ServerStatus::OfflineHard {
                server.hostgroups.insert(row.hostgroup.0);
            }
            server.is_online |= row.status == ServerStatus::Online;
        }
        let mut servers = HashMap::new();
        for state in self.servers(effective) {
            let placed = placed.remove(&(state.protocol, state.address.clone()));
            let server = describe(&state, placed.unwrap_or_default());
            servers.insert((server.protocol.clone(), server.server.clone()), server);
        }
        let mut warnings = Vec::new();
        if !servers.is_empty() {
            let members = self.lists::<Pool>(StatsRequest::View(View::Servers), &mut warnings);
            for pool in members.into_iter().flat_map(|(_, pools)| pools) {
                if let Some(server) = servers.get_mut(&(pool.protocol, pool.server)) {
                    server.used_connections += pool.used;
                    server.idle_connections += pool.free;
                }
            }
        }
        let mut servers = Vec::from_iter(servers.into_values());
        servers.sort_by_cached_key(|it| {
            let first = it.hostgroups.first().copied().unwrap_or(u32::MAX);
            (it.protocol.clone(), first, it.server.clone())
        });
        ServerList { servers, warnings }
    }
}

fn describe(server: &ServerState, placed: Placed) -> DatabaseServer {
    // The monitor keeps the last lag of a server that has stopped answering.
    let lag = server.lag.filter(|_| server.answers != Some(false));
    DatabaseServer {
        protocol: spell("{mysql|pgsql}", server.protocol),
        server: server.address.to_string(),
        hostgroups: placed.hostgroups.into_iter().collect(),
        role: server.role.map_or("", |role| role.as_str()).into(),
        state: state(server, placed.is_online).into(),
        lag_ms: lag.map(|lag| lag.as_millis() as u64),
        ..DatabaseServer::default()
    }
}

/// The one word that an operator needs first: a fault of the server, then why it is not used.
fn state(server: &ServerState, is_online: bool) -> &'static str {
    match &server.exclusion {
        _ if server.answers == Some(false) => "down",
        _ if server.replication_fault.is_some() => "not_replicating",
        Some(Exclusion::Status(ServerStatus::OfflineSoft)) if !is_online => "offline_soft",
        Some(Exclusion::Status(ServerStatus::OfflineHard)) if !is_online => "offline_hard",
        Some(Exclusion::Downtime) => "downtime",
        Some(Exclusion::Lag(_)) => "lagging",
        Some(Exclusion::Shunned(_) | Exclusion::Quarantine) => "shunned",
        _ if !is_online => "shunned",
        _ if server.answers.is_none() => "unchecked",
        _ => "online",
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::{Protocol, ServerAddress};

    use super::*;

    #[test]
    fn only_a_checked_server_in_use_is_online() {
        let state_of = |is_online, change: fn(&mut ServerState)| {
            let mut server =
                ServerState::new(Protocol::Mysql, ServerAddress::parse("db:3306").unwrap());
            server.answers = Some(true);
            change(&mut server);
            state(&server, is_online)
        };
        assert_eq!(state_of(true, |_| {}), "online");
        assert_eq!(state_of(false, |_| {}), "shunned");
        assert_eq!(state_of(true, |it| it.answers = None), "unchecked");
        assert_eq!(state_of(true, |it| it.answers = Some(false)), "down");
        let stop = |it: &mut ServerState| it.replication_fault = Some("stopped".into());
        assert_eq!(state_of(true, stop), "not_replicating");
        let drain = |it: &mut ServerState| {
            it.exclusion = Some(Exclusion::Status(ServerStatus::OfflineSoft));
        };
        assert_eq!(state_of(false, drain), "offline_soft");
        assert_eq!(state_of(true, drain), "online");
    }
}
