//! A toxiproxy proxy for each directed pair of nodes, each node and database, and each traffic
//! port.
//!
//! Members and servers are entered by name, and each node's own `/etc/hosts` leads to its own proxies. The last byte of an address:
//! `i` is node i, `10i + j` its way to node j, `100 + i` its way to the databases, `200 + i` the clients' way to it.

use std::fmt;

use quorumsql_harness::servers::ToxiproxyServer;
use serde_json::{Value, json};

use quorumsql_harness::client::Protocol;

pub(super) const PROTOCOLS: [Protocol; 2] = [Protocol::Mysql, Protocol::Pgsql];

/// The addresses of a run.
#[derive(Clone)]
pub(super) struct AddressLayout {
    /// `127.A.B`
    pub(super) net: String,
    /// How many nodes are members throughout.
    pub(super) nodes: usize,
    pub(super) mysql_port: u16,
    pub(super) pgsql_port: u16,
    /// In the order of [`PROTOCOLS`].
    pub(super) replica_ports: Option<[u16; 2]>,
}

impl AddressLayout {
    /// The number of the further node that keeps joining and leaving.
    pub(super) fn guest(&self) -> usize {
        self.nodes + 1
    }

    pub(super) fn host(&self, node: usize) -> String {
        format!("{}.{node}", self.net)
    }

    /// Host and port of a link's proxy. The port is also that of its destination.
    pub(super) fn entrance(&self, link: Link) -> (String, u16) {
        match link {
            Link::Peer(from, to) => (self.host(10 * from + to), 6035),
            Link::Database(node, Protocol::Mysql) => (self.host(100 + node), self.mysql_port),
            Link::Database(node, Protocol::Pgsql) => (self.host(100 + node), self.pgsql_port),
            Link::Client(node, Protocol::Mysql) => (self.host(200 + node), 6033),
            Link::Client(node, Protocol::Pgsql) => (self.host(200 + node), 6133),
        }
    }

    /// The text of a node's `/etc/hosts`.
    pub(super) fn hosts_file(&self, node: usize) -> String {
        let mut text = format!(
            "127.0.0.1 localhost\n{} database\n",
            self.entrance(Link::Database(node, Protocol::Mysql)).0
        );
        for peer in 1..=self.guest() {
            let host = if peer == node {
                self.host(node)
            } else {
                self.entrance(Link::Peer(node, peer)).0
            };
            text += &format!("{host} node{peer}\n");
        }
        text
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Link {
    /// The connections that the first node opens to the second.
    Peer(usize, usize),
    Database(usize, Protocol),
    Client(usize, Protocol),
}

/// Shows the name of the link's proxy.
impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Peer(from, to) => write!(f, "node{from}-node{to}"),
            Self::Database(node, protocol) => write!(f, "node{node}-{protocol:?}"),
            Self::Client(node, protocol) => write!(f, "{protocol:?}-node{node}"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Toxic {
    Latency {
        ms: usize,
        jitter_ms: usize,
    },
    Bandwidth {
        kb_per_s: usize,
    },
    Slicer {
        bytes: usize,
    },
    Reset,
    Silence,
    /// Requests arrive, answers do not.
    LostAnswers,
}

impl fmt::Display for Toxic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latency { ms, jitter_ms: 0 } => write!(f, "latency of {ms} ms each way"),
            Self::Latency { ms, jitter_ms } => {
                write!(f, "latency of {ms} ± {jitter_ms} ms each way")
            }
            Self::Bandwidth { kb_per_s } => write!(f, "bandwidth of {kb_per_s} kB/s"),
            Self::Slicer { bytes } => write!(f, "slices of about {bytes} bytes"),
            Self::Reset => f.write_str("resets"),
            Self::Silence => f.write_str("silence"),
            Self::LostAnswers => f.write_str("lost answers"),
        }
    }
}

/// All proxies of a run.
pub(super) struct Links {
    layout: AddressLayout,
    server: ToxiproxyServer,
}

impl Links {
    pub(super) fn start(layout: &AddressLayout) -> anyhow::Result<Self> {
        let links = Self::among_nodes(layout)?;
        for node in 1..=layout.guest() {
            for protocol in PROTOCOLS {
                links.create(Link::Database(node, protocol))?;
                links.create(Link::Client(node, protocol))?;
            }
        }
        Ok(links)
    }

    fn among_nodes(layout: &AddressLayout) -> anyhow::Result<Self> {
        let links = Self {
            layout: layout.clone(),
            server: ToxiproxyServer::start(),
        };
        for node in 1..=layout.guest() {
            for peer in (1..=layout.guest()).filter(|peer| *peer != node) {
                links.create(Link::Peer(node, peer))?;
            }
        }
        Ok(links)
    }

    /// Applies to open and to new connections.
    pub(super) fn add_toxic(&self, link: Link, toxic: Toxic) -> anyhow::Result<()> {
        let both: &[&str] = &["upstream", "downstream"];
        let (kind, streams, attributes) = match toxic {
            Toxic::Latency { ms, jitter_ms } => {
                ("latency", both, json!({"latency": ms, "jitter": jitter_ms}))
            }
            Toxic::Bandwidth { kb_per_s } => ("bandwidth", both, json!({"rate": kb_per_s})),
            Toxic::Slicer { bytes } => (
                "slicer",
                both,
                json!({"average_size": bytes, "size_variation": bytes / 2, "delay": 100}),
            ),
            Toxic::Reset => ("reset_peer", &["upstream"][..], json!({"timeout": 0})),
            Toxic::Silence => ("timeout", both, json!({"timeout": 0})),
            Toxic::LostAnswers => ("timeout", &["downstream"][..], json!({"timeout": 0})),
        };
        for (name, _) in self.proxies(link) {
            for stream in streams {
                self.server.call(
                    "POST",
                    &format!("proxies/{name}/toxics"),
                    &json!({"type": kind, "stream": stream, "attributes": attributes}),
                )?;
            }
        }
        Ok(())
    }

    /// Replaces the proxy, which closes its connections. Removing a toxic instead can block toxiproxy 2.12 if the toxic holds data
    /// for a connection that has ended.
    pub(super) fn heal(&self, link: Link) -> anyhow::Result<()> {
        for (name, _) in self.proxies(link) {
            self.server
                .call("DELETE", &format!("proxies/{name}"), &Value::Null)?;
        }
        self.create(link)
    }

    fn create(&self, link: Link) -> anyhow::Result<()> {
        let (host, _) = self.layout.entrance(link);
        let destination = match link {
            Link::Peer(_, node) | Link::Client(node, _) => self.layout.host(node),
            Link::Database(..) => "127.0.0.1".into(),
        };
        for (name, port) in self.proxies(link) {
            let proxy = json!({"name": name, "listen": format!("{host}:{port}"), "upstream": format!("{destination}:{port}")});
            self.server.call("POST", "proxies", &proxy)?;
        }
        Ok(())
    }

    /// Name and port of each proxy of a link. A link to a database includes the replica.
    fn proxies(&self, link: Link) -> Vec<(String, u16)> {
        let mut proxies = vec![(link.to_string(), self.layout.entrance(link).1)];
        if let (Link::Database(_, protocol), Some(ports)) = (link, self.layout.replica_ports) {
            proxies.push((format!("{link}-replica"), ports[protocol as usize]));
        }
        proxies
    }
}
