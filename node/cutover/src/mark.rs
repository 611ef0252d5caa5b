//! Proves that a subscriber or a standby has all commits of a primary.

use std::time::Duration;

use quorumsql_replication::{Connection, ExecutorError, Refusal, within};
use quorumsql_topology::cutover::{Cause, Failure};

use crate::replication::{self, Slot, Subscription};
use crate::wait::{LAST_ANSWER, Wait};

/// Commits a message, and returns its LSN. All earlier commits precede that LSN and are on disk,
/// whereas `pg_current_wal_lsn()` can miss asynchronous commits.
pub(crate) async fn flush(primary: &mut Connection) -> Result<u64, ExecutorError> {
    let sql = "SELECT pg_logical_emit_message(true, 'quorumsql', '') - '0/0' AS lsn, \
        set_config('synchronous_commit', 'local', true)";
    primary.row(sql).await?.number("lsn")
}

/// Returns when `target` has on its disk all that `source` has committed in `databases` so far.
/// Replication that has stopped gives [`ExecutorError::Finding`].
pub(crate) async fn mark(
    source: &mut Connection,
    target: &mut Connection,
    databases: &[String],
    limit: Duration,
) -> Result<(), ExecutorError> {
    let wait = Wait::up_to(limit);
    within(limit + LAST_ANSWER, async {
        let mark = flush(source).await?;
        let mut subscriptions = replication::subscriptions(target).await?;
        let earlier = subscriptions.clone();
        loop {
            let slots = replication::slots(source).await?;
            let Some(obstacle) = obstacle(databases, &subscriptions, &earlier, &slots, mark)?
            else {
                return Ok(());
            };
            // A worker commits asynchronously, and confirms at its first wake after the flush. Left
            // alone, the flush and the wake would each take `wal_writer_delay`.
            flush(target).await?;
            flush(source).await?;
            match obstacle {
                Obstacle::Behind(clause) => wait.pause(&clause).await?,
                // The server starts a failed worker again, and the next one may succeed.
                Obstacle::Stopped(clause) => {
                    let paused = wait.pause(&clause).await;
                    paused.map_err(|_| Failure::new(Cause::Lag, clause))?;
                }
            }
            subscriptions = replication::subscriptions(target).await?;
        }
    })
    .await
}

/// Why the target may still lack a mark, as a clause.
enum Obstacle {
    Behind(String),
    Stopped(String),
}

/// The worst obstacle to `mark`. `earlier` has the subscriptions at the time of the mark. Fails if
/// waiting cannot help.
fn obstacle(
    databases: &[String],
    subscriptions: &[Subscription],
    earlier: &[Subscription],
    slots: &[Slot],
    mark: u64,
) -> Result<Option<Obstacle>, ExecutorError> {
    let mut behind = None;
    for database in databases {
        let is_own = |subscription: &&Subscription| subscription.database == *database;
        let Some(subscription) = subscriptions.iter().find(is_own) else {
            return Err(ExecutorError::from(Refusal::NoSubscription).in_database(database));
        };
        let slot = (subscription.slot_among(slots))
            .map_err(|fault| Refusal::SlotFault(fault.to_string()))?;
        // Another consumer could advance the slot, and a worker receives before it applies. So
        // neither position is a proof alone.
        if subscription.worker.is_some() && slot.confirmed.min(subscription.received) >= mark {
            continue;
        }
        let has_failed = (earlier.iter().find(is_own))
            .is_some_and(|earlier| subscription.errors > earlier.errors);
        if subscription.worker.is_none() || has_failed {
            return Ok(Some(Obstacle::Stopped(subscription.stopped())));
        }
        // A worker can take long to reach the change at which it fails.
        let hint = if subscription.errors > 0 {
            ", and its server log has errors of earlier tries"
        } else {
            ""
        };
        behind.get_or_insert(Obstacle::Behind(format!(
            "the target has not applied all changes of database {database}{hint}"
        )));
    }
    Ok(behind)
}

pub(crate) async fn await_replay(
    standby: &mut Connection,
    lsn: u64,
    wait: &Wait,
) -> Result<(), ExecutorError> {
    let sql = format!("SELECT 1 WHERE pg_last_wal_replay_lsn() - '0/0' >= {lsn}");
    while standby.rows(&sql).await?.is_empty() {
        wait.pause("its replay is still behind").await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut Subscription, &mut Slot);

    /// Whether the mark at 100 has passed after `change`; `None` if it never will.
    fn passes(change: Change) -> Option<bool> {
        after(change).ok().map(|obstacle| obstacle.is_none())
    }

    fn after(change: Change) -> Result<Option<Obstacle>, ExecutorError> {
        let mut subscription = Subscription {
            database: "shop".into(),
            slot: "forward".into(),
            is_enabled: true,
            worker: Some(7),
            received: 100,
            ..Subscription::default()
        };
        let mut slot = Slot {
            database: "shop".into(),
            name: "forward".into(),
            is_active: true,
            is_lost: false,
            confirmed: 100,
            wal_end: 120,
        };
        let earlier = [subscription.clone()];
        change(&mut subscription, &mut slot);
        obstacle(&["shop".into()], &[subscription], &earlier, &[slot], 100)
    }

    #[test]
    fn a_worker_that_fails_is_stopped_and_not_behind() {
        let is_stopped = |change| matches!(after(change), Ok(Some(Obstacle::Stopped(_))));
        assert!(is_stopped(|subscription, _| subscription.worker = None));
        assert!(is_stopped(|subscription, _| (
            subscription.received,
            subscription.errors
        ) = (99, 1)));
        assert!(!is_stopped(|subscription, _| subscription.received = 99));
        assert_eq!(
            passes(|subscription, _| subscription.errors = 1),
            Some(true)
        );
    }

    #[test]
    fn a_mark_needs_the_word_of_both_sides() {
        assert_eq!(passes(|_, _| {}), Some(true));
        assert_eq!(passes(|_, slot| slot.confirmed = 99), Some(false));
        assert_eq!(
            passes(|subscription, _| subscription.received = 99),
            Some(false)
        );
        assert_eq!(
            passes(|subscription, _| subscription.worker = None),
            Some(false)
        );
        assert_eq!(
            passes(|subscription, _| subscription.is_enabled = false),
            None
        );
        assert_eq!(
            passes(|subscription, _| subscription.database.clear()),
            None
        );
        assert_eq!(passes(|_, slot| slot.database.clear()), None);
        assert_eq!(passes(|_, slot| slot.is_lost = true), None);
        assert_eq!(passes(|_, slot| slot.confirmed = 121), None);
    }
}
