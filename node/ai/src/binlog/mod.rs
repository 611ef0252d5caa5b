//! `quorumsql.binlog.v1.Binlog`: reads a server's binary log with a target's account, and forwards
//! the events to the worker, which decodes them.

mod settings;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use parking_lot::Mutex;
use quorumsql_config::{ProbeAccount, Protocol, ServerStatus};
use quorumsql_dataplane::DataPlane;
use quorumsql_dataplane::private::Target;
use quorumsql_errors::ServerErrorKind;
use quorumsql_proto::binlog::binlog_server::{Binlog, BinlogServer};
use quorumsql_proto::binlog::{DumpRequest, Events, LocateRequest, Server};
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{
    Dump, DumpStart, ProbeConnection, ProbeConnector, ProbedServer, Prober,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};

use self::settings::Settings;

/// The time limit for a login and the queries for the server's settings.
const CONNECT_TIME: Duration = Duration::from_secs(5);
/// A server counts as lost after this time without even a heartbeat.
const SILENCE: Duration = Duration::from_secs(30);
/// The time between two checks of the hostgroup.
const TICK: Duration = Duration::from_millis(500);
/// The number of ticks after which the server's settings are read again.
const TICKS_PER_CHECK: u32 = 20;
/// How often each address is tried in search of the preferred server, since an address may be a
/// load balancer.
const ROUNDS: usize = 4;

/// The session settings for a dump, under both the old and the new names. The heartbeat period is
/// in nanoseconds. Capability 4 asks MariaDB for its GTID events.
const DUMP_SETTINGS: &str = "SET @master_heartbeat_period = 1000000000, \
    @source_heartbeat_period = 1000000000, @master_binlog_checksum = @@global.binlog_checksum, \
    @source_binlog_checksum = @@global.binlog_checksum, @mariadb_slave_capability = 4";

type Sender = mpsc::Sender<Result<Events, Status>>;

/// Adds the service to `routes`.
pub(super) fn add_to(routes: Routes, dataplane: &DataPlane) -> Routes {
    routes.add_service(BinlogServer::new(Service {
        dataplane: dataplane.clone(),
        thread: Mutex::new(None),
    }))
}

struct Service {
    dataplane: DataPlane,
    /// The thread for reading binary logs, started by the first call.
    thread: Mutex<Option<Prober>>,
}

impl Service {
    fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        target_id: &str,
        task: impl FnOnce(Reader) -> F + Send + 'static,
    ) -> Result<(), Status> {
        let dataplane = self.dataplane.clone();
        let target = dataplane.target(Protocol::Mysql, target_id);
        let target = target.map_err(Status::unavailable)?;
        let mut slot = self.thread.lock();
        let thread = match &mut *slot {
            Some(thread) => thread,
            None => slot.insert(dataplane.start_binlog_reader()?),
        };
        thread.spawn(move |connector| {
            task(Reader {
                connector,
                dataplane,
                target,
            })
        });
        Ok(())
    }
}

impl Binlog for Service {
    type DumpStream = BoxStream<'static, Result<Events, Status>>;

    async fn locate(&self, request: Request<LocateRequest>) -> Result<Response<Server>, Status> {
        let (answer, answered) = oneshot::channel();
        let preferred = request.get_ref().preferred_server_id;
        self.spawn(&request.get_ref().target_id, async move |reader| {
            let found = reader.choose(None, preferred).await;
            let _gone = answer.send(found.map(|found| found.description));
        })?;
        let server = answered.await;
        let server = server.map_err(|_| Status::unavailable("the node stops"))?;
        server.map(Response::new)
    }

    async fn dump(
        &self,
        request: Request<DumpRequest>,
    ) -> Result<Response<Self::DumpStream>, Status> {
        let request = request.into_inner();
        let (sender, mut receiver) = mpsc::channel(2);
        self.spawn(&request.target_id.clone(), async move |reader| {
            tokio::select! {
                () = sender.closed() => {}
                Err(end) = reader.forward(&request, &sender) => drop(sender.send(Err(end)).await),
            }
        })?;
        let events = stream::poll_fn(move |context| receiver.poll_recv(context));
        Ok(Response::new(events.boxed()))
    }
}

/// The state of one call, on the thread `binlog`.
struct Reader {
    connector: ProbeConnector,
    dataplane: DataPlane,
    target: Arc<Target>,
}

/// A server whose binary log shows all changes.
struct Found {
    server: ProbedServer,
    connection: ProbeConnection,
    description: Server,
}

impl Reader {
    /// The servers on which the target's statements may currently run.
    fn servers(&self) -> Vec<ProbedServer> {
        let placement = self.dataplane.placement();
        let all = placement.servers(Protocol::Mysql).iter();
        all.filter(|one| one.hostgroup == self.target.hostgroup)
            .filter(|one| one.status == ServerStatus::Online && one.weight > 0)
            .map(|one| ProbedServer {
                protocol: Protocol::Mysql,
                address: one.address.clone(),
                tls: one.tls.clone(),
            })
            .collect()
    }

    /// The server with the `preferred` id if its log is suitable, or else the first server with a
    /// suitable log.
    async fn choose(&self, schema: Option<&str>, preferred: u32) -> Result<Found, Status> {
        let mut servers = self.servers();
        let mut first = None;
        let mut failure = None;
        for _ in 0..ROUNDS {
            for server in std::mem::take(&mut servers) {
                match self.examine(server.clone(), schema).await {
                    Ok(found) if [0, found.description.server_id].contains(&preferred) => {
                        return Ok(found);
                    }
                    Ok(found) => {
                        first.get_or_insert(found);
                        servers.push(server);
                    }
                    // A missing setting on one server is a more useful error than another server
                    // being down.
                    Err(status) if status.code() == Code::FailedPrecondition => {
                        failure = Some(status);
                    }
                    Err(status) => drop(failure.get_or_insert(status)),
                }
            }
        }
        let hostgroup = self.target.hostgroup.0;
        let none = || Status::unavailable(format!("no server of hostgroup {hostgroup} is online"));
        first.ok_or_else(|| failure.unwrap_or_else(none))
    }

