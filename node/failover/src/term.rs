//! The leader's failover work during one Raft term.
//!
//! ```text
//! elected ─► catch up ─► take reports, grant leases ─► hear the voters ─► take all locks ─► a task for each domain
//! ```
//! All tasks end with the term. While no quorum confirms the leader, the leader decides nothing and
//! grants no lease.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorumsql_raft::Leadership;
use quorumsql_runtime::Effective;
use quorumsql_tasks::boxed;
use quorumsql_topology::DomainId;
use tokio::task::JoinSet;

use super::automatic;
use super::exchange::Exchange;
use super::executor::Executors;
use super::holder::{HeldDomain, Holder};
use super::lease::Grants;
use super::local::{PATIENCE, RETRY};
use super::message::{PeerCall, ReportedServer};
use super::timers;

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
    let voters = node.consensus.leadership().borrow().voters.clone();
    let mut reports = holder.reports.subscribe();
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
    let mut domains = holder.domains.subscribe();
    while domains.wait_for(|held| !held.is_empty()).await.is_ok() {
        quorumsql_tasks::next_beat(holder.node.variables().observation_interval).await;
        holder
            .domains
            .borrow()
            .values()
            .for_each(|held| held.wake_all());
    }
}

/// Keeps a lock and a task for each domain.
async fn keep_locks(holder: &Arc<Holder>) {
    let mut effective = holder.node.runtime.watch();
    let mut tasks = JoinSet::new();
    let mut before = Arc::<Effective>::default();
    let mut executors = Executors::default();
    let mut inherited = Some(timers::inherited(&holder.node).await);
    let indexes = |effective: &Effective| (effective.committed.index, effective.states.index);
    loop {
        let now = effective.borrow_and_update().clone();
        let is_configured = now.committed.index != before.committed.index;
        let changed: Vec<_> = if is_configured {
            now.committed
                .domains
                .iter()
                .map(|domain| domain.id)
                .collect()
        } else {
            now.states.changed_since(&before.states).collect()
        };
        let Some(tokens) = own_tokens(&now, &changed, holder.term) else {
            let locks = now.states.records().filter_map(|record| record.lock);
            acquire(holder, locks.map(|lock| lock.token).max().unwrap_or(0)).await;
            continue;
        };
        if is_configured {
            forget_deleted(holder, &now);
        }
        let mut running = inherited.take().unwrap_or_default();
        for (id, token) in tokens {
            let held = holder
                .held(id)
                .filter(|held| held.token == token)
                .unwrap_or_else(|| {
                    let held = begin_holding(holder, id, token);
                    let timers = running.remove(&id).unwrap_or_default();
                    tasks.spawn(boxed(automatic::run(
                        holder.clone(),
                        id,
                        held.clone(),
                        timers,
                    )));
                    held
                });
            if is_configured {
                held.wake.notify_one();
            }
            held.wake_executor.notify_one();
        }
        executors.follow(holder, &now, &changed);
        while tasks.try_join_next().is_some() {}
        let next = effective.wait_for(|next| indexes(next) != indexes(&now));
        if next.await.is_err() {
            return;
        }
        before = now;
    }
}

/// Gives a domain a new state for the lock with this `token`.
fn begin_holding(holder: &Holder, id: DomainId, token: u64) -> Arc<HeldDomain> {
    let held = Arc::new(HeldDomain {
        token,
        ..HeldDomain::default()
    });
    holder.domains.send_modify(|domains| {
        // The task of a dropped lock ends when it wakes.
        if let Some(dropped) = domains.insert(id, Arc::clone(&held)) {
            dropped.wake.notify_one();
        }
    });
    held
}

/// Drops the state of the domains that `effective` no longer has.
fn forget_deleted(holder: &Holder, effective: &Effective) {
    let mut deleted = Vec::new();
    holder.domains.send_if_modified(|domains| {
        deleted.extend(domains.extract_if(|id, _| effective.committed.domain(*id).is_none()));
        !deleted.is_empty()
    });
    for (id, held) in deleted {
        held.wake.notify_one();
        holder
            .reports
            .send_modify(|reports| reports.incidents.end(id));
    }
}

/// The tokens of the configured domains among `ids`; `None` if a lock is not of this `term`.
fn own_tokens(effective: &Effective, ids: &[DomainId], term: u64) -> Option<Vec<(DomainId, u64)>> {
    let configured = ids.iter().filter_map(|id| effective.committed.domain(*id));
    configured
        .filter_map(|domain| Some((domain.id, effective.states.record(domain.id)?.lock)))
        .map(|(id, lock)| Some((id, lock.filter(|lock| lock.term == term)?.token)))
        .collect()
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
        let mut due = Vec::new();
        let mut next = None;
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
                let exchange = exchange.clone();
                let call = PeerCall::Probe(due.iter().map(ReportedServer::from).collect());
                quorumsql_tasks::spawn(async move { exchange.call(member, call, PATIENCE).await });
            }
        }
        match next {
            Some(next) => drop(tokio::time::timeout_at(next.into(), wanted.changed()).await),
            None => drop(wanted.changed().await),
        }
    }
}
