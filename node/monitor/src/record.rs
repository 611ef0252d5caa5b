//! Derives this node's vote on a server, and whether to shun the server, from the probes. This
//! module reads no clock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_runtime::Target;
use quorumsql_topology::{LocalStatus, Observation, ReplicationSource, ServerFacts, Vote, fault};
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::check::{Cause, Check, CheckAnswer, Failure, ProbeResult, Sign};
use super::machine::Machine;

/// The number of pings whose mean is the latency.
const PINGS: usize = 3;

/// The change that a probe has found, the most urgent last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum ObservedChange {
    Nothing,
    Latency,
    /// Lag or applier queue.
    Lag,
    /// Any other state that affects the server's placement on this node.
    Status,
    /// The vote or the facts, positions and queues aside.
    Opinion,
}

/// This node's knowledge of one server.
#[derive(Default)]
pub(super) struct Record {
    /// The vote from the newest probe of the main check, and the end of that probe.
    vote: Option<(Vote, Instant)>,
    /// Why the newest probe of the main check failed.
    pub(super) failure: Option<Failure>,
    /// The consecutive probes of the main check that were refused. `unanswered` counts silent
    /// probes too.
    refused: u32,
    unanswered: u32,
    /// The last answer to the role check, and the start of that probe.
    facts: Option<(Arc<ServerFacts>, Instant)>,
    pub(super) machine: Machine,
    confirmed: bool,
    round: u64,
    /// Why a part of the facts cannot be read.
    facts_error: Option<String>,
    lag_error: Option<String>,
    missed_pings: u32,
    has_answered: bool,
    /// The server has answered with the present TLS settings, so the pools may have connections.
    may_have_connections: bool,
    /// Why the server is shunned, and the earliest time for its return.
    shun: Option<(String, Instant)>,
    /// The recent ping times, the newest first.
    pings: VecDeque<Duration>,
    lags: VecDeque<Option<u64>>,
    /// The newest lag is only an upper bound: enough to keep reads away, but not to report.
    is_lag_bound: bool,
    applier_queues: VecDeque<u64>,
    last_sources: Vec<ReplicationSource>,
    /// Aurora's newest list of instances, or why there is none.
    instances: Option<Result<Arc<[String]>, String>>,
    /// The number of further readings for which a lag above `max_lag_ms` counts.
    lag_penalty: usize,
}

impl Record {
    pub(super) fn on_probe(
        &mut self,
        target: &Target,
        result: ProbeResult,
        is_supervised: bool,
    ) -> ObservedChange {
        let before = (self.vote(), self.shun.clone());
        let moved = self.on_sighting(target, &result, is_supervised);
        if result.check == Check::main(target) {
            self.on_main_probe(target, &result);
        }
        self.update_shun(target, &result);
        if let (Check::Lag, Err(failure), Some(_)) = (result.check, &result.answer, &target.aurora)
        {
            self.instances = Some(Err(failure.text.clone()));
        }
        let change = match result.answer {
            Ok(CheckAnswer::Role(facts, error)) => {
                let queue = self.on_applier_queue(target, &facts, result.cause);
                self.on_facts(target, facts, error, result.started)
                    .max(queue)
            }
            // Only a node that was held up reads an answer after the timeout. That time is not the
            // server's, and would shun even the writer for `max_latency_ms`.
            Ok(CheckAnswer::Ping(took)) if took > target.settings.ping.timeout => {
                ObservedChange::Nothing
            }
            Ok(CheckAnswer::Ping(took)) => {
                remember(&mut self.pings, took, PINGS, ObservedChange::Latency)
            }
            Ok(CheckAnswer::Lag(lag)) => {
                self.is_lag_bound = false;
                self.on_lag(target, lag)
            }
            Ok(CheckAnswer::LagAtMost(lag)) => {
                self.is_lag_bound = true;
                self.on_lag(target, Some(lag))
            }
            Ok(CheckAnswer::Instances(names, lag_ms)) => self.on_instances(target, names, lag_ms),
            Err(failure) if result.check == Check::Lag && self.vote() == Some(Vote::Up) => {
                self.lag_error = Some(format!("cannot read the replication lag: {}", failure.text));
                ObservedChange::Nothing
            }
            Ok(CheckAnswer::Connected) | Err(_) => ObservedChange::Nothing,
        };
        match before {
            (vote, _) if vote != self.vote() => ObservedChange::Opinion,
            (_, shun) if shun != self.shun => change.max(ObservedChange::Status),
            _ => change,
        }
        .max(moved)
    }

