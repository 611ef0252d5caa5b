//! How long clients wait when a managed domain moves to an upgraded copy, or back. Each side has a
//! primary and two replicas.

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::demo_client::execute;
use quorumsql_harness::ledger;
use quorumsql_harness::servers::{Product, Side, SideOptions, Sides};
use quorumsql_harness::wait::try_eventually;

use super::managed::{Sample, add_row, new_table, sample};
use super::{HANG, Nodes};
use crate::rig::Protocol;

/// The numbers of tables, each with its goal in milliseconds. Each table has a sequence.
const SIZES: [(usize, u32); 2] = [(100, 1000), (1000, 3000)];

/// Otherwise the target would have the right values after the first run.
const USE_SEQUENCES: &str = "SELECT count(nextval(seqrelid)) FROM pg_sequence";

/// A slow cutover is to be measured, not given up.
const TIMEOUTS: [&str; 6] = [
    "SET failover-executor_timeout_ms = 30000",
    "LOAD FAILOVER VARIABLES TO RUNTIME",
    "SET pgsql-monitor_connect_timeout = 20000",
    "SET pgsql-monitor_ping_timeout = 20000",
    "SET pgsql-monitor_read_only_timeout = 20000",
    "LOAD PGSQL VARIABLES TO RUNTIME",
];

/// Goes there and back `runs` times with each size.
pub(crate) async fn run(runs: usize) -> anyhow::Result<()> {
    let mut table = new_table("Cutover", "tables and sequences");
    for (tables, goal) in SIZES {
        let samples = measure(tables, runs).await?;
        for (event, samples) in ["upgrade", "way back"].iter().zip(samples) {
            let event = format!("{event} (goal {goal})");
            add_row(&mut table, &tables.to_string(), &event, &samples);
        }
    }
    println!("{table}");
    Ok(())
}

async fn measure(tables: usize, runs: usize) -> anyhow::Result<[Vec<Sample>; 2]> {
    let create =
        |n| format!("CREATE TABLE t{n} (id BIGSERIAL PRIMARY KEY, amount INT, note TEXT);");
    let schema = (0..tables).map(create).collect::<String>() + ledger::CREATE;
    let Sides { old, new } = Sides::start(SideOptions {
        schema: &schema,
        standbys: 2,
        pg_upgrade: true,
        ..SideOptions::default()
    });
    for side in [&old, &new] {
        side.query("ANALYZE");
    }
    let mut nodes = Nodes::start(Protocol::Pgsql, &[old.addresses()]).await?;
    execute(&mut nodes.admin, &TIMEOUTS.map(str::to_owned)).await?;
    execute(&mut nodes.admin, &Product::Postgres.managing_statements()).await?;
    nodes.wait_protected().await?;
    let rows = [
        new.insert_statement(),
        "LOAD PGSQL SERVERS TO RUNTIME".into(),
    ];
    execute(&mut nodes.admin, &rows).await?;
    let mut there = Vec::new();
    let mut back = Vec::new();
    for _ in 0..runs {
        there.push(nodes.cut_over(&old, &new).await?);
        back.push(nodes.cut_over(&new, &old).await?);
    }
    Ok([there, back])
}

impl Nodes {
    async fn cut_over(&mut self, source: &Side, target: &Side) -> anyhow::Result<Sample> {
        self.wait_protected().await?;
        self.wait_readers(2).await?;
        source.query(USE_SEQUENCES);
        let address = target.primary.address();
        let sql = format!("FAILOVER CUTOVER PGSQL HOSTGROUP 10 TO '{address}'");
        let dry_run = async || Ok(self.admin.query_drop(format!("{sql} DRY RUN")).await?);
        try_eventually("a dry run to pass", HANG, dry_run).await?;
        let ledger = self.start_ledger().await?;
        self.admin.query_drop(sql).await?;
        self.wait_written(&ledger).await?;
        Ok(sample(ledger, || target.query(ledger::SELECT)))
    }
}
