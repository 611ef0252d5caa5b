//! The circuit breakers of one protocol on this node. A breaker watches the health of OLTP traffic,
//! and sheds other workload classes while OLTP suffers.
//!
//! `windows` measures and `decide` is the state machine. This file drives both and records the
//! transitions.

mod decide;
mod windows;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorumsql_config::workload::{Breaker, Class, OverAction, WorkloadConfig};
use quorumsql_config::{ProtocolConfig, Server, ServerStatus};
use quorumsql_observe::stats::ConnectionWaits;
use quorumsql_observe::stats::classes::ClassRow;
use quorumsql_types::{HostgroupId, Protocol};

use self::decide::{State, Verdict};
use self::windows::{Traffic, Windows};
use super::Shedding;

pub use self::decide::{Position, Reading, Trigger};

/// The number of transitions kept in the history.
const MAX_EVENTS: usize = 1000;

/// The current state of a breaker.
#[derive(Clone, PartialEq, Debug)]
pub struct BreakerRow {
    /// `breaker_id`.
    pub id: Arc<str>,
    /// How far the breaker is open.
    pub position: Position,
    /// The time of the last transition, or of loading the breaker.
    pub since: SystemTime,
    /// The reason why the breaker opened; empty while it is closed.
    pub reason: Arc<str>,
    /// The measurements of the last window.
    pub reading: Reading,
}

/// A transition of a breaker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BreakerEvent {
    /// The time of the transition.
    pub time: SystemTime,
    /// `breaker_id`.
    pub id: Arc<str>,
    /// The position before the transition.
    pub from: Position,
    /// The position after the transition.
    pub to: Position,
    /// The cause of the transition.
    pub trigger: Trigger,
    /// The cause as text, with the measured value if a limit was exceeded.
    pub reason: Arc<str>,
}

/// The state and history of one protocol's breakers, for statistics.
#[derive(Clone, Debug, Default)]
pub struct BreakerReport {
    /// The active breakers.
    pub breakers: Vec<BreakerRow>,
    /// The most recent transitions, oldest first.
    pub events: VecDeque<BreakerEvent>,
    /// The transition counts of the active breakers, by breaker, new position and trigger.
    pub moves: BTreeMap<(Arc<str>, Position, Trigger), u64>,
}

/// The configuration and measurements of one protocol that breakers evaluate.
pub struct BreakerInputs<'a> {
    /// The protocol whose breakers are evaluated.
    pub protocol: Protocol,
    /// The protocol's configuration.
    pub side: &'a ProtocolConfig,
    /// The protocol's servers in the current placement.
    pub servers: &'a [Arc<Server>],
    /// Returns the cumulative waits for pooled connections, by hostgroup.
    pub waits: &'a dyn Fn() -> BTreeMap<HostgroupId, ConnectionWaits>,
    /// Returns a server's replication lag, or `None` if the monitor does not know it.
    pub lag: &'a dyn Fn(&Server) -> Option<Duration>,
}

#[derive(Debug)]
struct ActiveBreaker {
    status: BreakerRow,
    state: State,
    /// The hostgroups that `windows` has counted.
    protected: Vec<HostgroupId>,
    windows: Windows,
    window_ends: u64,
}

#[derive(Debug, Default)]
pub(super) struct Breakers {
    active: BTreeMap<Arc<str>, ActiveBreaker>,
    /// The history and counts. Its `breakers` stays empty; `report` fills that in.
    record: BreakerReport,
}

