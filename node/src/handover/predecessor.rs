//! The new process's side of a restart.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use quorumsql_failover::operator::Operator;
use quorumsql_host::channel::{Channel, SILENCE};
use quorumsql_host::config::NodeConfig;
use quorumsql_store::command::{Applied, ReadLevel};
use quorumsql_store::tables::newest_level;
use rustix::process::{Pid, Signal, getppid, kill_process};
use tokio::time::error::Elapsed;

use super::{Hello, InForce, Inheritance, Prepared, Sockets, Update};
use crate::BUILD;
use crate::interfaces::Interfaces;

/// The time between two updates while nothing is applied.
const INTERVAL: Duration = Duration::from_millis(20);
/// How long this process waits for the cluster before it serves without a quorum.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The old process, which started this process.
pub(crate) struct Predecessor {
    channel: Channel,
    pid: Option<Pid>,
    relieved: AtomicBool,
}

impl Predecessor {
    /// Puts the inherited and the new listeners into `sockets`, and waits until the data directory
    /// is free.
    pub(crate) async fn meet(
        config: &NodeConfig,
        interfaces: &Interfaces,
        sockets: &mut Sockets,
    ) -> anyhow::Result<Arc<Self>> {
        let channel = Channel::from_stdin()?;
        let pid = getppid();
        channel
            .send(
                &Hello {
                    build: BUILD.into(),
                    level: newest_level(),
                },
                &[],
            )
            .context("the old process")?;
        loop {
            let (Inheritance { addresses, offer }, listeners) = channel
                .receive(Duration::MAX)
                .await
                .context("the old process")?;
            sockets
                .inherited
                .extend(addresses.into_iter().zip(listeners));
            let Some(offer) = offer else { break };
            let outcome = offer.prepare(config, interfaces, sockets);
            // After a refusal, the old process kills this process.
            channel.send(
                &Prepared(outcome.map_err(|error| format!("{error:#}"))),
                &[],
            )?;
        }
        Ok(Arc::new(Self {
            channel,
            pid,
            relieved: AtomicBool::new(false),
        }))
    }

    /// Waits until this process can serve as well as the old process: caught up, with its servers
    /// probed, and with a route lease.
    pub(crate) async fn catch_up(node: &Operator) -> anyhow::Result<()> {
        let in_touch = async {
            while node
                .consensus
                .barrier(ReadLevel::Linearizable, CATCH_UP)
                .await
                .is_err()
                || node
                    .dataplane
                    .fences()
                    .iter()
                    .any(|fence| fence.remaining().is_zero())
                || !node.failover.unproven_domains().is_empty()
            {
                tokio::time::sleep(INTERVAL).await;
            }
        };
        let _without_quorum = tokio::time::timeout(CATCH_UP, in_touch).await;
        node.runtime.current().await;
        node.runtime
            .watch()
            .wait_for(|_| node.runtime.unready().is_none())
            .await?;
        Ok(())
    }

    /// Tells the old process to stop accepting, and closes inherited sockets whose addresses are no
    /// longer configured.
    pub(crate) fn relieve(&self, sockets: &mut Sockets) {
        sockets.inherited.clear();
        self.relieved.store(true, Ordering::Release);
    }

    /// Sends the cluster's configuration and writers to the old process until that process ends.
    pub(crate) async fn inform(self: Arc<Self>, node: Operator) {
        let mut applied = node.consensus.watch();
        let error = loop {
            let newest = *applied.borrow_and_update();
            match self.update(&node, newest).await {
                Ok(InForce(index)) => node.runtime.set_predecessor(Some(index)),
                Err(error) => break error,
            }
            let _unchanged = tokio::time::timeout(INTERVAL, applied.changed()).await;
        };
        if let Some(pid) = self
            .pid
            .filter(|pid| error.is::<Elapsed>() && getppid() == Some(*pid))
        {
            tracing::error!(
                "the old process is killed, because it could miss a change of the primary: {error}"
            );
            let _gone = kill_process(pid, Signal::KILL);
        }
        node.runtime.set_predecessor(None);
        node.consensus.mark_started();
        tracing::info!("restart complete: the old process has ended");
    }

    async fn update(
        &self,
        node: &Operator,
        Applied {
            runtime_index,
            failover_index,
            ..
        }: Applied,
    ) -> anyhow::Result<InForce> {
        let serving = self.relieved.load(Ordering::Acquire);
        let overrides = node.runtime.overrides.list();
        self.channel.send(
            &Update {
                serving,
                runtime_index,
                failover_index,
                renewal: node.failover.renewal(),
                overrides,
            },
            &[],
        )?;
        Ok(self.channel.receive(SILENCE).await?.0)
    }
}
