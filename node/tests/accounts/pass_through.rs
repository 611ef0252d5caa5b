//! MySQL checks the passwords of users that are not in the tables.

use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::process::run;
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::lab::Lab;
use crate::{create, denied, looked_up, seen};

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    // Counts refused logins, and logins that were followed by the query for the account.
    lab.root("SET GLOBAL log_output = 'TABLE', GLOBAL general_log = 1");
    let asked = || {
        let count = "SELECT COUNT(*) FROM mysql.general_log \
            WHERE argument LIKE 'SELECT CURRENT_USER() LIMIT%' OR argument LIKE 'stranger%@%'";
        lab.root(count).parse().unwrap()
    };
    stages!(looked_up::check(lab, ("passthrough_auth_enabled", "true"), asked).await);

    step!(names_of_other_accounts_are_refused(lab).await);
    step!(clients_log_in_and_change_users(lab).await);
    step!(needs_no_spare_connection(lab).await);
    step!(needs_a_server = looked_up::needs_a_server(lab).await);
}

/// Names that the server takes for another account.
async fn names_of_other_accounts_are_refused(lab: &Lab) {
    lab.root("CREATE USER ''@'%' IDENTIFIED BY 'anybody'");
    for account in [
        ("'barred'", "hers"),
        ("barred ", "hers"),
        ("somebody", "anybody"),
    ] {
        assert_eq!(
            seen(lab, 1, account, "demo").await,
            denied(lab),
            "{account:?}"
        );
    }
    lab.root("DROP USER ''@'%'");
}

async fn clients_log_in_and_change_users(lab: &Lab) {
    create(lab, "erin", "hers");
    create(lab, "fay", "other");
    for (node, tls) in [(1, "--skip-ssl"), (2, "--ssl")] {
        let host = format!("--host={}", lab.demo.host(node));
        let options = [
            "mariadb",
            "--no-defaults",
            &host,
            "-P6033",
            tls,
            "-uerin",
            "-phers",
            "-Ne",
            "SELECT CURRENT_USER()",
        ];
        assert_eq!(run(&options).trim(), "erin@%");
    }
    assert_eq!(
        seen(lab, 1, ("fay", "hers"), "demo").await,
        denied(lab),
        "another's password"
    );
    let mut client = lab.client(1).await;
    if let Client::Mysql(conn) = &mut client {
        let fay = mysql_async::ChangeUserOpts::new()
            .with_user(Some("fay".into()))
            .with_pass(Some("other".into()));
        conn.change_user(fay).await.unwrap();
    }
    assert_eq!(
        client.values(Form::Text, "SELECT CURRENT_USER()").await,
        "fay@%"
    );
}

/// A user can log in again although the account has reached the server's limit of connections.
async fn needs_no_spare_connection(lab: &Lab) {
    let ivy = ("ivy", "hers");
    lab.root("CREATE USER ivy IDENTIFIED BY 'hers' WITH MAX_USER_CONNECTIONS 1");
    lab.set("auth_cache_ttl_ms", "0").await;
    let node = lab.demo.host(1);
    let server = ("127.0.0.1", lab.server.port());
    let log_in = async |account| {
        Client::mysql((&node, 6033), account, None)
            .await
            .map(drop)
            .map_err(|error| error.code)
    };
    assert_eq!(log_in(ivy).await, Ok(()));
    let mut only = None;
    eventually("the account's only connection", PATIENCE, async || {
        only = Client::mysql(server, ivy, None).await.ok();
        only.is_some()
    })
    .await;
    assert_eq!(log_in(ivy).await, Ok(()));
    assert_eq!(log_in(("ivy", "wrong")).await, Err("1045".into()));
    lab.root("ALTER USER ivy ACCOUNT LOCK");
    assert_eq!(log_in(ivy).await, Err("1045".into()));
}