impl Breakers {
    /// Ends the windows that are over at `now`, and returns the open breakers.
    pub(super) fn advance(
        &mut self,
        scene: &BreakerInputs<'_>,
        classes: impl Fn() -> Vec<ClassRow>,
        now: u64,
    ) -> Vec<Shedding> {
        let config = scene.side.workload.clone().unwrap_or_default();
        self.forget_all_but(scene.protocol, &config.breakers);
        let mut open = Vec::new();
        for row in &config.breakers {
            let breaker = self.active.entry(Arc::clone(&row.id));
            let breaker = breaker.or_insert_with(|| ActiveBreaker::new(row));
            if now >= breaker.window_ends
                && let Some(event) = breaker.end_window(row, scene, &classes(), now)
            {
                self.record.add(scene.protocol, event);
            }
            let position = breaker.state.position;
            open.extend((position != Position::Closed).then(|| Shedding {
                breaker: Arc::clone(&row.id),
                level: position.level(),
                trial_pct: if position == Position::HalfOpen {
                    row.half_open_pct
                } else {
                    0
                },
                classes: row.classes.clone(),
                hostgroups: shed_hostgroups(row, &config, scene),
                reason: Arc::clone(&breaker.status.reason),
                retry_after: row.step.max(row.window),
            }));
        }
        open
    }

    fn forget_all_but(&mut self, protocol: Protocol, rows: &[Breaker]) {
        let is_in_force = |id: &Arc<str>| rows.iter().any(|row| row.id == *id);
        for (id, breaker) in self.active.iter().filter(|(id, _)| !is_in_force(id)) {
            if breaker.state.position != Position::Closed {
                let event = BreakerEvent {
                    time: SystemTime::now(),
                    id: Arc::clone(id),
                    from: breaker.state.position,
                    to: Position::Closed,
                    trigger: Trigger::Removed,
                    reason: "its row is no longer in force".into(),
                };
                self.record.add(protocol, event);
            }
        }
        self.active.retain(|id, _| is_in_force(id));
        self.record.moves.retain(|(id, ..), _| is_in_force(id));
    }

    pub(super) fn report(&self) -> BreakerReport {
        BreakerReport {
            breakers: self
                .active
                .values()
                .map(|breaker| breaker.status.clone())
                .collect(),
            ..self.record.clone()
        }
    }
}

impl BreakerReport {
    fn add(&mut self, protocol: Protocol, event: BreakerEvent) {
        let state = event.to.name();
        let level = event.to.level();
        let reason = &event.reason;
        let text = format!(
            "breaker '{}' is {state} at level {level}: {reason}",
            event.id
        );
        if event.to > event.from {
            tracing::warn!(?protocol, "{text}");
        } else {
            tracing::info!(?protocol, "{text}");
        }
        let kind = (Arc::clone(&event.id), event.to, event.trigger);
        *self.moves.entry(kind).or_default() += 1;
        if self.events.len() == MAX_EVENTS {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }
}

impl ActiveBreaker {
    fn new(row: &Breaker) -> Self {
        Self {
            status: BreakerRow {
                id: Arc::clone(&row.id),
                position: Position::Closed,
                since: SystemTime::now(),
                reason: "".into(),
                reading: Reading::default(),
            },
            state: State::default(),
            protected: Vec::new(),
            windows: Windows::default(),
            window_ends: 0,
        }
    }

