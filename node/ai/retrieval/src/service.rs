//! Starts the parts of retrieval, and routes the node's questions to them.

use std::path::Path;
use std::sync::Arc;

use quorumsql_ai_sql::account::Accounts;
use quorumsql_proto::ai::Topic;
use quorumsql_tasks::BoxFuture;
use tokio::sync::watch;
use tonic::Status;
use tonic::transport::Channel;

use crate::check::Checker;
use crate::config::RagConfig;
use crate::context::RagContext;
use crate::control::{self, Runs};
use crate::copy::Copies;
use crate::embed::{Embedder, watch_endpoints};
use crate::ingest::Ingest;
use crate::peers::{decode, encode};
use crate::replica::Replica;
use crate::{nearest, query};

/// Retrieval in one worker.
pub struct Retrieval {
    rag: Arc<RagContext>,
    configs: watch::Sender<Arc<RagConfig>>,
    ingest: Arc<Ingest>,
    copies: Arc<Copies>,
    runs: Runs,
}

impl Retrieval {
    /// Begins to apply the feeds to the stores in `data_dir` and, on the leader, to index the
    /// sources. `channel` is the connection to the node.
    pub fn start(
        channel: Channel,
        data_dir: &Path,
        accounts: Arc<Accounts>,
        config: RagConfig,
    ) -> Self {
        let (configs, config) = watch::channel(Arc::new(config));
        let copies = Arc::new(Copies::new(data_dir));
        let rag = Arc::new(RagContext {
            replica: Replica::start(channel.clone(), data_dir, config.clone()),
            checker: Checker::default(),
            embedder: Embedder::default(),
            channel,
            config,
            accounts,
        });
        let ingest = Arc::new(Ingest::new(rag.clone()));
        quorumsql_tasks::spawn(copies.clone().sweep());
        quorumsql_tasks::spawn(ingest.clone().supervise());
        quorumsql_tasks::spawn(watch_endpoints(rag.clone()));
        Self {
            rag,
            configs,
            ingest,
            copies,
            runs: Runs::default(),
        }
    }

    /// The handle that searches and status requests need.
    pub fn context(&self) -> Arc<RagContext> {
        self.rag.clone()
    }

    /// Puts `config` in force. Tasks wake only if it differs from the previous configuration.
    pub fn update(&self, config: RagConfig) {
        if config != *self.rag.current() {
            self.configs.send_replace(Arc::new(config));
        }
    }

    /// Answers a question of this worker's node or of another member.
    ///
    /// # Errors
    /// The status that the asking side receives; `UNIMPLEMENTED` for an unknown topic.
    pub fn answer<'a>(
        &'a self,
        topic: Topic,
        body: &'a [u8],
    ) -> BoxFuture<'a, Result<Vec<u8>, Status>> {
        Box::pin(async move {
            let Self {
                rag, ingest, runs, ..
            } = self;
            match topic {
                Topic::Copy => self.copies.answer(decode(body)?).await,
                Topic::Nearest => nearest::answer(rag, body).await,
                Topic::Search => query::answer_peer(rag, body).await,
                Topic::Indexing => encode(&control::indexing(rag, ingest).await?),
                Topic::Status => encode(&control::sources(rag, |_| true).await?),
                Topic::StartIngest => encode(&runs.start(rag, ingest, &decode(body)?).await?),
                Topic::GetIngest => encode(&runs.follow(&decode(body)?).await?),
                Topic::Query => encode(&control::query(rag, decode(body)?).await?),
                Topic::Reindex => {
                    ingest.reindex(decode(body)?);
                    Ok(Vec::new())
                }
                other => Err(Status::unimplemented(other.as_str_name())),
            }
        })
    }
}
