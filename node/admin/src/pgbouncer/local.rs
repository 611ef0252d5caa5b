//! This node's part of the console's lists, in the form that is sent to the asking node.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorumsql_config::{HostgroupId, Placement, Protocol, ServerAddress, ServerStatus};
use quorumsql_dataplane::DataPlane;
use quorumsql_observe::stats::inventory::{ConnectionEnds, IdleRow, SessionRow};
use quorumsql_servers::pool::{OpenConnection, Traffic};
use serde::{Deserialize, Serialize};

use crate::context::Context;

/// The clients and connections of one user in one database. Clients that have not logged in have
/// neither name. A database without a user only records that the database has been used.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Pool {
    pub(super) database: String,
    pub(super) user: String,
    /// The lowest hostgroup for which a connection was opened.
    pub(super) hostgroup: Option<u32>,
    pub(super) active_clients: u64,
    pub(super) waiting_clients: u64,
    pub(super) active_servers: u64,
    pub(super) idle_servers: u64,
    pub(super) new_servers: u64,
    pub(super) longest_wait: Duration,
}

/// A row of `SHOW CLIENTS` or `SHOW SERVERS`. Times are seconds since 1970.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Socket {
    pub(super) is_server: bool,
    pub(super) user: String,
    pub(super) database: String,
    pub(super) state: String,
    pub(super) remote: (String, u16),
    pub(super) local: (String, u16),
    pub(super) connected: u64,
    pub(super) requested: u64,
    pub(super) wait: Duration,
    pub(super) is_retired: bool,
    pub(super) id: String,
    pub(super) link: String,
    pub(super) pid: u32,
    pub(super) tls: String,
    pub(super) application_name: String,
    /// `logical` or `physical`.
    pub(super) replication: Option<String>,
    /// The number of prepared statements.
    pub(super) statements: u64,
}

impl Socket {
    /// Whether this is a client that has or awaits a server, or a server connection that is not idle.
    pub(super) fn is_in_use(&self) -> bool {
        if self.is_server {
            self.state != "idle"
        } else {
            self.state == "waiting" || !self.link.is_empty()
        }
    }
}

/// An entry of the DNS cache.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DnsHost {
    pub(super) name: String,
    /// Seconds until the next lookup.
    pub(super) ttl: u64,
    pub(super) addresses: Vec<String>,
}

/// The traffic of one database. The counters are in the order of `SHOW STATS_TOTALS`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DatabaseStats {
    pub(super) database: String,
    pub(super) total: [u64; 7],
    pub(super) recent: [u64; 7],
    /// The counters that later versions of PgBouncer have added.
    pub(super) later_total: [u64; 4],
    pub(super) later_recent: [u64; 4],
    /// The length of time that `recent` covers.
    pub(super) period: Duration,
}

/// The progress of a PAUSE on one node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Drain {
    pub(crate) is_paused: bool,
    pub(crate) connections: usize,
    /// The node has had a connection to the database.
    pub(crate) is_known: bool,
}

/// A snapshot of this node's sessions and server connections.
pub(super) struct Census {
    sessions: Vec<SessionRow>,
    connections: Vec<OpenConnection>,
    idle: HashMap<Ends, IdleRow>,
    placement: Arc<Placement>,
    now: Duration,
}

/// The key of a server connection: the server, the local port, and the server's process id.
type Ends = (ServerAddress, Option<u16>, Option<u32>);

fn ends(ends: &ConnectionEnds) -> Ends {
    (ends.address.clone(), ends.local.port(), ends.id)
}

fn is_waiting(session: &SessionRow) -> bool {
    session.command == "Connect"
}

fn replication(session: &SessionRow) -> Option<String> {
    let kind = session.command.strip_suffix(" replication")?;
    Some(kind.to_ascii_lowercase())
}

/// The session id, which KILL accepts.
fn client_id(session: &SessionRow) -> String {
    session.id.to_string()
}

fn server_id(context: &Context, connection: &OpenConnection) -> String {
    format!("{}-{}", context.consensus.identity().node_id, connection.id)
}

impl Census {
    pub(super) async fn take(plane: &DataPlane) -> Self {
        Self::with(plane, plane.sessions(Protocol::Pgsql).await).await
    }

    /// A census without most idle clients, which is enough for questions about server connections.
    pub(super) async fn of_servers(plane: &DataPlane) -> Self {
        Self::with(plane, plane.active_sessions(Protocol::Pgsql, 0).await).await
    }

