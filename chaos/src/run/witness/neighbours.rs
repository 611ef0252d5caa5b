//! Other programs that use the same servers and nodes, and behave badly. Each runs until it is dropped,
//! and returns only if it could not do its harm.

use std::future::pending;
use std::time::Duration;

use anyhow::bail;
use quorumsql_harness::client::Protocol;
use tokio::time::sleep;

use super::clients::connect;
use crate::site::{Host, Product};

pub(super) type Endless = anyhow::Result<!>;

const APPLICATION: (&str, &str) = ("demo", "demo");
const PAUSE: Duration = Duration::from_millis(50);
/// The errors that a node or a driver may take for a fault of the server, and one of each other class.
const SQLSTATES: &str = "08000 08006 08P01 0A000 22012 23505 25006 25P02 26000 28000 28P01 3D000 40001 40P01 \
    42501 53000 53100 53200 53300 54000 55P03 57014 57P01 57P02 57P03 58030 F0000 P0001 XX000 XX001";
const MYSQL_ERRORS: &str = "3 1021 1030 1037 1040 1041 1045 1047 1049 1053 1062 1114 1152 1158 1180 1203 1205 \
    1213 1226 1243 1290 1317 1598 1792 1820 1836 1927 2006 2013 3032";

pub(super) async fn fill(product: Product, server: Host) -> Endless {
    let mut held = Vec::new();
    loop {
        match connect(product, server, ("report", "report")).await {
            Ok(client) => held.push(client),
            Err(error) if held.is_empty() => bail!(error),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// Runs each script in a session of its own, and keeps the sessions open.
pub(super) async fn hold(
    product: Product,
    server: Host,
    user: &str,
    scripts: Vec<&str>,
) -> Endless {
    let mut held = Vec::new();
    for script in scripts {
        let mut client = connect(product, server, (user, user)).await?;
        for sql in script.split("; ") {
            client.query(sql).await?;
        }
        held.push(client);
    }
    pending().await
}

/// Replaces the triggers of the tenants in turn.
pub(super) async fn migrate(product: Product, node: Host, tenants: u16) -> Endless {
    let mut client = connect(product, node, APPLICATION).await?;
    loop {
        for tenant in 1..tenants {
            let event = format!("BEFORE INSERT ON tenant{tenant}.visits FOR EACH ROW");
            let sql = product.protocol().pick(
                format!("CREATE OR REPLACE TRIGGER tenant{tenant}.touch {event} SET NEW.seen = NOW()"),
                format!("CREATE OR REPLACE TRIGGER touch {event} EXECUTE FUNCTION tenant{tenant}.touch()"),
            );
            client.query(&sql).await?;
            sleep(2 * PAUSE).await;
        }
    }
}

pub(super) async fn flood(product: Product, node: Host) -> Endless {
    loop {
        let accounts = [APPLICATION, ("demo", "wrong"), ("nobody", "wrong")].repeat(8);
        futures::future::join_all(
            accounts
                .into_iter()
                .map(|account| connect(product, node, account)),
        )
        .await;
        sleep(PAUSE).await;
    }
}

/// Raises each error in a write and in a read.
pub(super) async fn raise_all(product: Product, node: Host) -> Endless {
    loop {
        for code in product
            .protocol()
            .pick(MYSQL_ERRORS, SQLSTATES)
            .split_whitespace()
        {
            for head in ["INSERT INTO bulk (filler) ", ""] {
                raise(product, node, &format!("{head}SELECT fail('{code}', 0)")).await?;
            }
        }
    }
}

pub(super) async fn raise_full_disk(product: Product, node: Host) -> Endless {
    let code = product.protocol().pick("1021", "53100");
    loop {
        raise(
            product,
            node,
            &format!("INSERT INTO bulk (filler) SELECT fail('{code}', 8)"),
        )
        .await?;
    }
}

async fn raise(product: Product, node: Host, sql: &str) -> anyhow::Result<()> {
    let is_misspelt = |code: &str| match product.protocol() {
        Protocol::Mysql => code == "1305",
        Protocol::Pgsql => code == "42883",
    };
    if let Ok(mut client) = connect(product, node, APPLICATION).await {
        match client.query(sql).await {
            Err(error) if !is_misspelt(&error.code) => {}
            other => bail!("{sql}: {other:?}"),
        }
    }
    sleep(PAUSE).await;
    Ok(())
}
