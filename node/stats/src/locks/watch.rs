//! Decides when a server is asked for its lock waits, and keeps the answers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_monitor::locks::{LockReader, Reading};
use quorumsql_tasks::next_beat;
use quorumsql_topology::ServerId;

use super::{LockTree, tree};
use crate::{PROTOCOLS, Statistics};

/// The time between two looks at this node's statements.
const BEAT: Duration = Duration::from_secs(1);
/// A statement of this age has run unusually long.
pub(crate) const SLOW: Duration = Duration::from_secs(2);
/// The time between two readings while statements wait or become slow. It is just under two beats.
const BUSY_INTERVAL: Duration = Duration::from_millis(1500);
/// The time between two readings while the same statements only take long, or after a failure.
const CALM_INTERVAL: Duration = Duration::from_secs(10);
/// A server that is slow to answer is asked only after this many times as long.
const REST_FACTOR: u32 = 5;
/// The most servers that are asked at once.
const MAX_SERVERS: usize = 16;

/// A server on which this node has slow statements.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watched {
    /// The ages of these statements, the oldest first.
    pub(crate) slow: Vec<Duration>,
    /// The last answer, and the time of its request.
    pub(crate) tree: Option<(Arc<LockTree>, Instant)>,
    /// How long the last answer took.
    took: Duration,
    /// The server's ids of the blockers that the log has named.
    logged: BTreeSet<u64>,
}

impl Watched {
    fn is_due(&self, now: Instant) -> bool {
        let Some((tree, read_at)) = &self.tree else {
            return true;
        };
        let since = now - *read_at;
        let has_new = self.slow.last().is_some_and(|age| *age < SLOW + since);
        let is_busy = !tree.connections.is_empty() || has_new && !tree.is_unread();
        let interval = if is_busy {
            BUSY_INTERVAL
        } else {
            CALM_INTERVAL
        };
        since >= interval.max(self.took * REST_FACTOR)
    }
}

/// Keeps this node's trees up to date until the future is dropped.
pub(crate) async fn watch(statistics: &Statistics, reader: &LockReader) {
    loop {
        next_beat(BEAT).await;
        let mut watched = statistics.slow_servers().await;
        for (server, earlier) in statistics.locks.lock().iter() {
            if let Some(entry) = watched.get_mut(server) {
                entry.tree.clone_from(&earlier.tree);
                entry.took = earlier.took;
                entry.logged.clone_from(&earlier.logged);
            }
        }
        statistics.locks.lock().clone_from(&watched);

        let now = Instant::now();
        let mut due = Vec::from_iter(watched.iter_mut().filter(|(_, entry)| entry.is_due(now)));
        if due.is_empty() {
            continue;
        }
        due.sort_by_key(|(_, entry)| entry.tree.as_ref().map(|(_, read_at)| *read_at));
        due.truncate(MAX_SERVERS);
        let servers = due.iter().map(|(server, _)| ServerId::clone(server));
        let readings = reader.read(servers.collect()).await;
        let updates = (due.into_iter().zip(readings))
            .map(|((server, entry), reading)| statistics.update(server, entry, reading, now));
        join_all(updates).await;
        *statistics.locks.lock() = watched;
    }
}

impl Statistics {
    async fn slow_servers(&self) -> BTreeMap<ServerId, Watched> {
        let mut servers = BTreeMap::<_, Watched>::new();
        let pools = self.dataplane.traffic().pool;
        for protocol in PROTOCOLS {
            // An idle node's workers stay asleep.
            if !(pools.iter()).any(|pool| pool.protocol == protocol && pool.used > 0) {
                continue;
            }
            let mut slow = self.dataplane.slow_statements(protocol, SLOW).await;
            slow.sort_by_key(|(_, age)| Reverse(*age));
            for (server, age) in slow {
                let entry = servers.entry((protocol, server)).or_default();
                entry.slow.push(age);
            }
        }
        servers
    }

    async fn update(
        &self,
        server: &ServerId,
        entry: &mut Watched,
        reading: Reading,
        asked: Instant,
    ) {
        entry.took = asked.elapsed();
        let earlier = entry.tree.take().map(|(tree, _)| tree);
        let tree = match reading {
            Err(gap) => LockTree {
                gap: Some(gap.into()),
                ..LockTree::default()
            },
            Ok(waits) if waits.waits.is_empty() => LockTree::default(),
            Ok(waits) => {
                let ids = waits.waits.iter().flat_map(|wait| &wait.blockers);
                let ids = ids.chain(waits.waits.iter().map(|wait| &wait.id));
                let holders = self
                    .holders_of(server, ids.copied().collect(), waits.gap.is_some())
                    .await;
                tree::build(&waits, &holders, earlier.as_deref())
            }
        };
        log_blocker(server, &tree, earlier.as_deref(), &mut entry.logged);
        entry.tree = Some((Arc::new(tree), asked));
    }
}

/// Logs the worst blocker once, when two readings agree on it. The alert is logged only at its
/// begin, and so would miss a blocker that follows another.
fn log_blocker(
    (_, server): &ServerId,
    tree: &LockTree,
    earlier: Option<&LockTree>,
    logged: &mut BTreeSet<u64>,
) {
    logged.retain(|id| tree.roots().any(|root| root.backend_id == *id));
    let Some(root) = tree.roots().next() else {
        return;
    };
    let mut before = earlier.into_iter().flat_map(LockTree::roots);
    let has_lasted =
        before.any(|old| old.backend_id == root.backend_id && old.session == root.session);
    if has_lasted && logged.insert(root.backend_id) {
        tracing::info!(
            %server,
            waiting = root.blocks,
            blocker = root.describe(),
            is_guess = root.is_guess,
            "statements wait for a lock"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_report_is_asked_about_seldom_and_a_new_slow_statement_soon() {
        let read_at = Instant::now();
        let is_due = |ages: &[u64], seconds| {
            let watched = Watched {
                slow: ages.iter().copied().map(Duration::from_secs).collect(),
                tree: Some((Arc::default(), read_at)),
                ..Watched::default()
            };
            watched.is_due(read_at + Duration::from_secs(seconds))
        };
        assert!(!is_due(&[600], 9));
        assert!(is_due(&[600], 10));
        assert!(!is_due(&[600, 2], 1));
        assert!(is_due(&[600, 2], 2));
    }
}
