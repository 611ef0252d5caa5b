//! Servers that die or fall silent: the client gets the documented error, the session is kept if it
//! lost no state, and nothing runs twice.

mod cut;
mod fake;
mod hostile;
mod kill;
mod limits;
mod outages;
mod phases;

use std::io::Write;
use std::time::Duration;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error};
use quorumsql_config::{Protocol, Server, ServerStatus};
use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_wire::mysql::command::byte;

use crate::fixtures::{block_on, change_servers};
use crate::support::{Proxy, Setup, end_connections, error, is_blocked_writing, run, text};
use fake::{Act, At, Fake, Then};
use quorumsql_dataplane::worker::kill::KillOutcome;
use quorumsql_harness::process::Signal;
use quorumsql_harness::wait::{PATIENCE, Polling, equal, eventually};

/// The conditions are counters of this process, so a wait only yields.
const POLLING: Polling = Polling::every_ms(0, Duration::from_secs(120));

/// An OK without a transaction.
const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];

fn setup(port: u16) -> Setup {
    let mut setup = Setup {
        connections: 1,
        // The fake server has no catalog.
        sharing: quorumsql_config::UserSharing::Always,
        ..Setup::sharing(port)
    };
    setup.variables.default_query_timeout = Duration::from_millis(400);
    setup.variables.connect_timeout_server = Duration::from_millis(200);
    setup.variables.connect_timeout_server_max = Duration::from_secs(2);
    setup.variables.connect_retries_on_failure = 3;
    setup.variables.shun_on_failures = 0;
    // Whether a write pings first depends on the time, and the scripts count on each command.
    setup.variables.ping_after_silence_micros = 0;
    setup
}

fn in_front_of(fake: &Fake, connections: u32) -> Proxy {
    Setup {
        connections,
        ..setup(fake.port)
    }
    .start()
}

/// A client whose driver sends no statement at login.
async fn client_of(proxy: &Proxy) -> Conn {
    let options = proxy.quiet_options("demo");
    Conn::new(options).await.unwrap()
}

/// The pool's one connection dies while it is idle: the next statement opens another.
async fn drop_the_connection(fake: &Fake, client: &mut Conn) {
    let closed = fake.closed();
    fake.script(At::After("Q:SELECT 0"), Act::Close, 1);
    client.query_drop("SELECT 0").await.unwrap();
    eventually("a closed connection", POLLING, async || {
        fake.closed() > closed
    })
    .await;
}

/// Whether the session can run a statement.
async fn goes_on(fake: &Fake, client: &mut Conn) -> bool {
    fake.forget();
    client.query_drop("SELECT 2").await.is_ok()
}

/// MariaDB's drivers send no COMMIT when the last answer has said that no transaction is open.
#[test]
fn a_change_of_schema_does_not_hide_a_lost_transaction() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 1);
    let mut client = Client::log_in(proxy.port, PLAIN);
    client.run("BEGIN");
    fake.script(At::Command("14:"), Act::Close, 1);
    for (command, body) in [(byte::PING, &b""[..]), (byte::INIT_DB, b"other")] {
        client.command(command, body);
        assert_eq!(client.error(), 1213);
    }
    // Writes may be pipelined behind a USE.
    block_on(async {
        let mut client = client_of(&proxy).await;
        run(&mut client, &["BEGIN"]).await;
        fake.script(At::Command("14:"), Act::Close, 1);
        client.ping().await.unwrap_err();
        assert!(
            matches!(client.query_drop("USE other").await, Err(Error::Server(error)) if error.code == 1213)
        );
        assert!(client.ping().await.is_err(), "the session ends");
    });
}

#[test]
fn counts_are_lost_with_their_connection() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 1);
    block_on(async {
        let mut client = client_of(&proxy).await;
        let closed = fake.closed();
        fake.script(At::After("Q:SELECT SQL_CALC_FOUND_ROWS"), Act::Close, 1);
        run(&mut client, &["SELECT SQL_CALC_FOUND_ROWS 1"]).await;
        eventually("a closed connection", POLLING, async || {
            fake.closed() > closed
        })
        .await;
        assert_eq!(error(&mut client, "SELECT FOUND_ROWS() + 0").await, 1235);
        run(&mut client, &["SELECT 1"]).await;
    });
}

#[test]
fn no_statement_runs_without_a_setting_that_its_server_lacks() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 1);
    block_on(async {
        let mut client = client_of(&proxy).await;
        run(&mut client, &["SET max_statement_time = 1"]).await;
        drop_the_connection(&fake, &mut client).await;
        let unknown = Act::Error(1193, "HY000", "Unknown system variable");
        fake.script(At::Command("Q:SET SESSION max_statement_time"), unknown, 2);
        for _ in 0..2 {
            assert_eq!(error(&mut client, "SELECT 1").await, 1193);
        }
        assert_eq!(fake.count("Q:SELECT 1"), 0);
        assert_eq!(text(&mut client, "SELECT 1").await, "1");
    });
}

#[test]
fn a_connection_that_dies_idle_costs_nothing() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 1);
    block_on(async {
        let mut client = client_of(&proxy).await;
        for round in 1..=5 {
            drop_the_connection(&fake, &mut client).await;
            assert_eq!(text(&mut client, "SELECT 1").await, "1");
            assert_eq!(fake.count("Q:SELECT 1"), round, "run once each time");
        }
        client.disconnect().await.unwrap();
    });
}