    /// Records the machine that answered. Another machine matters to the cluster only if it is
    /// writable, because a name for readers may rotate.
    fn on_sighting(
        &mut self,
        target: &Target,
        result: &ProbeResult,
        is_supervised: bool,
    ) -> ObservedChange {
        let last = &mut self.machine.last;
        let seen = &result.sighting;
        let Ok(CheckAnswer::Role(facts, _)) = &result.answer else {
            last.shut_down |= seen.shut_down;
            return ObservedChange::Nothing;
        };
        let is_other = last.machine.is_some() && last.machine != seen.machine;
        let change = if is_other && facts.read_only() == Some(false) {
            info!(server = %target.server.1, before = last.machine, now = seen.machine, "server reports a new identity");
            ObservedChange::Opinion
        } else if last.address != seen.address || is_other && self.machine.is_withheld() {
            ObservedChange::Status
        } else {
            ObservedChange::Nothing
        };
        self.machine.on_answer(seen, is_supervised);
        change
    }

    fn on_main_probe(&mut self, target: &Target, result: &ProbeResult) {
        self.round += u64::from(result.cause == Cause::Schedule);
        self.failure = match &result.answer {
            _ if result.is_late(target) => Some(Failure::new(
                Sign::Local,
                &format!("this node ran {} ms late", result.delay.as_millis()),
            )),
            answer => answer.as_ref().err().cloned(),
        };
        let sign = self.failure.as_ref().map(|failure| failure.sign);
        (self.refused, self.unanswered) = match sign {
            Some(Sign::Refused) => (
                self.refused.saturating_add(1),
                self.unanswered.saturating_add(1),
            ),
            Some(Sign::Silent) => (0, self.unanswered.saturating_add(1)),
            Some(Sign::Local) => (self.refused, self.unanswered),
            _ => (0, 0),
        };
        let vote = match sign {
            None => Vote::Up,
            Some(Sign::Answered | Sign::Barred) => Vote::UpUnknown,
            Some(Sign::Starting) => Vote::Starting,
            Some(Sign::Refused) if self.refused >= target.settings.refused_count => {
                Vote::DownRefused
            }
            Some(Sign::Silent) if self.unanswered >= result.check.schedule(target).tolerated => {
                Vote::DownSilent
            }
            Some(Sign::Refused | Sign::Silent) => Vote::Suspect,
            Some(Sign::Local) => Vote::Abstain,
        };
        self.vote = Some((vote, result.started + result.took));
    }

    fn update_shun(&mut self, target: &Target, result: &ProbeResult) {
        let server = &target.server.1;
        let check = result.check.name();
        let now = result.started + result.took;
        let is_main = result.check == Check::main(target);
        if !is_main && result.check != Check::Ping {
            return;
        }
        let Some(failure) = result
            .answer
            .as_ref()
            .err()
            .filter(|failure| failure.sign != Sign::Answered)
        else {
            (self.missed_pings, self.has_answered) = (0, true);
            self.may_have_connections = true;
            if is_main && self.shun.take_if(|(_, until)| now >= *until).is_some() {
                info!(%server, check, "server answers again and is no longer shunned");
            } else if is_main && let Some((reason, _)) = &mut self.shun {
                *reason = "it answers again, and returns after shun_recovery_time_sec".into();
            }
            return;
        };
        // An expired certificate or a blocked host stops only new connections, and a shun would end
        // the open ones. The pools avoid such a server by themselves if they have another.
        if failure.sign == Sign::Barred && self.may_have_connections && self.shun.is_none() {
            self.missed_pings = 0;
            return;
        }
        // A recheck hastens the vote, but must not shorten the time that the variables give a server.
        let is_missed = failure.sign != Sign::Local && result.cause != Cause::Recheck;
        if result.check == Check::Ping && is_missed && !result.is_late(target) {
            self.missed_pings = self.missed_pings.saturating_add(1);
        }
        if let Some((reason, _)) = &mut self.shun {
            // The checks may word one failure differently, and each new reason is published.
            if is_main {
                reason.clone_from(&failure.text);
            }
            return;
        }
        let (what, recovery) = match target.role {
            _ if !self.has_answered => ("has not answered yet".to_owned(), Duration::ZERO),
            Some(_) if self.vote().is_some_and(Vote::is_down) => (
                format!("missed {} {check} checks", self.unanswered),
                Duration::ZERO,
            ),
            _ if self.missed_pings < target.settings.ping.tolerated => return,
            // No recovery time: the cluster may make the server the writer as soon as the role
            // check is answered, and the server must be usable then.
            Some(_) => (
                format!("missed {} heartbeats", self.missed_pings),
                Duration::ZERO,
            ),
            None => (
                format!("missed {} heartbeats", self.missed_pings),
                target.settings.shun_recovery,
            ),
        };
        // The wording is ProxySQL's, which tools search for.
        error!(%server, check, error = failure.text, "Server {server} {what}, shunning it and killing all the connections");
        self.shun = Some((failure.text.clone(), now + recovery));
    }

