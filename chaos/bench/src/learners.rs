//! The cost of learners for the leader of three voters.

use std::time::Duration;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::wait::wait_for;

use super::consensus::{leader, writers};
use super::report::{Table, fine, median};
use super::usage::{Cpu, core_shares, settled_rss};

const VOTERS: usize = 3;
const LEARNERS: usize = 20;

/// Measures the leader without learners and with them. The latency also shows that all nodes share this machine's cores and disk.
pub(super) async fn run(seconds: u64) -> anyhow::Result<()> {
    eprintln!("consensus, {LEARNERS} learners");
    let mut demo = Demo::start(VOTERS, &[]);
    let without = measure(&demo, seconds).await?;
    for node in VOTERS + 1..=VOTERS + LEARNERS {
        demo.add_member(node, "learner", 1, &[]);
        wait_for("a learner to be ready", Duration::from_secs(60), || {
            demo.http(node, "/readyz").filter(|(code, _)| *code == 200)
        });
    }
    let with = measure(&demo, seconds).await?;
    let each = std::array::from_fn(|at| (with[at] - without[at]) / LEARNERS as f64);

    let columns = [
        "learners",
        "idle CPU % of a core",
        "CPU ms a commit",
        "commit p50 ms",
        "MiB resident",
    ];
    let mut table = Table::new("### What learners cost the leader", &columns);
    for (name, figures) in [
        ("0".to_owned(), without),
        (LEARNERS.to_string(), with),
        ("each".to_owned(), each),
    ] {
        table.row([name].into_iter().chain(figures.map(fine)).collect());
    }
    println!("{table}");
    Ok(())
}

async fn measure(demo: &Demo, seconds: u64) -> anyhow::Result<[f64; 4]> {
    let leader = leader(demo, VOTERS).await?;
    let pid = demo.pid(leader);
    settled_rss(pid).await?;
    let idle = core_shares(&[pid], Duration::from_secs(3 * seconds)).await?[0];
    let before = Cpu::of(pid)?;
    let commits = writers(demo, &[leader], 1, Duration::from_secs(seconds)).await?;
    let per_commit = Cpu::of(pid)?.since(before).total() * 1000.0 / commits.len() as f64;
    Ok([
        idle,
        per_commit,
        median(commits),
        settled_rss(pid).await? / 1024.0,
    ])
}
