//! The instructions that a proxy runs for a request, outside the kernel.
//!
//! The count must not depend on timing. So one client sends to one worker, all bytes pass through
//! a [`LockstepRelay`], and the worker's ticks are stopped. The worker uses epoll, because older
//! versions of valgrind halt all threads while one waits in io_uring.

use std::any::Any;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::ports::Ports;
use quorumsql_harness::process::{Process, Signal};
use quorumsql_harness::servers::{PeerOptions, PgBouncer};
use quorumsql_harness::wait::{PATIENCE, wait_for};

use super::counter::{Counter, Source};
use super::lockstep::LockstepRelay;
use super::worker::Worker;
use super::{Sender, Shape};
use crate::load;
use crate::rig::{DRIVER_VARIABLE, NODE, ONE_WORKER, PGBOUNCER, Protocol, Way};

/// Requests that fill the caches of a worker, and of a new session.
const WARM_UP: usize = 3;

/// Each result of a monitor wakes the worker, even if it concerns the other protocol.
const NO_MONITORS: &str = "SET mysql-monitor_enabled = false; LOAD MYSQL VARIABLES TO RUNTIME; \
    SET pgsql-monitor_enabled = false; LOAD PGSQL VARIABLES TO RUNTIME";

/// Under valgrind on a busy machine, logins outlast the usual timeouts, and writes would ping.
/// The UPDATE also works with builds that lack its variable.
const SETTINGS: &str = "SET {p}-connect_timeout_client = 600000; \
    SET {p}-connect_timeout_server = 120000; SET {p}-connect_timeout_server_max = 600000; \
    SET {p}-ping_timeout_server = 600000; \
    UPDATE global_variables SET variable_value = '600000' \
    WHERE variable_name = '{p}-ping_after_silence_ms'; LOAD {p} VARIABLES TO RUNTIME";

/// A proxy whose instructions are counted; stopped on drop.
pub(super) struct CountedProxy {
    protocol: Protocol,
    way: Way,
    _relay: LockstepRelay,
    _process: Box<dyn Any>,
    counter: Counter,
}

impl CountedProxy {
    /// Lets the demo configure a node, and starts that node again under the counter.
    pub(super) fn node(
        binary: &Path,
        protocol: Protocol,
        direct: &Way,
        source: Source,
    ) -> anyhow::Result<Self> {
        let option = format!("--{}={}:{}", protocol.name(), direct.host, direct.port);
        let mut demo = Demo::start_binary(binary, 1, &[&option], &[]);
        demo.try_admin(1, NO_MONITORS)?;
        demo.try_admin(1, &SETTINGS.replace("{p}", protocol.name()))?;
        let (server_side, port) = listen(direct)?;
        let redirect = format!(
            "UPDATE {p}_servers SET port = {port}; LOAD {p} SERVERS TO RUNTIME FORCE",
            p = protocol.name()
        );
        demo.try_admin(1, &redirect)?;
        demo.kill(1);
        let directory = demo.node_dir(1);
        let [config, log] = ["quorumsql.toml", "log.counted"].map(|name| directory.join(name));
        let variables = PATIENT
            .into_iter()
            .chain([ONE_WORKER, (DRIVER_VARIABLE, "epoll")]);
        let mut counter = Counter::new(source)?;
        // Under valgrind, an orderly stop could take minutes.
        let mut argv = Vec::from(["setpriv", "--pdeathsig=KILL", "env"].map(String::from));
        argv.extend(variables.map(|(name, value)| format!("{name}={value}")));
        argv.extend(counter.launcher());
        argv.extend([binary.display().to_string(), "run".into()]);
        argv.push(format!("--config={}", config.display()));
        let mut process = Process::start("quorumsql run", None, &argv, &log).ended_by(Signal::KILL);
        Ports::of(&config, &[]).wait_open(&mut process, &[]);
        let worker = Worker::of_node(process.pid())?;
        let node = Way::plain(NODE, demo.host(1), protocol.node_port());
        let (relay, way) = start_relay(worker, node, server_side, direct)?;
        let query = || load::run_script(protocol, &way, "SELECT count(*) FROM sink");
        wait_for("the counted node to answer", PATIENCE, query);
        worker.stop_ticks()?;
        counter.attach(worker)?;
        Ok(Self {
            protocol,
            way,
            _relay: relay,
            _process: Box::new((process, demo)),
            counter,
        })
    }

    pub(super) fn pgbouncer(direct: &Way, source: Source) -> anyhow::Result<Self> {
        let mut counter = Counter::new(source)?;
        let (server_side, port) = listen(direct)?;
        let peer = PgBouncer::start_with(PeerOptions {
            launcher: &counter.launcher(),
            ..PeerOptions::plain(port)
        });
        let worker = Worker::main_thread(peer.process.pid());
        let proxy = Way::plain(PGBOUNCER, direct.host.clone(), peer.port);
        let (relay, way) = start_relay(worker, proxy, server_side, direct)?;
        load::run_script(Protocol::Pgsql, &way, "SELECT count(*) FROM sink")?;
        counter.attach(worker)?;
        Ok(Self {
            protocol: Protocol::Pgsql,
            way,
            _relay: relay,
            _process: Box::new(peer),
            counter,
        })
    }

    /// The instructions for one request. Subtracting a short session from a long one removes the login.
    pub(super) fn measure(&self, shape: Shape) -> anyhow::Result<f64> {
        // Enough that the allocator's occasional work moves the count by less than one per cent.
        let requests = match shape {
            _ if shape.is_bulky() => 10,
            Shape::InList | Shape::Insert | Shape::Batch | Shape::Login => 50,
            _ => 200,
        };
        let sender = Sender {
            protocol: self.protocol,
            shape,
            clients: 1,
            rate: None,
        };
        // A new statement and a new server connection cost once, so the lower count is the truer.
        let least = |requests| {
            let count = || self.counter.count(|| sender.send(&self.way, requests));
            anyhow::Ok(count()?.min(count()?))
        };
        let long = least(WARM_UP + requests)?;
        let short = least(WARM_UP)?;
        Ok((long as f64 - short as f64) / requests as f64)
    }
}

/// Starts the relay between the clients and the proxy at `proxy`, and between the proxy and the
/// server. The proxy must know `server_side` as its server. Returns the way for the clients.
fn start_relay(
    worker: Worker,
    proxy: Way,
    server_side: TcpListener,
    direct: &Way,
) -> anyhow::Result<(LockstepRelay, Way)> {
    let address = |way: &Way| anyhow::Ok(SocketAddr::new(way.host.parse()?, way.port));
    let (client_side, port) = listen(direct)?;
    let routes = vec![
        (client_side, address(&proxy)?),
        (server_side, address(direct)?),
    ];
    let relay = LockstepRelay::start(routes, move || worker.wait_until_idle())?;
    Ok((relay, Way::plain(proxy.name, direct.host.clone(), port)))
}

/// A listener on the server's host, and its port.
fn listen(direct: &Way) -> io::Result<(TcpListener, u16)> {
    let listener = TcpListener::bind((direct.host.as_str(), 0))?;
    let port = listener.local_addr()?.port();
    Ok((listener, port))
}
