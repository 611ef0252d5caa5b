//! The settings that a server gives an account at login, and later changes of the account, hold for
//! every client.

use mysql_async::prelude::Queryable;
use mysql_async::{ChangeUserOpts, Conn, Error};
use quorumsql_config::{Protocol, ServerStatus, UserSharing, Variables};
use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_harness::wait::{PATIENCE, contains, equal, eventually};
use quorumsql_harness::wire::mysql::{Client, Login, PLAIN};
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::command::byte;

use crate::fixtures::block_on;
use crate::isolation::{close, direct};
use crate::sets;
use crate::support::{Proxy, Setup, error, own_id, run, text};

const OPTIONS: [&str; 3] = [
    "--max-allowed-packet=80M",
    "--session-track-schema=OFF",
    "--interactive-timeout=777",
];

#[test]
fn logins_and_settings_are_as_on_mariadb() {
    let mut server = MariaDb::start(1, &OPTIONS);
    steps!(any_product(server.port));
    block_on(async { step!(a_limit_of_the_account_outlives_resets(server.port).await) });
    block_on(async { step!(a_command_may_be_as_large_as_the_server_says(server.port).await) });
    // Then the handshake's collation says nothing of what a login gets.
    server.restart_with(&["--skip-character-set-client-handshake"]);
    step!(
        character_sets_hold_without_the_handshake =
            character_sets_are_those_of_a_direct_login(server.port)
    );
}

#[test]
fn logins_and_settings_are_as_on_mysql_9() {
    let server = Mysql9::start(1, &[&OPTIONS[..], &["--performance-schema=ON"]].concat());
    steps!(any_product(server.port));
    block_on(async { step!(a_resource_group_ends_with_its_client(server.port).await) });
}

#[has_steps]
fn any_product(server: u16) {
    step!(character_sets_are_those_of_a_direct_login(server));
    step!(an_interactive_client_has_its_timeout(server));
    block_on(async { steps!(sets::check(server).await) });
    block_on(async { steps!(crate::user_variables::check(server).await) });
    block_on(async {
        step!(a_schema_ends_with_its_client(server).await);
        step!(a_change_of_user_is_refused_a_schema(server).await);
        step!(a_refused_account_hears_it_at_once(server).await);
        step!(counts_and_kills_can_be_prepared(server).await);
        step!(a_killed_read_does_not_run_again(server).await);
        step!(retired_connections_serve_no_further_client(server).await);
        step!(changed_privileges_hold_at_once(server).await);
        step!(changes_on_the_server_reach_new_clients(server).await);
    });
}

/// A proxy with a further user, whose password is the name.
fn proxy_for(server: u16, user: &str) -> Proxy {
    Setup {
        users: vec![(user.into(), user.into())],
        ..Setup::sharing(server)
    }
    .start()
}

async fn create_user(admin: &mut Conn, user: &str, options: &str) {
    let create = format!("CREATE USER {user}@'%' IDENTIFIED BY '{user}' {options}");
    let grant = format!("GRANT SELECT ON demo.* TO {user}@'%'");
    run(admin, &[&create, &grant]).await;
}

fn code(error: Error) -> u16 {
    match error {
        Error::Server(error) => error.code,
        other => panic!("{other}"),
    }
}

fn character_sets_are_those_of_a_direct_login(server: u16) {
    const SHOWN: &str =
        "SELECT @@character_set_client, @@collation_connection, @@character_set_results";
    let proxy = Setup::sharing(server).start();
    for id in [8, 33, 45, 46, 224] {
        let login = Login {
            collation: id,
            ..Login::DEMO
        };
        let [mut directly, mut one, mut other] = [server, proxy.port, proxy.port]
            .map(|port| Client::log_in_as(("127.0.0.1", port), &login));
        for (command, body) in [
            (byte::PING, ""),
            (byte::RESET_CONNECTION, ""),
            (byte::QUERY, "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci"),
        ] {
            for client in [&mut directly, &mut one] {
                client.command(command, body.as_bytes());
                client.ok();
            }
            for others in ["DO 1", "SET NAMES ascii", "SET lock_wait_timeout = 9"] {
                other.run(others);
                assert_eq!(
                    one.row(SHOWN),
                    directly.row(SHOWN),
                    "{id} {command} {others}"
                );
            }
            other.command(byte::RESET_CONNECTION, b"");
            other.ok();
        }
    }
}

