//! Printed SQL never leaves an account without a password, on whatever server and through whatever
//! client it runs.

use std::fs;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::Command;

use quorumsql_harness::process::try_output;
use quorumsql_harness::servers::{MariaDb, Mysql9, OlderMysql, Postgres};
use quorumsql_harness::{depth, own_file};
use quorumsql_servers::advice::{MYSQL_PREAMBLE, mysql_grant};

use super::lab::{Lab, PASSWORD};
use crate::support::{execute, run, try_mysql};

/// Needs quoting, in a way that must not depend on `sql_mode`.
const APP: &str = r#"a'p"p\x"#;
const ACCOUNTS: [&str; 3] = [APP, "monitor", "executor"];
/// Lacks `NO_AUTO_CREATE_USER`, and changes the meaning of quotes.
const SQL_MODE: &str = "SET GLOBAL sql_mode = 'NO_BACKSLASH_ESCAPES,ANSI_QUOTES'";

/// A vendor's command-line client, with options.
struct Client(Vec<String>);

impl Client {
    fn new(program: &[&str], options: &[&str]) -> Self {
        let words = [program, &["--no-defaults"], options].concat();
        Self(words.into_iter().map(String::from).collect())
    }

    /// Goes on after errors, as pasting does. Returns the errors.
    fn paste(&self, port: u16, script: &str) -> Vec<String> {
        let mut input = tempfile::tempfile().unwrap();
        writeln!(input, "{script}\nSELECT 'the end';").unwrap();
        input.rewind().unwrap();
        let output = Command::new(&self.0[0])
            .args(&self.0[1..])
            .args([
                "--force",
                "--skip-comments",
                "-h127.0.0.1",
                "-udemo",
                "-pdemo",
            ])
            .arg(format!("-P{port}"))
            .stdin(input)
            .output()
            .unwrap();
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        assert!(stdout.contains("the end"), "{:?}: {stderr}", self.0);
        let errors = stderr.lines().filter(|line| line.starts_with("ERROR"));
        errors.map(String::from).collect()
    }
}

fn administer(port: u16, statements: &[&str]) {
    run(async {
        let login = try_mysql("127.0.0.1", port, "demo", "demo", None).await;
        execute(&mut login.unwrap(), statements).await;
    });
}

fn drop_accounts(port: u16) {
    let drop = format!("DROP USER IF EXISTS `{APP}`, monitor, executor");
    administer(port, &[&drop]);
}

fn admits(port: u16, user: &str, password: &str) -> bool {
    run(async {
        try_mysql("127.0.0.1", port, user, password, None)
            .await
            .is_ok()
    })
}

#[track_caller]
fn assert_no_open_account(port: u16, script: &str) {
    for user in ACCOUNTS {
        assert!(!admits(port, user, ""), "{user} is open after:\n{script}");
    }
}

/// The SQL of `ctl setup` for the server at `port`. An empty `password` means the stored one.
fn setup_sql(lab: &Lab, protocol: &str, port: u16, password: &str) -> String {
    let setup = format!(
        "setup --{protocol} 127.0.0.1:{port} --user {APP} --database demo --managed -o json"
    );
    let report = lab.ctl_with(&setup, password).exits(8).json();
    let sql = report["sql"].as_str().unwrap().to_owned();
    assert!(!sql.contains("/*"), "{sql}");
    sql
}

/// The password that `script` shows for `user`.
fn generated<'a>(script: &'a str, user: &str) -> &'a str {
    let mut lines = script.lines().filter(|line| line.contains(user));
    let found = lines.find_map(|line| line.split('\'').find(|it| it.starts_with("Qs-")));
    found.expect(script)
}

#[track_caller]
fn assert_accounts_work(port: u16, script: &str) {
    assert_no_open_account(port, script);
    assert!(admits(port, APP, PASSWORD), "{script}");
    for user in ["monitor", "executor"] {
        assert!(admits(port, user, generated(script, user)), "{script}");
    }
    // `CHANGE REPLICATION SOURCE` takes no longer password.
    assert!(generated(script, "executor").len() <= 32, "{script}");
}

