//! A server, and the ways to that server: directly, through other proxies, through a node on each
//! I/O driver, and through nodes of another build or with other settings.

use std::any::Any;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use clap::Args;
use quorumsql_harness::certificates::{Authority, Certified, Files, Validity};
pub(crate) use quorumsql_harness::client::Protocol;
use quorumsql_harness::cluster::{Demo, binary};
use quorumsql_harness::process::run;
use quorumsql_harness::servers::{
    HaProxy, MariaDb, MysqlRouter, Odyssey, PeerOptions, PgBouncer, Postgres,
};
use quorumsql_harness::{admin, own_file};

use super::delay::{DelayRelay, Route};
use super::load;
use super::pooler::Pooler;

/// The file, among a way's TLS files, that makes sysbench and pgbench exchange keys by X25519.
/// That is OpenSSL's default, but a machine's own settings may prefer a curve that costs a login
/// twice as much. PostgreSQL itself accepts only P-256.
pub(crate) const CLIENT_OPENSSL_CONF: &str = "client.cnf";
const X25519_FIRST: &str = "openssl_conf = init\n[init]\nssl_conf = ssl\n[ssl]\nsystem_default = tls\n[tls]\nGroups = X25519:P-256\n";
pub(crate) const ONE_WORKER: (&str, &str) = ("QUORUMSQL_NODE__THREADS", "1");
pub(crate) const DRIVER_VARIABLE: &str = "QUORUMSQL_NODE__IO";

/// A node's I/O driver.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Driver {
    IoUring,
    Epoll,
}

impl Driver {
    fn name(self) -> &'static str {
        match self {
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        }
    }
}

/// A way's part in a comparison. The driver is `None` for a node that chooses the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Direct,
    /// Another proxy.
    Peer,
    /// The way whose figures are divided by the figures of the other ways.
    Subject(Option<Driver>),
    /// A way that stays in the comparison to the last round, such as another build.
    Baseline(Option<Driver>),
}

impl Role {
    /// Whether this way's figures are divided by the other's.
    pub(crate) fn is_compared_with(self, other: Self) -> bool {
        match (self, other) {
            (Self::Subject(_), Self::Direct | Self::Peer) => true,
            (Self::Subject(own), Self::Baseline(other)) => own == other,
            _ => false,
        }
    }

    /// Whether a rig's way of this role leads through a node.
    pub(crate) fn is_node(self) -> bool {
        matches!(self, Self::Subject(_) | Self::Baseline(_))
    }
}

/// An address that leads to the server.
#[derive(Clone, Debug)]
pub(crate) struct Way {
    pub(crate) name: &'static str,
    pub(crate) role: Role,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The process in between; `None` = directly.
    pub(crate) pid: Option<u32>,
    /// The database server, if the benchmark measures the server's processor time.
    pub(crate) server_pid: Option<u32>,
    /// Whether prepared statements get through.
    pub(crate) prepared: bool,
    /// Clients speak TLS, with the files of this directory.
    pub(crate) tls: Option<PathBuf>,
}

impl Way {
    /// A way without TLS that carries prepared statements. No process on it is measured.
    pub(crate) fn plain(name: &'static str, host: String, port: u16) -> Self {
        Self {
            name,
            role: Role::Direct,
            host,
            port,
            pid: None,
            server_pid: None,
            prepared: true,
            tls: None,
        }
    }
}

/// The names of the ways in the tables.
pub(crate) const DIRECT: &str = "direct";
pub(crate) const HAPROXY: &str = "HAProxy";
pub(crate) const PGBOUNCER: &str = "PgBouncer";
pub(crate) const ODYSSEY: &str = "Odyssey";
pub(crate) const PGPOOL: &str = "Pgpool-II";
pub(crate) const ROUTER: &str = "Router";
pub(crate) const NODE: &str = "node";
/// A node of the build with which this one is compared.
pub(crate) const BEFORE: &str = "before";

