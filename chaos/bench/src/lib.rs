//! `quorumsql-chaos bench`: what the data plane and consensus cost, beside their peers in the same run. Only the parts
//! `idle-crowd`, `tenants` and `transactions` and the option `--stored` judge; elsewhere only a set-up that fails is an
//! error.
#![forbid(unsafe_code)]

mod admin_port;
mod ai;
mod bulk;
mod clients;
mod cold_crowd;
mod compare;
mod compression;
mod consensus;
mod consoles;
mod crowd;
mod delay;
mod fleet;
mod flood;
mod generator;
mod idle_crowd;
mod leader_loss;
mod learners;
mod load;
mod memory;
mod monitor;
mod pass;
mod perf;
mod pipelining;
mod pooler;
mod promotion;
mod ratio;
mod replicas;
mod report;
mod rig;
mod rounds;
mod rules;
mod server_costs;
mod shapes;
mod snapshot;
mod split;
mod tenants;
mod traffic;
mod transactions;
mod usage;
mod workload;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use quorumsql_harness::cluster::{binary, build_binary};
use quorumsql_harness::own_file;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::runtime::Runtime;

pub use self::idle_crowd::clients::{ClientsArgs, run as hold_clients};
use self::rig::{Duty, Field, Protocol, Rig, TlsSide, wanted};
use self::rounds::Limits;
use self::traffic::{Selection, Series};

const BOTH: &[Protocol] = &[Protocol::Mysql, Protocol::Pgsql];

/// A part of the benchmark.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Part {
    /// The statements that applications send, and COPY: processor time beside the peers, and the node's instructions.
    Shapes,
    /// The p99 of point selects beside a restore and beside an export, on one worker.
    Bulk,
    /// Throughput and stale reads with no, one and two replicas, each server with a capped share of a core, beside Pgpool-II.
    Replicas,
    /// Nine point selects to one update behind `ctl setup --split`, at each read consistency, beside PgBouncer or HAProxy on the primary.
    Split,
    /// MySQL point selects by sysbench: directly, through HAProxy, MySQL Router and a node on each I/O driver.
    Mysql,
    /// PostgreSQL point selects by pgbench: directly, through HAProxy, PgBouncer, Odyssey and a node on each I/O driver.
    Pgsql,
    /// Calls of a PostgreSQL function, beside a constant.
    Calls,
    /// The prepared read-write transactions of sysbench and pgbench, with 16 clients.
    ReadWrite,
    /// Point selects of 16 clients with TLS towards the clients, and towards the server.
    Tls,
    /// A login for each query: without TLS, and with an ECDSA and an RSA certificate.
    Logins,
    /// Point selects of 128 clients on 40 connections.
    FullPool,
    /// Point selects of 64 clients with and without pipelining, beside PgBouncer or HAProxy: on a saturated server, at lower loads, over a network, and on an imitated server with 64 cores.
    Pipelining,
    /// The first queries of 256 new PostgreSQL clients, with empty pools, beside HAProxy.
    ColdCrowd,
    /// PostgreSQL's processor time, statements and logins for TPC-B, an ORM, audit triggers, and Django's migrations and tests: directly, through PgBouncer and through a node.
    ServerCosts,
    /// Django's reads by random keys, with and without plan reuse: PostgreSQL's processor time, the latency and the throughput, beside PgBouncer and direct connections.
    Plans,
    /// TPC-C and Django's requests, as text and as unnamed statements, with and without a network: PostgreSQL's processor time, the latency and the throughput, beside PgBouncer. Fails if TPC-C's tables become inconsistent.
    Transactions,
    /// Writes of many tenants during a migration and a restart, and their cost to the server: with and without the catalog check, through PgBouncer and directly. Fails if a client gets an error.
    Tenants,
    /// Point selects of 1,000 and 10,000 clients on 40 connections.
    Crowd,
    /// 90,000 clients on five nodes, one in a hundred active, through LOADs, a promotion and restarts. Fails if an idle client of another node is dropped, or a node does not answer.
    IdleCrowd,
    /// Point selects with the query cache, with 10,000 rules and a million fast routes, and with mirroring to a silent server.
    Rules,
    /// Point selects beside a flood of vector searches, by psycopg and PyMySQL, with and without workload control.
    Flood,
    /// A noisy tenant and 256 clients, with and without workload control.
    Workload,
    /// MySQL point selects through one of three nodes, with and without ten open web consoles.
    Consoles,
    /// Idle clients, big results, rules that do not match.
    Memory,
    /// A compressed result of 10 MB: directly and through one node.
    Compression,
    /// The four parts that follow.
    Ai,
    /// The MCP server beside MCP Toolbox and DBHub: tokens, the time of a call, point selects under a flood. Needs --chinook.
    AiMcp,
    /// nDCG@10 of the searches by words, vectors and both. Needs --scifact, and --model for vectors.
    AiScifact,
    /// A search by vector beside pgvector's exact scan, with --rows and a tenth of them.
    AiScan,
    /// Ingest without a model beside reading the rows, and point selects during it.
    AiIngest,
    /// Clusters of 1, 3 and 5 nodes: commits, LOAD until live, reads, leaders that end, idle nodes.
    Consensus,
    /// Many users, servers and rules: written, loaded, listed, put into snapshots, taken over by a learner.
    Snapshot,
    /// One node that monitors 1,000 servers.
    Monitor,
    /// Three nodes with up to 5,000 scripted servers, and with real managed domains: their cost at rest, one failover, and all at once.
    Fleet,
    /// Writers of MariaDB and PostgreSQL change: the time until all nodes follow and writes succeed again.
    Failover,
    /// The same for killed writers of Galera, each of which takes seconds to rejoin.
    Galera,
    /// The nodes promote a replica after a switchover, kill -9 and a silent host, beside Patroni: the time without writes.
    Promotion,
    /// A managed domain moves from PostgreSQL 15 to 18 and back, with 100 and 1,000 tables and sequences: the time without writes.
    Cutover,
}

