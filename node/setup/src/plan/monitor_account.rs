//! Creates the monitor's account on the writer, with an administrator's login that the operator has
//! lent. That login stays on the asked node and is not stored. An existing account is never changed.

use std::time::Duration;

use data_encoding::HEXLOWER;
use quorumsql_config::{ProbeAccount, Protocol};
use quorumsql_dataplane::DataPlane;
use quorumsql_monitor::examine;
use quorumsql_runtime::{Effective, RoleCheck};
use quorumsql_servers::advice::MYSQL_PREAMBLE;
use quorumsql_servers::pool::ConnectError;
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use quorumsql_servers::versions::ServerVersion;
use quorumsql_topology::CheckType;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::facts::account::{Account, Origin};
use crate::facts::group::Group;
use crate::facts::probe::{PGSQL_HAS_ROLE, column, probe_account, probed};
use crate::facts::product::Product;
use crate::facts::tables::DEFAULT_MONITOR_PASSWORD;
use crate::plan::request::DbaLogin;

/// The time for the creation, and again for the account to reach the replicas.
const TIME: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct Creation {
    /// The writer's index in `servers`; `None` if no account could tell.
    writer: Option<usize>,
    servers: Vec<ProbedServer>,
    dba: ProbeAccount,
    monitor: Account,
}

