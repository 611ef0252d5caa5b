//! The state that all admin sessions of this process share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumsql_dataplane::DataPlane;
use quorumsql_raft::{Consensus, DraftReader};
use quorumsql_sql::engine::{EngineError, limit};
use quorumsql_sql::{Face, Login, SqlError};
use quorumsql_stats::audit::Audit;
use quorumsql_store::command::{Channel, Origin};
use rusqlite::Connection;

use super::drafts::Drafts;
use super::error::{engine_error, handler_error, sql_error};
use super::local::LocalTables;
use super::progress::RunningChanges;
use super::readers::IdleReaders;
use super::running::{Owner, Running};
use super::variables::{Layered, effective};

/// The time limit of a reading statement.
const READ_TIME: std::time::Duration = std::time::Duration::from_secs(60);

/// The variables in force on this node, as of `runtime_index`.
#[derive(Debug, Default)]
struct CachedVariables {
    runtime_index: u64,
    values: Arc<BTreeMap<String, String>>,
}

/// The handles through which admin sessions reach the rest of the node.
pub struct Context {
    /// Takes writes, and gives access to the replicated tables.
    pub consensus: Consensus,
    /// The source of counters, sessions and the configuration in force.
    pub dataplane: DataPlane,
    /// The state and commands of this node that are not replicated.
    pub facts: Arc<dyn LocalTables>,
    /// `[node] import_dir`.
    pub import_dir: PathBuf,
    /// The reading statements that run now.
    pub(crate) running: Running,
    /// The open transactions.
    pub(crate) drafts: Drafts,
    /// Changes that are under way.
    pub(crate) progress: RunningChanges,
    /// Records logins and commands on this node.
    pub audit: Audit,
    readers: IdleReaders,
    variables: Mutex<Option<CachedVariables>>,
}

impl Context {
    /// Creates the context without reading any table.
    pub fn new(
        consensus: Consensus,
        dataplane: DataPlane,
        facts: Arc<dyn LocalTables>,
        import_dir: PathBuf,
    ) -> Self {
        Self {
            consensus,
            dataplane,
            audit: facts.statistics().audit.clone(),
            facts,
            import_dir,
            running: Running::default(),
            drafts: Drafts::default(),
            progress: RunningChanges::default(),
            readers: IdleReaders::default(),
            variables: Mutex::new(None),
        }
    }

    /// The client's identity for history and audit.
    pub fn origin(&self, login: &Login) -> Origin {
        let channel = match login.face {
            Face::Mysql => Channel::Mysql,
            Face::Pgsql => Channel::Pgsql,
        };
        Origin {
            actor: login.user.clone(),
            channel,
            node: self.consensus.identity().node_id,
            client_addr: login.peer.to_string(),
        }
    }

    /// Runs `work` with a read-only connection on a blocking thread. Dropping the future interrupts `work`, and so does
    /// a KILL or cancel request for `owner`.
    pub async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        owner: Option<Owner>,
        work: impl FnOnce(&Self, &mut Connection) -> Result<T, EngineError> + Send + 'static,
    ) -> Result<T, SqlError> {
        self.read_in(None, owner, work).await
    }

    /// Like [`Self::read`], but on the tables of the transaction `draft` if there is one.
    pub(crate) async fn read_in<T: Send + 'static>(
        self: &Arc<Self>,
        draft: Option<DraftReader>,
        owner: Option<Owner>,
        work: impl FnOnce(&Self, &mut Connection) -> Result<T, EngineError> + Send + 'static,
    ) -> Result<T, SqlError> {
        let mut place = self
            .running
            .enter(owner)
            .await
            .ok_or_else(|| handler_error("the server is shutting down"))?;
        let context = Arc::clone(self);
        let flag = place.flag();
        let permit = place.take_permit();
        let task = quorumsql_tasks::spawn_blocking(move || {
            let _permit = permit;
            let mut connection = match &draft {
                Some(draft) => draft.connect()?,
                None => context
                    .readers
                    .take()
                    .map_or_else(|| context.consensus.reader(), Ok)?,
            };
            limit(&mut connection, READ_TIME, flag)?;
            let result = work(&context, &mut connection);
            if result.is_ok() && draft.is_none() {
                context.readers.release(connection);
            }
            result
        });
        match task.await {
            Ok(result) => result.map_err(|error| {
                let newer = self.consensus.schema().explain(&error.to_string());
                newer.map_or_else(|| engine_error(&error), sql_error)
            }),
            Err(error) => {
                tracing::error!(%error, "admin statement failed");
                Err(handler_error("internal error, see the log of this node"))
            }
        }
    }

    /// The variables in force on this node: RUNTIME, then the node's overrides and own values. Cached until RUNTIME
    /// changes.
    pub async fn variables(self: &Arc<Self>) -> Result<Arc<BTreeMap<String, String>>, SqlError> {
        let runtime_index = self.consensus.watch().borrow().runtime_index;
        if let Some(cached) = self
            .variables
            .lock()
            .as_ref()
            .filter(|cached| cached.runtime_index == runtime_index)
        {
            return Ok(Arc::clone(&cached.values));
        }
        let values = Arc::new(
            self.read(None, |context, connection| {
                effective(context, connection, Layered::Runtime)
            })
            .await?,
        );
        *self.variables.lock() = Some(CachedVariables {
            runtime_index,
            values: Arc::clone(&values),
        });
        Ok(values)
    }
}
