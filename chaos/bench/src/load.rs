//! The loads of sysbench (MySQL) and pgbench (PostgreSQL): point selects, updates, transactions and logins.

use std::fs;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use quorumsql_harness::process::try_output;
use quorumsql_harness::servers::Postgres;
use tempfile::{NamedTempFile, TempDir};

pub(crate) use super::generator::Done;
use super::generator::{Generator, LOG_PREFIX, PATIENCE, Stop, now};
use super::rig::{CLIENT_OPENSSL_CONF, Protocol, Way};

const TABLE_SIZE: &str = "--table-size=10000";
/// Version 1.0 has no test that reconnects.
const LOGIN_SCRIPT: &str = r#"require("oltp_common")
function thread_init() driver = sysbench.sql.driver() end
function thread_done() end
function event()
  local connection = driver:connect()
  connection:query("SELECT c FROM sbtest1 WHERE id=" .. sysbench.rand.uniform(1, 10000))
  connection:disconnect()
end
"#;
const MIX_SCRIPT: &str = r#"require("oltp_common")
function prepare_statements() end
function event()
  local name = "sbtest" .. sysbench.rand.uniform(1, sysbench.opt.tables)
  local row = " WHERE id=" .. sysbench.rand.uniform(1, sysbench.opt.table_size)
  if sysbench.rand.uniform(1, 10) == 1 then
    con:query("UPDATE " .. name .. " SET k=k+1" .. row)
    return 1
  end
  con:query(READ)
end
"#;
/// The values of `READ` in [`MIX_SCRIPT`].
const POINT_READ: &str = "'SELECT c FROM ' .. name .. row";
const SUM_READ: &str = "'SELECT sum(k) FROM ' .. name .. ' WHERE id <= 1000'";
/// The number that the point selects of [`Query::Mix`] have in a log.
pub(crate) const READ_SCRIPT: u8 = 0;

/// The operation that the clients repeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Query {
    PointSelect,
    /// Point selects of so few rows that a cache soon has every row.
    FewRows,
    /// Nine point selects to one update of a row, at random and outside transactions.
    Mix,
    /// Like [`Self::Mix`], but each read is a sum over 1,000 rows.
    SumMix,
    /// `SELECT f(5)`, a user's function (PostgreSQL).
    Call,
    /// `SELECT 6`: the same answer without the call (PostgreSQL).
    Constant,
    /// sysbench's `oltp_read_write`, or `pgbench -N`, whose statements count as one query.
    Transaction,
    /// A sum over 4,000 rows, which keeps the server busy (PostgreSQL).
    Sum,
    /// A point select on a new connection.
    Login,
}

/// The parameters of one run of the load generator.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) protocol: Protocol,
    pub(crate) query: Query,
    /// Prepared statements; else text.
    pub(crate) prepared: bool,
    pub(crate) clients: usize,
    /// The length of the period that counts.
    pub(crate) seconds: f64,
}

