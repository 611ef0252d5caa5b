//! The catalog: each target's harvested schemas and what agents have written about them, the same
//! on every node.
//!
//! A *harvest* is what `discovery.run_static` has read from a server. An *entry* is what an agent
//! has written about a schema. An entry names objects by schema and name, so it outlives harvests.
//!
//! # The life of a harvest
//!
//! 1. **Read.** Any node's worker reads a target's schemas (`discovery`), and hands them to its
//!    node as one batch of the target's *feed*.
//! 2. **Ship.** The node (`node/ai/src/feeds`) puts the batch's file on the disks of a majority,
//!    then proposes its number and hash to Raft. A feed does not know what its batches contain.
//! 3. **Apply.** Each worker loads committed batches into its `mcp_catalog.db` (`replica`). The
//!    node fetches a missing file from a peer. If no member has the file, as after a restore, the
//!    feed is cut.
//! 4. **Curate.** Entries are small, so they are in the Raft log itself, as *curated rows* without
//!    layers or history. Workers copy them by log index.
//! 5. **Search.** A call first waits for the leader's read index, or without a leader uses what its
//!    node knows (`tools::catalog::view`). `mcp_catalog.db` is only a copy, and is rebuilt when in
//!    doubt.

pub(crate) mod discovery;
pub(crate) mod entry;
pub(crate) mod harvest;
pub(crate) mod relationship;
pub(crate) mod replica;
pub(crate) mod semantic;
pub(crate) mod store;
pub(crate) mod words;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;

use self::replica::Replica;

/// The catalog of this worker.
pub(crate) struct Catalog {
    pub(crate) replica: Replica,
    /// The targets that this node is harvesting, each with the run's id once the id is known.
    harvesting: Mutex<HashMap<String, Option<u64>>>,
    /// When the next harvest may begin.
    next_harvest: Mutex<Instant>,
    /// Held while entries are embedded.
    embedding: Arc<tokio::sync::Mutex<()>>,
}

impl Catalog {
    /// Begins to copy what the cluster commits. The copy is kept in the folder `ai` of `data_dir`.
    pub(crate) fn start(channel: Channel, data_dir: &Path) -> Arc<Self> {
        let catalog = Arc::new(Self {
            replica: Replica::new(channel, data_dir.join("ai/mcp_catalog.db")),
            harvesting: Mutex::default(),
            next_harvest: Mutex::new(Instant::now()),
            embedding: Arc::default(),
        });
        let following = catalog.clone();
        quorumsql_tasks::spawn(async move { following.replica.follow().await });
        catalog
    }
}
