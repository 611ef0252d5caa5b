//! Every client gets the settings that a server gives a session at login, whoever had the
//! connection before.

use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_config::Variables;

use super::{close, direct, outcome, outcomes};
use crate::support::{Proxy, Setup, error, run, text};

/// Users without rights over the server: roles and `init_connect` are for such. The second has no connection from before.
pub(crate) const USERS: [&str; 2] = ["plain", "starter"];

#[has_steps]
pub(crate) async fn check(proxy: &Proxy, server: u16) {
    let mut admin = direct(server).await;
    for user in USERS {
        let create = format!("CREATE USER {user}@'%' IDENTIFIED BY '{user}'");
        let grant = format!("GRANT SELECT, INSERT, DELETE, EXECUTE ON demo.* TO {user}@'%'");
        run(&mut admin, &[&create, &grant]).await;
    }
    run(
        &mut admin,
        &["CREATE TABLE claims (cid BIGINT, who VARCHAR(20))"],
    )
    .await;
    if !quorumsql_harness::installed::is_chosen("mysql-5.7") {
        step!(roles_are_ones_own(proxy, server, &mut admin).await);
    }
    step!(ids_are_ones_own(proxy, &mut admin).await);
    step!(locks_of_the_instance_end_with_their_client(proxy, &mut admin).await);
    step!(what_a_connection_begins_with_is_everyones(proxy, &mut admin).await);
    close(admin).await;
    step!(new_rights_and_defaults_come_into_force(server).await);
}

async fn log_in(proxy: &Proxy, user: &str) -> Conn {
    proxy.login(user, user).await.unwrap()
}

async fn roles_are_ones_own(proxy: &Proxy, server: u16, admin: &mut Conn) {
    run(
        admin,
        &[
            "CREATE ROLE boss",
            "CREATE ROLE usual",
            "GRANT boss TO plain@'%'",
            "GRANT usual TO plain@'%'",
        ],
    )
    .await;
    // The syntax of MySQL, then the syntax of MariaDB.
    outcomes(
        admin,
        &[
            "SET DEFAULT ROLE usual TO plain@'%'",
            "SET DEFAULT ROLE usual FOR plain@'%'",
        ],
    )
    .await;
    let options = proxy.login_options("plain", "plain").tcp_port(server);
    let mut fresh = Conn::new(options).await.unwrap();
    let usual = outcome(&mut fresh, "SELECT CURRENT_ROLE()").await;
    assert!(usual.contains("usual"), "{usual}");
    close(fresh).await;
    // MySQL does not report a role that a procedure has set.
    run(
        admin,
        &["CREATE PROCEDURE promote() SQL SECURITY INVOKER SET ROLE boss"],
    )
    .await;
    for role in ["SET ROLE boss", "SET ROLE NONE", "CALL promote()"] {
        let mut a = log_in(proxy, "plain").await;
        run(&mut a, &[role]).await;
        assert_ne!(
            outcome(&mut a, "SELECT CURRENT_ROLE()").await,
            usual,
            "{role}: its own"
        );
        close(a).await;
        let mut b = log_in(proxy, "plain").await;
        assert_eq!(
            outcome(&mut b, "SELECT CURRENT_ROLE()").await,
            usual,
            "{role}: another's"
        );
        close(b).await;
    }
}

async fn ids_are_ones_own(proxy: &Proxy, admin: &mut Conn) {
    for id in [
        "CONNECTION_ID()",
        "connection_id ( )",
        "`connection_id`()",
        "@@pseudo_thread_id",
    ] {
        let mut a = log_in(proxy, "plain").await;
        run(
            &mut a,
            &[
                "DELETE FROM claims",
                &format!("INSERT INTO claims VALUES ({id}, 'a')"),
            ],
        )
        .await;
        assert_eq!(
            text(
                &mut a,
                "SELECT COUNT(*) FROM claims WHERE cid = CONNECTION_ID()"
            )
            .await,
            "1",
            "{id}"
        );
        close(a).await;
        let mut b = log_in(proxy, "plain").await;
        run(&mut b, &[&format!("DELETE FROM claims WHERE cid = {id}")]).await;
        b.exec_drop(format!("DELETE FROM claims WHERE cid = {id}"), ())
            .await
            .unwrap();
        close(b).await;
        assert_eq!(
            text(admin, "SELECT COUNT(*) FROM claims").await,
            "1",
            "{id}: another's row"
        );
    }
}

/// UNLOCK TABLES does not release locks of the instance.
async fn locks_of_the_instance_end_with_their_client(proxy: &Proxy, admin: &mut Conn) {
    run(admin, &["SET lock_wait_timeout = 5"]).await;
    let mut a = proxy.client().await;
    // MySQL's, then MariaDB's.
    outcomes(
        &mut a,
        &[
            "LOCK INSTANCE FOR BACKUP",
            "BACKUP STAGE START",
            "BACKUP STAGE BLOCK_DDL",
            "UNLOCK TABLES",
        ],
    )
    .await;
    close(a).await;
    run(admin, &["CREATE TABLE unhindered (a INT)"]).await;
}

/// `init_connect` is in force after another client has set the same, and after one whose state had to be taken off.
async fn what_a_connection_begins_with_is_everyones(proxy: &Proxy, admin: &mut Conn) {
    run(
        admin,
        &["SET GLOBAL init_connect = \"SET time_zone = '+05:00'\""],
    )
    .await;
    for other in [
        "SELECT 1",
        "SET time_zone = '+01:00'",
        "SET NAMES latin1",
        "SET @a = 1 + 0",
    ] {
        let mut a = log_in(proxy, "starter").await;
        run(&mut a, &[other, "SELECT 1 + 0"]).await;
        close(a).await;
        let mut b = log_in(proxy, "starter").await;
        assert_eq!(
            text(&mut b, "SELECT @@time_zone").await,
            "+05:00",
            "behind {other}"
        );
        close(b).await;
    }
    run(admin, &["SET GLOBAL init_connect = ''"]).await;
}

/// Connections are given up after a time, busy or not.
async fn new_rights_and_defaults_come_into_force(server: u16) {
    assert!(Variables::default().connection_max_age <= Duration::from_secs(60));
    let mut setup = Setup {
        users: vec![("plain".into(), "plain".into())],
        ..Setup::sharing(server)
    };
    setup.variables.connection_max_age = Duration::from_millis(300);
    let proxy = setup.start();
    let mut admin = direct(server).await;
    run(
        &mut admin,
        &[
            "GRANT SELECT ON *.* TO plain@'%'",
            "CREATE TABLE other.secrets (a INT)",
        ],
    )
    .await;
    let mut client = log_in(&proxy, "plain").await;
    run(&mut client, &["SELECT * FROM other.secrets"]).await;
    run(
        &mut admin,
        &[
            "SET GLOBAL time_zone = '+07:00'",
            "REVOKE SELECT ON *.* FROM plain@'%'",
        ],
    )
    .await;
    while client
        .query_drop("SELECT * FROM other.secrets")
        .await
        .is_ok()
    {}
    assert_eq!(
        error(&mut client, "SELECT * FROM other.secrets").await,
        1142
    );
    while text(&mut client, "SELECT @@time_zone").await != "+07:00" {}
    run(&mut admin, &["SET GLOBAL time_zone = 'SYSTEM'"]).await;
    close(client).await;
    close(admin).await;
}
