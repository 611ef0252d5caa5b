//! The result of applying an entry. It is the same on every node.

use bytes::Bytes;
use prost::Message;
use quorumsql_proto::log as pb;
use serde::{Deserialize, Serialize};

use crate::command::{Committed, Rejection, RejectionKind};

/// The largest encoded result. Results are stored in `request_ids` and sent back to the client.
pub(crate) const MAX_RESULT_BYTES: usize = 1024;

/// The logical outcome of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum ApplyOutcome {
    /// The entry took effect.
    #[default]
    Ok,
    /// The entry was computed on rows that have changed since. It has no effect and must be
    /// computed again.
    Retry,
    /// MEMORY was changed by another connection.
    Conflict,
    /// `IF REVISION` does not hold.
    RevisionConflict,
    /// Refused for the reason in `message`.
    Refused,
}

/// The result of applying an entry.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ApplyResult {
    /// The entry's index. For a retried request, the index at which it was first applied.
    pub index: u64,
    /// Whether the entry took effect.
    pub outcome: ApplyOutcome,
    /// The new revision, if the entry changed RUNTIME.
    pub revision: Option<u64>,
    /// The number of affected rows.
    pub affected: u64,
    /// Key of the last inserted row; 0 = none.
    pub last_insert_id: i64,
    /// Info text, or the reason of a refusal.
    pub message: String,
    /// The cause of `Refused`.
    pub kind: RejectionKind,
    /// Warnings for SHOW WARNINGS.
    pub warnings: Vec<String>,
    /// Modules whose MEMORY was changed.
    pub memory_modules: Vec<String>,
    /// The node id that a `NodeAlloc` assigned.
    pub node_id: u64,
    /// The slot that a `NodeAlloc` assigned.
    pub slot: u8,
}

impl ApplyResult {
    /// The result of an entry that took effect.
    pub fn ok(index: u64) -> Self {
        Self {
            index,
            ..Self::default()
        }
    }

    /// The result of an entry that had no effect.
    pub fn refused(index: u64, outcome: ApplyOutcome, message: impl Into<String>) -> Self {
        Self {
            index,
            outcome,
            message: message.into(),
            ..Self::default()
        }
    }

    /// Encodes the result as protobuf, in at most `MAX_RESULT_BYTES`. Long texts are truncated, and
    /// the last warnings dropped if necessary.
    pub fn encode(&self) -> Vec<u8> {
        let mut message = pb::ApplyResult {
            index: self.index,
            outcome: match self.outcome {
                ApplyOutcome::Ok => pb::ApplyOutcome::Ok,
                ApplyOutcome::Retry => pb::ApplyOutcome::Retry,
                ApplyOutcome::Conflict => pb::ApplyOutcome::Conflict,
                ApplyOutcome::RevisionConflict => pb::ApplyOutcome::RevisionConflict,
                ApplyOutcome::Refused => pb::ApplyOutcome::Refused,
            }
            .into(),
            revision: self.revision,
            affected: self.affected,
            last_insert_id: self.last_insert_id,
            message: truncate(&self.message, 512).to_string(),
            warnings: self
                .warnings
                .iter()
                .map(|warning| truncate(warning, 256).to_string())
                .collect(),
            memory_modules: self.memory_modules.clone(),
            node_id: self.node_id,
            slot: self.slot.into(),
            kind: (self.outcome == ApplyOutcome::Refused).then(|| self.kind.encode().into()),
        };
        while message.encoded_len() > MAX_RESULT_BYTES && message.warnings.pop().is_some() {}
        message.encode_to_vec()
    }

    /// Reads what [`Self::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, prost::DecodeError> {
        let message = pb::ApplyResult::decode(Bytes::copy_from_slice(bytes))?;
        Ok(Self {
            index: message.index,
            outcome: match message.outcome() {
                pb::ApplyOutcome::Ok => ApplyOutcome::Ok,
                pb::ApplyOutcome::Retry => ApplyOutcome::Retry,
                pb::ApplyOutcome::Conflict => ApplyOutcome::Conflict,
                pb::ApplyOutcome::RevisionConflict => ApplyOutcome::RevisionConflict,
                pb::ApplyOutcome::Refused => ApplyOutcome::Refused,
            },
            kind: match message.outcome() {
                pb::ApplyOutcome::Refused => {
                    RejectionKind::decode(message.kind(), &message.message)
                }
                _ => RejectionKind::Other,
            },
            revision: message.revision,
            affected: message.affected,
            last_insert_id: message.last_insert_id,
            message: message.message,
            warnings: message.warnings,
            memory_modules: message.memory_modules,
            node_id: message.node_id,
            slot: u8::try_from(message.slot).unwrap_or_default(),
        })
    }

    /// Converts the result to the client's answer.
    ///
    /// # Errors
    /// The entry was refused; the rejection has the error codes of both protocols.
    pub fn into_committed(self) -> Result<Committed, Rejection> {
        match self.outcome {
            ApplyOutcome::Ok => Ok(Committed {
                index: self.index,
                revision: self.revision,
                affected: self.affected,
                last_insert_id: self.last_insert_id,
                info: self.message,
                warnings: self.warnings,
                live: false,
                memory: self
                    .memory_modules
                    .into_iter()
                    .map(|module| (module, self.index))
                    .collect(),
            }),
            ApplyOutcome::Retry => Err(Rejection::conflict(
                "the configuration changed while this statement was computed; try again",
            )),
            ApplyOutcome::Conflict | ApplyOutcome::RevisionConflict => {
                Err(Rejection::conflict(self.message))
            }
            ApplyOutcome::Refused => Err(Rejection {
                kind: self.kind,
                ..Rejection::admin(self.message)
            }),
        }
    }
}

/// Truncates `text` to at most `limit` bytes, at a character boundary.
pub fn truncate(text: &str, limit: usize) -> &str {
    let mut end = text.len().min(limit);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_round_trip_and_never_exceed_their_limit() {
        let mut result = ApplyResult {
            revision: Some(7),
            affected: 3,
            last_insert_id: -1,
            memory_modules: vec!["MYSQL USERS".into()],
            ..ApplyResult::ok(9)
        };
        result.message = "fine".into();
        assert_eq!(ApplyResult::decode(&result.encode()), Ok(result.clone()));
        result.message = "ä".repeat(2000);
        result.warnings = vec!["ü".repeat(500); 40];
        let bytes = result.encode();
        assert!(bytes.len() <= MAX_RESULT_BYTES);
        let kept = ApplyResult::decode(&bytes).expect("decodes");
        assert!(kept.message.chars().all(|c| c == 'ä') && !kept.warnings.is_empty());
    }
}
