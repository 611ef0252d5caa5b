//! Reads a database server's processor time, statements and logins. The counts include the
//! monitor's account, and leave out the superuser that reads them.

use anyhow::Context as _;
use quorumsql_harness::servers::Server;

use crate::usage::family_seconds;

/// The settings with which PostgreSQL keeps the counts. The database `demo` also needs the
/// extension `pg_stat_statements`.
pub(crate) const POSTGRES_SETTINGS: [&str; 4] = [
    "shared_preload_libraries=pg_stat_statements",
    "pg_stat_statements.max=50000",
    "log_connections=on",
    // Its work depends on the time of a run, not on the way to the server.
    "autovacuum=off",
];
/// The option with which MariaDB keeps the counts.
pub(crate) const MARIADB_OPTION: &str = "--userstat=1";

const POSTGRES_STATEMENTS: &str = "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements(false) \
    WHERE userid <> 'postgres'::regrole";
const MARIADB_STATEMENTS: &str = "SELECT COALESCE(SUM(SELECT_COMMANDS + UPDATE_COMMANDS + OTHER_COMMANDS), 0) \
    FROM information_schema.USER_STATISTICS WHERE USER <> 'root'";
const MARIADB_LOGINS: &str = "SELECT COALESCE(SUM(TOTAL_CONNECTIONS), 0) \
    FROM information_schema.USER_STATISTICS WHERE USER <> 'root'";

/// The cost of some work to the server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    /// The processor time of all of the server's processes.
    pub(crate) seconds: f64,
    pub(crate) statements: f64,
    pub(crate) logins: f64,
}

/// The server's totals at the start of a measurement.
pub(crate) struct Meter(Cost);

impl Meter {
    pub(crate) fn start(server: &Server) -> anyhow::Result<Self> {
        let statements = statements(server)?;
        let logins = logins(server)?;
        // Last, so that the queries above do not count.
        let seconds = seconds(server)?;
        Ok(Self(Cost {
            seconds,
            statements,
            logins,
        }))
    }

    /// Adds the cost since the start to `total`.
    pub(crate) fn add_to(self, total: &mut Cost, server: &Server) -> anyhow::Result<()> {
        total.seconds += seconds(server)? - self.0.seconds;
        total.statements += statements(server)? - self.0.statements;
        total.logins += logins(server)? - self.0.logins;
        Ok(())
    }
}

/// The processor time of all of the server's processes so far.
pub(super) fn seconds(server: &Server) -> anyhow::Result<f64> {
    let pid = match server {
        Server::MariaDb(server) => server.process.pid(),
        Server::Mysql9(server) => server.process.pid(),
        Server::Postgres(server) => server.process.pid(),
    };
    // A reading misses a child that ends during it.
    (0..3).try_fold(0.0, |most, _| Ok(family_seconds(pid)?.max(most)))
}

fn statements(server: &Server) -> anyhow::Result<f64> {
    let sql = (server.protocol()).pick(MARIADB_STATEMENTS, POSTGRES_STATEMENTS);
    server.root(sql).parse().context(sql)
}

fn logins(server: &Server) -> anyhow::Result<f64> {
    let Server::Postgres(postgres) = server else {
        return server.root(MARIADB_LOGINS).parse().context(MARIADB_LOGINS);
    };
    let log = postgres.process.output();
    let users = log.split("connection authorized: user=").skip(1);
    Ok(users.filter(|user| !user.starts_with("postgres ")).count() as f64)
}
