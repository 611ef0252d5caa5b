//! What plan reuse saves PostgreSQL, for statements that Django has made.
//!
//! pgbench sends them, because Django itself would take the processor from the server. Each request
//! has a random key, so that few texts repeat.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::process::python_program;
use quorumsql_harness::servers::{PeerOptions, PgBouncer, Postgres, Server};

use super::{Address, DATABASE, Site, has_django, meter, pgbench};
use crate::ratio::{Ratio, show};
use crate::report::{Table, median, thousands};
use crate::rig::{DIRECT, NODE, PGBOUNCER, wanted};
use crate::rounds::Limits;

/// The rows of each table.
const ROWS: u32 = 100_000;
const POOL: u32 = 20;
/// A turn has about so many requests for each second of `--seconds`.
const REQUESTS: f64 = 2000.0;
const MAX_ROUNDS: usize = 5;
/// The scripts that `shop.py` writes.
const WORKS: [&str; 3] = ["page", "list", "transaction"];
const NODE_WITHOUT_REUSE: &str = "node, no reuse";
const COLUMNS: [&str; 9] = [
    "Work",
    "Protocol",
    "Clients",
    "Way",
    "Server's CPU, µs",
    "CPU to PgBouncer",
    "Latency, µs",
    "Requests a second",
    "Throughput to PgBouncer",
];

struct Load {
    script: PathBuf,
    /// pgbench's name for the protocol.
    protocol: &'static str,
    clients: u32,
    requests_each: u32,
}

#[derive(Clone, Copy)]
struct Turn {
    /// The server's microseconds for a request.
    cpu: f64,
    /// Requests a second.
    rate: f64,
}

/// Prints the table.
pub(crate) fn run(limits: Limits) -> anyhow::Result<()> {
    if !has_django() || !wanted("pgbouncer", PGBOUNCER) {
        println!("plans needs PgBouncer, and Django for {}", python_program());
        return Ok(());
    }
    // `pg_stat_statements` would add its own cost to each statement.
    let site = Site::at(Server::Postgres(Postgres::start(&["autovacuum=off"])), 0)?;
    site.copy("template0", DATABASE);
    site.direct().run(&mut site.django("scripts", ROWS))?;
    let peer = PgBouncer::start_with(PeerOptions {
        connections: POOL,
        ..PeerOptions::plain(site.server.port())
    });
    let nodes: [Demo; 2] = [site.start_node(POOL), site.start_node(POOL)];
    let turn_off = "SET pgsql-plan_reuse_threshold = 0; LOAD PGSQL VARIABLES TO RUNTIME";
    nodes[1].admin(1, turn_off);
    let of_peer = Address {
        port: peer.port,
        ..site.direct()
    };
    let ways = [
        (PGBOUNCER, of_peer),
        (DIRECT, site.direct()),
        (NODE, site.address_of(&nodes[0])),
        (NODE_WITHOUT_REUSE, site.address_of(&nodes[1])),
    ];
    let rounds = limits.rounds.min(MAX_ROUNDS);
    let title = format!("PostgreSQL: Django's statements, medians of {rounds} rounds");
    let mut table = Table::new(title, &COLUMNS);
    for work in WORKS {
        for (protocol, clients) in [("simple", 1), ("simple", 16), ("extended", 16)] {
            let load = Load {
                script: site.directory.path().join(work),
                protocol,
                clients,
                requests_each: (REQUESTS * limits.seconds) as u32 / clients + 1,
            };
            let turns = load.compare(&site, &ways, rounds)?;
            for ((way, _), own) in ways.iter().zip(&turns) {
                let names = [work, protocol, &clients.to_string(), way].map(String::from);
                table.row([&names[..], &load.figures(own, &turns[0])].concat());
            }
        }
    }
    println!("{table}");
    Ok(())
}

impl Load {
    /// The turns of each way. A first round, which opens the pools, is not counted.
    fn compare(
        &self,
        site: &Site,
        ways: &[(&'static str, Address)],
        rounds: usize,
    ) -> anyhow::Result<Vec<Vec<Turn>>> {
        let mut turns = vec![Vec::new(); ways.len()];
        for round in 0..=rounds {
            for offset in 0..ways.len() {
                let place = (round + offset) % ways.len();
                let (way, address) = &ways[place];
                let turn = self.measure(site, address).context(*way)?;
                turns[place].extend((round > 0).then_some(turn));
            }
        }
        Ok(turns)
    }

    fn measure(&self, site: &Site, address: &Address) -> anyhow::Result<Turn> {
        let mut clients = pgbench();
        clients.args(["-n", "-M", self.protocol, "-f"]);
        clients.arg(&self.script).arg(format!("-c{}", self.clients));
        clients.arg(format!("-t{}", self.requests_each));
        let before = meter::seconds(&site.server)?;
        let report = address.output_of(&mut clients)?;
        let seconds = meter::seconds(&site.server)? - before;
        ensure!(seconds > 0.0, "the turn is too short; raise --seconds");
        let rate = (report.lines())
            .find_map(|line| line.strip_prefix("tps = ")?.split(' ').next()?.parse().ok())
            .context("pgbench has printed no rate")?;
        let cpu = seconds * 1e6 / f64::from(self.clients * self.requests_each);
        Ok(Turn { cpu, rate })
    }

    fn figures(&self, own: &[Turn], peer: &[Turn]) -> [String; 5] {
        let middle = |figure: fn(&Turn) -> f64| median(own.iter().map(figure));
        let ratio = |figure: fn(&Turn) -> f64| {
            let pairs = own.iter().map(figure).zip(peer.iter().map(figure));
            show(Ratio::of(pairs))
        };
        let rate = middle(|turn| turn.rate);
        [
            thousands(middle(|turn| turn.cpu)),
            ratio(|turn| turn.cpu),
            thousands(f64::from(self.clients) * 1e6 / rate),
            thousands(rate),
            ratio(|turn| turn.rate),
        ]
    }
}
