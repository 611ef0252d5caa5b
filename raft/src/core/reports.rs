//! Status reports, which nodes exchange once or twice a second, and the record of which peers answer.
//!
//! Every node reports to every voter, so each node can tell whether a quorum answers, even without a leader. The
//! leader's answers carry the reports of all other nodes, so that followers know every member. A silent learner is
//! called too, to find out the cause.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use openraft::ServerState;
use parking_lot::Mutex;
use quorumsql_proto::peer as pb;
use tonic::Status;

use super::{Core, ms};
use crate::{
    network::{client::explain, metadata, processes},
    type_config::Metrics,
};

const INTERVAL: Duration = Duration::from_millis(500);
/// A peer that takes longer to answer does not count as reachable.
const TIMEOUT: Duration = Duration::from_millis(1000);
/// The age at which an answer stops counting.
pub(super) const FRESH: Duration = Duration::from_millis(2500);
/// The most reports that are kept, far more than a cluster has members.
const MAX_REPORTS: usize = 1024;
/// The most log lines for one outage of a peer.
const MAX_FAILURES: usize = 8;
/// A node that has joined logs a warning after this long without a leader.
const FIRST_CONTACT: Duration = Duration::from_secs(10);
const PROTOCOL: u32 = 1;

/// This node's last contact with a leader.
pub(crate) struct Contact {
    started: Instant,
    messages: AtomicU64,
    last: Mutex<Option<(u64, Instant)>>,
}

impl Contact {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            messages: AtomicU64::new(0),
            last: Mutex::new(None),
        }
    }

    /// Records that a message from `leader` was accepted.
    pub(crate) fn heard(&self, leader: u64) {
        self.messages.fetch_add(1, Ordering::Relaxed);
        *self.last.lock() = Some((leader, Instant::now()));
    }

    /// Records that a quorum acknowledged this node as leader `age` ago. After a step-down, that time counts as the
    /// last contact with a leader.
    pub(crate) fn led(&self, own: u64, age: Duration) {
        let Some(at) = Instant::now().checked_sub(age) else {
            return;
        };
        let mut last = self.last.lock();
        if last.is_none_or(|(_, heard)| heard < at) {
            *last = Some((own, at));
        }
    }

    /// The number of messages from leaders, including heartbeats, that were accepted since the start.
    pub(crate) fn messages(&self) -> u64 {
        self.messages.load(Ordering::Relaxed)
    }

    /// The last leader, and the age of the contact.
    pub(crate) fn last(&self) -> Option<(u64, Duration)> {
        self.last.lock().map(|(leader, at)| (leader, at.elapsed()))
    }

    /// The time since this node started.
    pub(crate) fn age(&self) -> Duration {
        self.started.elapsed()
    }

    /// The time since the last contact with a leader, or else since the start.
    pub(crate) fn silent_for(&self) -> Duration {
        self.last()
            .map_or_else(|| self.started.elapsed(), |(_, age)| age)
    }
}

/// Reports of the other nodes.
#[derive(Default)]
pub(crate) struct Reports {
    peers: Mutex<BTreeMap<u64, PeerRecord>>,
}

#[derive(Clone, Default)]
struct PeerRecord {
    report: Option<(pb::NodeReport, Instant)>,
    /// When the reports last showed progress: another applied index, or a snapshot on its way.
    advanced: Option<Instant>,
    last_call: Option<Call>,
    /// When the peer's own call last arrived here.
    last_called_here: Option<Instant>,
    /// The reasons for failures that were logged since the peer's last answer.
    failures: BTreeSet<String>,
    /// The error of the last call; empty after a success.
    last_error: String,
}

/// The outcome of the last call to a peer.
#[derive(Clone, Copy)]
enum Call {
    Answered(Instant),
    Failed,
}

#[derive(Clone)]
pub(crate) struct LastReport {
    pub(crate) report: pb::NodeReport,
    pub(crate) age: Duration,
    /// For how long before this report the peer had made no progress.
    pub(crate) unchanged: Duration,
}

/// A peer whose recent report, direct or passed on, says that the peer takes part in consensus.
pub(super) struct LivePeer {
    pub(super) id: u64,
    pub(super) role: pb::Role,
    pub(super) applied_index: u64,
    /// This node's calls reach the peer.
    pub(super) answers: bool,
    /// The peer's calls reach this node.
    pub(super) calls: bool,
}

impl Reports {
    /// Stores the report with which a peer has called this node.
    pub(crate) fn received(&self, report: pb::NodeReport) {
        let id = report.node_id;
        self.told(report);
        if let Some(known) = self.peers.lock().get_mut(&id) {
            known.last_called_here = Some(Instant::now());
        }
    }

