//! A connection to a target, in one read-only transaction.
//!
//! The connection goes to a private listener of this node's data plane, and logs in with the
//! target's id as its user name. The data plane has the real password and the pool, picks the
//! server, and keeps the session in the target's hostgroup.

mod failure;
mod mysql;
mod mysql_session;
mod mysql_types;
mod pages;
mod pgsql;
mod pgsql_session;
mod socket;

use std::time::Duration;

use quorumsql_ai_tool::{ErrorCode, Marker, ToolError};
use quorumsql_proto::ai::Target;
use quorumsql_tasks::boxed;
use quorumsql_wire::sql::Dialect;
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};

use self::failure::{Failure, shortened};
use self::mysql_session::{MysqlSession, Purpose};
pub use self::pages::Writer;
use crate::dialect::{dialect, is_schema_allowed};
use crate::read_only::schema_forbidden;
use crate::rows::{Collector, MAX_WARNINGS, ResultOptions, RowSet};

/// The longest wait for a server. The data plane's own wait is longer than most calls may take.
const CONNECT_TIME: Duration = Duration::from_secs(3);

/// Longest time for rolling back, or for ending a statement.
const CLOSE_TIME: Duration = Duration::from_secs(2);

/// How much later than the worker's timer the server's statement timeout fires. The server's
/// timeout ends the statement if the worker dies.
const SERVER_TIMER_DELAY: Duration = Duration::from_millis(200);

/// The limits of the worker's own statements, which read metadata.
const DESCRIPTION: ResultOptions = ResultOptions {
    max_rows: usize::MAX,
    max_bytes: 32 << 20,
    max_cell_bytes: 64 << 10,
    all_text: true,
    base64: false,
    full_vectors: false,
    parse_json: false,
    is_explain: false,
};

/// The kind of database server that a target is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Family {
    /// MySQL.
    Mysql,
    /// MariaDB.
    Mariadb,
    /// PostgreSQL.
    Pgsql,
    /// The demo's embedded SQLite database, which speaks either protocol.
    Sqlite,
}

impl Family {
    fn of(dialect: Dialect, version: &str) -> Self {
        if version.contains("quorumsql-demo") || version.contains("quorumsql demo") {
            Self::Sqlite
        } else if dialect == Dialect::Pgsql {
            Self::Pgsql
        } else if version.contains("MariaDB") {
            Self::Mariadb
        } else {
            Self::Mysql
        }
    }
}

/// A server of a target's hostgroup, as `HOST:PORT`. That may be a load balancer, so the names of
/// machines choose among the pooled connections. A new connection may still reach any machine.
#[derive(Clone, Copy, Debug)]
pub enum NamedServer<'a> {
    /// The address, and the machine that is wanted.
    Only(&'a str, &'a str),
    /// The address, and the machines that are not wanted.
    Except(&'a str, &'a [String]),
}

impl NamedServer<'_> {
    /// The text that `dataplane/servers/src/named_server.rs` reads.
    fn encode(self) -> String {
        match self {
            Self::Only(address, machine) => format!("{address}\nonly\n{machine}"),
            Self::Except(address, machines) => {
                format!("{address}\nexcept\n{}", machines.join("\n"))
            }
        }
    }
}

enum Client {
    Mysql(mysql::Client),
    Pgsql(pgsql::Client),
}

impl Client {
    /// Runs one statement, and returns whether MySQL has warnings about it. PostgreSQL stops after
    /// `max_rows`; a MySQL session has that limit as `sql_select_limit`.
    async fn query(
        &mut self,
        sql: &str,
        parameters: &[Value],
        max_rows: usize,
        collector: &mut Collector,
    ) -> Result<bool, Failure> {
        match self {
            Self::Mysql(client) => Ok(client.query(sql, parameters, collector).await? > 0),
            Self::Pgsql(client) => client
                .query(sql, parameters, max_rows, collector)
                .await
                .map(|()| false),
        }
    }
}

/// Awaits `exchange` until `deadline`. A timeout's error names `limit`.
async fn within<T>(
    deadline: Instant,
    limit: Duration,
    exchange: impl Future<Output = Result<T, Failure>>,
) -> Result<T, ToolError> {
    let outcome = timeout_at(deadline, exchange).await;
    let outcome = outcome.map_err(|_| ToolError::timeout(limit))?;
    outcome.map_err(|failure| match failure {
        // On a busy machine the server's own timer may be heard first, and PostgreSQL calls that a cancel.
        Failure::Server(_) if Instant::now() >= deadline => ToolError::timeout(limit),
        failure => failure.into_error(limit),
    })
}

