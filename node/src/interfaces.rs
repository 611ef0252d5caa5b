//! The traffic listeners. Both `[listen]` and `SET mysql-interfaces` set the addresses, and the
//! later change wins: the node's row of `node_overrides` applies, unless the file was edited since
//! the last start.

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
use quorumsql_store::command::{Channel, Op, Origin, Outcome, Request, RequestId, random_id};

use crate::handover::Sockets;

/// The time between two attempts to write a row.
const SEED_INTERVAL: Duration = Duration::from_secs(1);

/// The client listeners of MySQL, PostgreSQL and MCP.
pub(crate) struct Interfaces([Interface; 3]);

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
        Self(all.map(|(key, configured)| {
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
        }))
    }

    /// Opens the listeners once there is a configuration, enters `Serving` once every member of a
    /// domain has been probed, and writes the rows.
    pub(crate) async fn open(self: Arc<Self>, node: Operator, life: Arc<Lifecycle>) {
        if replay_own_join(&node).await.is_none() {
            return;
        }
        if life.stage() == Stage::Starting {
            if let Err(error) = self.listen(&node, &mut Sockets::default()) {
                return life.fail(error);
            }
            let mut changes = node.runtime.watch();
            drop(changes.wait_for(|_| node.runtime.unready().is_none()).await);
            self.announce(&node, &life);
        }
        let [mysql, pgsql, mcp] = &self.0;
        // MCP gets a row only after an operator has set one, because the cluster may not know the
        // variable yet.
        let has_mcp_row = row(&node.runtime, &mcp.variable()).is_some();
        tokio::join!(
            mysql.reconcile(&node, true),
            pgsql.reconcile(&node, true),
            mcp.reconcile(&node, has_mcp_row)
        );
    }

    /// The addresses of the MCP server, separated by `;`.
    pub(crate) fn of_mcp(&self, runtime: &Runtime) -> String {
        let [.., mcp] = &self.0;
        mcp.addresses(runtime)
    }

    /// Opens the listeners of a node that is ready: after a pause, or in place of an old process.
    pub(crate) fn serve(
        &self,
        node: &Operator,
        life: &Lifecycle,
        sockets: &mut Sockets,
    ) -> Result<(), String> {
        self.listen(node, sockets)?;
        self.announce(node, life);
        Ok(())
    }

    fn announce(&self, node: &Operator, life: &Lifecycle) {
        life.enter(Stage::Serving);
        let [mysql, pgsql, _] = self.0.each_ref().map(|one| one.addresses(&node.runtime));
        tracing::info!(mysql, pgsql, "in service");
    }

    fn listen(&self, node: &Operator, sockets: &mut Sockets) -> Result<(), String> {
        self.0
            .iter()
            .zip([Protocol::Mysql, Protocol::Pgsql])
            .try_for_each(|(one, protocol)| one.listen(protocol, node, sockets))
            .inspect_err(|_| node.dataplane.stop_listening())
    }
}

impl Interface {
    fn variable(&self) -> String {
        format!("{}-interfaces", self.key)
    }

    /// The value of the node's row, unless an edit of `[listen]` overrules the row.
    fn ruling_row(&self, runtime: &Runtime) -> Option<String> {
        row(runtime, &self.variable()).filter(|_| !self.is_edited.load(Ordering::Relaxed))
    }

    fn addresses(&self, runtime: &Runtime) -> String {
        self.ruling_row(runtime)
            .unwrap_or_else(|| self.configured.clone())
    }

    fn listen(
        &self,
        protocol: Protocol,
        node: &Operator,
        sockets: &mut Sockets,
    ) -> Result<(), String> {
        let list = self.addresses(&node.runtime);
        let conflict = self.conflict(&list);
        if let Some(conflict) = &conflict {
            tracing::warn!("{conflict}");
        }
        for address in list.split(';').map(str::trim).filter(|one| !one.is_empty()) {
            node.dataplane
                .listen_with(protocol, address, sockets.take(address))
                .map_err(|error| {
                    let origin = conflict.clone();
                    let origin = origin.unwrap_or_else(|| format!("see [listen] {}", self.key));
                    format!("cannot listen for clients on {address}: {error}; {origin}")
                })?;
        }
        Ok(())
    }

    /// If the addresses in use differ from the file's, a message that names both values and the
    /// fix.
    fn conflict(&self, in_use: &str) -> Option<String> {
        let (variable, key, configured) = (self.variable(), self.key, &self.configured);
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
        if wants_row && self.ruling_row(&node.runtime).is_none() {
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
