//! Tells operators why the servers do not prove a writer: as a risk while there is a leader, and as
//! an alert once writes wait.

use std::time::Instant;

use quorumsql_config::ServerAddress;
use quorumsql_proto::risks::NO_CONFIRMATION;
use quorumsql_servers::fence::BootTime;
use quorumsql_topology::decide::{Alert, StatusAlert};
use quorumsql_topology::promotion::{ProofGap, TESTIMONY_TIME, Witnesses};
use quorumsql_topology::{Domain, Vote};

use super::local::{LocalNode, RETRY};

/// The most servers that a message names.
const MAX_SERVERS: usize = 5;

/// The servers' part in a lack of proof, in words.
struct Advice {
    cause: String,
    remedy: String,
}

impl LocalNode {
    /// The risk that writes stop without a leader. `None` while they do wait, because the alert says
    /// more, and a policy cannot be changed then.
    pub(super) fn missing_confirmation(&self, domain: &Domain) -> Option<String> {
        let effective = self.runtime.effective();
        let is_at_risk = !domain.policy.minority.fences()
            && self.needs_proof(&effective, domain)
            && !self.unproven_domains().contains(&domain.id);
        if !is_at_risk || !self.has_asked(domain) {
            return None;
        }
        let if_up = |server: &ServerAddress| {
            let id = (domain.id.protocol, server.clone());
            let is_up = match self.monitor.observation(&id) {
                Some(seen) => seen.vote == Vote::Up,
                None => self.monitor.failure(&id).is_none(),
            };
            self.testimony(domain, server).filter(|_| is_up)
        };
        let Advice { cause, remedy } =
            self.with_witnesses(&effective, domain, &if_up, |witnesses| {
                // The routine checks see only after some seconds that a replica has begun to confirm.
                let can_confirm =
                    witnesses.writer_proven_at().is_some() || witnesses.followed_at().is_some();
                let is_missing = !can_confirm && !witnesses.writers().is_empty();
                is_missing.then(|| self.advice(witnesses))
            })?;
        Some(format!("{NO_CONFIRMATION}, because {cause}; {remedy}"))
    }

    /// Whether a role check has ended on any server. With the monitor off, none may have been due.
    fn has_asked(&self, domain: &Domain) -> bool {
        domain.servers().any(|server| {
            self.monitor.testimony(&server).is_some() || self.monitor.failure(&server).is_some()
        })
    }

    /// Asks the servers that the monitor does not check by itself, and waits for their answers.
    pub(super) async fn ask_unmonitored(&self, domain: &Domain) {
        if !self.needs_proof(&self.runtime.effective(), domain) {
            return;
        }
        let targets = self.runtime.current_targets();
        let mut waiting: Vec<_> = (domain.servers())
            .filter(|server| {
                targets
                    .get(server)
                    .is_some_and(|target| target.is_on_request)
            })
            .collect();
        let began = Instant::now();
        let asked = BootTime::now();
        (waiting.iter()).for_each(|server| self.monitor.ask_for_testimony(server));
        while !waiting.is_empty() && began.elapsed() < TESTIMONY_TIME {
            tokio::time::sleep(RETRY).await;
            waiting
                .retain(|server| (self.monitor.testimony(server)).is_none_or(|(_, at)| at < asked));
        }
    }

    /// The alert for a domain whose writes wait on this node. Its remedies need no quorum.
    pub(super) fn unproven_alert(&self, domain: &Domain) -> Alert<StatusAlert> {
        let effective = self.runtime.effective();
        let current = |server: &ServerAddress| {
            (self.testimony(domain, server)).filter(|(_, asked)| asked.elapsed() < TESTIMONY_TIME)
        };
        let text = self.with_witnesses(&effective, domain, &current, |witnesses| {
            let Advice { cause, remedy } = self.advice(witnesses);
            // Where the writer itself is in doubt, the operator must choose.
            let doubts = |(server, gap): &(&ServerAddress, ProofGap)| {
                matches!(gap, ProofGap::Primary | ProofGap::OtherSource)
                    || witnesses.writers().contains(server)
            };
            let writer = match witnesses.writers()[..] {
                [writer] if !witnesses.gaps().iter().any(doubts) => writer.to_string(),
                _ => "HOST:PORT".into(),
            };
            format!(
                "this node holds back writes and strong reads, because no leader answers it and \
                 {cause}. To do: {remedy}. Or use a node that has a quorum. If none has, and you are \
                 sure which server is the only primary, run on each node: SET LOCAL OVERRIDE WRITER OF \
                 HOSTGROUP {} '{writer}'",
                domain.id.writer.0
            )
        });
        Alert::of_domain(StatusAlert::WriterUnproven, text)
    }

    fn advice(&self, witnesses: &Witnesses<'_, BootTime>) -> Advice {
        let mut causes = Vec::new();
        let mut remedies = Vec::new();
        for (server, gap) in witnesses.gaps().into_iter().take(MAX_SERVERS) {
            let id = (witnesses.domain.id.protocol, server.clone());
            causes.push(match self.monitor.failure(&id) {
                Some(error) if gap == ProofGap::Silent => format!("{server} {gap} ({error})"),
                _ => format!("{server} {gap}"),
            });
            if !remedies.contains(&gap.remedy()) {
                remedies.push(gap.remedy());
            }
        }
        if causes.is_empty() {
            return Advice {
                cause: "the servers do not confirm the primary".into(),
                remedy: "check the primary and its replicas".into(),
            };
        }
        Advice {
            cause: causes.join(", and "),
            remedy: remedies.join("; "),
        }
    }
}
