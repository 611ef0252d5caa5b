//! Logs in to one server with each account of its group, as the monitor and the pools will, and
//! reads the server's state and the accounts' privileges.

use std::time::Duration;

use quorumsql_config::{Password, ProbeAccount, Protocol};
use quorumsql_readiness::login::{self, Cause, LoginFailure};
use quorumsql_replication::setting_lacks;
use quorumsql_servers::probe::{ProbeConnection, ProbeConnector, ProbedServer};
use quorumsql_servers::sharing::Grants;
use quorumsql_servers::versions::ServerVersions;
use quorumsql_wire::sql::quote::mysql_identifier;

use crate::facts::account::Account;
use crate::facts::answer::{Access, Defect, Login, Refusal, State, Visit};
use crate::facts::bypass::Bypass;
use crate::facts::group::{Group, Kind};
use crate::facts::lack::Lacks;
use crate::facts::probe::{PGSQL_HAS_ROLE, column, probe_account};
use crate::facts::product::Product;
use crate::facts::state::StateReader;

const LOGIN_TIME: Duration = Duration::from_secs(5);
/// The most characters of a server's error that are kept.
const MAX_TEXT: usize = 400;
/// The most schemas that a finding names.
const MAX_SCHEMAS: usize = 20;

const MYSQL_SCHEMAS: &str = "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME \
    NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') ORDER BY 1 LIMIT 1000";
const PGSQL_IS_MONITOR: &str = "SELECT pg_has_role('pg_read_all_stats', 'USAGE')";
const PGSQL_SYNCHRONOUS_COMMIT: &str = "SELECT json_build_object('setting', setting, 'source', source) \
    FROM pg_catalog.pg_settings WHERE name = 'synchronous_commit'";
/// Lists the databases that a role probably uses: the databases that the role owns or is named
/// after, or else up to four that the role may connect to.
const PGSQL_DATABASES: &str = "WITH d AS (SELECT datname, datname = rolname OR datdba = r.oid AS is_own \
    FROM pg_catalog.pg_database d, pg_catalog.pg_roles r WHERE rolname = $1 AND datallowconn \
    AND NOT datistemplate AND has_database_privilege(r.oid, d.oid, 'CONNECT')) \
    SELECT to_json(array(SELECT datname FROM d WHERE is_own = (SELECT bool_or(is_own) FROM d) \
    ORDER BY datname <> $1, datname = 'postgres', datname LIMIT 4))";

pub(crate) struct Visitor<'a> {
    pub(crate) connector: &'a ProbeConnector,
    pub(crate) versions: &'a ServerVersions,
    pub(crate) server: ProbedServer,
    pub(crate) group: &'a Group,
    /// The group's domain, if it exists already.
    pub(crate) domain: Option<&'a quorumsql_topology::Domain>,
    pub(crate) state: StateReader<'a>,
}

/// An open connection, and the privileges of its account.
struct Session {
    connection: ProbeConnection,
    access: Access,
    /// The parsed `SHOW GRANTS`. MySQL only.
    grants: Grants,
}