impl Load {
    /// How the tables call the kind of statement.
    pub(crate) fn kind(&self) -> &'static str {
        match (self.query, self.prepared) {
            (Query::PointSelect | Query::FewRows | Query::Sum, false) => "text",
            (Query::PointSelect | Query::FewRows | Query::Sum, true) => "prepared",
            (Query::Transaction, false) => "text, read-write",
            (Query::Transaction, true) => "prepared, read-write",
            (Query::Mix, _) => "nine point selects to a write",
            (Query::SumMix, _) => "nine sums to a write",
            (Query::Login, _) => "a login a query",
            (Query::Call, false) => "text, f(5)",
            (Query::Call, true) => "prepared, f(5)",
            (Query::Constant, false) => "text, SELECT 6",
            (Query::Constant, true) => "prepared, SELECT 6",
        }
    }

    /// Runs the load for `self.seconds`.
    pub(crate) fn run(&self, way: &Way) -> anyhow::Result<Done> {
        let generator = self.start(way).context(way.name)?;
        let start = now();
        thread::sleep(Duration::from_secs_f64(self.seconds));
        let period = start..now();
        generator.stop().context(way.name)?.ended_in(period)
    }

    /// Starts the clients, and returns when all have logged in and send queries.
    pub(crate) fn start(&self, way: &Way) -> anyhow::Result<Generator> {
        self.start_at(way, None)
    }

    /// Like [`Self::start`]. With a `rate`, the clients together send so many queries a second.
    pub(crate) fn start_at(&self, way: &Way, rate: Option<f64>) -> anyhow::Result<Generator> {
        let directory = TempDir::with_prefix("quorumsql-load-")?;
        let (mut command, stop) = match self.protocol {
            Protocol::Mysql => (self.sysbench(way, directory.path())?, Stop::File),
            Protocol::Pgsql => (self.pgbench(way, directory.path())?, Stop::Alarm),
        };
        if let Some(rate) = rate {
            pace(&mut command, self.protocol, self.clients, rate);
        }
        command.arg(time_limit(self.seconds));
        let mut generator = Generator::spawn(&mut command, stop, directory)?;
        // Logins begin at once, and would take long to fill the buffer of pgbench's log.
        generator.wait_for_log(if self.query == Query::Login { 0 } else { 1 })?;
        Ok(generator)
    }

    fn sysbench(&self, way: &Way, directory: &Path) -> anyhow::Result<Command> {
        let test = match self.query {
            Query::Transaction => "require('oltp_read_write')",
            Query::Login => LOGIN_SCRIPT,
            Query::Mix => &MIX_SCRIPT.replace("READ", POINT_READ),
            Query::SumMix => &MIX_SCRIPT.replace("READ", SUM_READ),
            _ => "require('oltp_point_select')",
        };
        let script = directory.join("test.lua");
        fs::write(&script, [test, include_str!("logged.lua")].concat())?;
        let rows = match self.query {
            Query::FewRows => "--table-size=100",
            _ => TABLE_SIZE,
        };
        let mode = if self.prepared { "auto" } else { "disable" };
        let mut command = sysbench(way);
        command
            .env("BENCH_DIRECTORY", directory)
            .arg(format!("--db-ps-mode={mode}"))
            .arg(format!("--threads={}", self.clients))
            .arg(rows)
            .arg(script)
            .arg("run");
        Ok(command)
    }

    fn pgbench(&self, way: &Way, directory: &Path) -> anyhow::Result<Command> {
        let file = |name: &str, sql: &str| {
            let path = directory.join(name);
            fs::write(&path, sql).map(|()| format!("--file={}", path.display()))
        };
        let script = |sql: &str| file("query.sql", sql);
        let mut command = pgbench(way);
        let query = match self.query {
            Query::PointSelect => "-S".into(),
            Query::Login => "-SC".into(),
            Query::Transaction => "-N".into(),
            Query::FewRows => script(
                "\\set aid random(1, 400)\nSELECT abalance FROM pgbench_accounts WHERE aid = :aid;",
            )?,
            Query::Mix | Query::SumMix => {
                let on_row = |sql| format!("\\set aid random(1, 100000)\n{sql} WHERE aid = :aid;");
                let read = match self.query {
                    Query::Mix => on_row("SELECT abalance FROM pgbench_accounts"),
                    _ => "SELECT sum(abalance) FROM pgbench_accounts WHERE aid <= 1000;".into(),
                };
                command.arg(file("read.sql", &read)? + "@9");
                script(&on_row(
                    "UPDATE pgbench_accounts SET abalance = abalance + 1",
                ))?
            }
            Query::Sum => script("SELECT sum(abalance) FROM pgbench_accounts WHERE aid < 4000;")?,
            Query::Call => script("SELECT f(5);")?,
            Query::Constant => script("SELECT 6;")?,
        };
        let mode = if self.prepared { "prepared" } else { "simple" };
        command
            .args(["-n", "-M", mode, &query])
            .arg(format!("--client={}", self.clients))
            .arg(format!("--jobs={}", self.clients.min(2)))
            .args(["--log", "--log-prefix"])
            .arg(directory.join(LOG_PREFIX));
        Ok(command)
    }
}

/// The option that ends sysbench or pgbench if the benchmark is killed in a turn of so many `seconds`.
pub(crate) fn time_limit(seconds: f64) -> String {
    format!("--time={}", (2 * PATIENCE).as_secs() + seconds as u64)
}