/// MariaDB applies the interactive timeout at login only.
fn an_interactive_client_has_its_timeout(server: u16) {
    let proxy = Setup::sharing(server).start();
    let capabilities = PLAIN.with(Capabilities::INTERACTIVE);
    let [mut one, mut other] = [(); 2].map(|()| Client::log_in(proxy.port, capabilities));
    other.run("SET lock_wait_timeout = 9");
    assert_eq!(one.row("SELECT @@wait_timeout"), "\x03777");
}

async fn a_limit_of_the_account_outlives_resets(server: u16) {
    create_user(
        &mut direct(server).await,
        "report",
        "WITH MAX_STATEMENT_TIME 50",
    )
    .await;
    let proxy = proxy_for(server, "report");
    for other in ["SET @a = 1 + 0", "SET max_statement_time = 0"] {
        let mut one = proxy.login("report", "report").await.unwrap();
        run(&mut one, &[other]).await;
        close(one).await;
        let mut next = proxy.login("report", "report").await.unwrap();
        assert_eq!(
            text(&mut next, "SELECT @@max_statement_time").await,
            "50.000000"
        );
    }
}

async fn a_resource_group_ends_with_its_client(server: u16) {
    const GROUP: &str = "SELECT resource_group FROM performance_schema.threads WHERE processlist_id = CONNECTION_ID()";
    let setup = [
        "CREATE RESOURCE GROUP batch TYPE = USER",
        "CREATE PROCEDURE slow_down() SET RESOURCE GROUP batch",
    ];
    run(&mut direct(server).await, &setup).await;
    let proxy = Setup::sharing(server).start();
    for other in ["SET RESOURCE GROUP batch", "CALL slow_down()"] {
        let mut one = proxy.client().await;
        run(&mut one, &[other]).await;
        close(one).await;
        let mut next = proxy.client().await;
        assert_eq!(text(&mut next, GROUP).await, "USR_default", "{other}");
        close(next).await;
    }
}

/// The server reports a new schema only on request.
async fn a_schema_ends_with_its_client(server: u16) {
    let proxy = Setup::sharing(server).start();
    for other in [
        "SELECT 1; USE sbtest",
        "SET session_track_schema = OFF; USE sbtest",
    ] {
        let mut one = proxy.client().await;
        run(&mut one, &[other]).await;
        assert_eq!(
            text(&mut one, "SELECT DATABASE()").await,
            "sbtest",
            "{other}"
        );
        close(one).await;
        let mut next = proxy.client().await;
        assert_eq!(
            text(&mut next, "SELECT DATABASE()").await,
            "demo",
            "{other}"
        );
    }
}

async fn a_change_of_user_is_refused_a_schema(server: u16) {
    create_user(&mut direct(server).await, "app", "").await;
    let proxy = proxy_for(server, "app");
    for (user, schema, refusal) in [
        ("app", "sbtest", Some(1044)),
        ("demo", "nowhere", Some(1049)),
        ("app", "demo", None),
    ] {
        let change = ChangeUserOpts::default()
            .with_user(Some(user.into()))
            .with_pass(Some(user.into()))
            .with_db_name(Some(schema.into()));
        let mut client = proxy.client().await;
        assert_eq!(client.change_user(change).await.err().map(code), refusal);
        assert_eq!(client.ping().await.is_ok(), refusal.is_none());
    }
}

/// Each client makes one attempt: an error that counted against the server would cause a retry.
async fn a_refused_account_hears_it_at_once(server: u16) {
    let mut admin = direct(server).await;
    create_user(&mut admin, "locked", "ACCOUNT LOCK").await;
    create_user(&mut admin, "audited", "").await;
    run(
        &mut admin,
        &["SET GLOBAL init_connect = 'SELECT * FROM sbtest.logins'"],
    )
    .await;
    for (user, codes) in [("locked", &[3118, 4151][..]), ("audited", &[1184])] {
        let proxy = proxy_for(server, user);
        // These two options keep the driver from sending statements after the login.
        let options = proxy
            .login_options(user, user)
            .max_allowed_packet(Some(1 << 20))
            .wait_timeout(Some(60));
        for attempts in 1..=6 {
            let mut client = Conn::new(options.clone()).await.unwrap();
            let code = error(&mut client, "SELECT 1").await;
            assert!(codes.contains(&code), "{user}: {code}");
            let row = proxy.plane.stats().pool.remove(0);
            assert_eq!((row.err, row.status), (attempts, ServerStatus::Online));
        }
    }
    run(&mut admin, &["SET GLOBAL init_connect = ''"]).await;
}

