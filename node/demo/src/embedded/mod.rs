//! The demo's database: one small SQL database behind three servers that speak both protocols.
//!
//! All servers show the same tables without lag. Each server has its own `read_only`, which
//! `SET GLOBAL read_only` changes for both protocols. Server 1 starts as the writer. `SHUTDOWN`
//! stops a server, and if that was the writer, the next server is promoted.
//!
//! The data is a temporary SQLite file in WAL mode. In an in-memory database, a reader's open
//! transaction would block the writer.

mod chatter;
mod dialect;
mod errors;
mod replication;
mod session;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorumsql_sql::{Account, Database, Face, Login, Parameters, SqlError, listener};
use quorumsql_wire::pgsql::scram::{DEFAULT_ITERATIONS, Verifier};
use rusqlite::Connection;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use self::replication::Replication;
use self::session::EmbeddedSession;

const SERVERS: u8 = 3;

/// The delay between `SHUTDOWN` and closing all connections, so that the answer reaches the client.
const LAST_ANSWER: Duration = Duration::from_millis(100);

/// The name and password of the read-only account.
const READER: &str = "agent";

/// The version that MySQL clients see. The MCP tools recognise the demo by this version and by
/// `PGSQL_VERSION`.
const MYSQL_VERSION: &str = "8.0.36-quorumsql-demo";

/// Version that PostgreSQL clients see.
const PGSQL_VERSION: &str = "15.0";

/// The running servers. Dropping this value stops the servers and removes the data.
pub(super) struct Embedded {
    /// The MySQL addresses, in the order of server ids.
    pub(super) mysql: Vec<SocketAddr>,
    /// The PostgreSQL addresses, in the same order.
    pub(super) pgsql: Vec<SocketAddr>,
    _tasks: JoinSet<()>,
    _directory: TempDir,
}

impl Embedded {
    /// Listens on free ports of 127.0.0.1. `accounts` are names and passwords besides `demo`, `monitor` and `agent`.
    pub(super) async fn start(accounts: &[(String, String)]) -> anyhow::Result<Self> {
        let directory = TempDir::with_prefix("quorumsql-demo-database-")?;
        let file = directory.path().join("demo.db");
        prepare(&file)?;
        let mut known = vec![
            ("demo".to_owned(), "demo".to_owned()),
            ("monitor".to_owned(), "monitor".to_owned()),
            (READER.to_owned(), READER.to_owned()),
        ];
        known.extend_from_slice(accounts);
        let known: Arc<Vec<DemoUser>> = Arc::new(
            known
                .into_iter()
                .map(|(name, password)| DemoUser::new(name, password))
                .collect::<Result<_, _>>()?,
        );
        let mut listeners = Vec::new();
        let mut mysql = Vec::new();
        let mut pgsql = Vec::new();
        for _ in 0..SERVERS {
            let faces = [
                TcpListener::bind("127.0.0.1:0").await?,
                TcpListener::bind("127.0.0.1:0").await?,
            ];
            mysql.push(faces[0].local_addr()?);
            pgsql.push(faces[1].local_addr()?);
            listeners.push(faces);
        }
        let ports: Vec<_> = mysql
            .iter()
            .zip(&pgsql)
            .map(|(mysql, pgsql)| (mysql.port(), pgsql.port()))
            .collect();
        let databases = Server::all(&ports, &file).into_iter().map(|server| {
            Arc::new(EmbeddedDatabase {
                server,
                accounts: known.clone(),
            })
        });
        let tasks = databases
            .zip(listeners)
            .map(|(database, faces)| serve(database, faces))
            .collect();
        Ok(Self {
            mysql,
            pgsql,
            _tasks: tasks,
            _directory: directory,
        })
    }
}

/// Serves both protocols of one server until `SHUTDOWN`.
async fn serve(database: Arc<EmbeddedDatabase>, [mysql, pgsql]: [TcpListener; 2]) {
    let Server {
        id, replication, ..
    } = &*database.server;
    let shutdown = async {
        replication.wait_for_shutdown(*id).await;
        tokio::time::sleep(LAST_ANSWER).await;
    };
    tokio::select! {
        () = listener::serve(Face::Mysql, mysql, database.clone(), listener::ServeOptions::default()) => {}
        () = listener::serve(Face::Pgsql, pgsql, database.clone(), listener::ServeOptions::default()) => {}
        () = shutdown => {}
    }
    match replication.replace(*id).await {
        Some(next) => println!(
            "demo-server-{id} has shut down; demo-server-{next} has cleared read_only, as a failover manager would"
        ),
        None => println!("demo-server-{id} has shut down"),
    }
}

