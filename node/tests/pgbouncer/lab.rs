//! A PostgreSQL server behind three nodes.

use std::collections::BTreeMap;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorumsql_harness::cluster::{Demo, PATIENT};
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::wait_for;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// Values by column.
pub(crate) type Row = BTreeMap<String, String>;

pub(crate) struct Lab {
    pub(crate) demo: Demo,
    pub(crate) server: Postgres,
}

/// How a psql has ended.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) is_ok: bool,
    pub(crate) rows: Vec<Row>,
    /// The warnings and errors of psql.
    pub(crate) messages: String,
}

impl Answer {
    pub(crate) fn of(psql: Child) -> Self {
        let output = psql.wait_with_output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let mut lines = text.lines().map(|line| line.split('|').map(String::from));
        let names = lines.next().into_iter().flatten();
        Self {
            is_ok: output.status.success(),
            rows: lines
                .map(|line| names.clone().zip(line).collect())
                .collect(),
            messages: String::from_utf8(output.stderr).unwrap(),
        }
    }

    #[track_caller]
    pub(crate) fn assert_fails(&self, text: &str) {
        assert!(
            !self.is_ok && self.messages.contains(text),
            "no {text} in {self:?}"
        );
    }
}

impl Lab {
    pub(crate) fn start() -> Self {
        let server = Postgres::start(&[]);
        let demo = Demo::bare(3, &[("pgsql", &server.address())], &PATIENT);
        let lab = Self { demo, server };
        // All statements go to the writer hostgroup, 10.
        lab.console(
            1,
            "DELETE FROM pgsql_query_rules; LOAD PGSQL QUERY RULES TO RUNTIME FORCE WAIT ALL 60000",
        );
        lab
    }

    /// Starts psql on the admin port. The passwords of `admin` and `stats` are their names.
    pub(crate) fn psql(&self, node: usize, user: &str, database: &str, sql: &str) -> Child {
        Command::new("psql")
            .args([
                "-XA",
                "-P",
                "footer=off",
                "-h",
                &self.demo.host(node),
                "-p",
                "6132",
            ])
            .args(["-U", user, "-d", database, "-c", sql])
            .env("PGPASSWORD", user)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap()
    }

    pub(crate) fn try_console(&self, node: usize, sql: &str) -> Answer {
        Answer::of(self.psql(node, "admin", "pgbouncer", sql))
    }

    #[track_caller]
    pub(crate) fn console(&self, node: usize, sql: &str) -> Vec<Row> {
        let answer = self.try_console(node, sql);
        assert!(answer.is_ok, "{sql}: {answer:?}");
        answer.rows
    }

    /// Waits until a list has a row with these values, and returns the row.
    pub(crate) fn await_row(&self, node: usize, sql: &str, values: &[(&str, &str)]) -> Row {
        let has_all = |row: &Row| values.iter().all(|(name, value)| row[*name] == *value);
        wait_for(&format!("{values:?} in {sql}"), LIMIT, || {
            self.console(node, sql).into_iter().find(has_all)
        })
    }

    pub(crate) async fn login(
        &self,
        node: usize,
        account: (&str, &str),
        database: &str,
    ) -> Result<Client, tokio_postgres::Error> {
        let (client, connection) = tokio_postgres::Config::new()
            .host(self.demo.host(node))
            .port(6133)
            .user(account.0)
            .password(account.1)
            .dbname(database)
            .application_name(format!("on {node}"))
            .connect(NoTls)
            .await?;
        tokio::spawn(connection);
        Ok(client)
    }

    pub(crate) async fn client(&self, node: usize, database: &str) -> Client {
        self.login(node, ("demo", "demo"), database).await.unwrap()
    }

    /// Waits until the server's process with this id has ended.
    pub(crate) fn await_end(&self, pid: &str) {
        let sql = format!("SELECT count(*) = 0 FROM pg_stat_activity WHERE pid = {pid}");
        self.server.wait_true(&sql);
    }
}

/// The first value that `sql` returns.
pub(crate) async fn value(client: &Client, sql: &str) -> String {
    let messages = client.simple_query(sql).await.expect(sql);
    let first = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    first.unwrap().to_owned()
}

pub(crate) async fn pid(client: &Client) -> String {
    // Selecting `pg_backend_pid()` directly would pin the session.
    value(
        client,
        "SELECT pid FROM pg_stat_activity WHERE pid = pg_backend_pid()",
    )
    .await
}
