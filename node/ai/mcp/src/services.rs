//! What tools work with.

use std::sync::Arc;

use quorumsql_ai_retrieval::RagContext;
use quorumsql_ai_sql::account::Accounts;
use quorumsql_proto::ai::node_client::NodeClient;
use tonic::transport::Channel;

use crate::catalog::Catalog;

/// The parts of the worker that all calls share.
pub(crate) struct Services {
    /// A client of the node's own service.
    pub(crate) node: NodeClient<Channel>,
    /// The checks of the targets' accounts.
    pub(crate) accounts: Arc<Accounts>,
    /// The harvested schemas, and what agents have written about them.
    pub(crate) catalog: Arc<Catalog>,
    /// Retrieval's stores and models.
    pub(crate) rag: Arc<RagContext>,
}
