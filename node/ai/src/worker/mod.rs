//! Starts retrieval and the MCP server, and hands them each configuration that the node sends.
//!
//! The worker confirms each configuration once it is in force. A LOAD or an `MCP TOKEN` statement
//! waits for that confirmation; no other change on the node waits for the worker.

pub(crate) mod child;
mod questions;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use quorumsql_ai_mcp::{Config, Server, accept, load};
use quorumsql_ai_retrieval::Retrieval;
use quorumsql_ai_retrieval::config::RagConfig;
use quorumsql_ai_sql::account::Accounts;
use quorumsql_proto::ai::{self, node_client::NodeClient};
use tokio::net::{TcpListener, UnixListener};
use tonic::transport::Endpoint;

pub use self::child::{WorkerArgs, run};

/// The largest message from the node. A configuration has all users, tokens and rules.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

/// Serves MCP clients on `listeners` and the node's questions on `questions`, for as long as the
/// node at `node_socket` sends its configuration.
async fn serve(
    node_socket: PathBuf,
    questions: UnixListener,
    listeners: Vec<std::net::TcpListener>,
) -> anyhow::Result<()> {
    let channel = Endpoint::try_from(format!("unix://{}", node_socket.display()))?
        .connect()
        .await
        .with_context(|| format!("cannot reach the node at {}", node_socket.display()))?;
    let mut node = NodeClient::new(channel.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let mut updates = node.watch(ai::WatchRequest {}).await?.into_inner();
    let first = updates
        .message()
        .await?
        .context("the node sent no configuration")?;
    let mut config = Arc::new(load::config(first));
    let accounts = Arc::new(Accounts::default());
    accounts.update(&config.targets);
    let retrieval = Arc::new(Retrieval::start(
        channel.clone(),
        &config.data_dir,
        accounts.clone(),
        rag_config(&config),
    ));
    let mcp = Server::start(
        channel,
        node.clone(),
        accounts.clone(),
        retrieval.context(),
        config.clone(),
    );
    quorumsql_tasks::spawn(questions::serve(retrieval.clone(), questions));
    for socket in listeners {
        quorumsql_tasks::spawn(accept(mcp.clone(), TcpListener::from_std(socket)?));
    }
    loop {
        let serial = config.node.serial;
        if node.confirm(ai::ConfirmRequest { serial }).await.is_err() {
            return Ok(());
        }
        let Ok(Some(update)) = updates.message().await else {
            return Ok(());
        };
        config = Arc::new(load::config(update));
        accounts.update(&config.targets);
        mcp.update(config.clone());
        retrieval.update(rag_config(&config));
    }
}

fn rag_config(config: &Config) -> RagConfig {
    let rag = config.node.rag.as_ref();
    rag.map(|rag| RagConfig::new(rag, &config.targets))
        .unwrap_or_default()
}