    fn end_window(
        &mut self,
        row: &Breaker,
        scene: &BreakerInputs<'_>,
        classes: &[ClassRow],
        now: u64,
    ) -> Option<BreakerEvent> {
        let window = u64::try_from(row.window.as_micros()).unwrap_or(u64::MAX);
        // Count from the previous window's end, so that late calls do not accumulate drift.
        self.window_ends = self.window_ends.saturating_add(window);
        if self.window_ends <= now {
            self.window_ends = now.saturating_add(window);
        }
        if self.protected != row.protected {
            (self.protected, self.windows) = (row.protected.clone(), Windows::default());
        }
        let protected = row.protected_with_readers(&scene.side.pairs);
        let reading = Reading {
            lag: worst_lag(&protected, scene),
            ..self
                .windows
                .read(traffic(&protected, classes, scene), row.min_samples)
        };
        let from = self.state.position;
        let verdict = decide::judge(row, &reading);
        self.state = decide::decide(row, self.state, &verdict, now);
        let to = self.state.position;
        (self.status.position, self.status.reading) = (to, reading);
        let (trigger, reason) = match verdict {
            Verdict::Bad(trigger, reason) => (trigger, Arc::from(reason)),
            Verdict::Tense | Verdict::Calm => {
                if let Some(p99) = reading.p99.filter(|_| from == Position::Closed) {
                    self.windows.learn(p99);
                }
                (
                    Trigger::Recovered,
                    "all inputs are below their limits".into(),
                )
            }
        };
        if to == from {
            return None;
        }
        self.status.since = SystemTime::now();
        if to > from {
            self.status.reason = Arc::clone(&reason);
        } else if to == Position::Closed {
            self.status.reason = "".into();
        }
        Some(BreakerEvent {
            time: self.status.since,
            id: Arc::clone(&row.id),
            from,
            to,
            trigger,
            reason,
        })
    }
}

fn traffic(
    protected: &BTreeSet<HostgroupId>,
    classes: &[ClassRow],
    scene: &BreakerInputs<'_>,
) -> Traffic {
    let mut sum = Traffic::default();
    let is_protected =
        |row: &&ClassRow| row.class == Class::Oltp && protected.contains(&row.hostgroup);
    for row in classes.iter().filter(is_protected) {
        sum.latency.add(&row.latency);
        sum.waits.add(&row.waits);
        sum.errors += row.outages;
    }
    // All classes share one queue for connections, so OLTP would wait as long as any other class
    // did.
    for (hostgroup, waits) in (scene.waits)() {
        if protected.contains(&hostgroup) {
            sum.waits.add(&waits.times);
        }
    }
    sum
}

/// The highest lag among the protected replicas. A replica that is shunned for lag counts too,
/// because its reads move to the others.
fn worst_lag(protected: &BTreeSet<HostgroupId>, scene: &BreakerInputs<'_>) -> Option<Duration> {
    let servers = || scene.servers.iter();
    let is_writer = |server: &Server| {
        servers().any(|it| it.address == server.address && scene.side.is_writer(it.hostgroup))
    };
    servers()
        .filter(|server| protected.contains(&server.hostgroup) && !is_writer(server))
        .filter(|it| {
            !matches!(
                it.status,
                ServerStatus::OfflineSoft | ServerStatus::OfflineHard
            )
        })
        .filter_map(|server| (scene.lag)(server))
        .max()
}

/// The hostgroups in which a breaker sheds: the protected ones with their replication pairs, those
/// that share a server with them, and those to which routes and limits send their statements.
/// Unrelated databases are not affected.
fn shed_hostgroups(
    row: &Breaker,
    config: &WorkloadConfig,
    scene: &BreakerInputs<'_>,
) -> Vec<HostgroupId> {
    let mut all = row.protected_with_readers(&scene.side.pairs);
    let pairs = scene.side.pairs.iter();
    let writers = pairs.filter(|pair| all.contains(&pair.reader));
    all.extend(writers.map(|pair| pair.writer).collect::<Vec<_>>());
    let servers = || scene.servers.iter();
    let shared = servers().filter(|server| all.contains(&server.hostgroup));
    let shared: BTreeSet<_> = shared.map(|server| &server.address).collect();
    all.extend(
        servers()
            .filter(|it| shared.contains(&it.address))
            .map(|it| it.hostgroup),
    );
    let routes = config
        .routes
        .iter()
        .filter(|route| all.contains(&route.source));
    all.extend(routes.map(|route| route.destination).collect::<Vec<_>>());
    let diverted = config
        .limits
        .iter()
        .filter_map(|limit| match limit.over_action {
            OverAction::Divert(to) if limit.hostgroup.is_none_or(|id| all.contains(&id)) => {
                Some(to)
            }
            _ => None,
        });
    all.extend(diverted.collect::<Vec<_>>());
    all.into_iter().collect()
}
