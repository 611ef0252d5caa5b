//! Holds the records of all servers, draws the conclusions that need several servers, and announces
//! changes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_config::Protocol;
use quorumsql_runtime::{Target, Targets};
use quorumsql_servers::fence::BootTime;
use quorumsql_topology::promotion::Testimony;
use quorumsql_topology::{DomainId, Observation, Observations, Published, ServerId, Vote};
use rusqlite::types::Value as SqlValue;
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::{Instant, timeout_at};

use super::check::{Cause, Check, CheckAnswer, Failure, ProbeResult, Sign};
use super::history::History;
use super::load;
use super::machine::Sighting;
use super::record::{ObservedChange, Record};
use super::stats::MonitorStats;

/// The most notices that wait for a slow receiver. A receiver is told when it has missed notices.
const REPORTS: usize = 1024;
/// How long a domain that lost its last writable server is probed more often. Group Replication
/// needs 22 s for an election, and external failover managers about 30 s.
const SEARCH_TIME: Duration = Duration::from_secs(60);

/// A notice that the leader should get this node's observation of a server now.
#[derive(Clone, Debug)]
pub struct ProbeNotice {
    /// The server that was probed.
    pub server: ServerId,
    /// The vote or the facts have changed, so the other nodes should probe too.
    pub changed: bool,
}

/// The extra work for a server's task after a probe.
#[derive(Clone, Copy, Default)]
pub(super) struct FollowUp {
    /// Run the role check again at once.
    pub(super) recheck: bool,
    /// Use a new connection for the next probe.
    pub(super) reconnect: bool,
    /// Run the role check again soon.
    pub(super) search: bool,
}

pub(super) struct Board {
    state: Mutex<State>,
    reports: broadcast::Sender<ProbeNotice>,
    /// Signals that a publication has become due earlier.
    publication: Notify,
    /// Notified at the start of each probe.
    pub(super) probe_started: Notify,
}

#[derive(Default)]
struct State {
    servers: HashMap<ServerId, BoardEntry>,
    members: HashMap<DomainId, Vec<ServerId>>,
    /// The domains without a writable server, each with the end of its period of frequent probes.
    searches: HashMap<DomainId, Instant>,
    /// The number of servers that get regular checks.
    voted_on: usize,
    /// The number of distinct host names among those servers.
    hosts: usize,
    /// The number of servers whose newest probe got no answer.
    silent: usize,
    /// When new observations must be published for placement.
    publish_at: Option<Instant>,
    /// The servers whose observations are due by then.
    changed: HashSet<ServerId>,
    /// When the observations of all servers are due.
    publish_all_at: Option<Instant>,
    /// A leader rules on the machines behind names.
    is_supervised: bool,
    /// The end of the last period in which the checks took all the time of their thread.
    overloaded_at: Option<Instant>,
    stats: MonitorStats,
}

struct BoardEntry {
    target: Arc<Target>,
    requests: Arc<Notify>,
    record: Record,
    history: History,
}