    pub(super) fn live(&self) -> Vec<LivePeer> {
        let is_fresh = |at: Instant| at.elapsed() < FRESH;
        let peers = self.peers.lock();
        let live = peers.iter().filter_map(|(id, known)| {
            let (report, at) = known.report.as_ref()?;
            (is_fresh(*at) && report.stopped.is_empty()).then(|| LivePeer {
                id: *id,
                role: report.role(),
                applied_index: report.applied_index,
                answers: matches!(known.last_call, Some(Call::Answered(at)) if is_fresh(at)),
                calls: known.last_called_here.is_some_and(is_fresh),
            })
        });
        live.collect()
    }

    /// Stores a report, whether received directly or passed on by the leader. The newest report wins.
    fn told(&self, report: pb::NodeReport) {
        let Some(at) =
            Instant::now().checked_sub(Duration::from_millis(report.age_ms.min(86_400_000)))
        else {
            return;
        };
        let mut peers = self.peers.lock();
        if peers.len() >= MAX_REPORTS && !peers.contains_key(&report.node_id) {
            return;
        }
        let known = peers.entry(report.node_id).or_default();
        if known
            .report
            .as_ref()
            .is_none_or(|(_, before)| *before <= at)
        {
            let applied_before = known
                .report
                .as_ref()
                .map(|(before, _)| before.applied_index);
            if report.receives_snapshot || applied_before != Some(report.applied_index) {
                known.advanced = Some(at);
            }
            known.report = Some((report, at));
        }
    }

    /// Records the outcome of a call. Logs a peer's recovery, and each distinct cause of failure: a peer that was down
    /// may come back with a wrong certificate.
    fn called(&self, id: u64, call: Call, reason: &str) {
        let mut peers = self.peers.lock();
        let known = peers.entry(id).or_default();
        known.last_call = Some(call);
        reason.clone_into(&mut known.last_error);
        let is_news = match call {
            Call::Answered(_) => !std::mem::take(&mut known.failures).is_empty(),
            Call::Failed => {
                known.failures.len() < MAX_FAILURES && known.failures.insert(reason.to_owned())
            }
        };
        drop(peers);
        match call {
            _ if !is_news => {}
            Call::Answered(_) => tracing::info!(peer = id, "peer answers again"),
            Call::Failed => tracing::warn!(peer = id, reason, "peer does not answer"),
        }
    }

    pub(crate) fn seen(&self, id: u64) -> Option<LastReport> {
        let peers = self.peers.lock();
        let known = peers.get(&id)?;
        let (report, at) = known.report.as_ref()?;
        Some(LastReport {
            report: report.clone(),
            age: at.elapsed(),
            unchanged: *at - known.advanced?,
        })
    }

    /// The error of the last call to a peer; empty after a success.
    pub(crate) fn last_error(&self, id: u64) -> String {
        let peers = self.peers.lock();
        let known = peers.get(&id);
        known.map_or_else(String::new, |known| known.last_error.clone())
    }

    /// Whether a learner should be called: the learner sends no reports, or the last call failed.
    fn is_in_doubt(&self, id: u64) -> bool {
        self.seen(id).is_none_or(|seen| seen.age >= FRESH) || !self.last_error(id).is_empty()
    }

    /// Whether a peer answers and takes part in consensus. A peer that was never called counts as reachable.
    pub(crate) fn reachable(&self, id: u64) -> bool {
        let peers = self.peers.lock();
        let Some(known) = peers.get(&id) else {
            return true;
        };
        match known.last_call {
            None => true,
            Some(Call::Failed) => false,
            Some(Call::Answered(at)) => {
                at.elapsed() < FRESH
                    && known
                        .report
                        .as_ref()
                        .is_none_or(|(report, _)| report.stopped.is_empty())
            }
        }
    }

    /// Forgets the calls to learners. Only voters are called regularly, so an old outcome must not count after a
    /// promotion.
    fn forget_calls(&self, to: impl Iterator<Item = u64>) {
        let mut peers = self.peers.lock();
        for id in to {
            peers.entry(id).and_modify(|known| known.last_call = None);
        }
    }

    /// Forgets the nodes that have left, whose reports would in time crowd out those of members.
    fn retain(&self, is_kept: impl Fn(u64) -> bool) {
        self.peers.lock().retain(|id, _| is_kept(*id));
    }

