//! `quorumsql ai-worker`: follows its node's configuration, and serves until the node is gone.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use quorumsql_proto::ai::{self, node_client::NodeClient};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};

use crate::catalog::Catalog;
use crate::mcp::{Admission, Audit, Config, listener};
use crate::rag::{Rag, peers};
use crate::sql::Accounts;

/// The largest message from the node. A configuration has all users, tokens and rules.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// What all calls share.
pub struct Worker {
    /// The connection to the node, for any of its services.
    pub channel: Channel,
    /// The configuration in force.
    pub config: watch::Receiver<Arc<Config>>,
    /// Which targets have an account that only reads.
    pub accounts: Arc<Accounts>,
    /// What is known about the targets' schemas.
    pub catalog: Arc<Catalog>,
    /// Retrieval.
    pub rag: Rag,
    pub(crate) admission: Arc<Admission>,
    pub(crate) audit: Audit,
}

impl Worker {
    /// A client of the node's own service.
    pub fn node(&self) -> NodeClient<Channel> {
        node_client(&self.channel)
    }
}

fn node_client(channel: &Channel) -> NodeClient<Channel> {
    NodeClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES)
}

/// Serves on `listeners` for as long as the node at `node_socket` sends its configuration.
/// The node brings questions to `questions`.
pub async fn run(
    node_socket: PathBuf,
    questions: UnixListener,
    listeners: Vec<std::net::TcpListener>,
) -> anyhow::Result<()> {
    let channel = Endpoint::try_from(format!("unix://{}", node_socket.display()))?
        .connect()
        .await
        .with_context(|| format!("cannot reach the node at {}", node_socket.display()))?;
    let mut node = node_client(&channel);
    let mut updates = node.watch(ai::WatchRequest {}).await?.into_inner();
    let first = updates
        .message()
        .await?
        .context("the node sent no configuration")?;
    let (configs, config) = watch::channel(Arc::new(Config::new(first)));
    let (audit, records) = Audit::new();
    let accounts = Arc::new(Accounts::default());
    let catalog = Catalog::start(channel.clone(), &configs.borrow().data_dir);
    let worker = Arc::new(Worker {
        rag: Rag::new(&channel, &config),
        catalog,
        channel,
        config,
        accounts,
        admission: Arc::default(),
        audit,
    });
    worker.accounts.update(&configs.borrow().targets);
    tokio::spawn(Audit::report(worker.clone(), records));
    Rag::start(&worker);
    tokio::spawn(peers::serve(worker.clone(), questions));
    for socket in listeners {
        tokio::spawn(listener::accept(
            worker.clone(),
            TcpListener::from_std(socket)?,
        ));
    }
    loop {
        let serial = configs.borrow().node.serial;
        if node.confirm(ai::ConfirmRequest { serial }).await.is_err() {
            return Ok(());
        }
        let Ok(Some(update)) = updates.message().await else {
            return Ok(());
        };
        let config = Arc::new(Config::new(update));
        worker.accounts.update(&config.targets);
        worker.admission.forget_others(&config);
        configs.send_replace(config.clone());
        worker.rag.update(&config);
    }
}