    async fn with(plane: &DataPlane, sessions: Vec<SessionRow>) -> Self {
        let idle = plane.idle_connections(Protocol::Pgsql).await;
        let mut connections = plane.open_connections();
        connections.sort_by_key(|connection| connection.id);
        Self {
            sessions,
            connections,
            idle: idle.into_iter().map(|row| (ends(&row.ends), row)).collect(),
            placement: plane.placement(),
            now: UNIX_EPOCH.elapsed().unwrap_or_default(),
        }
    }

    fn ago(&self, time: Duration) -> u64 {
        self.now.saturating_sub(time).as_secs()
    }

    fn idle_row(&self, connection: &OpenConnection) -> Option<&IdleRow> {
        self.idle.get(&ends(&connection.ends.as_ref()?.0))
    }

    /// Whether the connection will be closed on release: an operator has retired the connection, or
    /// has taken the server offline or out of `hostgroup` (`None` = unknown).
    fn is_close_needed(&self, connection: &OpenConnection, hostgroup: Option<HostgroupId>) -> bool {
        let has_server = self
            .placement
            .servers(Protocol::Pgsql)
            .iter()
            .any(|server| {
                server.address == connection.address
                    && hostgroup.is_none_or(|hostgroup| hostgroup == server.hostgroup)
                    && !matches!(
                        server.status,
                        ServerStatus::OfflineSoft | ServerStatus::OfflineHard
                    )
            });
        connection.is_retired || !has_server
    }

    /// Counts the connections to `database` (`None` = to any) that WAIT_CLOSE waits for.
    pub(super) fn closing(&self, context: &Context, database: Option<&str>) -> usize {
        let is_awaited = |socket: &&Socket| {
            socket.is_retired && database.is_none_or(|name| name == socket.database)
        };
        self.servers(context).iter().filter(is_awaited).count() + predecessors(context)
    }

    pub(super) fn pools(&self, plane: &DataPlane) -> Vec<Pool> {
        let used = plane.traffic_by_database().databases;
        let mut pools: BTreeMap<_, _> = used
            .keys()
            .map(|database| ((&**database, ""), Pool::default()))
            .collect();
        for session in &self.sessions {
            let origin = session.origin.as_deref();
            let names = origin.map_or(("", ""), |origin| (&*origin.schema, &*origin.user));
            let pool = pools.entry(names).or_default();
            if is_waiting(session) {
                pool.waiting_clients += 1;
                pool.longest_wait = pool.longest_wait.max(session.time);
            } else {
                pool.active_clients += 1;
            }
        }
        for connection in &self.connections {
            let pool = pools
                .entry((&connection.database, &connection.user))
                .or_default();
            pool.hostgroup = pool
                .hostgroup
                .into_iter()
                .chain([connection.hostgroup.0])
                .min();
            match (&connection.ends, self.idle_row(connection)) {
                (None, _) => pool.new_servers += 1,
                (_, None) => pool.active_servers += 1,
                (_, Some(_)) => pool.idle_servers += 1,
            }
        }
        let named = |((database, user), pool): ((&str, &str), Pool)| Pool {
            database: database.into(),
            user: user.into(),
            ..pool
        };
        pools.into_iter().map(named).collect()
    }

    /// The clients. Clients that use or await a server come first, in case the list is truncated.
    pub(super) fn clients(mut self, context: &Context) -> Vec<Socket> {
        self.sessions
            .sort_by_key(|session| (session.summary.hostgroup.is_none(), session.id));
        let connections: HashMap<_, _> = (self.connections.iter())
            .filter_map(|open| Some((ends(&open.ends.as_ref()?.0), open)))
            .collect();
        let socket = |session: &SessionRow| {
            let origin = session.origin.as_deref()?;
            let held = session
                .server
                .as_ref()
                .and_then(|held| connections.get(&ends(held)));
            Some(Socket {
                user: origin.user.to_string(),
                database: origin.schema.to_string(),
                state: if is_waiting(session) {
                    "waiting"
                } else {
                    "active"
                }
                .into(),
                remote: (session.client.host(), session.client.port().unwrap_or(0)),
                local: (origin.proxy_addr.to_string(), origin.proxy_port),
                connected: self.ago(session.age),
                requested: self.ago(session.time),
                wait: if is_waiting(session) {
                    session.time
                } else {
                    Duration::ZERO
                },
                id: client_id(session),
                link: held.map_or_else(String::new, |held| server_id(context, held)),
                tls: session.tls.into(),
                application_name: session.application_name.clone(),
                replication: replication(session),
                statements: session.summary.statements.into(),
                ..Socket::default()
            })
        };
        self.sessions.iter().filter_map(socket).collect()
    }

