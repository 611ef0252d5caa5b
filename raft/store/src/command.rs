//! What can be asked of consensus, and the three ways in which it answers.

use std::time::Duration;

use quorumsql_proto::log as pb;
use quorumsql_proto::peer::{Blank, change_node::Change};

/// Largest change of one statement or transaction: its old and new rows, encoded.
pub const MAX_CHANGE_BYTES: usize = 64 << 20;

/// 16 random bytes that name a writer (an admin connection, a token, a `ctl` run).
pub type ClientId = [u8; 16];

/// A new [`ClientId`], or another id that must be unique.
///
/// # Errors
/// The system gives no randomness.
pub fn random_id() -> Result<ClientId, String> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)
        .map(|()| id)
        .map_err(|error| format!("no random bytes: {error}"))
}

/// This node's wall clock in milliseconds since 1970, for people and for the expiry of tokens.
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

/// Makes a forwarded write exactly-once: a writer never gives a `seq` to two requests.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct RequestId {
    /// The writer.
    pub client: ClientId,
    /// Counts the writer's requests from 1.
    pub seq: u64,
}

/// The three layers of a module.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Layer {
    /// `main.t`: the cluster's staging area.
    Memory,
    /// Runtime intent, stored as `base_runtime_t`.
    Runtime,
    /// `disk.t`, stored as `disk_t`.
    Disk,
}

/// Through which door a request came, for audit.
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
    /// The word in history and audit.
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

/// Who asks, for history and conflict texts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    /// Admin user.
    pub actor: String,
    /// Door.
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
    /// Bytes that it occupies, roughly.
    pub fn size(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Blob(bytes) => bytes.len(),
            Self::Null | Self::Integer(_) | Self::Real(_) => 8,
        }
    }
}

/// One write.
#[derive(Clone, PartialEq, Debug)]
pub struct Request {
    /// For retries.
    pub id: RequestId,
    /// For audit.
    pub origin: Origin,
    /// What to do.
    pub op: Op,
    /// How long the caller waits; the answer after it is `Unknown` or `Rejected`, never silence.
    pub timeout: Duration,
}

/// What a write does.
#[derive(Clone, PartialEq, Debug)]
pub enum Op {
    /// One INSERT, UPDATE, DELETE or REPLACE on MEMORY or `disk.` tables, executed on the leader.
    Sql {
        /// The statement in SQLite's dialect; qualified names (`main.t`, `disk.t`) as the user wrote them.
        text: String,
        /// Bound parameters, for prepared statements.
        params: Vec<Value>,
        /// The text for history, secrets masked.
        masked: String,
    },
    /// `LOAD` and `SAVE`: one entry for all named modules.
    LayerCopy(LayerCopy),
    /// The steps and conditions of a transaction, from [`crate::Draft::into_commit`].
    Commit(bytes::Bytes),
    /// Commits the next batch of a feed. [`Committed::affected`] is its number.
    FeedAppend(pb::FeedAppend),
    /// Removes the oldest batches of a feed.
    FeedCut(pb::FeedCut),
    /// Stores or removes a curated row. [`Committed::last_insert_id`] is its id, and
    /// [`Committed::affected`] its version.
    Curate(pb::Curate),
    /// `SET NODE id name=value`, or per-node variables: a row of `node_overrides`; `None` removes it.
    NodeOverride {
        /// Whose override.
        node_id: u64,
        /// Variable.
        name: String,
        /// New value.
        value: Option<String>,
    },
    /// Stores the hash of a join token.
    JoinToken {
        /// SHA-256 of the 32 secret bytes.
        sha256: [u8; 32],
        /// `true` = the joiner may be promoted to voter.
        voter: bool,
        /// Wall clock of expiry, milliseconds since 1970.
        expires_ms: u64,
    },
    /// Stores the hash of an MCP token, or revokes one.
    McpToken(pb::McpToken),
    /// Brings what the members' build knows and the cluster does not have yet.
    FinalizeUpgrade {
        /// The feature level that the asked node's build knows; refused unless all members do.
        level: u32,
    },
    /// Changes the role or the key of a member.
    ChangeNode {
        /// Its id.
        node_id: u64,
        /// What changes.
        change: NodeChange,
    },
    /// Takes a member, dead or alive, out of the cluster for ever.
    RemoveNode {
        /// Its id, which is never given again.
        node_id: u64,
        /// Also when a quorum of the remaining voters does not answer.
        force: bool,
    },
}