#[test]
fn no_mysql_account_is_left_without_a_password() {
    let lab = Lab::start(1);
    let mariadb = [MariaDb::start(1, &[]), MariaDb::start_newer(1, &[])];
    let mysql = Mysql9::start(1, &[]);
    let releases = depth(&[][..], &["5.7", "8.0"][..]);
    let older: Vec<_> = releases.iter().map(|it| OlderMysql::start(it)).collect();
    let mut ports = vec![mariadb[0].port, mariadb[1].port, mysql.port];
    ports.extend(older.iter().map(|server| server.port));
    let current = [
        Client::new(&["mariadb"], &[]),
        Client::new(&Mysql9::program("mysql"), &[&Mysql9::plugin_dir()]),
    ];
    // The client of 5.7 shares no version of TLS with the later servers.
    let old_client = (older.first()).map(|it| Client::new(&[&it.client], &["--ssl-mode=DISABLED"]));
    let clients_of = |port| {
        // The client of 5.7 lacks `caching_sha2_password`.
        let needs_sha2 = port == mysql.port || older.get(1).is_some_and(|it| it.port == port);
        current
            .iter()
            .chain(old_client.iter().filter(move |_| !needs_sha2))
    };

    let mut scripts = Vec::new();
    for &port in &ports {
        administer(port, &[SQL_MODE]);
        drop_accounts(port);
        let script = setup_sql(&lab, "mysql", port, PASSWORD);
        for client in clients_of(port) {
            drop_accounts(port);
            assert_eq!(client.paste(port, &script), [""; 0], "{script}");
            assert_accounts_work(port, &script);
        }
        scripts.push(script);
        step!(open_accounts_are_closed(&lab, port, &current[0]));
    }

    // The following scripts fail to create an account, or run on the wrong product.
    let script = stage!(without_greeting(&lab));
    scripts.push(script);
    lab.sql(&format!(
        "INSERT INTO mysql_users (username, password) VALUES ('{}', 'stored'); \
         LOAD MYSQL USERS TO RUNTIME",
        APP.replace('\'', "''")
    ));
    let stored = setup_sql(&lab, "mysql", ports[0], "");
    assert!(stored.contains("<password>"), "{stored}");
    scripts.push(stored);
    // The form of the advice in FAILOVER PREPARE and on connection sharing.
    scripts.push(mysql_grant("SELECT ON *.*", "monitor", "%") + ";");
    for &port in &ports {
        for client in clients_of(port) {
            for script in &scripts {
                drop_accounts(port);
                client.paste(port, script);
                assert_no_open_account(port, script);
            }
        }
    }
}

/// Accounts without a password get one, and no privilege before that. Leaves no account.
fn open_accounts_are_closed(lab: &Lab, port: u16, client: &Client) {
    drop_accounts(port);
    administer(port, &[&format!("CREATE USER `{APP}`, monitor, executor")]);
    assert!(ACCOUNTS.iter().all(|user| admits(port, user, "")));
    let script = setup_sql(lab, "mysql", port, PASSWORD);
    assert!(!script.contains("GRANT"), "{script}");
    assert_eq!(client.paste(port, &script), [""; 0], "{script}");
    assert_accounts_work(port, &script);

    let grants = setup_sql(lab, "mysql", port, PASSWORD);
    assert!(grants.contains("GRANT"), "{grants}");
    assert_eq!(client.paste(port, &grants), [""; 0], "{grants}");
    drop_accounts(port);
    client.paste(port, &grants);
    assert_no_open_account(port, &grants);
}

/// A server sends an error in place of its greeting if no account matches the client's host.
fn without_greeting(lab: &Lab) -> String {
    let server = MariaDb::start(1, &["--skip-name-resolve"]);
    let _dropped =
        server.root("DELETE FROM mysql.global_priv WHERE host <> 'localhost'; FLUSH PRIVILEGES");
    let script = setup_sql(lab, "mysql", server.port, PASSWORD);
    assert!(script.contains("<password>"), "{script}");
    let literal = PASSWORD.replace('\\', r"\\").replace('\'', "''");
    let _done = server.root(&script.replace("<password>", &format!("'{literal}'")));
    assert_accounts_work(server.port, &script);
    script
}

#[test]
fn no_postgresql_role_is_left_without_a_password() {
    let lab = Lab::start(1);
    for server in [Postgres::start(&[]), Postgres::start_with_pgvector(&[])] {
        let psql = |user: &str, password: &str| {
            let mut command = Command::new(Postgres::client_program("psql"));
            command.args(["-Xw", "-h127.0.0.1", "-dpostgres", "-U", user]);
            command.arg(format!("-p{}", server.port));
            command.env("PGPASSWORD", password);
            command
        };
        let admits = |user, password| try_output(psql(user, password).arg("-cSELECT")).is_ok();
        let _dropped = server.root("postgres", "DROP ROLE monitor");
        let script = setup_sql(&lab, "pgsql", server.port, PASSWORD);
        for statement in script.lines() {
            let _done = server.root("postgres", statement);
        }
        assert!(admits(APP, PASSWORD), "{script}");
        for user in ["monitor", "executor"] {
            assert!(admits(user, generated(&script, user)), "{script}");
        }
        assert!(!ACCOUNTS.iter().any(|user| admits(user, "")), "{script}");
    }
}

#[test]
fn the_manual_and_the_examples_guard_their_mysql_grants() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut paths = vec![root.join("docs"), root.join("deploy")];
    let mut grants = 0;
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(&path).unwrap().map(|it| it.unwrap().path()));
            continue;
        }
        let text = String::from_utf8_lossy(&own_file::read(&path).unwrap()).into_owned();
        for paragraph in text.split("\n\n") {
            let mut is_guarded = false;
            for line in paragraph.lines() {
                is_guarded |= line.contains(MYSQL_PREAMBLE);
                let target = line
                    .split_once("GRANT ")
                    .and_then(|(_, it)| it.split_once(" TO "));
                // Only MySQL's grants name an object as `schema.table`.
                if target.is_some_and(|(privileges, _)| privileges.contains('.')) {
                    assert!(is_guarded, "{}: {line}", path.display());
                    grants += 1;
                }
            }
        }
    }
    assert!(grants > 0);
}
