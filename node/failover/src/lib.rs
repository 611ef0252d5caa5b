//! Decides once, for all nodes, which server is the writer. `quorumsql_topology` has the rules, and
//! defines the terms. The **holder** is the Raft leader in its role as the owner of the failover
//! locks, and a **turn** is the exclusive right to decide about one domain.
//!
//! ```text
//! every node:  monitor ─► reporter ──observations, index in force──►┐          ◄── bursts, route leases
//! the leader:  holder ─► verdict ─► decide ─► turn ─► entry ◄───────┘◄── command (operators)
//! every node:  log ─► runtime ─► data plane
//! ```
//!
//! # The life of a decision
//!
//! 1. **Observe.** `node/monitor` probes each server from each node.
//! 2. **Report.** Every node sends its observations to the leader (`reporter`), at once after a
//!    change. The answer renews the node's route lease (`lease`), which the data plane enforces.
//!    The lease also proves the writer for writes and `strong` reads (`writer_proof`).
//! 3. **Confirm.** The leader holds the locks of all domains for its term (`term`). After a change,
//!    the leader has all nodes probe the domain (`bursts`), and wakes the domain's task
//!    (`automatic`).
//! 4. **Decide.** The pure functions of `node/topology` turn all observations into one plan. The
//!    scripts in `node/topology/src/decide/tests` are the quickest way to learn the rules.
//! 5. **Commit.** `turn` commits every decision, automatic or requested (`operator`, `command`,
//!    `reply`). If the old writer must be fenced, a second entry opens the new writer once every
//!    node has applied the first entry or lost its lease.
//! 6. **Apply.** The entry carries the fencing token, the expected version and the evidence
//!    (`entry`). The state machine checks the entry, writes the roles, and records the decision,
//!    accepted or not. The state machine reads no clock, so the leader ends freezes and downtimes
//!    by entries (`timers`).
//! 7. **Route.** `node/runtime` places the servers anew, and the node's next report acknowledges
//!    the decision.
//!
//! Observations never change the configuration tables, and reach the Raft log only as evidence.
//!
//! # A promotion, and what fences it
//!
//! In a managed domain the `executor` moves the writer role itself, in rounds, and commits through
//! the same `turn`. `executor/promotion.rs` lists the steps. Four parties could do harm meanwhile:
//!
//! | Party | Fence | Where |
//! |---|---|---|
//! | The old writer | It waits for a synchronous replica, and none receives from it, so it can acknowledge nothing | Step `revoke` of `quorumsql_topology::promotion` |
//! | A node that missed the close | The new writer opens after that node's lease and the servers' testimony have ended | `lease`, `writer_proof`, `executor/promotion.rs` |
//! | A former leader | The log rejects its token, and its successor ends its sessions on the servers | `turn`, `executor/lock.rs`, [`quorumsql_replication::FencedSessions`] |
//! | Another cluster | A session on each server shows who manages it, and the other cluster opens none. Its open sessions end when its watcher commits a yield | `executor/watcher.rs`, `management`, [`quorumsql_replication::FencedSessions`] |
//!
//! # The modules
//!
//! | Runs on | Modules |
//! |---|---|
//! | Every node | `reporter`, `lease`, `writer_proof`, `proof_advice`, `drain`, `sessions`, `overrides`; `exchange` carries each `message` |
//! | The leader | `term` starts `automatic` and `executor`; `holder` has their state, and builds the `view`; `leadership` hands the role to a node that reaches more |
//! | An operator's node | `operator` sends each `command` to the leader's `reply`; `prepare` needs no leader |
//!
//! The SQL is in `quorumsql_replication`, `quorumsql_readiness` and `quorumsql_cutover`.
#![forbid(unsafe_code)]

mod accounts;
mod automatic;
mod bursts;
pub mod command;
mod comparison;
mod drain;
mod entry;
mod exchange;
mod executor;
mod guidance;
mod holder;
mod incidents;
mod leadership;
mod lease;
mod local;
mod management;
mod message;
pub mod operator;
mod overrides;
mod prepare;
mod proof_advice;
mod rebuild;
pub mod reply;
mod reporter;
mod reports;
mod sessions;
mod term;
mod thread;
mod timers;
mod turn;
mod view;
mod writer_proof;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_dataplane::DataPlane;
use quorumsql_monitor::Monitor;
use quorumsql_proto::admin::Alert;
use quorumsql_raft::Consensus;
use quorumsql_runtime::{Effective, Runtime};
use quorumsql_tasks::{BoxFuture, boxed, restart_on_panic};
use quorumsql_topology::{Domain, DomainId};
use tokio::task::JoinSet;

use self::command::CommandError;
use self::exchange::Exchange;
use self::holder::Holder;
pub use self::lease::Renewal;
use self::local::{LocalNode, RETRY};
use self::message::{PeerAnswer, PeerCall};
use self::reporter::Reporter;

/// This node's part in failover. Cheap to clone.
#[derive(Clone)]
pub struct Failover {
    exchange: Arc<Exchange>,
    /// Outlasts the other tasks, because the old process of a restart still serves `strong` reads.
    _proofs: Arc<JoinSet<()>>,
}

