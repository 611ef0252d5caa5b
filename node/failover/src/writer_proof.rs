//! Keeps the data plane's proofs for writes and `strong` reads current, on every node.
//! `quorumsql_topology::promotion` has the argument, in `testimony`.
//!
//! The route lease is the usual proof. Only while its renewal is overdue does the node ask the
//! servers more often than the monitor does anyway, and even if the monitor is off. The reporter cannot do this work, because it may
//! be waiting for a silent leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_replication::pgsql::standby_name;
use quorumsql_runtime::Effective;
use quorumsql_servers::consistency::WriterProof;
use quorumsql_servers::fence::BootTime;
use quorumsql_topology::promotion::{
    KnownMachines, TESTIMONY_TIME, Testimony, Witnesses, may_be_replaced,
};
use quorumsql_topology::{Domain, DomainId};

use super::lease;
use super::local::{LocalNode, RETRY};

/// The pause between two requests for testimony, which leaves most of [`TESTIMONY_TIME`] for the
/// answers.
const ASK_INTERVAL: Duration = Duration::from_millis(300);

/// The state between two refreshes.
#[derive(Default)]
pub(super) struct Refreshes {
    asked_at: Option<Instant>,
    /// The domains that are logged as unproven.
    unproven: BTreeSet<DomainId>,
}

pub(super) async fn run(node: Arc<LocalNode>) {
    let mut effective = node.runtime.watch();
    let mut leadership = node.consensus.leadership();
    let mut refreshes = Refreshes::default();
    loop {
        let before = effective.borrow_and_update().clone();
        leadership.mark_unchanged();
        let pause = node.refresh_writer_proofs(&before, &mut refreshes);
        let changed = effective.wait_for(|now| {
            now.committed.index != before.committed.index
                || now.overrides != before.overrides
                || now.states.has_failover != before.states.has_failover
        });
        tokio::select! {
            has_ended = async { changed.await.is_err() } => if has_ended { return },
            Ok(()) = leadership.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl LocalNode {
    /// Sets the data plane's proofs, and returns the time until that is due again.
    pub(super) fn refresh_writer_proofs(
        &self,
        effective: &Effective,
        refreshes: &mut Refreshes,
    ) -> Duration {
        let renewal = *self.renewal.lock();
        let mut proofs = Vec::new();
        let mut overdue = Vec::new();
        let mut pause = Duration::MAX;
        for domain in
            lease::leased_domains(effective).filter(|domain| self.needs_proof(effective, domain))
        {
            let lease = domain.policy.route_lease;
            let mut until = renewal.map(|renewal| renewal.end(lease));
            // A third of the lease is the time of two renewals.
            match renewal.and_then(|renewal| (lease / 3).checked_sub(renewal.age())) {
                Some(left) => {
                    pause = pause.min(left);
                    self.note_machines(effective, domain);
                }
                None => {
                    pause = RETRY;
                    overdue.push(domain);
                    let ends = until
                        .into_iter()
                        .chain(self.testimony_end(effective, domain));
                    until = ends.max();
                }
            }
            let proof = WriterProof {
                protocol: domain.id.protocol,
                writer: domain.id.writer,
                until,
            };
            let hostgroups = domain.hostgroups().into_iter();
            proofs.extend(hostgroups.map(|hostgroup| (hostgroup, proof)));
        }
        self.dataplane
            .set_writer_proofs(proofs.into_iter().collect());
        self.ask_for_testimony(&overdue, &mut refreshes.asked_at);
        (self.machines.lock()).retain(|id, _| effective.committed.domain(*id).is_some());
        // A node starts without proof, which is no news.
        if renewal.is_some() {
            self.log_unproven(&mut refreshes.unproven);
        }
        pause.max(RETRY)
    }

    pub(super) fn needs_proof(&self, effective: &Effective, domain: &Domain) -> bool {
        // No role changes without the only voter.
        let is_only_voter = self.consensus.leadership().borrow().voters == [self.id];
        let writer = effective.states.of(domain).writers().next();
        let testimony = writer.and_then(|writer| self.testimony(domain, writer));
        !is_only_voter
            && effective.states.has_failover
            && may_be_replaced(
                domain,
                testimony.as_ref().map(|(testimony, _)| &testimony.facts),
            )
    }

    pub(super) fn testimony(
        &self,
        domain: &Domain,
        server: &ServerAddress,
    ) -> Option<(Testimony, BootTime)> {
        (self.monitor).testimony(&(domain.id.protocol, server.clone()))
    }

    /// Applies `rule` to the servers of `domain`, as far as `testimony` gives their word.
    pub(super) fn with_witnesses<T>(
        &self,
        effective: &Effective,
        domain: &Domain,
        testimony: &dyn Fn(&ServerAddress) -> Option<(Testimony, BootTime)>,
        rule: impl FnOnce(&Witnesses<'_, BootTime>) -> T,
    ) -> T {
        let machines = self.machines.lock();
        rule(&Witnesses {
            domain,
            state: effective.states.of(domain),
            testimony,
            known: machines
                .get(&domain.id)
                .unwrap_or(&KnownMachines::default()),
            standby_name,
        })
    }

    fn note_machines(&self, effective: &Effective, domain: &Domain) {
        let testimony = |server: &ServerAddress| self.testimony(domain, server);
        let known = self.with_witnesses(effective, domain, &testimony, |witnesses| {
            witnesses.note_machines()
        });
        self.machines.lock().insert(domain.id, known);
    }

    fn testimony_end(&self, effective: &Effective, domain: &Domain) -> Option<BootTime> {
        let testimony = |server: &ServerAddress| self.testimony(domain, server);
        let proven_at = self.with_witnesses(effective, domain, &testimony, |witnesses| {
            witnesses.writer_proven_at()
        });
        Some(BootTime(proven_at?.0 + TESTIMONY_TIME))
    }

    fn ask_for_testimony(&self, domains: &[&Domain], asked_at: &mut Option<Instant>) {
        if domains.is_empty() || asked_at.is_some_and(|at| at.elapsed() < ASK_INTERVAL) {
            return;
        }
        *asked_at = Some(Instant::now());
        for server in domains.iter().flat_map(|domain| domain.servers()) {
            self.monitor.ask_for_testimony(&server);
        }
    }

    fn log_unproven(&self, logged: &mut BTreeSet<DomainId>) {
        let now = self.unproven_domains();
        let before = std::mem::replace(logged, now.clone());
        for domain in now.difference(&before) {
            tracing::warn!(%domain, "writes and strong reads wait: neither a leader nor the servers confirm the primary");
        }
        for domain in before.difference(&now) {
            tracing::info!(%domain, "writes and strong reads are served again");
        }
    }

    pub(super) fn unproven_domains(&self) -> BTreeSet<DomainId> {
        let id = |proof: &WriterProof| DomainId {
            protocol: proof.protocol,
            writer: proof.writer,
        };
        self.dataplane.writer_proofs().ended().map(id).collect()
    }
}