/// One of the three embedded servers.
#[derive(Debug)]
struct Server {
    id: u8,
    mysql_port: u16,
    pgsql_port: u16,
    replication: Arc<Replication>,
    file: PathBuf,
}

impl Server {
    /// Creates a server for each pair of a MySQL and a PostgreSQL port.
    fn all(ports: &[(u16, u16)], file: &Path) -> Vec<Arc<Self>> {
        let replication = Arc::new(Replication::new(ports));
        let server = |(id, &(mysql_port, pgsql_port))| Self {
            id,
            mysql_port,
            pgsql_port,
            replication: replication.clone(),
            file: file.into(),
        };
        (1..).zip(ports).map(server).map(Arc::new).collect()
    }

    fn is_read_only(&self) -> bool {
        self.replication.is_read_only(self.id)
    }

    fn host_name(&self) -> String {
        format!("demo-server-{}", self.id)
    }
}

/// A server and the accounts, shared by both protocols.
struct EmbeddedDatabase {
    server: Arc<Server>,
    accounts: Arc<Vec<DemoUser>>,
}

/// A user with a precomputed SCRAM verifier. Deriving the verifier at every login would be slow.
struct DemoUser {
    name: String,
    password: String,
    verifier: String,
}

impl DemoUser {
    fn new(name: String, password: String) -> anyhow::Result<Self> {
        let mut salt = [0_u8; 16];
        getrandom::fill(&mut salt)?;
        let verifier = Verifier::derive(password.as_bytes(), &salt, DEFAULT_ITERATIONS).to_stored();
        Ok(Self {
            name,
            password,
            verifier,
        })
    }
}

impl Database for EmbeddedDatabase {
    type Session = EmbeddedSession;

    async fn parameters(&self, face: Face) -> Parameters {
        let on = |on: bool| if on { "on" } else { "off" };
        match face {
            Face::Mysql => Parameters {
                server_version: MYSQL_VERSION.into(),
                default_plugin: "mysql_native_password".into(),
                ..Parameters::default()
            },
            Face::Pgsql => Parameters {
                server_version: PGSQL_VERSION.into(),
                default_plugin: String::new(),
                pgsql: [
                    ("server_encoding", "UTF8"),
                    ("client_encoding", "UTF8"),
                    ("DateStyle", "ISO, MDY"),
                    ("IntervalStyle", "postgres"),
                    ("TimeZone", "UTC"),
                    ("integer_datetimes", "on"),
                    ("standard_conforming_strings", "on"),
                    ("is_superuser", "off"),
                    ("default_transaction_read_only", "off"),
                    ("in_hot_standby", on(self.server.is_read_only())),
                ]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .to_vec(),
                ..Parameters::default()
            },
        }
    }

    async fn account(&self, login: &Login) -> Result<Account, SqlError> {
        let secret = |known: &DemoUser| match login.face {
            Face::Mysql => known.password.clone(),
            Face::Pgsql => known.verifier.clone(),
        };
        let known = self.accounts.iter().find(|known| known.name == login.user);
        let stand_in = || {
            Account::stand_in(
                &self.accounts.first().map(secret).unwrap_or_default(),
                login,
            )
        };
        Ok(known.map_or_else(stand_in, |known| Account::of_user(secret(known))))
    }

    async fn open(&self, login: Login) -> Result<EmbeddedSession, SqlError> {
        let connection = connect(&self.server.file).map_err(|error| {
            SqlError::new(
                1105,
                "HY000",
                "58000",
                format!("the demo's database does not open: {error}"),
            )
        })?;
        EmbeddedSession::new(self.server.clone(), login, connection)
    }
}

fn prepare(file: &Path) -> anyhow::Result<()> {
    let connection = connect(file)?;
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.execute_batch(
        "CREATE TABLE greetings (id INT PRIMARY KEY, text TEXT NOT NULL);
         INSERT INTO greetings VALUES (1, 'hello'), (2, 'from a database'), (3, 'that lives in this process');",
    )?;
    connection.execute_batch(include_str!("samples.sql"))?;
    Ok(())
}

