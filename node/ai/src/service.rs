//! `quorumsql.ai.v1.Node`, and the private sockets on which the worker reaches its node.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use parking_lot::Mutex;
use quorumsql_admin::AdminServer;
use quorumsql_dataplane::DataPlane;
use quorumsql_dataplane::private::PrivateListener;
use quorumsql_errors::NodeError;
use quorumsql_host::own_file;
use quorumsql_proto::ai::{self, node_server};
use quorumsql_sql::{Rows, SqlError, Value};
use quorumsql_stats::mcp::AuditFile;
use quorumsql_stats::{PROTOCOLS, Statistics};
use quorumsql_tasks::boxed;
use tokio::net::UnixListener;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use super::Link;
use super::targets::socket_name;

/// The file name of the node's gRPC socket.
pub(super) const NODE_SOCKET: &str = "node.sock";
/// The file name of the worker's gRPC socket.
pub(super) const WORKER_SOCKET: &str = "worker.sock";
const MAX_REPORT_BYTES: usize = 64 << 20;
const MAX_ROWS_BYTES: usize = 3 << 20;
/// The longest wait of an agent's statement for its turn, and again for its result.
const ADMIN_TIME: Duration = Duration::from_secs(10);

/// The state that the service and the supervisor share.
pub(super) struct Shared {
    pub(super) admin: AdminServer,
    pub(super) statistics: Arc<Statistics>,
    pub(super) link: Arc<Link>,
    pub(super) node_name: String,
    pub(super) config: watch::Sender<Arc<ai::Config>>,
    /// The serial of the newest configuration that the worker has applied; 0 if none.
    pub(super) confirmed: watch::Sender<u64>,
    /// The worker's last check of each target.
    pub(super) checks: Mutex<HashMap<String, ai::TargetCheck>>,
    pub(super) audit: Mutex<AuditFile>,
    /// Why the audit file cannot be written.
    pub(super) audit_error: Mutex<Option<String>>,
    /// Notified when `confirmed`, `checks` or `audit_error` changes.
    pub(super) changed: Notify,
    /// Limits agents to one admin statement at a time, so that the admin interface stays free for
    /// operators.
    pub(super) admin_turn: Semaphore,
}

impl Shared {
    /// Appends `records` to the audit file, after any records that could not be written earlier.
    pub(super) async fn write_audit(self: &Arc<Self>, records: Vec<ai::Record>) {
        let shared = Arc::clone(self);
        let write = move || {
            let mut file = shared.audit.lock();
            let dropped = file.push(&records, &shared.node_name);
            shared.statistics.mcp.state().counts.dropped_records += dropped;
            let error = file.flush().err();
            if std::mem::replace(&mut *shared.audit_error.lock(), error.clone()) != error {
                shared.changed.notify_one();
            }
        };
        let _panicked = quorumsql_tasks::spawn_blocking(write).await;
    }

    async fn in_turn<T>(
        &self,
        statement: impl Future<Output = Result<T, SqlError>>,
    ) -> Result<T, Status> {
        let busy = |_| Status::unavailable("the admin interface is busy; try again");
        let turn = tokio::time::timeout(ADMIN_TIME, self.admin_turn.acquire());
        let _turn = turn.await.map_err(busy)?;
        let result = tokio::time::timeout(ADMIN_TIME, statement).await;
        result.map_err(busy)?.map_err(status)
    }
}

/// The private sockets, which are closed on drop.
pub(super) struct PrivateSockets {
    _server: JoinSet<()>,
    _listeners: Vec<PrivateListener>,
    /// Must be the last field: the listeners remove their files through this descriptor.
    directory: File,
}

impl PrivateSockets {
    /// Opens the sockets in the directory `path`, which only the node's user can enter.
    pub(super) fn open(
        path: &Path,
        dataplane: &DataPlane,
        routes: Routes,
    ) -> std::io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
        let directory = own_file::open(path)?;
        // The directory's own path may be too long for a socket's address.
        let fresh = |name: &str| {
            let path = format!("/proc/self/fd/{}/{name}", directory.as_raw_fd());
            let _absent = fs::remove_file(&path);
            path
        };
        let listen = |protocol| dataplane.listen_privately(protocol, &fresh(socket_name(protocol)));
        let listeners = PROTOCOLS
            .into_iter()
            .map(listen)
            .collect::<Result<_, _>>()?;
        let mut server = JoinSet::new();
        server.spawn(boxed(serve(
            UnixListener::bind(fresh(NODE_SOCKET))?,
            routes,
        )));
        Ok(Self {
            _server: server,
            _listeners: listeners,
            directory,
        })
    }

    /// A connection to the worker, established at first use.
    pub(super) fn worker(&self) -> Result<Channel, tonic::transport::Error> {
        let directory = self.directory.as_raw_fd();
        let address = format!("unix:///proc/self/fd/{directory}/{WORKER_SOCKET}");
        Ok(Endpoint::try_from(address)?.connect_lazy())
    }
}

async fn serve(listener: UnixListener, routes: Routes) {
    let workers = crate::accept::connections(listener);
    let server = tonic::transport::Server::builder().add_routes(routes);
    if let Err(error) = server.serve_with_incoming(workers).await {
        tracing::error!(%error, "the node does not answer its ai-worker any more");
    }
}

/// The services that the worker can call.
pub(super) fn routes(shared: &Arc<Shared>) -> Routes {
    let node = node_server::NodeServer::new(Service(Arc::clone(shared)));
    Routes::new(node.max_decoding_message_size(MAX_REPORT_BYTES))
}

