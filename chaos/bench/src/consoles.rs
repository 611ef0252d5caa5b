//! The cost of open web consoles: point selects through a node, in turns with and without ten
//! consoles that poll that node.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use quorumsql_harness::cluster::Demo;

use super::compare;
use super::load::{Load, Query};
use super::pass::{self, Pass};
use super::rig::{Duty, Field, Protocol, Rig, Role, Way};
use super::rounds::{Limits, Rounds};

const CLIENTS: usize = 16;
/// The refresh interval of `node/web/assets/main.js`.
const REFRESH: Duration = Duration::from_secs(2);
/// A run covers at least one renewal of the lists that a node keeps longest.
const MIN_SECONDS: f64 = 6.0;
/// The paths that each console polls besides `overview`.
const PAGES: [&[&str]; 10] = [
    &["stats/servers", "stats/breakers"],
    &["stats/servers", "stats/breakers"],
    &["stats/servers", "stats/breakers"],
    &[],
    &["stats/servers", "stats/errors", "failover/verdicts"],
    &["stats/statements"],
    &["stats/statements"],
    &["stats/sessions", "stats/pins"],
    &["stats/rules"],
    &["failover/verdicts"],
];

pub(crate) fn run(limits: Limits) -> anyhow::Result<()> {
    let limits = Limits {
        seconds: limits.seconds.max(MIN_SECONDS),
        ..limits
    };
    let rig = Rig::start(Protocol::Mysql, &Field::without_peers(), Duty::default())?;
    let direct = &rig.ways[0];
    let demo = Demo::start(3, &["--mysql", &format!("{}:{}", direct.host, direct.port)]);
    let node = Way {
        host: demo.host(1),
        pid: Some(demo.pid(1)),
        ..rig.nodes().last().context("the rig has no node")?.clone()
    };
    let load = Load {
        protocol: Protocol::Mysql,
        query: Query::PointSelect,
        prepared: false,
        clients: CLIENTS,
        seconds: limits.seconds,
    };
    let cases = [
        ("no console", Role::Baseline(None)),
        ("ten consoles", Role::Subject(None)),
    ];
    let mut rounds = Rounds::new(limits, cases);
    while let Some(turn) = rounds.next_turn() {
        let pass = match turn.way {
            0 => pass::measure(&load, &node, turn.is_first)?,
            _ => pass_with_consoles(&load, &node, turn.is_first)?,
        };
        rounds.record(turn, pass);
    }
    let title = format!("MySQL point selects beside consoles, {CLIENTS} clients");
    compare::print(&title, &rounds);
    Ok(())
}

fn pass_with_consoles(load: &Load, node: &Way, is_first: bool) -> anyhow::Result<Pass> {
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let open = |(views, place): (&'static [&'static str], u32)| {
            scope.spawn(move || {
                // Real users open consoles at different moments.
                thread::sleep(REFRESH / 10 * place);
                watch(&node.host, views, is_over)
            })
        };
        let consoles: Vec<_> = PAGES.into_iter().zip(0..).map(open).collect();
        let measured = pass::measure(load, node, is_first);
        is_over.store(true, Relaxed);
        for console in consoles {
            console
                .join()
                .map_err(|_| anyhow!("a console has panicked"))??;
        }
        measured
    })
}

fn watch(host: &str, views: &[&str], is_over: &AtomicBool) -> anyhow::Result<()> {
    let mut connection = BufReader::new(TcpStream::connect((host, 6080))?);
    while !is_over.load(Relaxed) {
        let after = std::time::UNIX_EPOCH.elapsed()? - REFRESH;
        let overview = format!("overview?after_ms={}", after.as_millis());
        for path in views.iter().copied().chain([overview.as_str()]) {
            get(&mut connection, path).with_context(|| path.to_owned())?;
        }
        thread::sleep(REFRESH);
    }
    Ok(())
}

/// Sends a request as `admin` on a connection that stays open, as a browser does.
fn get(connection: &mut BufReader<TcpStream>, path: &str) -> anyhow::Result<()> {
    let request = format!(
        "GET /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n\
         Authorization: Basic YWRtaW46YWRtaW4=\r\n\r\n"
    );
    connection.get_mut().write_all(request.as_bytes())?;
    let mut head = String::new();
    while connection.read_line(&mut head)? > "\r\n".len() {}
    ensure!(head.starts_with("HTTP/1.1 200"), "the answer is {head}");
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.context("the answer has no length")?.parse()?];
    Ok(connection.read_exact(&mut body)?)
}
