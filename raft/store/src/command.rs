//! Write requests and their three outcomes, read levels, and the values and layers that they name.

use std::time::Duration;

use quorumsql_proto::log as pb;
use quorumsql_proto::peer::{Blank, change_node::Change};
use rusqlite::types::ValueRef;

use crate::members::MemberRole;

/// Largest change of one statement or transaction: its old and new rows, encoded.
pub const MAX_CHANGE_BYTES: usize = 64 << 20;

/// The feature level that introduced transactions, entries in parts, row versions and the audit.
pub(crate) const TRANSACTION_LEVEL: u32 = 4;

/// 16 random bytes that identify a client: an admin connection, a token or a `ctl` run.
pub type ClientId = [u8; 16];

/// Generates a [`ClientId`], or another id that must be unique.
///
/// # Errors
/// The operating system provides no random bytes.
pub fn random_id() -> Result<ClientId, String> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)
        .map(|()| id)
        .map_err(|error| format!("no random bytes: {error}"))
}

/// This node's wall clock in milliseconds since 1970. Used only for display and for the expiry of
/// tokens.
#[must_use]
pub fn now_ms() -> u64 {
    u64::try_from(
        std::time::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_millis(),
    )
    .unwrap_or(u64::MAX)
}

/// Identifies a write, so that a forwarded or retried write takes effect exactly once. A client
/// never uses one `seq` for two requests.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RequestId {
    /// The client that sends the write.
    pub client: ClientId,
    /// Counts the client's requests from 1.
    pub seq: u64,
}

/// The three layers of a module.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Layer {
    /// `main.t`: the cluster's staging area.
    Memory,
    /// The configuration that is loaded to RUNTIME, stored as `base_runtime_t`.
    Runtime,
    /// `disk.t`, stored as `disk_t`.
    Disk,
}

/// The interface through which a request arrived, for the audit.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Channel {
    /// Admin port, MySQL protocol.
    Mysql,
    /// Admin port, PostgreSQL protocol.
    Pgsql,
    /// Admin gRPC.
    Grpc,
    /// The web console and REST. Builds before feature level 5 do not know it.
    Web,
    /// This process itself (bootstrap, demo, promotion).
    Internal,
}

impl Channel {
    /// The channel's name in history and audit.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        channel_name(self.into())
    }
}

/// The name of a log entry's channel in history and audit.
pub(crate) fn channel_name(channel: pb::Channel) -> &'static str {
    match channel {
        pb::Channel::Internal => "internal",
        pb::Channel::Mysql => "mysql",
        pb::Channel::Pgsql => "pgsql",
        pb::Channel::Grpc => "grpc",
        pb::Channel::Web => "web",
    }
}

impl From<Channel> for pb::Channel {
    fn from(channel: Channel) -> Self {
        match channel {
            Channel::Internal => Self::Internal,
            Channel::Mysql => Self::Mysql,
            Channel::Pgsql => Self::Pgsql,
            Channel::Grpc => Self::Grpc,
            Channel::Web => Self::Web,
        }
    }
}

/// The sender of a request, for history and conflict messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    /// Admin user.
    pub actor: String,
    /// The interface that the sender used.
    pub channel: Channel,
    /// Node id at which the request arrived.
    pub node: u64,
    /// Client address, empty for `Internal`.
    pub client_addr: String,
}

/// An SQL value as SQLite stores it.
#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    /// NULL.
    Null,
    /// INTEGER.
    Integer(i64),
    /// REAL.
    Real(f64),
    /// TEXT.
    Text(String),
    /// BLOB.
    Blob(Vec<u8>),
}

impl Value {
    /// Copies a value out of SQLite. Invalid UTF-8 in a text becomes U+FFFD.
    #[must_use]
    pub fn from_sql_lossy(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Real(number) => Self::Real(number),
            ValueRef::Text(text) => Self::Text(String::from_utf8_lossy(text).into_owned()),
            ValueRef::Blob(bytes) => Self::Blob(bytes.to_vec()),
        }
    }

    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Blob(bytes) => bytes.len(),
            Self::Null | Self::Integer(_) | Self::Real(_) => 8,
        }
    }
}

/// A write request.
#[derive(Clone, PartialEq, Debug)]
pub struct Request {
    /// Makes retries safe.
    pub id: RequestId,
    /// The sender, for the audit.
    pub origin: Origin,
    /// The operation.
    pub op: Op,
    /// How long the caller waits. After this time the caller always gets `Unknown` or `Rejected`.
    pub timeout: Duration,
}

