//! All server rows, by hostgroup and by server.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorumsql_config::{HostgroupId, Protocol, Server, ServerAddress};

use super::row::ServerRow;

#[derive(Debug, Default)]
pub(super) struct Registry {
    by_key: BTreeMap<(Protocol, HostgroupId, ServerAddress), Arc<ServerRow>>,
    by_server: HashMap<(Protocol, ServerAddress), Vec<Arc<ServerRow>>>,
}

impl Registry {
    /// All rows, sorted by protocol, hostgroup and address.
    pub(super) fn values(&self) -> impl ExactSizeIterator<Item = &Arc<ServerRow>> {
        self.by_key.values()
    }

    pub(super) fn get(
        &self,
        protocol: Protocol,
        hostgroup: HostgroupId,
        server: &ServerAddress,
    ) -> Option<&Arc<ServerRow>> {
        self.by_key.get(&(protocol, hostgroup, server.clone()))
    }

    pub(super) fn of_hostgroup(
        &self,
        (protocol, hostgroup): (Protocol, HostgroupId),
    ) -> impl Iterator<Item = &Arc<ServerRow>> {
        let first = ServerAddress {
            host: Arc::default(),
            port: 0,
        };
        let rows = self.by_key.range((protocol, hostgroup, first)..);
        rows.map(|(_, row)| row)
            .take_while(move |row| (row.protocol, row.hostgroup()) == (protocol, hostgroup))
    }

    /// The rows of a server in all hostgroups.
    pub(super) fn of_server(
        &self,
        protocol: Protocol,
        address: &ServerAddress,
    ) -> &[Arc<ServerRow>] {
        let rows = self.by_server.get(&(protocol, address.clone()));
        rows.map_or(&[], Vec::as_slice)
    }

    /// Returns the row of `server`, creating it if necessary.
    pub(super) fn find(
        &mut self,
        protocol: Protocol,
        server: &Server,
        workers: usize,
    ) -> Arc<ServerRow> {
        static LAST_ID: AtomicU64 = AtomicU64::new(0);
        let key = (protocol, server.hostgroup, server.address.clone());
        let row = self.by_key.entry(key).or_insert_with(|| {
            let siblings = (self.by_server.entry((protocol, server.address.clone()))).or_default();
            let id = LAST_ID.fetch_add(1, Ordering::Relaxed) + 1;
            let sibling = siblings.first().map(Arc::as_ref);
            let row = Arc::new(ServerRow::new(id, sibling, protocol, server, workers));
            siblings.push(Arc::clone(&row));
            row
        });
        Arc::clone(row)
    }

    /// Forgets the rows that have been removed and have no connections.
    pub(super) fn forget_removed(&mut self) {
        self.by_key.retain(|_, row| row.is_shown());
        self.by_server.retain(|(protocol, address), rows| {
            let key = |row: &ServerRow| (*protocol, row.hostgroup(), address.clone());
            rows.retain(|row| self.by_key.contains_key(&key(row)));
            !rows.is_empty()
        });
    }
}
