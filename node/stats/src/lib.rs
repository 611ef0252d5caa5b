//! This node's statistics, under ProxySQL's names (docs/operate/monitoring.md).
//!
//! ```text
//! data plane, monitor, process ─► figures ─┬─► tables ─► admin SQL
//!                                          ├─► /metrics
//! other nodes ─► members ─► tables         └─► sampler ─► history (stats.db) ─► day
//! servers' lock waits, members' sessions ─► locks ─► tables, problems
//! all of them ─► problems ─► console, `ctl status`, `stats_problems`, /metrics
//! ```
//! Nothing here is replicated. A value that is not measured is absent or NULL.
#![forbid(unsafe_code)]

pub mod audit;
pub mod checksums;
pub mod day;
pub mod digest_period;
pub mod events;
pub mod excerpt;
pub mod figures;
pub mod firewall;
pub mod history;
pub mod locks;
pub mod masking;
pub mod mcp;
pub mod members;
pub mod peaks;
pub mod problems;
mod processes;
pub mod rag;
pub mod resources;
pub mod sampler;
mod server_list;
pub mod servers;
pub mod spelling;
pub mod tables;
pub mod traffic;
pub mod views;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use quorumsql_config::{HostgroupId, Protocol, ServerAddress};
use quorumsql_dataplane::DataPlane;
use quorumsql_host::dumps::Dumps;
use quorumsql_host::lifecycle::Lifecycle;
use quorumsql_monitor::Monitor;
use quorumsql_observe::stats::PoolRow;
use quorumsql_raft::Consensus;
use tokio::runtime::Handle;

use crate::audit::Audit;
use history::HistoryFile;

/// Both protocols, in the order of [`Protocol::index`].
pub const PROTOCOLS: [Protocol; 2] = [Protocol::Mysql, Protocol::Pgsql];

/// The sources of all statistics of this node.
pub struct Statistics {
    consensus: Consensus,
    dataplane: DataPlane,
    monitor: Monitor,
    life: Arc<Lifecycle>,
    data_dir: PathBuf,
    /// The control plane's runtime.
    control: Handle,
    /// The pool counters of each protocol at the last read of the `_reset` table. The real counters
    /// are never reset, because `/metrics` needs them.
    pools_at_reset: [Mutex<BTreeMap<(HostgroupId, ServerAddress), PoolRow>>; 2],
    /// The dumped query events of each protocol.
    events: [events::DumpedEvents; 2],
    /// `stats.db`, with the tables of `stats_history`.
    pub history: HistoryFile,
    /// Writes core dumps and memory profiles.
    pub dumps: Dumps,
    /// The logins and commands on this node. Other members can fetch these events; stats accounts
    /// cannot read them.
    pub audit: Audit,
    /// Calls of the MCP server.
    pub mcp: mcp::McpStats,
    /// The sources of retrieval.
    pub rag: rag::RagStats,
    /// Why the node does not listen on all addresses of its `*-interfaces`.
    pub interfaces_error: Mutex<Option<String>>,
    /// The configuration files that this node has refused lately.
    pub config_refusals: problems::ConfigRefusals,
    problems: problems::Board,
    /// The servers on which this node has slow statements.
    locks: Mutex<BTreeMap<(Protocol, ServerAddress), locks::Watched>>,
    /// The peaks and errors that `stats.db` does not have yet.
    peaks: Mutex<peaks::Recorder>,
    /// When each protocol's digests were last discarded, or else the start, in Unix seconds.
    digests_since: Mutex<[i64; 2]>,
    /// Builds this node's rows for the web console.
    views: std::sync::OnceLock<views::ViewSource>,
    /// Answers the commands of PgBouncer's console that other members forward.
    pub pgbouncer: std::sync::OnceLock<members::PrefixHandler>,
    /// Runs the checks that `ctl setup` and `ctl doctor` request through other members.
    pub setup: std::sync::OnceLock<members::PrefixHandler>,
}

impl Statistics {
    /// Starts answering the other members. Must be called on the control plane's runtime.
    pub fn start(
        consensus: Consensus,
        dataplane: DataPlane,
        monitor: Monitor,
        life: Arc<Lifecycle>,
        data_dir: &Path,
    ) -> Arc<Self> {
        let control = Handle::current();
        let history = HistoryFile::new(data_dir.join("stats.db"), tables::history_tables());
        let statistics = Arc::new(Self {
            consensus,
            dataplane,
            monitor,
            life,
            data_dir: data_dir.into(),
            control,
            pools_at_reset: Default::default(),
            events: Default::default(),
            history,
            dumps: Dumps::new(data_dir),
            audit: Audit::default(),
            mcp: mcp::McpStats::default(),
            rag: rag::RagStats::default(),
            interfaces_error: Mutex::default(),
            config_refusals: problems::ConfigRefusals::default(),
            problems: Default::default(),
            locks: Mutex::default(),
            peaks: Mutex::default(),
            digests_since: Mutex::new([sampler::now(); 2]),
            views: Default::default(),
            pgbouncer: std::sync::OnceLock::new(),
            setup: std::sync::OnceLock::new(),
        });
        statistics.answer_members();
        statistics
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}
