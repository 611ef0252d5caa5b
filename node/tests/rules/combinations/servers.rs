//! A primary, a replica, and a separate server. The separate server gets mirrored copies in
//! databases of the same names, and direct clients in further databases.

use anyhow::{Result, anyhow};
use quorumsql_harness::client::{Client, Protocol, Rows};
use quorumsql_harness::depth;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::{MariaDb, Postgres};

pub(super) const DATABASES: [&str; 2] = ["north", "south"];
pub(super) const DIRECT_SUFFIX: &str = "_direct";
/// The rows of `counters`: each session of a round owns one.
pub(super) const OWNERS: usize = 3000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    Primary,
    Replica,
    Separate,
}

pub(super) const ROLES: [Role; 3] = [Role::Primary, Role::Replica, Role::Separate];

/// In the order of [`ROLES`].
pub(super) enum Servers {
    MariaDb([MariaDb; 3]),
    Postgres([Postgres; 3]),
}

/// Every database that takes writes, with the server's role.
pub(super) fn all_databases() -> Vec<(Role, String)> {
    let places = [
        (Role::Primary, ""),
        (Role::Separate, ""),
        (Role::Separate, DIRECT_SUFFIX),
    ];
    let databases = |(role, suffix)| DATABASES.map(|name| (role, format!("{name}{suffix}")));
    places.into_iter().flat_map(databases).collect()
}

/// `entries` has no key that would refuse a second execution of a write. The column `settings`
/// records the settings under which the write has run.
fn tables(protocol: Protocol, database: &str) -> String {
    let numbers = protocol.pick(
        format!("seq_0_to_{OWNERS}"),
        format!("generate_series(0, {OWNERS}) seq"),
    );
    let settings = protocol.pick(
        "FROM_UNIXTIME(86400)",
        "concat(current_setting('app.tenant', true), ' ', current_setting('TimeZone'))",
    );
    let function = protocol.pick(
        "MODIFIES SQL DATA DETERMINISTIC RETURN n + n",
        "LANGUAGE sql AS 'SELECT n + n'",
    );
    let name = database.trim_end_matches(DIRECT_SUFFIX);
    format!(
        "CREATE TABLE entries (id SERIAL, owner INT, step INT, settings VARCHAR(99) DEFAULT ({settings})); \
         CREATE TABLE counters (owner INT PRIMARY KEY, n INT NOT NULL); \
         CREATE TABLE items (id INT PRIMARY KEY, name VARCHAR(99)); \
         CREATE TABLE beats (n INT); \
         CREATE FUNCTION twice(n INT) RETURNS INT {function}; \
         INSERT INTO counters SELECT seq, 0 FROM {numbers}; \
         INSERT INTO items SELECT seq, CONCAT('{name}', seq) FROM {numbers} WHERE seq < 100"
    )
}

fn start_mariadb() -> [MariaDb; 3] {
    let start = |id, options: &[&str]| {
        MariaDb::start(id, &[options, &["--default-time-zone=+05:30"]].concat())
    };
    let [primary, replica] = MariaDb::replicated_by(start);
    let servers = [primary, replica, start(3, &[])];
    for (role, database) in all_databases() {
        let _quiet = servers[role as usize].root(&format!(
            "CREATE USER IF NOT EXISTS ann@'%' IDENTIFIED BY 'ann', bob@'%' IDENTIFIED BY 'bob'; \
             CREATE DATABASE {database}; GRANT ALL ON {database}.* TO ann@'%', bob@'%'; \
             GRANT TRIGGER, SHOW VIEW, SELECT ON *.* TO monitor@'%'; USE {database}; {}",
            tables(Protocol::Mysql, &database)
        ));
    }
    servers
}