/// An open read-only transaction. Dropping the connection rolls back, or ends the statement that
/// still runs.
pub struct Connection {
    /// `None` only before the login and during `drop`.
    client: Option<Client>,
    target: Target,
    family: Family,
    version: String,
    path: Vec<String>,
    time_zone: String,
    limit: Duration,
    deadline: Instant,
    mysql_session: Option<MysqlSession>,
}

impl Connection {
    /// Connects to `target`, with `schema` for unqualified names. `limit` bounds the time of all
    /// statements together.
    ///
    /// # Errors
    /// `FORBIDDEN` for the schema, `BACKEND_UNAVAILABLE`, or the server's error.
    pub async fn open(
        target: &Target,
        schema: Option<&str>,
        limit: Duration,
    ) -> Result<Self, ToolError> {
        Self::open_on(target, None, schema, limit).await
    }

    /// Like [`Self::open`]. With `server`, the data plane uses only that server of the hostgroup.
    pub async fn open_on(
        target: &Target,
        server: Option<NamedServer<'_>>,
        schema: Option<&str>,
        limit: Duration,
    ) -> Result<Self, ToolError> {
        if schema.is_some_and(|name| name.contains('\0')) {
            return Err(ToolError::argument("schema", "a name without NUL"));
        }
        if let Some(name) = schema.filter(|name| !is_schema_allowed(target, name)) {
            return Err(schema_forbidden(name));
        }
        let mut connection = Self {
            client: None,
            target: target.clone(),
            family: Family::of(dialect(target), ""),
            version: String::new(),
            path: Vec::new(),
            time_zone: String::new(),
            limit,
            deadline: Instant::now() + limit,
            mysql_session: None,
        };
        let name = server.map(NamedServer::encode);
        let begin = connection.begin(name.as_deref(), schema);
        let error = match timeout(limit.min(CONNECT_TIME), begin).await {
            Ok(Ok(())) => return Ok(connection),
            Ok(Err(failure)) => failure.into_error(limit),
            Err(_) if limit < CONNECT_TIME => ToolError::timeout(limit),
            Err(_) => {
                let who = match server {
                    Some(NamedServer::Only(address, _) | NamedServer::Except(address, _)) => {
                        format!("{address} has not")
                    }
                    None => format!("no server of hostgroup {} has", target.hostgroup),
                };
                let message = format!("{who} answered within {} s", CONNECT_TIME.as_secs());
                ToolError::new(ErrorCode::BackendUnavailable, message)
            }
        };
        Err(error.mark(Marker::WhileConnecting, true))
    }

    /// The result of the server's `version()`.
    #[must_use]
    pub fn server_version(&self) -> &str {
        &self.version
    }

    /// The schema of unqualified names.
    pub fn current_schema(&self) -> Option<&str> {
        self.path.first().map(String::as_str)
    }

    /// The schemas in which an unqualified name is looked up, in order.
    pub fn path(&self) -> &[String] {
        &self.path
    }

    /// The session's time zone at login, in words for a model.
    pub fn time_zone(&self) -> &str {
        &self.time_zone
    }

    /// The target that the connection reads.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// The kind of server that has answered.
    pub fn family(&self) -> Family {
        self.family
    }

    /// The dialect of the target's protocol.
    pub fn dialect(&self) -> Dialect {
        dialect(&self.target)
    }

    /// Tells PostgreSQL the types of the parameters of the statements that follow. For the OID 0,
    /// the server infers the type. MySQL gets a type with each value.
    pub fn declare_parameters(&mut self, oids: &[u32]) {
        if let Some(Client::Pgsql(client)) = &mut self.client {
            client.parameter_types = oids.iter().flat_map(|oid| oid.to_be_bytes()).collect();
        }
    }