/// PDO without emulation prepares everything.
async fn counts_and_kills_can_be_prepared(server: u16) {
    let proxy = Setup::sharing(server).start();
    let mut one = proxy.client().await;
    let mut other = proxy.client().await;
    run(
        &mut one,
        &[
            "CREATE TABLE pair (v INT)",
            "INSERT INTO pair VALUES (1), (2)",
        ],
    )
    .await;
    for (first, asked, count) in [
        ("UPDATE pair SET v = v + 1", "SELECT ROW_COUNT()", 2),
        ("SELECT * FROM pair", "SELECT FOUND_ROWS()", 2),
        ("SELECT * FROM pair", "SELECT ROW_COUNT()", -1),
    ] {
        one.exec_drop(first, ()).await.unwrap();
        run(&mut other, &["SELECT 1"]).await;
        let told: Option<i64> = one.exec_first(asked, ()).await.unwrap();
        assert_eq!(told, Some(count), "{first}");
    }
    one.exec_drop(format!("KILL {}", other.id()), ())
        .await
        .unwrap();
    assert!(other.ping().await.is_err());
    let unknown = one.exec_drop("KILL ?", (1,)).await;
    assert_eq!(unknown.map_err(code), Err(1235));
}

async fn a_killed_read_does_not_run_again(server: u16) {
    // A statement that is not yet waiting may send an error before the socket is closed.
    const RUNNING: &str = "SELECT COALESCE(MAX(id), 0) FROM information_schema.processlist \
        WHERE info LIKE 'SELECT COUNT(*) FROM locked' AND state LIKE 'Waiting for table%'";
    let mut admin = direct(server).await;
    run(&mut admin, &["CREATE TABLE locked (v INT)"]).await;
    let proxy = Setup::sharing(server).start();
    let mut client = proxy.client().await;
    run(&mut admin, &["LOCK TABLES locked WRITE"]).await;
    let kill = async {
        let id = loop {
            match text(&mut admin, RUNNING).await {
                id if id == "0" => {}
                id => break id,
            }
        };
        run(&mut admin, &[&format!("KILL {id}")]).await;
    };
    // A second run would wait for the lock.
    let (code, ()) = tokio::join!(error(&mut client, "SELECT COUNT(*) FROM locked"), kill);
    assert_eq!(code, 2013);
    run(&mut admin, &["UNLOCK TABLES"]).await;
    assert_eq!(text(&mut client, "SELECT 1").await, "1");
}

async fn retired_connections_serve_no_further_client(server: u16) {
    let proxy = Setup::pool(server, 2).start();
    let mut busy = proxy.client().await;
    let mut other = proxy.client().await;
    run(&mut busy, &["BEGIN"]).await;
    let before = [own_id(&mut busy).await, own_id(&mut other).await];
    proxy.plane.retire_connections(Protocol::Pgsql).await;
    assert_eq!(own_id(&mut other).await, before[1]);
    // The warning keeps the connection for a moment.
    run(&mut other, &["SELECT CAST('x' AS SIGNED)"]).await;
    proxy.plane.retire_connections(Protocol::Mysql).await;
    assert!(!before.contains(&own_id(&mut other).await));
    assert_eq!(
        own_id(&mut busy).await,
        before[0],
        "its transaction goes on"
    );
    run(&mut busy, &["COMMIT"]).await;
    for client in [&mut busy, &mut other] {
        assert!(!before.contains(&own_id(client).await));
    }
}

