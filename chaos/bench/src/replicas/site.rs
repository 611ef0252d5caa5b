//! A primary and its replicas, each in a control group, behind a node and Pgpool-II.

use quorumsql_harness::cluster::{binary, own_net};
use quorumsql_harness::process::Process;
use quorumsql_harness::servers::{MariaDb, Pgpool, Postgres};

use super::cgroup::Cgroup;
use super::probe;
use crate::load::{self, Load};
use crate::rig::{DIRECT, NODE, PGPOOL, Protocol, Way};
use crate::split::node::Node;
use crate::usage::family_seconds;

const LOOPBACK: &str = "127.0.0.1";

/// The primary, followed by its replicas.
enum Servers {
    MariaDb(Vec<MariaDb>),
    Postgres(Vec<Postgres>),
}

impl Servers {
    fn start(protocol: Protocol, replicas: usize) -> Self {
        match (protocol, replicas) {
            (Protocol::Mysql, 0) => Self::MariaDb(MariaDb::replicated::<1>().into()),
            (Protocol::Mysql, 1) => Self::MariaDb(MariaDb::replicated::<2>().into()),
            (Protocol::Mysql, _) => Self::MariaDb(MariaDb::replicated::<3>().into()),
            (Protocol::Pgsql, _) => {
                let mut servers = vec![Postgres::start(&["max_connections=2000"])];
                for _ in 0..replicas {
                    servers.push(servers[0].standby());
                }
                Self::Postgres(servers)
            }
        }
    }

    fn ports_and_pids(&self) -> (Vec<u16>, Vec<u32>) {
        match self {
            Self::MariaDb(all) => all.iter().map(|it| (it.port, it.process.pid())).unzip(),
            Self::Postgres(all) => all.iter().map(|it| (it.port, it.process.pid())).unzip(),
        }
    }

    fn catch_up(&self) {
        match self {
            Self::MariaDb(all) => all[1..].iter().for_each(|it| it.catch_up(&all[0])),
            Self::Postgres(all) => all[1..].iter().for_each(|it| it.catch_up(&all[0])),
        }
    }
}

/// Each number of replicas has a site, so that no primary pays for replicas that get no reads.
pub(super) struct Site {
    pub(super) replicas: usize,
    pub(super) node_way: Way,
    pub(super) peer_way: Option<Way>,
    pub(super) node: Node,
    _peer: Option<Pgpool>,
    servers: Servers,
    /// Dropped after the servers, when the groups are empty.
    cgroups: Vec<Cgroup>,
}

impl Site {
    /// Starts up to two replicas, and Pgpool-II if `peer_clients` gives its number of clients.
    pub(super) fn start(
        protocol: Protocol,
        replicas: usize,
        peer_clients: Option<usize>,
    ) -> anyhow::Result<Self> {
        let servers = Servers::start(protocol, replicas);
        let (ports, pids) = servers.ports_and_pids();
        let direct = Way::plain(DIRECT, LOOPBACK.into(), ports[0]);
        load::prepare(protocol, &direct)?;
        probe::prepare(protocol, &direct)?;
        servers.catch_up();
        let host = format!("{}.1", own_net());
        let node = Node::start(&binary(), &host, protocol)?;
        node.set_up(LOOPBACK, &ports)?;
        let peer = peer_clients.map(|clients| Pgpool::start(&ports, clients));
        let way = |name, host, port, process: &Process| Way {
            pid: Some(process.pid()),
            ..Way::plain(name, host, port)
        };
        Ok(Self {
            replicas,
            node_way: way(NODE, host, protocol.node_port(), &node.process),
            peer_way: (peer.as_ref()).map(|it| way(PGPOOL, LOOPBACK.into(), it.port, &it.process)),
            cgroups: pids
                .into_iter()
                .map(Cgroup::around)
                .collect::<Result<_, _>>()?,
            node,
            _peer: peer,
            servers,
        })
    }

    /// Makes the proxies open their server connections. With `session`, reads go to all servers.
    pub(super) fn fill_pools(&self, load: &Load) -> anyhow::Result<()> {
        self.node.set_level("session")?;
        for way in self.peer_way.iter().chain([&self.node_way]) {
            load.run(way)?;
        }
        self.catch_up();
        Ok(())
    }

    /// Gives each server so many percent of a core, or lifts the caps.
    pub(super) fn cap(&self, percent: Option<u16>) -> anyhow::Result<()> {
        self.cgroups.iter().try_for_each(|group| group.cap(percent))
    }

    /// Waits until the replicas have all of the primary's writes.
    pub(super) fn catch_up(&self) {
        self.servers.catch_up();
    }

    /// The processor time of each server since its start.
    pub(super) fn server_seconds(&self) -> anyhow::Result<Vec<f64>> {
        let (_, pids) = self.servers.ports_and_pids();
        pids.into_iter().map(family_seconds).collect()
    }
}
