//! MariaDB's main suite, as `mariadb-test-run --extern` runs it. The test client is started without
//! that script, whose own start takes longer than most tests.

mod client;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use quorumsql_harness::installed::debian_path;
use quorumsql_harness::own_file;
use quorumsql_harness::process::free_port;
use quorumsql_harness::wait::wait_for;

use self::client::{Client, Endpoint, Protocol};
use self::server::Server;
use crate::node::Node;
use crate::report::{Report, selection};

/// Where Debian's `mariadb-test-data` has the suites.
const SUITES: &str = "/usr/share/mysql/mysql-test";

#[test]
fn main_suite_of_mariadb_as_text() {
    run_suite(Protocol::Text, "mariadb text");
}

#[test]
fn main_suite_of_mariadb_prepared() {
    run_suite(Protocol::Prepared, "mariadb prepared");
}

fn run_suite(protocol: Protocol, label: &str) {
    let mut report = Report::new(&["mariadb", label]);
    let mut lab = Lab::start();
    // The direct run has a separate server, or tests would see the node's connections.
    let mut direct = Server::start();
    let mut tests = selection().unwrap_or_else(all_tests);
    tests.retain(|test| can_run(test));
    tests.sort_by_cached_key(|test| has_stored_code(test));
    for test in tests {
        lab.prepare_for(&test);
        let outcome = Client::new(&lab.server, &lab.endpoint, protocol).run(&test);
        lab.clean_up(outcome.may_still_run());
        if outcome.has_passed() {
            report.passed(&test);
            continue;
        }
        report.failed(&test, &outcome.output, || {
            let outcome = Client::new(&direct, &direct.endpoint, protocol).run(&test);
            direct.clean_up(outcome.may_still_run());
            outcome.has_passed()
        });
    }
    report.finish();
}

/// A server behind a node.
struct Lab {
    node: Node,
    server: Server,
    /// The node's listeners. Tests connect to `localhost`.
    endpoint: Endpoint,
    reads_catalog: bool,
}

impl Lab {
    fn start() -> Self {
        let server = Server::start();
        let accounts = "CREATE DATABASE demo;
            GRANT ALL ON *.* TO demo IDENTIFIED BY 'demo', monitor IDENTIFIED BY 'monitor'";
        server.endpoint.query(accounts).expect("new accounts");
        let [certificate, key] =
            ["cert", "key"].map(|file| server.path(&format!("std_data/server-{file}.pem")));
        let tls = [
            ("QUORUMSQL_TLS__SERVER_CERT", &*certificate),
            ("QUORUMSQL_TLS__SERVER_KEY", &*key),
        ];
        let node = Node::start(
            "mysql",
            &format!("127.0.0.1:{}", server.endpoint.port),
            &tls,
        );
        let endpoint = Endpoint {
            port: free_port(),
            socket: server.path("node.sock"),
        };
        let users: Vec<String> = accounts_of_tests()
            .iter()
            .map(|(user, password)| format!("('{user}', '{password}', 10)"))
            .collect();
        // Tests list the server's accounts, so the monitor gets no account of its own.
        let script = format!(
            "INSERT OR REPLACE INTO mysql_users (username, password, default_hostgroup) VALUES {};
             LOAD MYSQL USERS TO RUNTIME;
             SET mysql-monitor_username = 'root'; SET mysql-monitor_password = '';
             SET mysql-interfaces = '127.0.0.1:{};{}'; LOAD MYSQL VARIABLES TO RUNTIME;
             PROXYSQL PAUSE; PROXYSQL RESUME",
            users.join(", "),
            endpoint.port,
            endpoint.socket,
        );
        node.demo.admin(1, &script);
        let mut lab = Self {
            node,
            server,
            endpoint,
            reads_catalog: true,
        };
        lab.clean_up(true);
        lab
    }

    /// Has the node read the catalog only for a test with stored code. In other tests, the read
    /// after each DDL would take most of the time, and keep sessions on their connections.
    fn prepare_for(&mut self, test: &str) {
        let reads_catalog = has_stored_code(test);
        if reads_catalog != self.reads_catalog {
            self.reads_catalog = reads_catalog;
            let always = r#"{"sharing": "always"}"#;
            let attributes = if reads_catalog { "" } else { always };
            let script = format!(
                "UPDATE mysql_users SET attributes = '{attributes}'; LOAD MYSQL USERS TO RUNTIME"
            );
            self.node.demo.admin(1, &script);
        }
    }

