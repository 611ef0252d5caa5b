//! Counts the statements that the primary has run, by the server's counters, so that the figures do
//! not depend on the node's statistics.

use std::collections::HashMap;

use anyhow::Context as _;
use mysql_async::prelude::Queryable as _;
use quorumsql_harness::demo_client::DemoClient;
use quorumsql_harness::own_file;
use tokio::runtime::Runtime;

use crate::rig::Protocol;

/// Each point select and each update of the load reads one key.
const MYSQL_COUNTERS: &str = "SHOW GLOBAL STATUS \
    WHERE Variable_name IN ('Questions', 'Handler_read_key', 'Com_update')";
const MYSQL_THREADS: &str = "SELECT tid FROM information_schema.processlist WHERE user = 'monitor'";
/// The statements of one reading, which `Questions` counts too.
const MYSQL_OWN_STATEMENTS: f64 = 2.0;
const PGSQL_COUNTERS: &str = "SELECT \
    coalesce(sum(calls) FILTER (WHERE query LIKE 'SELECT abalance %'), 0)::float8, \
    coalesce(sum(calls) FILTER (WHERE query NOT LIKE '%pgbench_accounts %'), 0)::float8, \
    ARRAY(SELECT pid FROM pg_stat_activity WHERE usename = 'monitor') \
    FROM pg_stat_statements WHERE userid <> 'postgres'::regrole";

/// The primary's work in a period.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct Counts {
    /// The clients' point selects.
    pub(super) reads: f64,
    /// The statements that no client has sent.
    pub(super) added: f64,
    /// The processor time of the node's own sessions, which are those of the monitor's account.
    pub(super) added_micros: f64,
}

/// The counters at one moment.
pub(super) struct Totals {
    reads: f64,
    added: f64,
    /// The processor time of each session of the monitor, by its thread or process.
    session_micros: HashMap<i32, f64>,
}

impl Totals {
    /// Leaves out sessions that have begun or ended since `before`: MariaDB reuses their threads.
    pub(super) fn since(&self, before: &Self) -> Counts {
        let used = |(task, now): (&i32, &f64)| Some(now - before.session_micros.get(task)?);
        Counts {
            reads: self.reads - before.reads,
            added: self.added - before.added,
            added_micros: self.session_micros.iter().filter_map(used).sum(),
        }
    }
}

/// A connection to the primary that passes no proxy.
pub(super) struct Writer<'a> {
    runtime: &'a Runtime,
    client: DemoClient,
    readings: f64,
}

impl<'a> Writer<'a> {
    pub(super) fn connect(
        runtime: &'a Runtime,
        protocol: Protocol,
        port: u16,
    ) -> anyhow::Result<Self> {
        let user = match protocol {
            Protocol::Mysql => "demo",
            Protocol::Pgsql => "postgres",
        };
        Ok(Self {
            runtime,
            client: runtime.block_on(DemoClient::connect_as(protocol, "127.0.0.1", port, user))?,
            readings: 0.0,
        })
    }

    pub(super) fn read(&mut self) -> anyhow::Result<Totals> {
        let runtime = self.runtime;
        let (reads, added, tasks) = runtime.block_on(self.query())?;
        let with_time = |task| Some((task, task_micros(task)?));
        Ok(Totals {
            reads,
            added,
            session_micros: tasks.into_iter().filter_map(with_time).collect(),
        })
    }

    async fn query(&mut self) -> anyhow::Result<(f64, f64, Vec<i32>)> {
        self.readings += 1.0;
        match &mut self.client {
            DemoClient::Mysql(conn) => {
                let tasks = conn.query(MYSQL_THREADS).await?;
                let rows: Vec<(String, f64)> = conn.query(MYSQL_COUNTERS).await?;
                let counter = |name: &'static str| {
                    let row = rows.iter().find(|row| row.0 == name);
                    row.map(|row| row.1).context(name)
                };
                let of_clients = counter("Handler_read_key")?;
                let own = self.readings * MYSQL_OWN_STATEMENTS;
                let added = counter("Questions")? - of_clients - own;
                Ok((of_clients - counter("Com_update")?, added, tasks))
            }
            DemoClient::Pgsql(client) => {
                let row = client.query_typed(PGSQL_COUNTERS, &[]).await?;
                let row = row.first().context("the counters have no row")?;
                Ok((row.try_get(0)?, row.try_get(1)?, row.try_get(2)?))
            }
        }
    }
}

/// The processor time of one thread; `None` if the thread has ended.
fn task_micros(task: i32) -> Option<f64> {
    let text = own_file::read_to_string(format!("/proc/{task}/schedstat")).ok()?;
    Some(text.split(' ').next()?.parse::<f64>().ok()? / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sessions_that_last_through_a_period_count() {
        let totals = |count, sessions: [(i32, f64); 2]| Totals {
            reads: count,
            added: 2.0 * count,
            session_micros: sessions.into(),
        };
        let before = totals(10.0, [(1, 100.0), (2, 50.0)]);
        let after = totals(15.0, [(1, 130.0), (3, 9000.0)]);
        let expected = Counts {
            reads: 5.0,
            added: 10.0,
            added_micros: 30.0,
        };
        assert_eq!(after.since(&before), expected);
    }
}