/// Which ways take part, besides the node. The parts split and replicas have their own ways.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Field {
    /// Another build of the node, which has its turns wherever peers have, except in the part replicas. In the part split it takes the peer's place, with `strong` reads.
    #[arg(long, value_name = "BINARY")]
    pub(crate) against: Option<PathBuf>,
    /// The same for a node with this variable in its environment, such as QUORUMSQL_NODE__THREADS=1. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = assignment)]
    variant: Vec<(String, String)>,
    /// A further PostgreSQL pooler, for loads without TLS. The shell's COMMAND must become the pooler: on $PORT of 127.0.0.1, in front of the port $SERVER, with $POOL connections for the user, password and database `demo`. May be repeated.
    #[arg(long, value_name = "NAME=COMMAND", value_parser = assignment)]
    pooler: Vec<(String, String)>,
    /// Ways that are left out: direct, HAProxy, PgBouncer, Odyssey, Pgpool-II, Router, Patroni, and nodes on io_uring or epoll.
    #[arg(long, value_delimiter = ',', value_name = "WAYS")]
    without: Vec<String>,
    /// The node runs on the default driver, instead of on each driver.
    #[arg(skip)]
    has_default_driver: bool,
    #[arg(skip)]
    has_one_worker: bool,
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("it has no `=`")?;
    Ok((name.into(), value.into()))
}

impl Field {
    /// Chooses a single node on the default driver, for parts that compare settings of the node.
    pub(crate) fn without_peers() -> Self {
        let field = Self::default().with_default_driver();
        field.without(&[HAPROXY, PGBOUNCER, ODYSSEY, ROUTER])
    }

    pub(crate) fn without(mut self, names: &[&str]) -> Self {
        self.without.extend(names.iter().map(|&name| name.into()));
        self
    }

    pub(crate) fn with_default_driver(mut self) -> Self {
        self.has_default_driver = true;
        self
    }

    pub(crate) fn with_one_worker(mut self) -> Self {
        self.has_one_worker = true;
        self
    }

    pub(crate) fn includes(&self, name: &str) -> bool {
        !self.without.iter().any(|it| it.eq_ignore_ascii_case(name))
    }

    pub(crate) fn has(&self, program: &str, name: &str) -> bool {
        self.includes(name) && wanted(program, name)
    }

    fn drivers(&self) -> Vec<Option<Driver>> {
        if self.has_default_driver {
            return vec![None];
        }
        let drivers = [Driver::IoUring, Driver::Epoll].into_iter();
        let drivers = drivers.filter(|driver| self.includes(driver.name()));
        drivers.map(Some).collect()
    }
}

/// The side of the proxies on which TLS is spoken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TlsSide {
    Clients,
    Servers,
}

/// The TLS and pooling that all proxies of a rig provide. HAProxy can provide neither.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Duty {
    pub(crate) tls: Option<TlsSide>,
    /// All clients share so many server connections.
    pub(crate) connections: Option<u32>,
    /// The certificate's key is RSA-2048 instead of ECDSA P-256.
    pub(crate) has_rsa_key: bool,
}

/// A server and all proxies in front of the server. A drop stops everything.
pub(crate) struct Rig {
    pub(crate) protocol: Protocol,
    /// Direct first, then the peers, then the nodes.
    pub(crate) ways: Vec<Way>,
    nodes: Vec<Demo>,
    peers: Vec<Box<dyn Any>>,
    /// The relay through which the direct way and the proxies reach the server.
    relay: Option<DelayRelay>,
    server_address: SocketAddr,
    _server: Box<dyn Any>,
    /// The certificate that all processes share, under the file names that sysbench expects.
    files: Files,
    certified: Certified,
}