impl Part {
    fn includes(self, other: Self) -> bool {
        let of_ai = [Self::AiMcp, Self::AiScifact, Self::AiScan, Self::AiIngest];
        self == other || (self == Self::Ai && of_ai.contains(&other))
    }
}

/// Options of `bench`.
#[derive(Args)]
pub struct BenchArgs {
    /// Parts to run; all without any.
    parts: Vec<Part>,
    /// Seconds that are timed in one turn, from 0.1 to 600.
    #[arg(long, default_value_t = 1.0, value_parser = turn_seconds)]
    seconds: f64,
    /// A comparison ends when the 95 % interval of each ratio is within so many percent of it; three times as many for p99.
    #[arg(long, value_name = "PERCENT", default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..=100))]
    precision: u8,
    /// A comparison ends after so many rounds at the latest.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(2..))]
    rounds: u16,
    /// After its third round, a comparison starts none that would end later than this.
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    budget: u32,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    shapes: shapes::ShapeArgs,
    #[command(flatten)]
    replicas: replicas::ReplicaArgs,
    /// For the part split: the delays each way to the servers, up to 10,000 each.
    #[arg(long, value_name = "MICROSECONDS", value_delimiter = ',', default_values_t = [0, 500], value_parser = clap::value_parser!(u16).range(..=10_000))]
    delays: Vec<u16>,
    /// For the part tenants: the numbers of schemas. The first is also the number of databases.
    #[arg(long, value_delimiter = ',', default_values_t = [200, 2000], value_parser = clap::value_parser!(u16).range(2..))]
    tenants: Vec<u16>,
    /// For the part tenants: the shortest time of a migration.
    #[arg(long, value_name = "SECONDS", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    migration: u16,
    #[command(flatten)]
    costs: server_costs::CostArgs,
    #[command(flatten)]
    pipelining: pipelining::PipeliningArgs,
    #[command(flatten)]
    transaction_args: transactions::TransactionArgs,
    /// Users in the snapshot.
    #[arg(long, default_value_t = 100_000)]
    users: usize,
    /// Fast routes in the part rules, which has a hundredth as many rules.
    #[arg(long, default_value_t = 1_000_000)]
    routes: usize,
    /// Changes of each kind of writer.
    #[arg(long, default_value_t = 50)]
    failovers: usize,
    /// For the part promotion: the events.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "switchover,killed,killed-with-patroni,silent"
    )]
    events: Vec<promotion::managed::Event>,
    /// All figures sooner: turns of half a second, a budget of 15 s, no cluster of five, one end of a leader of each kind, 21,000 users, 5 failovers, a smaller fleet.
    #[arg(long, conflicts_with_all = ["seconds", "budget", "users", "failovers"])]
    short: bool,
    #[command(flatten)]
    field: Field,
    #[command(flatten)]
    crowd: idle_crowd::CrowdArgs,
    #[command(flatten)]
    fleet: fleet::FleetArgs,
    /// For the part ai: Chinook_PostgreSql.sql of the Chinook database, plain or compressed by gzip.
    #[arg(long, value_name = "FILE")]
    chinook: Option<PathBuf>,
    /// For the part ai: a folder with scifact-corpus.jsonl.gz (id, title, text) and scifact-queries.jsonl (text, relevant).
    #[arg(long, value_name = "DIR")]
    scifact: Option<PathBuf>,
    /// For the part ai: the base_url of all-MiniLM-L6-v2, as http://HOST:PORT/v1 or file:/FOLDER.
    #[arg(long, value_name = "URL")]
    model: Option<String>,
    /// For the part ai: the rows that are scanned and ingested.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..))]
    rows: u32,
}