impl Board {
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::default(),
            reports: broadcast::Sender::new(REPORTS),
            publication: Notify::new(),
            probe_started: Notify::new(),
        }
    }

    /// Switches to `targets`. Returns the new and changed targets, each with the signal that wakes
    /// its task.
    pub(super) fn follow(&self, targets: &Targets) -> Vec<(Arc<Target>, Arc<Notify>)> {
        let state = &mut *self.state.lock();
        let mut old = std::mem::take(&mut state.servers);
        let mut changed = Vec::new();
        state.members.clear();
        for (server, target) in targets {
            let entry = match old.remove(server) {
                Some(entry) if entry.target == *target => entry,
                before => {
                    let entry = BoardEntry::new(target, before);
                    changed.push((Arc::clone(target), Arc::clone(&entry.requests)));
                    entry
                }
            };
            state.servers.insert(server.clone(), entry);
            target.domains.iter().for_each(|domain| {
                state
                    .members
                    .entry(*domain)
                    .or_default()
                    .push(server.clone())
            });
        }
        state
            .searches
            .retain(|domain, _| state.members.contains_key(domain));
        let voted_on = || targets.values().filter(|target| !target.is_on_request);
        state.voted_on = voted_on().count();
        state.hosts = voted_on()
            .map(|target| &target.server.1.host)
            .collect::<HashSet<_>>()
            .len();
        state.silent = state
            .servers
            .values()
            .filter(|entry| entry.record.is_silent())
            .count();
        self.publish_soon(state, None, ObservedChange::Status, Instant::now());
        changed
    }

    /// Records the result of a probe. A result for a target that has been replaced changes nothing.
    pub(super) fn record(&self, target: &Arc<Target>, mut result: ProbeResult) -> FollowUp {
        let state = &mut *self.state.lock();
        let servers = state.servers.len();
        let now = result.started + result.took;
        let is_overloaded = state.is_overloaded_since(result.started);
        if is_overloaded && result.sign() == Some(Sign::Silent) {
            let text = "this node cannot keep up with its health checks";
            result.answer = Err(Failure::new(Sign::Local, text));
        }
        let Some(entry) = state
            .servers
            .get_mut(&target.server)
            .filter(|entry| Arc::ptr_eq(&entry.target, target))
        else {
            return FollowUp::default();
        };
        state.stats.add(target, &result);
        entry.history.add(target, &result, servers);
        // The time of such a ping is mostly this node's, and could exceed `max_latency_ms`.
        if is_overloaded && let Ok(answer @ CheckAnswer::Ping(_)) = &mut result.answer {
            *answer = CheckAnswer::Connected;
        }
        let is_role = matches!(result.check, Check::Role(_));
        let cause = result.cause;
        let sign = result.sign();
        let is_main = result.check == Check::main(target);
        let record = &mut entry.record;
        let old_vote = record.vote();
        let was_silent = record.is_silent();
        let was_writable = record.is_writable();
        let change = record.on_probe(target, result, state.is_supervised);
        let vote = record.vote().unwrap_or_default();
        let is_silent = record.is_silent();
        let is_writable = record.is_writable();
        let reconnect = is_role && record.is_unconfirmed();

        if was_silent != is_silent {
            let was_isolated = state.is_isolated();
            state.count_silent(state.silent + usize::from(is_silent) - usize::from(was_silent));
            if was_isolated != state.is_isolated() {
                self.publish_soon(state, None, ObservedChange::Status, now);
            }
        }
        if was_writable != is_writable {
            target
                .domains
                .iter()
                .for_each(|domain| state.update_search(*domain, now));
        }
        self.publish_soon(state, Some(&target.server), change, now);
        let is_news = change == ObservedChange::Opinion;
        if is_role && (is_news || matches!(cause, Cause::Request | Cause::Recheck)) {
            // There may be no receiver.
            let _ = self.reports.send(ProbeNotice {
                server: target.server.clone(),
                changed: is_news && old_vote.is_some(),
            });
        }
        let recheck = match sign {
            _ if is_role => {
                vote == Vote::Suspect || is_news && cause != Cause::Recheck && !vote.is_down()
            }
            // Outside domains the ping gives the vote, and the next ping may be far off.
            _ if is_main => vote == Vote::Suspect,
            // Another check contradicts the vote.
            None => target.role.is_some() && vote.is_down(),
            Some(sign) => target.role.is_some() && vote == Vote::Up && sign != Sign::Answered,
        };
        let is_searching = |domain| state.searches.get(domain).is_some_and(|until| now < *until);
        let search = matches!(vote, Vote::Up | Vote::Starting | Vote::DownRefused)
            && target.domains.iter().any(is_searching);
        FollowUp {
            recheck,
            reconnect,
            search,
        }
    }

    /// Records the result of a probe while the monitor is off. No vote and no shun follow from it.
    pub(super) fn record_testimony(
        &self,
        target: &Arc<Target>,
        sighting: Sighting,
        failure: Option<Failure>,
    ) {
        let state = &mut *self.state.lock();
        let entry = state.servers.get_mut(&target.server);
        if let Some(entry) = entry.filter(|entry| Arc::ptr_eq(&entry.target, target)) {
            entry.record.machine.last = sighting;
            entry.record.failure = failure;
        }
    }

    /// Drops the findings about a server whose checks pause. The pools then judge the server by their
    /// own logins, as while the monitor is off.
    pub(super) fn forget(&self, target: &Arc<Target>) {
        let state = &mut *self.state.lock();
        let entry = state.servers.get_mut(&target.server);
        if let Some(entry) = entry.filter(|entry| Arc::ptr_eq(&entry.target, target)) {
            let was_silent = std::mem::take(&mut entry.record).is_silent();
            state.count_silent(state.silent - usize::from(was_silent));
            self.publish_soon(state, None, ObservedChange::Status, Instant::now());
        }
    }

    /// Schedules the publication of a `change` of one `server`, or else of all. Latency and lag change
    /// all the time, so they are published for all servers together, and more rarely in a large fleet.
    fn publish_soon(
        &self,
        state: &mut State,
        server: Option<&ServerId>,
        change: ObservedChange,
        now: Instant,
    ) {
        let for_each_server = |micros| Duration::from_micros(micros * state.servers.len() as u64);
        let (server, delay) = match change {
            ObservedChange::Nothing => return,
            ObservedChange::Latency => (None, for_each_server(10_000).max(Duration::from_secs(2))),
            ObservedChange::Lag => (None, for_each_server(2_000)),
            // Each placement copies the list of all servers, so changes that come together are batched.
            ObservedChange::Status | ObservedChange::Opinion => (server, for_each_server(5)),
        };
        state.changed.extend(server.cloned());
        let planned = match server {
            Some(_) => &mut state.publish_at,
            None => &mut state.publish_all_at,
        };
        if planned.is_none_or(|planned| now + delay < planned) {
            *planned = Some(now + delay);
            self.publication.notify_one();
        }
    }

    /// Keeps `placement` up to date until the task is aborted.
    pub(super) async fn publish(self: Arc<Self>, placement: watch::Sender<Published>) {
        loop {
            let planned = {
                let state = self.state.lock();
                state
                    .publish_at
                    .into_iter()
                    .chain(state.publish_all_at)
                    .min()
            };
            match planned {
                None => self.publication.notified().await,
                Some(at) if Instant::now() < at => {
                    drop(timeout_at(at, self.publication.notified()).await)
                }
                Some(_) => {
                    let (due, is_all) = self.take_due();
                    placement.send_modify(|published| {
                        if is_all {
                            return published.replace(due);
                        }
                        for (server, observation) in due {
                            published.update(server, observation);
                        }
                    });
                }
            }
        }
    }

    /// The observations to publish, and whether they are those of all servers.
    fn take_due(&self) -> (Observations, bool) {
        let state = &mut *self.state.lock();
        let now = Instant::now();
        let changed = std::mem::take(&mut state.changed);
        state.publish_at = None;
        let is_all = state.publish_all_at.take_if(|at| *at <= now).is_some();
        let observed = |(server, entry): (&ServerId, &BoardEntry)| {
            Some((server.clone(), state.observation(entry, now)?))
        };
        if is_all {
            return (state.servers.iter().filter_map(observed).collect(), true);
        }
        let entries = (changed.iter()).filter_map(|server| state.servers.get_key_value(server));
        (entries.filter_map(observed).collect(), false)
    }

    pub(super) fn observation(&self, server: &ServerId) -> Option<Observation> {
        let state = self.state.lock();
        state.observation(state.servers.get(server)?, Instant::now())
    }

    pub(super) fn testimony(&self, server: &ServerId) -> Option<(Testimony, BootTime)> {
        let state = self.state.lock();
        let record = &state.servers.get(server)?.record;
        record.machine.last.testimony.clone()
    }

    pub(super) fn failure(&self, server: &ServerId) -> Option<String> {
        let state = self.state.lock();
        let failure = state.servers.get(server)?.record.failure.as_ref()?;
        Some(failure.text.clone())
    }

    pub(super) fn reports(&self) -> broadcast::Receiver<ProbeNotice> {
        self.reports.subscribe()
    }

    pub(super) fn request(&self, server: &ServerId, even_if_off: bool) {
        if let Some(entry) = self.state.lock().servers.get(server)
            && (even_if_off || !entry.target.is_on_request)
        {
            entry.requests.notify_one();
        }
    }

    pub(super) fn set_supervised(&self, is_supervised: bool) {
        let state = &mut *self.state.lock();
        if std::mem::replace(&mut state.is_supervised, is_supervised) && !is_supervised {
            for entry in state.servers.values_mut() {
                entry.record.machine.stop_waiting();
            }
            self.publish_soon(state, None, ObservedChange::Status, Instant::now());
        }
    }

    pub(super) fn admit(&self, server: &ServerId, machine: &str, admitted: bool) {
        let state = &mut *self.state.lock();
        let entry = state.servers.get_mut(server);
        if entry.is_some_and(|entry| entry.record.machine.admit(machine, admitted)) {
            self.publish_soon(state, Some(server), ObservedChange::Status, Instant::now());
            // There may be no receiver.
            let _ = self.reports.send(ProbeNotice {
                server: server.clone(),
                changed: false,
            });
        }
    }

    pub(super) fn note_overload(&self, now: Instant) {
        self.state.lock().overloaded_at = Some(now);
    }

    pub(super) fn is_overloaded(&self) -> bool {
        self.state.lock().is_overloaded_since(Instant::now())
    }

    pub(super) fn stats(&self) -> MonitorStats {
        self.state.lock().stats.clone()
    }

    pub(super) fn log_table(&self, table: &str) -> Vec<Vec<SqlValue>> {
        let Some((prefix, check)) = table.trim_end_matches("_log").split_once("_server_") else {
            return Vec::new();
        };
        let protocol = if prefix == "mysql" {
            Protocol::Mysql
        } else {
            Protocol::Pgsql
        };
        let state = self.state.lock();
        let servers = state
            .servers
            .iter()
            .filter(|(server, _)| server.0 == protocol);
        let mut logs: Vec<_> = servers
            .map(|((_, address), entry)| (address.clone(), entry.history.rows(check)))
            .collect();
        drop(state);
        logs.sort_by(|a, b| a.0.cmp(&b.0));
        logs.iter()
            .flat_map(|(address, rows)| rows.iter().map(|row| row.values(address)))
            .collect()
    }
}