    fn on_facts(
        &mut self,
        target: &Target,
        facts: ServerFacts,
        error: Option<String>,
        asked: Instant,
    ) -> ObservedChange {
        let server = &target.server.1;
        let check = Check::main(target).name();
        // Unconfirmed facts make the task reconnect, so an equal answer is from a second connection.
        let old = self.facts.take().map(|(old, _)| old);
        let is_same = old.as_deref() == Some(&facts);
        self.confirmed = is_same
            || old
                .as_ref()
                .is_some_and(|old| old.without_progress() == facts.without_progress());
        if !self.confirmed {
            info!(%server, check, facts = %serde_json::json!(facts), "server reports a new state");
        }
        if error.is_some() && error != self.facts_error {
            warn!(%server, check, error, "check is incomplete; decisions are made without these facts");
        }
        match facts.sources().unwrap_or_default() {
            [] if facts.read_only() == Some(true) => {}
            sources => sources.clone_into(&mut self.last_sources),
        }
        let facts = old.filter(|_| is_same).unwrap_or_else(|| Arc::new(facts));
        (self.facts, self.facts_error) = (Some((facts, asked)), error);
        if self.confirmed {
            ObservedChange::Nothing
        } else {
            ObservedChange::Opinion
        }
    }

    fn on_applier_queue(
        &mut self,
        target: &Target,
        facts: &ServerFacts,
        cause: Cause,
    ) -> ObservedChange {
        let ServerFacts::Group(facts) = facts else {
            return ObservedChange::Nothing;
        };
        let settings = &target.settings;
        if !(if facts.read_only {
            settings.queue_limits_readers
        } else {
            settings.queue_limits_writers
        }) {
            self.applier_queues.clear();
        } else if cause == Cause::Schedule {
            return remember(
                &mut self.applier_queues,
                facts.applier_queue,
                2 * settings.queue_count,
                ObservedChange::Lag,
            );
        }
        ObservedChange::Nothing
    }

    /// Forgets the results of the checks that `old` has and `new` lacks.
    pub(super) fn retarget(&mut self, old: &Target, new: &Target) {
        if old.is_on_request != new.is_on_request {
            *self = Self::default();
        }
        if old.role != new.role {
            *self = Self {
                shun: self.shun.take(),
                has_answered: self.has_answered,
                may_have_connections: self.may_have_connections,
                round: self.round,
                ..Self::default()
            };
        }
        if old.tls != new.tls {
            self.may_have_connections = false;
        }
        if !new.lag {
            (self.lags, self.lag_error) = (VecDeque::new(), None);
        }
        if old.aurora != new.aurora {
            (self.instances, self.lag_penalty) = (None, 0);
        }
    }

    /// Discards the timeouts so far, which were this node's own fault.
    pub(super) fn forgive_silence(&mut self) {
        if self.is_silent() {
            (self.unanswered, self.vote) = (0, self.vote.map(|(_, at)| (Vote::Suspect, at)));
        }
    }

    /// The vote from the newest probe, however old; `None` until a probe has ended.
    pub(super) fn vote(&self) -> Option<Vote> {
        self.vote.map(|(vote, _)| vote)
    }

    /// Whether the newest probe that counts for the vote got no answer.
    pub(super) fn is_silent(&self) -> bool {
        let failure = self.failure.as_ref().filter(|_| self.vote.is_some());
        failure.is_some_and(|failure| failure.sign == Sign::Silent)
    }

    pub(super) fn is_unconfirmed(&self) -> bool {
        self.facts.is_some() && !self.confirmed
    }

    /// Whether the server last reported that it takes writes, and has not failed since.
    pub(super) fn is_writable(&self) -> bool {
        let takes_writes = |(facts, _): &(Arc<ServerFacts>, _)| {
            facts.read_only() == Some(false) && fault(facts, None, 0).is_none()
        };
        matches!(
            self.vote(),
            Some(Vote::Up | Vote::UpUnknown | Vote::Abstain)
        ) && self.facts.as_ref().is_some_and(takes_writes)
    }

