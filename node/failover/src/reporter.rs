//! The task on every node that sends observations to the leader, and turns the answers into the
//! data plane's fences.
//!
//! Only one report is under way at a time. The next report goes out at once when the monitor finds
//! a change, a decision comes into force or the leader changes. Otherwise a report goes out when
//! the observations or the lease are due.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorumsql_basics::backoff::Backoff;
use quorumsql_config::ServerAddress;
use quorumsql_dataplane::DataPlane;
use quorumsql_runtime::Effective;
use quorumsql_servers::fence::BootTime;
use quorumsql_topology::promotion::{Step, may_be_replaced};
use quorumsql_topology::{Domain, DomainId, Observation, ServerId};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};

use super::exchange::Exchange;
use super::lease::{self, Renewal};
use super::local::{PATIENCE, RETRY};
use super::message::{Guidance, News, PeerAnswer, PeerCall, Report, ReportedServer, Stall};
use super::overrides::named_writers;
use super::sessions;

/// The number of renewals within the time of one lease.
const RENEWALS: u32 = 6;

/// The time between two reports while a switchover or cutover waits for running work.
const DRAIN_REPORTS: Duration = Duration::from_millis(10);

/// The time without a lease after which a cutover holds this node's clients no longer. An election
/// takes far less.
const CUT_OFF: Duration = Duration::from_secs(10);

/// The pauses after reports that brought no lease.
const BACKOFF: Backoff = Backoff {
    first: RETRY,
    longest: RETRY.saturating_mul(8),
};

/// The domains in step `drain`, each with its old writer.
fn drains(effective: &Effective) -> Vec<(DomainId, &ServerAddress)> {
    let drains = effective.draining().filter_map(|domain| {
        let promotion = &effective.states.of(domain).promotion;
        let old = promotion.old_writer.as_ref()?;
        (promotion.step == Some(Step::Drain)).then_some((domain.id, old))
    });
    drains.collect()
}

pub(super) struct Reporter {
    exchange: Arc<Exchange>,
    dataplane: DataPlane,
    /// The monitor's findings since the last report that the leader accepted.
    news: HashMap<ServerId, News>,
    /// When the next complete report is due.
    complete_at: Instant,
    /// The wait after a report that brought no lease.
    back_off: Duration,
    /// Since when no report has brought a lease.
    unanswered_since: Option<Instant>,
    /// When the leader last sent guidance.
    guided_at: Instant,
    /// The domains that are logged as fenced.
    fenced: HashSet<DomainId>,
    fences: Option<FencesInForce>,
}

/// What the data plane's fences were made of.
struct FencesInForce {
    effective: Arc<Effective>,
    renewal: Option<Renewal>,
    /// `None` if no domain needs a lease.
    shortest_lease: Option<Duration>,
}

impl FencesInForce {
    /// Whether new fences would gain nothing. A burst of reports renews the lease far more often than
    /// is of use, and new fences are work for every domain.
    fn suffice(&self, effective: &Effective) -> bool {
        let is_fresh = |lease: Duration| {
            (self.renewal).is_some_and(|renewal| renewal.age() < lease / RENEWALS / 2)
        };
        Arc::ptr_eq(&self.effective.committed, &effective.committed)
            && self.effective.overrides == effective.overrides
            && self.shortest_lease.is_none_or(is_fresh)
    }
}

impl Reporter {
    /// Fences the domains that need a lease, because a node starts without a lease.
    pub(super) fn new(exchange: Arc<Exchange>, dataplane: DataPlane) -> Self {
        exchange.node.runtime.allow_transaction_holds(true);
        let (news, fenced) = Default::default();
        let mut reporter = Self {
            exchange,
            dataplane,
            news,
            complete_at: Instant::now(),
            back_off: BACKOFF.first,
            unanswered_since: None,
            guided_at: Instant::now(),
            fenced,
            fences: None,
        };
        reporter.set_fences();
        reporter
    }