/// The operation of a write request.
#[derive(Clone, PartialEq, Debug)]
pub enum Op {
    /// One INSERT, UPDATE, DELETE or REPLACE on MEMORY or `disk.` tables, executed on the leader.
    Sql {
        /// The statement in SQLite's dialect; qualified names (`main.t`, `disk.t`) as the user
        /// wrote them.
        text: String,
        /// Bound parameters, for prepared statements.
        params: Vec<Value>,
        /// The text for history, secrets masked.
        masked: String,
    },
    /// `LOAD` and `SAVE`: one entry for all named modules.
    LayerCopy(LayerCopy),
    /// The steps and conditions of a transaction, as `Draft::into_commit` of `quorumsql-raft`
    /// encodes them.
    Commit(bytes::Bytes),
    /// Commits the next batch of a feed. [`Committed::affected`] is the batch's number.
    FeedAppend(pb::FeedAppend),
    /// Removes the oldest batches of a feed.
    FeedCut(pb::FeedCut),
    /// Stores or removes a curated row. [`Committed::last_insert_id`] is the row's id, and
    /// [`Committed::affected`] its version.
    Curate(pb::Curate),
    /// Sets or removes a row of `node_overrides`: `SET NODE id name=value`, or a per-node variable.
    NodeOverride {
        /// The node that the override applies to.
        node_id: u64,
        /// The variable's name.
        name: String,
        /// The new value; `None` removes the override.
        value: Option<String>,
    },
    /// Stores the hash of a join token.
    JoinToken {
        /// SHA-256 of the 32 secret bytes.
        sha256: [u8; 32],
        /// The role of the node that joins.
        role: MemberRole,
        /// Wall clock of expiry, milliseconds since 1970.
        expires_ms: u64,
    },
    /// Stores the hash of an MCP token, or revokes one.
    McpToken(pb::McpToken),
    /// Raises the cluster to the feature level of its members' build.
    FinalizeUpgrade {
        /// The feature level of the build that received the command. The upgrade is refused unless
        /// all members know this level.
        level: u32,
    },
    /// Changes the role or the key of a member.
    ChangeNode {
        /// The member's id.
        node_id: u64,
        /// The change.
        change: NodeChange,
    },
    /// Removes a member, running or not, from the cluster permanently.
    RemoveNode {
        /// The member's id. Ids are never reused.
        node_id: u64,
        /// Removes the member even if a quorum of the remaining voters does not answer.
        force: bool,
    },
}

/// A change of a member. The log entry records the decision; the leader changes Raft's membership
/// afterwards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeChange {
    /// A learner gets a vote once it has caught up.
    Promote,
    /// A voter becomes a learner.
    Demote,
    /// A learner takes the place of the voter with this id, which is removed.
    Replace(u64),
    /// The hash of the member's key, followed during a rotation by the hash of its next key.
    Keys(Vec<u8>),
}

impl NodeChange {
    /// The log operation that records this change of member `node_id`.
    pub fn entry(self, node_id: u64) -> pb::NodeUpsert {
        let unchanged = pb::NodeUpsert {
            node_id,
            ..Default::default()
        };
        match self {
            Self::Promote => pb::NodeUpsert {
                voter: Some(true),
                ..unchanged
            },
            // A demoted node also stops waiting to replace another; 0 means no node.
            Self::Demote => pb::NodeUpsert {
                voter: Some(false),
                replaces: Some(0),
                ..unchanged
            },
            Self::Replace(old) => pb::NodeUpsert {
                voter: Some(true),
                replaces: Some(old),
                ..unchanged
            },
            Self::Keys(hashes) => pb::NodeUpsert {
                cert_sha256: Some(hashes.into()),
                ..unchanged
            },
        }
    }
}

impl From<&NodeChange> for Change {
    fn from(change: &NodeChange) -> Self {
        match change {
            NodeChange::Promote => Self::Promote(Blank {}),
            NodeChange::Demote => Self::Demote(Blank {}),
            NodeChange::Replace(old) => Self::Replace(*old),
            NodeChange::Keys(hashes) => Self::Keys(hashes.clone().into()),
        }
    }
}

impl From<Change> for NodeChange {
    fn from(change: Change) -> Self {
        match change {
            Change::Promote(_) => Self::Promote,
            Change::Demote(_) => Self::Demote,
            Change::Replace(old) => Self::Replace(old),
            Change::Keys(hashes) => Self::Keys(hashes.into()),
        }
    }
}

