//! The instructions that a proxy runs for a request, outside the kernel.
//!
//! One client sends to one worker, so that the count does not depend on how requests meet. The
//! worker uses epoll, because older versions of valgrind halt all threads while one waits in io_uring.

use std::any::Any;
use std::fs;
use std::path::Path;

use anyhow::Context as _;
use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::own_file;
use quorumsql_harness::ports::Ports;
use quorumsql_harness::process::{Process, Signal};
use quorumsql_harness::servers::{PeerOptions, PgBouncer};
use quorumsql_harness::wait::{PATIENCE, wait_for};

use super::counter::{Counter, Source};
use super::{Sender, Shape};
use crate::load;
use crate::rig::{DRIVER_VARIABLE, NODE, ONE_WORKER, PGBOUNCER, Protocol, Way};

/// Requests that fill the caches of a worker, and of a new session.
const WARM_UP: usize = 3;

/// Under valgrind on a busy machine, logins and checks outlast the usual timeouts, and writes
/// would ping. The UPDATE also works with builds that lack its variable.
const SETTINGS: &str = "SET {p}-monitor_enabled = false; SET {p}-connect_timeout_client = 600000; \
    SET {p}-connect_timeout_server = 120000; SET {p}-connect_timeout_server_max = 600000; \
    SET {p}-ping_timeout_server = 600000; \
    UPDATE global_variables SET variable_value = '600000' \
    WHERE variable_name = '{p}-ping_after_silence_ms'; LOAD {p} VARIABLES TO RUNTIME";

/// A proxy whose instructions are counted; stopped on drop.
pub(super) struct CountedProxy {
    protocol: Protocol,
    way: Way,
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
        demo.try_admin(1, &SETTINGS.replace("{p}", protocol.name()))?;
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
        let way = Way::plain(NODE, demo.host(1), protocol.node_port());
        let query = || load::run_script(protocol, &way, "SELECT count(*) FROM sink");
        wait_for("the counted node to answer", PATIENCE, query);
        counter.attach(process.pid(), worker_thread(process.pid())?)?;
        Ok(Self {
            protocol,
            way,
            _process: Box::new((process, demo)),
            counter,
        })
    }

    pub(super) fn pgbouncer(direct: &Way, source: Source) -> anyhow::Result<Self> {
        let mut counter = Counter::new(source)?;
        let peer = PgBouncer::start_with(PeerOptions {
            launcher: &counter.launcher(),
            ..PeerOptions::plain(direct.port)
        });
        let way = Way::plain(PGBOUNCER, direct.host.clone(), peer.port);
        load::run_script(Protocol::Pgsql, &way, "SELECT count(*) FROM sink")?;
        counter.attach(peer.process.pid(), peer.process.pid())?;
        Ok(Self {
            protocol: Protocol::Pgsql,
            way,
            _process: Box::new(peer),
            counter,
        })
    }

    /// The instructions for one request. Subtracting a short session from a long one removes the login.
    pub(super) fn measure(&self, shape: Shape) -> anyhow::Result<f64> {
        // Enough that one turn of the worker's timers does not move the count by some per cent.
        let requests = match shape {
            _ if shape.is_bulky() => 40,
            Shape::InList | Shape::Insert | Shape::Batch | Shape::Login => 50,
            _ => 300,
        };
        let sender = Sender {
            protocol: self.protocol,
            shape,
            clients: 1,
            rate: None,
        };
        // Timers and new server connections only add instructions, so the lower count is the truer.
        let least = |requests| {
            let count = || self.counter.count(|| sender.send(&self.way, requests));
            anyhow::Ok(count()?.min(count()?))
        };
        let long = least(WARM_UP + requests)?;
        let short = least(WARM_UP)?;
        Ok((long as f64 - short as f64) / requests as f64)
    }
}

/// The kernel's id of the node's only worker.
fn worker_thread(pid: u32) -> anyhow::Result<u32> {
    let is_worker = |thread: &fs::DirEntry| {
        own_file::read_to_string(thread.path().join("comm")).is_ok_and(|name| name == "worker-0\n")
    };
    let mut threads = fs::read_dir(format!("/proc/{pid}/task"))?.flatten();
    let worker = threads.find(is_worker).context("the node has no worker")?;
    Ok(worker.file_name().to_string_lossy().parse()?)
}
