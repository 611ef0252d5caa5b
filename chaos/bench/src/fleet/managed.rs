//! The table of real managed domains, each of a PostgreSQL primary and one standby.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use quorumsql_harness::ledger::{self, Ledger, Pace};
use quorumsql_harness::servers::{ManagedServer, Product};
use quorumsql_harness::wait::try_eventually;

use super::nodes::{NODES, Nodes, POLLING, hostgroup};
use crate::promotion::managed::{Sample, sample};
use crate::report::{Table, figure, fine};
use crate::rig::Protocol;

/// A killed server refuses connections at once, so the timeout delays no failover.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Each domain has a client on each node. Faster clients would take the cores from the promotions.
const PAUSE: Duration = Duration::from_millis(50);

struct Domain {
    number: usize,
    /// The primary, and then the standby.
    servers: Vec<ManagedServer>,
}

impl Domain {
    fn start(number: usize) -> Self {
        let servers = Product::Postgres.replicated(2);
        let domain = Self { number, servers };
        let user = domain.user();
        domain.servers[0].query(&format!(
            "{}; CREATE ROLE {user} LOGIN PASSWORD '{user}'; GRANT INSERT ON ledger TO {user}",
            ledger::CREATE
        ));
        domain
    }

    /// The user whose statements go to this domain.
    fn user(&self) -> String {
        format!("domain{}", self.number)
    }

    fn start_ledger(&self, nodes: &Nodes) -> Ledger {
        let mut ledger = Ledger::default();
        let protocol = Protocol::Pgsql;
        let pace = Pace {
            after_success: PAUSE,
            after_error: PAUSE,
        };
        for node in NODES {
            let host = nodes.demo.host(node);
            ledger.add_client_as(protocol, host, protocol.node_port(), self.user(), pace);
        }
        ledger
    }
}

pub(super) async fn run(count: usize, rest: Duration) -> anyhow::Result<()> {
    let mut table = Table::new(
        "Managed PostgreSQL domains behind three nodes: the busiest node, and the longest time without a write after kill -9 of primaries",
        &[
            "domains",
            "at rest, % of a core",
            "RSS, MiB",
            "one killed, s",
            "all others killed, s",
            "lost writes",
        ],
    );
    let mut row = vec![count.to_string()];
    let outcome = measure(count, rest, &mut row).await;
    table.row(row);
    println!("{table}");
    outcome
}

async fn measure(count: usize, rest: Duration, row: &mut Vec<String>) -> anyhow::Result<()> {
    let mut domains: Vec<Domain> = (0..count).map(Domain::start).collect();
    let nodes = Nodes::start(CHECK_TIMEOUT).await?;
    manage(&nodes, &domains).await?;
    let busiest = nodes.rest(rest).await?;
    row.extend([figure(busiest.share), figure(busiest.mebibytes)]);
    let (first, others) = domains.split_at_mut(1);
    let mut lost = 0;
    for victims in [first, others] {
        let samples = kill_primaries(&nodes, victims).await?;
        let longest_ms = samples.iter().map(|it| it.gap_ms).reduce(f64::max);
        row.push(fine(longest_ms.unwrap_or(f64::NAN) / 1000.0));
        lost += samples.iter().map(|it| it.lost).sum::<usize>();
    }
    row.push(lost.to_string());
    Ok(())
}

/// Hands the domains to the nodes, and returns when all are protected.
async fn manage(nodes: &Nodes, domains: &[Domain]) -> anyhow::Result<()> {
    let pairs = domains.iter().map(|domain| {
        let address = |side: usize| ("127.0.0.1".to_owned(), domain.servers[side].port());
        (domain.number, [0, 1].map(address))
    });
    nodes.add_pairs(Protocol::Pgsql, pairs).await?;
    let mut statements = Product::Postgres.account_statements().to_vec();
    for domain in domains {
        let user = domain.user();
        let writer = hostgroup(domain.number);
        statements.extend([
            format!(
                "REPLACE INTO pgsql_users (username, password, default_hostgroup) VALUES ('{user}', '{user}', {writer})"
            ),
            // With the default of two copies, a promoted standby would wait for its dead primary.
            format!(
                "REPLACE INTO failover_domains (protocol, writer_hostgroup, executor, min_copies) \
                 VALUES ('pgsql', {writer}, 'managed', 1)"
            ),
        ]);
    }
    statements
        .extend(["LOAD PGSQL USERS TO RUNTIME", "LOAD FAILOVER TO RUNTIME"].map(String::from));
    nodes.execute(&statements).await?;
    let protected =
        "failover_state WHERE protected AND step IS NULL AND json_array_length(ackers) = 1";
    nodes.await_count(protected, domains.len()).await?;
    // The Raft log names a synchronous replica before that replica confirms commits.
    for Domain { number, servers } in domains {
        try_eventually("an acker that confirms", POLLING, async || {
            ensure!(
                servers[1].confirms_to(&servers[0]),
                "none in domain {number}"
            );
            Ok(())
        })
        .await?;
    }
    // The servers' new files share the nodes' disk. Written back later, they would hold up the Raft log.
    rustix::fs::sync();
    Ok(())
}

/// Kills the primaries at the same time, under writes. Returns a sample for each domain.
async fn kill_primaries(nodes: &Nodes, domains: &mut [Domain]) -> anyhow::Result<Vec<Sample>> {
    let ledgers: Vec<Ledger> = domains.iter().map(|it| it.start_ledger(nodes)).collect();
    await_writes(&ledgers).await?;
    // A kill waits for the end of the processes, so kills in turn would be spread over time.
    thread::scope(|scope| {
        for domain in domains.iter_mut() {
            scope.spawn(move || domain.servers[0].kill());
        }
    });
    await_writes(&ledgers).await?;
    let samples = (ledgers.into_iter().zip(domains.iter()))
        .map(|(writes, domain)| sample(writes, || domain.servers[1].query(ledger::SELECT)));
    Ok(samples.collect())
}

/// Waits until every client has written anew.
async fn await_writes(ledgers: &[Ledger]) -> anyhow::Result<()> {
    let since = Instant::now();
    let is_stalled = |it: &&Ledger| !NODES.iter().all(|node| it.has_written(*node, since));
    try_eventually("writes through every node", POLLING, async || {
        let stalled = ledgers.iter().filter(is_stalled).count();
        ensure!(stalled == 0, "{stalled} domains take none");
        Ok(())
    })
    .await
}
