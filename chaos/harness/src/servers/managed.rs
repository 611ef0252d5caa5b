//! A primary with replicas that are prepared for a managed domain, as the manual's page on promotion
//! says. The account `executor`/`executor` is no superuser, and also serves replication.

use std::fs::{self, OpenOptions, Permissions};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use super::{MariaDb, Mysql9, Postgres, own_group};
use crate::installed::give_to_server;
use crate::process::{Signal, run, signal_pid};

/// The password file that `ctl setup` asks for, in a PostgreSQL data directory.
const PASSWORD_FILE: &str = "quorumsql.pgpass";

/// Creates the executor's account on PostgreSQL, without the optional grants.
pub const POSTGRES_ACCOUNT: &str = "\
    CREATE ROLE executor LOGIN REPLICATION PASSWORD 'executor' IN ROLE pg_monitor, pg_checkpoint; \
    GRANT ALTER SYSTEM ON PARAMETER primary_conninfo, synchronous_standby_names TO executor; \
    GRANT EXECUTE ON FUNCTION pg_reload_conf(), pg_promote(boolean, int), \
    pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean), pg_read_binary_file(text), \
    pg_read_binary_file(text, bigint, bigint, boolean) TO executor";
/// Settings for the configuration file. The first needs a restart, and so is on the command line
/// too.
const POSTGRES_SETTINGS: [&str; 2] = ["wal_log_hints=on", "wal_keep_size=256MB"];

const MARIADB_ACCOUNT: &str = "SET sql_log_bin = 0; CREATE USER executor IDENTIFIED BY 'executor'; \
    GRANT REPLICATION SLAVE, REPLICATION SLAVE ADMIN, REPLICATION MASTER ADMIN, REPLICA MONITOR, \
    READ_ONLY ADMIN, RELOAD ON *.* TO executor";
const MYSQL_ACCOUNT: &str = "SET sql_log_bin = 0; CREATE USER executor IDENTIFIED BY 'executor'; \
    GRANT REPLICATION SLAVE, REPLICATION CLIENT, REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, \
    RELOAD ON *.* TO executor; REVOKE SUPER, CONNECTION_ADMIN ON *.* FROM demo";
const COMMON_OPTIONS: [&str; 4] = [
    "--relay-log=relay",
    "--read-only=1",
    "--sync-binlog=1",
    "--innodb-flush-log-at-trx-commit=1",
];
const MARIADB_OPTIONS: [&str; 5] = [
    "--log-bin=binlog",
    "--log-slave-updates",
    "--gtid-strict-mode",
    "--binlog-format=ROW",
    "--skip-name-resolve",
];
const MYSQL_OPTIONS: [&str; 4] = [
    "--event-scheduler=OFF",
    "--plugin-load-add=semisync_source.so",
    "--plugin-load-add=semisync_replica.so",
    "--performance-schema=ON",
];

/// A kind of server that the executor can promote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Product {
    /// PostgreSQL.
    Postgres,
    /// MariaDB.
    MariaDb,
    /// MySQL 9.
    Mysql,
}

impl Product {
    /// The prefix of the product's tables and variables: `pgsql` or `mysql`.
    #[must_use]
    pub fn protocol(self) -> &'static str {
        match self {
            Self::Postgres => "pgsql",
            Self::MariaDb | Self::Mysql => "mysql",
        }
    }

    /// Starts a primary, which comes first, and asynchronous replicas.
    #[must_use]
    pub fn replicated(self, servers: u32) -> Vec<ManagedServer> {
        let mut all: Vec<ManagedServer> = Vec::new();
        for id in 1..=servers {
            let server = match (self, all.first()) {
                (_, Some(ManagedServer::Postgres(primary))) => {
                    ManagedServer::Postgres(primary.standby())
                }
                (Self::Postgres, _) => {
                    ManagedServer::Postgres(start_postgres(Postgres::start, &[]))
                }
                (Self::MariaDb, _) => ManagedServer::MariaDb(start_mariadb(id)),
                (Self::Mysql, _) => ManagedServer::Mysql(start_mysql(id)),
            };
            match all.first() {
                None => server.open_primary(),
                Some(primary) => server.follow("127.0.0.1", primary.port()),
            }
            all.push(server);
        }
        all
    }

    /// The admin statements that set the executor's account.
    #[must_use]
    pub fn account_statements(self) -> [String; 3] {
        let protocol = self.protocol();
        [
            format!("SET {protocol}-executor_username = 'executor'"),
            format!("SET {protocol}-executor_password = 'executor'"),
            format!("LOAD {protocol} VARIABLES TO RUNTIME"),
        ]
    }

    /// [`Self::account_statements`], and the statements that make hostgroup 10 a managed domain.
    #[must_use]
    pub fn managing_statements(self) -> Vec<String> {
        let row = format!(
            "REPLACE INTO failover_domains (protocol, writer_hostgroup, executor) VALUES ('{}', 10, 'managed')",
            self.protocol()
        );
        let load = "LOAD FAILOVER TO RUNTIME".to_owned();
        [&self.account_statements()[..], &[row, load]].concat()
    }
}