    /// Runs one statement, without the read-only check. If a limit leaves part of the result
    /// unread, the connection can run no further statement.
    pub async fn query(
        &mut self,
        sql: &str,
        parameters: &[Value],
        result_options: ResultOptions,
    ) -> Result<RowSet, ToolError> {
        let deadline = self.deadline;
        let limit = self.limit;
        let run = async {
            let (mut result, has_warnings) = self.exchange(sql, parameters, result_options).await?;
            if !result_options.all_text && !self.is_busy() {
                self.name_types(&mut result).await?;
                if has_warnings {
                    result.warnings = self.mysql_warnings().await?;
                }
            }
            Ok::<_, Failure>(result)
        };
        within(deadline, limit, run).await
    }

    /// The columns and the number of parameters of a statement, which is not run.
    pub async fn describe(&mut self, sql: &str) -> Result<RowSet, ToolError> {
        let deadline = self.deadline;
        let limit = self.limit;
        let run = async {
            let mut collector = Collector::new(ResultOptions {
                all_text: false,
                ..DESCRIPTION
            });
            match self.idle_client(Purpose::Tool(usize::MAX)).await? {
                Client::Mysql(client) => {
                    let prepared = client.prepare(sql, Some(&mut collector)).await?;
                    collector.result.parameters = prepared.parameters;
                }
                Client::Pgsql(client) => client.describe(sql, &mut collector).await?,
            }
            self.name_types(&mut collector.result).await?;
            Ok(collector.result)
        };
        within(deadline, limit, run).await
    }

    /// Runs a statement whose whole result is needed, and returns every value as text. The
    /// read-only check is not applied.
    ///
    /// # Errors
    /// The server's error, `TIMEOUT`, or `LIMIT_EXCEEDED` beyond 32 MiB.
    pub async fn texts(
        &mut self,
        sql: &str,
        parameters: &[Value],
    ) -> Result<Vec<Texts>, ToolError> {
        let result = self.query(sql, parameters, DESCRIPTION).await?;
        if result.truncation.is_some() {
            let error = ToolError::limit_exceeded("bytes of description", DESCRIPTION.max_bytes);
            return Err(error.hint("ask for fewer schemas, or for one table"));
        }
        Ok(result.rows.into_iter().map(Texts).collect())
    }

    async fn begin(&mut self, server: Option<&str>, schema: Option<&str>) -> Result<(), Failure> {
        let mut collector = Collector::new(DESCRIPTION);
        let client = match self.dialect() {
            Dialect::Mysql => {
                let Target { socket, id, .. } = &self.target;
                let user = server.map_or_else(|| id.clone(), |server| format!("{id}\n{server}"));
                Client::Mysql(mysql::Client::connect(socket, &user, schema).await?)
            }
            Dialect::Pgsql => Client::Pgsql(pgsql_session::connect(&self.target, server).await?),
        };
        let client = self.client.insert(client);
        match client {
            Client::Mysql(client) => {
                // DDL commits the transaction and then runs under the session's mode, so the
                // session must be read-only too.
                client.execute("SET SESSION TRANSACTION READ ONLY").await?;
                client.execute("START TRANSACTION READ ONLY").await?;
                let sql = "SELECT VERSION(), DATABASE()";
                client.query(sql, &[], &mut collector).await?;
            }
            Client::Pgsql(client) => {
                let sql = "SELECT pg_catalog.version(), pg_catalog.current_schema()";
                client.begin(sql, &mut collector).await?;
            }
        }
        let row = Texts(collector.result.rows.pop().unwrap_or_default());
        (self.version, self.path) = (row.text(0), Vec::from_iter(row.optional(1)));
        self.family = Family::of(dialect(&self.target), &self.version);
        let target = &self.target;
        let timer = self.limit + SERVER_TIMER_DELAY;
        match client {
            // The demo's database has no settings.
            _ if self.family == Family::Sqlite => self.time_zone = "UTC".into(),
            Client::Mysql(client) => {
                let session =
                    MysqlSession::read(client, self.family, &target.time_zone, timer).await?;
                self.time_zone.clone_from(&session.time_zone);
                // A timeout's error must name the limit that applied.
                self.limit = self.limit.min(session.lower_limit.unwrap_or(Duration::MAX));
                self.mysql_session = Some(session);
            }
            Client::Pgsql(client) => {
                (self.time_zone, self.path) =
                    pgsql_session::configure(client, target, schema, timer).await?;
            }
        }
        Ok(())
    }