impl Visitor<'_> {
    pub(crate) async fn visit(self) -> Visit {
        let account = &self.group.monitor;
        let login = self.log_in(account, &account.database).await;
        // Even a refused login has recorded the greeting.
        let version = self.versions.of(&self.server.address);
        let version = version.filter(|_| self.group.protocol == Protocol::Mysql);
        let mut visit = Visit {
            product: version.as_ref().map(Product::of_greeting),
            monitor: Ok(Access::default()),
            users: Vec::new(),
            state: None,
            executor: None,
            settings: Lacks::default(),
        };
        // The first session that opens also answers the questions about the other accounts.
        let mut first = None;
        match login {
            Ok(mut session) => {
                let state = self.state.read(&mut session.connection, true).await;
                session.access.defects = self.monitor_defects(&mut session, &state).await;
                visit.monitor = Ok(session.access.clone());
                visit.state = Some(state);
                first = Some(session);
            }
            Err(refusal) => {
                let is_unreachable = matches!(refusal.cause, Cause::Unreachable | Cause::Tls);
                visit.monitor = Err(refusal);
                if is_unreachable {
                    return visit;
                }
            }
        }
        for user in &self.group.users {
            let login = if user.is_hashed(self.group.protocol) {
                None
            } else {
                Some(self.visit_as(user, &mut first, visit.monitor.is_ok()).await)
            };
            visit.users.push(login);
        }
        if let Some(executor) = &self.group.executor {
            visit.executor = Some(self.lacks(executor).await);
        }
        let Some(Session { connection, .. }) = &mut first else {
            return visit;
        };
        if visit.state.is_none() {
            visit.state = Some(self.state.read(connection, false).await);
        }
        let users = visit.users.iter_mut().zip(&self.group.users);
        let users = users.filter_map(|(login, user)| Some((login.as_mut()?, user)));
        let logins = users.chain([(&mut visit.monitor, account)]);
        let refusals = logins.map(|(login, account)| (login.as_mut().err(), account));
        let executor = visit.executor.as_mut().zip(self.group.executor.as_ref());
        let executor = executor.map(|(outcome, account)| (outcome.as_mut().err(), account));
        for (refusal, account) in refusals.chain(executor) {
            if let (Some(refusal), Protocol::Pgsql) = (refusal, self.group.protocol) {
                let found = connection.query_for(PGSQL_HAS_ROLE, &account.name).await;
                refusal.account_exists = column(found).pop().map(|flag| flag == "t");
            }
        }
        if let (Some(Err(_)), Some(session)) = (&visit.executor, first) {
            // The account serves only to name the login; no statement uses it.
            let account = probe_account(account, "");
            let server = self.server.clone();
            let lacks = setting_lacks(session.connection, server, account, self.domain).await;
            visit.settings = Lacks(lacks.unwrap_or_default());
        }
        visit
    }

    /// Lists the server's unmet requirements for promotion. A running executor ends the other
    /// sessions of its account when it connects, so a broken session gets a second try.
    async fn lacks(&self, executor: &Account) -> Result<Lacks, Refusal> {
        match self.ask_for_lacks(executor).await {
            Err(refusal) if matches!(refusal.cause, Cause::Unreachable | Cause::Other) => {
                self.ask_for_lacks(executor).await
            }
            outcome => outcome,
        }
    }

    async fn ask_for_lacks(&self, executor: &Account) -> Result<Lacks, Refusal> {
        let Session { connection, .. } = self.log_in(executor, &executor.database).await?;
        let account = probe_account(executor, &executor.database);
        let server = self.server.clone();
        let lacks = quorumsql_replication::lacks(connection, server, account, self.domain).await;
        let lacks = lacks.map_err(|error| Refusal {
            cause: Cause::Other,
            text: error.to_string().chars().take(MAX_TEXT).collect(),
            database: executor.database.clone(),
            account_exists: None,
            passwordless_host: None,
            host: None,
            is_port_closed: false,
        })?;
        Ok(Lacks(lacks))
    }

    /// Logs in as `user`. With `has_monitor`, `first` is the monitor's session.
    async fn visit_as(
        &self,
        user: &Account,
        first: &mut Option<Session>,
        has_monitor: bool,
    ) -> Login {
        let session = match self.group.protocol {
            Protocol::Mysql => {
                let mut session = self.log_in(user, "").await?;
                let monitor = first.as_ref().filter(|_| has_monitor);
                let checked =
                    check_schemas(&mut session, user, monitor.map(|monitor| &monitor.grants)).await;
                if let Err(refusal) = checked {
                    let host = Some(session.access.host.clone());
                    // The GRANT that fixes the refusal depends on the server's state.
                    first.get_or_insert(session);
                    return Err(Refusal { host, ..refusal });
                }
                session
            }
            Protocol::Pgsql => {
                let mut session = self.log_in_to_any(user, first.as_mut()).await?;
                let monitor = &self.group.monitor;
                let database = &session.access.database;
                if has_monitor
                    && *database != monitor.database
                    && let Err(refusal) = self.log_in(monitor, database).await
                {
                    session.access.defects.push(Defect::CatalogLogin(refusal));
                }
                if self.group.executor.is_some() {
                    let row = column(session.connection.query(PGSQL_SYNCHRONOUS_COMMIT).await);
                    session.access.synchronous_commit = serde_json::from_str(&row.concat()).ok();
                }
                session
            }
        };
        let access = session.access.clone();
        first.get_or_insert(session);
        Ok(access)
    }

    /// Logs in to a PostgreSQL user's database, or else to a database that the user probably uses.
    async fn log_in_to_any(
        &self,
        user: &Account,
        other: Option<&mut Session>,
    ) -> Result<Session, Refusal> {
        if !user.database.is_empty() {
            return self.log_in(user, &user.database).await;
        }
        let mut databases = Vec::<String>::new();
        if let Some(other) = other {
            let list = column(
                other
                    .connection
                    .query_for(PGSQL_DATABASES, &user.name)
                    .await,
            )
            .concat();
            databases = serde_json::from_str(&list).unwrap_or_default();
        }
        let is_guess = databases.len() != 1;
        if databases.is_empty() {
            databases = vec![user.name.clone(), "postgres".into()];
        }
        let mut outcome = self.log_in(user, &databases[0]).await;
        for database in &databases[1..] {
            let depends_on_database = outcome.as_ref().is_err_and(|refusal| {
                matches!(
                    refusal.cause,
                    Cause::Hba(_) | Cause::NoDatabase | Cause::DatabaseDenied
                )
            });
            if depends_on_database {
                outcome = self.log_in(user, database).await;
            }
        }
        if let (Err(refusal), true) = (&mut outcome, is_guess) {
            refusal.database.clear();
        }
        outcome
    }

    /// Logs in as `account`. Only PostgreSQL uses `database`.
    async fn log_in(&self, account: &Account, database: &str) -> Result<Session, Refusal> {
        let selected = match self.group.protocol {
            Protocol::Mysql => "",
            Protocol::Pgsql => database,
        };
        let connection = match self.connect(&probe_account(account, selected)).await {
            Ok(connection) => connection,
            Err(failure) => {
                let mut refusal = Refusal::new(failure, database);
                if (self.group.protocol, refusal.cause) == (Protocol::Mysql, Cause::Password) {
                    refusal.passwordless_host = self.passwordless_host(account).await;
                }
                return Err(refusal);
            }
        };
        let mut session = Session {
            connection,
            access: Access::default(),
            grants: Grants::default(),
        };
        if self.group.protocol == Protocol::Pgsql {
            session.access.database = database.into();
            return Ok(session);
        }
        let current = session.connection.query("SELECT CURRENT_USER()").await;
        let current = current
            .map_err(|error| Refusal::new(LoginFailure::new(Protocol::Mysql, &error), ""))?;
        let current = column(Ok(current)).concat();
        session.access.host = current.rsplit('@').next().unwrap_or_default().into();
        let grants = column(session.connection.query("SHOW GRANTS").await);
        let partial_revokes = column(session.connection.query(Grants::PARTIAL_REVOKES).await);
        session.grants = Grants::parse(grants.iter().map(String::as_str))
            .with_partial_revokes(!partial_revokes.is_empty())
            .with_account(&account.name, &current);
        Ok(session)
    }

    async fn connect(&self, account: &ProbeAccount) -> Result<ProbeConnection, LoginFailure> {
        login::log_in(self.connector, &self.server, account, LOGIN_TIME).await
    }

    /// The host part of the MySQL account, if the account has no password. The SQL for a missing
    /// account would leave such an account open, and would grant it privileges.
    async fn passwordless_host(&self, account: &Account) -> Option<String> {
        let probe = ProbeAccount {
            password: Password::default(),
            ..probe_account(account, "")
        };
        let mut connection = self.connect(&probe).await.ok()?;
        let current = column(connection.query("SELECT CURRENT_USER()").await).concat();
        let (name, host) = current.rsplit_once('@')?;
        // An anonymous account admits every name.
        (name == account.name).then(|| host.into())
    }

    async fn monitor_defects(&self, session: &mut Session, state: &State) -> Vec<Defect> {
        let mut defects = Vec::new();
        if self.group.protocol == Protocol::Pgsql {
            if column(session.connection.query(PGSQL_IS_MONITOR).await) == ["f"] {
                defects.push(Defect::ReplicaStatus);
            }
            return defects;
        }
        match (state.kind, &state.facts) {
            (Kind::Replication, Ok(facts)) if facts.sources().is_none() => {
                defects.push(Defect::ReplicaStatus);
            }
            (Kind::GroupReplication, Err(_))
                if !session.grants.allow("SELECT", Some("performance_schema")) =>
            {
                defects.push(Defect::GroupTables);
            }
            _ => {}
        }
        if !session.grants.allow("PROCESS", None) {
            defects.push(Defect::Process);
        }
        defects
    }
}

