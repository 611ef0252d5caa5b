//! The record of a cutover in the Raft log.

use std::collections::{BTreeMap, BTreeSet};

use quorumsql_types::ServerAddress;
use serde::{Deserialize, Serialize};

use super::{Cause, Failure, SlotNames};
use crate::words;

/// The most databases that a message names.
const MAX_NAMED: usize = 20;

/// A cutover that has work left. The record is stored as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cutover {
    /// The work that is due.
    pub stage: Stage,
    /// The writer when the cutover began.
    pub source: Primary,
    /// The primary of the side that followed when the cutover began.
    pub target: Primary,
    /// The databases that move.
    pub databases: Databases,
    /// The causes that the operator has accepted.
    pub accepted: BTreeSet<Cause>,
    /// Nodes hold new statements.
    pub is_holding: bool,
    /// Stage `Turn` has begun, so subscriptions and slots may have changed.
    pub has_turned: bool,
    /// Why the cutover is undone.
    pub failure: Option<Failure>,
}

/// The primary of one side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Primary {
    /// The server's row.
    #[serde(with = "address")]
    pub server: ServerAddress,
    /// The side's system identifier.
    pub identity: String,
    /// [`Inspection::started`](super::Inspection::started) when stage `Fence` began.
    pub started: Option<String>,
}

/// The databases that move, by name.
pub type Databases = BTreeMap<String, Database>;

/// The facts about a database that must outlast the loss of either side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Database {
    /// The source's `datconnlimit` before the fence; -1 = no limit.
    pub limit: i32,
    /// The slot on the source that the target's subscription reads.
    pub forward_slot: String,
    /// The slot on the target that the source's subscription reads after the cutover.
    pub reverse_slot: String,
}

words! {
    /// The stages of a cutover, in their order.
    #[derive(Deserialize)]
    Stage {
        /// In a managed domain, the target gets its synchronous standbys. That takes a checkpoint,
        /// so clients are not held yet.
        Attach = "attach",
        /// Running statements and transactions finish.
        Drain = "drain",
        /// The source shuts its clients out.
        Fence = "fence",
        /// The target gets the last changes, and the sequences.
        CatchUp = "catch_up",
        /// The target stops following, and gets the slots for the way back.
        Turn = "turn",
        /// The target's side is the domain's, and its writer gets the connection limits.
        Open = "open",
        /// The source's side stays the domain's, and its writer gets the connection limits back.
        Undo = "undo",
        /// The side that does not serve begins to follow.
        Tidy = "tidy",
    }
}

impl Cutover {
    /// Whether nodes hold the new statements of the domain's hostgroups.
    pub fn holds_clients(&self) -> bool {
        self.is_holding
    }

    /// Whether the executor waits for the nodes' running statements and transactions.
    pub fn is_draining(&self) -> bool {
        self.stage == Stage::Drain
    }

    /// Whether the Raft log has yet to say which side serves.
    pub fn is_undecided(&self) -> bool {
        self.stage <= Stage::Turn
    }

    /// The `step` that tables show; `None` while clients are not affected.
    pub fn step(&self) -> Option<&'static str> {
        match self.stage {
            Stage::Attach | Stage::Tidy => None,
            Stage::Open => Some(Stage::Turn.as_str()),
            stage => Some(stage.as_str()),
        }
    }

    /// The primary of the side that serves, and the primary of the side that follows.
    pub fn sides(&self) -> (&Primary, &Primary) {
        if self.is_undecided() || self.failure.is_some() {
            (&self.source, &self.target)
        } else {
            (&self.target, &self.source)
        }
    }

    /// The logged connection limits, as in `shop 200, crm -1`.
    pub fn describe_limits(&self) -> String {
        let limits = self
            .databases
            .iter()
            .map(|(name, own)| format!("{name} {}", own.limit));
        let more = (self.databases.len() > MAX_NAMED).then(|| "…".into());
        Vec::from_iter(limits.take(MAX_NAMED).chain(more)).join(", ")
    }

    /// Whether stage `Fence` has begun, so that the source may be closed.
    pub fn has_fenced(&self) -> bool {
        self.source.started.is_some()
    }

    /// The record in another stage.
    pub(super) fn at(&self, stage: Stage) -> Self {
        Self {
            stage,
            ..self.clone()
        }
    }

    /// The slots that the other side reads from `primary`.
    pub(super) fn slots_on(&self, primary: &Primary) -> SlotNames {
        let slot = |(name, own): (&String, &Database)| {
            let slot = if *primary == self.source {
                &own.forward_slot
            } else {
                &own.reverse_slot
            };
            (name.clone(), slot.clone())
        };
        self.databases.iter().map(slot).collect()
    }
}

/// The effect of a decision on the record.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Change {
    /// The decision is no part of a cutover.
    #[default]
    Keep,
    /// The record afterwards.
    Set(Box<Cutover>),
    /// The cutover has no work left.
    Clear,
}

/// Stores an address as `host:port`.
mod address {
    use quorumsql_types::ServerAddress;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(
        server: &ServerAddress,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_str(server)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<ServerAddress, D::Error> {
        let text = String::deserialize(from)?;
        ServerAddress::parse(&text).ok_or_else(|| D::Error::custom("not host:port"))
    }
}