/// The server's port and process id, and the server.
fn start_server(protocol: Protocol, files: &Files, has_tls: bool) -> (u16, u32, Box<dyn Any>) {
    let [cert, key] = ["client-cert.pem", "server-key.pem"].map(|name| files.path().join(name));
    let cert = cert.display();
    let key = key.display();
    let with_tls = |plain: &[&str], tls: &[String]| -> Vec<String> {
        let tls = tls.iter().filter(|_| has_tls).cloned();
        plain.iter().map(|&it| it.into()).chain(tls).collect()
    };
    match protocol {
        Protocol::Mysql => {
            // HAProxy needs a connection for each client, and prepared loads need a statement for
            // each connection.
            let options = with_tls(
                &[
                    "--max-connections=4000",
                    "--max-prepared-stmt-count=1000000",
                ],
                &[
                    format!("--ssl-cert={cert}"),
                    format!("--ssl-key={key}"),
                    format!("--ssl-ca={}", files.path().join("cacert.pem").display()),
                ],
            );
            files.give_to_server("server-key.pem");
            let server = MariaDb::start(1, &Vec::from_iter(options.iter().map(String::as_str)));
            (server.port, server.process.pid(), Box::new(server))
        }
        Protocol::Pgsql => {
            let tls = [
                "ssl=on".into(),
                format!("ssl_cert_file={cert}"),
                format!("ssl_key_file={key}"),
            ];
            let options = with_tls(&["max_connections=2000"], &tls);
            files.give_to_server("server-key.pem");
            let server = Postgres::start(&Vec::from_iter(options.iter().map(String::as_str)));
            (server.port, server.process.pid(), Box::new(server))
        }
    }
}

/// Writes a certificate, the key and the authority into `files`.
fn certify(files: &Files, duty: Duty) -> anyhow::Result<Certified> {
    let authority = Authority::new("bench");
    let mut certified = authority.issue(&["localhost", "127.0.0.1"], Validity::Long);
    let mut trusted = authority.pem;
    if duty.has_rsa_key {
        // The harness makes no RSA keys.
        let paths = ["rsa-cert.pem", "rsa-key.pem"].map(|name| files.path().join(name));
        let [cert, key] = paths.map(|path| path.display().to_string());
        let request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost";
        let request = request.split(' ').chain(["-out", &cert, "-keyout", &key]);
        let _quiet = run(&Vec::from_iter(request));
        certified.certificate = own_file::read_to_string(cert)?;
        certified.key = own_file::read_to_string(key)?;
        trusted.clone_from(&certified.certificate);
    }
    files.write("cacert.pem", &trusted);
    files.write("client-cert.pem", &certified.certificate);
    files.write("client-key.pem", &certified.key);
    files.write("server-key.pem", &certified.key);
    files.write(CLIENT_OPENSSL_CONF, X25519_FIRST);
    Ok(certified)
}

impl Rig {
    /// Starts the server with the tables of the loads, and what is installed of the ways.
    pub(crate) fn start(protocol: Protocol, field: &Field, duty: Duty) -> anyhow::Result<Self> {
        let files = Files::default();
        let certified = certify(&files, duty)?;
        let (port, server_pid, server) = start_server(protocol, &files, duty.tls.is_some());
        let direct = Way {
            server_pid: Some(server_pid),
            tls: (duty.tls == Some(TlsSide::Clients)).then(|| files.path().to_owned()),
            ..Way::plain(DIRECT, "127.0.0.1".into(), port)
        };
        load::prepare(protocol, &direct)?;
        let mut rig = Self {
            protocol,
            ways: vec![direct],
            nodes: Vec::new(),
            peers: Vec::new(),
            relay: None,
            server_address: (Ipv4Addr::LOCALHOST, port).into(),
            _server: server,
            files,
            certified,
        };
        rig.start_proxies(field, duty)?;
        Ok(rig)
    }

    /// Starts all proxies anew, with a relay between them and the server.
    pub(crate) fn put_relay(
        &mut self,
        field: &Field,
        duty: Duty,
        start: impl FnOnce(Vec<Route>) -> io::Result<DelayRelay>,
    ) -> anyhow::Result<()> {
        self.stop_proxies();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        self.ways[0].port = listener.local_addr()?.port();
        self.relay = Some(start(vec![(listener, self.server_address)])?);
        self.start_proxies(field, duty)
    }