    /// Removes what a test has left on the server and in the pools.
    fn clean_up(&mut self, must_restart: bool) {
        let has_restarted = self.server.clean_up(must_restart);
        self.node.demo.admin(1, "PROXYSQL FLUSH MYSQL POOL");
        if has_restarted {
            wait_for(
                "the node to reach its server",
                Duration::from_secs(120),
                || self.endpoint.query("SELECT 1; DO 1").ok(),
            );
        }
    }
}

/// The names of the main suite's tests, without those that the suite has disabled.
fn all_tests() -> Vec<String> {
    let disabled = read("main/disabled.def");
    let disabled: BTreeSet<&str> = disabled
        .lines()
        .filter_map(|line| Some(line.split_once(':')?.0.trim()))
        .collect();
    let files = fs::read_dir(debian_path(&format!("{SUITES}/main"))).expect("the main suite");
    let mut tests: Vec<String> = files
        .flatten()
        .filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".test")?.to_owned()))
        .filter(|test| !disabled.contains(test.as_str()))
        .collect();
    tests.sort();
    tests
}

/// Rules out the tests that need another build or platform, or a script that restarts their server.
fn can_run(test: &str) -> bool {
    const NEEDS: [&str; 10] = [
        "big_test",
        "have_debug",
        "have_debug_sync",
        "is_embedded",
        "kill_mysqld",
        "master-slave",
        "restart_mysqld",
        "shutdown_mysqld",
        "start_mysqld",
        "windows",
    ];
    let text = read(&format!("main/{test}.test"));
    let mut commands = text.lines().map(|line| line.trim_start_matches(['-', ' ']));
    !text.contains(".expect")
        && !commands.any(|command| {
            let script = command.strip_prefix("source include/");
            let script = script.and_then(|script| script.split_once(".inc"));
            script.is_some_and(|(script, _)| NEEDS.contains(&script))
        })
}

/// Whether a test creates a trigger, routine or sequence. Its result has the included files too.
fn has_stored_code(test: &str) -> bool {
    let result =
        own_file::read(debian_path(&format!("{SUITES}/main/{test}.result"))).unwrap_or_default();
    let result = String::from_utf8_lossy(&result).to_ascii_lowercase();
    let kinds = [" trigger ", " function ", " procedure ", " sequence "];
    let mut definitions = result.lines().filter(|line| line.starts_with("create "));
    definitions.any(|line| kinds.iter().any(|kind| line.contains(kind)))
}

/// The accounts that tests log in with. The node has one password for each: the empty one if any
/// test uses that.
fn accounts_of_tests() -> BTreeMap<String, String> {
    let mut accounts = BTreeMap::new();
    for test in all_tests() {
        let text = read(&format!("main/{test}.test"));
        for (user, password) in text.lines().filter_map(login) {
            if password.is_empty() || !accounts.contains_key(user) {
                accounts.insert(user.to_owned(), password.to_owned());
            }
        }
    }
    accounts
}

/// The user and password of `connect (name, host, user, password, …)` or `change_user user, password`.
fn login(line: &str) -> Option<(&str, &str)> {
    let line = line.trim_start_matches([' ', '-']);
    let (command, arguments) = line.split_once([' ', '('])?;
    let skipped = match command {
        "connect" | "CONNECT" => 2,
        "change_user" => 0,
        _ => return None,
    };
    let fields = arguments.split([',', ')', ';']).skip(skipped);
    let mut fields = fields.map(|field| field.trim_matches([' ', '"', '\'']));
    let user = fields.next()?;
    let password = fields.next().unwrap_or("");
    let is_plain = |word: &str| word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    (!user.is_empty() && is_plain(user) && is_plain(password)).then_some((user, password))
}

/// A file of the suites. Tests are in many character sets.
fn read(file: &str) -> String {
    let bytes = own_file::read(debian_path(&format!("{SUITES}/{file}")));
    String::from_utf8_lossy(&bytes.expect("deploy/test --long installs mariadb-test")).into_owned()
}
