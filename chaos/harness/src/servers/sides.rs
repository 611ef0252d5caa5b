//! Two PostgreSQL clusters that are ready for a cutover: the new side is closed, and follows the old
//! side by logical replication.
//!
//! Only `postgres` is a superuser. `demo` owns the databases and `mover` the subscriptions; `monitor`
//! and `executor` serve the nodes. Each password is the account's name.

use std::env::temp_dir;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::process::Command;

use tempfile::TempDir;

use super::managed::POSTGRES_ACCOUNT;
use super::postgres::{as_server_account, initdb};
use super::{Postgres, directory};
use crate::installed::{give_to_server, upgrade_programs};
use crate::prepared::copy_data;
use crate::process::Signal;

const ACCOUNTS: &str = "CREATE ROLE demo LOGIN PASSWORD 'demo'; \
    CREATE ROLE monitor LOGIN PASSWORD 'monitor' IN ROLE pg_monitor; \
    CREATE ROLE mover LOGIN REPLICATION PASSWORD 'mover' IN ROLE demo; \
    GRANT mover, pg_signal_backend TO executor";

/// The time zone is not UTC, so that code which compares printed times fails.
const SETTINGS: [&str; 7] = [
    "wal_level = logical",
    "wal_log_hints = on",
    "wal_keep_size = 256MB",
    "max_slot_wal_keep_size = 1GB",
    "wal_retrieve_retry_interval = 500ms",
    "autovacuum = off",
    "timezone = 'Asia/Kolkata'",
];

/// The contents and the size of [`Sides`].
#[derive(Clone, Copy, Debug)]
pub struct SideOptions<'a> {
    /// The databases, with any names. The default is `demo` alone.
    pub databases: &'a [&'a str],
    /// Statements that run as `demo` in each database. `RESET ROLE` gives a superuser's rights.
    pub schema: &'a str,
    /// The number of asynchronous standbys on each side. The default is 0.
    pub standbys: usize,
    /// Whether `pg_upgrade` makes the new side. By default `schema` runs on both sides, which is
    /// seconds faster, but may give types other OIDs.
    pub pg_upgrade: bool,
    /// Further lines for `postgresql.conf`.
    pub settings: &'a [&'a str],
}

impl Default for SideOptions<'_> {
    fn default() -> Self {
        Self {
            databases: &["demo"],
            schema: "",
            standbys: 0,
            pg_upgrade: false,
            settings: &[],
        }
    }
}

/// A primary and its standbys.
#[derive(Debug)]
pub struct Side {
    /// The standbys, which stream as `executor`.
    pub standbys: Vec<Postgres>,
    /// The server that began as the primary.
    pub primary: Postgres,
}

impl Side {
    fn with_standbys(primary: Postgres, count: usize) -> Self {
        let port = primary.port;
        let source = format!("host=127.0.0.1 port={port} user=executor password=executor");
        let standbys = (0..count).map(|_| primary.standby_with(&source)).collect();
        Self { standbys, primary }
    }

    /// The primary, and then the standbys.
    pub fn servers(&self) -> impl Iterator<Item = &Postgres> {
        [&self.primary].into_iter().chain(&self.standbys)
    }

    /// The servers as the value of the demo's `--pgsql`.
    #[must_use]
    pub fn addresses(&self) -> String {
        let addresses: Vec<_> = self.servers().map(Postgres::address).collect();
        addresses.join(",")
    }

    /// The admin statement that adds the servers to hostgroup 10.
    #[must_use]
    pub fn insert_statement(&self) -> String {
        let row = |server: &Postgres| format!("(10, '127.0.0.1', {})", server.port);
        let rows = self.servers().map(row).collect::<Vec<_>>().join(", ");
        format!("INSERT INTO pgsql_servers (hostgroup_id, hostname, port) VALUES {rows}")
    }

    /// Runs statements as superuser in the primary's database `demo`, and returns what psql prints.
    pub fn query(&self, sql: &str) -> String {
        self.primary.root("demo", sql).trim().to_owned()
    }
}

/// Both sides. The slot of the first database is `cutover_0`, that of the next `cutover_1`.
#[derive(Debug)]
pub struct Sides {
    /// The side that serves. Its databases have `CONNECTION LIMIT 200`.
    pub old: Side,
    /// The follower.
    pub new: Side,
}

