//! The traffic listeners. Both `[listen]` and `SET mysql-interfaces` set the addresses, and the
//! later change wins: the node's row of `node_overrides` applies, unless the file was edited since
//! the last start.
//!
//! Only a running node can change its row, so a row that cannot be bound never stops a start.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorumsql_config::Protocol;
use quorumsql_failover::operator::Operator;
use quorumsql_host::config::NodeConfig;
use quorumsql_host::lifecycle::{Lifecycle, Stage};
use quorumsql_host::own_file;
use quorumsql_raft::Consensus;
use quorumsql_runtime::Runtime;
use quorumsql_stats::Statistics;
use quorumsql_store::command::{Channel, Op, Origin, Outcome, Request, RequestId, random_id};
use tokio::sync::watch;

use crate::handover::{Sockets, Wanted};

/// The time between two attempts to write a row.
const SEED_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two checks for the leader's first call.
const CONTACT_INTERVAL: Duration = Duration::from_millis(50);

/// This node's `*-interfaces` in `node_overrides`, by name.
pub(crate) type Rows = BTreeMap<String, String>;

/// The handling of an address in a row that cannot be bound.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnUnbound {
    /// Open no listener.
    Fail,
    /// Report a problem. If no address of the row is left, use `[listen]`.
    FallBack,
}

/// The client listeners of MySQL, PostgreSQL and MCP.
pub(crate) struct Interfaces {
    all: [Interface; 3],
    /// Whether the start has bound the listeners of MySQL and PostgreSQL.
    is_bound: watch::Sender<bool>,
}

/// The client listeners of one protocol.
struct Interface {
    /// The key in `[listen]`, which is also the prefix of the variable.
    key: &'static str,
    /// The value in `[listen]`; several addresses are separated by `;`.
    configured: String,
    /// The file that records `configured` for the next start, written once the row agrees.
    record: PathBuf,
    /// `[listen]` was edited, so `configured` overrules the row until the row is rewritten.
    is_edited: AtomicBool,
}

impl Interfaces {
    /// Reads the recorded values. With `reset`, `[listen]` counts as edited.
    pub(crate) fn new(config: &NodeConfig, reset: bool) -> Self {
        let all = [
            ("mysql", &config.listen.mysql),
            ("pgsql", &config.listen.pgsql),
            ("mcp", &config.listen.mcp),
        ];
        let all = all.map(|(key, configured)| {
            let record = config.node.data_dir.join(format!("listen-{key}"));
            let is_edited = own_file::read_to_string(&record).is_ok_and(|last| {
                last.strip_suffix('\n')
                    .is_some_and(|last| last != configured)
            });
            Interface {
                key,
                configured: configured.clone(),
                record,
                is_edited: AtomicBool::new(reset || is_edited),
            }
        });
        Self {
            all,
            is_bound: watch::Sender::new(false),
        }
    }

    /// Opens the listeners once there is a configuration, enters `Serving` once every member of a
    /// domain has been probed, and writes the rows.
    pub(crate) async fn open(
        self: Arc<Self>,
        node: Operator,
        life: Arc<Lifecycle>,
        statistics: Arc<Statistics>,
    ) {
        if replay_own_join(&node).await.is_none() {
            return;
        }
        if life.stage() == Stage::Starting {
            let sockets = &mut Sockets::default();
            if let Err(error) = self.listen(&node, &statistics, sockets, OnUnbound::FallBack) {
                return life.fail(error);
            }
            let mut changes = node.runtime.watch();
            drop(changes.wait_for(|_| node.runtime.unready().is_none()).await);
            self.announce(&node, &life);
        }
        let [mysql, pgsql, mcp] = &self.all;
        // MCP gets a row only after an operator has set one, because the cluster may not know the
        // variable yet.
        let has_mcp_row = row(&node.runtime, &mcp.variable()).is_some();
        tokio::join!(
            mysql.reconcile(&node, true),
            pgsql.reconcile(&node, true),
            mcp.reconcile(&node, has_mcp_row)
        );
    }

    /// The addresses of the MCP server. `port` is `mcp-port`, which changes the first address.
    pub(crate) fn of_mcp(&self, rows: &Rows, port: Option<u16>) -> Vec<String> {
        let [.., mcp] = &self.all;
        let mut all: Vec<String> = split(mcp.addresses(rows)).map(str::to_owned).collect();
        if let (Some(first), Some(port)) = (all.first_mut(), port) {
            first.replace_range(first.rfind(':').unwrap_or(0).., &format!(":{port}"));
        }
        all
    }

