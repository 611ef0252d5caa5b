//! PostgreSQL with streaming replication.

mod from_patroni;
mod patroni;
mod promotions;
mod standbys;
mod writer;

use quorumsql_harness::servers::Postgres;

use crate::ledger::{CREATE_LEDGER, Ledger, assert_no_errors, writers_in_turn};
use crate::support::{Cluster, pg_one, pgsql};

/// Three nodes in front of a primary `a` with the standbys `b` and `c`.
struct Lab {
    cluster: Cluster,
    c: Postgres,
    b: Postgres,
    a: Postgres,
}

impl Lab {
    async fn start() -> Self {
        let a = primary();
        let b = a.standby();
        let c = a.standby();
        let cluster = Cluster::start(3, "pgsql", &[a.port, b.port, c.port]);
        cluster.wait_writer(a.port).await;
        cluster.wait_online(20, &[b.port, c.port]).await;
        Self { cluster, c, b, a }
    }
}

fn primary() -> Postgres {
    let server = Postgres::start(&[
        "wal_retrieve_retry_interval=500ms",
        "wal_keep_size=128MB",
        "autovacuum=off",
    ]);
    sql(
        &server,
        &format!("{CREATE_LEDGER}; CREATE TABLE notes (note text)"),
    );
    server
}

/// Runs a statement directly on a server.
fn sql(server: &Postgres, statement: &str) -> String {
    server.root("demo", statement).trim().to_owned()
}

fn ledger_rows(server: &Postgres) -> String {
    sql(server, "SELECT id, port FROM ledger")
}

/// For some rounds of checks of `other`, all writes through all nodes go to `writer`, and no read goes to `other`.
async fn assert_unused(cluster: &Cluster, other: &Postgres, writer: &Postgres) {
    let ledger = Ledger::start(cluster);
    let mut readers = Vec::new();
    for &node in &cluster.nodes {
        readers.push(pgsql(&cluster.demo.host(node)).await);
    }
    let read = async {
        loop {
            for reader in &readers {
                assert_ne!(
                    pg_one(reader, "SELECT inet_server_port()").await,
                    other.port.to_string()
                );
            }
            ledger.wait_acknowledged(&cluster.nodes).await;
        }
    };
    tokio::select! {
        () = read => {}
        () = cluster.wait_rounds("read_only", other.port, 8) => {}
    }
    let writes = ledger.finish().await;
    assert_no_errors(&writes);
    assert_eq!(
        writers_in_turn(&writes, &ledger_rows(writer)),
        [writer.port]
    );
}

/// Lets reads go on where no standby is left.
async fn read_from_writer_too(cluster: &Cluster) {
    cluster
        .set(&["monitor_writer_is_also_reader = 'true'"])
        .await;
}
