//! Decides whether a database's stored code allows sessions to share connections.
//!
//! Triggers, policies, views, defaults and routines can leave session state that a statement's text
//! does not show. So each database in use has a catalog reader, a task that polls the writer every
//! two seconds over its own connections.
//!
//! ```text
//! session ─► Lookup ─► View (per worker) ─► Database (per node) ◄─ reader ─► mysql, pgsql
//!                       └─ Catalog::judge: whether a statement pins its session
//! ```
//! A session judges each statement before it takes a connection, and sends a statement that will
//! pin to the writer. The statement waits for the reader only if the catalog may be outdated:
//! before the first read, after DDL through this node, and when it calls a routine that the catalog
//! lacks.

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

use quorumsql_config::{HostgroupId, ProtocolConfig};
use quorumsql_wire::sql::StatementClass;

pub use accounts::ClientLogin;
pub use catalog::Judgement;
pub use database::{Databases, Key, may_add_code};
pub use grants::Grants;
pub use view::{Catalogs, Lookup, View};

/// A row of `stats_*_sharing`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharingRow {
    /// The hostgroup whose server was asked.
    pub hostgroup: HostgroupId,
    /// The database or, for MySQL, the schema.
    pub database: String,
    /// `shared`, `plans discarded`, `kept after DDL`, `kept after a write`, `kept` or
    /// `not verified`.
    pub verdict: &'static str,
    /// The objects that cause the verdict, each with its reason.
    pub objects: Vec<String>,
    /// The routines that pin the sessions that call them.
    pub routines: Vec<String>,
    /// The accounts that read the catalog.
    pub account: String,
    /// The time since the server last responded.
    pub age: Option<Duration>,
    /// Why the catalog is not verified or not current, and how to fix that.
    pub problem: Option<String>,
}

/// Whether a statement for the hostgroup `wanted` would do work in another failover domain than
/// that of the hostgroup `held`.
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
