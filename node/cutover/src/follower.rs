//! Watches the side that follows a domain by logical replication. The watch changes nothing, and
//! logs in nowhere unless a member is the primary of another cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_replication::{Connection, ExecutorError, Logins, within};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_topology::cutover::{self, Follower};
use quorumsql_topology::promotion::Sightings;

use crate::replication::{self, Slot, SlotFault, Subscription};
use crate::side::{Access, Side};

/// The pause after a failure on a server that is not known to follow, and may be a stranger's.
const RETRY: Duration = Duration::from_secs(10);

/// How long a subscription may have no lasting worker. By default, PostgreSQL takes up to five
/// seconds to start one.
const TIME_TO_START: Duration = Duration::from_secs(8);

/// The state between two looks at the second side.
pub struct FollowerWatch<'a> {
    logins: &'a Logins<'a>,
    connector: &'a ProbeConnector,
    sessions: BTreeMap<ServerAddress, Side>,
    failed_at: BTreeMap<ServerAddress, Instant>,
    workers: Workers,
    retries: Retries,
}

impl<'a> FollowerWatch<'a> {
    /// Opens no session yet.
    pub fn new(logins: &'a Logins<'a>, connector: &'a ProbeConnector) -> Self {
        Self {
            logins,
            connector,
            sessions: BTreeMap::new(),
            failed_at: BTreeMap::new(),
            workers: Workers::default(),
            retries: Retries::default(),
        }
    }

    /// Leaves the servers, when there is no second side.
    pub fn close_sessions(&mut self) {
        self.sessions.clear();
    }

    /// Forgets the workers and positions seen so far, which a cutover replaces.
    pub fn forget_progress(&mut self) {
        self.workers = Workers::default();
        self.retries = Retries::default();
    }

    /// The first primary of another cluster that has the cutover's subscriptions. The `last`
    /// follower stays the follower if it does not answer.
    pub async fn find(
        &mut self,
        sightings: &Sightings,
        writer: Option<&ServerAddress>,
        mut last: Option<&ServerAddress>,
        timeout: Duration,
    ) -> Option<Follower> {
        let candidates = Vec::from_iter(cutover::other_primaries(sightings));
        (self.sessions).retain(|server, _| candidates.contains(&server) || writer == Some(server));

        self.failed_at
            .retain(|server, at| last != Some(server) && at.elapsed() < RETRY);
        for server in candidates {
            if self.failed_at.contains_key(server) {
                continue;
            }
            match self.read(server, replication::subscriptions, timeout).await {
                Some(found) if found.is_empty() => {
                    last = last.filter(|follower| *follower != server)
                }
                Some(found) => return Some(self.measure(server, &found, writer, timeout).await),
                None => {
                    self.failed_at.insert(server.clone(), Instant::now());
                }
            }
        }
        last.map(|server| Follower {
            server: server.clone(),
            lag_bytes: None,
            fault: Some("the failover user cannot read its subscriptions".into()),
        })
    }

    async fn measure(
        &mut self,
        server: &ServerAddress,
        subscriptions: &[Subscription],
        writer: Option<&ServerAddress>,
        timeout: Duration,
    ) -> Follower {
        let stopped = self.workers.stopped(subscriptions, Instant::now());
        let slots = match writer {
            Some(writer) => self.read(writer, replication::slots, timeout).await,
            None => None,
        };
        let stuck = (slots.as_ref()).and_then(|slots| self.retries.stuck(subscriptions, slots));
        let stopped = stopped.or(stuck);
        let (lag_bytes, fault) = match slots.map(|slots| lag(subscriptions, &slots)).transpose() {
            Ok(lag) => (lag, stopped.or_else(|| open_database(subscriptions))),
            Err(fault) => (None, Some(fault.to_string())),
        };
        Follower {
            server: server.clone(),
            lag_bytes,
            fault,
        }
    }

    /// Runs `query` on the kept session, or on a new one if that has ended.
    async fn read<T>(
        &mut self,
        server: &ServerAddress,
        query: impl AsyncFn(&mut Connection) -> Result<T, ExecutorError>,
        timeout: Duration,
    ) -> Option<T> {
        let kept = self.sessions.remove(server);
        let login = (self.logins)(server).ok()?;
        let attempt = async {
            if let Some(mut side) = kept.filter(|side| side.server.login == login)
                && let Ok(value) = query(side.main()).await
            {
                return Ok((value, side));
            }
            let mut side = Side::connect(self.connector, login, Access::Check).await?;
            Ok((query(side.main()).await?, side))
        };

        let (value, side) = within(timeout, attempt).await.ok()?;
        self.sessions.insert(server.clone(), side);
        Some(value)
    }
}