fn connect(file: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open(file)?;
    connection.busy_timeout(Duration::from_secs(5))?;
    // The file is temporary, so durability does not matter.
    connection.pragma_update(None, "synchronous", "OFF")?;
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use quorumsql_sql::{Session as _, StatementResult, Value};

    use super::session::EmbeddedSession;
    use super::*;

    fn servers(directory: &TempDir) -> [Arc<Server>; 2] {
        let file = directory.path().join("demo.db");
        prepare(&file).unwrap();
        Server::all(&[(1, 2), (3, 4)], &file).try_into().unwrap()
    }

    fn session(server: &Arc<Server>, face: Face) -> EmbeddedSession {
        let login = Login {
            face,
            user: "demo".into(),
            database: "demo".into(),
            peer: [127, 0, 0, 1].into(),
            connection_id: 7,
        };
        EmbeddedSession::new(server.clone(), login, connect(&server.file).unwrap()).unwrap()
    }

    /// Runs `sql` and returns the rows (cells joined by `|`, rows by ` / `), `ok`, or the error
    /// message.
    async fn ask(session: &mut EmbeddedSession, sql: &str) -> String {
        let cell = |value: &Value| match value {
            Value::Null => "NULL".to_owned(),
            Value::Integer(number) => number.to_string(),
            Value::Real(number) => number.to_string(),
            Value::Text(text) => text.clone(),
            Value::Blob(_) => "BLOB".to_owned(),
        };
        match session.execute(sql, &[]).await {
            Ok(StatementResult::Rows(rows)) => rows
                .rows
                .iter()
                .map(|row| row.iter().map(cell).collect::<Vec<_>>().join("|"))
                .collect::<Vec<_>>()
                .join(" / "),
            Ok(StatementResult::Done(_)) => "ok".into(),
            Err(error) => format!(
                "{}/{} {}",
                error.mysql_code, error.pgsql_state, error.message
            ),
        }
    }

    #[tokio::test]
    async fn ordinary_sql_of_both_dialects_is_answered() {
        let directory = TempDir::new().unwrap();
        let [writer, reader] = servers(&directory);
        for (server, face, sql, expected) in [
            (
                &writer,
                Face::Mysql,
                "CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY, v TEXT) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4",
                "ok",
            ),
            (
                &writer,
                Face::Mysql,
                "REPLACE INTO t VALUES (1, 'one')",
                "ok",
            ),
            (&reader, Face::Pgsql, "SELECT * FROM t FOR UPDATE", "1|one"),
            (&reader, Face::Pgsql, "SELECT v FROM public.t", "one"),
            (&reader, Face::Mysql, "SELECT v FROM `demo`.`t`", "one"),
            (
                &reader,
                Face::Mysql,
                "SELECT v FROM `t` LOCK IN SHARE MODE",
                "one",
            ),
            (
                &writer,
                Face::Mysql,
                "SELECT @@server_id, @@global.read_only, @@hostname",
                "1|0|demo-server-1",
            ),
            (
                &reader,
                Face::Mysql,
                "SELECT @@global.read_only read_only",
                "1",
            ),
            (&reader, Face::Pgsql, "SELECT pg_is_in_recovery()", "t"),
            (
                &writer,
                Face::Pgsql,
                "SELECT pg_catalog.pg_is_in_recovery()",
                "f",
            ),
            (&writer, Face::Pgsql, "SELECT 40 + '2'::int4", "42"),
            (
                &writer,
                Face::Pgsql,
                "SELECT current_setting('server_version')",
                "15.0",
            ),
            (&writer, Face::Pgsql, "SHOW transaction_read_only", "off"),
            (&reader, Face::Pgsql, "SHOW transaction_read_only", "on"),
            (
                &writer,
                Face::Mysql,
                "SHOW VARIABLES LIKE 'read_only'",
                "read_only|OFF",
            ),
            (&writer, Face::Mysql, "SELECT DATABASE()", "demo"),
            (
                &writer,
                Face::Mysql,
                "CREATE TABLE a (id INT AUTO_INCREMENT PRIMARY KEY, v VARCHAR(20))",
                "ok",
            ),
            (
                &writer,
                Face::Pgsql,
                "CREATE TABLE s (id SERIAL PRIMARY KEY, v TEXT)",
                "ok",
            ),
            (&writer, Face::Mysql, "SET NAMES utf8mb4", "ok"),
            (
                &writer,
                Face::Mysql,
                "SHOW TABLES",
                "a / customers / greetings / order_items / orders / products / runbooks / s / t",
            ),
            (&writer, Face::Mysql, "COMMIT", "ok"),
            (
                &reader,
                Face::Mysql,
                "DELETE FROM t",
                "1290/25006 The MySQL server is running with the --read-only option so it cannot execute this statement",
            ),
            (
                &reader,
                Face::Pgsql,
                "DELETE FROM t",
                "1290/25006 cannot execute DELETE in a read-only transaction",
            ),
            (
                &writer,
                Face::Mysql,
                "SELECT x FROM t",
                "1054/42703 Unknown column 'x' in 'field list'",
            ),
            (
                &writer,
                Face::Pgsql,
                "SELECT x FROM t",
                "1054/42703 column \"x\" does not exist",
            ),
            (
                &writer,
                Face::Mysql,
                "SELECT * FROM nowhere",
                "1146/42P01 Table 'demo.nowhere' doesn't exist",
            ),
            (
                &writer,
                Face::Mysql,
                "INSERT INTO t VALUES (1, 'again')",
                "1062/23505 Duplicate entry for key 't.id'",
            ),
            (
                &writer,
                Face::Pgsql,
                "SELEKT 1",
                "1064/42601 syntax error at or near \"SELEKT\"",
            ),
        ] {
            assert_eq!(
                ask(&mut session(server, face), sql).await,
                expected,
                "{sql}"
            );
        }
    }

    #[tokio::test]
    async fn read_only_is_one_flag_for_both_faces() {
        let directory = TempDir::new().unwrap();
        let [writer, _] = servers(&directory);
        let mut mysql = session(&writer, Face::Mysql);
        let mut pgsql = session(&writer, Face::Pgsql);
        assert_eq!(ask(&mut mysql, "SET GLOBAL read_only = 1").await, "ok");
        assert_eq!(ask(&mut pgsql, "SELECT pg_is_in_recovery()").await, "t");
        assert_eq!(ask(&mut pgsql, "SET GLOBAL read_only = OFF").await, "ok");
        assert_eq!(ask(&mut mysql, "SELECT @@read_only").await, "0");
        assert!(
            ask(&mut mysql, "SET GLOBAL read_only = maybe")
                .await
                .starts_with("1231/22023")
        );
    }

    #[tokio::test]
    async fn transactions_are_seen_by_others_when_they_commit() {
        let directory = TempDir::new().unwrap();
        let [writer, reader] = servers(&directory);
        let mut one = session(&writer, Face::Mysql);
        let mut other = session(&reader, Face::Pgsql);
        assert_eq!(ask(&mut one, "START TRANSACTION").await, "ok");
        assert_eq!(
            ask(&mut one, "INSERT INTO greetings VALUES (4, 'soon')").await,
            "ok"
        );
        assert!(one.status().in_transaction);
        assert_eq!(ask(&mut other, "SELECT count(*) FROM greetings").await, "3");
        assert_eq!(ask(&mut one, "COMMIT").await, "ok");
        assert_eq!(ask(&mut other, "SELECT count(*) FROM greetings").await, "4");
        assert_eq!(ask(&mut one, "SET autocommit = 0").await, "ok");
        assert_eq!(ask(&mut one, "DELETE FROM greetings").await, "ok");
        assert_eq!(ask(&mut one, "ROLLBACK").await, "ok");
        assert_eq!(ask(&mut other, "SELECT count(*) FROM greetings").await, "4");
    }

    #[tokio::test]
    async fn a_failed_pgsql_transaction_takes_nothing_but_its_end() {
        let directory = TempDir::new().unwrap();
        let [writer, _] = servers(&directory);
        let mut session = session(&writer, Face::Pgsql);
        assert_eq!(ask(&mut session, "BEGIN").await, "ok");
        assert!(ask(&mut session, "SELECT absent").await.contains("42703"));
        assert!(session.status().failed);
        assert!(ask(&mut session, "SELECT 1").await.contains("25P02"));
        assert_eq!(ask(&mut session, "COMMIT").await, "ok");
        assert_eq!(ask(&mut session, "SELECT 1").await, "1");
    }
}
