//! The manual's recipes for changing a password, on three nodes under load.

use std::cell::Cell;
use std::fs;
use std::time::{Duration, Instant};

use futures::future::join_all;
use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::depth;
use quorumsql_harness::servers::Server;
use quorumsql_harness::wait::{PATIENCE, equal, eventually};
use tempfile::TempDir;

use crate::lab::{HOME, Lab};
use crate::references::{ON_NEW_CONNECTION, alter};
use crate::{NODES, create, seen};

const USER: &str = "rota";

/// The failed logins that the server has counted.
fn failed_logins(lab: &Lab) -> usize {
    if let Server::Postgres(server) = &lab.server {
        return server
            .process
            .output()
            .matches("password authentication failed")
            .count();
    }
    let row = lab.root("SHOW GLOBAL STATUS LIKE 'Aborted_connects'");
    row.split_whitespace().last().unwrap().parse().unwrap()
}

struct Rotation<'a> {
    lab: &'a Lab,
    dir: TempDir,
}

impl Rotation<'_> {
    fn write(&self, password: &str) {
        let new = self.dir.path().join("new");
        fs::write(&new, password).unwrap();
        fs::rename(new, self.dir.path().join(USER)).unwrap();
    }

    /// Waits until each node has the password, and has logged in to the server since.
    async fn log_in_everywhere(&self, password: &str) {
        for node in NODES {
            let is_read = async || {
                equal(
                    seen(self.lab, node, (USER, password), "demo").await,
                    "rota/demo",
                )
            };
            eventually("the file's password", PATIENCE, is_read).await;
            self.client(node, password)
                .await
                .values(Form::Text, ON_NEW_CONNECTION)
                .await;
        }
    }

    async fn client(&self, node: usize, password: &str) -> Client {
        self.lab
            .login(node, (USER, password), "demo")
            .await
            .unwrap()
    }

    async fn transact(&self, client: &mut Client) {
        let work = self.lab.pick("SELECT SLEEP(0.02)", "SELECT pg_sleep(0.02)");
        for sql in ["BEGIN", work, "COMMIT"] {
            client.query(sql).await.unwrap();
        }
    }

    /// Adds more clients than the pools have connections, for longer than a connection's age.
    async fn add_load(&self, password: &str) {
        let end = Instant::now() + Duration::from_secs(depth(3, 100));
        let work = async |node| {
            let mut client = self.client(node, password).await;
            while Instant::now() < end {
                self.transact(&mut client).await;
            }
        };
        join_all(NODES.repeat(4).into_iter().map(work)).await;
    }

    async fn by_the_recipe(&self) {
        let lab = self.lab;
        let before = failed_logins(self.lab);
        let (first, last) = match lab.server {
            Server::Mysql9(_) => (
                Some("IDENTIFIED BY 'new' RETAIN CURRENT PASSWORD"),
                "DISCARD OLD PASSWORD",
            ),
            Server::MariaDb(_) => (
                Some(
                    "IDENTIFIED VIA mysql_native_password USING PASSWORD('new') \
                     OR mysql_native_password USING PASSWORD('old')",
                ),
                "IDENTIFIED BY 'new'",
            ),
            Server::Postgres(_) => (None, "PASSWORD 'new'"),
        };
        if let Some(first) = first {
            lab.root(&format!("ALTER USER {USER} {first}"));
            self.log_in_everywhere("old").await;
        }
        self.write("new");
        self.log_in_everywhere("new").await;
        self.add_load("new").await;
        lab.root(&format!("ALTER USER {USER} {last}"));
        self.log_in_everywhere("new").await;
        let failed = failed_logins(lab) - before;
        println!("failed logins by the recipe: {failed}");
        assert!(failed <= lab.pick(0, 4 * NODES.len()));
    }

    async fn with_the_server_first(&self) {
        let lab = self.lab;
        let before = failed_logins(self.lab);
        lab.set("connection_max_age_ms", depth("1000", "60000"))
            .await;
        alter(lab, USER, "last");
        self.add_load("new").await;
        eventually("a refusal", PATIENCE, async || failed_logins(lab) > before).await;
        self.write("last");
        self.log_in_everywhere("last").await;
        let failed = failed_logins(lab) - before;
        println!("failed logins with the server first: {failed}");
        assert!(failed <= 4 * NODES.len());
    }
}

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    let rotation = Rotation {
        lab,
        dir: TempDir::new().unwrap(),
    };
    let default_age = lab.pick("60000", "3600000");
    lab.set("connection_max_age_ms", depth("1000", default_age))
        .await;
    create(lab, USER, "old");
    rotation.write("old");
    let row = format!(
        "INSERT INTO {{p}}_users (username, default_hostgroup, attributes) \
         VALUES ('{USER}', {HOME}, json_object('password_ref', 'file:{}/{USER}'))",
        rotation.dir.path().display()
    );
    lab.load("USERS", &[&row]).await;
    rotation.log_in_everywhere("old").await;
    let mut clients = join_all(NODES.map(|node| rotation.client(node, "old"))).await;
    let is_over = Cell::new(false);
    let work = async |client: &mut Client| {
        while !is_over.get() {
            rotation.transact(client).await;
        }
    };
    let rotate = async {
        stage!(by_the_recipe = Box::pin(rotation.by_the_recipe()).await);
        step!(with_the_server_first = Box::pin(rotation.with_the_server_first()).await);
        is_over.set(true);
    };
    tokio::join!(join_all(clients.iter_mut().map(work)), rotate);
    step!(a_lock_holds_at_once(lab, &mut clients).await);
    lab.set("connection_max_age_ms", default_age).await;
    lab.load("USERS", &["DELETE FROM {p}_users WHERE username = 'rota'"])
        .await;
}

/// A locked account gets no time for a rotation.
async fn a_lock_holds_at_once(lab: &Lab, clients: &mut [Client]) {
    lab.set("connection_max_age_ms", "1000").await;
    lab.root(&format!(
        "ALTER USER {USER} {}",
        lab.pick("ACCOUNT LOCK", "NOLOGIN")
    ));
    for client in clients {
        let error = eventually("the lock", PATIENCE, async || {
            client.query("SELECT 1").await.err()
        })
        .await;
        assert!(
            ["3118", "4151", "28000"].contains(&error.code.as_str()),
            "{error:?}"
        );
    }
}