/// Names a database of the follower in which clients' writes would be lost.
fn open_database(subscriptions: &[Subscription]) -> Option<String> {
    let name = &subscriptions
        .iter()
        .find(|subscription| subscription.is_open)?
        .database;
    Some(format!(
        "database {name} lacks CONNECTION LIMIT 0, so clients can write on both sides"
    ))
}

/// The bytes of WAL that the slowest subscription has not confirmed, or why one cannot follow.
fn lag(subscriptions: &[Subscription], slots: &[Slot]) -> Result<u64, SlotFault> {
    subscriptions.iter().try_fold(0, |most: u64, subscription| {
        let slot = subscription.slot_among(slots)?;
        Ok(most.max(slot.wal_end - slot.confirmed))
    })
}

/// The last apply worker of each database, and when a worker was last seen twice in a row. A worker
/// that fails at a change is started again and again, so one sight proves nothing.
#[derive(Default)]
struct Workers(BTreeMap<String, (Option<u32>, Instant)>);

impl Workers {
    /// Notes the present workers, and names a subscription that has had no lasting one for long.
    fn stopped(&mut self, subscriptions: &[Subscription], now: Instant) -> Option<String> {
        let before = std::mem::take(&mut self.0);
        let mut stopped = None;
        for subscription in subscriptions {
            let Subscription {
                database, worker, ..
            } = subscription;
            let worked_at = match before.get(database) {
                Some(&(last, at)) if last.is_none() || last != *worker => at,
                _ => now,
            };
            self.0.insert(database.clone(), (*worker, worked_at));
            if now - worked_at >= TIME_TO_START {
                stopped.get_or_insert_with(|| subscription.stopped());
            }
        }
        stopped
    }
}

/// The confirmed position of each database, and its subscription's errors when that position was
/// first seen. A worker that fails late in a large transaction lasts long, but confirms nothing.
#[derive(Default)]
struct Retries(BTreeMap<String, (u64, u64)>);

impl Retries {
    /// Notes the positions, and names a subscription that has failed twice at the same one.
    fn stuck(&mut self, subscriptions: &[Subscription], slots: &[Slot]) -> Option<String> {
        let before = std::mem::take(&mut self.0);
        let mut stuck = None;
        for subscription in subscriptions {
            let Ok(slot) = subscription.slot_among(slots) else {
                continue;
            };
            let errors = match before.get(&subscription.database) {
                Some(&(confirmed, errors)) if confirmed == slot.confirmed => errors,
                _ => subscription.errors,
            };
            (self.0).insert(subscription.database.clone(), (slot.confirmed, errors));
            if subscription.errors >= errors + 2 && slot.confirmed < slot.wal_end {
                stuck.get_or_insert_with(|| subscription.stopped());
            }
        }
        stuck
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_errors_at_one_position_count_as_stopped() {
        let mut retries = Retries::default();
        for (confirmed, errors, is_stuck) in
            [(1, 5, false), (1, 6, false), (1, 7, true), (2, 7, false)]
        {
            let subscription = Subscription {
                is_enabled: true,
                errors,
                ..Subscription::default()
            };
            let slot = Slot {
                database: String::new(),
                name: String::new(),
                is_active: true,
                is_lost: false,
                confirmed,
                wal_end: 9,
            };
            let found = retries.stuck(&[subscription], &[slot]);
            assert_eq!(found.is_some(), is_stuck, "{errors} errors at {confirmed}");
        }
    }

    #[test]
    fn a_worker_that_keeps_failing_counts_as_stopped_until_one_lasts() {
        let mut workers = Workers::default();
        let start = Instant::now();
        for (second, worker, is_stopped) in [
            (0, None, false),
            (5, Some(1), false),
            (9, None, true),
            (10, Some(2), true),
            (11, Some(2), false),
            (12, None, false),
        ] {
            let subscription = Subscription {
                database: "shop".into(),
                slot: "forward".into(),
                is_enabled: true,
                worker,
                ..Subscription::default()
            };
            let found = workers.stopped(&[subscription], start + Duration::from_secs(second));
            assert_eq!(found.is_some(), is_stopped, "at second {second}");
        }
    }
}
