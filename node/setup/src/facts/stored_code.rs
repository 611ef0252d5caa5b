//! Finds the triggers, views and routines that pin their sessions for life. Stored code replicates,
//! so only this node reads it, and only on one server of each group. The node uses only accounts
//! whose logins the survey has seen to work.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use quorumsql_config::{ProbeAccount, Protocol};
use quorumsql_dataplane::DataPlane;
use quorumsql_runtime::Effective;
use quorumsql_servers::probe::{ProbeConnector, ProbedServer};
use quorumsql_servers::sharing::{CatalogSurvey, LifelongPin};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::facts::account::Account;
use crate::facts::databases::ANY;
use crate::facts::probe::{column, probe_account, probed};
use crate::facts::survey::Survey;
use crate::facts::surveyor::PARALLEL_VISITS;
use crate::facts::tables::{Tables, text};

/// The time limit for all catalogs.
pub(crate) const TIME: Duration = Duration::from_secs(15);

/// The databases that a role may connect to.
const PGSQL_OPEN_DATABASES: &str = "SELECT to_json(array(SELECT datname FROM pg_catalog.pg_database \
    WHERE datallowconn AND NOT datistemplate AND has_database_privilege($1::name, oid, 'CONNECT')))";

/// The server of one group, and the accounts that can read its stored code.
pub(crate) struct Target {
    server: ProbedServer,
    /// The group's first hostgroup.
    hostgroup: u32,
    monitor: Option<ProbeAccount>,
    /// The users whose sessions share connections.
    users: Vec<User>,
    /// PostgreSQL: the databases that `pgsql_databases` leads to.
    mapped: Vec<String>,
}

struct User {
    name: String,
    /// Empty if the user may use any database.
    database: String,
    /// `None` unless the user's login has worked.
    login: Option<ProbeAccount>,
}

/// The stored code of one [`Target`] that pins for life.
pub(crate) struct Found {
    pub(crate) protocol: Protocol,
    pub(crate) hostgroup: u32,
    /// Each object with its PostgreSQL database. A MySQL object's name has its schema.
    pub(crate) pins: BTreeSet<(String, LifelongPin)>,
    pub(crate) is_out_of_time: bool,
}

impl Target {
    /// The target for a group of `survey`; `None` if the group shares no connections, or no account
    /// has logged in.
    pub(crate) fn new(
        tables: Tables<'_>,
        effective: &Effective,
        survey: &Survey,
        index: usize,
        writer: Option<usize>,
    ) -> Option<Self> {
        let group = &survey.groups[index];
        let has_login = |server: &usize| survey.states(index)[*server].is_some();
        let server = writer.or_else(|| (0..group.servers.len()).find(has_login))?;
        let asked = survey.members.iter().find(|member| member.is_asked)?;
        let visit = asked.visit(index, server)?;
        let users: Vec<_> = (group.users.iter().zip(&visit.users))
            .filter(|(account, _)| is_checked(tables, account))
            .map(|(account, login)| User {
                name: account.name.clone(),
                database: account.database.clone(),
                login: (login.as_ref().and_then(|login| login.as_ref().ok()))
                    .map(|access| probe_account(account, &access.database)),
            })
            .collect();
        let is_shared = !matches!(tables.variable("multiplexing"), "false" | "0")
            && (group.users.is_empty() || !users.is_empty());
        let real_name = |row| match text(row, "dbname") {
            "" => text(row, "name"),
            name => name,
        };
        let mapped = group.databases(tables).into_iter().map(real_name);
        let monitor = &group.monitor;
        is_shared.then(|| Self {
            server: probed(group.protocol, &group.servers[server], effective),
            hostgroup: group.hostgroups[0],
            monitor: (visit.monitor.is_ok()).then(|| probe_account(monitor, &monitor.database)),
            users,
            mapped: mapped.filter(|name| *name != ANY).map(Into::into).collect(),
        })
    }

    fn clients(&self) -> impl Iterator<Item = &ProbeAccount> {
        self.users.iter().filter_map(|user| user.login.as_ref())
    }