/// A copy of whole modules from one layer to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LayerCopy {
    /// Names as in `tables::MODULES`, e.g. `MYSQL SERVERS`.
    pub modules: Vec<String>,
    /// Limits the copy to the rows whose first key column has this value, such as one user or one
    /// variable.
    pub only: Option<String>,
    /// Source.
    pub from: Layer,
    /// Target.
    pub to: Layer,
    /// `IF REVISION n`: refused unless this is the module's runtime revision.
    pub if_revision: Option<u64>,
    /// Validates and reports the result without proposing an entry.
    pub dry_run: bool,
    /// Allows a non-empty runtime table to become empty, and what [`Validator::check_change`] refuses.
    pub force: bool,
    /// `COMMENT '…'`, for history.
    pub comment: String,
    /// For each module: the `memory_index` that this connection has seen; `None` = as of now (never
    /// conflicts).
    pub seen: Vec<Option<u64>>,
    /// What to do when MEMORY was changed by another connection since `seen`
    /// (`admin-edit_conflicts`).
    pub conflicts: EditConflicts,
}

impl LayerCopy {
    /// The feature level that introduced `only`.
    pub(crate) const LEVEL_OF_ONLY: u32 = 4;
}

/// The values of `admin-edit_conflicts`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EditConflicts {
    /// Runs the LOAD and returns a warning.
    Warn,
    /// Refuses the LOAD with error 1213 / 40001.
    Error,
    /// Ignores conflicts, as ProxySQL does.
    Off,
}

/// The outcome of a write. `Unknown` must never be reported as one of the other two.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// A quorum has stored the write, and this node has applied it (unless `live` is false).
    Committed(Committed),
    /// The write has no effect and never will.
    Rejected(Rejection),
    /// No answer came in time; the write may still be applied. The message is for the client.
    Unknown(Rejection),
}

/// The result of a leadership transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transferred {
    /// The new leader's node id.
    pub new_leader: u64,
    /// The time from the request's arrival at the old leader until another node led.
    pub took: Duration,
}

/// A committed write.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Committed {
    /// The write's log index. For a statement that changed nothing, the applied index at which it
    /// ran.
    pub index: u64,
    /// The new revision, if the write changed RUNTIME.
    pub revision: Option<u64>,
    /// The number of affected rows; 0 for LOAD and SAVE.
    pub affected: u64,
    /// rowid of the last INSERT; 0 = none.
    pub last_insert_id: i64,
    /// The info text for the client, e.g. `revision 1842, 3 rows changed in mysql_servers`.
    pub info: String,
    /// Warnings for SHOW WARNINGS / NOTICE.
    pub warnings: Vec<String>,
    /// Whether the write is already in force in this node's data plane.
    pub live: bool,
    /// `(module, memory_index)` for each module whose MEMORY rows the write changed. The connection
    /// passes these as [`LayerCopy::seen`] from then on.
    pub memory: Vec<(String, u64)>,
}

/// An error for the client, with its codes in the MySQL and PostgreSQL protocols.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejection {
    /// MySQL error number.
    pub mysql_code: u16,
    /// MySQL SQLSTATE.
    pub mysql_state: String,
    /// PostgreSQL SQLSTATE.
    pub pgsql_state: String,
    /// The problem, its cause and the remedy, for people. Programs must use the codes and `kind`.
    pub message: String,
    /// The cause, for errors that share a code.
    pub kind: RejectionKind,
}

/// The causes of a refusal that a caller can act on and that share one error code.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub enum RejectionKind {
    /// Any other cause.
    #[default]
    Other,
    /// A LOAD without FORCE would remove all rows of a runtime table.
    EmptiesTable,
    /// A LOAD would put an invalid row into RUNTIME.
    InvalidRow,
}

/// How fresh a read of configuration must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadLevel {
    /// Linearizable while a leader confirms, else local with a warning.
    Auto,
    /// This node's applied state.
    Local,
    /// Linearizable or an error.
    Linearizable,
}

/// How fresh a read turned out to be.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadMark {
    /// This node's applied index, at or after the index that the leader confirmed.
    pub applied_index: u64,
    /// Set when the read is local because no leader confirmed.
    pub warning: Option<String>,
}