fn turn_seconds(text: &str) -> Result<f64, &'static str> {
    let seconds = text.parse().ok().filter(|it| (0.1..=600.0).contains(it));
    seconds.ok_or("expected a number from 0.1 to 600")
}

/// How much is measured.
#[derive(Clone, Copy, Debug)]
struct Extent {
    /// The length of a run, in the parts that take no turns.
    seconds: u64,
    users: usize,
    /// Sizes of clusters.
    clusters: &'static [usize],
    /// Leaders that are ended in each way.
    ends: usize,
    failovers: usize,
}

impl BenchArgs {
    /// Runs a part for each selected protocol whose generator is installed.
    fn for_protocols<T>(&self, part: impl Fn(Protocol) -> T) -> Vec<T> {
        let is_wanted =
            |protocol: &Protocol| self.selection.includes(*protocol) && generator(*protocol);
        let protocols = [Protocol::Pgsql, Protocol::Mysql].into_iter();
        protocols.filter(is_wanted).map(part).collect()
    }

    fn limits(&self) -> Limits {
        Limits {
            seconds: if self.short { 0.5 } else { self.seconds },
            precision: f64::from(self.precision) / 100.0,
            rounds: self.rounds.into(),
            budget: Duration::from_secs(if self.short { 15 } else { self.budget.into() }),
        }
    }

    fn extent(&self) -> Extent {
        if self.short {
            return Extent {
                seconds: 1,
                users: 21_000,
                clusters: &[1, 3],
                ends: 1,
                failovers: 5,
            };
        }
        Extent {
            seconds: self.seconds.ceil() as u64,
            users: self.users,
            clusters: &[1, 3, 5],
            ends: 20,
            failovers: self.failovers,
        }
    }
}