impl Failover {
    /// Starts failover, and adds its tasks to `tasks`. Call this before clients are accepted,
    /// because it sets the data plane's fences.
    pub fn start(
        consensus: Consensus,
        runtime: Arc<Runtime>,
        monitor: Monitor,
        dataplane: DataPlane,
        tasks: &mut JoinSet<()>,
    ) -> Self {
        let node = LocalNode {
            id: consensus.identity().node_id,
            consensus,
            runtime,
            monitor,
            dataplane: dataplane.clone(),
            proposals: Default::default(),
            commits: Default::default(),
            renewal: Default::default(),
            machines: Default::default(),
            weighed: Default::default(),
        };
        let exchange = Exchange::start(Arc::new(node));
        let new_reporter = {
            let exchange = exchange.clone();
            move || Reporter::new(exchange.clone(), dataplane.clone())
        };
        // The first reporter must set the fences before this function returns.
        let mut first = Some(new_reporter());
        tasks.spawn(boxed(restart_on_panic(move || {
            first.take().unwrap_or_else(&new_reporter).run()
        })));
        let node = exchange.node.clone();
        node.refresh_writer_proofs(&node.runtime.effective(), &mut Default::default());
        let mut proofs = JoinSet::new();
        proofs.spawn(boxed(restart_on_panic(move || {
            writer_proof::run(node.clone())
        })));
        let own = exchange.clone();
        tasks.spawn(boxed(restart_on_panic(move || term::run(own.clone()))));
        let own = exchange.clone();
        tasks.spawn(boxed(restart_on_panic(move || {
            leadership::run(own.clone())
        })));
        Self {
            exchange,
            _proofs: Arc::new(proofs),
        }
    }

    /// Sends a request to the leader, and returns when the effect is in force on this node. The
    /// request is sent again after a change of the leader.
    ///
    /// # Errors
    /// No leader answered. The error is `Unknown` if the request may have been carried out.
    pub(crate) async fn ask(
        &self,
        request: command::HolderRequest,
        timeout: Duration,
    ) -> Result<command::Reply, CommandError> {
        let node = &self.exchange.node;
        let started = Instant::now();
        let mut sent = false;
        let reason = loop {
            if let Some(reason) = node.consensus.status().read_only_reason {
                break reason;
            }
            let Some(left) = timeout.checked_sub(started.elapsed()) else {
                break format!(
                    "the holder of the failover locks did not answer within {} ms",
                    timeout.as_millis()
                );
            };
            match self
                .exchange
                .call_holder(PeerCall::Command(Box::new(request.clone())), left)
                .await
            {
                Some(PeerAnswer::Reply { reply, index }) => {
                    node.in_force(index).await;
                    return Ok(*reply);
                }
                Some(_) => {}
                None => sent = true,
            }
            tokio::time::sleep(RETRY).await;
        };
        Err(if sent {
            CommandError::Unknown(format!("{reason}; the command may have been carried out"))
        } else {
            CommandError::Unavailable(reason)
        })
    }

    /// The leader's failover state, while this node leads and a quorum confirms that.
    pub fn holder(&self) -> Option<Arc<Holder>> {
        self.exchange.holder.load_full().filter(|holder| {
            holder
                .node
                .consensus
                .confirmed_leader(holder.term)
                .is_some()
        })
    }

    /// The alerts of each domain: the leader's if this node leads, and this node's own lack of proof.
    pub fn alerts(&self) -> Vec<(DomainId, Vec<Alert>)> {
        let node = &self.exchange.node;
        let holder = self.holder();
        let unproven = node.unproven_domains();
        let effective = node.runtime.effective();
        let of_domain = |domain: &Domain| {
            let view = holder.as_ref().and_then(|holder| holder.view(domain.id));
            let mut alerts = view.map(|view| reply::alerts(&view));
            if unproven.contains(&domain.id) {
                let alert = reply::encode_alert(node.unproven_alert(domain));
                alerts.get_or_insert_default().push(alert);
            }
            Some((domain.id, alerts?))
        };
        (effective.committed.domains.iter().filter_map(of_domain)).collect()
    }

    /// The last route lease that this process was granted.
    pub fn renewal(&self) -> Option<Renewal> {
        *self.exchange.node.renewal.lock()
    }

    /// Routes by the lease of the process that has taken over in a restart.
    pub fn follow_lease(&self, effective: &Effective, renewal: Option<Renewal>) {
        let node = &self.exchange.node;
        let renewal = renewal.or_else(|| self.renewal());
        *node.renewal.lock() = renewal;
        node.dataplane.set_fences(lease::fences(effective, renewal));
    }

    /// Why writes to `domain` would stop on a node that loses the leader, and the remedy. `None` if
    /// the servers can confirm the writer, or need not.
    pub fn missing_confirmation<'a>(&'a self, domain: &'a Domain) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let node = &self.exchange.node;
            node.ask_unmonitored(domain).await;
            node.missing_confirmation(domain)
        })
    }

    /// The domains in which this node holds back writes and `strong` reads, for lack of proof that
    /// the writer is still the writer.
    pub fn unproven_domains(&self) -> BTreeSet<DomainId> {
        self.exchange.node.unproven_domains()
    }

    /// The number of decisions that this node has committed since its start, and their total
    /// duration.
    pub fn commits(&self) -> (u64, Duration) {
        *self.exchange.node.commits.lock()
    }
}
