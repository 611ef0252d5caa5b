//! The connections to one server of a cutover: one to `postgres`, and one to each database.

use std::collections::BTreeMap;

use futures::future::{join_all, try_join_all};
use quorumsql_config::{ProbeAccount, ServerAddress};
use quorumsql_replication::pgsql::Pgsql;
use quorumsql_replication::{Connection, ExecutorError, Login};
use quorumsql_servers::probe::ProbeConnector;
use quorumsql_wire::sql::quote;

/// The name of the publication and of the subscription in each database.
pub(crate) const NAME: &str = "quorumsql_cutover";

/// The most bytes of a response, which may list a database's whole schema.
const MAX_ANSWER: usize = 64 << 20;

/// Overrides the defaults of the server, the database and the role.
const SETUP: &str = "BEGIN; SET statement_timeout = 0; SET lock_timeout = 0; \
    SET idle_in_transaction_session_timeout = 0; SET jit = off; \
    SET search_path = pg_catalog, pg_temp; SET client_encoding = 'UTF8'; \
    SET default_transaction_read_only = off; SET default_transaction_isolation = 'read committed'; \
    COMMIT; SELECT set_config(name, '0', false) FROM pg_settings \
    WHERE name IN ('idle_session_timeout', 'transaction_timeout')";

/// The use of a session, which other sessions recognise by its `application_name`.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    /// Checks, which any node may run. No executor ends these sessions.
    Check,
    /// The examination before the copy. All databases are open, so it needs no WAL sender.
    Examine,
    /// The steps, which need the domain's lock.
    Change,
}

/// A server of either side. No method has a deadline. A statement whose future is dropped closes
/// its connection.
pub(crate) struct Side {
    /// The session in the database `postgres`.
    pub(crate) server: Pgsql,
    /// The sessions in the databases that were entered, by name.
    pub(crate) databases: BTreeMap<String, Connection>,
    connector: ProbeConnector,
    access: Access,
}

impl Access {
    pub(crate) fn application_name(self) -> &'static str {
        match self {
            Self::Check | Self::Examine => "quorumsql-check",
            Self::Change => "quorumsql-cutover",
        }
    }

    async fn connect(
        self,
        connector: &ProbeConnector,
        login: &Login,
        database: Option<&str>,
    ) -> Result<Connection, ExecutorError> {
        let mut startup = vec![("application_name".into(), self.application_name().into())];
        // A WAL sender runs SQL too, and no database's connection limit applies to it.
        if database.is_some() && !matches!(self, Self::Examine) {
            startup.push(("replication".into(), "database".into()));
        }
        if matches!(self, Self::Change) {
            // A commit that waits for a standby would take effect after its step was given up.
            startup.push(("synchronous_commit".into(), "local".into()));
        }
        let account = ProbeAccount {
            database: database.unwrap_or(&login.account.database).into(),
            ..login.account.clone()
        };
        let connecting = connector.connect_with_parameters(&login.server, &account, &startup);
        Ok(Connection::new(Box::pin(connecting).await?, SETUP).with_max_answer(MAX_ANSWER))
    }
}

impl Side {
    pub(crate) async fn connect(
        connector: &ProbeConnector,
        login: Login,
        access: Access,
    ) -> Result<Self, ExecutorError> {
        Ok(Self {
            server: Pgsql::on(access.connect(connector, &login, None).await?, login),
            databases: BTreeMap::new(),
            connector: connector.clone(),
            access,
        })
    }

    pub(crate) fn address(&self) -> &ServerAddress {
        &self.server.login.server.address
    }

    /// The session in the database `postgres`.
    pub(crate) fn main(&mut self) -> &mut Connection {
        &mut self.server.connection
    }

    /// Opens a session in `database`, which takes one of the server's `max_wal_senders`.
    pub(crate) async fn visit(&self, database: &str) -> Result<Connection, ExecutorError> {
        let login = &self.server.login;
        let connection = self.access.connect(&self.connector, login, Some(database));
        (connection.await).map_err(|error| error.in_database(database))
    }

    /// Keeps a session in each of the databases `names`.
    pub(crate) async fn enter(&mut self, names: &[String]) -> Result<(), ExecutorError> {
        let missing = (names.iter()).filter(|name| !self.databases.contains_key(*name));
        let visit = async |name: &String| {
            self.visit(name)
                .await
                .map(|session| (name.clone(), session))
        };
        let entered = try_join_all(missing.map(visit)).await?;
        self.databases.extend(entered);
        Ok(())
    }

    /// Runs `work` in all entered databases concurrently.
    pub(crate) async fn in_each<T>(
        &mut self,
        work: impl AsyncFn(&str, &mut Connection) -> Result<T, ExecutorError>,
    ) -> Result<BTreeMap<String, T>, ExecutorError> {
        let each = self.databases.iter_mut().map(async |(name, connection)| {
            match work(name, connection).await {
                Ok(value) => Ok((name.clone(), value)),
                Err(error) => Err(error.in_database(name)),
            }
        });
        join_all(each).await.into_iter().collect()
    }
}

/// Formats texts as an SQL array.
pub(crate) fn array(texts: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted = texts
        .into_iter()
        .map(|text| quote::pgsql_string(text.as_ref()));
    format!("ARRAY[{}]::text[]", Vec::from_iter(quoted).join(", "))
}
