//! Direct connections to MariaDB and MySQL, for set-up and for the expected results.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Row};
use quorumsql_basics::random::SeededRandom;
use quorumsql_harness::installed::is_chosen;
use quorumsql_harness::servers::{MariaDb, Mysql9};

use super::dialogue::MysqlDialogue;
use super::grammar;
use crate::author::Author;
use crate::checks::{CLIENTS, Found, marker};
use crate::fixtures::mysql_login;
use crate::ledger::{UNKNOWN, Written};
use crate::mysql_support::{Proxy, Setup};
use crate::run::{Database, cache_rule};
use crate::script::Step;

/// Types of the column `notes.value`, by client.
const TYPES: &[&str] = &[
    "DATETIME",
    "TIMESTAMP NULL",
    "VARCHAR(12)",
    "DATE",
    "VARCHAR(40)",
];
const OPERATOR: &str = "CREATE USER operator@'%' IDENTIFIED BY 'operator'; GRANT ALL ON *.* TO operator@'%' WITH GRANT OPTION;
    CREATE TABLE demo.ids (id BIGINT AUTO_INCREMENT PRIMARY KEY, marker VARCHAR(20))";
/// The objects in each client's schema.
const SCHEMA: &[&str] = &[
    "CREATE TABLE me (marker VARCHAR(20))",
    "INSERT INTO me VALUES (DATABASE())",
    "CREATE TABLE notes (id BIGINT PRIMARY KEY, marker VARCHAR(20), value TYPE)",
    "CREATE TABLE twin (id BIGINT PRIMARY KEY, marker VARCHAR(20), value TYPE)",
    "CREATE PROCEDURE begin_and_fail(n BIGINT) BEGIN
        START TRANSACTION; INSERT INTO notes VALUES (n, (SELECT marker FROM me), NULL); SIGNAL SQLSTATE '45000'; END",
    "CREATE PROCEDURE begin_only(n BIGINT) BEGIN START TRANSACTION; INSERT INTO notes VALUES (n, (SELECT marker FROM me), NULL); END",
    "CREATE PROCEDURE no_autocommit() BEGIN SET autocommit = 0; SIGNAL SQLSTATE '45000'; END",
    "CREATE PROCEDURE report() BEGIN CREATE TEMPORARY TABLE IF NOT EXISTS report AS SELECT marker FROM me; SELECT marker FROM report; END",
    "CREATE PROCEDURE half_report() BEGIN CREATE TEMPORARY TABLE IF NOT EXISTS report AS SELECT marker FROM me; SIGNAL SQLSTATE '45000'; END",
    "CREATE PROCEDURE locks() SELECT CONCAT('lock ', GET_LOCK('job', 0))",
    "CREATE PROCEDURE adds() INSERT INTO demo.ids (marker) SELECT marker FROM me",
    "CREATE PROCEDURE sets_variable() BEGIN SET @v = (SELECT marker FROM me); SIGNAL SQLSTATE '45000'; END",
    "CREATE FUNCTION next_no() RETURNS BIGINT MODIFIES SQL DATA BEGIN INSERT INTO demo.ids (marker) SELECT marker FROM me; RETURN 1; END",
];

pub(crate) struct InMariaDb;
pub(crate) struct InMysql9;

/// The server product: MariaDB or MySQL.
pub(crate) trait Kind {
    const NAME: &'static str;
    type Server;
    fn start() -> (Self::Server, u16);
    fn root(server: &Self::Server, sql: &str);
}

impl Kind for InMariaDb {
    const NAME: &'static str = "mariadb";
    type Server = MariaDb;

    fn start() -> (MariaDb, u16) {
        let server = MariaDb::start(1, &[]);
        let port = server.port;
        (server, port)
    }

    fn root(server: &MariaDb, sql: &str) {
        let _printed = server.root(sql);
    }
}

impl Kind for InMysql9 {
    const NAME: &'static str = "mysql9";
    type Server = Mysql9;

    fn start() -> (Mysql9, u16) {
        let server = Mysql9::start(1, &["--log-bin-trust-function-creators=1"]);
        let port = server.port;
        (server, port)
    }

    fn root(server: &Mysql9, sql: &str) {
        let _printed = server.root(sql);
    }
}

/// A server with a schema for each client.
pub(crate) struct MysqlFamily<K: Kind> {
    _server: K::Server,
    port: u16,
    operator: Conn,
}

