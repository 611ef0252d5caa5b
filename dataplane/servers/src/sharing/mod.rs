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
mod reader;
#[cfg(test)]
mod tests;
mod view;

use std::time::Duration;

use quorumsql_config::ProtocolConfig;
use quorumsql_types::HostgroupId;
use quorumsql_wire::sql::StatementClass;

pub use accounts::ClientLogin;
pub use catalog::Judgement;
pub use database::{Databases, Key, may_add_code};
pub use view::{Catalogs, Lookup, View};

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

/// Whether a statement for `wanted` does work in another failover domain than that of `held`.
pub fn leaves_domain(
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