    /// Returns the result, and whether MySQL has warnings about it.
    async fn exchange(
        &mut self,
        sql: &str,
        parameters: &[Value],
        result_options: ResultOptions,
    ) -> Result<(RowSet, bool), Failure> {
        let rows = if result_options.is_explain {
            usize::MAX
        } else {
            // Reading one extra row shows whether the result was cut.
            result_options.max_rows.saturating_add(1)
        };
        let mut collector = Collector::new(result_options);
        let client = self.idle_client(Purpose::Tool(rows)).await?;
        let has_warnings = client.query(sql, parameters, rows, &mut collector).await?;
        Ok((collector.result, has_warnings))
    }

    /// Returns the client, with the session settings for `purpose`. Fails if an earlier result is
    /// unread.
    async fn idle_client(&mut self, purpose: Purpose) -> Result<&mut Client, Failure> {
        let is_idle = !self.is_busy();
        let client = self.client.as_mut().filter(|_| is_idle);
        let client = client.ok_or_else(|| ToolError::internal("an earlier result is unread"))?;
        if let (Client::Mysql(client), Some(session)) = (&mut *client, &mut self.mysql_session) {
            session.prepare(client, purpose).await?;
        }
        Ok(client)
    }

    fn is_busy(&self) -> bool {
        match &self.client {
            Some(Client::Mysql(client)) => client.is_busy,
            Some(Client::Pgsql(client)) => client.is_busy,
            None => true,
        }
    }

    /// Replaces the OIDs of PostgreSQL's rarer types with their names.
    async fn name_types(&mut self, result: &mut RowSet) -> Result<(), Failure> {
        let names = result.fields.iter().map(|field| field.type_name.as_str());
        let oids: Vec<_> = names.filter(|name| name.parse::<u32>().is_ok()).collect();
        if oids.is_empty() || self.family != Family::Pgsql {
            return Ok(());
        }
        let sql = format!(
            "SELECT t, pg_catalog.format_type(t, NULL) FROM pg_catalog.unnest('{{{}}}'::oid[]) t",
            oids.join(",")
        );
        let (types, _) = self.exchange(&sql, &[], DESCRIPTION).await?;
        for row in types.rows.into_iter().map(Texts) {
            let oid = row.text(0);
            for field in result.fields.iter_mut().filter(|f| f.type_name == oid) {
                field.type_name = row.text(1);
            }
        }
        Ok(())
    }

    /// Reads MySQL's warnings, the only sign that it has cut a `GROUP_CONCAT` or divided by zero.
    async fn mysql_warnings(&mut self) -> Result<Vec<String>, Failure> {
        let mut collector = Collector::new(DESCRIPTION);
        if let Some(Client::Mysql(client)) = &mut self.client {
            let sql = format!("SHOW WARNINGS LIMIT {MAX_WARNINGS}");
            client.query(&sql, &[], &mut collector).await?;
        }
        let rows = collector.result.rows.into_iter();
        Ok(rows.map(|row| shortened(&Texts(row).text(2))).collect())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let (Some(client), Ok(runtime)) =
            (self.client.take(), tokio::runtime::Handle::try_current())
        else {
            return;
        };
        // The caller has its answer or has gone, so a failure to close is ignored.
        runtime.spawn(boxed(timeout(CLOSE_TIME, async {
            match client {
                Client::Mysql(client) => client.close().await,
                Client::Pgsql(client) => client.close().await,
            }
        })));
    }
}

/// A row of strings and nulls.
#[derive(Debug)]
pub struct Texts(Vec<Value>);

impl Texts {
    /// The value at position `at`; empty for NULL.
    #[must_use]
    pub fn text(&self, at: usize) -> String {
        self.nullable(at).unwrap_or_default()
    }

    pub(crate) fn nullable(&self, at: usize) -> Option<String> {
        self.0.get(at)?.as_str().map(str::to_owned)
    }

    /// The value, unless it is NULL or empty.
    pub(crate) fn optional(&self, at: usize) -> Option<String> {
        self.nullable(at).filter(|text| !text.is_empty())
    }

    /// The value at position `at` as a number; `None` for NULL and for other text.
    pub fn number<T: std::str::FromStr>(&self, at: usize) -> Option<T> {
        self.0.get(at)?.as_str()?.parse().ok()
    }

    pub(crate) fn flag(&self, at: usize) -> bool {
        matches!(self.0.get(at).and_then(Value::as_str), Some("1" | "t"))
    }
}