impl<K: Kind> MysqlFamily<K> {
    pub(crate) async fn start() -> Self {
        let (server, port) = K::start();
        K::root(&server, OPERATOR);
        let options = mysql_login(port, "operator", "operator");
        let mut family = Self {
            _server: server,
            port,
            operator: Conn::new(options).await.unwrap(),
        };
        for client in 0..CLIENTS {
            let me = marker(client);
            family.run(&format!("CREATE DATABASE `{me}`")).await;
            family.run(&format!("USE `{me}`")).await;
            for sql in SCHEMA {
                family
                    .run(&sql.replace("TYPE)", &format!("{})", TYPES[client % TYPES.len()])))
                    .await;
            }
            if !is_chosen("mysql-5.7") {
                family.run(&format!("CREATE ROLE `{me}`")).await;
                family.run(&format!("GRANT `{me}` TO demo@'%'")).await;
            }
        }
        family
    }

    async fn run(&mut self, sql: &str) {
        self.operator
            .query_drop(sql)
            .await
            .unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
}

impl<K: Kind> Database for MysqlFamily<K> {
    type Dialogue = MysqlDialogue;
    type Plane = Proxy;
    const NAME: &'static str = K::NAME;

    fn plane(&self, connections: u32) -> (Proxy, u16) {
        let mut setup = Setup::pool(self.port, connections);
        setup.variables.free_connections_pct = 100;
        setup.variables.auto_increment_delay_multiplex = 5;
        setup.variables.connect_timeout_server_max = std::time::Duration::from_secs(15);
        setup.rules.extend(cache_rule(connections));
        let proxy = setup.start();
        let port = proxy.port;
        (proxy, port)
    }

    fn port(&self) -> u16 {
        self.port
    }

    async fn clear(&mut self) {
        for client in 0..CLIENTS {
            self.run(&format!("DELETE FROM `{}`.notes", marker(client)))
                .await;
        }
    }

    async fn end_connections(&mut self) {
        let ids: Vec<u64> = self
            .operator
            .query("SELECT id FROM information_schema.processlist WHERE user = 'demo'")
            .await
            .unwrap();
        for id in ids {
            // The connection may have ended already.
            let _ = self.operator.query_drop(format!("KILL {id}")).await;
        }
    }

    async fn rows(&mut self, client: usize) -> Vec<Found> {
        let sql = format!(
            "SELECT id, marker, COALESCE(CAST(value AS CHAR), 'NULL') FROM `{}`.notes",
            marker(client)
        );
        self.run("SET time_zone = '+00:00'").await;
        let rows: Vec<Row> = self.operator.query(sql).await.unwrap();
        let found = rows.into_iter().map(mysql_async::from_row);
        found
            .map(|(id, marker, value)| Found { id, marker, value })
            .collect()
    }

    async fn store(&mut self, client: usize, written: &Written) -> Result<String, String> {
        self.run("SET time_zone = DEFAULT, sql_mode = DEFAULT")
            .await;
        for (name, value) in written
            .settings
            .iter()
            .filter(|(_, value)| !value.is_empty() && *value != UNKNOWN)
        {
            self.run(&format!(
                "SET {name} = '{}'",
                if value == "none" { "" } else { value }
            ))
            .await;
        }
        let literal = if written.literal.is_empty() {
            "NULL".into()
        } else {
            format!("'{}'", written.literal)
        };
        let twin = format!("`{}`.twin", marker(client));
        let stored = self
            .operator
            .query_drop(format!("INSERT INTO {twin} VALUES (1, '', {literal})"))
            .await;
        self.run("SET time_zone = '+00:00'").await;
        let value: Option<String> = self
            .operator
            .query_first(format!(
                "SELECT COALESCE(CAST(value AS CHAR), 'NULL') FROM {twin}"
            ))
            .await
            .unwrap();
        self.run(&format!("DELETE FROM {twin}")).await;
        stored.map_err(|error| error.to_string())?;
        Ok(value.unwrap())
    }

    fn episode(client: usize, dice: &mut SeededRandom, rows: &mut u64) -> Vec<Step> {
        grammar::episode(Author {
            client,
            dice,
            rows,
            table: grammar::STATEMENTS,
            steps: Vec::new(),
        })
    }
}