    /// Starts the peers and the nodes, in front of the direct way's port.
    fn start_proxies(&mut self, field: &Field, duty: Duty) -> anyhow::Result<()> {
        self.start_peers(field, duty, &self.certified.clone())?;
        for driver in field.drivers() {
            self.start_nodes(field, driver, duty);
        }
        anyhow::ensure!(self.nodes().count() > 0, "no node takes part");
        Ok(())
    }

    /// Starts this build's node and the baseline nodes on one driver.
    fn start_nodes(&mut self, field: &Field, driver: Option<Driver>, duty: Duty) {
        let named = |name: &str| -> &'static str {
            let suffix = driver.map_or_else(String::new, |it| format!(", {}", it.name()));
            format!("{name}{suffix}").leak()
        };
        let mut environment = Vec::from_iter(driver.map(|it| (DRIVER_VARIABLE, it.name())));
        environment.extend(field.has_one_worker.then_some(ONE_WORKER));
        let subject = Role::Subject(driver);
        let baseline = Role::Baseline(driver);
        if !self.start_node(named(NODE), subject, &binary(), &environment, duty) {
            return;
        }
        if let Some(other) = &field.against {
            self.start_node(named(BEFORE), baseline, other, &environment, duty);
        }
        // A variant that only names a driver is skipped, because both drivers run anyway.
        let variants = field.variant.iter().filter(|it| it.0 != DRIVER_VARIABLE);
        for (name, value) in variants {
            let key = name.rsplit("__").next().unwrap_or(name).to_lowercase();
            let environment = [&environment[..], &[(name, value)]].concat();
            let name = named(&format!("{key}={value}"));
            self.start_node(name, baseline, &binary(), &environment, duty);
        }
    }

    fn start_peers(
        &mut self,
        field: &Field,
        duty: Duty,
        certified: &Certified,
    ) -> anyhow::Result<()> {
        let plain = PeerOptions::plain(self.ways[0].port);
        let options = PeerOptions {
            connections: duty.connections.unwrap_or(plain.connections),
            certificate: (duty.tls == Some(TlsSide::Clients)).then_some(certified),
            server_tls: duty.tls == Some(TlsSide::Servers),
            ..plain
        };
        let is_pgsql = self.protocol == Protocol::Pgsql;
        // No peer ends a client's TLS in front of MariaDB; HAProxy passes it on to the server.
        let passes_tls = !is_pgsql && duty.tls == Some(TlsSide::Clients);
        if (duty == Duty::default() || passes_tls) && field.has("haproxy", HAPROXY) {
            let peer = HaProxy::start(&format!("127.0.0.1:{}", plain.server));
            self.add_peer(HAPROXY, peer.port, peer.process.pid(), peer);
        }
        if is_pgsql && field.has("pgbouncer", PGBOUNCER) {
            let peer = PgBouncer::start_with(options);
            let way = self.add_peer(PGBOUNCER, peer.port, peer.process.pid(), peer);
            way.prepared = PgBouncer::keeps_prepared_statements();
            if !way.prepared {
                println!(
                    "{PGBOUNCER} is older than 1.21: it is left out where statements are prepared"
                );
            }
        }
        if is_pgsql && field.has("odyssey", ODYSSEY) {
            let peer = Odyssey::start(options);
            self.add_peer(ODYSSEY, peer.port, peer.process.pid(), peer);
        }
        if is_pgsql && duty.tls.is_none() {
            for (name, command) in &field.pooler {
                let peer = Pooler::start(name, command, options)?;
                self.add_peer(name.clone().leak(), peer.port, peer.process.pid(), peer);
            }
        }
        // Only with MySQL's own servers does it share connections, or end a client's TLS.
        let routes = !is_pgsql && duty.connections.is_none() && !passes_tls;
        if routes && field.has("mysqlrouter", ROUTER) {
            let peer = MysqlRouter::start(options);
            self.add_peer(ROUTER, peer.port, peer.process.pid(), peer);
        }
        Ok(())
    }

    fn add_peer(&mut self, name: &'static str, port: u16, pid: u32, peer: impl Any) -> &mut Way {
        let place = self.ways.len();
        let direct = self.ways[0].clone();
        self.peers.push(Box::new(peer));
        self.ways.push(Way {
            name,
            role: Role::Peer,
            port,
            pid: Some(pid),
            ..direct
        });
        &mut self.ways[place]
    }

    /// Returns whether the node has started. A kernel or sandbox may refuse io_uring.
    fn start_node(
        &mut self,
        name: &'static str,
        role: Role,
        binary: &Path,
        environment: &[(&str, &str)],
        duty: Duty,
    ) -> bool {
        let prefix = self.protocol.name();
        let direct = self.ways[0].clone();
        let [cert, key] = ["client-cert.pem", "client-key.pem"]
            .map(|name| self.files.path().join(name).display().to_string());
        let tls = [
            ("QUORUMSQL_TLS__SERVER_CERT", &*cert),
            ("QUORUMSQL_TLS__SERVER_KEY", &*key),
        ];
        let tls = tls.into_iter().filter(|_| direct.tls.is_some());
        let environment: Vec<_> = tls.chain(environment.iter().copied()).collect();
        let option = format!("--{prefix}");
        let server = format!("127.0.0.1:{}", direct.port);
        let start = || Demo::start_binary(binary, 1, &[&option, &server], &environment);
        let demo = if environment.contains(&(DRIVER_VARIABLE, Driver::IoUring.name())) {
            catch_unwind(start).ok()
        } else {
            Some(start())
        };
        let Some(demo) = demo else {
            println!("{name} is left out: it did not start, for the reason above");
            return false;
        };
        let host = demo.host(1);
        configure(&host, &settings(duty).replace("{p}", prefix));
        self.ways.push(Way {
            name,
            role,
            host,
            port: self.protocol.node_port(),
            pid: Some(demo.pid(1)),
            ..direct
        });
        self.nodes.push(demo);
        true
    }

    /// Leaves only the server and the direct way.
    pub(crate) fn stop_proxies(&mut self) {
        self.ways.truncate(1);
        self.nodes.clear();
        self.peers.clear();
    }

    /// The ways through nodes, whose hosts have admin ports.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Way> {
        self.ways.iter().filter(|way| way.role.is_node())
    }

    /// The ways with a process in between.
    pub(crate) fn proxies(&self) -> impl Iterator<Item = (&Way, u32)> {
        self.ways
            .iter()
            .filter_map(|way| way.pid.map(|pid| (way, pid)))
    }
}