/// Runs the parts in turn; each prints tables at the end. A part that fails prints the cause, and
/// the other parts still run.
///
/// # Errors
/// When a part has failed.
pub fn run(args: &BenchArgs) -> anyhow::Result<()> {
    raise_files()?;
    build_binary()?;
    println!("## quorumsql-chaos bench\n\n{}", machine());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let extent = args.extent();
    let started = Instant::now();
    let field = &args.field;
    let limits = args.limits();
    let mut failed = 0_u32;
    let traffic = |series: &[Series], protocols: &[Protocol]| -> Vec<anyhow::Result<()>> {
        let protocols = protocols.iter().filter(|protocol| generator(**protocol));
        let pairs = protocols.flat_map(|protocol| series.iter().map(|series| (*series, *protocol)));
        pairs
            .map(|(series, protocol)| {
                traffic::run(series, protocol, field, &args.selection, limits)
            })
            .collect()
    };
    for &part in Part::value_variants()
        .iter()
        .filter(|part| **part != Part::Ai)
    {
        if !args.parts.is_empty() && !args.parts.iter().any(|named| named.includes(part)) {
            continue;
        }
        let begin = Instant::now();
        let outcomes = match part {
            Part::Shapes => args.for_protocols(|protocol| {
                let clients = args.selection.clients_or(&shapes::CLIENTS);
                shapes::run(protocol, &args.shapes, field, clients, limits)
            }),
            Part::Bulk => args.for_protocols(|protocol| bulk::run(protocol, field, limits)),
            Part::Replicas => args.for_protocols(|protocol| {
                let clients = args.selection.clients_or(&replicas::CLIENTS);
                replicas::run(&runtime, protocol, &args.replicas, field, clients, limits)
            }),
            Part::Split => args.for_protocols(|protocol| split(&runtime, protocol, args)),
            Part::Mysql => traffic(&[traffic::POINT_SELECTS], &[Protocol::Mysql]),
            Part::Pgsql => traffic(&[traffic::POINT_SELECTS], &[Protocol::Pgsql]),
            Part::Calls => traffic(&[traffic::CALLS], &[Protocol::Pgsql]),
            Part::ReadWrite => traffic(&[traffic::READ_WRITE], BOTH),
            Part::Tls => traffic(&traffic::TLS, BOTH),
            Part::Logins => traffic(&traffic::LOGINS, BOTH),
            Part::FullPool => traffic(&[traffic::FULL_POOL], BOTH),
            Part::Pipelining => args.for_protocols(|protocol| {
                pipelining::run(protocol, &args.pipelining, field, limits)
            }),
            Part::ColdCrowd if !generator(Protocol::Pgsql) => Vec::new(),
            Part::ColdCrowd => vec![cold_crowd::run(field, limits)],
            Part::ServerCosts | Part::Plans | Part::Transactions if !generator(Protocol::Pgsql) => {
                Vec::new()
            }
            Part::ServerCosts => vec![server_costs::run(&args.costs, limits.rounds)],
            Part::Plans => vec![server_costs::plans::run(limits)],
            Part::Transactions => {
                let clients = args.selection.clients_or(&transactions::CLIENTS);
                let cells = &args.transaction_args;
                vec![transactions::run(cells, field, clients, limits)]
            }
            Part::Tenants => args.for_protocols(|protocol| {
                let migration = Duration::from_secs(args.migration.into());
                runtime.block_on(tenants::run(protocol, &args.tenants, migration))
            }),
            Part::Crowd => (BOTH.iter().filter(|protocol| generator(**protocol)))
                .map(|protocol| runtime.block_on(crowd::run(*protocol, field, limits)))
                .collect(),
            Part::IdleCrowd => vec![runtime.block_on(idle_crowd::run(&args.crowd, limits.seconds))],
            Part::Rules => [Protocol::Mysql, Protocol::Pgsql]
                .into_iter()
                .filter(|protocol| generator(*protocol))
                .map(|protocol| runtime.block_on(rules::run(protocol, limits, args.routes)))
                .collect(),
            Part::Flood => flood::run(&runtime, limits),
            Part::Workload => vec![runtime.block_on(workload::run(limits))],
            Part::Consoles if !generator(Protocol::Mysql) => Vec::new(),
            Part::Consoles => vec![consoles::run(limits)],
            Part::Memory => [Protocol::Mysql, Protocol::Pgsql]
                .map(|protocol| memory(&runtime, protocol, field, limits))
                .into(),
            Part::Ai | Part::AiMcp | Part::AiScifact | Part::AiScan | Part::AiIngest => {
                vec![agents(&runtime, part, args, extent.seconds)]
            }
            Part::Compression => vec![runtime.block_on(compression::run(limits))],
            Part::Consensus => vec![runtime.block_on(consensus::run(extent))],
            Part::Failover => vec![runtime.block_on(promotion::run_pairs(extent.failovers))],
            Part::Galera => vec![runtime.block_on(promotion::run_galera(extent.failovers))],
            Part::Promotion => vec![runtime.block_on(promotion::managed::run(
                &args.events,
                field,
                extent.failovers,
            ))],
            Part::Cutover => vec![runtime.block_on(promotion::cutover::run(extent.failovers))],
            Part::Monitor => vec![runtime.block_on(monitor::run())],
            Part::Fleet => runtime.block_on(fleet::run(
                &args.fleet,
                args.short,
                limits.seconds,
                extent.failovers,
            )),
            Part::Snapshot => vec![runtime.block_on(snapshot::run(extent.users))],
        };
        for error in outcomes.into_iter().filter_map(Result::err) {
            println!("\nended before its time: {error:#}\n");
            failed += 1;
        }
        println!(
            "{part:?}: {} s, load {} at its end",
            begin.elapsed().as_secs(),
            load()
        );
    }
    println!("all: {} s", started.elapsed().as_secs());
    ensure!(
        failed == 0,
        "{failed} measurements ended before their time, for the reasons above"
    );
    Ok(())
}