    async fn read(&self, connector: &ProbeConnector, deadline: Instant) -> Found {
        let mut all = BTreeSet::new();
        let read = async {
            let databases = match self.server.protocol {
                Protocol::Mysql => BTreeMap::from([(String::new(), self.clients().collect())]),
                Protocol::Pgsql => self.databases(connector).await,
            };
            for (database, clients) in databases {
                let pins = self.read_catalog(connector, &database, &clients).await;
                all.extend(pins.into_iter().map(|pin| (database.clone(), pin)));
            }
        };
        let is_out_of_time = timeout_at(deadline, read).await.is_err();
        Found {
            protocol: self.server.protocol,
            hostgroup: self.hostgroup,
            pins: all,
            is_out_of_time,
        }
    }

    /// Reads one catalog with each of the `clients`, until all of its code has been seen.
    async fn read_catalog(
        &self,
        connector: &ProbeConnector,
        database: &str,
        clients: &[&ProbeAccount],
    ) -> Vec<LifelongPin> {
        let in_database = |account: &ProbeAccount| ProbeAccount {
            database: database.into(),
            ..account.clone()
        };
        let monitor = self.monitor.as_ref().map(in_database);
        let mut pins = Vec::new();
        for place in 0..clients.len().max(1) {
            let client = clients.get(place).map(|client| in_database(client));
            let survey = CatalogSurvey {
                connector,
                server: &self.server,
                monitor: monitor.as_ref(),
                client: client.as_ref(),
            };
            let Some(code) = survey.run().await else {
                continue;
            };
            pins.extend(code.lifelong);
            if code.is_complete {
                break;
            }
        }
        pins
    }

    /// The PostgreSQL databases that the users can reach, each with the logins that can read it.
    async fn databases(&self, connector: &ProbeConnector) -> BTreeMap<String, Vec<&ProbeAccount>> {
        let mut databases = BTreeMap::<_, Vec<_>>::new();
        let Some(lister) = self.monitor.iter().chain(self.clients()).next() else {
            return databases;
        };
        let Ok(mut connection) = connector.connect(&self.server, lister).await else {
            return databases;
        };
        let mut open_to = async |role: &str| {
            let list = column(connection.query_for(PGSQL_OPEN_DATABASES, role).await);
            serde_json::from_str::<Vec<String>>(&list.concat()).unwrap_or_default()
        };
        for user in &self.users {
            for name in open_to(&user.name).await {
                let is_used = ["", &name].contains(&&*user.database) || self.mapped.contains(&name);
                if is_used {
                    databases.entry(name).or_default().extend(&user.login);
                }
            }
        }
        // The users are looked up at their logins, and may use any database.
        if self.users.is_empty() {
            let names = open_to(&lister.user).await.into_iter();
            databases.extend(names.map(|name| (name, Vec::new())));
        }
        connection.close().await;
        databases
    }
}

/// Whether stored code decides if the sessions of `account` share connections.
fn is_checked(tables: Tables<'_>, account: &Account) -> bool {
    tables.user(&account.name).is_none_or(|row| {
        let attributes: serde_json::Value =
            serde_json::from_str(text(row, "attributes")).unwrap_or_default();
        let is_overridden = matches!(attributes["sharing"].as_str(), Some("always" | "never"));
        !is_overridden && text(row, "fast_forward") != "1"
    })
}

/// Reads the stored code of `targets`; `None` if the node could not start a thread for that.
pub(crate) async fn read(dataplane: DataPlane, targets: Vec<Target>) -> Option<Vec<Found>> {
    let read = quorumsql_tasks::spawn_blocking(move || {
        let prober = dataplane.start_prober().ok()?;
        let (sender, receiver) = oneshot::channel();
        prober.spawn(move |connector| async move {
            let deadline = Instant::now() + TIME;
            let reads = stream::iter(&targets).map(|target| target.read(&connector, deadline));
            let found: Vec<_> = reads.buffered(PARALLEL_VISITS).collect().await;
            let _ = sender.send(found);
        });
        receiver.blocking_recv().ok()
    });
    read.await.ok()?
}
