//! The costs on MariaDB, from the server's general log.

use std::collections::HashMap;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use quorumsql_config::Protocol;
use quorumsql_harness::depth;
use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::fixtures::{await_first_verdicts, mysql_login};
use crate::node::{Node, keep_busy};
use crate::table::{Clients, Costs, Pattern, TENANTS, check};

const READ: &str = "SELECT COUNT(*) FROM orders";
const WRITE: &str = "INSERT INTO orders (note) VALUES ('a')";

const PATTERNS: [Pattern; 7] = [
    Pattern {
        name: "Reads with a parameter",
        clients: Clients::Four,
        request: &["SELECT id FROM orders WHERE note = ?"],
    },
    Pattern {
        name: "Transactions",
        clients: Clients::Four,
        request: &["BEGIN", READ, "UPDATE orders SET note = ?", "COMMIT"],
    },
    Pattern {
        name: "Inserts with `AUTO_INCREMENT`",
        clients: Clients::Four,
        request: &[WRITE],
    },
    Pattern {
        name: "`SET` and a write in one text (Entity Framework Core)",
        clients: Clients::Four,
        request: &[
            "SET AUTOCOMMIT = 1; UPDATE orders SET note = 'b' WHERE id = 1; SELECT ROW_COUNT()",
        ],
    },
    Pattern {
        name: "Temporary table, created and dropped",
        clients: Clients::Four,
        request: &[
            "CREATE TEMPORARY TABLE cart (item int)",
            "DROP TEMPORARY TABLE cart",
        ],
    },
    Pattern {
        name: "New clients: `SET NAMES`, `SET time_zone`, a read",
        clients: Clients::PerRequest,
        request: &["SET NAMES utf8mb4", "SET time_zone = '+09:00'", READ],
    },
    Pattern {
        name: "New clients: a write in one of 50 schemas",
        clients: Clients::Tenants,
        request: &[WRITE],
    },
];

/// A server that logs each login and statement, with the schemas `t0`, `t1` and so on.
fn start(tenants: usize) -> MariaDb {
    let server = MariaDb::start(1, &["--log-output=TABLE", "--default-time-zone=+05:45"]);
    let schemas = (0..tenants)
        .map(|at| format!("t{at}"))
        .chain(["demo".into()]);
    let create = |name| {
        format!(
            "CREATE DATABASE IF NOT EXISTS {name}; \
             CREATE TABLE {name}.orders (id int AUTO_INCREMENT PRIMARY KEY, note text);"
        )
    };
    let _schemas = server.root(&schemas.map(create).collect::<String>());
    server
}

fn restart_log(server: &MariaDb) {
    let _emptied = server.root("TRUNCATE mysql.general_log; SET GLOBAL general_log = 1");
}

fn count(server: &MariaDb, condition: &str) -> usize {
    let sql = format!("SELECT COUNT(*) FROM mysql.general_log WHERE {condition}");
    server.root(&sql).trim().parse().unwrap()
}

fn logins(server: &MariaDb, user: &str) -> usize {
    let condition = format!("command_type = 'Connect' AND argument LIKE '{user}@%'");
    count(server, &condition)
}

/// Logs in with options that keep the driver from sending statements.
async fn connect(port: u16, user: &str, schema: &str) -> Conn {
    let options = mysql_login(port, user, "demo")
        .db_name(Some(schema))
        .max_allowed_packet(Some(1 << 24))
        .wait_timeout(Some(28_800));
    Conn::new(options).await.unwrap()
}

async fn measure(server: &MariaDb, pattern: &Pattern) -> Costs {
    restart_log(server);
    let node = Node::start(Protocol::Mysql, server.port, &["demo".into()]);
    let mut kept = HashMap::new();
    for request in 0..pattern.requests() {
        let (schema, number) = pattern.client_of(request);
        let mut client = match kept.remove(&number) {
            Some(client) => client,
            None => connect(node.port, "demo", &schema).await,
        };
        for &sql in pattern.request {
            if sql.contains('?') {
                client.exec_drop(sql, ("a",)).await.expect(sql);
            } else {
                client.query_drop(sql).await.expect(sql);
            }
        }
        await_first_verdicts(&node.plane, Protocol::Mysql).await;
        if number.is_some() {
            kept.insert(number, client);
        } else {
            client.disconnect().await.unwrap();
            node.await_release().await;
        }
    }
    let statements = "user_host LIKE 'demo[%' AND command_type IN ('Query', 'Execute', 'Init DB')";
    Costs {
        logins: logins(server, "demo"),
        catalog_logins: logins(server, "monitor"),
        pins: node.pins(),
        extra: count(server, statements).saturating_sub(pattern.requests() * pattern.request.len()),
        pgbouncer_logins: None,
    }
}

#[test]
async fn patterns_cost_mariadb_what_the_manual_says() {
    let server = start(TENANTS);
    let mut measured = Vec::new();
    let _granted = server.root("GRANT TRIGGER, SHOW VIEW, SELECT ON *.* TO monitor@'%'");
    for pattern in &PATTERNS {
        measured.push((pattern, measure(&server, pattern).await));
    }
    check("| MariaDB | Logins |", &measured);
}

/// Without a global grant for the monitor, each user has a catalog of its own.
#[test]
async fn the_catalogs_of_busy_users_share_their_polls() {
    let users: Vec<_> = (0..depth(8, 20)).map(|at| format!("t{at}")).collect();
    let server = start(users.len());
    let create =
        |name| format!("CREATE USER {name} IDENTIFIED BY 'demo'; GRANT ALL ON {name}.* TO {name};");
    let _accounts = server.root(&users.iter().map(create).collect::<String>());
    let node = Node::start(Protocol::Mysql, server.port, &users);
    let mut clients = Vec::new();
    for name in &users {
        let mut client = connect(node.port, name, name).await;
        client.query_drop(READ).await.unwrap();
        clients.push(client);
    }
    await_first_verdicts(&node.plane, Protocol::Mysql).await;
    // A poll that a busy machine delays vouches for no other catalog.
    eventually("fewer logins than users", PATIENCE, async || {
        restart_log(&server);
        keep_busy(async || {
            for client in &mut clients {
                client.query_drop(WRITE).await.unwrap();
            }
        })
        .await;
        let logins = logins(&server, "monitor");
        println!("{} users: {logins} logins", users.len());
        logins < users.len()
    })
    .await;

    let _created = server.root(
        "CREATE TRIGGER t0.remembers BEFORE INSERT ON t0.orders FOR EACH ROW SET @last = NEW.note",
    );
    eventually("the trigger", PATIENCE, async || {
        clients[0].query_drop(READ).await.unwrap();
        let rows = node.plane.sharing(Protocol::Mysql);
        rows.iter().any(|row| !row.objects.is_empty())
    })
    .await;
}
