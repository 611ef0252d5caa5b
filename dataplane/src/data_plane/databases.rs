//! The PostgreSQL pools by client-side database name, for PgBouncer's console.

use std::net::SocketAddr;
use std::time::Duration;

use quorumsql_config::Protocol::Pgsql;
use quorumsql_config::{Paused, ServerAddress};
use quorumsql_servers::pool::{OpenConnection, TrafficReport};

use super::DataPlane;
use crate::NamedConnections;
use crate::weak_commits::WeakCommits;

impl DataPlane {
    /// The pauses in force. A later [`Self::connections_to`] counts every connection that is still
    /// in use to these databases.
    #[must_use]
    pub fn paused(&self) -> Paused {
        self.plane.shared.rows.gate(Pgsql).paused()
    }

    /// Counts the connections that PAUSE waits for, to `database` or with `None` to any: first the
    /// pools' connections, then all others.
    #[must_use]
    pub fn connections_to(&self, database: Option<&str>) -> usize {
        let rows = &self.plane.shared.rows;
        // The pools come first: a session with a connection may still start a catalog reader.
        match rows.ledger(Pgsql).count(database) {
            0 => rows.gate(Pgsql).uses(database),
            pooled => pooled,
        }
    }

    /// The connections of the pools: idle, in use, being opened or being closed.
    #[must_use]
    pub fn open_connections(&self) -> Vec<OpenConnection> {
        let rows = &self.plane.shared.rows;
        rows.ledger(Pgsql).connections(rows.gate(Pgsql))
    }

    /// The traffic of all present and past pool connections, by database.
    #[must_use]
    pub fn traffic_by_database(&self) -> TrafficReport {
        self.plane.shared.rows.ledger(Pgsql).traffic()
    }

    /// The connections that custom settings have made unfit for other clients, by user.
    #[must_use]
    pub fn named_connections(&self) -> Vec<NamedConnections> {
        self.plane.shared.named_connections.list()
    }

    /// The users whose sessions have recently lowered `synchronous_commit`.
    #[must_use]
    pub fn weak_commits(&self) -> Vec<WeakCommits> {
        self.plane.shared.weak_committers.list()
    }

    /// The DNS cache: each name with its addresses and the time until its next lookup.
    #[must_use]
    pub fn cached_names(&self) -> Vec<(ServerAddress, Vec<SocketAddr>, Duration)> {
        self.plane.shared.dialer.names[Pgsql.index()].list()
    }

    /// Like [`Self::retire_connections`], for one database.
    pub async fn retire_connections_to(&self, database: &str) {
        let shared = &self.plane.shared;
        shared.rows.gate(Pgsql).retire(Some(database));
        let mut swept = shared.ask(|ctx| ctx.sweep_pools()).await;
        while swept.recv().await.is_some() {}
    }
}
