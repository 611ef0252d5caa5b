//! Applies a batch of committed entries in one SQLite transaction, together with the applied index.
//! Before each entry, compares this node's table hashes with the leader's.

use parking_lot::Mutex;
use quorumsql_proto::log as pb;
use rusqlite::{Connection, TransactionBehavior};

use super::{
    ApplyEntry, ApplyResult, Halt, Payload, StateMachine, StorageError, apply, roots::Roots,
};
use crate::meta::Meta;

impl StateMachine {
    /// Applies entries in one transaction; blocks. The caller must wait until this node's log holds
    /// them durably (rule R2 of `quorumsql-raft`).
    ///
    /// After an error, no further entry is applied. After `Diverged`, only [`Self::apply_judged`]
    /// can resume.
    pub fn apply(&self, batch: Vec<ApplyEntry>) -> Result<Vec<ApplyResult>, StorageError> {
        self.apply_as(batch, None)
    }

    /// Like [`Self::apply`], after the voters have confirmed this node's rows although the entry at
    /// `judged` contradicts them. That entry is applied if it fits the rows and is refused
    /// otherwise, as on every node of the majority.
    pub fn apply_judged(
        &self,
        batch: Vec<ApplyEntry>,
        judged: u64,
    ) -> Result<Vec<ApplyResult>, StorageError> {
        self.apply_as(batch, Some(judged))
    }

    fn apply_as(
        &self,
        batch: Vec<ApplyEntry>,
        judged: Option<u64>,
    ) -> Result<Vec<ApplyResult>, StorageError> {
        let mut writer = self.writer.lock();
        match writer.halt {
            Halt::Running => {}
            Halt::Contradicted if judged.is_some() => writer.halt = Halt::Running,
            Halt::Contradicted | Halt::Stopped => return Err(StorageError::Stopped),
        }
        let before = self.applied.lock().index;
        match self.apply_batch(&mut writer.connection, batch, judged) {
            Ok((meta, results)) => {
                self.publish(&meta);
                Ok(results)
            }
            Err(error) => {
                self.roots.lock().rewind(before);
                tracing::error!(target: "quorumsql_raft::state_machine::batch", %error, "apply failed");
                if matches!(error, StorageError::Diverged { .. }) {
                    writer.halt = Halt::Contradicted;
                } else {
                    writer.halt = Halt::Stopped;
                    self.fail(&error);
                }
                Err(error)
            }
        }
    }

    fn apply_batch(
        &self,
        connection: &mut Connection,
        batch: Vec<ApplyEntry>,
        judged: Option<u64>,
    ) -> Result<(Meta, Vec<ApplyResult>), StorageError> {
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        let mut meta = Meta::read(&transaction)?;
        let mut results = Vec::with_capacity(batch.len());
        for ApplyEntry {
            term,
            index,
            payload,
        } in batch
        {
            // Entries without data may follow a gap: openraft's storage test suite leaves gaps, and
            // such entries change no rows.
            if matches!(payload, Payload::Data(_))
                && meta.last_index != 0
                && index != meta.last_index + 1
            {
                return Err(StorageError::Damaged {
                    index,
                    reason: format!("entry {} was expected", meta.last_index + 1),
                });
            }
            let effect = match payload {
                Payload::Blank => ApplyResult::ok(index).into(),
                Payload::Membership(membership) => {
                    meta.membership = membership;
                    ApplyResult::ok(index).into()
                }
                Payload::Data(bytes) => {
                    let entry = self.omission.filter(apply::decode(index, bytes)?);
                    if judged == Some(index) {
                        apply_if_it_fits(&transaction, &mut meta, term, index, &entry)?
                    } else {
                        compare_roots(&self.roots, index, &entry)?;
                        apply::apply_entry(&transaction, &mut meta, term, index, &entry)?
                    }
                }
            };
            meta.last_term = term;
            meta.last_index = index;
            self.roots.lock().push(index, effect.hashes);
            results.push(effect.result);
        }
        meta.write(&transaction)?;
        self.committing.during(|| transaction.commit())?;
        Ok((meta, results))
    }
}

fn apply_if_it_fits(
    connection: &Connection,
    meta: &mut Meta,
    term: u64,
    index: u64,
    entry: &pb::LogEntry,
) -> Result<apply::Effect, StorageError> {
    match apply::apply_entry(connection, meta, term, index, entry) {
        Err(StorageError::Diverged { reason, .. }) => {
            apply::refuse(connection, index, entry, &reason)
        }
        applied => applied,
    }
}

/// Compares the leader's root hash, from when it computed the entry, with this node's root at the
/// same index. An index that is too old, or was applied before the last start, is skipped; a later
/// entry reveals any difference.
fn compare_roots(
    roots: &Mutex<Roots>,
    index: u64,
    entry: &pb::LogEntry,
) -> Result<(), StorageError> {
    let Some(expect) = &entry.expect else {
        return Ok(());
    };
    let Ok(leaders) = <[u8; 16]>::try_from(&expect.root[..]).map(u128::from_be_bytes) else {
        return Err(StorageError::Damaged {
            index,
            reason: "the root of the leader's tables is no root".into(),
        });
    };
    match roots.lock().at(expect.index) {
        Some(own) if own != leaders => {
            let reason = format!(
                "at index {} the root of its tables was {own:032x}, the leader's {leaders:032x}",
                expect.index
            );
            Err(StorageError::Diverged {
                index,
                at: expect.index,
                reason,
            })
        }
        _ => Ok(()),
    }
}