/// Lets the `clients` of sysbench or pgbench together send `rate` requests a second, at random
/// times. A latency then counts from the time at which the request was due.
pub(crate) fn pace(command: &mut Command, protocol: Protocol, clients: usize, rate: f64) {
    match protocol {
        Protocol::Mysql => command.env("BENCH_INTERVAL", (1e6 * clients as f64 / rate).to_string()),
        Protocol::Pgsql => command.arg(format!("--rate={rate}")),
    };
}

/// Makes the tables that the loads read, and the function that they call; `way` must lead straight to the server.
pub(crate) fn prepare(protocol: Protocol, way: &Way) -> anyhow::Result<()> {
    const FUNCTION: &str =
        "CREATE FUNCTION f(a int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN a + 1; END'\n";
    if protocol == Protocol::Mysql {
        return finish(sysbench(way).args([TABLE_SIZE, "oltp_point_select", "prepare"]));
    }
    finish(pgbench(way).args(["-i", "-q"]))?;
    let mut script = NamedTempFile::new()?;
    script.write_all(FUNCTION.as_bytes())?;
    finish(pgbench(way).args(["-n", "-t1", "-f"]).arg(script.path()))
}

pub(crate) fn sysbench(way: &Way) -> Command {
    let mut command = Command::new("sysbench");
    if let Some(files) = &way.tls {
        command.current_dir(files).arg("--mysql-ssl=on");
        command.env("OPENSSL_CONF", files.join(CLIENT_OPENSSL_CONF));
    }
    command
        .args(["--db-driver=mysql", "--mysql-db=sbtest"])
        .args(["--mysql-user=demo", "--mysql-password=demo"])
        .arg(format!("--mysql-host={}", way.host))
        .arg(format!("--mysql-port={}", way.port))
        .args(["--tables=4", "--rand-type=uniform"]);
    command
}

pub(crate) fn pgbench(way: &Way) -> Command {
    let mut command = Command::new(Postgres::client_program("pgbench"));
    command.env("PGSSLMODE", "disable");
    if let Some(files) = &way.tls {
        command.env("PGSSLMODE", "require");
        command.env("OPENSSL_CONF", files.join(CLIENT_OPENSSL_CONF));
    }
    command
        .envs([("PGPASSWORD", "demo"), ("PGDATABASE", "demo")])
        .args(["-h", &way.host, "-p", &way.port.to_string(), "-U", "demo"]);
    command
}

/// The server's command-line client, without TLS, in the database of the loads. The client ends at
/// the first error.
pub(crate) fn sql_client(protocol: Protocol, way: &Way) -> Command {
    let host = &way.host;
    let port = way.port;
    let (program, options) = match protocol {
        Protocol::Mysql => (
            "mariadb".into(),
            format!("--no-defaults --skip-ssl --quick -h{host} -P{port} -udemo -pdemo sbtest"),
        ),
        Protocol::Pgsql => (
            Postgres::client_program("psql"),
            format!(
                "-Xq -vON_ERROR_STOP=1 postgres://demo:demo@{host}:{port}/demo?sslmode=disable"
            ),
        ),
    };
    let mut command = Command::new(program);
    command.args(options.split(' '));
    command
}

/// Runs a script with [`sql_client`], and discards the results.
pub(crate) fn run_script(protocol: Protocol, way: &Way, script: &str) -> anyhow::Result<()> {
    let mut input = tempfile::tempfile()?;
    input.write_all(script.as_bytes())?;
    input.rewind()?;
    let mut client = sql_client(protocol, way);
    let output = client.stdin(input).stdout(Stdio::null()).output();
    let output =
        output.with_context(|| format!("cannot start {}", client.get_program().display()))?;
    // The client may repeat a statement of megabytes before the error.
    let errors = String::from_utf8_lossy(&output.stderr[output.stderr.len().saturating_sub(500)..]);
    ensure!(output.status.success(), "a script failed: {errors}");
    Ok(())
}

pub(crate) fn finish(command: &mut Command) -> anyhow::Result<()> {
    try_output(command).map_err(|error| anyhow!("{command:?} failed: {error}"))?;
    Ok(())
}
