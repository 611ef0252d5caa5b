//! A client of a traffic port. The client inserts a unique row, alone or in a transaction that
//! commits or rolls back, and reads the row back.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use mysql_async::prelude::Queryable as _;
use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::client::Protocol;
use quorumsql_harness::demo_client::DemoClient;

use super::WorkloadContext;
use crate::run::history::Transaction;
use crate::run::links::Link;

/// Logins have to work under faults, too.
const TRANSACTIONS_PER_LOGIN: usize = 30;

pub(super) async fn run(
    context: Arc<WorkloadContext>,
    node: usize,
    protocol: Protocol,
    mut random: SeededRandom,
) {
    let (host, port) = context.layout.entrance(Link::Client(node, protocol));
    let recorder = &context.recorder;
    let mut connection = None;
    let first_row = (10 * node as i64 + protocol as i64) * 1_000_000_000;
    for row in (first_row..).take_while(|_| context.running()) {
        let start = recorder.now();
        let ending =
            [None, None, Some("COMMIT"), Some("COMMIT"), Some("ROLLBACK")][random.below(5)];
        let attempt = async {
            let mut client = match connection
                .take()
                .filter(|_| random.below(TRANSACTIONS_PER_LOGIN) > 0)
            {
                Some(client) => client,
                None => DemoClient::connect(protocol, &host, port).await?,
            };
            let rows = write_and_read(&mut client, row, ending).await?;
            connection = Some(client);
            anyhow::Ok(rows)
        };
        let result = attempt
            .await
            .map_err(|error| error.root_cause().to_string());
        let rolled_back = ending == Some("ROLLBACK");
        recorder.history().traffic.push(Transaction {
            node,
            protocol,
            time: start..recorder.now(),
            row,
            rolled_back,
            result,
        });
        if !context.saturated.load(Relaxed) {
            context.pause(&mut random).await;
        }
    }
}

/// Writes by text, reads by a prepared statement.
async fn write_and_read(
    client: &mut DemoClient,
    row: i64,
    ending: Option<&str>,
) -> anyhow::Result<Vec<i64>> {
    if ending.is_some() {
        client.read("BEGIN").await?;
    }
    client
        .read(&format!("INSERT INTO ledger VALUES ({row})"))
        .await?;
    if let Some(ending) = ending {
        client.read(ending).await?;
    }
    Ok(match client {
        DemoClient::Mysql(conn) => {
            conn.exec("SELECT id FROM ledger WHERE id = ?", (row,))
                .await?
        }
        DemoClient::Pgsql(client) => client
            .query("SELECT id FROM ledger WHERE id = $1", &[&row])
            .await?
            .iter()
            .map(|row| row.get(0))
            .collect(),
    })
}
