//! A primary with a replica, and in front of them a peer and a node that `ctl setup` has configured.

use std::any::Any;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use quorumsql_harness::cluster::{binary, own_net};
use quorumsql_harness::demo_client::DemoClient;
use quorumsql_harness::process::{Process, free_port};
use quorumsql_harness::servers::{HaProxy, MariaDb, PgBouncer, Postgres};
use tokio::runtime::Runtime;

use super::node::Node;
use crate::delay::DelayRelay;
use crate::load;
use crate::report::median;
use crate::rig::{BEFORE, DIRECT, HAPROXY, NODE, PGBOUNCER, Protocol, Way};

const LOOPBACK: &str = "127.0.0.1";
/// The round trips whose median is a way's latency.
const PINGS: usize = 300;

/// A primary and a replica without delay, with the tables of the loads.
pub(super) struct Pair {
    protocol: Protocol,
    /// The primary's port comes first.
    pub(super) ports: [u16; 2],
    primary_pid: u32,
    _servers: Box<dyn Any>,
}

impl Pair {
    pub(super) fn start(protocol: Protocol) -> anyhow::Result<Self> {
        let prepare = |port| load::prepare(protocol, &Way::plain(DIRECT, LOOPBACK.into(), port));
        let (ports, primary_pid, servers): (_, _, Box<dyn Any>) = match protocol {
            Protocol::Mysql => {
                let [primary, replica] = MariaDb::replicated();
                prepare(primary.port)?;
                replica.catch_up(&primary);
                let ports = [primary.port, replica.port];
                let pid = primary.process.pid();
                (ports, pid, Box::new([replica, primary]))
            }
            Protocol::Pgsql => {
                let primary = Postgres::start(&[
                    "max_connections=2000",
                    "shared_preload_libraries=pg_stat_statements",
                ]);
                let _created = primary.root("demo", "CREATE EXTENSION pg_stat_statements");
                prepare(primary.port)?;
                let replica = primary.standby();
                let ports = [primary.port, replica.port];
                let pid = primary.process.pid();
                (ports, pid, Box::new([replica, primary]))
            }
        };
        Ok(Self {
            protocol,
            ports,
            primary_pid,
            _servers: servers,
        })
    }
}

/// The proxies of a pair, at one distance from it. All are stopped on drop.
pub(super) struct Site {
    pub(super) node: Way,
    pub(super) peer: Way,
    delay: Duration,
    pub(super) process: Node,
    _peer: Box<dyn Any>,
    /// The relay, and the delay that it adds each way on an idle machine.
    relay: Option<(DelayRelay, Duration)>,
}

impl Site {
    /// The peer is the build `against` with the same split, if that is given.
    pub(super) fn start(
        runtime: &Runtime,
        pair: &Pair,
        delay: Duration,
        against: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let protocol = pair.protocol;
        let net = own_net();
        let (servers_host, peer_target, relay) = if delay.is_zero() {
            (LOOPBACK.to_owned(), pair.ports[0], None)
        } else {
            let host = format!("{net}.2");
            let port = free_port();
            let relay = runtime.block_on(start_relay(pair, &host, port, delay))?;
            (host, port, Some(relay))
        };
        let way = |name, host: &str, port, process: &Process| Way {
            pid: Some(process.pid()),
            server_pid: Some(pair.primary_pid),
            ..Way::plain(name, host.into(), port)
        };
        let start_node = |name, program: &Path, host: String| {
            let node = Node::start(program, &host, protocol)?;
            node.set_up(&servers_host, &pair.ports)?;
            anyhow::Ok((way(name, &host, protocol.node_port(), &node.process), node))
        };
        let (peer, peer_process): (_, Box<dyn Any>) = match (against, protocol) {
            (Some(other), _) => {
                let (way, node) = start_node(BEFORE, other, format!("{net}.3"))?;
                (way, Box::new(node))
            }
            (None, Protocol::Mysql) => {
                let peer = HaProxy::start(&format!("{LOOPBACK}:{peer_target}"));
                (
                    way(HAPROXY, LOOPBACK, peer.port, &peer.process),
                    Box::new(peer),
                )
            }
            (None, Protocol::Pgsql) => {
                let peer = PgBouncer::start(peer_target);
                (
                    way(PGBOUNCER, LOOPBACK, peer.port, &peer.process),
                    Box::new(peer),
                )
            }
        };
        let (node, process) = start_node(NODE, &binary(), format!("{net}.1"))?;
        Ok(Self {
            node,
            peer,
            delay,
            process,
            _peer: peer_process,
            relay,
        })
    }

    pub(super) fn delay_name(&self) -> String {
        match self.relay {
            Some(_) => format!("{} ms", milliseconds(self.delay)),
            None => "none".into(),
        }
    }

    /// A sentence on the delay that was really reached.
    pub(super) fn describe_delay(&self) -> Option<String> {
        let (relay, reached) = self.relay.as_ref()?;
        Some(format!(
            "The relay added {:.2} ms each way when idle, and was {:.2} ms late on average under load.",
            milliseconds(*reached),
            milliseconds(relay.take_lateness()),
        ))
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

/// Puts both servers at `host`, and the primary also at `peer_port` of loopback. The ports stay the
/// same, so that setup sees that the replica follows the primary. Returns the relay and the delay
/// achieved.
async fn start_relay(
    pair: &Pair,
    host: &str,
    peer_port: u16,
    delay: Duration,
) -> anyhow::Result<(DelayRelay, Duration)> {
    let [primary, replica] = pair.ports;
    let mut routes = Vec::new();
    for (address, target) in [
        ((host, primary), primary),
        ((host, replica), replica),
        ((LOOPBACK, peer_port), primary),
    ] {
        let target = SocketAddr::from((Ipv4Addr::LOCALHOST, target));
        routes.push((TcpListener::bind(address)?, target));
    }
    let relay = DelayRelay::start(routes, delay)?;
    let direct = round_trip(pair.protocol, primary).await?;
    let added = async || {
        let relayed = round_trip(pair.protocol, peer_port).await?;
        anyhow::Ok(relayed.saturating_sub(direct) / 2)
    };
    // The relay's own wake-ups are part of the delay. A busy machine must not shorten it by much.
    let excess = added().await?.saturating_sub(delay);
    relay.set_hold(delay - excess.min(delay / 2));
    let reached = added().await?;
    relay.take_lateness();
    Ok((relay, reached))
}

async fn round_trip(protocol: Protocol, port: u16) -> anyhow::Result<Duration> {
    let mut client = DemoClient::connect(protocol, LOOPBACK, port).await?;
    let mut seconds = Vec::new();
    for _ in 0..PINGS {
        let sent = Instant::now();
        client.read("SELECT 1").await?;
        seconds.push(sent.elapsed().as_secs_f64());
    }
    Ok(Duration::from_secs_f64(median(seconds)))
}
