//! Limits the number of concurrent reading statements, and interrupts statements on request or to make room.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_sql::Face;
use quorumsql_sql::engine::Cancel;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most concurrent reading statements.
const READERS: usize = 16;
/// While statements wait for a slot, the oldest statement is interrupted after running this long.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often a waiting statement tries to make room.
const LOOK: Duration = Duration::from_millis(100);

/// The connection that runs a statement: the protocol, and the connection's number on the listener.
pub(crate) type Owner = (Face, u32);

/// All statements that run now.
#[derive(Debug)]
pub(crate) struct Running {
    places: Arc<Semaphore>,
    list: Mutex<Vec<Entry>>,
}

#[derive(Debug)]
struct Entry {
    /// The time at which the statement got a slot; `None` = the statement needs no slot.
    since: Option<Instant>,
    owner: Option<Owner>,
    cancelled: Arc<AtomicBool>,
}

/// A running statement's slot. Dropping the permit interrupts the statement.
pub(crate) struct RunPermit<'a> {
    running: &'a Running,
    cancel: Cancel,
    permit: Option<OwnedSemaphorePermit>,
}

impl Default for Running {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(READERS)),
            list: Mutex::default(),
        }
    }
}

impl Running {
    /// Waits for a slot; `None` = the server is shutting down.
    pub(crate) async fn enter(&self, owner: Option<Owner>) -> Option<RunPermit<'_>> {
        let permit = loop {
            match tokio::time::timeout(LOOK, Arc::clone(&self.places).acquire_owned()).await {
                Ok(permit) => break permit.ok()?,
                Err(_) => self.make_room(Instant::now()),
            }
        };
        Some(self.add(owner, Some(permit)))
    }

    /// Registers a command that only waits. The command takes no slot, but `owner` can interrupt the wait.
    pub(crate) fn wait(&self, owner: Option<Owner>) -> RunPermit<'_> {
        self.add(owner, None)
    }

    fn add(&self, owner: Option<Owner>, permit: Option<OwnedSemaphorePermit>) -> RunPermit<'_> {
        let cancel = Cancel::default();
        self.list.lock().push(Entry {
            since: permit.is_some().then(Instant::now),
            owner,
            cancelled: cancel.flag(),
        });
        RunPermit {
            running: self,
            cancel,
            permit,
        }
    }

    /// Interrupts the statement of `owner`; `false` = no statement runs.
    pub(crate) fn interrupt(&self, owner: Owner) -> bool {
        let list = self.list.lock();
        let mut found = list.iter().filter(|entry| entry.owner == Some(owner));
        found
            .next()
            .inspect(|entry| entry.cancelled.store(true, Ordering::Relaxed))
            .is_some()
    }

    fn make_room(&self, now: Instant) {
        let list = self.list.lock();
        let long = |entry: &&Entry| {
            entry
                .since
                .is_some_and(|since| now.saturating_duration_since(since) >= PATIENCE)
                && !entry.cancelled.load(Ordering::Relaxed)
        };
        if let Some(oldest) = list.iter().filter(long).min_by_key(|entry| entry.since) {
            tracing::warn!(connection = ?oldest.owner, "admin statement interrupted: others wait for its place");
            oldest.cancelled.store(true, Ordering::Relaxed);
        }
    }
}

impl RunPermit<'_> {
    /// The interrupt flag for the statement's SQLite connection.
    pub(crate) fn flag(&self) -> Arc<AtomicBool> {
        self.cancel.flag()
    }

    /// Takes the slot for the thread that runs the statement, so that the slot is free only when the thread is.
    pub(crate) fn take_permit(&mut self) -> Option<OwnedSemaphorePermit> {
        self.permit.take()
    }
}

impl Drop for RunPermit<'_> {
    fn drop(&mut self) {
        let flag = self.cancel.flag();
        self.running
            .list
            .lock()
            .retain(|entry| !Arc::ptr_eq(&entry.cancelled, &flag));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_oldest_makes_room_when_others_have_waited() {
        let running = Running::default();
        let mut places = Vec::new();
        for number in 0..READERS {
            places.push(
                running
                    .enter(Some((Face::Mysql, u32::try_from(number).unwrap())))
                    .await
                    .unwrap(),
            );
        }
        running.make_room(Instant::now());
        assert!(
            places
                .iter()
                .all(|place| !place.flag().load(Ordering::Relaxed)),
            "all are young"
        );
        let later = Instant::now() + PATIENCE;
        running.make_room(later);
        running.make_room(later);
        let told: Vec<bool> = places
            .iter()
            .map(|place| place.flag().load(Ordering::Relaxed))
            .collect();
        assert_eq!(
            (told[0], told[1], told.iter().filter(|told| **told).count()),
            (true, true, 2)
        );
        places.truncate(READERS - 1);
        assert!(running.enter(None).await.is_some());
    }

    #[tokio::test]
    async fn a_connection_interrupts_its_own_statement() {
        let running = Running::default();
        let mysql = running.enter(Some((Face::Mysql, 7))).await.unwrap();
        let pgsql = running.enter(Some((Face::Pgsql, 7))).await.unwrap();
        assert!(running.interrupt((Face::Mysql, 7)) && !running.interrupt((Face::Mysql, 8)));
        assert!(mysql.flag().load(Ordering::Relaxed) && !pgsql.flag().load(Ordering::Relaxed));
        drop(mysql);
        assert!(!running.interrupt((Face::Mysql, 7)));
    }
}
