//! The quorumsql nodes of a site, and admin SQL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Row};
use quorumsql_harness::client::quiet_mysql_login;
use quorumsql_harness::process::{Process, Signal};
use quorumsql_harness::wait::try_eventually;
use tokio::time::timeout;

use super::{Host, NODES, POLLING};

const ANSWER_LIMIT: Duration = Duration::from_secs(20);

/// The account `admin` works only on a node's own host.
const ACCOUNTS: &str = "SET admin-admin_credentials = 'admin:admin;dba:dba'; \
    SET admin-stats_credentials = 'rejoin:rejoin'; LOAD ADMIN VARIABLES TO RUNTIME";

/// A row of an admin statement's answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Record(BTreeMap<String, String>);

impl Record {
    fn new(row: &Row) -> Self {
        let cells = row
            .columns_ref()
            .iter()
            .enumerate()
            .filter_map(|(at, column)| {
                let value = row.get::<Option<String>, _>(at)??;
                Some((column.name_str().into_owned(), value))
            });
        Self(cells.collect())
    }

    /// The value of a column; empty for NULL.
    pub(crate) fn text(&self, column: &str) -> &str {
        self.0.get(column).map_or("", String::as_str)
    }
}

/// Runs one statement in a new admin session on `node`, without a time limit.
pub(crate) async fn admin(node: Host, sql: &str) -> anyhow::Result<Vec<Record>> {
    let mut session = Conn::new(quiet_mysql_login((node.0, 6032), ("dba", "dba"))).await?;
    let rows: Vec<Row> = session.query(sql).await?;
    Ok(rows.iter().map(Record::new).collect())
}

pub(crate) struct Cluster {
    /// The nodes that were not killed.
    processes: BTreeMap<Host, Process>,
    /// The nodes that are killed, paused or cut off.
    pub(super) absent: BTreeSet<Host>,
}

impl Cluster {
    /// Returns when all nodes vote.
    pub(super) async fn start() -> anyhow::Result<Self> {
        let [first, others @ ..] = NODES;
        first.call(&["init"]).await?;
        let mut processes = BTreeMap::from([(first, first.spawn("run", ""))]);
        let add_accounts = async || first.call(&["ctl", "sql", "-e", ACCOUNTS]).await;
        try_eventually("the first node", POLLING, add_accounts).await?;
        for node in others {
            let join = async || node.call(&["join", first.0]).await;
            try_eventually("a node to join", POLLING, join).await?;
            processes.insert(node, node.spawn("run", ""));
        }
        for node in NODES {
            try_eventually("all voters", POLLING, async || {
                let voters =
                    admin(node, "SELECT name FROM stats_cluster_nodes WHERE voter").await?;
                ensure!(voters.len() == NODES.len(), "{voters:?}");
                Ok(())
            })
            .await?;
        }
        Ok(Self {
            processes,
            absent: BTreeSet::new(),
        })
    }

    pub(super) fn untouched(&self) -> Option<Host> {
        NODES.into_iter().find(|node| !self.absent.contains(node))
    }

    /// Asks the first node that no fault has touched.
    pub(crate) async fn ask(&self, sql: &str) -> anyhow::Result<Vec<Record>> {
        let node = self.untouched();
        timeout(ANSWER_LIMIT, admin(node.context("no node is left")?, sql)).await?
    }

    /// The last row of [`Self::ask`].
    pub(crate) async fn row(&self, sql: &str) -> anyhow::Result<Record> {
        self.ask(sql).await?.pop().context("no row")
    }

    /// Repeats each statement of `script` until it succeeds, since an election may refuse it.
    pub(crate) async fn execute(&self, script: &str) -> anyhow::Result<()> {
        for sql in script.split("; ") {
            try_eventually(sql, POLLING, async || self.ask(sql).await).await?;
        }
        Ok(())
    }

    pub(crate) async fn leader(&self) -> Option<Host> {
        let sql = "SELECT name FROM stats_cluster_nodes WHERE role = 'leader'";
        let row = self.row(sql).await.ok()?;
        NODES.into_iter().find(|node| node.0 == row.text("name"))
    }

    /// Asks `node` nothing more until [`Self::heal`].
    pub(crate) fn avoid(&mut self, node: Host) {
        self.absent.insert(node);
    }

    pub(crate) fn kill(&mut self, node: Host) -> anyhow::Result<()> {
        self.require_running()?;
        self.absent.insert(node);
        if let Some(mut process) = self.processes.remove(&node) {
            process.kill();
        }
        Ok(())
    }

    pub(crate) fn pause(&mut self, node: Host) {
        self.absent.insert(node);
        if let Some(process) = self.processes.get(&node) {
            process.signal(Signal::STOP);
        }
    }

    pub(crate) fn heal(&mut self) -> anyhow::Result<()> {
        for node in std::mem::take(&mut self.absent) {
            let process = self
                .processes
                .entry(node)
                .or_insert_with(|| node.spawn("run", ""));
            process.signal(Signal::CONT);
        }
        self.require_running()
    }

    fn require_running(&mut self) -> anyhow::Result<()> {
        for (node, process) in &mut self.processes {
            ensure!(process.running(), "{node} has ended by itself");
        }
        Ok(())
    }
}

impl Drop for Cluster {
    /// Spares the nodes' drain.
    fn drop(&mut self) {
        self.processes.values_mut().for_each(Process::kill);
    }
}
