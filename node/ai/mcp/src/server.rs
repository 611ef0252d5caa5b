//! The state of the MCP server in one worker.

use std::sync::Arc;

use quorumsql_ai_retrieval::RagContext;
use quorumsql_ai_sql::account::Accounts;
use quorumsql_proto::ai::node_client::NodeClient;
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::admission::Admission;
use crate::audit::Audit;
use crate::catalog::Catalog;
use crate::config::Config;
use crate::services::Services;

/// The configuration, counters and audit queue that all requests share.
pub struct Server {
    /// The configuration in force.
    pub(crate) config: watch::Sender<Arc<Config>>,
    pub(crate) services: Arc<Services>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) audit: Audit,
}

impl Server {
    /// Begins to follow the catalog and to report calls. `channel` is the connection to the node,
    /// and `node` a client of the node's own service on that connection.
    pub fn start(
        channel: Channel,
        node: NodeClient<Channel>,
        accounts: Arc<Accounts>,
        rag: Arc<RagContext>,
        config: Arc<Config>,
    ) -> Arc<Self> {
        let (audit, records) = Audit::new();
        let catalog = Catalog::start(channel, &config.data_dir);
        let server = Arc::new(Self {
            config: watch::Sender::new(config),
            services: Arc::new(Services {
                node,
                accounts,
                catalog,
                rag,
            }),
            admission: Arc::default(),
            audit,
        });
        let reporting = server.clone();
        tokio::spawn(async move {
            let Self {
                audit,
                services,
                admission,
                ..
            } = &*reporting;
            audit.report(services, admission, records).await;
        });
        server
    }

    /// Puts `config` in force for new requests. Calls end that it kills, or whose token it revokes.
    pub fn update(&self, config: Arc<Config>) {
        self.admission.forget_removed_users(&config);
        self.config.send_replace(config);
    }
}
