//! The placed servers as the rest of the node sees them: the rows of `runtime_*_servers`, and why a
//! server is out of use.

use std::sync::Arc;

use quorumsql_config::{HostgroupId, Protocol, ServerAddress, replace_groups};
use quorumsql_store::command::Value;

use crate::scope::Scope;

/// The current placement of one protocol's servers.
#[derive(Clone, Debug, Default)]
pub struct PlacedServers {
    /// Sorted by id. Later placements share the hostgroups that were not placed anew.
    hostgroups: Arc<[Arc<PlacedHostgroup>]>,
}

#[derive(Debug, Default)]
pub(crate) struct PlacedHostgroup {
    pub(crate) id: HostgroupId,
    pub(crate) rows: Vec<Vec<Value>>,
    /// Why each server is out of use; `None` for a server in use. Sorted by address.
    pub(crate) troubles: Vec<(ServerAddress, Option<Arc<str>>)>,
    /// In a cluster that cannot decide yet, e.g. `mysql hostgroup 10: a:3306, b:3306`.
    pub(crate) several_writers: Option<String>,
    /// The log message if the hostgroup exceeds its `max_num_online_servers`.
    pub(crate) overfull: Option<String>,
    /// Names a member of a domain that has neither answered nor timed out yet.
    pub(crate) unprobed: Option<String>,
}

impl PlacedServers {
    /// The rows of `runtime_*_servers`: placed by roles, and SHUNNED by this node's observations.
    pub fn rows(&self) -> impl Iterator<Item = &[Value]> {
        let rows = self.hostgroups.iter().flat_map(|one| &one.rows);
        rows.map(Vec::as_slice)
    }

    /// Why this node keeps a server out of use in a hostgroup.
    pub fn trouble(&self, hostgroup: HostgroupId, server: &ServerAddress) -> Option<&str> {
        self.get(hostgroup)?.trouble(server)?.as_deref()
    }

    pub(crate) fn unprobed(&self) -> Option<String> {
        self.hostgroups.iter().find_map(|one| one.unprobed.clone())
    }

    fn get(&self, id: HostgroupId) -> Option<&PlacedHostgroup> {
        let at = self.hostgroups.binary_search_by_key(&id, |one| one.id);
        Some(&self.hostgroups[at.ok()?])
    }

    /// Takes the sorted hostgroups that were `placed` anew in `scope`, and logs what has changed.
    pub(crate) fn update(
        &mut self,
        protocol: Protocol,
        scope: Option<&Scope>,
        placed: Vec<PlacedHostgroup>,
    ) {
        let unknown = PlacedHostgroup::default();
        for now in &placed {
            now.log_changes(self.get(now.id).unwrap_or(&unknown));
        }
        let placed: Vec<_> = placed.into_iter().map(Arc::new).collect();
        let key = |one: &Arc<PlacedHostgroup>| (protocol, one.id);
        self.hostgroups = match scope {
            Some(scope) => replace_groups(&self.hostgroups, &scope.hostgroups, &placed, key).into(),
            None => placed.into(),
        };
    }
}

impl PlacedHostgroup {
    fn trouble(&self, server: &ServerAddress) -> Option<&Option<Arc<str>>> {
        let at = self.troubles.binary_search_by(|(own, _)| own.cmp(server));
        Some(&self.troubles[at.ok()?].1)
    }

    /// Logs each server that has gone out of use, or come back. The wording is ProxySQL's.
    fn log_changes(&self, before: &Self) {
        if let Some(writers) = &self.several_writers
            && self.several_writers != before.several_writers
        {
            tracing::error!(writers, "more than one server of a pair accepts writes");
        }
        if let Some(text) = &self.overfull
            && self.overfull != before.overfull
        {
            tracing::error!("{text}");
        }
        let hostgroup = self.id.0;
        for (server, trouble) in &self.troubles {
            match (before.trouble(server), trouble) {
                (Some(None), Some(why)) => {
                    tracing::warn!(%server, "Shunning server {server} from HG {hostgroup} on this node: {why}")
                }
                (Some(Some(_)), None) => {
                    tracing::info!(%server, "Re-enabling server {server} from HG {hostgroup} on this node")
                }
                _ => {}
            }
        }
    }
}