#[test]
fn an_idle_connection_must_answer_its_pings() {
    const PING: &str = "14:";
    let fake = Fake::start();
    let mut setup = setup(fake.port);
    setup.variables.ping_interval_server = Duration::from_millis(500);
    let proxy = setup.start();
    block_on(async {
        let mut client = client_of(&proxy).await;
        run(&mut client, &["SELECT 1"]).await;
        eventually("a second ping", POLLING, async || fake.count(PING) > 1).await;
        assert_eq!((fake.connections(), fake.closed()), (1, 0));
        fake.script(At::Command(PING), Act::Stall, 1);
        eventually("a closed connection", POLLING, async || {
            equal(fake.closed(), 1)
        })
        .await;
        run(&mut client, &["SELECT 1"]).await;
        assert_eq!(fake.connections(), 2);
    });
}

#[test]
fn a_write_whose_ping_is_lost_runs_on_another_connection() {
    let fake = Fake::start();
    let mut setup = setup(fake.port);
    setup.variables.ping_after_silence_micros = 1;
    let proxy = setup.start();
    block_on(async {
        let mut client = client_of(&proxy).await;
        fake.script(At::Command("14:"), Act::Close, 1);
        run(&mut client, &["INSERT INTO t VALUES (1)"]).await;
        assert_eq!([fake.count("14:"), fake.count("Q:INSERT")], [2, 1]);
    });
}

#[test]
fn a_user_whom_its_server_refuses_stays_outside() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 2);
    block_on(async {
        let mut first = client_of(&proxy).await;
        let mut second = client_of(&proxy).await;
        run(&mut first, &["BEGIN"]).await;
        fake.script(At::Login, Act::Error(1045, "28000", "Access denied"), 99);
        assert_eq!(
            error(&mut second, "SELECT 1").await,
            1045,
            "its server tells"
        );
        run(&mut first, &["COMMIT"]).await;
        assert_eq!(
            error(&mut first, "SELECT 1").await,
            1045,
            "no connection from before is left"
        );
        let mut again = client_of(&proxy).await;
        assert_eq!(
            error(&mut again, "SELECT 1").await,
            1045,
            "nor does a new one help"
        );
        // The refused sessions have ended, and the node tries the password again after a pause.
        for mut client in [first, second, again] {
            assert!(!goes_on(&fake, &mut client).await);
        }
        eventually("the end of the pause", PATIENCE, async || {
            goes_on(&fake, &mut client_of(&proxy).await).await
        })
        .await;
    });
}

#[test]
fn an_insert_id_that_is_lost_with_its_connection_gives_an_error() {
    let server = MariaDb::start(1, &[]);
    let _created = server.root(
        "USE demo; CREATE TABLE ids (id INT AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT = 7;
         CREATE PROCEDURE adds() INSERT INTO ids VALUES (NULL);
         CREATE PROCEDURE rests() DO 1;
         CREATE PROCEDURE asks() SELECT LAST_INSERT_ID()",
    );
    let mut setup = Setup::sharing(server.port);
    setup.variables.auto_increment_delay_multiplex = 5;
    let proxy = setup.start();
    block_on(async {
        let mut client = client_of(&proxy).await;
        eventually("the first verdict", PATIENCE, async || {
            run(&mut client, &["DO 1"]).await;
            proxy.plane.sharing(Protocol::Mysql)[0].verdict == "shared"
        })
        .await;
        // The answer does not tell whether its id was generated, and so is `LAST_INSERT_ID()`.
        for id in ["NULL", "50"] {
            run(&mut client, &[&format!("INSERT INTO ids VALUES ({id})")]).await;
            end_connections(&server);
            assert_eq!(error(&mut client, "SELECT LAST_INSERT_ID()").await, 1105);
        }
        // No server reports the id that a procedure inserts, and an older id would belong to
        // another row.
        const ID: &str = "SELECT LAST_INSERT_ID()";
        let lose_id = async |client: &mut Conn| {
            run(client, &["CALL adds()"]).await;
            end_connections(&server);
            assert_eq!(text(client, "SELECT 1").await, "1");
        };
        for (before, reads) in [
            ("DO 1", ID),
            ("DO 1", "INSERT INTO ids VALUES (@@identity + 100)"),
            ("DO 1", "CALL asks()"),
            ("CALL rests()", ID),
            ("INSERT INTO ids VALUES (1)", ID),
        ] {
            lose_id(&mut client).await;
            run(&mut client, &[before]).await;
            assert_eq!(error(&mut client, reads).await, 1105, "{before}; {reads}");
            assert_eq!(text(&mut client, ID).await, "0");
        }
        // A new id makes up for the lost one.
        for generates in [
            "INSERT INTO ids VALUES (NULL)",
            "CALL adds()",
            "INSERT INTO ids VALUES (NULL); SELECT LAST_INSERT_ID()",
        ] {
            lose_id(&mut client).await;
            run(&mut client, &[generates]).await;
            let id = text(&mut client, ID).await;
            assert_eq!(id, text(&mut client, "SELECT MAX(id) FROM ids").await);
        }
    });
}

/// Gives all servers a status.
fn switch(proxy: &Proxy, status: ServerStatus) {
    change_servers(&proxy.plane, Protocol::Mysql, |server| Server {
        status,
        ..server
    });
}
