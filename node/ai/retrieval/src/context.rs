//! What indexing, searches and the operators' requests share in one worker.

use std::sync::Arc;

use quorumsql_ai_sql::account::Accounts;
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::check::Checker;
use crate::config::RagConfig;
use crate::embed::Embedder;
use crate::replica::Replica;

/// The configuration, stores and models of one worker, and its connection to the node.
pub struct RagContext {
    /// The clients of the embedding models.
    pub embedder: Embedder,
    /// The connection to the node, for any of its services.
    pub(crate) channel: Channel,
    /// The configuration in force. Receivers wake only when it has changed.
    pub(crate) config: watch::Receiver<Arc<RagConfig>>,
    /// The checks of the targets' accounts. A table is read only after its account has passed.
    pub(crate) accounts: Arc<Accounts>,
    /// Compares hits with their rows.
    pub(crate) checker: Checker,
    /// This node's stores.
    pub(crate) replica: Arc<Replica>,
}

impl RagContext {
    /// The configuration in force.
    #[must_use]
    pub fn current(&self) -> Arc<RagConfig> {
        self.config.borrow().clone()
    }
}