    /// The addresses for MySQL and PostgreSQL clients.
    pub(crate) fn of_clients(&self, rows: &Rows) -> Vec<Wanted> {
        let mut wanted = Vec::new();
        for (one, _) in self.with_protocols() {
            let setting = match one.is_overruled(rows) {
                true => one.variable(),
                false => format!("listen.{}", one.key),
            };
            wanted.extend(split(one.addresses(rows)).map(|address| Wanted::new(&setting, address)));
        }
        wanted
    }

    /// Delays `task`, which binds a port that a variable names, so that the task cannot take a
    /// port that the start needs.
    pub(crate) async fn once_bound(self: Arc<Self>, task: impl Future<Output = ()>) {
        drop(
            self.is_bound
                .subscribe()
                .wait_for(|is_bound| *is_bound)
                .await,
        );
        task.await;
    }

    fn with_protocols(&self) -> [(&Interface, Protocol); 2] {
        let [mysql, pgsql, _] = &self.all;
        [(mysql, Protocol::Mysql), (pgsql, Protocol::Pgsql)]
    }

    /// Opens the listeners of a node that is ready: after a pause, or in place of an old process.
    pub(crate) fn serve(
        &self,
        node: &Operator,
        life: &Lifecycle,
        statistics: &Statistics,
        sockets: &mut Sockets,
        on_unbound: OnUnbound,
    ) -> Result<(), String> {
        self.listen(node, statistics, sockets, on_unbound)?;
        self.announce(node, life);
        Ok(())
    }

    fn announce(&self, node: &Operator, life: &Lifecycle) {
        life.enter(Stage::Serving);
        let rows = rows(&node.runtime);
        let [mysql, pgsql, _] = self.all.each_ref().map(|one| one.addresses(&rows));
        tracing::info!(mysql, pgsql, "in service");
    }

    fn listen(
        &self,
        node: &Operator,
        statistics: &Statistics,
        sockets: &mut Sockets,
        on_unbound: OnUnbound,
    ) -> Result<(), String> {
        let rows = rows(&node.runtime);
        let mut all = self.with_protocols();
        // A row must not take the address that the file gives to the other protocol.
        all.sort_by_key(|(one, _)| one.is_overruled(&rows));
        let mut faults = Vec::new();
        for (one, protocol) in all {
            let bind = |address: &str| {
                let bound = node
                    .dataplane
                    .listen_with(protocol, address, sockets.take(address));
                bound
                    .map(drop)
                    .map_err(|error| format!("cannot listen for clients on {address}: {error}"))
            };
            let fault = one.listen(&rows, on_unbound, bind);
            faults.extend(fault.inspect_err(|_| node.dataplane.stop_listening())?);
        }
        *statistics.interfaces_error.lock() = (!faults.is_empty()).then(|| faults.join(" "));
        self.is_bound.send_replace(true);
        Ok(())
    }
}

impl Interface {
    fn variable(&self) -> String {
        format!("{}-interfaces", self.key)
    }