    async fn examine(&self, server: ProbedServer, schema: Option<&str>) -> Result<Found, Status> {
        let account = ProbeAccount {
            user: self.target.username.clone(),
            password: self.target.password.as_str().into(),
            database: String::new(),
        };
        let log_in = async {
            let mut connection = self.connector.connect(&server, &account).await?;
            let settings = Settings::read(&mut connection).await?;
            Ok((connection, settings))
        };
        let (connection, settings) = in_time(&server, CONNECT_TIME, log_in).await?;
        check(&server, &settings, schema)?;
        Ok(Found {
            description: settings.describe(server.address.to_string()),
            server,
            connection,
        })
    }

    /// Streams binary log events to the worker. Returns only with an error.
    async fn forward(&self, request: &DumpRequest, sender: &Sender) -> Result<(), Status> {
        let schema = Some(request.schema.as_str());
        let found = self.choose(schema, request.preferred_server_id).await?;
        let server = found.server;
        let mut dump = in_time(&server, CONNECT_TIME, start(found.connection, request)).await?;
        let relay = async {
            // The server's description is sent with the first events, because only events show that
            // the server has accepted the dump.
            let mut description = Some(found.description);
            loop {
                let read = timeout(SILENCE, dump.read()).await;
                let events = read.unwrap_or(Err(ConnectError::Timeout));
                let message = Events {
                    server: description.take(),
                    events: events.map_err(|error| self.dump_failure(&server, &error))?,
                };
                if sender.send(Ok(message)).await.is_err() {
                    return Err(Status::cancelled("the worker has left"));
                }
            }
        };
        tokio::select! {
            end = relay => end,
            end = self.watch(&server, schema) => end,
        }
    }

    /// Returns an error as soon as `server` must no longer be read.
    async fn watch(&self, server: &ProbedServer, schema: Option<&str>) -> Result<(), Status> {
        let mut connection = self.examine(server.clone(), schema).await?.connection;
        loop {
            for _ in 0..TICKS_PER_CHECK {
                sleep(TICK).await;
                let target = self.dataplane.target(Protocol::Mysql, &self.target.id);
                if !target.is_ok_and(|target| target == self.target) {
                    return Err(Status::unavailable("the target has changed"));
                }
                if connection.has_stale_address() || !self.servers().contains(server) {
                    let address = &server.address;
                    let hostgroup = self.target.hostgroup.0;
                    let text = format!("{address} is not online in hostgroup {hostgroup} any more");
                    return Err(Status::unavailable(text));
                }
            }
            // A former writer that does not log replicated changes would just fall silent.
            let settings = in_time(server, SILENCE, Settings::read(&mut connection)).await?;
            check(server, &settings, schema)?;
        }
    }

    fn dump_failure(&self, server: &ProbedServer, error: &ConnectError) -> Status {
        let address = &server.address;
        let user = &self.target.username;
        match error {
            // A server may deny a dump with the error of a wrong password.
            ConnectError::Server { error, .. }
                if matches!(
                    error.kind(),
                    ServerErrorKind::WrongPassword | ServerErrorKind::GlobalPrivilegeDenied
                ) =>
            {
                let text = format!("{address}: account '{user}' lacks REPLICATION SLAVE");
                Status::failed_precondition(text)
            }
            ConnectError::Server { error, .. }
                if error.kind() == ServerErrorKind::BinlogUnreadable =>
            {
                Status::out_of_range(format!("{address}: {error}"))
            }
            ConnectError::Timeout => Status::unavailable(format!("{address} sends no heartbeat")),
            error => Status::unavailable(format!("{address}: {error}")),
        }
    }
}

async fn start(
    mut connection: ProbeConnection,
    request: &DumpRequest,
) -> Result<Dump, ConnectError> {
    // Operators use low server ids, so pick a high id. An id of 0 would end the dump at the end of
    // the log.
    let server_id = RandomState::new().hash_one(()) as u32 | 0xc000_0000;
    connection.query(DUMP_SETTINGS).await?;
    if !connection.is_mariadb() {
        let start = DumpStart::GtidSet(&request.mysql_gtids);
        return connection.dump(server_id, start).await;
    }
    let mut state = request.mariadb_gtids.clone();
    state.retain(|letter| matches!(letter, '0'..='9' | '-' | ','));
    let sql = format!("SET @slave_connect_state = '{state}'");
    connection.query(&sql).await?;
    connection.dump(server_id, DumpStart::ConnectState).await
}

fn check(server: &ProbedServer, settings: &Settings, schema: Option<&str>) -> Result<(), Status> {
    let lacks = settings.lacks(schema);
    if lacks.is_empty() {
        return Ok(());
    }
    let text = format!("{} needs {}", server.address, lacks.join(" and "));
    Err(Status::failed_precondition(text))
}

async fn in_time<T>(
    server: &ProbedServer,
    limit: Duration,
    step: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, Status> {
    let outcome = timeout(limit, step).await;
    let outcome = outcome.unwrap_or(Err(ConnectError::Timeout));
    outcome.map_err(|error| Status::unavailable(format!("{}: {error}", server.address)))
}