    /// All reports with current ages, for the leader to pass on.
    fn all(&self) -> Vec<pb::NodeReport> {
        let age_ms = |at: &Instant| ms(at.elapsed());
        let peers = self.peers.lock();
        peers
            .values()
            .filter_map(|known| known.report.as_ref())
            .map(|(report, at)| pb::NodeReport {
                age_ms: age_ms(at),
                ..report.clone()
            })
            .collect()
    }
}

impl Core {
    /// This node's own report.
    pub(crate) fn report(&self) -> pb::NodeReport {
        let metrics = self.metrics();
        let stopped = self.stopped.borrow().clone();
        let abstention = || Some(self.participation.abstention()?.to_string());
        pb::NodeReport {
            node_id: self.identity.node_id,
            role: role(&metrics).into(),
            term: metrics.current_term,
            applied_index: metrics.last_applied.map_or(0, |id| id.index),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            build: self.options.build.clone(),
            incarnation: self.identity.incarnation.clone(),
            feature_level: crate::membership::upgrade::reported_level(self),
            protocol: PROTOCOL,
            age_ms: 0,
            stopped: stopped.or_else(abstention).unwrap_or_default(),
            process: self.peers.process(),
            configured_name: self.options.name.clone(),
            configured_addr: self.options.advertise.clone(),
            receives_snapshot: self.incoming_snapshots.receiver_count() > 0,
        }
    }

    /// The answer to a report: this node's report, and on the leader also the reports of all other nodes.
    pub(crate) fn report_answer(&self, caller: u64) -> pb::ReportAnswer {
        let own = self.report();
        let others = if own.role() == pb::Role::Leader {
            self.reports.all()
        } else {
            Vec::new()
        };
        pb::ReportAnswer {
            reports: [vec![own], others].concat(),
            acknowledged_index: self.participation.acknowledged.committed(caller),
        }
    }
}

fn role(metrics: &Metrics) -> pb::Role {
    match metrics.state {
        ServerState::Leader => pb::Role::Leader,
        ServerState::Follower => pb::Role::Follower,
        ServerState::Candidate => pb::Role::Candidate,
        ServerState::Learner => pb::Role::Learner,
        ServerState::Shutdown => pb::Role::Unknown,
    }
}

/// Reports to every voter in a separate task, so that a hanging peer delays no other peer. Ends when this node is no
/// longer a member.
pub(super) async fn run(core: Arc<Core>) {
    let busy: Arc<Mutex<BTreeSet<u64>>> = Arc::default();
    let mut pause = Duration::ZERO;
    let mut just_sent = None;
    let mut has_warned = false;
    loop {
        quorumsql_tasks::next_beat(pause).await;
        if core.expelled.load(Ordering::Relaxed) {
            return;
        }
        let metrics = core.metrics();
        core.readiness(&metrics);
        let membership = metrics.membership_config;
        let is_alone = (membership.nodes().map(|(id, _)| *id)).eq([core.identity.node_id]);
        pause = if is_alone { 2 * INTERVAL } else { INTERVAL };
        let is_unreached = membership.nodes().next().is_none() && core.contact.last().is_none();
        if is_unreached && !has_warned && core.contact.age() >= FIRST_CONTACT {
            has_warned = true;
            tracing::warn!("{}", core.awaits_leader());
        }
        core.reports
            .forget_calls(membership.membership().non_write_voter_ids());
        let rows = core.roster.rows();
        let is_kept = |id: u64| rows.get(&id).is_none_or(|row| !row.gone);
        core.reports.retain(is_kept);
        core.peers.retain(is_kept);
        core.participation.acknowledged.retain(is_kept);
        let is_contested = |id| core.peers.processes().is_contested(id);
        // While all is well, a voter without news skips every other round: reports were a fifth of an idle node's work.
        let report = core.report();
        let settled = report.role() != pb::Role::Learner
            && membership
                .voter_ids()
                .all(|id| core.reports.reachable(id) && !is_contested(id));
        if just_sent
            .take()
            .is_some_and(|sent| settled && sent == report)
        {
            continue;
        }
        // Absent satellites are normal and may be many, so only the leader calls them.
        let leads = report.role() == pb::Role::Leader;
        let is_sought = |id: &u64| leads || rows.get(id).is_none_or(|row| !row.satellite);
        just_sent = Some(report);
        let learners = membership.membership().non_write_voter_ids();
        for id in
            membership
                .voter_ids()
                .chain(learners.filter(|id| {
                    is_sought(id) && (core.reports.is_in_doubt(*id) || is_contested(*id))
                }))
                .filter(|id| *id != core.identity.node_id)
        {
            let Some(address) = membership.get_node(&id).map(|node| node.raft_addr.clone()) else {
                continue;
            };
            if busy.lock().insert(id) {
                let core = core.clone();
                let busy = busy.clone();
                quorumsql_tasks::spawn(async move {
                    core.call(id, &address).await;
                    busy.lock().remove(&id);
                });
            }
        }
    }
}

