//! How long writes stand still when the nodes promote a replica themselves, and when Patroni does.
//! Both have a primary with two replicas, and the same three nodes in front.

use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::ValueEnum;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::demo_client::execute;
use quorumsql_harness::ledger::{self, Ledger, Pace};
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::{Patroni, Product};
use quorumsql_harness::wait::wait_for;
use tokio::time::sleep;

use super::{HANG, Nodes};
use crate::report::{Table, figure, median, spread};
use crate::rig::{Field, Protocol};

const NODES: [usize; 3] = [1, 2, 3];
const PAUSE: Duration = Duration::from_millis(5);
/// The most runs of Patroni, which take several times longer.
const PATRONI_RUNS: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Event {
    /// A planned change of the primary.
    Switchover,
    /// kill -9 of the database's processes. The host answers, and refuses connections.
    Killed,
    /// kill -9 of both the database and Patroni.
    KilledWithPatroni,
    /// All processes of the primary's host are stopped.
    Silent,
}

impl Event {
    fn name(self) -> &'static str {
        match self {
            Self::Switchover => "switchover (goal 500)",
            Self::Killed => "kill -9 of the server (goal 1000)",
            Self::KilledWithPatroni => "kill -9 of the server and Patroni",
            Self::Silent => "silent host (goal 4000)",
        }
    }
}

/// The measurements of one change of the writer.
pub(crate) struct Sample {
    /// The longest time between two acknowledged writes through any one node.
    pub(crate) gap_ms: f64,
    errors: usize,
    pub(crate) lost: usize,
}

/// Makes each event happen `runs` times.
pub(crate) async fn run(events: &[Event], field: &Field, runs: usize) -> anyhow::Result<()> {
    let mut table = new_table("Promotion", "promoted by");
    let outcome = async {
        managed(&mut table, Product::Postgres, events, runs).await?;
        managed(&mut table, Product::MariaDb, events, runs).await?;
        if field.has("etcd", "Patroni") {
            patroni(&mut table, events, runs.min(PATRONI_RUNS)).await?;
        }
        Ok(())
    }
    .await;
    println!("{table}");
    outcome
}

pub(super) fn new_table(title: &str, subject: &'static str) -> Table {
    Table::new(
        format!("{title}: the longest time without an acknowledged write on any of three nodes"),
        &[
            subject,
            "event",
            "runs",
            "median ms",
            "range",
            "client errors",
            "lost writes",
        ],
    )
}

pub(super) fn add_row(table: &mut Table, subject: &str, event: &str, samples: &[Sample]) {
    let gaps: Vec<f64> = samples.iter().map(|sample| sample.gap_ms).collect();
    let sum = |count: fn(&Sample) -> usize| samples.iter().map(count).sum::<usize>().to_string();
    table.row(vec![
        subject.into(),
        event.into(),
        samples.len().to_string(),
        figure(median(gaps.iter().copied())),
        spread(&gaps, figure),
        sum(|sample| sample.errors),
        sum(|sample| sample.lost),
    ]);
}

async fn managed(
    table: &mut Table,
    product: Product,
    events: &[Event],
    runs: usize,
) -> anyhow::Result<()> {
    let (protocol, manager) = match product {
        Product::Postgres => (Protocol::Pgsql, "quorumsql, PostgreSQL"),
        _ => (Protocol::Mysql, "quorumsql, MariaDB"),
    };
    let mut servers = product.replicated(3);
    servers[0].query(ledger::CREATE);
    let addresses: Vec<String> = servers.iter().map(|server| server.address()).collect();
    let mut nodes = Nodes::start(protocol, &addresses).await?;
    execute(&mut nodes.admin, &product.managing_statements()).await?;
    let mut old = 0;
    for &event in events.iter().filter(|it| **it != Event::KilledWithPatroni) {
        let mut samples = Vec::new();
        for _ in 0..runs {
            nodes.wait_protected().await?;
            // The Raft log names a synchronous replica before that replica confirms commits.
            for replica in [1, 2].map(|after| &servers[(old + after) % 3]) {
                let confirms = || replica.confirms_to(&servers[old]).then_some(());
                wait_for("an acker that confirms", HANG, confirms);
            }
            nodes.wait_readers(2).await?;
            let ledger = nodes.start_ledger().await?;
            match event {
                Event::Switchover => {
                    let prefix = nodes.prefix;
                    let target = &addresses[(old + 1) % 3];
                    let sql = format!("FAILOVER SWITCHOVER {prefix} HOSTGROUP 10 TO '{target}'");
                    nodes.admin.query_drop(sql).await?;
                }
                Event::Silent => servers[old].signal(Signal::STOP),
                Event::Killed | Event::KilledWithPatroni => servers[old].kill(),
            }
            nodes.wait_written(&ledger).await?;
            let port = nodes.number("SELECT port FROM failover_roles", "role = 'writer'");
            let port = port.await?;
            let is_writer = |at: &usize| f64::from(servers[*at].port()) == port;
            let new = (0..3).find(is_writer).unwrap_or(old);
            ensure!(new != old, "the writer has not changed");
            samples.push(sample(ledger, || servers[new].query(ledger::SELECT)));
            if event == Event::Silent {
                servers[old].kill();
            }
            if event != Event::Switchover || product == Product::Postgres {
                servers[old].rejoin(&addresses[new]);
            }
            old = new;
        }
        add_row(table, manager, event.name(), &samples);
    }
    Ok(())
}

