//! Retrieval over rows of MySQL and PostgreSQL.
//!
//! The leader's worker reads each source, and appends what has changed to the source's feed. Every
//! worker applies the feeds to stores of its own, and searches those.

pub mod batch;
pub mod binlog;
pub mod config;
pub mod control;
pub mod copy;
pub mod embed;
pub mod ingest;
pub mod nearest;
pub mod peers;
pub mod replica;
pub mod search;
mod sink;
pub mod store;
pub mod tools;

use std::sync::Arc;

use tokio::sync::watch;
use tonic::transport::Channel;

use self::config::RagConfig;
use self::replica::Replica;
use crate::mcp::Config;
use crate::worker::Worker;

/// The parts of retrieval in one worker.
pub struct Rag {
    /// The configuration in force. Receivers wake only when it has changed.
    pub config: watch::Receiver<Arc<RagConfig>>,
    /// This node's stores.
    pub replica: Arc<Replica>,
    /// The models.
    pub embedder: embed::Embedder,
    /// The sources that this worker indexes.
    pub ingest: ingest::Ingest,
    configs: watch::Sender<Arc<RagConfig>>,
    copies: copy::Copies,
    runs: control::Runs,
}

impl Rag {
    /// Makes the parts. `node` has the rest of the configuration, such as the data directory.
    pub(crate) fn new(channel: &Channel, node: &watch::Receiver<Arc<Config>>) -> Self {
        let first = node.borrow().clone();
        let (configs, config) = watch::channel(Arc::new(parse(&first)));
        Self {
            copies: copy::Copies::new(&first.data_dir),
            replica: Replica::start(channel.clone(), &first.data_dir, config.clone()),
            embedder: embed::Embedder::default(),
            ingest: ingest::Ingest::default(),
            runs: control::Runs::default(),
            config,
            configs,
        }
    }

    /// Starts the tasks that need the whole worker.
    pub(crate) fn start(worker: &Arc<Worker>) {
        tokio::spawn(copy::sweep(worker.clone()));
        tokio::spawn(ingest::supervise(worker.clone()));
    }

    /// The configuration in force.
    #[must_use]
    pub fn current(&self) -> Arc<RagConfig> {
        self.config.borrow().clone()
    }

    /// Takes over a new configuration of the node.
    pub(crate) fn update(&self, node: &Config) {
        let next = parse(node);
        if next != *self.current() {
            self.configs.send_replace(Arc::new(next));
        }
    }
}

fn parse(node: &Config) -> RagConfig {
    let rag = node.node.rag.as_ref();
    rag.map(|rag| RagConfig::new(rag, &node.targets))
        .unwrap_or_default()
}
