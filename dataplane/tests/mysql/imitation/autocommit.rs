//! Sessions begin with the `autocommit` of their server, whatever its status flags claim.

use mysql_async::Conn;
use mysql_async::consts::StatusFlags;
use mysql_async::prelude::Queryable;

use crate::isolation::{close, direct};
use crate::support::{Proxy, Setup, error, run, text};

const ADD: &str = "INSERT INTO acknowledged VALUES (1)";

#[has_steps]
pub(super) async fn check(server: u16) {
    let mut admin = direct(server).await;
    let objects = [
        "CREATE TABLE acknowledged (a INT)",
        "CREATE USER app IDENTIFIED BY 'app'",
        "GRANT ALL ON demo.* TO app",
    ];
    run(&mut admin, &objects).await;
    step!(a_global_autocommit_of_0_loses_no_write(&mut admin, server).await);
    step!(a_client_that_was_told_otherwise_cannot_write(&mut admin, server).await);
    step!(the_init_connect_of_a_server_turns_autocommit_off(&mut admin, server).await);
    close(admin).await;
}

fn start(server: u16) -> Proxy {
    let mut setup = Setup::sharing(server);
    setup.users = vec![("app".into(), "app".into())];
    setup.start()
}

async fn log_in(proxy: &Proxy) -> Conn {
    Conn::new(proxy.quiet_options("app")).await.unwrap()
}

/// The number of rows that a new client's `statements` leave in the table.
async fn stored(admin: &mut Conn, proxy: &Proxy, statements: &[&str]) -> u64 {
    let mut client = log_in(proxy).await;
    run(&mut client, statements).await;
    // The reset has rolled back an open transaction before it is answered.
    client.reset().await.unwrap();
    close(client).await;
    run(admin, &["DELETE FROM acknowledged"]).await;
    admin.affected_rows()
}

async fn a_global_autocommit_of_0_loses_no_write(admin: &mut Conn, server: u16) {
    run(admin, &["SET GLOBAL autocommit = 0"]).await;
    let proxy = start(server);
    // The second round has connections that were reset for the user variable.
    for before in ["DO 1", "SET @a = 1 + 0", "DO 1"] {
        for (statements, rows) in [
            (&["SET autocommit = 1", ADD][..], 1),
            (&[ADD, "ROLLBACK"], 0),
            (&[ADD, "COMMIT"], 1),
            (&["SET autocommit = 0", ADD, "ROLLBACK"], 0),
        ] {
            let statements = [statements, &[before]].concat();
            let found = stored(admin, &proxy, &statements).await;
            assert_eq!(found, rows, "{statements:?}");
        }
    }
    // Drivers decide by this flag whether they send a SET.
    let mut client = log_in(&proxy).await;
    client.ping().await.unwrap();
    let status = client.last_ok_packet().unwrap().status_flags();
    assert!(!status.contains(StatusFlags::SERVER_STATUS_AUTOCOMMIT));
    run(admin, &["SET GLOBAL autocommit = 1"]).await;
}

async fn a_client_that_was_told_otherwise_cannot_write(admin: &mut Conn, server: u16) {
    run(admin, &["SET GLOBAL autocommit = 1"]).await;
    let proxy = start(server);
    let mut client = log_in(&proxy).await;
    run(admin, &["SET GLOBAL autocommit = 0"]).await;
    assert_eq!(error(&mut client, ADD).await, 1105);
    assert_eq!(text(&mut client, "SELECT @@autocommit + 0").await, "1");
    assert_eq!(stored(admin, &proxy, &[ADD, "ROLLBACK"]).await, 0);
    run(&mut client, &["SET autocommit = 1", ADD]).await;
    assert_eq!(stored(admin, &proxy, &[]).await, 1);
    run(admin, &["SET GLOBAL autocommit = 1"]).await;
}

async fn the_init_connect_of_a_server_turns_autocommit_off(admin: &mut Conn, server: u16) {
    let set = "SET GLOBAL autocommit = 1, GLOBAL init_connect = 'SET autocommit = 0'";
    run(admin, &[set]).await;
    let proxy = start(server);
    for _ in 0..2 {
        assert_eq!(stored(admin, &proxy, &[ADD, "ROLLBACK"]).await, 0);
        assert_eq!(stored(admin, &proxy, &["SET autocommit = 1", ADD]).await, 1);
    }
    let mut client = log_in(&proxy).await;
    assert_eq!(text(&mut client, "SELECT @@autocommit + 0").await, "0");
    client.reset().await.unwrap();
    assert_eq!(text(&mut client, "SELECT @@autocommit + 0").await, "1");
    run(admin, &["SET GLOBAL init_connect = ''"]).await;
}