    /// The value of the node's row, unless an edit of `[listen]` overrules the row.
    fn ruling_row<'a>(&self, rows: &'a Rows) -> Option<&'a String> {
        rows.get(&self.variable())
            .filter(|_| !self.is_edited.load(Ordering::Relaxed))
    }

    fn addresses<'a>(&'a self, rows: &'a Rows) -> &'a str {
        self.ruling_row(rows).unwrap_or(&self.configured)
    }

    fn is_overruled(&self, rows: &Rows) -> bool {
        self.addresses(rows) != self.configured
    }

    /// Binds the addresses, and returns the fault that a fallback has passed over.
    fn listen(
        &self,
        rows: &Rows,
        on_unbound: OnUnbound,
        mut bind: impl FnMut(&str) -> Result<(), String>,
    ) -> Result<Option<String>, String> {
        let list = self.addresses(rows);
        let of_file = |error| format!("{error}; see [listen] {}", self.key);
        let Some(conflict) = self.conflict(list) else {
            split(list).try_for_each(bind).map_err(of_file)?;
            return Ok(None);
        };
        tracing::warn!("{conflict}");
        let errors: Vec<_> = split(list).filter_map(|one| bind(one).err()).collect();
        if errors.is_empty() {
            return Ok(None);
        }
        let mut fault = format!("{}: {}.", self.variable(), errors.join("; "));
        if on_unbound == OnUnbound::Fail {
            return Err(fault);
        }
        if errors.len() == split(list).count() {
            split(&self.configured)
                .try_for_each(bind)
                .map_err(|error| format!("{fault} The node also {}", of_file(error)))?;
            fault += &format!(
                " The node uses [listen] {} = '{}'.",
                self.key, self.configured
            );
        }
        tracing::error!("{fault}");
        Ok(Some(fault))
    }

    /// If the addresses in use differ from the file's, a message that names both values and the
    /// fix.
    fn conflict(&self, in_use: &str) -> Option<String> {
        let variable = self.variable();
        let key = self.key;
        let configured = &self.configured;
        (in_use != configured).then(|| {
            format!(
                "this node's {variable} = '{in_use}' overrules [listen] {key} = '{configured}'. \
                 To use the file's value, start once with `quorumsql run --reset-interfaces`; to \
                 keep the other, write it into the file"
            )
        })
    }

    /// Writes the row if `[listen]` is new or edited, and records `[listen]`.
    async fn reconcile(&self, node: &Operator, wants_row: bool) {
        if wants_row && self.ruling_row(&rows(&node.runtime)).is_none() {
            seed(&node.consensus, &self.variable(), &self.configured).await;
            node.runtime.current().await;
        }
        self.is_edited.store(false, Ordering::Relaxed);
        // The line end distinguishes a complete record from a record that a crash has truncated.
        if let Err(error) = fs::write(&self.record, format!("{}\n", self.configured)) {
            let path = self.record.display();
            tracing::warn!(%error, %path, "an edit of [listen] will not be noticed");
        }
    }
}

/// Waits until the node's own join is in force. A node that has just joined replays the log, with
/// all former users and writers. The node's id is the index of its join.
async fn replay_own_join(node: &Operator) -> Option<()> {
    let own = node.consensus.identity().node_id;
    let mut applied = node.consensus.watch();
    let joined = *applied.wait_for(|now| now.index >= own).await.ok()?;
    let mut changes = node.runtime.watch();
    let in_force = changes.wait_for(|now| {
        now.committed.index >= joined.runtime_index.max(1)
            && now.states.index >= joined.failover_index
    });
    in_force.await.ok().map(drop)
}

/// The addresses of a list that is separated by `;`.
pub(crate) fn split(list: &str) -> impl Iterator<Item = &str> {
    list.split(';').map(str::trim).filter(|one| !one.is_empty())
}

pub(crate) fn rows(runtime: &Runtime) -> Rows {
    let effective = runtime.effective();
    let all = effective.committed.overrides.iter();
    all.filter(|(name, _)| name.ends_with("-interfaces"))
        .cloned()
        .collect()
}

/// This node's row of `node_overrides`.
pub(crate) fn row(runtime: &Runtime, name: &str) -> Option<String> {
    runtime
        .effective()
        .committed
        .overrides
        .iter()
        .find(|(other, _)| other == name)
        .map(|(_, value)| value.clone())
}

/// Writes this node's row of `node_overrides`, retrying until there is a leader.
pub(crate) async fn seed(consensus: &Consensus, name: &str, value: &str) {
    let node_id = consensus.identity().node_id;
    let Ok(client) =
        random_id().inspect_err(|error| tracing::error!(error, "{name} is not recorded"))
    else {
        return;
    };
    // A copy of this member can call the leader too, but is never called. Its addresses would move
    // the member's listeners at the next start.
    while consensus.status().leader_contact_ms.is_none() {
        tokio::time::sleep(CONTACT_INTERVAL).await;
    }
    for seq in 1.. {
        let request = Request {
            id: RequestId { client, seq },
            origin: Origin {
                actor: "bootstrap".into(),
                channel: Channel::Internal,
                node: node_id,
                client_addr: String::new(),
            },
            op: Op::NodeOverride {
                node_id,
                name: name.into(),
                value: Some(value.into()),
            },
            timeout: Duration::from_secs(5),
        };
        match consensus.submit(request).await {
            Outcome::Committed(_) => return,
            Outcome::Rejected(rejection) | Outcome::Unknown(rejection) => {
                tracing::debug!(name, message = rejection.message, "not recorded yet")
            }
        }
        tokio::time::sleep(SEED_INTERVAL).await;
    }
}
