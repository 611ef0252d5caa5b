//! Fetches the other nodes' configuration state, for `stats_cluster_config` and `WAIT ALL`.

use std::{sync::Arc, time::Duration};

use quorumsql_proto::peer as pb;
use quorumsql_store::state_machine::{ModuleLayer, NodeConfig, config_state};
use quorumsql_tasks::boxed;
use tokio::task::JoinSet;

use super::{Core, ms};

/// The most pairs of module and layer that are read from one answer. A real answer has fewer than a
/// hundred.
const MAX_LAYERS: usize = 1024;
/// The interval at which a member is polled during a wait.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Core {
    /// This node's configuration state, as sent to other members.
    pub(crate) fn config_state(&self) -> rusqlite::Result<pb::ConfigState> {
        let (applied_index, layers) = self.query(config_state)?;
        let contact = self.leader_contact(&self.metrics()).map(|(_, age)| ms(age));
        let layer = |found: ModuleLayer| pb::ModuleLayer {
            module: found.module,
            layer: found.layer,
            revision: found.revision,
            log_index: found.log_index,
            hash: found.hash,
        };
        let applied = *self.state.watch().borrow();
        let behind = self
            .live
            .borrow()
            .filter(|live| *live < applied.runtime_index);
        Ok(pb::ConfigState {
            live_index: Some(behind.unwrap_or(applied.index)),
            unbuilt_modules: self.unbuilt_modules.lock().clone(),
            applied_index,
            contact_ms: contact,
            layers: layers.into_iter().map(layer).collect(),
        })
    }

    /// See [`crate::Consensus::wait_for_members`].
    pub(crate) async fn wait_for_members(
        &self,
        index: u64,
        modules: &[String],
        timeout: Duration,
    ) -> Vec<u64> {
        let mut waits = Vec::new();
        for node in self.status().members {
            let id = node.node_id;
            let is_absent = node.is_absent();
            let live = async move {
                while self.live_index_of(id, &node.raft_addr, modules).await < Some(index) {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            waits.push(async move {
                (is_absent || tokio::time::timeout(timeout, live).await.is_err()).then_some(id)
            });
        }
        futures::future::join_all(waits)
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// The index up to which changes are in force on a member. `None` if the member does not
    /// answer, or cannot put one of `modules` in force.
    async fn live_index_of(&self, id: u64, address: &str, modules: &[String]) -> Option<u64> {
        let state = if id == self.identity.node_id {
            self.config_state().ok()?
        } else {
            let mut client = self.peers.internal(id, address).ok()?;
            let answer = client.read_config_state(pb::ConfigStateRequest {}).await;
            answer.ok()?.into_inner()
        };
        let is_built = |module| !state.unbuilt_modules.contains(module);
        state.live_index.filter(|_| modules.iter().all(is_built))
    }

    /// The configurations of all other members that answer within `timeout`, by node id.
    pub(crate) async fn config_of_peers(self: Arc<Self>, timeout: Duration) -> Vec<NodeConfig> {
        let membership = self.metrics().membership_config;
        let mut calls = JoinSet::new();
        for (id, node) in membership
            .nodes()
            .filter(|(id, _)| **id != self.identity.node_id)
        {
            let core = self.clone();
            let id = *id;
            let address = node.raft_addr.clone();
            calls.spawn(boxed(async move {
                let mut client = core.peers.internal(id, &address).ok()?;
                let answer = tokio::time::timeout(
                    timeout,
                    client.read_config_state(pb::ConfigStateRequest {}),
                )
                .await
                .ok()?
                .ok()?;
                Some(from_peer(id, answer.into_inner()))
            }));
        }
        let mut found: Vec<NodeConfig> = calls.join_all().await.into_iter().flatten().collect();
        found.sort_by_key(|node| node.node_id);
        found
    }
}

fn from_peer(node_id: u64, state: pb::ConfigState) -> NodeConfig {
    let layer = |found: pb::ModuleLayer| ModuleLayer {
        module: found.module,
        layer: found.layer,
        revision: found.revision,
        log_index: found.log_index,
        hash: found.hash,
    };
    let layers = state
        .layers
        .into_iter()
        .take(MAX_LAYERS)
        .map(layer)
        .collect();
    NodeConfig {
        node_id,
        applied_index: state.applied_index,
        contact_ms: state.contact_ms,
        layers,
    }
}
