//! The catalog: what is known about each target's schema, the same on every node.
//!
//! A *harvest* is what `discovery.run_static` has read from a server. Each is one batch of its
//! target's feed. An *entry* is what an agent has written about a schema; each is a curated row of
//! the log, and names objects by schema and name, so that it outlives harvests. `mcp_catalog.db` is
//! this node's searchable copy of both, and can be made again at any time.

mod discovery;
mod entry;
mod harvest;
mod meaning;
mod prompts;
mod relationship;
mod replica;
mod store;
mod tools;
pub(crate) mod words;

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::transport::Channel;

pub use self::prompts::PROMPTS;
use self::replica::Replica;
pub use self::tools::{RESOURCES, TOOLS};

/// The catalog of this worker.
pub struct Catalog {
    replica: Replica,
    /// The targets that this node is harvesting, with the id of the run once it has one.
    harvesting: Mutex<HashMap<String, Option<u64>>>,
    /// When the next harvest may begin.
    next_harvest: Mutex<Instant>,
    /// Held while entries are embedded.
    embedding: Arc<tokio::sync::Mutex<()>>,
}

impl Catalog {
    /// Begins to follow the cluster. The copy is kept in the folder `ai` of `data_dir`.
    pub fn start(channel: Channel, data_dir: &Path) -> Arc<Self> {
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

/// Milliseconds since 1970.
fn now_ms() -> u64 {
    let elapsed = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
