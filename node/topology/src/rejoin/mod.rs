//! Decides when the service on a database host may bring a former primary or a standby back.
//!
//! A node derives the server's [`Standing`] from the committed roles and their history. The service
//! adds the state of its host, and [`next_action`] decides.
//!
//! **The service discards only commits that were never acknowledged.** The service acts only if
//! each writer that was opened since the server's last use has every acknowledged write. For a
//! standby that is past a fork, `timelines` has the same condition.

mod action;
mod standing;
mod timelines;

pub use self::{action::*, standing::*, timelines::*};

/// The stats account of the agents. No other stats account may report on a rebuild.
pub const AGENT_ACCOUNT: &str = "rejoin";

/// The file in a PostgreSQL data directory that names where a rejoin has kept WAL that the archive
/// lacks. No backup copies a file from this place.
pub const UNARCHIVED_NOTICE: &str = "pg_wal/quorumsql_unarchived";
