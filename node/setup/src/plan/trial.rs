//! The last step of `ctl setup --split`: logs in to this node as the application will, and sees
//! which server answers a read.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::tls::{Connector, ServerTls, Trust};
use quorumsql_config::{Password, PasswordRef, ProbeAccount, Protocol, TlsMode};
use quorumsql_dataplane::DataPlane;
use quorumsql_servers::pool::{ConnectError, ServerRows};
use quorumsql_servers::probe::{ProbeConnector, ProbedServer, Prober};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::checks::replication::Layout;
use crate::facts::account::Account;
use crate::facts::probe::identity;
use crate::facts::route::own_address;
use crate::facts::survey::Survey;

/// The time limit, which covers the first health checks of new servers and the first comparison of
/// their positions.
const TIME: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// A read to try once the plan is in force.
pub struct Trial {
    protocol: Protocol,
    /// The name of the asked node.
    node: String,
    /// The node's client listeners.
    listeners: String,
    client: Account,
    /// The identities that the members have seen at the writer's address.
    writer: Vec<String>,
    /// The identity and the address of each other server.
    replicas: Vec<(String, String)>,
}

/// Why no replica has answered the read.
#[derive(thiserror::Error, Debug)]
enum TrialError {
    #[error(transparent)]
    Thread(#[from] std::io::Error),
    #[error("the node has no port for its clients")]
    NoPort,
    #[error("{0}")]
    Tls(String),
    #[error("it has no password ({0})")]
    NoPassword(String),
    #[error("the login failed ({0})")]
    Login(ConnectError),
    #[error("the read failed ({0})")]
    Read(ConnectError),
    #[error("the node did not answer in time")]
    NoAnswer,
    #[error(
        "for {} s the primary answered. See whether the replicas lag or are shunned \
         (quorumsql ctl status), or a query rule comes first",
        TIME.as_secs()
    )]
    OnlyPrimary,
}

impl Trial {
    /// Prepares the read; `None` if the first group of `survey` has no writer or no replica.
    pub(crate) fn new(survey: &Survey, layout: &Layout, client: Account) -> Option<Self> {
        let group = &survey.groups[0];
        let writer = layout.writer?;
        let node = survey.members.iter().find(|member| member.is_asked)?;
        let identities = |server| {
            let visits = survey.at(0, server);
            visits.filter_map(|visit| visit.state.as_ref()?.traits.identity.clone())
        };
        let mut replicas = Vec::new();
        for (index, server) in group.servers.iter().enumerate() {
            if index != writer {
                replicas.extend(identities(index).map(|identity| (identity, server.to_string())));
            }
        }
        let listeners = &node.answer.listeners.clients[group.protocol.index()];
        layout.has_replicas().then(|| Self {
            protocol: group.protocol,
            node: node.name.clone(),
            listeners: listeners.clone(),
            client,
            writer: identities(writer).collect(),
            replicas,
        })
    }

    /// Tries the read, and returns the outcome as a sentence. Blocks.
    pub(crate) fn run(self, dataplane: DataPlane) -> String {
        let read = format!("read of {} through {}", self.client.name, self.node);
        if self.client.is_hashed(self.protocol) {
            return format!(
                "No {read} was tried: the cluster has only the hash of its password. Give the \
                 password with --password-file."
            );
        }
        match self.on_own_thread(dataplane) {
            Ok(server) => format!("A {read} was answered by {server}."),
            Err(why) => format!("No {read} has reached a replica: {why}."),
        }
    }

    fn on_own_thread(self, dataplane: DataPlane) -> Result<String, TrialError> {
        // Use a separate dialer: the pools' dialer would record this node as a database server.
        let no_pools = Arc::new(ServerRows::new(0));
        let prober = Prober::start("prober", Arc::default(), no_pools)?;
        let (sender, receiver) = oneshot::channel();
        prober.spawn(move |connector| async move {
            let mut at_timeout = TrialError::NoAnswer;
            let search = self.find_replica(&connector, &dataplane, &mut at_timeout);
            let outcome = timeout(TIME, search).await;
            let _ = sender.send(outcome.unwrap_or(Err(at_timeout)));
        });
        receiver
            .blocking_recv()
            .unwrap_or(Err(TrialError::NoAnswer))
    }

    /// Reads until a replica answers. Meanwhile, `at_timeout` says why no replica has answered.
    async fn find_replica(
        &self,
        connector: &ProbeConnector,
        dataplane: &DataPlane,
        at_timeout: &mut TrialError,
    ) -> Result<String, TrialError> {
        let tls = Connector::new(
            TlsMode::Prefer,
            &Trust::default(),
            None,
            Arc::new(rustls::NoKeyLog),
        );
        let node = ProbedServer {
            protocol: self.protocol,
            address: own_address(&self.listeners).ok_or(TrialError::NoPort)?,
            tls: ServerTls::new(tls.map_err(|error| TrialError::Tls(error.to_string()))?),
        };
        let password = match PasswordRef::of_variable(&self.client.password_ref) {
            Some(reference) => {
                let password = dataplane.passwords().for_client(&reference).await;
                Password::Given(password.map_err(TrialError::NoPassword)?)
            }
            None => self.client.password.as_str().into(),
        };
        let account = ProbeAccount {
            user: self.client.name.clone(),
            password,
            database: self.client.database.clone(),
        };
        let login = connector.connect(&node, &account).await;
        let mut connection = login.map_err(TrialError::Login)?;
        loop {
            let read = identity(&mut connection, self.protocol).await;
            if let Some(replica) = self.replica(&read.map_err(TrialError::Read)?) {
                return Ok(replica);
            }
            *at_timeout = TrialError::OnlyPrimary;
            sleep(PAUSE).await;
        }
    }

    fn replica(&self, identity: &str) -> Option<String> {
        if self.writer.iter().any(|writer| writer == identity) {
            return None;
        }
        match self.replicas.iter().find(|(known, _)| known == identity) {
            Some((_, address)) => Some(format!("the replica {address}")),
            // A reader's address may lead to another replica at each login.
            None => (!self.writer.is_empty()).then(|| "a replica behind a reader's address".into()),
        }
    }
}