    pub(super) fn observation(&self, target: &Target, now: Instant) -> Option<Observation> {
        let (vote, at) = self.vote?;
        let schedule = Check::main(target).schedule(target);
        // On a silent server, another check may have timed out before the main check got its turn.
        let fresh_for =
            2 * schedule.interval + schedule.timeout * if self.is_silent() { 2 } else { 1 };
        let failure = self.failure.as_ref().map(|failure| &failure.text);
        Some(Observation {
            vote: if now - at <= fresh_for {
                vote
            } else {
                Vote::Abstain
            },
            facts: self.facts.as_ref().map(|(facts, _)| facts.clone()),
            age_ms: (now - self.facts.as_ref().map_or(at, |(_, asked)| *asked)).as_millis() as u64,
            round: self.round,
            confirmed: self.confirmed,
            error: failure
                .or(self.lag_error.as_ref())
                .or(self.facts_error.as_ref())
                .cloned(),
            machine: self.machine.last.machine.clone(),
            withheld: self.machine.is_withheld(),
            shut_down: self.machine.last.shut_down,
            overridden: false,
            local: self.local_status(target),
        })
    }

    fn local_status(&self, target: &Target) -> LocalStatus {
        let mean = self
            .pings
            .iter()
            .sum::<Duration>()
            .checked_div(self.pings.len() as u32);
        let queue = |rounds| newest(&self.applier_queues, rounds).min().unwrap_or(0);
        LocalStatus {
            unreachable: self.shun.as_ref().map(|(reason, _)| reason.clone()),
            latency_us: mean.map_or(0, |mean| (mean.as_micros() as u64).max(1)),
            lag: newest(&self.lags, target.settings.lag.tolerated as usize).collect(),
            // A monitor that is locked out at a new address must not keep clients from that
            // address.
            probed_at: (self.machine.last.address).filter(|_| self.vote() != Some(Vote::UpUnknown)),
            applier_queue: [
                queue(target.settings.queue_count),
                queue(2 * target.settings.queue_count),
            ],
            newest_lag: self.newest_lag(target),
            last_sources: self.last_sources.clone(),
            instances: (self.instances.clone()).filter(|_| self.vote() == Some(Vote::Up)),
            exceeds_max_lag: self.lag_penalty > 0,
        }
    }

    fn on_instances(
        &mut self,
        target: &Target,
        names: Arc<[String]>,
        lag_ms: Option<u64>,
    ) -> ObservedChange {
        (self.instances, self.is_lag_bound) = (Some(Ok(names)), false);
        let was_behind = self.lag_penalty > 0;
        let limit = target.aurora.as_ref().and_then(|check| check.lag_limit);
        self.lag_penalty = match limit.zip(lag_ms) {
            Some((limit, lag_ms)) if limit.is_exceeded_by(lag_ms) => limit.checks,
            _ => self.lag_penalty.saturating_sub(1),
        };
        let change = self.on_lag(target, lag_ms.map(|lag_ms| lag_ms / 1000));
        if was_behind == (self.lag_penalty > 0) {
            change
        } else {
            ObservedChange::Status
        }
    }

    fn on_lag(&mut self, target: &Target, lag: Option<u64>) -> ObservedChange {
        self.lag_error = None;
        let count = target.settings.lag.tolerated as usize;
        remember(&mut self.lags, lag, count, ObservedChange::Lag)
    }

    /// The newest lag in seconds. The role check runs more often than the lag check, but reads
    /// neither the heartbeat table nor Aurora's list.
    fn newest_lag(&self, target: &Target) -> Option<u64> {
        self.vote().filter(|vote| *vote == Vote::Up)?;
        let checked = (self.lags.front().copied().flatten())
            .filter(|_| self.lag_error.is_none() && !self.is_lag_bound);
        let Some((facts, _)) = &self.facts else {
            return checked;
        };
        let knows_better = target.settings.heartbeat.is_some() || target.aurora.is_some();
        let is_reader = facts.read_only() == Some(true);
        (checked.filter(|_| knows_better && is_reader)).or(facts.lag())
    }
}

/// Keeps the newest `count` readings. Returns `change` if the kept readings have changed.
fn remember<T: PartialEq>(
    readings: &mut VecDeque<T>,
    reading: T,
    count: usize,
    change: ObservedChange,
) -> ObservedChange {
    let is_same = readings.len() == count && readings.iter().all(|old| *old == reading);
    readings.push_front(reading);
    readings.truncate(count);
    if is_same {
        ObservedChange::Nothing
    } else {
        change
    }
}

/// The newest `count` readings, or none if there are fewer.
fn newest<T: Copy>(readings: &VecDeque<T>, count: usize) -> impl Iterator<Item = T> {
    readings
        .iter()
        .copied()
        .take(if readings.len() >= count { count } else { 0 })
}
