//! `quorumsql run FILE`, in a network of its own, where the usual ports are free.
#![allow(
    clippy::unwrap_used,
    reason = "a step that fails is the test's failure"
)]

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{chown, symlink};
use std::process::Command;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::cluster::{SLOW_TIMINGS, binary};
use quorumsql_harness::process::{Process, Signal, connects};
use quorumsql_harness::servers::{MariaDb, Postgres};
use quorumsql_harness::wait::{PATIENCE, contains, wait_for};
use tempfile::TempDir;

use crate::first_node::configure;
use crate::sandbox::sandboxed;
use crate::support::{ADMIN_MYSQL, eventually, one, pg_one, run, try_mysql, try_pgsql};

/// The user and the group `daemon`.
const DAEMON: u32 = 1;

/// The home of an ordinary user, who has a copy of the program.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        fs::copy(binary(), directory.path().join("quorumsql")).unwrap();
        chown(directory.path(), Some(DAEMON), Some(DAEMON)).unwrap();
        Self(directory)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    /// Starts the program in the home directory. `line` may begin with variables of the environment.
    fn start(&self, line: &str) -> Process {
        let home = self.0.path().display().to_string();
        let mut argv = vec!["env".into(), "-C".into(), home.clone()];
        argv.push(format!("HOME={home}"));
        argv.push("QUORUMSQL_DRAIN__INITIAL_WAIT=0s".into());
        argv.extend(SLOW_TIMINGS.map(|(name, value)| format!("{name}={value}")));
        argv.extend(line.split(' ').map(|word| word.replace('~', " ")));
        let log = tempfile::NamedTempFile::new_in(self.0.path()).unwrap();
        let (_, log) = log.keep().unwrap();
        Process::start("quorumsql", Some("daemon"), &argv, &log)
    }

    /// The exit code and the output of a command. `~` stands for a blank inside an argument.
    fn run(&self, line: &str) -> (Option<i32>, String) {
        let mut command = self.start(&format!("./quorumsql {line}"));
        (command.wait_exit(PATIENCE), command.output())
    }

    #[track_caller]
    fn done(&self, line: &str) -> String {
        let (code, output) = self.run(line);
        assert_eq!(code, Some(0), "{output}");
        output
    }

    fn sql(&self, sql: &str) -> String {
        self.done(&format!("ctl sql -e {}", sql.replace(' ', "~")))
    }
}

fn wait_for_port(node: &mut Process, port: u16) {
    node.wait_ready(PATIENCE, || connects(&format!("127.0.0.1:{port}")));
}

/// Sends SIGHUP, and waits for a further line of the log that has `outcome`.
fn reload(node: &Process, outcome: &str) {
    let count = || node.output().matches(outcome).count();
    let before = count();
    node.signal(Signal::HUP);
    wait_for(outcome, PATIENCE, || count() > before);
}

fn can_log_in(port: u16, user: &str) -> bool {
    run(try_pgsql("127.0.0.1", port, user, "demo")).is_ok()
}