fn start_postgres() -> [Postgres; 3] {
    let settings = [
        "timezone=Asia/Kolkata",
        "wal_keep_size=64MB",
        "max_wal_size=128MB",
        "wal_retrieve_retry_interval=100ms",
        "max_standby_streaming_delay=-1",
        // A starved server may miss all cancel requests for an endless statement. Only the long
        // run reports such a statement.
        &format!("client_connection_check_interval={}s", depth(30, 0)),
    ];
    let [primary, separate] = [(); 2].map(|()| Postgres::start(&settings));
    for server in [&primary, &separate] {
        let users = "CREATE USER ann PASSWORD 'ann' IN ROLE demo; CREATE USER bob PASSWORD 'bob' IN ROLE demo";
        let _quiet = server.root("postgres", users);
        // SCRAM would take most of the test's processor time.
        let file = server.root("postgres", "SHOW hba_file");
        let methods = "local all all trust\nhost all,replication all 127.0.0.1/32 trust\n";
        std::fs::write(file.trim(), methods).unwrap();
        let _quiet = server.root("postgres", "SELECT pg_reload_conf()");
    }
    for (role, database) in all_databases() {
        let server = if role == Role::Primary {
            &primary
        } else {
            &separate
        };
        let _quiet = server.root("postgres", &format!("CREATE DATABASE {database}"));
        let tables = tables(Protocol::Pgsql, &database);
        let _quiet = server.root(&database, &format!("SET ROLE demo; {tables}"));
    }
    let replica = primary.standby();
    [primary, replica, separate]
}

pub(super) async fn query(client: &mut Client, sql: &str) -> Result<Rows> {
    client
        .query(sql)
        .await
        .map_err(|error| anyhow!("{sql}: {error:?}"))
}

impl Servers {
    pub(super) fn start(protocol: Protocol) -> Self {
        match protocol {
            Protocol::Mysql => Self::MariaDb(start_mariadb()),
            Protocol::Pgsql => Self::Postgres(start_postgres()),
        }
    }

    pub(super) fn port(&self, role: Role) -> u16 {
        match self {
            Self::MariaDb(servers) => servers[role as usize].port,
            Self::Postgres(servers) => servers[role as usize].port,
        }
    }

    pub(super) fn address(&self, role: Role) -> String {
        format!("127.0.0.1:{}", self.port(role))
    }

    /// Logs in as `demo`, which no client of a node uses.
    pub(super) async fn connect(&self, role: Role, database: &str) -> Result<Client> {
        let address = ("127.0.0.1", self.port(role));
        let account = ("demo", "demo");
        let client = match self {
            Self::MariaDb(_) => Client::mysql(address, account, Some(database)).await,
            Self::Postgres(_) => Client::pgsql(address, account, database).await,
        };
        client.map_err(|error| anyhow!("{role:?}: {error:?}"))
    }

    pub(super) async fn query(&self, role: Role, database: &str, sql: &str) -> Result<Rows> {
        query(&mut self.connect(role, database).await?, sql).await
    }

    pub(super) fn stop_replay(&self) {
        let _quiet = match self {
            Self::MariaDb([_, replica, _]) => replica.root("STOP SLAVE SQL_THREAD"),
            Self::Postgres([_, replica, _]) => replica.root("demo", "SELECT pg_wal_replay_pause()"),
        };
    }

    pub(super) fn resume_replay(&self) {
        let _quiet = match self {
            Self::MariaDb([_, replica, _]) => replica.root("START SLAVE"),
            Self::Postgres([_, replica, _]) => {
                replica.root("demo", "SELECT pg_wal_replay_resume()")
            }
        };
    }

    pub(super) fn catch_up(&self) {
        self.resume_replay();
        match self {
            Self::MariaDb([primary, replica, _]) => replica.catch_up(primary),
            Self::Postgres([primary, replica, _]) => replica.catch_up(primary),
        }
    }

    /// Lets primary and replica change places, without losing a commit.
    pub(super) fn switch_over(&mut self) {
        self.catch_up();
        match self {
            Self::MariaDb([primary, replica, _]) => {
                primary.switch_over_to(replica);
                std::mem::swap(primary, replica);
            }
            Self::Postgres([primary, replica, _]) => {
                primary.shut_down(Signal::INT);
                replica.promote();
                primary.restart_as_standby_of(replica);
                std::mem::swap(primary, replica);
            }
        }
    }
}