    pub(super) async fn run(mut self) {
        let node = self.exchange.node.clone();
        let mut found = node.monitor.reports();
        let mut effective = node.runtime.watch();
        let mut leadership = node.consensus.leadership();
        let indexes = |effective: &Effective| {
            (
                effective.committed.index,
                effective.states.index,
                effective.transaction_holds().count(),
            )
        };
        leadership.mark_changed();
        loop {
            let now = self.set_fences();
            let reports = now.states.has_failover && !now.committed.domains.is_empty();
            let pause = if reports {
                self.report(&now).await
            } else {
                self.follow(&now, None);
                Duration::MAX
            };
            tokio::select! {
                biased;
                Ok(()) = leadership.changed() => {
                    let voters = &leadership.borrow_and_update().voters;
                    node.monitor.set_rank(voters.iter().position(|voter| *voter == node.id).unwrap_or(0), voters.len().max(1));
                    (self.complete_at, self.back_off) = (Instant::now(), BACKOFF.first);
                }
                Ok(next) = effective.wait_for(|next| indexes(next) != indexes(&now) || next.overrides != now.overrides) => {
                    self.probe_opened(&now, &next);
                    if next.committed.index != now.committed.index {
                        self.complete_at = Instant::now();
                    }
                }
                first = found.recv(), if reports => match first {
                    Ok(first) => self.on_news(first),
                    Err(RecvError::Lagged(_)) => self.complete_at = Instant::now(),
                    Err(RecvError::Closed) => return,
                },
                () = tokio::time::sleep(pause) => {}
            }
            loop {
                match found.try_recv() {
                    Ok(more) => self.on_news(more),
                    Err(TryRecvError::Lagged(_)) => self.complete_at = Instant::now(),
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
            }
        }
    }

    /// Probes the writers that promotions have opened, because this node sends no writes to a
    /// server that it last saw read-only.
    fn probe_opened(&self, before: &Effective, now: &Effective) {
        let changed = now.states.changed_since(&before.states);
        let changed = changed.filter_map(|id| now.committed.domain(id));
        for domain in changed.filter(|domain| domain.is_managed()) {
            let writer = now.states.of(domain).writers().next();
            if let Some(writer) =
                writer.filter(|_| before.states.of(domain).writers().next() != writer)
            {
                self.exchange
                    .node
                    .monitor
                    .probe_now(&(domain.id.protocol, writer.clone()));
            }
        }
    }

    fn on_news(
        &mut self,
        quorumsql_monitor::ProbeNotice { server, changed }: quorumsql_monitor::ProbeNotice,
    ) {
        let news = self.news.entry(server).or_insert(News::Probed);
        if changed {
            *news = News::Changed;
        }
    }

    /// Sends one report, and returns the time until the next is due.
    async fn report(&mut self, effective: &Effective) -> Duration {
        let interval = effective
            .committed
            .variables
            .failover()
            .observation_interval;
        let mut draining = Vec::new();
        for (id, old) in drains(effective) {
            let work = self.dataplane.work_on(id.protocol, id.writer, old).await;
            // In the first phase, new statements still reach the old writer.
            let is_open = effective.holds_transactions_since(id).is_some();
            draining.push((id.to_string(), work.max(is_open.into())));
        }
        let mut blockers = Vec::new();
        for (id, cutover) in sessions::draining(effective) {
            blockers.push((
                id.to_string(),
                self.exchange.node.blocker(id, cutover).await,
            ));
        }
        let is_draining = !draining.is_empty() || !blockers.is_empty();
        let node = Arc::clone(&self.exchange.node);
        let transactions = node.transactions(effective).await;
        let started = Instant::now();
        let sent = BootTime::now().0;
        let complete = started >= self.complete_at || !effective.overrides.is_empty();
        let report = Report {
            draining,
            blockers,
            transactions,
            ..self.compose(effective, complete)
        };
        let answer = tokio::select! {
            biased;
            never = node.end_late_holds(effective, self.guided_at) => match never {},
            answer = self.exchange.call_holder(PeerCall::Report(report), PATIENCE) => answer,
        };
        if let Some(PeerAnswer::Lease { guidance, .. }) = &answer {
            self.guided_at = Instant::now();
            node.obey(effective, &guidance.drain_orders).await;
        }
        if matches!(
            answer,
            Some(PeerAnswer::Lease { .. } | PeerAnswer::Noted | PeerAnswer::Weighed)
        ) {
            self.news.clear();
            if complete {
                self.complete_at = started + interval;
            }
        }
        self.on_answer(effective, answer.as_ref());
        self.note_contact(matches!(answer, Some(PeerAnswer::Lease { .. })));
        let pause = if let Some(PeerAnswer::Lease { confirmed_ago, .. }) = answer {
            (*self.exchange.node.renewal.lock(), self.back_off) = (
                Some(Renewal {
                    sent,
                    confirmed_ago,
                }),
                BACKOFF.first,
            );
            self.complete_at.saturating_duration_since(Instant::now())
        } else {
            let pause = self.back_off;
            self.back_off = BACKOFF.after(pause);
            pause
        };
        self.set_fences();
        let lease = self
            .fences
            .as_ref()
            .and_then(|fences| fences.shortest_lease);
        (lease.map(|lease| lease / RENEWALS).into_iter())
            .chain(is_draining.then_some(DRAIN_REPORTS))
            .fold(pause, Duration::min)
    }

    fn note_contact(&mut self, has_lease: bool) {
        let since = self.unanswered_since.unwrap_or_else(Instant::now);
        self.unanswered_since = (!has_lease).then_some(since);
        let is_cut_off = !has_lease && since.elapsed() >= CUT_OFF;
        self.exchange.node.runtime.set_cut_off(is_cut_off);
    }

    /// Handles the parts of an answer other than the lease.
    fn on_answer(&self, effective: &Effective, answer: Option<&PeerAnswer>) {
        let node = &self.exchange.node;
        match answer {
            Some(PeerAnswer::Lease { guidance, .. }) => self.follow(effective, Some(guidance)),
            Some(PeerAnswer::Weighed) => node.weighed.lock().clone_from(&effective.overrides),
            // An election keeps the last guidance in force.
            _ if node.consensus.status().read_only_reason.is_none() => {}
            _ => {
                node.monitor.set_supervised(false);
                let domains = effective.committed.domains.iter().map(|domain| domain.id);
                let holds = domains.map(|id| ((id.protocol, id.writer), "no_holder".into()));
                self.dataplane.set_holds(holds);
            }
        }
    }

    /// Applies the leader's guidance; `None` if no leader gives any.
    fn follow(&self, effective: &Effective, guidance: Option<&Guidance>) {
        let monitor = &self.exchange.node.monitor;
        monitor.set_supervised(guidance.is_some());
        for (server, machine, admitted) in guidance.iter().flat_map(|all| &all.admissions) {
            monitor.admit(&server.id(), machine, *admitted);
        }
        let holds = guidance.iter().flat_map(|all| &all.holds);
        self.dataplane.set_holds(holds.filter_map(|(name, alert)| {
            let id = effective.committed.domain(DomainId::named(name)?)?.id;
            Some(((id.protocol, id.writer), alert.clone()))
        }));
    }

    /// A report without its parts about drains.
    fn compose(&self, effective: &Effective, complete: bool) -> Report {
        let named = named_writers(effective);
        let fenced = !self.fenced.is_empty();
        let observed = |server: &ServerId| {
            Some((
                ReportedServer::from(server),
                self.news.get(server).copied().unwrap_or_default(),
                Observation {
                    overridden: named.contains(server),
                    ..self.exchange.node.monitor.observation(server)?
                },
            ))
        };
        let in_force = self.exchange.node.runtime.acknowledged_index(effective);
        if !complete {
            return Report {
                in_force,
                complete,
                observations: self.news.keys().filter_map(observed).collect(),
                fenced,
                ..Report::default()
            };
        }
        let members = effective.committed.domains.iter().flat_map(Domain::servers);
        let stalls = self
            .dataplane
            .write_stalls(effective.committed.variables.failover().write_stall)
            .into_iter()
            .map(|stall| Stall {
                text: stall.to_string(),
                cause: stall.cause.as_str().into(),
                lasted: stall.lasted,
                server: ReportedServer::from(&(stall.protocol, stall.address)),
            });
        Report {
            in_force,
            complete,
            observations: members.filter_map(|server| observed(&server)).collect(),
            stalls: stalls.collect(),
            last_writes: (self.dataplane.last_writes().iter())
                .map(|(server, age)| (ReportedServer::from(server), *age))
                .collect(),
            reached_voters: self.exchange.node.consensus.answering_voters(),
            fenced,
            ..Report::default()
        }
    }

    /// Sets the data plane's fences for the state in force, and returns that state.
    fn set_fences(&mut self) -> Arc<Effective> {
        let effective = self.exchange.node.runtime.effective();
        if (self.fences.as_ref()).is_some_and(|fences| fences.suffice(&effective)) {
            return effective;
        }
        let renewal = *self.exchange.node.renewal.lock();
        let leased = (effective.committed.domains.iter())
            .filter(|domain| domain.policy.minority.fences() || may_be_replaced(domain, None));
        self.fences = Some(FencesInForce {
            effective: Arc::clone(&effective),
            renewal,
            shortest_lease: leased.map(|domain| domain.policy.route_lease).min(),
        });
        let fences = lease::fences(&effective, renewal);
        let expired = fences.iter().filter(|fence| fence.remaining().is_zero());
        let fenced: HashSet<_> = expired
            .map(|fence| DomainId {
                protocol: fence.protocol,
                writer: fence.writer,
            })
            .collect();
        for domain in fenced.difference(&self.fenced) {
            tracing::warn!(%domain, "fenced: this node has no route lease, and applies minority_policy until a leader grants one");
        }
        for domain in self.fenced.difference(&fenced) {
            tracing::info!(%domain, "no longer fenced");
        }
        self.fenced = fenced;
        self.dataplane.set_fences(fences);
        effective
    }
}

impl Drop for Reporter {
    /// The old process of a restart goes on serving its clients without a reporter.
    fn drop(&mut self) {
        self.exchange.node.runtime.allow_transaction_holds(false);
    }
}
