//! The leader's failover work during one Raft term.
//!
//! ```text
//! elected ─► catch up ─► take reports, grant leases ─► hear the voters ─► take all locks ─► a task for each domain
//! ```
//! All tasks end with the term. While no quorum confirms the leader, the leader decides nothing and
//! grants no lease.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorumsql_raft::Leadership;
use quorumsql_tasks::boxed;
use tokio::task::JoinSet;

use super::automatic;
use super::exchange::Exchange;
use super::executor::Executors;
use super::holder::{HeldDomain, Holder};
use super::lease::Grants;
use super::local::{PATIENCE, RETRY};
use super::message::{PeerCall, ReportedServer};

/// How long a new leader waits for the first report of every voter. Without the wait, a writer that
/// one node still reaches would count as down until that node's report arrives.
const FIRST_REPORTS: Duration = Duration::from_millis(300);

/// Holds the locks in every term in which this node leads.
pub(super) async fn run(exchange: Arc<Exchange>) {
    // A holder that a panic has left behind would grant leases of which the next one knows nothing.
    exchange.holder.store(None);
    let mut leadership = exchange.node.consensus.leadership();
    let leads = |now: &Leadership| now.leader == Some(exchange.node.id);
    loop {
        let Ok(Leadership { term, members, .. }) =
            leadership.wait_for(leads).await.map(|now| now.clone())
        else {
            return;
        };
        tokio::select! {
            () = hold(&exchange, term, Grants::new(&members, Instant::now())) => return,
            _ = leadership.wait_for(|now| now.term != term || !leads(now)) => exchange.holder.store(None),
        }
    }
}

async fn hold(exchange: &Arc<Exchange>, term: u64, grants: Grants) {
    let node = &exchange.node;
    while !node.catch_up().await {
        tokio::time::sleep(RETRY).await;
    }
    let holder = Arc::new(Holder::new(node.clone(), term, grants));
    exchange.holder.store(Some(holder.clone()));
    let (voters, mut reports) = (
        node.consensus.leadership().borrow().voters.clone(),
        holder.reports.subscribe(),
    );
    drop(
        tokio::time::timeout(
            FIRST_REPORTS,
            reports.wait_for(|reports| voters.iter().all(|voter| reports.has_heard(*voter))),
        )
        .await,
    );
    holder.has_listened.store(true, Ordering::Relaxed);
    tokio::join!(
        keep_locks(&holder),
        send_bursts(exchange, &holder),
        wake_domains(&holder)
    );
}

/// Wakes every domain once in an observation interval. A single timer serves all domains, because a
/// timer for each would cost more than the evaluations.
async fn wake_domains(holder: &Holder) {
    loop {
        tokio::time::sleep(holder.node.variables().observation_interval).await;
        holder
            .domains
            .borrow()
            .values()
            .for_each(|held| held.wake_all());
    }
}

/// Keeps a lock and a task for each domain.
async fn keep_locks(holder: &Arc<Holder>) {
    let (mut effective, mut tasks) = (holder.node.runtime.watch(), JoinSet::new());
    let (mut configured, mut executors) = (0, Executors::default());
    loop {
        let now = effective.borrow_and_update().clone();
        let locks = now
            .committed
            .domains
            .iter()
            .filter_map(|domain| Some((domain.id, now.states.record(domain.id)?.lock)));
        let own: Option<Vec<_>> = locks
            .map(|(id, lock)| Some((id, lock.filter(|lock| lock.term == holder.term)?.token)))
            .collect();
        let Some(own) = own else {
            let locks = now
                .states
                .records
                .iter()
                .flat_map(|records| records.domains.values())
                .filter_map(|record| record.lock);
            let highest = locks.map(|lock| lock.token).max();
            acquire(holder, highest.unwrap_or(0)).await;
            continue;
        };
        holder.domains.send_modify(|domains| {
            let mut before: HashMap<_, _> = std::mem::take(domains);
            for (id, token) in own {
                let is_kept = before.get(&id).is_some_and(|held| held.token == token);
                let held = if is_kept { before.remove(&id) } else { None };
                let held = held.unwrap_or_else(|| {
                    let held = Arc::new(HeldDomain {
                        token,
                        ..HeldDomain::default()
                    });
                    tasks.spawn(boxed(automatic::run(holder.clone(), id, held.clone())));
                    held
                });
                if configured != now.committed.index {
                    held.wake.notify_one();
                }
                held.wake_executor.notify_one();
                domains.insert(id, held);
            }
            // Wake the tasks of the dropped locks, so that those tasks end.
            before.values().for_each(|held| held.wake.notify_one());
        });
        executors.follow(holder, &now);
        configured = now.committed.index;
        while tasks.try_join_next().is_some() {}
        if effective
            .wait_for(|next| {
                (next.committed.index, next.states.index) != (configured, now.states.index)
            })
            .await
            .is_err()
        {
            return;
        }
    }
}

async fn acquire(holder: &Holder, expected_token: u64) {
    match holder.node.consensus.acquire_locks(expected_token).await {
        Ok(token) => tracing::info!(
            token,
            term = holder.term,
            "this node holds the failover locks"
        ),
        Err(error) => {
            tracing::debug!(%error, "the failover locks were not taken");
            tokio::time::sleep(RETRY).await;
        }
    }
    holder.node.in_force(holder.node.applied_index()).await;
}

async fn send_bursts(exchange: &Arc<Exchange>, holder: &Holder) {
    let mut wanted = holder.bursts.subscribe();
    loop {
        let (mut due, mut next) = (Vec::new(), None);
        holder.bursts.send_if_modified(|bursts| {
            (due, next) = bursts.take_due(holder.node.variables().burst_min, Instant::now());
            false
        });
        if !due.is_empty() {
            for member in holder
                .node
                .consensus
                .leadership()
                .borrow()
                .members
                .iter()
                .copied()
            {
                let (exchange, call) = (
                    exchange.clone(),
                    PeerCall::Probe(due.iter().map(ReportedServer::from).collect()),
                );
                quorumsql_tasks::spawn(async move { exchange.call(member, call, PATIENCE).await });
            }
        }
        match next {
            Some(next) => drop(tokio::time::timeout_at(next.into(), wanted.changed()).await),
            None => drop(wanted.changed().await),
        }
    }
}