/// Runs admin statements on the node at `host`.
pub(crate) fn configure(host: &str, sql: &str) {
    admin::run_blocking(host, sql).expect(sql);
}

/// The admin statements that give a node this duty; `{p}` stands for the protocol.
fn settings(duty: Duty) -> String {
    // The peers, too, keep idle connections while other ways are measured.
    let mut sql = "SET {p}-free_connections_pct = 100; SET {p}-max_connections = 12000; \
        LOAD {p} VARIABLES TO RUNTIME; \
        UPDATE {p}_users SET max_connections = 12000; LOAD {p} USERS TO RUNTIME;"
        .to_owned();
    if duty.tls == Some(TlsSide::Servers) {
        sql += "UPDATE {p}_servers SET use_ssl = 1;";
    }
    if let Some(connections) = duty.connections {
        // Without rules all statements go to one hostgroup, so the node has one limit, as a peer has.
        sql += "DELETE FROM {p}_query_rules; LOAD {p} QUERY RULES TO RUNTIME FORCE;";
        sql += &format!("UPDATE {{p}}_servers SET max_connections = {connections};");
    }
    sql + "LOAD {p} SERVERS TO RUNTIME"
}

/// Whether a program is installed. Prints a note for a missing program.
pub(crate) fn wanted(program: &str, name: &str) -> bool {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    let there = std::env::split_paths(&paths).any(|dir| dir.join(program).exists());
    if !there {
        println!("{name} is not installed ({program} is not in PATH): left out");
    }
    there
}
