//! A session that meets every query rule, and checks each answer.

use anyhow::{Context as _, bail, ensure};
use mysql_async::{Conn, SslOpts};
use quorumsql_harness::client::{Client, Error, FORMS, Form, Protocol, quiet_mysql_login};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::Access;

/// The features that a session without an error has used.
pub(in crate::run) const FEATURES: &str = "TLS, rewrite, long and prepared statements";
/// Above 64 KiB, a statement is read by a second thread.
const LONG: usize = 70_000;

/// Logs in over TLS, sends the listed statements, and then one that the firewall must block.
pub(in crate::run) async fn session(
    access: &Access,
    protocol: Protocol,
    host: &str,
    number: u64,
) -> anyhow::Result<()> {
    let mut client = connect(access, protocol, host).await?;
    send_listed(&mut client, protocol, number).await?;
    match client.query("SELECT name AS unlisted FROM items").await {
        Err(error) if error.code == protocol.pick("1148", "42501") => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => bail!("the firewall has let an unlisted statement run"),
    }
}

/// Whether the error of a [`session`] is a wrong result, which no fault excuses.
pub(in crate::run) fn is_wrong_result(error: &anyhow::Error) -> bool {
    !error.is::<Error>()
}

pub(super) async fn connect(
    access: &Access,
    protocol: Protocol,
    host: &str,
) -> Result<Client, Error> {
    if protocol == Protocol::Mysql {
        let tls = SslOpts::default()
            .with_disable_built_in_roots(true)
            .with_root_certs(vec![access.authority.clone().into_bytes().into()]);
        let login = quiet_mysql_login((host, 6033), ("app", "app")).db_name(Some("demo"));
        return Ok(Client::Mysql(Conn::new(login.ssl_opts(tls)).await?));
    }
    let login = format!("postgres://app:app@{host}:6133/demo?sslmode=require");
    let tls = MakeRustlsConnect::new(access.tls.clone());
    let (client, connection) = tokio_postgres::connect(&login, tls).await?;
    tokio::spawn(connection);
    Ok(Client::Pgsql(client))
}

pub(super) async fn send_listed(
    client: &mut Client,
    protocol: Protocol,
    number: u64,
) -> anyhow::Result<()> {
    for (sql, expected) in listed(protocol, number) {
        for form in FORMS {
            let answer = client.run(form, &sql).await;
            let found = answer
                .with_context(|| format!("{sql:.60}"))?
                .concat()
                .join(",");
            ensure!(found == expected, "{sql:.60} has returned {found:?}");
        }
    }
    if protocol == Protocol::Pgsql {
        // Retrieval gets something new to index.
        let sql = format!("UPDATE notes SET body = 'Visit {number}' WHERE id = 2");
        client.run(Form::Text, &sql).await?;
    }
    Ok(())
}

/// Statements and their results. `number` makes new texts, so that caches have to evict old ones.
fn listed(protocol: Protocol, number: u64) -> [(String, String); 8] {
    let read = |alias: &str, table: &str| {
        let sql = format!("SELECT name AS {alias} FROM {table} WHERE id = 1");
        (sql, "one".to_owned())
    };
    let cached = (
        format!("SELECT id + {number} AS cached FROM items WHERE id = 1"),
        (number + 1).to_string(),
    );
    let slow = protocol.pick("SELECT SLEEP(0.05)", "SELECT 0 FROM pg_sleep(0.05)");
    [
        cached.clone(),
        cached,
        read("rewritten", "old_items"),
        read("mirrored", "items"),
        read("report", "items"),
        read("fresh", "items"),
        (slow.into(), "0".into()),
        (
            format!("SELECT length('{}')", "x".repeat(LONG)),
            LONG.to_string(),
        ),
    ]
}