impl Sides {
    /// Starts the servers, with the versions of [`upgrade_programs`].
    #[must_use]
    pub fn start(options: SideOptions<'_>) -> Self {
        let [old_programs, new_programs] = upgrade_programs();
        let mut old = boot(&old_programs, empty_data(&old_programs, "old", options));
        fill(&old, options);
        let data = empty_data(&new_programs, "new", options);
        if options.pg_upgrade {
            upgrade(&mut old, &new_programs, &data);
        }
        let new = boot(&new_programs, data);
        if !options.pg_upgrade {
            fill(&new, options);
        }
        for (number, database) in options.databases.iter().enumerate() {
            let slot = format!("cutover_{number}");
            let create = format!("SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')");
            let _created = old.root(database, &create);
            let _forward = new.root(database, &subscription(&old, database, &slot, true));
            let _reverse = old.root(database, &subscription(&new, database, &slot, false));
            let close = format!("ALTER DATABASE {} CONNECTION LIMIT 0", quoted(database));
            let _closed = new.root(database, &close);
        }
        let [old, new] = [old, new].map(|primary| Side::with_standbys(primary, options.standbys));
        Self { old, new }
    }
}

/// A directory with the result of `initdb`. Each `side` has its own system identifier.
fn empty_data(programs: &str, side: &str, options: SideOptions<'_>) -> TempDir {
    let dir = directory("postgres");
    let server = format!("{programs}/postgres");
    let data = dir.path().join("data");
    copy_data(&temp_dir(), server.as_ref(), &[side], &data, || {
        initdb(programs, &["--data-checksums"])
    });
    let settings = [&SETTINGS[..], options.settings].concat().join("\n");
    let path = data.join("postgresql.conf");
    let file = OpenOptions::new().append(true).open(path);
    file.and_then(|mut file| writeln!(file, "{settings}"))
        .expect("the directory is ours");
    give_to_server(&dir.path().display().to_string());
    dir
}

fn boot(programs: &str, data: TempDir) -> Postgres {
    Postgres::boot(programs, data, &["fsync=on", "shared_buffers=16MB"])
}

/// Creates the accounts, and the databases with their schema and publication.
fn fill(server: &Postgres, options: SideOptions<'_>) {
    let _accounts = server.root("postgres", &format!("{POSTGRES_ACCOUNT}; {ACCOUNTS}"));
    // A file, because a large schema exceeds the limit for one argument.
    let script = server.data().with_file_name("schema.sql");
    let publication = "CREATE PUBLICATION quorumsql_cutover FOR ALL TABLES";
    let contents = format!("{publication}; SET ROLE demo; {}", options.schema);
    std::fs::write(&script, contents).expect("the directory is ours");
    for database in options.databases {
        let name = quoted(database);
        let create = format!("CREATE DATABASE {name} OWNER demo CONNECTION LIMIT 200");
        let _created = server.root("postgres", &create);
        let _filled = server.root(database, &format!("\\i '{}'", script.display()));
    }
}

/// Copies the data of `old` into `target` with `pg_upgrade`.
fn upgrade(old: &mut Postgres, programs: &str, target: &TempDir) {
    old.shut_down(Signal::INT);
    let argv = as_server_account(&[format!("{programs}/pg_upgrade")]);
    let mut command = Command::new(&argv[0]);
    command.args(&argv[1..]).current_dir(target.path());
    command.args(["--no-sync", "--username=postgres", "--new-datadir=data"]);
    command.args(["--old-bindir", &old.program(""), "--old-datadir"]);
    let output = command.arg(old.data()).output().expect("pg_upgrade runs");
    assert!(output.status.success(), "{output:?}");
    old.restart();
}

/// The statements that subscribe `database` to `publisher`. On PostgreSQL 15, only a superuser may
/// create a subscription.
fn subscription(publisher: &Postgres, database: &str, slot: &str, enabled: bool) -> String {
    let name = database.replace('\\', r"\\").replace('\'', r"\'");
    format!(
        "ALTER ROLE mover SUPERUSER; SET ROLE mover; CREATE SUBSCRIPTION quorumsql_cutover \
         CONNECTION $to$host=127.0.0.1 port={} dbname='{name}' user=mover password=mover$to$ \
         PUBLICATION quorumsql_cutover \
         WITH (slot_name = {slot}, create_slot = false, copy_data = false, enabled = {enabled}); \
         RESET ROLE; ALTER ROLE mover NOSUPERUSER",
        publisher.port
    )
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
