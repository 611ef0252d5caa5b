//! Sends a shape with sysbench, pgbench or psql.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::catalog::{ROWS, ROWS_FILE, Shape, sink_lines};
use crate::generator::{Generator, LOG_PREFIX, Stop};
use crate::load;
use crate::rig::{Protocol, Way};

/// The highest random key, which leaves room for a page of rows.
const LAST_KEY: usize = ROWS - 1000;
/// A generator reaches this limit only if the benchmark is killed.
const TIME_LIMIT: &str = "--time=900";

/// Clients that repeat one shape.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) protocol: Protocol,
    pub(crate) shape: Shape,
    pub(crate) clients: usize,
    /// The requests of all clients in a second. A latency then counts from the time at which the
    /// request was due. With `None`, each request follows the last answer. psql takes no rate.
    pub(crate) rate: Option<usize>,
}

impl Sender {
    /// Starts the clients, and returns when requests are under way.
    pub(crate) fn start(&self, way: &Way) -> anyhow::Result<Generator> {
        let directory = TempDir::with_prefix("quorumsql-shape-")?;
        let (mut command, stop) = self.command(way, directory.path(), None)?;
        let mut generator = Generator::spawn(&mut command, stop, directory)?;
        generator.wait_for_log(1)?;
        Ok(generator)
    }

    /// Sends so many requests for each client, and waits for the end.
    pub(super) fn send(&self, way: &Way, requests: usize) -> anyhow::Result<()> {
        let directory = TempDir::with_prefix("quorumsql-shape-")?;
        load::finish(&mut self.command(way, directory.path(), Some(requests))?.0)
    }

    fn command(
        &self,
        way: &Way,
        directory: &Path,
        requests: Option<usize>,
    ) -> anyhow::Result<(Command, Stop)> {
        if self.shape == Shape::CopyIn {
            fs::write(directory.join(ROWS_FILE), sink_lines(ROWS))?;
        }
        let (mut command, stop) = match (self.protocol, self.shape) {
            (Protocol::Mysql, _) => {
                fs::write(directory.join("shape.lua"), self.lua_script())?;
                (self.sysbench(way, requests), Stop::File)
            }
            (Protocol::Pgsql, Shape::CopyIn | Shape::CopyOut) => {
                fs::write(directory.join("copy.sh"), include_str!("copy.sh"))?;
                (self.psql(way, requests), Stop::File)
            }
            (Protocol::Pgsql, _) => {
                fs::write(directory.join("shape.sql"), self.pgbench_script())?;
                (self.pgbench(way, requests), Stop::Alarm)
            }
        };
        if let Some(rate) = self.rate {
            load::pace(&mut command, self.protocol, self.clients, rate as f64);
        }
        command.current_dir(directory);
        Ok((command, stop))
    }

    fn sysbench(&self, way: &Way, requests: Option<usize>) -> Command {
        let mut command = load::sysbench(way);
        command
            .env("BENCH_DIRECTORY", ".")
            .arg(format!("--threads={}", self.clients))
            .args(requests.map(|count| format!("--events={}", count * self.clients)))
            .args([TIME_LIMIT, "./shape.lua", "run"]);
        command
    }

    fn lua_script(&self) -> String {
        let calls = self.shape.statements(self.protocol).into_iter().map(|sql| {
            let sql = sql.replace(":id", "]=] .. key() .. [=[");
            let sql = sql.replace(":trace", "]=] .. digits() .. digits() .. [=[");
            let query = format!("con:query([=[{sql}]=])\n");
            if self.shape == Shape::Login {
                format!("local con = drv:connect()\n{query}con:disconnect()\n")
            } else {
                query
            }
        });
        format!(
            "require('oltp_common')\n\
             function prepare_statements() end\n\
             local function key() return sysbench.rand.uniform(1, {LAST_KEY}) end\n\
             local function digits() return sysbench.rand.uniform(1e7, 1e8 - 1) end\n\
             function event()\n{}end\n{}",
            String::from_iter(calls),
            include_str!("../logged.lua")
        )
    }

    fn pgbench(&self, way: &Way, requests: Option<usize>) -> Command {
        let mode = if self.shape.is_extended() {
            "extended"
        } else {
            "simple"
        };
        let mut command = load::pgbench(way);
        command
            .args(["-n", "-M", mode, "--file=shape.sql", "--define=reporter=0"])
            .args(["--log", "--log-prefix", LOG_PREFIX])
            .args((self.shape == Shape::Login).then_some("--connect"))
            .arg(format!("--client={}", self.clients))
            .arg(format!("--jobs={}", self.clients.min(2)))
            .arg(requests.map_or(TIME_LIMIT.into(), |count| format!("-t{count}")));
        command
    }

    /// A slow shape takes seconds to fill the buffer of pgbench's log, so one client reports its
    /// first answer in a file.
    fn pgbench_script(&self) -> String {
        let mut request = self.shape.statements(self.protocol).join(";\n") + ";";
        if self.shape == Shape::Batch {
            request = format!("\\startpipeline\n{request}\n\\endpipeline");
        }
        format!(
            "\\set id random(1, {LAST_KEY})\n\
             \\set trace random(1000000000000000, 9999999999999999)\n\
             {request}\n\
             \\if :client_id = :reporter\n\
             \\set reporter -1\n\
             \\shell echo >{LOG_PREFIX}.started\n\
             \\endif\n"
        )
    }

    fn psql(&self, way: &Way, requests: Option<usize>) -> Command {
        let psql = load::sql_client(self.protocol, way);
        let counts = [self.clients, requests.unwrap_or(1_000_000)];
        let mut command = Command::new("bash");
        command
            .arg("copy.sh")
            .args(counts.map(|count| count.to_string()))
            .args(self.shape.statements(self.protocol))
            .arg(psql.get_program())
            .args(psql.get_args());
        command
    }
}
