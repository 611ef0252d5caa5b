//! Calls between members. A call to this node takes the same path, without the network.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use quorumsql_config::HostgroupId;
use quorumsql_tasks::boxed;

use super::holder::Holder;
use super::local::LocalNode;
use super::message::{PeerAnswer, PeerCall};
use super::{command, reply};

/// Makes and answers calls.
pub(super) struct Exchange {
    pub(super) node: Arc<LocalNode>,
    /// Set while this node leads.
    pub(super) holder: ArcSwapOption<Holder>,
}

impl Exchange {
    /// Starts answering the calls of other members, on the current runtime.
    pub(super) fn start(node: Arc<LocalNode>) -> Arc<Self> {
        let exchange = Arc::new(Self {
            node,
            holder: ArcSwapOption::empty(),
        });
        let weak = Arc::downgrade(&exchange);
        let threads = tokio::runtime::Handle::current();
        exchange
            .node
            .consensus
            .answer_failover_by(Box::new(move |from, body| {
                let exchange = weak.upgrade();
                let answer = threads.spawn(boxed(async move {
                    let call = serde_json::from_slice(&body)
                        .inspect_err(
                            |error| tracing::warn!(from, %error, "unreadable failover call"),
                        )
                        .ok()?;
                    serde_json::to_vec(&exchange?.answer(from, call).await)
                        .ok()
                        .map(Bytes::from)
                }));
                Box::pin(async { answer.await.ok()? })
            }));
        exchange
    }

    /// Calls the member `to`; `None` if no answer came in time. The member completes any work that
    /// it has begun, even after the timeout.
    pub(super) async fn call(
        self: &Arc<Self>,
        to: u64,
        call: PeerCall,
        timeout: Duration,
    ) -> Option<PeerAnswer> {
        if to == self.node.id {
            return tokio::time::timeout(
                timeout,
                quorumsql_tasks::spawn(self.clone().answer(to, call)),
            )
            .await
            .ok()?
            .ok();
        }
        self.node.call(to, &call, timeout).await
    }

    /// Like [`Self::call`], to the leader. The wait ends when another leader is elected.
    pub(super) async fn call_holder(
        self: &Arc<Self>,
        call: PeerCall,
        timeout: Duration,
    ) -> Option<PeerAnswer> {
        let mut leadership = self.node.consensus.leadership();
        let Some(leader) = leadership.borrow().leader else {
            return Some(PeerAnswer::NotHolder);
        };
        tokio::select! {
            answer = self.call(leader, call, timeout) => answer,
            _ = leadership.wait_for(|now| now.leader != Some(leader)) => None,
        }
    }

    async fn answer(self: Arc<Self>, from: u64, call: PeerCall) -> PeerAnswer {
        match (call, self.holder.load_full()) {
            (PeerCall::Probe(servers), _) => {
                servers
                    .iter()
                    .for_each(|server| self.node.monitor.probe_now(&server.id()));
                PeerAnswer::Noted
            }
            (PeerCall::Sessions(writer), _) => {
                PeerAnswer::Sessions(self.node.sessions(HostgroupId(writer)).await)
            }
            (PeerCall::Report(report), Some(holder)) => holder.on_report(from, report),
            (PeerCall::Command(request), Some(holder))
                if self.node.catch_up().await
                    && self.node.consensus.confirmed_leader(holder.term).is_some() =>
            {
                match reply::carry_out(&holder, *request).await {
                    // Leadership was lost meanwhile: the caller asks again.
                    Err(command::CommandError::Unavailable(_)) => PeerAnswer::NotHolder,
                    reply => PeerAnswer::Reply {
                        reply: Box::new(reply),
                        index: self.node.applied_index(),
                    },
                }
            }
            (PeerCall::Report(_) | PeerCall::Command(_), _) => PeerAnswer::NotHolder,
        }
    }
}