fn start_postgres(start: fn(&[&str]) -> Postgres, settings: &[&str]) -> Postgres {
    let server = start(&[&[POSTGRES_SETTINGS[0], "fsync=on"], settings].concat());
    let file = OpenOptions::new()
        .append(true)
        .open(server.data().join("postgresql.conf"));
    file.and_then(|mut file| writeln!(file, "{}", POSTGRES_SETTINGS.join("\n")))
        .expect("the directory is ours");
    let _reloaded = server.root("postgres", "SELECT pg_reload_conf()");
    let _created = server.root("postgres", POSTGRES_ACCOUNT);
    write_password_file(&server);
    server
}

fn write_password_file(server: &Postgres) {
    let path = server.data().join(PASSWORD_FILE);
    fs::write(&path, "*:*:*:executor:executor\n").expect("the directory is ours");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("we are root");
    give_to_server(&path.display().to_string());
}

fn start_mariadb(id: u32) -> MariaDb {
    let server = MariaDb::start_in_own_group(id, &[&COMMON_OPTIONS[..], &MARIADB_OPTIONS].concat());
    server.grant_for_failover();
    let _created = server.root(MARIADB_ACCOUNT);
    server
}

fn start_mysql(id: u32) -> Mysql9 {
    let plugins = Mysql9::plugin_dir();
    let options = [&COMMON_OPTIONS[..], &MYSQL_OPTIONS, &[&plugins]].concat();
    let server = Mysql9::start(id, &options);
    let _created = server.root(MYSQL_ACCOUNT);
    server
}

/// A server of [`Product::replicated`], with methods for faults and for an operator's repairs.
#[derive(Debug)]
pub enum ManagedServer {
    /// PostgreSQL.
    Postgres(Postgres),
    /// MariaDB.
    MariaDb(MariaDb),
    /// MySQL 9.
    Mysql(Mysql9),
}

impl ManagedServer {
    /// Like [`Product::replicated`], with the newest installed PostgreSQL and further settings.
    #[must_use]
    pub fn newest_postgres(servers: u32, settings: &[&str]) -> Vec<Self> {
        let primary = start_postgres(Postgres::start_with_pgvector, settings);
        let standbys = (1..servers).map(|_| Self::Postgres(primary.standby()));
        let mut all: Vec<_> = standbys.collect();
        (all.iter()).for_each(|standby| standby.follow("127.0.0.1", primary.port));
        all.insert(0, Self::Postgres(primary));
        all
    }

    /// Like [`Product::replicated`], with MySQL 8.0.
    #[must_use]
    pub fn older_mysql(servers: u32) -> Vec<Self> {
        let start = |id| {
            let server = Mysql9::start_older(id, &[COMMON_OPTIONS, MYSQL_OPTIONS].concat());
            let _created = server.root(MYSQL_ACCOUNT);
            Self::Mysql(server)
        };
        let all: Vec<_> = (1..=servers).map(start).collect();
        all[0].open_primary();
        (all[1..].iter()).for_each(|replica| replica.follow("127.0.0.1", all[0].port()));
        all
    }

    /// Port on 127.0.0.1.
    #[must_use]
    pub fn port(&self) -> u16 {
        match self {
            Self::Postgres(server) => server.port,
            Self::MariaDb(server) => server.port,
            Self::Mysql(server) => server.port,
        }
    }

