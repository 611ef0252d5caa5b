//! Passwords that the tables only refer to, in both protocols.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Command;

use futures::future::join_all;
use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::servers::Server;
use quorumsql_harness::wait::{PATIENCE, equal, eventually};
use quorumsql_host::own_file;
use tempfile::TempDir;

use crate::lab::{HOME, Lab};
use crate::{create, denied, seen};

/// Every referenced password begins with this.
const MARK: &str = "hush7f3a";
/// A statement that makes the node log in to the server.
pub(crate) const ON_NEW_CONNECTION: &str = "SELECT /* create_new_connection=1 */ 1";

/// A node, and the directory with the node's secrets and programs.
pub(crate) struct Site {
    pub(crate) lab: Lab,
    dir: TempDir,
}

fn secret(name: &str) -> String {
    format!("{MARK}-{name}")
}

impl Site {
    pub(crate) async fn start(server: Server) -> Self {
        let dir = TempDir::new().unwrap();
        let programs = dir.path().display().to_string();
        let password = secret("env");
        let own = [
            ("QUORUMSQL_NODE__PROGRAMS_DIR", programs.as_str()),
            ("EVE_PASSWORD", password.as_str()),
        ];
        let lab = Lab::start_with(server, 1, &own);
        lab.set("connect_timeout_server", "60000").await;
        lab.set("connect_timeout_server_max", "120000").await;
        Self { lab, dir }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    /// Replaces a file in one step, as Kubernetes does.
    fn write(&self, name: &str, text: &str) {
        let new = self.path("new");
        fs::write(&new, format!("{text}\n")).unwrap();
        fs::set_permissions(&new, fs::Permissions::from_mode(0o700)).unwrap();
        fs::rename(new, self.path(name)).unwrap();
    }

    async fn add_user(&self, name: &str, reference: &str) -> String {
        let row = format!(
            "INSERT INTO {{p}}_users (username, default_hostgroup, attributes) \
             VALUES ('{name}', {HOME}, '{{\"password_ref\": \"{reference}\"}}')"
        );
        self.lab.load("USERS", &[&row]).await
    }

    async fn login(&self, user: &str, password: &str) -> String {
        seen(&self.lab, 1, (user, password), "demo").await
    }

    async fn await_login(&self, user: &str, password: &str, expected: &str) {
        eventually(expected, PATIENCE, async || {
            equal(self.login(user, password).await, expected)
        })
        .await;
    }

    /// Waits until the problems of references have this cause, or until there is none.
    async fn await_problem(&self, cause: Option<&str>) {
        let sql = "SELECT cause FROM stats_problems WHERE kind = 'password_unreadable'";
        eventually(cause.unwrap_or("no problem"), PATIENCE, async || {
            let causes = self.lab.admin(1, sql).await.concat().concat();
            cause.map_or(causes.is_empty(), |cause| causes.contains(cause))
        })
        .await;
    }

    /// The logins that the server has not given the pools.
    async fn failed_logins(&self) -> String {
        let sql = "SELECT SUM(ConnERR) FROM stats_{p}_connection_pool";
        self.lab.admin(1, sql).await.concat().concat()
    }
}

/// Changes a password on the server.
pub(crate) fn alter(lab: &Lab, name: &str, password: &str) {
    lab.root(&lab.pick(
        format!("ALTER USER {name} IDENTIFIED BY '{password}'"),
        format!("ALTER ROLE {name} PASSWORD '{password}'"),
    ));
}

/// Ends the connections of an account on the server, and waits until they are gone.
pub(crate) async fn disconnect(lab: &Lab, name: &str) {
    let ids = sessions(lab, name);
    lab.root(&lab.pick(
        format!("KILL USER {name}"),
        format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{name}'"),
    ));
    let are_gone = async || sessions(lab, name).iter().all(|id| !ids.contains(id));
    eventually("the end of the connections", PATIENCE, are_gone).await;
}

fn sessions(lab: &Lab, name: &str) -> Vec<String> {
    let ids = lab.root(&lab.pick(
        format!("SELECT id FROM information_schema.processlist WHERE user = '{name}' AND command = 'Sleep'"),
        format!("SELECT pid FROM pg_stat_activity WHERE usename = '{name}'"),
    ));
    ids.lines().map(str::to_owned).collect()
}

#[has_steps]
pub(crate) async fn check(site: &Site) {
    step!(load_refuses_what_is_in_doubt(&site.lab).await);
    stage!(a_rotation_fails_no_session(site).await);
    stage!(what_cannot_be_read_admits_nobody(site).await);
    step!(no_edit_opens_an_account(site).await);
    step!(a_stored_password_ends_with_its_sessions(site).await);
    step!(a_program_serves_logins_to_servers(site).await);
    step!(the_monitor_follows_its_file(site).await);
    step!(no_file_or_log_has_a_password(site));
}

fn no_file_or_log_has_a_password(site: &Site) {
    site.lab.demo.create_backup(1);
    let mut grep = Command::new("grep");
    let found = grep
        .args(["-rlD", "skip", MARK])
        .arg(site.lab.demo.node_dir(1));
    assert_eq!(
        String::from_utf8(found.output().unwrap().stdout).unwrap(),
        ""
    );
    let log = site.lab.demo.logs(1);
    assert!(log.contains("a password cannot be read") && !log.contains(MARK));
}

async fn load_refuses_what_is_in_doubt(lab: &Lab) {
    for (password, attributes, why) in [
        ("NULL", r#"{"password_ref": "hunter2"}"#, "must be env:"),
        ("NULL", r#"{"password_ref": null}"#, "must be env:"),
        ("NULL", r#"[{"password_ref": "env:A"}]"#, "JSON object"),
        ("'own'", r#"{"password_ref": "env:A"}"#, "must be NULL"),
        (
            "''",
            r#"{"password_ref": "env:A", "additional_password": "61"}"#,
            "additional",
        ),
    ] {
        let row = format!(
            "REPLACE INTO {{p}}_users (username, password, attributes) \
             VALUES ('doubt', {password}, '{attributes}')"
        );
        let refusal = lab.try_load("USERS", &[&row]).await.unwrap_err().message;
        assert!(
            refusal.contains(why) && !refusal.contains("hunter2"),
            "{refusal}"
        );
    }
    lab.admin(1, "DELETE FROM {p}_users WHERE username = 'doubt'")
        .await;
    let set = "SET {p}-monitor_password_ref = 'vault:monitor'";
    let refusal = lab.try_load("VARIABLES", &[set]).await.unwrap_err().message;
    assert!(refusal.contains("must be env:"), "{refusal}");
    lab.set("monitor_password_ref", "").await;
}

async fn a_rotation_fails_no_session(site: &Site) {
    let lab = &site.lab;
    let [first, second, third] = ["1", "2", "3"].map(secret);
    create(lab, "shop", &first);
    site.write("shop", &first);
    site.add_user("shop", &format!("file:{}", site.path("shop")))
        .await;
    assert_eq!(site.login("shop", &first).await, "shop/demo");
    assert_eq!(site.login("shop", "").await, denied(lab));
    let open = async |_| lab.login(1, ("shop", &first), "demo").await.unwrap();
    let mut own = open(0).await;
    let others = join_all((0..3).map(open)).await;
    let is_over = Cell::new(false);
    let work = async |mut client: Client| {
        while !is_over.get() {
            assert_eq!(client.values(Form::Text, ON_NEW_CONNECTION).await, "1");
        }
    };
    let rotate = async {
        let before = site.failed_logins().await;
        alter(lab, "shop", &second);
        let file_follows = async {
            eventually("a refusal", PATIENCE, async || {
                site.failed_logins().await != before
            })
            .await;
            site.write("shop", &second);
        };
        let (answer, ()) = tokio::join!(own.values(Form::Text, ON_NEW_CONNECTION), file_follows);
        assert_eq!(answer, "1", "the server changes first");
        site.await_login("shop", &second, "shop/demo").await;

        site.write("shop", &third);
        site.await_login("shop", &third, "shop/demo").await;
        let answer = own.values(Form::Text, ON_NEW_CONNECTION).await;
        assert_eq!(answer, "1", "the file changes first");
        alter(lab, "shop", &third);
        assert_eq!(own.values(Form::Text, ON_NEW_CONNECTION).await, "1");
        is_over.set(true);
    };
    tokio::join!(join_all(others.into_iter().map(work)), rotate);
    for old in [first, second] {
        assert_eq!(site.login("shop", &old).await, denied(lab));
    }
}

async fn what_cannot_be_read_admits_nobody(site: &Site) {
    let lab = &site.lab;
    let password = secret("3");
    let mapped = format!(
        "INSERT INTO {{p}}_users (username, password, backend, default_hostgroup, attributes) \
         VALUES ('ann', 'hers', 0, {HOME}, '{{\"backend_user\": \"shop\"}}')"
    );
    lab.load("USERS", &[&mapped]).await;
    assert_eq!(site.login("ann", "hers").await, "shop/demo");
    let admits_nobody = async |why| {
        site.await_problem(Some(why)).await;
        for given in [password.as_str(), ""] {
            assert_eq!(site.login("shop", given).await, denied(lab), "{why}");
        }
        let unavailable = lab.pick("login 9002", "login 57P03");
        assert_eq!(site.login("ann", "hers").await, unavailable, "{why}");
    };
    site.write("shop", "");
    admits_nobody("it is empty").await;
    fs::remove_file(site.path("shop")).unwrap();
    admits_nobody("No such file").await;
    let own = lab.demo.node_dir(1).join("data/shop");
    fs::write(&own, &password).unwrap();
    symlink(&own, site.path("shop")).unwrap();
    admits_nobody("data directory").await;
    site.write("shop", &password);
    fs::remove_file(own).unwrap();
    site.await_problem(None).await;
    assert_eq!(site.login("shop", &password).await, "shop/demo");

    create(lab, "eve", &secret("env"));
    site.add_user("eve", "env:EVE_PASSWORD").await;
    assert_eq!(site.login("eve", &secret("env")).await, "eve/demo");
}

async fn no_edit_opens_an_account(site: &Site) {
    let lab = &site.lab;
    let edit = "UPDATE {p}_users SET attributes = '{}' WHERE username = 'eve'";
    for load in [
        "LOAD {p} USERS TO RUNTIME",
        "BEGIN; LOAD {p} USERS TO RUNTIME; COMMIT",
        lab.pick("LOAD MYSQL USER eve TO RUNTIME", "LOAD ALL TO RUNTIME"),
    ] {
        let refusal = lab
            .try_admin(1, &format!("{edit}; {load}"))
            .await
            .unwrap_err();
        assert!(refusal.contains("loses its password_ref"), "{refusal:?}");
    }
    let mut open = lab.login(1, ("eve", &secret("env")), "demo").await.unwrap();
    let forced = lab.load("USERS", &[]).await;
    assert!(forced.contains("loses its password_ref"), "{forced}");
    // Each worker gets a client.
    for _ in 0..4 {
        assert_eq!(open.values(Form::Text, "SELECT 1").await, "1");
        let answer = site.login("eve", "").await;
        assert!(answer.ends_with(lab.pick("1045", "28P01")), "{answer}");
    }
}

async fn a_stored_password_ends_with_its_sessions(site: &Site) {
    let lab = &site.lab;
    let store = async |password| {
        let row = format!(
            "REPLACE INTO {{p}}_users (username, password, default_hostgroup) \
             VALUES ('sam', '{password}', {HOME})"
        );
        lab.load("USERS", &[&row]).await;
    };
    create(lab, "sam", "old");
    store("old").await;
    let mut old = lab.login(1, ("sam", "old"), "demo").await.unwrap();
    alter(lab, "sam", "new");
    store("new").await;
    disconnect(lab, "sam").await;
    // The first try may meet the connection before the node has seen its end.
    for _ in 0..2 {
        assert_eq!(site.login("sam", "new").await, "sam/demo");
        assert!(old.query("SELECT 1").await.is_err());
    }
    alter(lab, "sam", "old");
    store("old").await;
    assert_eq!(site.login("sam", "old").await, "sam/demo");
    assert!(
        old.query("SELECT 1").await.is_err(),
        "the session has ended"
    );
}

async fn a_program_serves_logins_to_servers(site: &Site) {
    let lab = &site.lab;
    let [first, second] = ["token1", "token2"].map(secret);
    create(lab, "iam", &first);
    site.write("token", &first);
    site.write(
        "issue",
        "#!/bin/sh\necho \"$@\" >>runs; /bin/cat token >&2; exec /bin/cat token",
    );
    let runs = || own_file::read_to_string(site.path("runs")).unwrap_or_default();
    let warning = site.add_user("iam", "program:issue").await;
    assert!(warning.contains("only logins to servers"), "{warning}");
    let run = format!("127.0.0.1 {} iam\n", lab.server.port());
    eventually("a run before any client", PATIENCE, async || runs() == run).await;
    let map =
        "UPDATE {p}_users SET attributes = '{\"backend_user\": \"iam\"}' WHERE username = 'ann'";
    lab.load("USERS", &[map]).await;
    for account in [("iam", first.as_str()), ("iam", ""), ("ann", "wrong")] {
        assert_eq!(site.login(account.0, account.1).await, denied(lab));
    }
    assert_eq!(site.login("ann", "hers").await, "iam/demo");
    let mut ann = lab.login(1, ("ann", "hers"), "demo").await.unwrap();
    assert_eq!(ann.values(Form::Text, ON_NEW_CONNECTION).await, "1");
    assert_eq!(runs(), run, "clients start no program");

    site.write("token", &format!("{second}\n2"));
    alter(lab, "iam", &second);
    assert_eq!(ann.values(Form::Text, ON_NEW_CONNECTION).await, "1");
    eventually("a run for the expiry", PATIENCE, async || {
        runs().lines().count() > 2
    })
    .await;
    site.write("token", "");
    site.await_problem(Some("it is empty")).await;
    site.write("token", &second);
    site.await_problem(None).await;
}

async fn the_monitor_follows_its_file(site: &Site) {
    let lab = &site.lab;
    lab.set(
        "monitor_password_ref",
        &format!("file:{}", site.path("monitor")),
    )
    .await;
    site.await_problem(Some("No such file")).await;
    if !lab.is_pgsql() {
        let stats = Client::mysql((&lab.demo.host(1), 6032), ("monitor", "monitor"), None).await;
        assert!(stats.is_err(), "the replaced password admits nobody");
    }
    assert_eq!(
        site.login("demo", "demo").await,
        "demo/demo",
        "the writer stays"
    );
    for password in ["monitor1", "monitor2"].map(secret) {
        alter(lab, "monitor", &password);
        site.write("monitor", &password);
        disconnect(lab, "monitor").await;
        eventually("the monitor's login", PATIENCE, async || {
            !sessions(lab, "monitor").is_empty()
        })
        .await;
    }
}