fn split(runtime: &Runtime, protocol: Protocol, args: &BenchArgs) -> anyhow::Result<()> {
    let has_peer = match protocol {
        Protocol::Mysql => wanted("haproxy", rig::HAPROXY),
        Protocol::Pgsql => wanted("pgbouncer", rig::PGBOUNCER),
    };
    if !has_peer {
        return Ok(());
    }
    let clients = args.selection.clients_or(&split::CLIENTS);
    let against = args.field.against.as_deref();
    split::run(
        runtime,
        protocol,
        &args.delays,
        clients,
        against,
        args.limits(),
    )
}

fn memory(
    runtime: &Runtime,
    protocol: Protocol,
    field: &Field,
    limits: Limits,
) -> anyhow::Result<()> {
    if !generator(protocol) {
        return Ok(());
    }
    runtime.block_on(memory::run(
        &Rig::start(protocol, field, Duty::default())?,
        limits,
    ))?;
    if protocol == Protocol::Mysql {
        let duty = Duty {
            tls: Some(TlsSide::Clients),
            ..Duty::default()
        };
        runtime.block_on(memory::idle_memory(&Rig::start(protocol, field, duty)?))?;
    }
    Ok(())
}

fn agents(runtime: &Runtime, part: Part, args: &BenchArgs, seconds: u64) -> anyhow::Result<()> {
    use ai::retrieval::{ingest, scan, scifact};
    let rows = args.rows as usize;
    match (part, &args.chinook, &args.scifact) {
        (Part::AiMcp, None, _) => println!("--chinook names no file: the part ai-mcp is left out"),
        (Part::AiScifact, _, None) => {
            println!("--scifact names no folder: the part ai-scifact is left out");
        }
        (Part::AiMcp, Some(script), _) if generator(Protocol::Pgsql) => {
            ai::run(runtime, script, seconds)?;
        }
        (Part::AiScifact, _, Some(folder)) => scifact::run(runtime, folder, args.model.as_deref())?,
        (Part::AiScan, ..) => scan::run(runtime, rows)?,
        (Part::AiIngest, ..) if generator(Protocol::Pgsql) => ingest::run(runtime, rows, seconds)?,
        _ => {}
    }
    Ok(())
}

/// Whether the tool that makes the load is installed.
fn generator(protocol: Protocol) -> bool {
    match protocol {
        Protocol::Mysql => wanted("sysbench", "sysbench"),
        Protocol::Pgsql => wanted("pgbench", "pgbench"),
    }
}

/// Raises the limit of open files to the maximum, since this process has thousands of clients.
fn raise_files() -> anyhow::Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).context("cannot raise the number of open files")
}

/// Load of the machine over the last minute.
fn load() -> String {
    let text = own_file::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().unwrap_or_default().to_owned()
}

/// Describes the machine on which the figures depend.
fn machine() -> String {
    let read = |path: &str| own_file::read_to_string(path).unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let model = read("/proc/cpuinfo")
        .lines()
        .find_map(|line| line.strip_prefix("model name"))
        .map_or_else(String::new, |name| {
            name.trim_start_matches(['\t', ' ', ':']).to_owned()
        });
    let kernel = read("/proc/sys/kernel/osrelease");
    let profile = if cfg!(debug_assertions) {
        "; this program is a debug build, which slows its own clients, but not sysbench and pgbench"
    } else {
        ""
    };
    format!(
        "{cores} cores ({model}), Linux {}, load {} at the start; node {}{profile}; everything on loopback",
        kernel.trim(),
        load(),
        binary().display(),
    )
}