/// What can change about a member. The entry decides; the leader changes the membership afterwards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeChange {
    /// A learner gets a vote once it has caught up.
    Promote,
    /// A voter becomes a learner.
    Demote,
    /// A learner takes the place of the voter with this id, which is removed.
    Replace(u64),
    /// The hash of its key, followed by that of the next one during a rotation.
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
    /// Only the rows whose first key column is this text: one user, one variable.
    pub only: Option<String>,
    /// Source.
    pub from: Layer,
    /// Target.
    pub to: Layer,
    /// `IF REVISION n`: refused unless this is the module's runtime revision.
    pub if_revision: Option<u64>,
    /// Validate and report, propose nothing.
    pub dry_run: bool,
    /// Allows a non-empty runtime table to become empty.
    pub force: bool,
    /// `COMMENT '…'`, for history.
    pub comment: String,
    /// For each module: the `memory_index` that this connection has seen; `None` = as of now (never conflicts).
    pub seen: Vec<Option<u64>>,
    /// What to do when MEMORY was changed by another connection since `seen` (`admin-edit_conflicts`).
    pub conflicts: EditConflicts,
}

impl LayerCopy {
    /// The feature level that brought `only`.
    pub const LEVEL_OF_ONLY: u32 = 4;
}

/// `admin-edit_conflicts`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EditConflicts {
    /// Executed with a warning.
    Warn,
    /// Refused, 1213 / 40001.
    Error,
    /// As ProxySQL.
    Off,
}

/// How a write ended. Nothing turns `Unknown` into either of the others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// A quorum has it, and this node has applied it (unless `live` is false).
    Committed(Committed),
    /// It has no effect and never will.
    Rejected(Rejection),
    /// No answer in time; it may still be applied. The text is for the client.
    Unknown(Rejection),
}

/// Leadership that was handed over.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transferred {
    /// Who leads now.
    pub new_leader: u64,
    /// From the request at the old leader until another node led.
    pub took: Duration,
}

/// A committed write.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Committed {
    /// Log index; for a statement that changed nothing the applied index at which it was executed.
    pub index: u64,
    /// Revision of RUNTIME after it, where it changed RUNTIME.
    pub revision: Option<u64>,
    /// True affected rows; 0 for LOAD and SAVE.
    pub affected: u64,
    /// rowid of the last INSERT; 0 = none.
    pub last_insert_id: i64,
    /// e.g. `revision 1842, 3 rows changed in mysql_servers`.
    pub info: String,
    /// Warnings for SHOW WARNINGS / NOTICE.
    pub warnings: Vec<String>,
    /// Whether this node's RUNTIME objects already follow it.
    pub live: bool,
    /// `(module, memory_index)` of each module of whose MEMORY this write changed rows: the connection's new `seen`.
    pub memory: Vec<(String, u64)>,
}

/// A refusal in both dialects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejection {
    /// MySQL error number.
    pub mysql_code: u16,
    /// MySQL SQLSTATE.
    pub mysql_state: String,
    /// PostgreSQL SQLSTATE.
    pub pgsql_state: String,
    /// What, why, and what to do. For people: programs go by the codes and by `kind`.
    pub message: String,
    /// The cause, where the codes do not tell it.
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

/// What a read may say about itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadMark {
    /// This node's applied index, at or after the confirmed one.
    pub applied_index: u64,
    /// Set when the read is local because no leader confirmed.
    pub warning: Option<String>,
}

/// Published after each applied batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Applied {
    /// Applied index.
    pub index: u64,
    /// Revision of RUNTIME (any module).
    pub revision: u64,
    /// Index of the last entry that changed RUNTIME rows or node overrides: rebuild when it moves.
    pub runtime_index: u64,
    /// Index of the last entry that changed the state of failover: [`crate::failover::read`] it again when it moves.
    pub failover_index: u64,
    /// What entries may hold.
    pub feature_level: u32,
    /// Which tables there are: [`crate::tables::Schema::at`].
    pub schema_version: u32,
}

/// What the proposer asks before it publishes MEMORY rows to RUNTIME: implemented by `node`, pure, fast.
pub trait Validator: Send + Sync + 'static {
    /// Checks all rows of `module` (tables and rows in key order). Warnings are shown to the client; an error refuses the LOAD.
    ///
    /// # Errors
    /// The first invalid row, naming row and column.
    fn validate(&self, module: &str, tables: &[TableRows]) -> Result<Vec<String>, String>;

    /// Checks that what the rows of `module` name exists in `referred`: the RUNTIME rows, after the
    /// LOAD, of the modules that it [refers to](crate::tables::ModuleDescription::refers_to).
    ///
    /// # Errors
    /// The first row that names something unknown.
    fn check_references(
        &self,
        _module: &str,
        _tables: &[TableRows],
        _referred: &[TableRows],
    ) -> Result<(), String> {
        Ok(())
    }

    /// Checks that every build which may be a member at this feature level knows what the rows mean.
    ///
    /// # Errors
    /// The first row that an older build would misread.
    fn check_level(&self, _level: u32, _tables: &[TableRows]) -> Result<(), String> {
        Ok(())
    }

    /// What is stored in place of a secret in clear (`password`, `attributes`) of a user that never logs in to a server; `None` = the
    /// secret itself.
    fn stored_secret(&self, _table: &str, _column: &str, _clear: &str) -> Option<String> {
        None
    }
}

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