/// Why the account was not created.
#[derive(thiserror::Error, Debug)]
pub(crate) enum Failure {
    #[error("not exactly one of the servers is writable")]
    NoWriter,
    #[error("it needs a password of its own: give one with --monitor-password-file")]
    NoPassword,
    #[error("an account of that name exists, and stays as it is")]
    Exists,
    #[error("{0}")]
    Server(#[from] ConnectError),
    #[error("{0}; the account is left without its grants")]
    NotUndone(ConnectError),
    #[error("the server did not answer in time, so see whether the account exists")]
    Unknown,
    #[error("{0}")]
    Thread(#[from] std::io::Error),
}

impl Creation {
    pub(crate) fn new(
        group: &Group,
        writer: Option<usize>,
        DbaLogin { user, password }: &DbaLogin,
        effective: &Effective,
    ) -> Result<Self, Failure> {
        let monitor = group.monitor.clone();
        let is_default = monitor.origin == Origin::Stored
            && ["", DEFAULT_MONITOR_PASSWORD].contains(&&*monitor.password);
        if is_default || !monitor.password_ref.is_empty() {
            return Err(Failure::NoPassword);
        }
        let servers: Vec<_> = group
            .servers
            .iter()
            .map(|server| probed(group.protocol, server, effective))
            .collect();
        Ok(Self {
            writer,
            servers,
            dba: ProbeAccount {
                user: user.clone(),
                password: password.as_str().into(),
                database: monitor.database.clone(),
            },
            // With this origin the SQL has a hash, so that no server's log gets the password.
            monitor: Account {
                origin: Origin::Given,
                ..monitor
            },
        })
    }

    /// Creates the account, and returns a sentence that says so. A dry run only logs in and looks.
    /// Blocks.
    pub(crate) fn run(self, dataplane: &DataPlane, is_dry_run: bool) -> Result<String, Failure> {
        let verb = if is_dry_run { "would be" } else { "was" };
        let name = self.monitor.name.clone();
        let dba = self.dba.user.clone();
        let prober = dataplane.start_prober()?;
        let (sender, receiver) = oneshot::channel();
        prober.spawn(move |connector| async move {
            let outcome = timeout(TIME, self.create(&connector, is_dry_run)).await;
            let outcome = outcome.unwrap_or(Err(Failure::Unknown));
            if outcome.is_ok() && !is_dry_run {
                // The next survey reports a server that still refuses the account.
                let _ = timeout(TIME, self.await_replicas(&connector)).await;
            }
            let _ = sender.send(outcome);
        });
        let writer = receiver.blocking_recv().unwrap_or(Err(Failure::Unknown))?;
        Ok(format!(
            "The monitor's account {name} {verb} created on {writer} by {dba}, whose login is not stored."
        ))
    }

    async fn find_writer(&self, connector: &ProbeConnector) -> Result<&ProbedServer, Failure> {
        if let Some(index) = self.writer {
            return Ok(&self.servers[index]);
        }
        let mut writable = Vec::new();
        for server in &self.servers {
            let mut connection = connector.connect(server, &self.dba).await?;
            let check = RoleCheck::ReadOnly(CheckType::Either);
            let found = examine(
                &mut connection,
                server.protocol,
                check,
                &[],
                Instant::now() + TIME,
            );
            if (found.await).is_ok_and(|found| found.facts.read_only() == Some(false)) {
                writable.push(server);
            }
        }
        match writable[..] {
            [only] => Ok(only),
            _ => Err(Failure::NoWriter),
        }
    }

    /// Returns the writer's address.
    async fn create(
        &self,
        connector: &ProbeConnector,
        is_dry_run: bool,
    ) -> Result<String, Failure> {
        let writer = self.find_writer(connector).await?;
        let mut connection = connector.connect(writer, &self.dba).await?;
        let name = &self.monitor.name;
        let found = match writer.protocol {
            Protocol::Pgsql => connection.query_for(PGSQL_HAS_ROLE, name).await?,
            Protocol::Mysql => {
                let sql = format!(
                    "SELECT IF(COUNT(*), 't', 'f') FROM mysql.user WHERE User = 0x{}",
                    HEXLOWER.encode(name.as_bytes())
                );
                connection.query(&sql).await?
            }
        };
        if column(Ok(found)) != ["f"] {
            return Err(Failure::Exists);
        }
        match writer.protocol {
            _ if is_dry_run => {}
            Protocol::Pgsql => self.create_role(&mut connection).await?,
            Protocol::Mysql => self.create_user(&mut connection).await?,
        }
        Ok(writer.address.to_string())
    }

    fn statements(&self, product: Product) -> Vec<String> {
        product.create_monitor(&self.monitor.name, &product.credential(&self.monitor))
    }

    async fn create_role(&self, connection: &mut ProbeConnection) -> Result<(), Failure> {
        connection.query("BEGIN").await?;
        for sql in self.statements(Product::Postgresql) {
            connection.query(&sql).await?;
        }
        connection.query("COMMIT").await?;
        Ok(())
    }

    async fn create_user(&self, connection: &mut ProbeConnection) -> Result<(), Failure> {
        let version = column(Ok(connection.query("SELECT VERSION()").await?)).concat();
        let product = Product::of_greeting(&ServerVersion::new(&version, 0, false));
        let statements = self.statements(product);
        connection.query(MYSQL_PREAMBLE).await?;
        // Only an account that this statement has made may get grants, or be dropped.
        connection
            .query(&statements[0].replacen(" IF NOT EXISTS", "", 1))
            .await?;
        for grant in &statements[1..] {
            if let Err(error) = connection.query(grant).await {
                let undo = format!("DROP USER {}", product.account(&self.monitor.name, "%"));
                return Err(match connection.query(&undo).await {
                    Ok(_) => Failure::Server(error),
                    Err(_) => Failure::NotUndone(error),
                });
            }
        }
        Ok(())
    }

    async fn await_replicas(&self, connector: &ProbeConnector) {
        let account = probe_account(&self.monitor, &self.monitor.database);
        for server in &self.servers {
            while !has_arrived(connector, server, &account).await {
                sleep(PAUSE).await;
            }
        }
    }
}

/// Whether `account` logs in, and on MySQL has the last of its grants.
async fn has_arrived(
    connector: &ProbeConnector,
    server: &ProbedServer,
    account: &ProbeAccount,
) -> bool {
    let Ok(mut connection) = connector.connect(server, account).await else {
        return false;
    };
    server.protocol == Protocol::Pgsql
        || column(connection.query("SHOW GRANTS").await)
            .concat()
            .contains("PROCESS")
}