impl Core {
    /// Exchanges reports with a member at its present address, and returns the process that has answered.
    pub(super) async fn call(&self, id: u64, address: &str) -> Option<u64> {
        let is_voter = self
            .metrics()
            .membership_config
            .voter_ids()
            .any(|voter| voter == id);
        let sent = Instant::now();
        let outcome = self.exchange_reports(id, address, is_voter).await;
        match &outcome {
            Ok(process) => {
                self.peers.locations().note_answer(id);
                self.peers.processes().note_answer(id, *process, sent);
                self.reports.called(id, Call::Answered(Instant::now()), "");
            }
            Err(status) => {
                self.peers.locations().note_failure(id, Instant::now());
                // A learner's tables may be far behind, so only a voter's refusal counts.
                if is_voter {
                    self.heed(status);
                    if metadata::is_second_process(status) {
                        self.participation.note_refusal();
                    }
                }
                self.reports.called(id, Call::Failed, &explain(status));
            }
        }
        if !is_voter {
            self.reports.forget_calls([id].into_iter());
        }
        outcome.ok()
    }

    async fn exchange_reports(
        &self,
        id: u64,
        address: &str,
        is_voter: bool,
    ) -> Result<u64, Status> {
        let mut client = self.peers.internal(id, address)?;
        let locations = self.peers.locations();
        let call = client.report_status(locations.announce(self.report()));
        let late = |_| Status::deadline_exceeded("no answer within 1 s");
        let answer = tokio::time::timeout(TIMEOUT, call).await.map_err(late)??;
        if is_voter {
            locations.note_relayed(answer.metadata());
            // `watch_storage` reports a log that cannot be written.
            drop(
                self.participation
                    .verify_log_by(std::slice::from_ref(answer.get_ref()))
                    .await,
            );
        }
        let reports = answer.into_inner().reports;
        let process = reports
            .first()
            .map_or(processes::UNKNOWN, |own| own.process);
        for report in reports {
            if report.node_id != self.identity.node_id {
                self.reports.told(report);
            }
        }
        Ok(process)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(node_id: u64, term: u64, age_ms: u64) -> pb::NodeReport {
        pb::NodeReport {
            node_id,
            term,
            age_ms,
            ..Default::default()
        }
    }

    #[test]
    fn a_leader_that_steps_down_was_in_contact_until_its_last_quorum() {
        let contact = Contact::new();
        assert_eq!(contact.last(), None);
        contact.led(1, Duration::ZERO);
        assert_eq!(contact.last().map(|(leader, _)| leader), Some(1));
        contact.heard(2);
        contact.led(1, Duration::from_secs(60));
        assert_eq!(
            contact.last().map(|(leader, _)| leader),
            Some(2),
            "its successor was heard later"
        );
    }

    #[test]
    fn an_older_report_that_was_passed_on_does_not_replace_a_newer_one() {
        let reports = Reports::default();
        reports.told(report(2, 7, 100));
        reports.told(report(2, 6, 5_000));
        assert_eq!(reports.seen(2).unwrap().report.term, 7);
        reports.told(report(2, 8, 0));
        assert_eq!(reports.seen(2).unwrap().report.term, 8);
    }

    #[test]
    fn an_applied_entry_and_an_arriving_snapshot_are_progress() {
        let reports = Reports::default();
        for (age_ms, applied_index, receives_snapshot, stands_still) in [
            (400, 5, false, false),
            (300, 5, false, true),
            (200, 5, true, false),
            (100, 6, false, false),
        ] {
            reports.told(pb::NodeReport {
                applied_index,
                receives_snapshot,
                ..report(2, 1, age_ms)
            });
            let unchanged = reports.seen(2).unwrap().unchanged;
            assert_eq!(!unchanged.is_zero(), stands_still, "{age_ms}");
        }
    }

    #[test]
    fn a_peer_is_reachable_until_a_call_fails_and_not_if_its_consensus_stopped() {
        let reports = Reports::default();
        assert!(reports.reachable(2));
        reports.called(2, Call::Failed, "gone");
        assert!(!reports.reachable(2));
        reports.called(2, Call::Answered(Instant::now()), "");
        assert!(reports.reachable(2));
        reports.told(pb::NodeReport {
            stopped: "disk".into(),
            ..report(2, 1, 0)
        });
        assert!(!reports.reachable(2));
    }
}
