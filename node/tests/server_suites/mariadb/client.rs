//! Runs one test with `mariadb-test`, in the environment that the suite's script would give it.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quorumsql_harness::cluster::gone;
use quorumsql_harness::installed::{SERVER_ACCOUNT, debian_path};
use quorumsql_harness::own_file;
use quorumsql_harness::process::{Process, try_output};

use super::server::Server;
use super::{SUITES, read};

/// A test hangs if its client and the server have been idle for so long.
const IDLE_LIMIT: Duration = Duration::from_secs(12);
const TEST_LIMIT: Duration = Duration::from_secs(300);

/// The variables by which tests call other clients.
const PROGRAMS: [(&str, &str); 8] = [
    ("MYSQL", "mariadb"),
    ("MYSQLADMIN", "mariadb-admin"),
    ("MYSQL_CHECK", "mariadb-check"),
    ("MYSQL_DUMP", "mariadb-dump"),
    ("MYSQL_IMPORT", "mariadb-import"),
    ("MYSQL_SHOW", "mariadb-show"),
    ("MYSQL_SLAP", "mariadb-slap"),
    ("MYSQL_TEST", "mariadb-test"),
];

#[derive(Clone, Copy)]
pub(super) enum Protocol {
    Text,
    Prepared,
}

/// The listeners of a server or a node.
pub(super) struct Endpoint {
    /// A port of 127.0.0.1.
    pub(super) port: u16,
    pub(super) socket: String,
}

impl Endpoint {
    /// Runs statements as root. Returns the results, or the error.
    pub(super) fn query(&self, sql: &str) -> Result<String, String> {
        let client = [
            "30",
            "mariadb",
            "--no-defaults",
            "--skip-ssl",
            "-uroot",
            "-S",
        ];
        let mut command = Command::new("timeout");
        try_output(command.args(client).args([&self.socket, "-Ne", sql]))
    }
}

pub(super) struct Outcome {
    /// `None` if the client was killed at a time limit.
    exit_code: Option<i32>,
    pub(super) output: Vec<u8>,
}

impl Outcome {
    pub(super) fn has_passed(&self) -> bool {
        self.exit_code == Some(0)
    }

    /// Whether the test may have ended with statements still running on the server.
    pub(super) fn may_still_run(&self) -> bool {
        const SKIPPED: i32 = 62;
        let output = String::from_utf8_lossy(&self.output);
        let has_ended = ["Result length mismatch", "Result content mismatch"]
            .iter()
            .any(|verdict| output.contains(verdict));
        !has_ended && !matches!(self.exit_code, Some(0 | SKIPPED))
    }
}

pub(super) struct Client<'a> {
    server: &'a Server,
    endpoint: &'a Endpoint,
    protocol: Protocol,
}

impl<'a> Client<'a> {
    pub(super) fn new(server: &'a Server, endpoint: &'a Endpoint, protocol: Protocol) -> Self {
        Self {
            server,
            endpoint,
            protocol,
        }
    }

    pub(super) fn run(&self, test: &str) -> Outcome {
        self.write_options();
        self.write_overlay();
        let dir = self.server.dir();
        let suites = debian_path(SUITES);
        let mut argv = vec!["env".to_owned(), "-i".to_owned(), format!("-C{suites}")];
        argv.extend(self.environment());
        argv.extend([
            "mariadb-test".to_owned(),
            format!("--defaults-file={dir}/my.cnf"),
            format!("--overlay-dir={dir}/overlay/"),
            format!("--suite-dir={suites}/main/"),
            format!("--test-file={suites}/main/{test}.test"),
            format!("--result-file={suites}/main/{test}.result"),
        ]);
        if matches!(self.protocol, Protocol::Prepared) {
            argv.push("--ps-protocol".to_owned());
        }
        let log = Path::new(&dir).join("client.log");
        let _absent = fs::remove_file(&log);
        // Tests run shell commands, so they get no more rights than the server has.
        let mut process = Process::start("mariadb-test", Some(SERVER_ACCOUNT), &argv, &log);
        let exit_code = wait_while_active(&mut process, self.server.pid());
        process.kill();
        let mut output = own_file::read(&log).expect("the client's output");
        if exit_code.is_none() {
            let so_far = own_file::read(format!("{dir}/log/{test}.log")).unwrap_or_default();
            output.extend(b"Killed at a time limit, after:\n");
            output.extend(&so_far[so_far.len().saturating_sub(1500)..]);
        }
        Outcome { exit_code, output }
    }

