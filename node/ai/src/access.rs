//! `quorumsql.ai.v1.Access`: lists a target's servers, and runs a statement there as the target's
//! account, on new connections.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorumsql_ai_sql::dialect::Syntax;
use quorumsql_config::{ConnectionSetup, ProbeAccount, Protocol, ServerStatus};
use quorumsql_dataplane::DataPlane;
use quorumsql_dataplane::private::Target;
use quorumsql_proto::ai::access_server::{Access, AccessServer};
use quorumsql_proto::ai::{self, AccessAnswer, AccessAnswers, AccessRequest};
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::pool::pick::is_candidate;
use quorumsql_servers::probe::{ProbeConnector, ProbedServer, Prober};
use quorumsql_sql::lexer;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

/// The time limit for the login and the statements on one server.
const CHECK_TIME: Duration = Duration::from_secs(10);

/// Adds the service to `routes`.
pub(super) fn add_to(routes: Routes, dataplane: &DataPlane) -> Routes {
    routes.add_service(AccessServer::new(Service {
        dataplane: dataplane.clone(),
        thread: Mutex::new(None),
    }))
}

struct Service {
    dataplane: DataPlane,
    /// The thread for the checks, started by the first call.
    thread: Mutex<Option<Prober>>,
}

impl Access for Service {
    async fn check(
        &self,
        request: Request<AccessRequest>,
    ) -> Result<Response<AccessAnswers>, Status> {
        let answers = self.start(request.into_inner())?.await;
        let answers = answers.map_err(|_| Status::unavailable("the node stops"))?;
        Ok(Response::new(AccessAnswers { answers }))
    }

    async fn open_servers(
        &self,
        request: Request<ai::OpenServersRequest>,
    ) -> Result<Response<ai::OpenServerList>, Status> {
        let request = request.into_inner();
        let target = self.target(request.protocol(), &request.target_id)?;
        let placement = self.dataplane.placement();
        let mut open = Vec::from_iter(placement.servers(target.protocol));
        open.retain(|server| server.hostgroup == target.hostgroup && is_candidate(server));
        open.sort_by_key(|server| Reverse(server.weight));
        let addresses = open.iter().map(|it| it.address.to_string()).collect();
        Ok(Response::new(ai::OpenServerList { addresses }))
    }
}

impl Service {
    fn target(&self, protocol: ai::Protocol, id: &str) -> Result<Arc<Target>, Status> {
        let protocol = match protocol {
            ai::Protocol::Mysql => Protocol::Mysql,
            ai::Protocol::Pgsql => Protocol::Pgsql,
        };
        let target = self.dataplane.target(protocol, id);
        target.map_err(Status::unavailable)
    }

    fn start(
        &self,
        request: AccessRequest,
    ) -> Result<oneshot::Receiver<Vec<AccessAnswer>>, Status> {
        let target = self.target(request.protocol(), &request.target_id)?;
        let protocol = target.protocol;
        let config = self.dataplane.config();
        let servers = self.servers(&target);
        let setup = config
            .side(protocol)
            .hostgroups
            .of(target.hostgroup)
            .setup
            .as_deref();
        let mut statements = match protocol {
            Protocol::Mysql => mysql_setup(setup, &target.default_schema),
            Protocol::Pgsql => pgsql_setup(setup),
        };
        statements.push(request.sql);
        let mut slot = self.thread.lock();
        let thread = match &mut *slot {
            Some(thread) => thread,
            None => slot.insert(self.dataplane.start_prober()?),
        };
        let (sender, receiver) = oneshot::channel();
        thread.spawn(async move |connector| {
            let checks = servers
                .iter()
                .map(|server| run(&connector, server, &target, &statements));
            let _worker_has_left =
                sender.send(join_all(checks).await.into_iter().flatten().collect());
        });
        Ok(receiver)
    }

    /// The online servers of the target's hostgroup. If none is online, returns all servers,
    /// because a shunned server may still answer.
    fn servers(&self, target: &Target) -> Vec<ProbedServer> {
        let placement = self.dataplane.placement();
        let all = placement.servers(target.protocol).iter();
        let (online, others): (Vec<_>, Vec<_>) = all
            .filter(|server| server.hostgroup == target.hostgroup)
            .partition(|server| server.status == ServerStatus::Online);
        let chosen = if online.is_empty() { others } else { online };
        let probed = chosen.into_iter().map(|server| ProbedServer {
            protocol: target.protocol,
            address: server.address.clone(),
            tls: server.tls.clone(),
        });
        probed.collect()
    }
}

/// The statements that prepare a MySQL session. `init_connect` comes first, because it may choose
/// the role. The other statements make the server lex as the read-only check does, and give up on a
/// locked table, behind which checks would pile up.
fn mysql_setup(setup: Option<&ConnectionSetup>, schema: &str) -> Vec<String> {
    let init_connect = lexer::statements(setup.map_or("", |setup| &setup.statements));
    let own = [
        "SET NAMES utf8mb4",
        "SET sql_mode = 'IGNORE_SPACE', lock_wait_timeout = 1",
        "SET SESSION TRANSACTION READ ONLY",
    ];
    let schema = (!schema.is_empty()).then(|| format!("USE {}", Syntax::Mysql.name(schema)));
    let statements = init_connect.into_iter().chain(own).map(str::to_owned);
    statements.chain(schema).collect()
}

/// The PostgreSQL counterpart of [`mysql_setup`].
fn pgsql_setup(setup: Option<&ConnectionSetup>) -> Vec<String> {
    const LEXING: &str = "SET client_encoding = 'UTF8'; SET standard_conforming_strings = on";
    let mut statements = Vec::new();
    if let Some(setup) = setup {
        statements.push(LEXING.into());
        statements.extend(setup.parameters.iter().map(|(name, value)| {
            let [name, value] = [name, value].map(|text| Syntax::Pgsql.text(text));
            format!("SELECT pg_catalog.set_config({name}, {value}, false)")
        }));
        statements.push(setup.statements.clone());
    }
    statements.push(format!(
        "{LEXING}; SET lock_timeout = 1000; SET default_transaction_read_only = on"
    ));
    statements
}

/// Runs `statements` on `server`; `None` if the server does not answer.
async fn run(
    connector: &ProbeConnector,
    server: &ProbedServer,
    target: &Target,
    statements: &[String],
) -> Option<AccessAnswer> {
    let account = ProbeAccount {
        user: target.username.clone(),
        password: target.password.as_str().into(),
        database: target.default_schema.clone(),
    };
    let dialogue = async {
        let mut connection = connector.connect(server, &account).await?;
        for sql in statements {
            connection.query(sql).await?;
        }
        Ok(())
    };
    let address = server.address.to_string();
    match timeout(CHECK_TIME, dialogue).await.ok()? {
        Ok(()) => Some(AccessAnswer {
            address,
            ..AccessAnswer::default()
        }),
        Err(ConnectError::Server { error, .. }) => Some(AccessAnswer {
            address,
            errno: error.code.into(),
            sqlstate: String::from_utf8_lossy(&error.sqlstate).into_owned(),
            message: error.message,
        }),
        Err(_) => None,
    }
}