/// The state machine's position and versions, published after each applied batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// Applied index.
    pub index: u64,
    /// Revision of RUNTIME (any module).
    pub revision: u64,
    /// Index of the last entry that changed RUNTIME rows or node overrides. The node rebuilds its
    /// configuration when this changes.
    pub runtime_index: u64,
    /// Index of the last entry that changed the failover state. Call [`crate::failover::read`]
    /// again when this changes.
    pub failover_index: u64,
    /// The feature level, which limits the operations that entries may contain.
    pub feature_level: u32,
    /// The schema version, which selects the tables: see [`crate::tables::Schema::at`].
    pub schema_version: u32,
}

/// The checks that the proposer runs before it loads MEMORY rows to RUNTIME. The node implements
/// them; they must be pure and fast.
pub trait Validator: Send + Sync + 'static {
    /// Checks all rows of `module` (tables and rows in key order). Warnings are shown to the
    /// client; an error refuses the LOAD.
    ///
    /// # Errors
    /// The first invalid row, naming row and column.
    fn validate(&self, module: &str, tables: &[TableRows]) -> Result<Vec<String>, String>;

    /// Checks that everything that the rows of `module` refer to exists in `referred`: the RUNTIME
    /// rows, after the LOAD, of the modules in
    /// [`refers_to`](crate::tables::ModuleDescription::refers_to). If variables are among them or
    /// in `tables`, `referred` also has `node_overrides`, with `node_id`, `name` and `value`.
    ///
    /// # Errors
    /// The first row that refers to something unknown.
    fn check_references(
        &self,
        _module: &str,
        _tables: &[TableRows],
        _referred: &[TableRows],
    ) -> Result<(), String> {
        Ok(())
    }

    /// Warns of settings that switch each other off, if one of them is in the `loaded` modules.
    /// `runtime` reads any table as it will be after the LOAD.
    fn conflicts(&self, _loaded: &[&str], _runtime: &ReadTable<'_>) -> Vec<String> {
        Vec::new()
    }

    /// Compares a module in RUNTIME before and after a LOAD. Returns warnings.
    ///
    /// # Errors
    /// The first change that needs FORCE.
    fn check_change(&self, _change: &ModuleChange<'_>) -> Result<Vec<String>, String> {
        Ok(Vec::new())
    }

    /// Checks that every build that may be a member at this feature level understands the rows.
    ///
    /// # Errors
    /// The first row that an older build would misread.
    fn check_level(&self, _level: u32, _tables: &[TableRows]) -> Result<(), String> {
        Ok(())
    }

    /// The value to store in place of a clear-text secret (`password`, `attributes`) of a user that
    /// never logs in to a server. `None` = store the secret as it is.
    fn stored_secret(&self, _table: &str, _column: &str, _clear: &str) -> Option<String> {
        None
    }
}

/// A LOAD of a module in which some changes need FORCE.
#[derive(Clone, Copy, Debug)]
pub struct ModuleChange<'a> {
    /// One of [`Self::MODULES`].
    pub module: &'a str,
    /// The module's tables in RUNTIME before the LOAD.
    pub before: &'a [TableRows],
    /// The module's tables after the LOAD.
    pub after: &'a [TableRows],
    /// The tables of the modules that this module refers to. Only warnings depend on them.
    pub referred: &'a [TableRows],
    /// The failover state before the LOAD.
    pub failover: &'a crate::failover::Records,
    /// Whether the operator has said FORCE.
    pub is_forced: bool,
}

impl ModuleChange<'_> {
    /// The modules whose changes are compared.
    pub const MODULES: [&'static str; 4] = [
        "MYSQL SERVERS",
        "MYSQL USERS",
        "PGSQL SERVERS",
        "PGSQL USERS",
    ];
}

/// A [`Validator`] that accepts all rows.
#[derive(Clone, Copy, Debug)]
pub struct AcceptAll;

impl Validator for AcceptAll {
    fn validate(&self, _module: &str, _tables: &[TableRows]) -> Result<Vec<String>, String> {
        Ok(Vec::new())
    }
}

/// Reads a table of RUNTIME, given the names of its module and of the table. Returns `None` if the
/// cluster lacks the table, or the table cannot be read.
pub type ReadTable<'a> = dyn Fn(&str, &str) -> Option<TableRows> + 'a;

/// All rows of one table in one layer, in primary key order.
#[derive(Clone, PartialEq, Debug)]
pub struct TableRows {
    /// Visible name, e.g. `mysql_servers`.
    pub table: String,
    /// Column names in table order.
    pub columns: Vec<String>,
    /// Rows.
    pub rows: Vec<Vec<Value>>,
}
