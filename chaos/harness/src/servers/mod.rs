//! Real database servers, other proxies and toxiproxy. Each gets a temporary directory and a port
//! of 127.0.0.1.
//!
//! Accounts of every database: `demo`/`demo` (everything) and `monitor`/`monitor`; databases `demo` and `sbtest`.

mod any;
mod embeddings;
mod galera;
mod group_replication;
mod haproxy;
mod managed;
mod mariadb;
mod mysql9;
mod mysql_router;
mod odyssey;
mod older_mysql;
mod patroni;
mod peer;
mod pgbouncer;
mod pgpool;
mod postgres;
mod rejoin_service;
mod relay;
mod sides;
mod slapd;
mod toxiproxy;

pub use any::Server;
pub use embeddings::Embeddings;
pub use galera::Galera;
pub use group_replication::GroupReplication;
pub use haproxy::HaProxy;
pub use managed::{ManagedServer, POSTGRES_ACCOUNT, Product, ReplicaBlock};
pub use mariadb::MariaDb;
pub use mysql_router::MysqlRouter;
pub use mysql9::Mysql9;
pub use odyssey::Odyssey;
pub use older_mysql::OlderMysql;
pub use patroni::Patroni;
pub use peer::PeerOptions;
pub use pgbouncer::PgBouncer;
pub use pgpool::Pgpool;
pub use postgres::Postgres;
pub use rejoin_service::RejoinService;
pub use relay::Relay;
pub use sides::{Side, SideOptions, Sides};
pub use slapd::Slapd;
pub use toxiproxy::{Toxiproxy, ToxiproxyServer};

use std::fs::{Permissions, set_permissions};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::Read;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::installed::SERVER_ACCOUNT;
use crate::process::{Process, connects};

/// Accounts and databases of the MySQL family.
const MYSQL_ACCOUNTS: &str = "CREATE DATABASE demo; CREATE DATABASE sbtest; \
    CREATE USER demo@'%' IDENTIFIED BY 'demo'; GRANT ALL ON *.* TO demo@'%' WITH GRANT OPTION; \
    CREATE USER monitor@'%' IDENTIFIED BY 'monitor'; GRANT REPLICATION CLIENT, PROCESS ON *.* TO monitor@'%';";

/// A directory that other accounts may enter.
fn directory(name: &str) -> TempDir {
    let dir = TempDir::with_prefix(format!("quorumsql-{name}-")).expect("a temporary directory");
    set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("the directory is ours");
    dir
}

/// A Unix group for the server with this data directory. All servers dial from 127.0.0.1, so
/// nftables tells them apart by the group of their sockets.
fn own_group(data: &Path) -> u64 {
    const FIRST: u64 = 1 << 29;
    FIRST + BuildHasherDefault::<DefaultHasher>::new().hash_one(data) % FIRST
}

/// `argv` as the servers' account, in the [`own_group`] of the server in `dir`. `options` go to
/// `setpriv`.
fn in_own_group(dir: &TempDir, options: &[&str], argv: &[String]) -> Vec<String> {
    let group = own_group(&dir.path().join("data")).to_string();
    let account = [
        "--init-groups",
        "--reuid",
        SERVER_ACCOUNT,
        "--regid",
        &group,
        "--",
    ];
    [&words(&[&["setpriv"], options, &account].concat()), argv].concat()
}

/// Whether a server of the MySQL family sends a greeting. An open port proves less: the server
/// listens even before the Unix socket exists.
fn greets(port: u16) -> bool {
    let Ok(mut socket) = TcpStream::connect(("127.0.0.1", port)) else {
        return false;
    };
    socket
        .set_read_timeout(Some(Duration::from_secs(5)))
        .and_then(|()| socket.read_exact(&mut [0]))
        .is_ok()
}

/// Starts a proxy that logs to `dir`, and waits until `port` is open.
fn start_listener(argv: &[&str], user: Option<&str>, dir: &TempDir, port: u16) -> Process {
    let mut process = Process::start(argv[0], user, &words(argv), &dir.path().join("log"));
    let address = format!("127.0.0.1:{port}");
    process.wait_ready(Duration::from_secs(20), || connects(&address));
    process
}

fn words(argv: &[&str]) -> Vec<String> {
    argv.iter().map(|&word| word.to_owned()).collect()
}