    /// `127.0.0.1:port`.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port())
    }

    /// Runs statements as superuser in the database `demo`, and returns what the client prints.
    pub fn query(&self, sql: &str) -> String {
        let printed = match self {
            Self::Postgres(server) => server.root("demo", sql),
            Self::MariaDb(server) => server.root(&format!("USE demo; {sql}")),
            Self::Mysql(server) => server.root(&format!("USE demo; {sql}")),
        };
        printed.trim().to_owned()
    }

    /// Whether the server is a primary that takes writes.
    #[must_use]
    pub fn is_writable(&self) -> bool {
        match self {
            Self::Postgres(_) => self.query("SELECT pg_is_in_recovery()") == "f",
            Self::MariaDb(_) | Self::Mysql(_) => self.query("SELECT @@read_only + 0") == "0",
        }
    }

    /// Whether this replica receives from `source`; a standby, under the name that the executor
    /// gives it.
    #[must_use]
    pub fn is_attached_to(&self, source: &Self) -> bool {
        let port = source.port().to_string();
        if let Self::Postgres(_) = self {
            let sender = "SELECT sender_port FROM pg_stat_wal_receiver \
                WHERE status = 'streaming' AND conninfo ~ 'application_name=.?quorumsql_'";
            return self.query(sender) == port;
        }
        // The client prints no names. The 4th column is the port, and the 11th the I/O thread's state.
        let status = self.query("SHOW REPLICA STATUS");
        let columns: Vec<_> = status.split('\t').collect();
        columns.get(3) == Some(&&*port) && columns.get(10) == Some(&"Yes")
    }

    /// Whether this replica confirms the commits of `writer`.
    #[must_use]
    pub fn confirms_to(&self, writer: &Self) -> bool {
        if let Self::Postgres(_) = self {
            let name = self.query(
                r"SELECT substring(conninfo FROM 'application_name=(\w+)') FROM pg_stat_wal_receiver",
            );
            let state = "SELECT sync_state FROM pg_stat_replication WHERE application_name";
            return writer.query(&format!("{state} = '{name}'")) == "quorum";
        }
        let status = self.query(
            "SHOW GLOBAL STATUS WHERE Variable_name IN ('Rpl_semi_sync_slave_status', 'Rpl_semi_sync_replica_status')",
        );
        status.ends_with("ON")
    }

    /// Lets the first primary take writes: MySQL and MariaDB start read-only.
    pub fn open_primary(&self) {
        if !matches!(self, Self::Postgres(_)) {
            self.query("SET GLOBAL read_only = 0");
        }
    }

    /// Makes a replica follow a source asynchronously, as before the domain is managed.
    pub fn follow(&self, host: &str, port: u16) {
        match self {
            Self::Postgres(server) => {
                write_password_file(server);
                let login = format!("user=executor passfile={PASSWORD_FILE}");
                server.set(
                    "primary_conninfo",
                    &format!("host={host} port={port} {login}"),
                );
            }
            Self::MariaDb(_) => drop(self.query(&format!(
                "STOP SLAVE; CHANGE MASTER TO MASTER_HOST = '{host}', MASTER_PORT = {port}, \
                 MASTER_USER = 'executor', MASTER_PASSWORD = 'executor', MASTER_CONNECT_RETRY = 1, \
                 MASTER_USE_GTID = slave_pos; START SLAVE"
            ))),
            Self::Mysql(_) => drop(self.query(&format!(
                "STOP REPLICA; CHANGE REPLICATION SOURCE TO SOURCE_HOST = '{host}', \
                 SOURCE_PORT = {port}, SOURCE_USER = 'executor', SOURCE_PASSWORD = 'executor', \
                 SOURCE_CONNECT_RETRY = 1, SOURCE_AUTO_POSITION = 1, SOURCE_SSL = 1; START REPLICA"
            ))),
        }
    }

    /// Ends a replica's connection to its source, if it has one. The replica keeps trying to connect.
    pub fn reconnect(&self) {
        let Self::Postgres(server) = self else {
            self.query("STOP REPLICA IO_THREAD; START REPLICA IO_THREAD");
            return;
        };
        // `pg_stat_wal_receiver` hides a receiver that is logging in, and `pg_terminate_backend`
        // ends no receiver.
        let receivers = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walreceiver'";
        if let Ok(pid) = self.query(receivers).parse() {
            signal_pid(pid, Signal::TERM);
            server.wait_true(&format!("SELECT NOT EXISTS ({receivers} AND pid = {pid})"));
        }
    }

    /// Refuses new connections of `replicas` to this server, until the result is dropped. Other
    /// replicas, which the executor may reconnect at any time, still reach the server.
    ///
    /// # Panics
    /// For MySQL, which runs as root like the nodes.
    #[must_use]
    pub fn block_replicas<'a>(&self, replicas: impl IntoIterator<Item = &'a Self>) -> ReplicaBlock {
        assert!(
            !matches!(self, Self::Mysql(_)),
            "MySQL's packets cannot be told from the nodes'"
        );
        let group = |replica: &Self| own_group(&replica.data()).to_string();
        let groups = Vec::from_iter(replicas.into_iter().map(group)).join(", ");
        let port = self.port();
        let table = block_table(self.port());
        let rules = format!(
            "add table ip {table}; add chain ip {table} block {{ type filter hook output priority 0; }}; \
             add rule ip {table} block meta skgid {{ {groups} }} ip daddr 127.0.0.1 tcp dport {port} \
             tcp flags syn reject with tcp reset"
        );
        let _quiet = run(&["nft", &rules]);
        ReplicaBlock(port)
    }

    /// Signals all processes of the server: `STOP` imitates a silent host, and `CONT` ends the
    /// silence.
    pub fn signal(&self, signal: Signal) {
        match self {
            Self::Postgres(server) => server.signal_all(signal),
            Self::MariaDb(server) => server.process.signal(signal),
            Self::Mysql(server) => server.process.signal(signal),
        }
    }

    /// Ends all processes of the server with kill -9.
    pub fn kill(&mut self) {
        match self {
            Self::Postgres(server) => server.kill_all(),
            Self::MariaDb(server) => server.process.kill(),
            Self::Mysql(server) => server.process.kill(),
        }
    }

    /// Shuts the server down in order, as at a reboot of the host.
    pub fn shut_down(&mut self) {
        match self {
            Self::Postgres(server) => server.shut_down(Signal::INT),
            Self::MariaDb(server) => server.process.stop(),
            Self::Mysql(server) => server.process.stop(),
        }
    }

    /// Whether the server's process exists.
    pub fn runs(&mut self) -> bool {
        match self {
            Self::Postgres(server) => server.process.running(),
            Self::MariaDb(server) => server.process.running(),
            Self::Mysql(server) => server.process.running(),
        }
    }

    /// The data directory.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        match self {
            Self::Postgres(server) => server.data(),
            Self::MariaDb(server) => server.data(),
            Self::Mysql(server) => server.data(),
        }
    }

    /// Starts the server again after [`Self::kill`], as a service manager would.
    pub fn restart(&mut self) {
        match self {
            Self::Postgres(server) => server.restart(),
            Self::MariaDb(server) => server.restart(),
            Self::Mysql(server) => server.restart(),
        }
    }

    /// Starts MariaDB 11.8 or MySQL 8.4 on the server's data, after [`Self::shut_down`].
    ///
    /// # Panics
    /// For PostgreSQL.
    pub fn upgrade(&mut self) {
        match self {
            Self::Postgres(_) => panic!("a standby has the major version of its primary"),
            Self::MariaDb(server) => server.upgrade(),
            Self::Mysql(server) => server.upgrade(),
        }
    }

    /// Rejoins a running or stopped former primary as the manual describes. `source` is the new
    /// writer as `host:port`.
    ///
    /// # Panics
    /// When `quorumsql rejoin` fails, and for MySQL, which has to be rebuilt.
    pub fn rejoin(&mut self, source: &str) {
        match self {
            Self::Postgres(server) => {
                if server.process.running() {
                    server.shut_down(Signal::INT);
                }
                if let Err(error) = server.run_rejoin(source) {
                    panic!("quorumsql rejoin failed at port {}: {error}", server.port);
                }
                server.restart();
            }
            Self::MariaDb(server) => server.restart_with(&["--init-rpl-role=SLAVE"]),
            Self::Mysql(_) => panic!("MySQL cannot drop commits"),
        }
    }

    /// Copies the database `demo` and the GTIDs from `source` to a MySQL or MariaDB server.
    ///
    /// # Panics
    /// For PostgreSQL.
    pub fn rebuild(&mut self, source: &Self) {
        let server = match self {
            Self::Postgres(_) => panic!("PostgreSQL is not rebuilt from a dump"),
            Self::Mysql(server) => return server.rebuild(source.port()),
            Self::MariaDb(server) => server,
        };
        let login = format!("-h127.0.0.1 -P{} -udemo -pdemo", source.port());
        let dump = format!(
            "mariadb-dump --no-defaults {login} --single-transaction --master-data=2 --gtid \
             --add-drop-database --databases demo"
        );
        let dump = run(&dump.split(' ').collect::<Vec<_>>());
        let position = dump
            .split_once("gtid_slave_pos='")
            .and_then(|(_, rest)| rest.split('\'').next())
            .expect("a dump has its position");
        let file = server.data().with_file_name("dump.sql");
        fs::write(&file, &dump).expect("the directory is ours");
        // The server has no port meanwhile, so that the executor cannot attach a half-restored
        // server.
        server.run_offline(&format!(
            "SET sql_log_bin = 0; RESET SLAVE ALL; source {};\nRESET MASTER; \
             SET GLOBAL gtid_binlog_state = '{position}', GLOBAL gtid_slave_pos = '{position}'",
            file.display()
        ));
    }
}

/// Keeps replicas from connecting to one server.
#[derive(Debug)]
pub struct ReplicaBlock(u16);

impl Drop for ReplicaBlock {
    fn drop(&mut self) {
        let _absent = Command::new("nft")
            .args(["delete", "table", "ip", &block_table(self.0)])
            .output();
    }
}

fn block_table(port: u16) -> String {
    format!("quorumsql_replicas_{port}")
}