#[test]
fn an_ordinary_user_serves_pgbouncers_file_and_others_join_later() {
    sandboxed(|| {
        let server = Postgres::start(&[]);
        let _made = server.root("postgres", "CREATE ROLE later LOGIN PASSWORD 'later'");
        let _dropped = server.root("postgres", "ALTER ROLE monitor NOLOGIN");
        let home = Home::new();
        let ini = |more: &str| {
            format!(
                "[databases]\ndemo = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
                 unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users.txt\n\
                 pool_mode = transaction\nadmin_users = postgres\n{more}\n",
                server.port
            )
        };
        home.write("pgbouncer.ini", &ini(""));
        home.write("users.txt", r#""demo" "demo""#);
        let mut node = home.start("./quorumsql run pgbouncer.ini");
        wait_for_port(&mut node, 6432);
        run(async {
            let session = try_pgsql("127.0.0.1", 6432, "demo", "demo").await.unwrap();
            home.write("users.txt", "\"demo\" \"demo\"\n\"later\" \"later\"\n");
            reload(&node, "is in force");
            assert_eq!(pg_one(&session, "SELECT current_user::text").await, "demo");
            for user in ["admin", "stats", "monitor"] {
                let login = try_mysql("127.0.0.1", ADMIN_MYSQL, user, user, None).await;
                assert!(login.is_err(), "{user} has its default password");
            }
        });
        assert!(can_log_in(6432, "later"));
        home.done("ctl config diff --to file --exit-code");
        let listening = Command::new("ss").arg("-Hltn").output().unwrap().stdout;
        let listening = String::from_utf8(listening).unwrap();
        let is_local = |line: &str| line.contains("127.0.0.1:") || line.contains("[::1]:");
        assert!(listening.lines().all(is_local), "{listening}");
        assert!(!server.process.output().contains("monitor"));

        home.write("pgbouncer.ini", &ini("max_client_conn = many"));
        reload(&node, "pgbouncer.ini: line 10: max_client_conn");
        wait_for("the problem", PATIENCE, || {
            contains(home.done("ctl status"), "line 10")
        });
        assert!(can_log_in(6432, "later"));
        home.write("pgbouncer.ini", &ini(""));

        home.sql("# off for now\nUPDATE pgsql_users SET active = 0 WHERE username = 'later'");
        let status = home.done("ctl --config pgbouncer.ini status");
        assert!(status.contains("edits of pgsql_users were never loaded"));
        home.sql("LOAD PGSQL USERS TO RUNTIME");
        node.stop();
        home.done("init --advertise 127.0.0.1 --config pgbouncer.ini");
        let mut node = home.start("./quorumsql run pgbouncer.ini");
        wait_for_port(&mut node, 6432);
        assert!(can_log_in(6432, "demo") && !can_log_in(6432, "later"));
        step!(another_node_joins(&home));
    });
}

fn another_node_joins(home: &Home) {
    let directory = tempfile::tempdir().unwrap();
    let config = configure(directory.path(), "127.0.0.2");
    // The first node has these two ports on all addresses.
    let text = quorumsql_harness::own_file::read_to_string(&config).unwrap();
    fs::write(
        &config,
        text.replace(":6035", ":7035").replace(":6070", ":7070"),
    )
    .unwrap();
    let token = home.done("token create");
    let program = binary().display().to_string();
    let join = ["join", "--peer", "127.0.0.1", "--token", token.trim()];
    let argv = [&[&*program], &join[..], &["--config", &config]].concat();
    let _joined = quorumsql_harness::process::run(&argv);
    let argv = [program, "run".into(), "--config".into(), config];
    let _node = Process::start("node 2", None, &argv, &directory.path().join("log"));
    run(eventually("a login on node 2", PATIENCE, async || {
        try_pgsql("127.0.0.2", 6133, "demo", "demo").await.is_ok()
    }));
}

#[test]
fn a_document_takes_passwords_from_the_environment_and_a_mistake_names_its_line() {
    sandboxed(|| {
        let server = Postgres::start(&[]);
        let home = Home::new();
        let document = |rule: &str| {
            format!(
                "pgsql_servers: [{{hostname: 127.0.0.1, port: {}}}]\n\
                 pgsql_users: [{{username: demo, password: '${{PW}}'}}]\n{rule}",
                server.port
            )
        };
        let rule =
            |columns| format!("pgsql_query_rules:\n  - {{rule_id: 7, active: 1, {columns}}}");
        home.write("pool.yaml", &document(&rule("match_digest: '('")));
        let (code, output) = home.run("run pool.yaml");
        assert!(code == Some(1) && output.contains("line 2: "), "{output}");
        let mut check = home.start("PW=any ./quorumsql check-config pool.yaml");
        assert_eq!(check.wait_exit(PATIENCE), Some(1));
        let output = check.output();
        assert!(output.contains("pool.yaml: line 4: "), "{output}");
        let start = || home.start("PW=demo ./quorumsql run pool.yaml");
        // Another program has a port of the node's own.
        let _taken = TcpListener::bind("127.0.0.1:6035").unwrap();
        let mut refused = start();
        assert_eq!(refused.wait_exit(PATIENCE), Some(1));
        let output = refused.output();
        assert!(output.contains("pool.yaml: line 4: "), "{output}");
        assert!(output.contains("ports are 1000 higher"), "{output}");

        let refusal = "match_digest: '^SELECT', error_msg: refused";
        home.write("pool.yaml", &document(&rule(refusal)));
        let mut node = start();
        wait_for_port(&mut node, 6133);
        run(async {
            let session = try_pgsql("127.0.0.1", 6133, "demo", "demo").await.unwrap();
            assert!(session.simple_query("SELECT 1").await.is_err());
            home.write("pool.yaml", &document(""));
            reload(&node, "is in force");
            assert_eq!(pg_one(&session, "SELECT 'served'").await, "served");
        });
        home.sql("INSERT INTO pgsql_users (username, password) VALUES ('other', 'x'); LOAD PGSQL USERS TO RUNTIME");
        let status = home.done("ctl status");
        assert!(
            status.contains("differs from its file in pgsql_users;"),
            "{status}"
        );
        home.write("pool.yaml", &document(&rule(refusal)));
        let undone = "would undo what it never wrote: pgsql_users (other, 1)";
        reload(&node, undone);
        wait_for("the problem", PATIENCE, || {
            contains(home.done("ctl status"), "(other, 1)")
        });
        home.sql("DELETE FROM pgsql_users WHERE username = 'other'; LOAD PGSQL USERS TO RUNTIME");
        home.write(
            "pool.yaml",
            &document("pgsql_variables: {max_connections: 900}"),
        );
        let (code, output) = home.run("ctl config diff --to file --exit-code");
        assert!(code == Some(8) && output.contains("900"), "{output}");
        reload(&node, "is in force");
        home.done("ctl config diff --to file --exit-code");
        step!(root_finds_the_node_of_a_system_account(&home));
        let (code, output) = home.run("ctl apply -f pool.yaml");
        assert!(
            code == Some(1) && output.contains("PW is not set"),
            "{output}"
        );
        assert!(!home.done("ctl doctor").contains("monitor's account"));

        home.write("pool.yaml", "pgsql_users: []");
        reload(&node, "first delete them with SQL");
        home.write(
            "pool.yaml",
            &document("pgsql_variables: {interfaces: '127.0.0.1:7'}"),
        );
        assert!(
            home.done("ctl status")
                .contains("settings that need a restart")
        );
    });
}

fn root_finds_the_node_of_a_system_account(home: &Home) {
    let path = |name: &str| home.0.path().join(name).display().to_string();
    let accounts = quorumsql_harness::own_file::read_to_string("/etc/passwd").unwrap();
    home.write(
        "passwd",
        &format!(
            "{accounts}pooler:x:{DAEMON}:{DAEMON}::{}:/bin/false\n",
            path("")
        ),
    );
    let _mounted =
        quorumsql_harness::process::run(&["mount", "--bind", &path("passwd"), "/etc/passwd"]);
    let program = path("quorumsql");
    for options in [&[][..], &["--config", &path("pool.yaml")]] {
        let argv = [&[&*program, "ctl"], options, &["status"]].concat();
        let status = quorumsql_harness::process::run(&argv);
        assert!(
            status.contains(" busy, ") && !status.contains("drift"),
            "{status}"
        );
    }
}

#[test]
fn each_format_is_checked_without_a_node_and_a_mistake_names_its_line() {
    let home = Home::new();
    let ini = "[databases]\ndemo = host=db1 pool_size=20\n[pgbouncer]\nauth_file = users.txt\n";
    let cnf = "mysql_users = ( { username = \"demo\" password = \"hush\" } )\n";
    let yaml = "pgsql_users: [{username: demo, password: hush}]\n";
    home.write("users.txt", r#""demo" "hush""#);
    for (name, text, mistake, place) in [
        (
            "a.ini",
            ini,
            "listen_addr = 192.0.2.1",
            "a.ini: line 5: listen_addr",
        ),
        (
            "a.cnf",
            cnf,
            "mysql_query_rules = (\n{ rule_id = 1 match_digest = \"(\" } )",
            "a.cnf: line 3: ",
        ),
        (
            "a.yaml",
            yaml,
            "pgsql_variables:\n  threads: many",
            "a.yaml: line 3: pgsql-threads",
        ),
    ] {
        let check = format!("check-config {name}");
        home.write(name, text);
        let output = home.done(&check);
        assert!(
            output.contains("demo") && !output.contains("hush"),
            "{output}"
        );
        home.write(name, &format!("{text}{mistake}\n"));
        let (code, output) = home.run(&check);
        assert!(code == Some(1) && output.contains(place), "{output}");
    }
    assert!(!home.0.path().join(".local").exists());
}

#[test]
fn a_change_that_commits_late_is_no_mistake_of_the_file() {
    sandboxed(|| {
        let home = Home::new();
        let path = home.0.path();
        home.write(
            "slow.c",
            include_str!("../../../chaos/src/run/slow_fsync.c"),
        );
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", "slow.so", "slow.c"]);
        assert!(compiler.current_dir(path).status().unwrap().success());
        let document =
            |port: u16| format!("pgsql_servers: [{{hostname: 127.0.0.1, port: {port}}}]");
        home.write("pool.yaml", &document(1));
        let mut node = home.start(&format!(
            "LD_PRELOAD={0}/slow.so SLOW_FSYNC_FILE={0}/delay ./quorumsql run pool.yaml",
            path.display()
        ));
        wait_for_port(&mut node, 6133);
        home.sql("SET admin-write_timeout_ms = 1000; LOAD ADMIN VARIABLES TO RUNTIME");

        // The first attempt commits while the second waits for its answer.
        home.write("delay", "1700");
        chown(path.join("delay"), Some(DAEMON), Some(DAEMON)).unwrap();
        home.write("pool.yaml", &document(2));
        node.signal(Signal::HUP);
        let output = wait_for("the outcome", PATIENCE, || {
            let output = node.output();
            let has_ended =
                output.matches("is in force").count() > 1 || output.contains("is refused");
            has_ended.then_some(output)
        });
        assert!(!output.contains("is refused"), "{output}");
    });
}

#[test]
fn a_file_behind_a_link_keeps_its_node_and_reload_applies_it() {
    sandboxed(|| {
        let server = Postgres::start(&[]);
        let _made = server.root("postgres", "CREATE ROLE gone LOGIN PASSWORD 'gone'");
        let sockets = server.root("postgres", "SHOW unix_socket_directories");
        let home = Home::new();
        let ini = |more: &str| {
            format!(
                "[databases]\ndemo = host={} port={}\n[pgbouncer]\nlisten_addr = *\n\
                 unix_socket_dir =\nauth_type = scram-sha-256\nauth_file = users.txt\n{more}\n",
                sockets.trim(),
                server.port
            )
        };
        let release = |name: &str| {
            let path = |name: &str| home.0.path().join(name);
            fs::create_dir(path(name)).unwrap();
            symlink(name, path("next")).unwrap();
            fs::rename(path("next"), path("current")).unwrap();
            home.write("current/pgbouncer.ini", &ini(""));
            home.write(
                "current/users.txt",
                "\"demo\" \"demo\"\n\"gone\" \"gone\"\n",
            );
            let mut node = home.start("./quorumsql run current/pgbouncer.ini");
            wait_for_port(&mut node, 6432);
            node
        };
        let mut first = release("1");
        assert!(first.output().contains("cluster created"));
        first.stop();
        let second = release("2");
        assert!(!second.output().contains("cluster created"));
        assert!(can_log_in(6432, "gone") && connects("[::1]:6432"));

        home.sql("SET admin-admin_credentials = 'admin:secret'; LOAD ADMIN VARIABLES TO RUNTIME");
        let reload = || {
            let console = "host=127.0.0.1 port=6132 user=admin password=secret dbname=pgbouncer";
            let mut psql = Command::new(Postgres::client_program("psql"));
            psql.args([console, "-c", "RELOAD"]).output().unwrap()
        };
        home.write("current/users.txt", r#""demo" "demo""#);
        assert!(reload().status.success());
        assert!(can_log_in(6432, "demo") && !can_log_in(6432, "gone"));
        home.write("current/pgbouncer.ini", &ini("max_client_conn = many"));
        let refused = String::from_utf8(reload().stderr).unwrap();
        assert!(
            refused.contains("ERROR") && refused.contains("line 8"),
            "{refused}"
        );
    });
}

#[test]
fn pgbouncers_pid_file_is_written_and_its_socket_needs_no_tls() {
    sandboxed(|| {
        let server = Postgres::start(&[]);
        let home = Home::new();
        let directory = home.0.path().display().to_string();
        let ini = format!(
            "[databases]\ndemo = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             unix_socket_dir = {directory}\nauth_type = scram-sha-256\nauth_file = users.txt\n\
             pidfile = pid\nclient_tls_sslmode = require\nserver_tls_protocols = secure\n",
            server.port
        );
        home.write("pgbouncer.ini", &ini);
        home.write("users.txt", r#""demo" "demo""#);
        let mut node = home.start("./quorumsql run pgbouncer.ini");
        wait_for_port(&mut node, 6432);
        let logs_in = |(host, mode): (&str, &str)| {
            let target = format!("host={host} port=6432 user=demo password=demo sslmode={mode}");
            let mut psql = Command::new(Postgres::client_program("psql"));
            let output = psql.args(["-Xc", "SELECT 1", &target]).output();
            output.unwrap().status.success()
        };
        let ways = [
            (&*directory, "disable"),
            ("127.0.0.1", "require"),
            ("127.0.0.1", "disable"),
        ];
        assert_eq!(ways.map(logs_in), [true, true, false]);

        let pid_file = home.0.path().join("pid");
        let pid = quorumsql_harness::own_file::read_to_string(&pid_file).unwrap();
        assert!(fs::exists(format!("/proc/{}/exe", pid.trim())).unwrap());
        node.stop();
        assert!(!pid_file.exists());
    });
}

#[test]
fn proxysqls_file_with_a_split_is_served() {
    sandboxed(|| {
        let [source, replica] = MariaDb::replicated();
        let home = Home::new();
        let file = format!(
            r#"datadir = "/var/lib/proxysql"
            admin_variables = {{ admin_credentials = "admin:admin" mysql_ifaces = "127.0.0.1:7032" }}
            mysql_variables = {{ interfaces = "127.0.0.1:7033" server_version = "8.0.30"
                monitor_username = "monitor" monitor_password = "monitor"
                monitor_writer_is_also_reader = false }}
            mysql_servers = ( {{ address = "127.0.0.1" port = {} hostgroup = 1 }},
                {{ address = "127.0.0.1" port = {} hostgroup = 2 }} )
            mysql_replication_hostgroups = ( {{ writer_hostgroup = 1 reader_hostgroup = 2 }} )
            mysql_users = ( {{ username = "demo" password = "demo" default_hostgroup = 1 }} )
            mysql_query_rules = ( {{ rule_id = 1 match_digest = "^SELECT" destination_hostgroup = 2 }} )"#,
            source.port, replica.port
        );
        home.write("proxysql.cnf", &file);
        let mut node = home.start("./quorumsql run proxysql.cnf");
        wait_for_port(&mut node, 7033);
        home.done("ctl config diff --to file --exit-code");
        run(async {
            let login = try_mysql("127.0.0.1", 7033, "demo", "demo", Some("demo")).await;
            let mut client = login.unwrap();
            eventually("a read on the replica", PATIENCE, async || {
                one(&mut client, "SELECT @@server_id").await == "2"
            })
            .await;
            client.query_drop("CREATE TABLE t (a INT)").await.unwrap();
            assert!(connects("127.0.0.1:7032"));
            for user in ["admin", "stats", "monitor"] {
                let login = try_mysql("127.0.0.1", 7032, user, user, None).await;
                assert!(login.is_err(), "{user} has its default password");
            }
        });
    });
}

#[test]
fn a_server_that_refuses_the_default_account_is_left_alone_and_one_that_has_it_is_checked() {
    sandboxed(|| {
        let [with, without] = [(); 2].map(|()| Postgres::start(&[]));
        let _changed = without.root("postgres", "ALTER ROLE monitor PASSWORD 'other'");
        let home = Home::new();
        let document = format!(
            "pgsql_variables: {{monitor_username: monitor, monitor_ping_interval: 100}}
pgsql_servers: [{{hostname: 127.0.0.1, port: {}}}, {{hostgroup_id: 1, hostname: 127.0.0.1, port: {}}}]
pgsql_users: [{{username: demo, password: demo}}]",
            without.port, with.port
        );
        home.write("pool.yaml", &document);
        let mut node = home.start("./quorumsql run pool.yaml");
        wait_for_port(&mut node, 6133);
        let pings = "SELECT iif(count(*) > 15, 'many', 'few') FROM monitor.pgsql_server_ping_log \
            WHERE ping_error IS NULL";
        wait_for("pings", PATIENCE, || contains(home.sql(pings), "\nmany"));
        run(async {
            let session = try_pgsql("127.0.0.1", 6133, "demo", "demo").await.unwrap();
            assert_eq!(pg_one(&session, "SELECT 'served'").await, "served");
        });
        let log = without.process.output();
        assert_eq!(log.matches("authentication failed").count(), 1, "{log}");

        let _tuned =
            home.sql("SET pgsql-monitor_connect_interval = 1000; LOAD PGSQL VARIABLES TO RUNTIME");
        wait_for("further logins", PATIENCE, || {
            let log = without.process.output();
            log.matches("authentication failed").count() > 3
        });
    });
}