async fn changed_privileges_hold_at_once(server: u16) {
    const READ: &str = "SELECT COUNT(*) > 0 FROM mysql.user";
    // With room for both users, the auditor's connection stays in the pool.
    let proxy = Setup {
        users: vec![("auditor".into(), "auditor".into())],
        sharing: UserSharing::Always,
        ..Setup::pool(server, 4)
    }
    .start();
    let mut admin = proxy.client().await;
    create_user(&mut admin, "auditor", "").await;
    let mut auditor = proxy.login("auditor", "auditor").await.unwrap();
    assert_eq!(error(&mut auditor, READ).await, 1142);
    // The error has pinned the connection; this statement releases it.
    run(&mut auditor, &["SELECT 1"]).await;
    run(&mut admin, &["GRANT SELECT ON *.* TO auditor@'%'"]).await;
    assert_eq!(text(&mut auditor, READ).await, "1");
    run(&mut admin, &["REVOKE SELECT ON *.* FROM auditor@'%'"]).await;
    assert_eq!(error(&mut auditor, READ).await, 1142);

    // A refused statement does not change the pool.
    let before = own_id(&mut auditor).await;
    let refused = auditor.query_drop("GRANT SELECT ON *.* TO auditor@'%'");
    assert!(refused.await.is_err());
    assert_eq!(own_id(&mut auditor).await, before);
}

/// Unless the monitor sees all accounts, the node has only the client's own account to look with.
async fn changes_on_the_server_reach_new_clients(server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, &["CREATE TABLE wages AS SELECT 1 AS n"]).await;
    let of_user = async |user: &str, has_monitor: bool| {
        let mut admin = direct(server).await;
        create_user(&mut admin, user, "").await;
        let insert = format!("GRANT INSERT ON demo.* TO {user}@'%'");
        run(&mut admin, &[&insert]).await;
        let proxy = Setup {
            users: vec![(user.into(), user.into())],
            has_monitor,
            ..Setup::pool(server, 2)
        }
        .start();
        let new_client_gets = async |sql: &str, expected: &str| {
            eventually(sql, PATIENCE, async || {
                let mut client = Conn::new(proxy.quiet_options(user)).await.unwrap();
                let answer = client.query_first::<String, _>(sql).await;
                let answer = answer.map_or_else(|error| error.to_string(), Option::unwrap);
                contains(answer, expected)
            })
            .await;
        };
        new_client_gets("SELECT CONCAT('wage ', n) FROM wages", "wage 1").await;
        let revoke = format!("REVOKE SELECT ON demo.* FROM {user}@'%'");
        run(&mut admin, &[&revoke]).await;
        new_client_gets("SELECT n FROM wages", "SELECT command denied").await;

        // The reset after this statement must not make its connection count as new.
        let leaves_state = "SELECT @a := 'state'";
        new_client_gets(leaves_state, "state").await;
        let lock = format!("ALTER USER {user}@'%' ACCOUNT LOCK");
        run(&mut admin, &[&lock]).await;
        new_client_gets(leaves_state, "is locked").await;
    };
    of_user("alone", false).await;
    of_user("unseen", true).await;
    const SIGHT: &str = "SELECT, SHOW VIEW, TRIGGER ON *.*";
    run(&mut admin, &[&format!("GRANT {SIGHT} TO monitor@'%'")]).await;
    of_user("seen", true).await;
    run(&mut admin, &[&format!("REVOKE {SIGHT} FROM monitor@'%'")]).await;

    let proxy = Setup::pool(server, 2).start();
    let mut early = proxy.client().await;
    own_id(&mut early).await;
    run(&mut admin, &["SET GLOBAL div_precision_increment = 6"]).await;
    eventually("the new default", PATIENCE, async || {
        equal(
            text(&mut proxy.client().await, "SELECT 1 / 2").await,
            "0.500000",
        )
    })
    .await;
    run(
        &mut admin,
        &["SET GLOBAL div_precision_increment = DEFAULT"],
    )
    .await;
}

async fn a_command_may_be_as_large_as_the_server_says(server: u16) {
    let proxy = Setup::sharing(server).start();
    let mut client = proxy.client().await;
    let size = Variables::default().max_allowed_packet as usize + 1000;
    let sql = format!("SELECT LENGTH('{}')", "x".repeat(size));
    let length: Option<usize> = client.query_first(sql).await.unwrap();
    assert_eq!(length, Some(size));
}
