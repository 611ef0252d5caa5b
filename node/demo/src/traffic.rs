//! `--traffic`: a client of each protocol on each node.

use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::layout::{self, Layout};
use super::{DemoArgs, load};

/// Statements for the embedded database. `#` becomes a number from 1 to 10. The write changes
/// nothing.
const SHOP: &[&str] = &[
    "SELECT name, country FROM customers WHERE id = #",
    "SELECT name, price_cents FROM products WHERE id = #",
    "SELECT id, status FROM orders WHERE customer_id = # ORDER BY ordered_at DESC LIMIT 5",
    "SELECT name, country FROM customers WHERE id = #",
    "UPDATE products SET price_cents = price_cents WHERE id = #",
    "SELECT name, price_cents FROM products WHERE id = #",
    "SELECT status, count(*) FROM orders GROUP BY status",
];
/// Statements for a user's real database, which touch no table.
const HARMLESS: &[&str] = &[
    "SELECT #",
    "SELECT CURRENT_TIMESTAMP",
    "SELECT # + 1 AS next",
];

/// The pause before a client reconnects.
const RETRY: Duration = Duration::from_secs(1);

/// Starts the clients, which run until the result is dropped.
pub(super) fn start(layout: &Layout, args: &DemoArgs) -> JoinSet<()> {
    let mut clients = JoinSet::new();
    let statements = |is_embedded| if is_embedded { SHOP } else { HARMLESS };
    for node in layout.nodes() {
        for is_mysql in [true, false] {
            let host = layout.host(node);
            let user = args.user.clone();
            let statements = statements(if is_mysql {
                args.mysql.is_empty()
            } else {
                args.pgsql.is_empty() && !args.managed
            });
            clients.spawn(async move {
                loop {
                    let script = Script {
                        statements,
                        step: 0,
                    };
                    // Errors are expected, because users try failovers and kill nodes.
                    let _ended = if is_mysql {
                        mysql(&host, &user, script).await
                    } else {
                        pgsql(&host, &user, script).await
                    };
                    sleep(RETRY).await;
                }
            });
        }
    }
    clients
}

struct Script {
    statements: &'static [&'static str],
    step: usize,
}

impl Script {
    /// Pauses and returns the next statement. The pause varies, so that the graphs are not flat.
    async fn next(&mut self) -> String {
        self.step += 1;
        let pause = 150.0 + 90.0 * (self.step as f64 / 40.0).sin();
        sleep(Duration::from_millis(pause as u64)).await;
        self.statements[self.step % self.statements.len()]
            .replace('#', &(self.step % 10 + 1).to_string())
    }
}

async fn mysql(host: &str, user: &(String, String), mut script: Script) -> anyhow::Result<()> {
    let mut client = load::connect(host.into(), layout::MYSQL, (&user.0, &user.1)).await?;
    loop {
        client.query_drop(script.next().await).await?;
    }
}

async fn pgsql(host: &str, user: &(String, String), mut script: Script) -> anyhow::Result<()> {
    let (client, connection) = load::connect_pgsql(host, (&user.0, &user.1)).await?;
    quorumsql_tasks::spawn(connection);
    loop {
        client.simple_query(&script.next().await).await?;
    }
}
