//! Starts and ends the executor's task for each domain.

use std::collections::HashMap;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_readiness::{Input, verify};
use quorumsql_replication::Server;
use quorumsql_replication::mysql::Mysql;
use quorumsql_replication::pgsql::Pgsql;
use quorumsql_runtime::Effective;
use quorumsql_servers::probe::{ProbeConnector, Prober};
use quorumsql_tasks::restart_on_panic;
use quorumsql_topology::DomainId;
use tokio::sync::oneshot;

use super::{execute, follower, watcher};
use crate::accounts;
use crate::holder::{HeldDomain, Holder, Round};
use crate::management::Status;

/// The executor tasks of one leader, which end when this value is dropped.
#[derive(Default)]
pub(crate) struct Executors {
    running: HashMap<DomainId, Task>,
    /// The executors' thread, started for the first task.
    thread: Option<Prober>,
}

struct Task {
    held: Arc<HeldDomain>,
    is_managed: bool,
    /// The task ends when this sender is dropped.
    _stop: oneshot::Sender<()>,
}

impl Executors {
    /// Keeps one task running for each domain that needs one, and whose lock `holder` has. Only
    /// the `changed` domains can need a new task. A drill has no task.
    pub(crate) fn follow(
        &mut self,
        holder: &Arc<Holder>,
        effective: &Effective,
        changed: &[DomainId],
    ) {
        if holder.node.consensus.identity().is_drill() {
            return;
        }
        (self.running).retain(|id, _| effective.committed.domain(*id).is_some());
        for domain in changed
            .iter()
            .filter_map(|id| effective.committed.domain(*id))
        {
            let id = domain.id;
            let is_managed = domain.is_managed();
            let before = self.running.remove(&id);
            if !is_managed && !follower::has_second_side(effective, domain) {
                continue;
            }
            let Some(held) = holder.held(id) else {
                continue;
            };
            let kept = before
                .filter(|task| Arc::ptr_eq(&task.held, &held) && task.is_managed == is_managed);
            if let Some(task) = kept.or_else(|| self.start(holder, id, held, is_managed)) {
                self.running.insert(id, task);
            }
        }
    }

    fn start(
        &mut self,
        holder: &Arc<Holder>,
        id: DomainId,
        held: Arc<HeldDomain>,
        is_managed: bool,
    ) -> Option<Task> {
        if self.thread.is_none() {
            let thread = holder.node.dataplane.start_executor();
            match thread {
                Ok(thread) => self.thread = Some(thread),
                Err(error) => {
                    tracing::error!(%error, domain = %id, "the executor's thread did not start")
                }
            }
        }
        let (stop, stopped) = oneshot::channel();
        let holder = Arc::clone(holder);
        let own = Arc::clone(&held);
        self.thread.as_ref()?.spawn(async move |connector| {
            let run = async {
                match id.protocol {
                    Protocol::Mysql => {
                        run::<Mysql>(&holder, id, &own, &connector, is_managed).await
                    }
                    Protocol::Pgsql => {
                        run::<Pgsql>(&holder, id, &own, &connector, is_managed).await
                    }
                }
            };
            tokio::select! {
                biased;
                _ = stopped => {}
                () = run => {}
            }
            own.round.send_replace(Round::default());
            own.follower.send_replace(None);
            if is_managed {
                own.management.send_replace(None);
            }
        });
        Some(Task {
            held,
            is_managed,
            _stop: stop,
        })
    }
}

async fn run<S: Server>(
    holder: &Holder,
    id: DomainId,
    held: &HeldDomain,
    connector: &ProbeConnector,
    is_managed: bool,
) {
    let follow = restart_on_panic(|| Box::pin(follower::watch(holder, id, held, connector)));
    if is_managed {
        tokio::join!(
            restart_on_panic(|| Box::pin(watcher::run(holder, id, held, connector))),
            Box::pin(manage::<S>(holder, id, held, connector)),
            follow
        );
    } else {
        tokio::join!(Box::pin(execute::<S>(holder, id, held, connector)), follow);
    }
}

/// Runs the executor and the verifier whenever this cluster manages the domain.
async fn manage<S: Server>(
    holder: &Holder,
    id: DomainId,
    held: &HeldDomain,
    connector: &ProbeConnector,
) {
    let input = || verifier_input(holder, id);
    let mut statuses = held.management.subscribe();
    let is_active = |status: &Option<Status>| {
        status
            .as_ref()
            .is_some_and(|status| status.management.is_active())
    };
    // Until the other cluster has let go, every session would be refused.
    let may_begin = |status: &Option<Status>| {
        is_active(status) && status.iter().all(|status| status.insists_until.is_none())
    };
    while statuses.wait_for(may_begin).await.is_ok() {
        tokio::select! {
            biased;
            _ = statuses.wait_for(|status| !is_active(status)) => {}
            () = execute::<S>(holder, id, held, connector) => {}
            () = verify(id.protocol, &input, &held.evidence, connector) => {}
        }
        held.round.send_replace(Round::default());
    }
}

fn verifier_input(holder: &Holder, id: DomainId) -> Option<Input> {
    let effective = holder.effective();
    let domain = effective.committed.domain(id)?;
    Some(Input {
        domain: domain.clone(),
        state: effective.states.of(domain).clone(),
        users: accounts::users(&holder.node, domain),
        timeout: holder.node.variables().executor_timeout,
        logins: accounts::logins(effective, id),
    })
}
