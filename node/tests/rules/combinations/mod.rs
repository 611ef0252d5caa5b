//! Features in random combinations. Seeded clients run the same steps through nodes and directly,
//! on a small pool, while an operator switches features on and off. See CONTRIBUTING.md#tests.

mod connection;
mod features;
mod lab;
mod operator;
mod rest;
mod round;
mod servers;
mod session;
mod steps;
mod writes;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Instant, UNIX_EPOCH};

use anyhow::Result;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::depth;
use tokio::task::JoinSet;

use self::lab::Lab;
use self::operator::Operator;
use self::rest::Descriptors;
use self::round::{CLIENTS, Round};

/// Counters of node 1 that show whether features have had an effect.
const EFFECTS: &str = "SELECT Variable_Name, Variable_Value FROM stats_{p}_global WHERE Variable_Name IN \
    ('Query_Cache_count_GET_OK', 'Mirror_answered', 'Firewall_blocked', 'Reads_on_writer_session') \
    UNION ALL SELECT 'waits for a place', sum(waited) FROM stats_workload_classes \
    UNION ALL SELECT 'waits for a connection', sum(waits) FROM stats_{p}_connection_waits";
/// The number of rounds after which every counter of effects has moved.
const ROUNDS_FOR_EFFECTS: u64 = 33;

fn variable(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect(name))
}

async fn start(protocol: Protocol) -> Result<(Lab, Vec<Descriptors>)> {
    let lab = Lab::start(protocol).await?;
    writes::clear(&lab.servers).await?;
    let descriptors = rest::descriptors(&lab)?;
    Ok((lab, descriptors))
}

/// Notes sessions' faults in `round`. After an error, the lab is of no further use.
async fn play(lab: &mut Lab, round: &Arc<Round>, descriptors: &[Descriptors]) -> Result<()> {
    lab.servers.catch_up();
    let mut operator = Operator::prepare(lab, round).await?;
    let client = |client| session::run_client(Arc::clone(round), client);
    let clients: JoinSet<()> = (0..CLIENTS).map(client).collect();
    operator.run().await?;
    round.is_over.store(true, SeqCst);
    operator.watch(clients.join_all()).await?;
    rest::check(lab, descriptors).await?;
    writes::check_and_clear(&lab.servers, round).await
}

async fn check(protocol: Protocol) -> Result<()> {
    let chosen_seed = variable("QUORUMSQL_SEED");
    let first_seed = chosen_seed.unwrap_or(depth(0, UNIX_EPOCH.elapsed()?.as_secs()));
    let seconds = variable("QUORUMSQL_TOGETHER_SECONDS").unwrap_or(depth(3, 3600));
    let (mut lab, mut descriptors) = start(protocol).await?;
    let name = protocol.name();
    let started = Instant::now();
    let mut steps = 0;
    let mut failed = Vec::new();
    for (seed, rounds) in (first_seed..).zip(1..) {
        let round = Arc::new(Round::new(&lab, seed));
        let outcome = play(&mut lab, &round, &descriptors).await;
        if let Err(fault) = &outcome {
            round.common_fault(&format!("{fault:#}"));
        }
        if let Some(report) = round.report() {
            println!("{name}: {report}");
            failed.push(seed);
        }
        steps += round.steps();
        let elapsed = started.elapsed().as_secs();
        let usage = rest::usage(&lab).await.unwrap_or_default();
        println!("{name}: {elapsed} s, {rounds} rounds, {steps} steps, seed {seed}; {usage}");
        if elapsed >= seconds {
            assert!(
                failed.is_empty(),
                "the rounds with these seeds have faults: {failed:?}"
            );
            let effects = lab.try_admin(1, EFFECTS).await?;
            println!("{name}: {effects:?}");
            let has_moved = |row: &Vec<String>| row[1].parse().is_ok_and(|count: u64| count > 0);
            // A run with a chosen seed repeats given features, and need not cover all effects.
            if chosen_seed.is_some() || effects.iter().all(has_moved) {
                break;
            }
            assert!(rounds < ROUNDS_FOR_EFFECTS, "a feature has had no effect");
        } else if outcome.is_err() {
            drop(lab);
            (lab, descriptors) = start(protocol).await?;
        }
    }
    Ok(())
}

// The clients have a separate thread, and so go on while the operator waits for a server's program.
#[test(flavor = "multi_thread", worker_threads = 1)]
async fn features_work_together_on_mariadb() {
    check(Protocol::Mysql).await.unwrap();
}

#[test(flavor = "multi_thread", worker_threads = 1)]
async fn features_work_together_on_postgresql() {
    check(Protocol::Pgsql).await.unwrap();
}
