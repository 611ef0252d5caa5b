//! The accounts and files of a cluster that `init` has made.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use quorumsql_harness::cluster::{binary, own_net};
use quorumsql_harness::own_file;
use quorumsql_harness::ports::Ports;
use quorumsql_harness::process::{Process, try_output_trimmed};

use crate::support::{ADMIN_MYSQL, ADMIN_PGSQL, MYSQL, execute, one, try_mysql};

/// A bootstrap file for one node at `host`.
pub(crate) fn configure(directory: &Path, host: &str) -> String {
    let file = directory.join("quorumsql.toml");
    let ports = [
        ("mysql", MYSQL),
        ("pgsql", 6133),
        ("admin_mysql", ADMIN_MYSQL),
        ("admin_pgsql", ADMIN_PGSQL),
        ("grpc", 6034),
    ];
    let listen: String = ports
        .iter()
        .chain(&[("peer", 6035), ("http", 6070), ("mcp", 6071), ("web", 6080)])
        .map(|(key, port)| format!("{key} = \"{host}:{port}\"\n"))
        .collect();
    let data = directory.join("data");
    fs::write(
        &file,
        format!(
            "[node]\nname = \"first\"\ndata_dir = \"{}\"\n[listen]\n{listen}",
            data.display()
        ),
    )
    .expect("a bootstrap file");
    file.display().to_string()
}

#[test]
fn init_writes_a_missing_bootstrap_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("node.toml");
    let [_, checked] = ["init", "check-config"].map(|verb| {
        try_output_trimmed(Command::new(binary()).args([verb, "--config"]).arg(&file)).expect(verb)
    });
    let data = directory.path().join("data");
    assert!(data.join("state.db").exists());
    assert!(checked.contains(&*data.to_string_lossy()), "{checked}");
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_an_admin_password_of_its_own() {
    let directory = tempfile::tempdir().expect("a directory");
    let host = format!("{}.1", own_net());
    let config = configure(directory.path(), &host);
    let command = |arguments: &[&str]| {
        Command::new(binary())
            .args(arguments)
            .args(["--config", &config])
            .output()
            .expect("it runs")
    };

    let made = command(&["init"]);
    assert!(
        made.status.success(),
        "{}",
        String::from_utf8_lossy(&made.stderr)
    );
    let file = directory.path().join("data/admin-password");
    let password = own_file::read_to_string(&file)
        .expect("the password is kept")
        .trim()
        .to_owned();
    assert!(String::from_utf8_lossy(&made.stderr).contains(&format!(
        "the password of the account admin is {password}, kept in"
    )));
    assert_eq!(
        fs::metadata(&file)
            .expect("it is there")
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    // Somebody opens the directory to other users, and the node restricts the mode again.
    fs::set_permissions(
        directory.path().join("data"),
        fs::Permissions::from_mode(0o755),
    )
    .expect("it is ours");

    let argv = [
        binary().display().to_string(),
        "run".into(),
        "--config".into(),
        config.clone(),
    ];
    let mut node = Process::start("quorumsql run", None, &argv, &directory.path().join("log"));
    Ports::of(config.as_ref(), &[]).wait_open(&mut node, &[]);
    assert_eq!(
        fs::metadata(directory.path().join("data"))
            .expect("it is there")
            .permissions()
            .mode()
            & 0o777,
        0o700
    );

    // `token` and `ctl` need no password beside the data; the well-known one is refused everywhere.
    fs::remove_file(&file).expect("it is ours");
    let token = command(&["token", "create"]);
    assert!(
        token.status.success(),
        "{}",
        String::from_utf8_lossy(&token.stderr)
    );
    let refused = Command::new(binary())
        .args(["token", "create", "--endpoint", &format!("{host}:6034")])
        .output()
        .expect("it runs");
    // An account that is named is checked, on the socket too.
    for refused in [
        refused,
        command(&["ctl", "--user", "dba", "config", "history"]),
    ] {
        let said = String::from_utf8_lossy(&refused.stderr);
        let hint = "wrong user or password. Give the password with --password-file";
        assert!(said.contains(hint), "{said}");
    }
    let key_log = "SET admin-ssl_keylog_file = '../keys'; LOAD ADMIN VARIABLES TO RUNTIME";
    let warned = command(&["ctl", "sql", "-e", key_log]);
    assert!(
        String::from_utf8_lossy(&warned.stderr).contains("not below the data directory"),
        "{warned:?}"
    );
    assert!(
        try_mysql(&host, ADMIN_MYSQL, "admin", "admin", None)
            .await
            .is_err()
    );
    let mut conn = try_mysql(&host, ADMIN_MYSQL, "admin", &password, None)
        .await
        .expect("a login with the kept password");
    let settings =
        format!("host={host} port={ADMIN_PGSQL} user=admin password={password} dbname=admin");
    assert!(
        tokio_postgres::connect(&settings, tokio_postgres::NoTls)
            .await
            .is_ok(),
        "the same over PostgreSQL"
    );

    // A user that never logs in to a server needs no password in clear.
    execute(&mut conn, &["INSERT INTO mysql_users (username, password, backend) VALUES ('ann', 'secret', 0), ('bob', 'secret', 1)"])
        .await;
    let stored = "SELECT group_concat(substr(password, 1, 7)) FROM (SELECT password FROM mysql_users ORDER BY username)";
    assert_eq!(one(&mut conn, stored).await, "*14E655,secret");
    execute(&mut conn, &["LOAD MYSQL USERS TO RUNTIME"]).await;
    // There is no server behind the node: whoever got in reads something else than "access denied".
    for (password, denied) in [("secret", false), ("other", true)] {
        let answer = try_mysql(&host, MYSQL, "ann", password, None).await;
        assert_eq!(
            matches!(answer, Err(mysql_async::Error::Server(error)) if error.code == 1045),
            denied,
            "{password}"
        );
    }
}
