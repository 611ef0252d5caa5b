//! The catalog: what is known about each target's schema, the same on every node.
//!
//! A *harvest* is what `discovery.run_static` has read from a server. Each is one batch of its
//! target's feed. An *entry* is what an agent has written about a schema; each is a curated row of
//! the log, and names objects by schema and name, so that it outlives harvests. `mcp_catalog.db` is
//! this node's searchable copy of both, and can be made again at any time.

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
    /// The targets that this node is harvesting, with the id of the run once it has one.
    harvesting: Mutex<HashMap<String, Option<u64>>>,
    /// When the next harvest may begin.
    next_harvest: Mutex<Instant>,
    /// Held while entries are embedded.
    embedding: Arc<tokio::sync::Mutex<()>>,
}

impl Catalog {
    /// Begins to follow the cluster. The copy is kept in the folder `ai` of `data_dir`.
    pub(crate) fn start(channel: Channel, data_dir: &Path) -> Arc<Self> {
        let catalog = Arc::new(Self {
            replica: Replica::new(channel, data_dir.join("ai/mcp_catalog.db")),
            harvesting: Mutex::default(),
            next_harvest: Mutex::new(Instant::now()),
            embedding: Arc::default(),
        });
        let following = catalog.clone();
        tokio::spawn(async move { following.replica.follow().await });
        catalog
    }
}