/// Selects a MySQL user's schema, and checks that the catalogs of its schemas can be read.
async fn check_schemas(
    session: &mut Session,
    user: &Account,
    monitor: Option<&Grants>,
) -> Result<(), Refusal> {
    let Session {
        connection,
        access,
        grants,
    } = session;
    let mut schemas = column(connection.query(MYSQL_SCHEMAS).await);
    if !user.database.is_empty() {
        let selected = connection
            .query(&format!("USE {}", mysql_identifier(&user.database)))
            .await;
        selected.map_err(|error| {
            Refusal::new(LoginFailure::new(Protocol::Mysql, &error), &user.database)
        })?;
        access.database.clone_from(&user.database);
    } else if schemas.contains(&user.name) {
        access.database.clone_from(&user.name);
    } else if let [only] = &schemas[..] {
        access.database.clone_from(only);
    } else if schemas.is_empty() {
        access.defects.push(Defect::NoSchema);
    }
    access.bypass = Bypass::read(connection).await;
    if !access.bypass.privileges.is_empty() {
        access.defects.push(Defect::BypassesReadOnly);
    }
    if let Some(monitor) = monitor {
        let lists_triggers = !column(connection.query(Grants::LISTS_TRIGGERS).await).is_empty();
        let sees = |grants: &Grants, schema: &str| {
            let needed = ["TRIGGER", "SHOW VIEW", "SELECT"];
            needed
                .iter()
                .all(|privilege| grants.allow(privilege, Some(schema)))
                && (lists_triggers || grants.is_certain("TRIGGER", schema))
        };
        schemas.retain(|schema| !sees(grants, schema) && !sees(monitor, schema));
        schemas.truncate(MAX_SCHEMAS);
        access.has_competing_grant = schemas
            .iter()
            .any(|schema| monitor.is_contested(schema, lists_triggers));
        if !schemas.is_empty() {
            access.defects.push(Defect::HiddenSchemas(schemas));
        }
    }
    Ok(())
}
