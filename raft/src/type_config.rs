//! This crate's instances of openraft's types. These types are never stored or sent directly; see [`crate::convert`].

use std::{fmt, fs::File, path::PathBuf, sync::Arc};

use bytes::Bytes;
use openraft::type_config::alias;
use quorumsql_store::state_machine::ApplyResult;
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// Node ids and terms are `u64`, and each term has at most one leader.
    pub(crate) TypeConfig:
        D = Payload,
        R = ApplyAnswer,
        NodeId = u64,
        Node = Member,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

#[cfg(not(test))]
type Runtime = openraft::TokioRuntime;
/// Tokio, wrapped so that the simulation can seed random numbers and kill tasks.
#[cfg(test)]
type Runtime = crate::tests::sim::runtime::Runtime;

pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot = alias::SnapshotOf<TypeConfig, SnapshotData>;
pub(crate) type Metrics = openraft::RaftMetrics<TypeConfig>;

/// An encoded `quorumsql.log.v1.LogEntry`.
///
/// openraft requires the serde traits, but the bytes are never serialised with serde.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "()", into = "()")]
pub(crate) struct Payload(pub(crate) Bytes);

impl From<()> for Payload {
    fn from((): ()) -> Self {
        Self::default()
    }
}

impl From<Payload> for () {
    fn from(_: Payload) {}
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of apply for the proposer; `None` for entries without data.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ApplyAnswer(pub(crate) Option<ApplyResult>);

/// A member's address and name in Raft's membership. All other facts are in `cluster_nodes`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) raft_addr: String,
    pub(crate) name: String,
}

/// An open snapshot file, which stays readable when a later snapshot renames or deletes the path.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotData {
    pub(crate) file: Arc<File>,
    pub(crate) path: PathBuf,
    pub(crate) size: u64,
    pub(crate) sha256: [u8; 32],
}

pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(term.into(), index)
}

/// The id, or (0, 0) where there is none.
pub(crate) fn or_zero(id: Option<LogId>) -> LogId {
    id.unwrap_or_else(|| log_id(0, 0))
}

/// The term in which an entry was proposed.
pub(crate) fn term_of(id: &LogId) -> u64 {
    *id.leader_id
}
