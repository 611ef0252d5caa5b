//! One protocol's breakers on this node: their windows, their moves, and the record of those.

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

/// Moves that are kept.
const MAX_EVENTS: usize = 1000;

/// A breaker now.
#[derive(Clone, PartialEq, Debug)]
pub struct BreakerRow {
    /// `breaker_id`.
    pub id: Arc<str>,
    /// How far it is open.
    pub position: Position,
    /// When it has moved last, or was loaded.
    pub since: SystemTime,
    /// Why it has opened; empty while it is closed.
    pub reason: Arc<str>,
    /// Its last window.
    pub reading: Reading,
}

/// A move of a breaker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BreakerEvent {
    /// When.
    pub time: SystemTime,
    /// `breaker_id`.
    pub id: Arc<str>,
    /// Where it was.
    pub from: Position,
    /// Where it is since.
    pub to: Position,
    /// Why.
    pub trigger: Trigger,
    /// The same with figures.
    pub reason: Arc<str>,
}

/// All that breakers show.
#[derive(Clone, Debug, Default)]
pub struct BreakerReport {
    /// Those in force.
    pub breakers: Vec<BreakerRow>,
    /// The newest moves, the oldest first.
    pub events: VecDeque<BreakerEvent>,
    /// The moves of those in force, by where they have led and why.
    pub moves: BTreeMap<(Arc<str>, Position, Trigger), u64>,
}

/// What breakers look at.
pub struct Scene<'a> {
    pub protocol: Protocol,
    pub side: &'a ProtocolConfig,
    pub servers: &'a [Arc<Server>],
    pub waits: &'a dyn Fn() -> BTreeMap<HostgroupId, ConnectionWaits>,
    /// `None` = the monitor does not know.
    pub lag: &'a dyn Fn(&Server) -> Option<Duration>,
}

#[derive(Debug)]
struct Watch {
    shown: BreakerRow,
    state: State,
    /// The hostgroups that `windows` has counted.
    protected: Vec<HostgroupId>,
    windows: Windows,
    window_ends: u64,
}

#[derive(Debug, Default)]
pub(super) struct Breakers {
    watches: BTreeMap<Arc<str>, Watch>,
    /// Without its rows.
    record: BreakerReport,
}

impl Breakers {
    /// Ends the windows that are over at `now`, and returns the open breakers.
    pub(super) fn advance(
        &mut self,
        scene: &Scene<'_>,
        classes: impl Fn() -> Vec<ClassRow>,
        now: u64,
    ) -> Vec<Shedding> {
        let config = scene.side.workload.clone().unwrap_or_default();
        self.forget_all_but(scene.protocol, &config.breakers);
        let mut open = Vec::new();
        for row in &config.breakers {
            let watch = self.watches.entry(Arc::clone(&row.id));
            let watch = watch.or_insert_with(|| Watch::new(row));
            if now >= watch.window_ends
                && let Some(event) = watch.end_window(row, scene, &classes(), now)
            {
                self.record.add(scene.protocol, event);
            }
            let position = watch.state.position;
            open.extend((position != Position::Closed).then(|| Shedding {
                breaker: Arc::clone(&row.id),
                level: position.level(),
                trial_pct: if position == Position::HalfOpen {
                    row.half_open_pct
                } else {
                    0
                },
                classes: row.classes.clone(),
                hostgroups: reach(row, &config, scene),
                reason: Arc::clone(&watch.shown.reason),
                retry_after: row.step.max(row.window),
            }));
        }
        open
    }

    fn forget_all_but(&mut self, protocol: Protocol, rows: &[Breaker]) {
        let is_in_force = |id: &Arc<str>| rows.iter().any(|row| row.id == *id);
        for (id, watch) in self.watches.iter().filter(|(id, _)| !is_in_force(id)) {
            if watch.state.position != Position::Closed {
                let event = BreakerEvent {
                    time: SystemTime::now(),
                    id: Arc::clone(id),
                    from: watch.state.position,
                    to: Position::Closed,
                    trigger: Trigger::Removed,
                    reason: "its row is no longer in force".into(),
                };
                self.record.add(protocol, event);
            }
        }
        self.watches.retain(|id, _| is_in_force(id));
        self.record.moves.retain(|(id, ..), _| is_in_force(id));
    }

    pub(super) fn report(&self) -> BreakerReport {
        BreakerReport {
            breakers: self
                .watches
                .values()
                .map(|watch| watch.shown.clone())
                .collect(),
            ..self.record.clone()
        }
    }
}

impl BreakerReport {
    fn add(&mut self, protocol: Protocol, event: BreakerEvent) {
        let (state, level, reason) = (event.to.name(), event.to.level(), &event.reason);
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

impl Watch {
    fn new(row: &Breaker) -> Self {
        Self {
            shown: BreakerRow {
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
        scene: &Scene<'_>,
        classes: &[ClassRow],
        now: u64,
    ) -> Option<BreakerEvent> {
        let window = u64::try_from(row.window.as_micros()).unwrap_or(u64::MAX);
        // Counted from the last end, so that late looks do not add up.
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
        let (from, verdict) = (self.state.position, decide::judge(row, &reading));
        self.state = decide::decide(row, self.state, &verdict, now);
        let to = self.state.position;
        (self.shown.position, self.shown.reading) = (to, reading);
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
        self.shown.since = SystemTime::now();
        if to > from {
            self.shown.reason = Arc::clone(&reason);
        } else if to == Position::Closed {
            self.shown.reason = "".into();
        }
        Some(BreakerEvent {
            time: self.shown.since,
            id: Arc::clone(&row.id),
            from,
            to,
            trigger,
            reason,
        })
    }
}

fn traffic(protected: &BTreeSet<HostgroupId>, classes: &[ClassRow], scene: &Scene<'_>) -> Traffic {
    let mut sum = Traffic::default();
    let is_protected =
        |row: &&ClassRow| row.class == Class::Oltp && protected.contains(&row.hostgroup);
    for row in classes.iter().filter(is_protected) {
        sum.latency.add(&row.latency);
        sum.waits.add(&row.waits);
        sum.errors += row.errors;
    }
    // All classes stand in one queue for connections, so the wait of any is what OLTP would have.
    for (hostgroup, waits) in (scene.waits)() {
        if protected.contains(&hostgroup) {
            sum.waits.add(&waits.times);
        }
    }
    sum
}

/// A replica that is shunned for its lag counts, too: its reads fall on the others.
fn worst_lag(protected: &BTreeSet<HostgroupId>, scene: &Scene<'_>) -> Option<Duration> {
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

/// Where a breaker sheds: in the protected hostgroups, in those that share a server with them, and
/// in those to which routes and limits send their statements. Other databases are left alone.
fn reach(row: &Breaker, config: &WorkloadConfig, scene: &Scene<'_>) -> Vec<HostgroupId> {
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
