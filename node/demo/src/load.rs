//! The demo's configuration, loaded through the admin port as an operator would.

use anyhow::Context as _;
use mysql_async::prelude::Queryable as _;
use quorumsql_errors::NodeError;
use quorumsql_wire::sql::quote;
use tokio::time::{Instant, sleep};
use tokio_postgres::tls::NoTlsStream;
use tokio_postgres::{Client, Connection, NoTls, Socket};

use super::STEP;
use super::layout::{self, Backends, Layout};
use super::nodes::POLL;

/// The admin port's errors for no leader, no answer in time, a collision with an earlier attempt that
/// has committed late, and a statement that ran too long.
const TRANSIENT: [NodeError; 4] = [
    NodeError::ConfigReadOnly,
    NodeError::ChangeUnknown,
    NodeError::RevisionConflict,
    NodeError::AdminInterrupted,
];

/// Hostgroups that scripts rely on.
const WRITER: u32 = 10;
const READER: u32 = 20;

/// Stages, loads and saves the whole configuration.
pub(super) async fn load(
    layout: &Layout,
    backends: &Backends,
    user: &(String, String),
) -> anyhow::Result<()> {
    let mut admin = connect(layout.host(1), layout::ADMIN_MYSQL, ("admin", "admin")).await?;
    // Scripts that wait for `ready` find all nodes in this table.
    let deadline = Instant::now() + STEP;
    while admin
        .query_first("SELECT count(*) FROM proxysql_servers")
        .await?
        != Some(layout.nodes().count())
    {
        anyhow::ensure!(
            Instant::now() < deadline,
            "not all nodes have reported their admin ports"
        );
        sleep(POLL).await;
    }
    for statement in statements(backends, user) {
        execute(&mut admin, &statement)
            .await
            .with_context(|| statement.clone())?;
    }
    admin.disconnect().await?;
    Ok(())
}

/// Runs a statement or a whole transaction, and returns the first row.
///
/// A busy machine causes elections and late answers. `sql` is then repeated although it may have
/// taken effect, so it must add rows with `REPLACE`.
pub(super) async fn execute(
    admin: &mut mysql_async::Conn,
    sql: &str,
) -> Result<Option<mysql_async::Row>, mysql_async::Error> {
    let deadline = Instant::now() + STEP;
    loop {
        match admin.query_first(sql).await {
            Err(mysql_async::Error::Server(error))
                if TRANSIENT.iter().any(|row| row.mysql().number == error.code)
                    && Instant::now() < deadline =>
            {
                admin.query_drop("ROLLBACK").await?;
                sleep(POLL).await;
            }
            outcome => return outcome,
        }
    }
}

/// Connects by TCP, and stops the MySQL client from switching to a Unix socket.
pub(super) async fn connect(
    host: String,
    port: u16,
    (user, password): (&str, &str),
) -> Result<mysql_async::Conn, mysql_async::Error> {
    let options = mysql_async::OptsBuilder::default()
        .ip_or_hostname(host)
        .tcp_port(port)
        .user(Some(user))
        .pass(Some(password))
        .prefer_socket(false);
    mysql_async::Conn::new(options).await
}

/// Connects to the database `demo` through a node. The caller must poll the returned connection.
pub(super) async fn connect_pgsql(
    host: &str,
    (user, password): (&str, &str),
) -> Result<(Client, Connection<Socket, NoTlsStream>), tokio_postgres::Error> {
    let mut config = tokio_postgres::Config::new();
    config.host(host).port(layout::PGSQL).dbname("demo");
    config.user(user).password(password).connect(NoTls).await
}

fn statements(backends: &Backends, user: &(String, String)) -> Vec<String> {
    let mut statements = Vec::new();
    for (protocol, servers) in [("mysql", &backends.mysql), ("pgsql", &backends.pgsql)] {
        for (position, (host, port)) in servers.iter().enumerate() {
            let hostgroup = if position == 0 { WRITER } else { READER };
            statements.push(format!("REPLACE INTO {protocol}_servers (hostgroup_id, hostname, port, comment) VALUES ({hostgroup}, {}, {port}, 'server {} of the demo')", quote::string(host), position + 1));
        }
        statements.push(format!("REPLACE INTO {protocol}_replication_hostgroups (writer_hostgroup, reader_hostgroup, comment) VALUES ({WRITER}, {READER}, 'demo')"));
        let name = quote::string(&user.0);
        let password = quote::string(&user.1);
        statements.push(match protocol {
            "mysql" => format!("REPLACE INTO mysql_users (username, password, default_hostgroup, default_schema) VALUES ({name}, {password}, {WRITER}, 'demo')"),
            _ => format!("REPLACE INTO {protocol}_users (username, password, default_hostgroup) VALUES ({name}, {password}, {WRITER})"),
        });
        for (rule, pattern, hostgroup) in
            [(1, "^SELECT.*FOR UPDATE", WRITER), (2, "^SELECT", READER)]
        {
            statements.push(format!("REPLACE INTO {protocol}_query_rules (rule_id, active, match_digest, destination_hostgroup, apply) VALUES ({rule}, 1, '{pattern}', {hostgroup}, 1)"));
        }
        // Short intervals, so that the nodes follow a new writer within a second.
        for (variable, value) in [
            ("monitor_writer_is_also_reader", "false"),
            ("monitor_username", "monitor"),
            ("monitor_password", "monitor"),
            ("monitor_ping_interval", "1000"),
            ("monitor_read_only_interval", "500"),
            ("monitor_connect_interval", "10000"),
            // Long timeouts, because three nodes and their databases may share two cores.
            ("monitor_connect_timeout", "3000"),
            ("monitor_ping_timeout", "2000"),
            ("monitor_read_only_timeout", "2000"),
        ] {
            statements
                .push(format!("UPDATE global_variables SET variable_value = '{value}' WHERE variable_name = '{protocol}-{variable}'"));
        }
    }
    statements.push("SET admin-web_enabled = true".into());
    // Load the variables first, because the placement of servers depends on them.
    for module in [
        "ADMIN VARIABLES",
        "MYSQL VARIABLES",
        "PGSQL VARIABLES",
        "MYSQL USERS",
        "PGSQL USERS",
        "MYSQL QUERY RULES",
        "PGSQL QUERY RULES",
        "MYSQL SERVERS",
        "PGSQL SERVERS",
    ] {
        statements.push(format!("LOAD {module} TO RUNTIME"));
        statements.push(format!("SAVE {module} TO DISK"));
    }
    statements
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_server_is_the_writer_and_texts_are_quoted() {
        let backends = Backends {
            mysql: vec![("a".into(), 1), ("it's".into(), 2)],
            pgsql: vec![("c".into(), 3)],
        };
        let statements = statements(&backends, &("demo".into(), "p'w".into()));
        let inserts: Vec<&String> = statements
            .iter()
            .filter(|statement| statement.contains("_servers ("))
            .collect();
        assert_eq!(inserts.len(), 3);
        assert!(
            inserts[0].contains("VALUES (10, 'a', 1,")
                && inserts[1].contains("VALUES (20, 'it''s', 2,")
                && inserts[2].contains("pgsql_servers")
        );
        assert!(
            statements
                .iter()
                .any(|statement| statement.contains("mysql_users") && statement.contains("'p''w'"))
        );
    }
}