    fn write_options(&self) {
        let dir = self.server.dir();
        let Endpoint { port, socket } = self.endpoint;
        let defaults =
            read("include/default_client.cnf").replace("@ENV.MYSQL_TEST_DIR", &debian_path(SUITES));
        let options = format!(
            "{defaults}
            [client]
            user=root
            skip-ssl
            port={port}
            socket={socket}
            [mysqltest]
            silent
            database=test
            tmpdir={dir}/tmp
            logdir={dir}/log
            tail-lines=20
            max-connect-retries=1
            "
        );
        fs::write(self.server.path("my.cnf"), options).expect("the directory is ours");
    }

    /// Replaces some of the scripts that tests include.
    fn write_overlay(&self) {
        let wait =
            read("include/wait_condition.inc").replace("wait_counter= 300", "wait_counter= 50");
        let wait = wait + "if (!$success)\n{\n--die The condition was not met\n}\n";
        let folder = self.server.path("overlay/include");
        fs::create_dir_all(&folder).expect("the directory is ours");
        for (script, text) in [
            // A pool keeps server connections after the clients have left.
            ("wait_until_count_sessions", "let $wait_timeout= 0;\n"),
            // The original waits for 30 s and then goes on, often to further timeouts.
            ("wait_condition", &wait),
        ] {
            fs::write(format!("{folder}/{script}.inc"), text).expect("the directory is ours");
        }
    }

    fn environment(&self) -> Vec<String> {
        let dir = self.server.dir();
        let Endpoint { port, socket } = self.endpoint;
        let suites = debian_path(SUITES);
        let usr = debian_path("/usr");
        let mut variables = vec![
            format!("PATH={usr}/bin:/usr/bin:/bin"),
            "LC_ALL=C".to_owned(),
            "STAGING_RUN=0".to_owned(),
            "USE_RUNNING_SERVER=1".to_owned(),
            format!("MYSQL_SHAREDIR={usr}/share/mysql"),
            format!("MYSQL_CHARSETSDIR={usr}/share/mysql/charsets"),
            "MYISAMCHK=myisamchk".to_owned(),
            "MYISAMPACK=myisampack".to_owned(),
            format!("MYSQL_TEST_DIR={suites}"),
            format!("MYSQLTEST_VARDIR={dir}"),
            format!("MYSQLTEST_REAL_VARDIR={dir}"),
            format!("MYSQL_TMP_DIR={dir}/tmp"),
            format!("MASTER_MYPORT={port}"),
            format!("MASTER_MYSOCK={socket}"),
            // For clients that tests start without the file of options.
            format!("MYSQL_TCP_PORT={port}"),
            format!("MYSQL_UNIX_PORT={socket}"),
        ];
        let call = |(name, program)| format!("{name}={program} --defaults-file={dir}/my.cnf");
        variables.extend(PROGRAMS.map(call));
        variables
    }
}

/// Waits for the exit code, until the test hangs, has used up its time or has ended the server.
fn wait_while_active(client: &mut Process, server: u32) -> Option<i32> {
    /// More than an idle server uses between two looks.
    const IDLE_TICKS: u64 = 3;
    let started = Instant::now();
    let mut active = started;
    let mut last_switches = String::new();
    let mut last_ticks = 0;
    while started.elapsed() < TEST_LIMIT && active.elapsed() < IDLE_LIMIT && !gone(server) {
        if let Some(code) = client.wait_exit(Duration::from_secs(1)) {
            return Some(code);
        }
        let switches = context_switches(client.pid());
        let ticks = processor_ticks(server);
        if switches != last_switches || ticks > last_ticks + IDLE_TICKS {
            active = Instant::now();
        }
        (last_switches, last_ticks) = (switches, ticks);
    }
    None
}

fn context_switches(pid: u32) -> String {
    let status = own_file::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let counters = status.lines().filter(|line| line.contains("ctxt_switches"));
    counters.collect()
}

/// The sum of `utime` and `stime`.
fn processor_ticks(pid: u32) -> u64 {
    let stat = own_file::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let times = stat.split(' ').skip(13).take(2);
    times.filter_map(|ticks| ticks.parse::<u64>().ok()).sum()
}
