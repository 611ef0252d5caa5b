//! Sharing on proof: what a database's triggers, policies, views, defaults and routines do to a
//! session, as its catalog tells.
//!
//! ```text
//! session ─► Lookup ─► View (one a worker) ─► Database (one a node) ◄─ reader ─► mysql, pgsql
//!                        └─ Catalog::judge: whether a statement pins its session
//! ```
//! A statement's text does not show that code. So each database in use has a reader, which asks
//! its writer every two seconds, on connections of its own. A statement waits for the reader only
//! where the last answer may be outdated: before the first, behind DDL through this node, and for
//! the name of a routine that the answer lacks.

mod accounts;
mod catalog;
mod changes;
mod database;
mod grants;
mod mysql;
mod pgsql;
pub(crate) mod pins;
mod reader;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use accounts::ClientLogin;
pub(crate) use catalog::Judgement;
pub(crate) use database::{Databases, Key, may_add_code};
pub(crate) use view::{Lookup, View};

use std::time::Duration;

use quorumsql_wire::sql::StatementClass;

use crate::config::ProtocolConfig;
use crate::ids::HostgroupId;

/// `attributes.sharing` of a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum UserSharing {
    /// As the catalog allows.
    #[default]
    Verified,
    /// The operator vouches for all stored code. The catalog is not read.
    Always,
    /// Each session keeps its connection.
    Never,
}

impl UserSharing {
    /// By its name in the attributes.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "verified" => Some(Self::Verified),
            "always" => Some(Self::Always),
            "never" => Some(Self::Never),
            _ => None,
        }
    }
}

/// A row of `stats_*_sharing`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharingRow {
    /// The hostgroup whose server was asked.
    pub hostgroup: HostgroupId,
    /// The database; MySQL: the schema.
    pub database: String,
    /// `shared`, `plans discarded`, `kept after DDL`, `kept after a write`, `kept` or
    /// `not verified`.
    pub verdict: &'static str,
    /// The objects that cause it, each with its reason.
    pub objects: Vec<String>,
    /// Routines whose callers keep their connections.
    pub routines: Vec<String>,
    /// Who has read the catalog.
    pub account: String,
    /// Time since the server answered last.
    pub age: Option<Duration>,
    /// Why the catalog is not verified or not current, and what mends that.
    pub problem: Option<String>,
}

/// A row of `stats_*_pins`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PinRow {
    /// The hostgroup of the connections.
    pub hostgroup: HostgroupId,
    /// Why they are kept.
    pub reason: &'static str,
    /// The statement that caused it; 0 = one of too many to tell apart.
    pub digest: u64,
    /// Its digest text.
    pub digest_text: String,
    /// Sessions that it pins now.
    pub sessions: u64,
    /// How often it has pinned one.
    pub count: u64,
}

/// Whether a statement for `wanted` does work in another failover domain than that of `held`.
pub(crate) fn leaves_domain(
    side: &ProtocolConfig,
    class: StatementClass,
    held: HostgroupId,
    wanted: HostgroupId,
) -> bool {
    !matches!(
        class,
        StatementClass::Set | StatementClass::Neutral | StatementClass::Empty
    ) && side.writer_of(held) != side.writer_of(wanted)
}
