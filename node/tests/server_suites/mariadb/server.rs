//! A MariaDB with the options, accounts and data that the suite's results were recorded with.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use quorumsql_harness::installed::{SERVER_ACCOUNT, debian_path, give_to_server};
use quorumsql_harness::process::{Process, connects, free_port, run};
use tempfile::TempDir;

use super::client::Endpoint;
use super::{SUITES, read};

/// Makes the system tables in `$0/initial`, and copies the sample data for the tests. The schema
/// `sys` stays empty, or the server would parse the routines of `sys` at each read of the catalog.
const INITIALISE: &str = r#"cd "$QUORUMSQL_DEBIAN_ROOT/usr/share/mysql"
    mkdir -p "$0/initial/mysql" "$0/mysqld.1"
    cp -rL mysql-test/std_data "$0/"
    {
        echo 'USE mysql;'
        cat mysql_system_tables.sql maria_add_gis_sp_bootstrap.sql mysql_performance_tables.sql \
            mysql_system_tables_data.sql mysql_test_data_timezone.sql fill_help_tables.sql
        echo "CREATE DATABASE sys CHARSET utf8mb3;"
        echo "CREATE DATABASE test CHARSET latin1;"
        echo "DELETE FROM mysql.global_priv WHERE user = '';"
        echo "CREATE DATABASE mtr CHARSET latin1;"
        echo "CREATE DEFINER = root@localhost PROCEDURE mtr.add_suppression(pattern TEXT) BEGIN END;"
    } | mariadbd --no-defaults --lc-messages-dir="$PWD" --bootstrap --user=root --datadir="$0/initial" \
        --tmpdir="$0" --default-storage-engine=myisam --innodb-log-file-size=10M"#;

/// Shows the state that a test can change for later tests.
const STATE: &str = "SHOW GLOBAL VARIABLES WHERE variable_name NOT LIKE 'gtid%';
    SELECT * FROM information_schema.schemata ORDER BY schema_name;
    SHOW TABLES FROM test; SHOW TABLES FROM mysql; SHOW PLUGINS; XA RECOVER;
    SELECT COUNT(*) FROM mysql.proc;
    CHECKSUM TABLE mysql.global_priv, mysql.db, mysql.tables_priv, mysql.columns_priv,
        mysql.procs_priv, mysql.proxies_priv, mysql.roles_mapping, mysql.event, mysql.func,
        mysql.servers, mysql.table_stats, mysql.column_stats, mysql.index_stats, mysql.time_zone";

pub(super) struct Server {
    pub(super) endpoint: Endpoint,
    process: Process,
    /// The answer to [`STATE`] before any test.
    initial_state: String,
    /// The suite's `MYSQLTEST_VARDIR`.
    dir: TempDir,
}

impl Server {
    pub(super) fn start() -> Self {
        let dir = TempDir::with_prefix("quorumsql-suite-").expect("a temporary directory");
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("it is ours");
        let base = dir.path().display().to_string();
        let _initialised = run(&["sh", "-ec", INITIALISE, &base]);
        let endpoint = Endpoint {
            port: free_port(),
            socket: format!("{base}/server.sock"),
        };
        fs::write(dir.path().join("server.cnf"), options(&base, &endpoint)).expect("it is ours");
        let process = boot(&base, &endpoint);
        Self {
            initial_state: endpoint.query(STATE).expect("the server answers"),
            endpoint,
            process,
            dir,
        }
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub(super) fn dir(&self) -> String {
        self.dir.path().display().to_string()
    }

    pub(super) fn path(&self, file: &str) -> String {
        format!("{}/{file}", self.dir())
    }

    /// Starts again with the initial data if a test has changed the server, and tells whether so.
    pub(super) fn clean_up(&mut self, must_restart: bool) -> bool {
        if !must_restart && self.endpoint.query(STATE).as_ref() == Ok(&self.initial_state) {
            return false;
        }
        self.process.kill();
        self.process = boot(&self.dir(), &self.endpoint);
        true
    }
}

/// The suite's own options, with this server's paths.
fn options(base: &str, endpoint: &Endpoint) -> String {
    let defaults = read("include/default_mysqld.cnf")
        .replace("@ENV.MYSQLTEST_VARDIR", base)
        .replace("@ENV.MYSQL_TEST_DIR", &debian_path(SUITES));
    let usr = debian_path("/usr");
    let Endpoint { port, socket } = endpoint;
    format!(
        "{defaults}
        [mysqld]
        basedir={usr}
        plugin-dir={usr}/lib/mysql/plugin
        datadir={base}/mysqld.1/data
        tmpdir={base}/tmp
        bind-address=127.0.0.1
        port={port}
        socket={socket}
        server-id=1
        performance-schema=OFF
        "
    )
}

fn boot(base: &str, endpoint: &Endpoint) -> Process {
    let reset = r#"cd "$0"; rm -rf mysqld.1/data tmp log; cp -a initial mysqld.1/data
        mkdir tmp log"#;
    let _reset = run(&["sh", "-ec", reset, base]);
    give_to_server(base);
    let defaults = format!("--defaults-file={base}/server.cnf");
    let argv = ["mariadbd".to_owned(), defaults];
    let log = Path::new(base).join("log/mysqld.1.err");
    let mut process = Process::start("mariadbd", Some(SERVER_ACCOUNT), &argv, &log);
    process.wait_ready(Duration::from_secs(120), || {
        connects(&format!("127.0.0.1:{}", endpoint.port)) && endpoint.query("DO 1").is_ok()
    });
    process
}