impl State {
    /// Whether an overload may have lasted beyond `time`. The next sample may itself be late.
    fn is_overloaded_since(&self, time: Instant) -> bool {
        (self.overloaded_at).is_some_and(|at| at + 2 * load::PERIOD >= time)
    }

    /// When several hosts are all silent, the fault is more likely this node's. A refusal shows that the network works.
    fn is_isolated(&self) -> bool {
        self.hosts >= 2 && self.silent == self.voted_on
    }

    fn count_silent(&mut self, silent: usize) {
        let was_isolated = self.is_isolated();
        self.silent = silent;
        if self.is_isolated() {
            tracing::error!(
                servers = silent,
                "this node reaches no server and abstains from all votes; check its network"
            );
        } else if was_isolated {
            tracing::info!("this node reaches a server again and votes");
            let entries = self.servers.values_mut();
            for entry in entries.filter(|entry| !entry.target.is_on_request) {
                entry.record.forgive_silence();
                entry.requests.notify_one();
            }
        }
    }

    fn update_search(&mut self, domain: DomainId, now: Instant) {
        let members = || {
            self.members
                .get(&domain)
                .into_iter()
                .flatten()
                .filter_map(|server| self.servers.get(server))
        };
        if members().any(|entry| entry.record.is_writable()) {
            self.searches.remove(&domain);
        } else {
            members().for_each(|entry| entry.requests.notify_one());
            self.searches.insert(domain, now + SEARCH_TIME);
        }
    }

    fn observation(&self, entry: &BoardEntry, now: Instant) -> Option<Observation> {
        let observation = entry.record.observation(&entry.target, now)?;
        Some(if self.is_isolated() {
            Observation {
                vote: Vote::Abstain,
                ..observation
            }
        } else {
            observation
        })
    }
}

impl BoardEntry {
    /// Keeps the state in `before`, as far as that state is valid for `target`.
    fn new(target: &Arc<Target>, before: Option<Self>) -> Self {
        let kept = before.map(|mut entry| {
            entry.record.retarget(&entry.target, target);
            entry.history.retarget(target);
            (entry.record, entry.history)
        });
        let (record, history) = kept.unwrap_or_default();
        Self {
            target: Arc::clone(target),
            requests: Arc::default(),
            record,
            history,
        }
    }
}