async fn patroni(table: &mut Table, events: &[Event], runs: usize) -> anyhow::Result<()> {
    let mut patroni = Patroni::start_with(3, Patroni::SHORTEST_TIMINGS);
    let mut old = patroni.wait_primary(None);
    let _created = patroni.root(old, "demo", ledger::CREATE);
    let mut ports = patroni.ports();
    ports.swap(0, old);
    let addresses: Vec<String> = (ports.iter().map(|port| format!("127.0.0.1:{port}"))).collect();
    let mut nodes = Nodes::start(Protocol::Pgsql, &addresses).await?;
    for &event in events {
        let mut samples = Vec::new();
        for _ in 0..runs {
            patroni.wait_synchronous();
            nodes.wait_readers(2).await?;
            let ledger = nodes.start_ledger().await?;
            match event {
                Event::Switchover => patroni.switch_over((old + 1) % 3),
                Event::Killed => patroni.kill_postgres(old),
                Event::KilledWithPatroni => patroni.kill(old),
                Event::Silent => patroni.signal(old, Signal::STOP),
            }
            nodes.wait_written(&ledger).await?;
            let new = patroni.wait_primary(None);
            samples.push(sample(ledger, || patroni.root(new, "demo", ledger::SELECT)));
            if matches!(event, Event::KilledWithPatroni | Event::Silent) {
                patroni.kill(old);
                patroni.restart(old);
            }
            old = new;
        }
        add_row(table, "Patroni", event.name(), &samples);
    }
    Ok(())
}

/// Ends the ledger. `rows` reads the ledger's table on the new writer.
pub(crate) fn sample(ledger: Ledger, rows: impl FnOnce() -> String) -> Sample {
    let writes = ledger.writes();
    drop(ledger);
    let gaps = NODES.map(|node| ledger::longest_gap(&writes, node));
    Sample {
        gap_ms: gaps.iter().max().map_or(0.0, Duration::as_secs_f64) * 1000.0,
        errors: writes.iter().filter(|it| !it.is_acknowledged).count(),
        lost: ledger::missing(&writes, &rows()).len(),
    }
}

impl Nodes {
    /// Returns when the client of each node has written.
    pub(super) async fn start_ledger(&self) -> anyhow::Result<Ledger> {
        let mut ledger = Ledger::default();
        let pace = Pace {
            after_success: PAUSE,
            after_error: PAUSE,
        };
        for node in NODES {
            ledger.add_client(self.protocol, self.demo.host(node), self.port, pace);
        }
        self.wait_written(&ledger).await?;
        Ok(ledger)
    }

    pub(super) async fn wait_written(&self, ledger: &Ledger) -> anyhow::Result<()> {
        let since = Instant::now();
        while !NODES.iter().all(|node| ledger.has_written(*node, since)) {
            ensure!(since.elapsed() < HANG, "a node takes no writes");
            sleep(PAUSE).await;
        }
        Ok(())
    }

    pub(super) async fn wait_protected(&mut self) -> anyhow::Result<()> {
        let protected = "SELECT protected AND step IS NULL AND json_array_length(ackers) = 2";
        self.wait_true(protected).await
    }

    /// Waits until `select` is true of the domain's row of `failover_state`.
    async fn wait_true(&mut self, select: &str) -> anyhow::Result<()> {
        let select = format!("{select} FROM failover_state");
        let since = Instant::now();
        while self.number(&select, "1").await? == 0.0 {
            ensure!(since.elapsed() < HANG, "not true in time: {select}");
            sleep(PAUSE * 10).await;
        }
        Ok(())
    }

    /// Waits for readers under writes: a former writer reads only after it has replicated something.
    pub(super) async fn wait_readers(&mut self, count: usize) -> anyhow::Result<()> {
        let _writes = self.start_ledger().await?;
        let readers = "SELECT COUNT(*) FROM failover_roles WHERE role = 'reader' AND protocol = failover_state.protocol";
        (self.wait_true(&format!("SELECT ({readers}) >= {count}"))).await
    }
}
