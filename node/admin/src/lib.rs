//! The admin interface: SQL over the replicated tables, commands, this node's statistics.
//!
//! ```text
//! node/sql client ─► session ─► parse ─► write, LOAD, SAVE, SET ─► Consensus::submit ─► leader, log, quorum, applied here
//!                                  └───► SELECT, SHOW ─► Consensus::barrier ─► read (per-statement tables, authoriser)
//! ```
//! 1. `node/sql` accepts the client in either protocol. The gRPC services `Config` and `Sql` open
//!    admin sessions too.
//! 2. `parse` turns the text into a typed command, which `session` carries out.
//! 3. A SELECT (`read`) first asks Raft for a linearizable read, or warns that there is no leader.
//!    `tables` fills the `runtime_*` and `stats_*` tables that are named, and SQLite runs the SELECT.
//! 4. A change goes to the leader as a request. The client gets its answer when a quorum has the
//!    entry, this node has applied the entry, and the new configuration is in force here.
//!
//! A transaction runs on a draft, a private copy of the tables on the client's node. At COMMIT the leader looks for
//! conflicts and proposes all steps as one entry. `ROLLBACK CONFIG`, `ctl apply`, imports and `LOAD … FROM CONFIG` are
//! such transactions.
//!
//! PgBouncer's `PAUSE` commits a row of `node_overrides` for all nodes, and then asks the members until none has a
//! connection to the database.
#![forbid(unsafe_code)]

mod agents;
mod audit;
mod catalog;
mod complexity;
mod context;
mod database;
mod drafts;
mod error;
mod explain;
mod failover;
mod freshness;
pub mod local;
mod masking;
mod member_ports;
mod mistakes;
pub mod modules;
mod older_insert;
mod parse;
mod pgbouncer;
mod progress;
mod read;
mod readers;
#[cfg(test)]
mod reference;
mod rewrite;
mod running;
mod secrets;
mod session;
mod show;
mod show_config;
mod tables;
mod variables;
mod versions;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use quorumsql_dataplane::DataPlane;
use quorumsql_raft::Consensus;
use quorumsql_sql::{Face, ServeOptions, SqlError, serve};
use quorumsql_stats::audit::Audit;
use quorumsql_tasks::BoxFuture;
use tokio::net::TcpListener;

pub use agents::Proposal;
use context::Context;
use database::AdminDatabase;
pub use local::LocalTables;
pub use parse::check_syntax;
pub use read::{Audience, sandbox};
pub use session::{AdminSession, ChangeSet, CommitReport, ConfigError, StagedEdits};

/// The admin interface of this node. Clones share all state.
#[derive(Clone)]
pub struct AdminServer {
    database: Arc<AdminDatabase>,
}

impl AdminServer {
    /// Creates the interface. Clients are served by [`Self::serve_mysql`] and [`Self::serve_pgsql`].
    pub fn new(
        consensus: Consensus,
        dataplane: DataPlane,
        facts: Arc<dyn LocalTables>,
        import_dir: PathBuf,
    ) -> Self {
        let context = Arc::new(Context::new(consensus, dataplane, facts, import_dir));
        pgbouncer::members::answer_others(&context);
        Self {
            database: Arc::new(AdminDatabase::new(context)),
        }
    }

    /// The session of a gRPC call whose account has been checked.
    pub fn grpc_session(
        &self,
        user: String,
        audience: Audience,
        peer: IpAddr,
    ) -> Result<AdminSession, SqlError> {
        self.database.open_grpc(user, audience, peer)
    }

    /// The statistics of this node, which can also query the other members.
    pub fn statistics(&self) -> &quorumsql_stats::Statistics {
        self.database.context.facts.statistics()
    }

    /// The state of this node that is not replicated.
    pub fn local(&self) -> &dyn LocalTables {
        &*self.database.context.facts
    }

    /// The audit log, in which other ports record their logins too.
    pub fn audit(&self) -> Audit {
        self.database.context.audit.clone()
    }

    /// Serves MySQL clients until the future is dropped, which ends all sessions.
    pub fn serve_mysql(&self, listener: TcpListener, options: ServeOptions) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            serve(Face::Mysql, listener, Arc::clone(&self.database), options).await;
        })
    }

    /// Serves PostgreSQL clients until the future is dropped, which ends all sessions.
    pub fn serve_pgsql(&self, listener: TcpListener, options: ServeOptions) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            serve(Face::Pgsql, listener, Arc::clone(&self.database), options).await;
        })
    }
}

#[cfg(test)]
mod tests;