    pub(super) fn servers(&self, context: &Context) -> Vec<Socket> {
        let holders: HashMap<_, _> = (self.sessions.iter())
            .filter_map(|session| Some((ends(session.server.as_ref()?), session)))
            .collect();
        let socket = |connection: &OpenConnection| {
            let (own, tls) = connection.ends.clone().unzip();
            let holder = own.as_ref().and_then(|own| holders.get(&ends(own)));
            let idle = self.idle_row(connection);
            let idle_for = idle.map(|idle| idle.idle);
            let hostgroup = holder.and_then(|session| session.summary.hostgroup);
            let hostgroup = hostgroup.or(idle.map(|idle| idle.hostgroup));
            let statements = holder.map(|session| session.server_statements);
            let statements = statements.or(idle.map(|idle| idle.statements));
            let state = match (&own, idle_for) {
                (None, _) => "new",
                (_, None) => "active",
                (_, Some(_)) => "idle",
            };
            let last_use = holder.map(|session| session.time).or(idle_for);
            let local = own
                .as_ref()
                .map(|own| (own.local.host(), own.local.port().unwrap_or(0)));
            Socket {
                is_server: true,
                user: connection.user.clone(),
                database: connection.database.clone(),
                state: state.into(),
                remote: (connection.address.host.to_string(), connection.address.port),
                local: local.unwrap_or_default(),
                connected: self.ago(connection.age),
                requested: self.ago(last_use.unwrap_or(connection.age)),
                wait: Duration::ZERO,
                is_retired: self.is_close_needed(connection, hostgroup),
                id: server_id(context, connection),
                link: holder.map_or_else(String::new, |session| client_id(session)),
                pid: own.and_then(|own| own.id).unwrap_or(0),
                tls: tls.unwrap_or_default().into(),
                application_name: holder
                    .map_or_else(String::new, |session| session.application_name.clone()),
                replication: holder.and_then(|session| replication(session)),
                statements: statements.unwrap_or(0) as u64,
            }
        };
        self.connections.iter().map(socket).collect()
    }
}

pub(super) fn stats(plane: &DataPlane) -> Vec<DatabaseStats> {
    // PgBouncer "receives" what clients send, and "sends" what servers answer.
    let counters = |of: Traffic| {
        [
            of.transactions,
            of.queries,
            of.bytes_sent,
            of.bytes_recv,
            of.transaction_micros,
            of.query_micros,
            of.wait_micros,
        ]
    };
    let later = |of: Traffic| [of.assignments, of.client_parses, of.server_parses, of.binds];
    let report = plane.traffic_by_database();
    let stats = |(database, [total, recent]): (String, [Traffic; 2])| DatabaseStats {
        database,
        total: counters(total),
        recent: counters(recent),
        later_total: later(total),
        later_recent: later(recent),
        period: report.recent,
    };
    report.databases.into_iter().map(stats).collect()
}

pub(super) fn dns_hosts(plane: &DataPlane) -> Vec<DnsHost> {
    let names = plane.cached_names().into_iter();
    let hosts = names.map(|(server, addresses, left)| DnsHost {
        name: server.host.to_string(),
        ttl: left.as_secs(),
        addresses: addresses.iter().map(ToString::to_string).collect(),
    });
    hosts.collect()
}

/// 1 while the old process of a restart still runs, because that process may have connections; else
/// 0.
fn predecessors(context: &Context) -> usize {
    let operator = context.facts.operator();
    usize::from(operator.is_some_and(|node| node.runtime.has_predecessor()))
}

pub(super) fn drain(context: &Context, database: Option<&str>) -> Drain {
    let plane = &context.dataplane;
    let predecessors = predecessors(context);
    // The pause is read before the count, because a count of 0 is final only if the pause was
    // already in force.
    let paused = plane.paused();
    Drain {
        is_paused: database.map_or(paused.all, |name| paused.databases.contains(name)),
        connections: plane.connections_to(database) + predecessors,
        is_known: database
            .is_none_or(|name| plane.traffic_by_database().databases.contains_key(name)),
    }
}