struct Service(Arc<Shared>);

impl node_server::Node for Service {
    type WatchStream = BoxStream<'static, Result<ai::Config, Status>>;

    async fn watch(
        &self,
        _: Request<ai::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let mut configs = self.0.config.subscribe();
        configs.mark_changed();
        let updates = stream::unfold(configs, async |mut configs| {
            configs.changed().await.ok()?;
            let config = ai::Config::clone(&configs.borrow_and_update());
            Some((Ok(config), configs))
        });
        Ok(Response::new(updates.boxed()))
    }

    async fn confirm(
        &self,
        request: Request<ai::ConfirmRequest>,
    ) -> Result<Response<ai::ConfirmResponse>, Status> {
        let serial = request.get_ref().serial;
        self.0
            .confirmed
            .send_modify(|newest| *newest = serial.max(*newest));
        self.0.changed.notify_one();
        Ok(Response::new(ai::ConfirmResponse {}))
    }

    async fn read(&self, request: Request<ai::ReadRequest>) -> Result<Response<ai::Rows>, Status> {
        let request = request.into_inner();
        let parameters: Vec<_> = request.parameters.into_iter().map(parameter).collect();
        let read = self
            .0
            .admin
            .read_for_agent(&request.user, &request.sql, &parameters);
        rows(self.0.in_turn(read).await?).map(Response::new)
    }

    async fn propose(
        &self,
        request: Request<ai::ProposeRequest>,
    ) -> Result<Response<ai::Proposal>, Status> {
        let ai::ProposeRequest { user, sql } = request.into_inner();
        let proposal = self.0.in_turn(self.0.admin.propose(&user, &sql)).await?;
        Ok(Response::new(ai::Proposal {
            diff: Some(rows(proposal.diff)?),
            sql: proposal.sql,
            revision: proposal.revision,
            warnings: proposal.warnings,
        }))
    }

    async fn report(
        &self,
        request: Request<ai::ReportRequest>,
    ) -> Result<Response<ai::ReportResponse>, Status> {
        let mut report = request.into_inner();
        if !report.targets.is_empty() {
            let by_id = |check: ai::TargetCheck| (check.target_id.clone(), check);
            self.0
                .checks
                .lock()
                .extend(report.targets.drain(..).map(by_id));
            self.0.changed.notify_one();
        }
        let records = self.0.statistics.mcp.add(report);
        if !records.is_empty() {
            self.0.write_audit(records).await;
        }
        Ok(Response::new(ai::ReportResponse {}))
    }

    async fn report_endpoints(
        &self,
        request: Request<ai::EndpointFailures>,
    ) -> Result<Response<ai::ReportResponse>, Status> {
        let errors = request.into_inner().errors;
        self.0.statistics.mcp.state().failing_endpoints = errors.into_iter().collect();
        Ok(Response::new(ai::ReportResponse {}))
    }

    async fn ask(&self, request: Request<ai::AskRequest>) -> Result<Response<ai::Answer>, Status> {
        let request = request.into_inner();
        let limit = Duration::from_millis(request.timeout_ms.into());
        let question = request.question.unwrap_or_default();
        let body = self.0.link.ask(request.node_id, question, limit).await?;
        Ok(Response::new(ai::Answer { body }))
    }

    async fn peers(
        &self,
        request: Request<ai::PeersRequest>,
    ) -> Result<Response<ai::PeerList>, Status> {
        let node_ids = self.0.link.others(request.get_ref().confirmed).await?;
        Ok(Response::new(ai::PeerList { node_ids }))
    }
}

fn status(error: SqlError) -> Status {
    match error.error() {
        Some(NodeError::AdminRequired) => Status::permission_denied(error.message),
        Some(row) if row.is_transient() => Status::unavailable(error.message),
        _ => Status::invalid_argument(error.message),
    }
}

fn parameter(value: ai::Value) -> Value {
    match value.kind {
        None => Value::Null,
        Some(ai::value::Kind::Integer(number)) => Value::Integer(number),
        Some(ai::value::Kind::Real(number)) => Value::Real(number),
        Some(ai::value::Kind::Text(text)) => Value::Text(text),
    }
}

fn rows(rows: Rows) -> Result<ai::Rows, Status> {
    let size = |value: &Value| match value {
        Value::Text(text) => 8 + text.len(),
        Value::Blob(bytes) => 8 + bytes.len(),
        Value::Null | Value::Integer(_) | Value::Real(_) => 8,
    };
    if rows.rows.iter().flatten().map(size).sum::<usize>() > MAX_ROWS_BYTES {
        return Err(Status::resource_exhausted("the result exceeds 3 MiB"));
    }
    let value = |value| ai::Value {
        kind: match value {
            Value::Null => None,
            Value::Integer(number) => Some(ai::value::Kind::Integer(number)),
            Value::Real(number) => Some(ai::value::Kind::Real(number)),
            Value::Text(text) => Some(ai::value::Kind::Text(text)),
            Value::Blob(bytes) => Some(ai::value::Kind::Text(
                String::from_utf8_lossy(&bytes).into(),
            )),
        },
    };
    let row = |row: Vec<Value>| ai::Row {
        values: row.into_iter().map(value).collect(),
    };
    Ok(ai::Rows {
        columns: rows.columns.into_iter().map(|column| column.name).collect(),
        rows: rows.rows.into_iter().map(row).collect(),
        warnings: rows.notices,
    })
}
