//! The open transactions of this node. Each has a copy of the tables in memory, so the number is limited.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_errors::NodeError;
use quorumsql_raft::{Consensus, Draft};
use quorumsql_sql::SqlError;
use quorumsql_store::command::Rejection;

use super::error::{handler_error, rejection};

/// The most open transactions that have written something.
const MAX_DRAFTS: usize = 8;
/// A transaction that has been idle this long is rolled back when another transaction needs a slot.
const IDLE_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Drafts(Mutex<Vec<Weak<Mutex<DraftSlot>>>>);

struct DraftSlot {
    /// `None` = the tables are not copied yet, or the transaction was rolled back to free the slot.
    draft: Option<Draft>,
    used: Instant,
}

/// An open transaction. Dropping the last clone rolls the transaction back and frees the slot.
#[derive(Clone)]
pub(crate) struct OpenDraft(Arc<Mutex<DraftSlot>>);

impl Drafts {
    /// Copies this node's tables for a new transaction.
    pub(crate) async fn open(&self, consensus: &Consensus) -> Result<OpenDraft, SqlError> {
        let open = self.reserve(Instant::now())?;
        let consensus = consensus.clone();
        open.on_slot(move |slot| {
            consensus
                .draft()
                .map(|draft| *slot = Some(draft))
                .map_err(rejection)
        })
        .await?;
        Ok(open)
    }

    fn reserve(&self, now: Instant) -> Result<OpenDraft, SqlError> {
        let mut slots = self.0.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        if slots.len() >= MAX_DRAFTS {
            let Some(idle) = slots.iter().position(|slot| {
                slot.upgrade()
                    .is_none_or(|slot| roll_back_if_idle(&slot, now))
            }) else {
                return Err(SqlError::of(NodeError::AdminBusy.with(format!(
                    "{MAX_DRAFTS} transactions are open on this node, try again"
                ))));
            };
            slots.remove(idle);
        }
        let slot = Arc::new(Mutex::new(DraftSlot {
            draft: None,
            used: now,
        }));
        slots.push(Arc::downgrade(&slot));
        Ok(OpenDraft(slot))
    }
}

fn roll_back_if_idle(slot: &Mutex<DraftSlot>, now: Instant) -> bool {
    slot.try_lock()
        .filter(|slot| now.saturating_duration_since(slot.used) >= IDLE_TIME)
        .map(|mut slot| slot.draft = None)
        .is_some()
}

impl OpenDraft {
    /// Runs `work` on a blocking thread.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Draft) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, SqlError> {
        self.on_slot(|draft| work(draft.as_mut().ok_or_else(rolled_back)?).map_err(rejection))
            .await
    }

    /// Like [`Self::run`], but consumes the draft.
    pub(crate) async fn finish<T: Send + 'static>(
        self,
        work: impl FnOnce(Draft) -> Result<T, Rejection> + Send + 'static,
    ) -> Result<T, SqlError> {
        self.on_slot(|draft| work(draft.take().ok_or_else(rolled_back)?).map_err(rejection))
            .await
    }

    async fn on_slot<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Option<Draft>) -> Result<T, SqlError> + Send + 'static,
    ) -> Result<T, SqlError> {
        let slot = self.0.clone();
        let task = quorumsql_tasks::spawn_blocking(move || {
            let mut slot = slot.lock();
            let result = work(&mut slot.draft);
            slot.used = Instant::now();
            result
        });
        task.await
            .map_err(|_| handler_error("internal error, see the log of this node"))?
    }
}

fn rolled_back() -> SqlError {
    let seconds = IDLE_TIME.as_secs();
    let text = format!(
        "the transaction was idle for {seconds} s and was discarded to make room for another; ROLLBACK and start again"
    );
    SqlError::of(NodeError::AdminTransactionDiscarded.with(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_freed_by_a_transaction_that_ends_or_is_idle() {
        let drafts = Drafts::default();
        let now = Instant::now();
        let mut open: Vec<_> = (0..MAX_DRAFTS)
            .map(|_| drafts.reserve(now).unwrap())
            .collect();
        assert_eq!(
            drafts.reserve(now).err().map(|error| error.mysql_code),
            Some(1205)
        );
        open.pop();
        open.push(drafts.reserve(now).unwrap());
        let busy: Vec<_> = open.iter().map(|draft| draft.0.lock()).collect();
        assert!(drafts.reserve(now + IDLE_TIME).is_err());
        drop(busy);
        assert!(drafts.reserve(now + IDLE_TIME).is_ok());
    }
}
