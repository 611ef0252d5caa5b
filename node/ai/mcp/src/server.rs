//! The state of the MCP server in one worker.

use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_ai_retrieval::RagContext;
use quorumsql_ai_sql::account::Accounts;
use quorumsql_proto::ai::node_client::NodeClient;
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::admission::{Admission, Capacity};
use crate::audit::{Audit, Gauges};
use crate::catalog::Catalog;
use crate::config::Config;
use crate::oauth::{Oauth, Urls};
use crate::services::Services;

/// The configuration, counters and audit queue that all requests share.
pub struct Server {
    /// The configuration in force.
    pub(crate) config: watch::Sender<Arc<Config>>,
    pub(crate) services: Arc<Services>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) audit: Audit,
    /// Apart from `config`, because the issuer's keys outlive a change of other settings.
    oauth: Mutex<Option<Arc<Oauth>>>,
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
            config: watch::Sender::new(config.clone()),
            services: Arc::new(Services {
                node,
                accounts,
                catalog,
                rag,
            }),
            admission: Arc::default(),
            audit,
            oauth: Mutex::default(),
        });
        server.follow_issuer(&config);
        let reporting = server.clone();
        quorumsql_tasks::spawn(async move {
            let gauges = || reporting.gauges();
            reporting
                .audit
                .report(&reporting.services, gauges, records)
                .await;
        });
        server
    }

    /// Puts `config` in force for new requests. Calls end that it kills, or whose token it revokes.
    pub fn update(&self, config: Arc<Config>) {
        self.admission.forget_removed_users(&config);
        self.follow_issuer(&config);
        self.config.send_replace(config);
    }

    /// The OAuth issuer, if one is configured.
    pub(crate) fn oauth(&self) -> Option<Arc<Oauth>> {
        self.oauth.lock().clone()
    }

    fn gauges(&self) -> Gauges {
        Gauges {
            connections: self.admission.used(&Capacity::Connections) as u32,
            issuer_error: self.oauth().map(|oauth| oauth.error()).unwrap_or_default(),
        }
    }

    fn follow_issuer(&self, config: &Config) {
        let settings = &config.settings;
        let urls = Urls::parse(&settings.oauth_issuer, &settings.oauth_resource)
            .inspect_err(|why| tracing::warn!("OAuth is off: {why}"))
            .unwrap_or_default();
        let mut oauth = self.oauth.lock();
        if oauth.as_ref().map(|oauth| &oauth.urls) != urls.as_ref() {
            *oauth = urls.map(|urls| Arc::new(Oauth::start(urls, self.audit.waker())));
            self.audit.wake();
        }
    }
}
