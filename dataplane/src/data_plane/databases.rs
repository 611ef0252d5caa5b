//! The PostgreSQL pools by database, as clients name it: what PgBouncer's console asks and orders.

use std::net::SocketAddr;
use std::time::Duration;

use quorumsql_config::Protocol::Pgsql;
use quorumsql_config::{Paused, ServerAddress};
use quorumsql_servers::pool::{OpenConnection, TrafficReport};

use super::DataPlane;

impl DataPlane {
    /// The pauses in force. No connection to these databases is used that
    /// [`Self::connections_to`] does not count afterwards.
    #[must_use]
    pub fn paused(&self) -> Paused {
        self.plane.shared.rows.gate(Pgsql).paused()
    }

    /// Counts the connections to `database` (`None` = to any) that PAUSE waits for: those of the
    /// pools, and then all others.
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

    /// What these connections and their predecessors have carried.
    #[must_use]
    pub fn traffic_by_database(&self) -> TrafficReport {
        self.plane.shared.rows.ledger(Pgsql).traffic()
    }

    /// The DNS cache: each name with its addresses and the time until its next lookup.
    #[must_use]
    pub fn cached_names(&self) -> Vec<(ServerAddress, Vec<SocketAddr>, Duration)> {
        self.plane.shared.dialer.names[Pgsql.index()].list()
    }

    /// As [`Self::retire_connections`], for one database.
    pub async fn retire_connections_to(&self, database: &str) {
        let shared = &self.plane.shared;
        shared.rows.gate(Pgsql).retire(Some(database));
        let mut swept = shared.ask(|ctx| ctx.sweep_pools()).await;
        while swept.recv().await.is_some() {}
    }
}
