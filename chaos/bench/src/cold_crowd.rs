//! A crowd of new clients that all start at once, while the node has no server connection.

use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_harness::wait::wait_for;

use super::compare;
use super::generator::PATIENCE;
use super::load::{Load, Query};
use super::pass::Pass;
use super::rig::{Duty, Field, ODYSSEY, PGBOUNCER, Protocol, Rig, Way, configure};
use super::rounds::Limits;
use super::usage::children;

const CLIENTS: usize = 256;
/// Fixed, because the p99 depends on the share of queries that are a client's first.
const SECONDS: f64 = 3.0;
const EMPTY_POOL: &str = "UPDATE pgsql_servers SET status = 'OFFLINE_HARD'; \
    LOAD PGSQL SERVERS TO RUNTIME FORCE";
const REOPEN_POOL: &str = "UPDATE pgsql_servers SET status = 'ONLINE'; \
    LOAD PGSQL SERVERS TO RUNTIME";
/// Server processes that may come and go in a cold state: those of monitors and of autovacuum.
const SPARE_PROCESSES: usize = 10;

/// The clients log in, and then send sums that saturate the server. Behind HAProxy, the backends
/// start during the logins; behind a node, they start while the queries wait.
pub(crate) fn run(field: &Field, limits: Limits) -> anyhow::Result<()> {
    let field = field.clone().without(&[PGBOUNCER, ODYSSEY]);
    let rig = Rig::start(Protocol::Pgsql, &field, Duty::default())?;
    let ways: Vec<&Way> = rig.proxies().map(|(way, _)| way).collect();
    let server = rig.ways[0].server_pid.context("the rig has no server")?;
    let most_processes = children(server).len() + SPARE_PROCESSES;
    let load = Load {
        protocol: Protocol::Pgsql,
        query: Query::Sum,
        prepared: false,
        clients: CLIENTS,
        seconds: SECONDS,
    };
    let limits = Limits {
        seconds: SECONDS,
        ..limits
    };
    let mut rounds = compare::rounds(limits, &ways);
    while let Some(turn) = rounds.next_turn() {
        let way = ways[turn.way];
        let length = Duration::from_secs_f64(SECONDS);
        let generator = load.start(way).context(way.name)?;
        thread::sleep(length);
        let done = generator.stop().and_then(|log| log.first(length));
        rounds.record(turn, Pass::unmetered(done.context(way.name)?));

        let reconfigure = |sql| way.role.is_node().then(|| configure(&way.host, sql));
        reconfigure(EMPTY_POOL);
        wait_for("the backends to end", PATIENCE, || {
            children(server).len() <= most_processes
        });
        reconfigure(REOPEN_POOL);
    }
    compare::print(
        &format!("PostgreSQL cold crowd, {CLIENTS} clients"),
        &rounds,
    );
    Ok(())
}
