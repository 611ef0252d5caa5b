//! Servers that die or fall silent in every phase of an exchange: the error that section 9 of mysql-dataplane names, the
//! session kept if it lost no state, and nothing run twice.
#![allow(clippy::unwrap_used, reason = "a step that fails fails the test")]

#[path = "mysql_support/cut.rs"]
mod cut;
#[path = "mysql_support/fake.rs"]
mod fake;
#[allow(dead_code, reason = "each test file uses a part of it")]
mod mysql_support;
#[path = "mysql_protocol/raw.rs"]
#[allow(dead_code, reason = "each test file uses a part of it")]
mod raw;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use fake::{Act, At, Fake, Then};
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Error};
use mysql_support::{Proxy, Setup, block_on, run, text};
use quorumsql_dataplane::config::{Placement, Protocol, RuntimeState, Server, ServerStatus};
use quorumsql_dataplane::worker::kill::KillOutcome;
use quorumsql_harness::process::Signal;
use quorumsql_harness::servers::MariaDb;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::{PacketWriter, error_code};
use raw::{PLAIN, Raw};

/// What the client of a phase does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Doing {
    /// `SELECT 1`, on a connection of its own or of the pool.
    Select,
    /// The same, in a transaction.
    InTransaction,
    /// `BEGIN`.
    Beginning,
    /// `COMMIT` of a transaction.
    Committing,
    /// `INSERT`, without a transaction.
    Writing,
    /// Calls a procedure that fails, then `COMMIT`.
    Failing,
    /// `SELECT 1`, after a SET that the connection has not.
    Aligning,
    /// Prepares `SELECT 1`.
    Preparing,
    /// Executes what is prepared.
    Executing,
    /// Executes on a connection on which nothing is prepared.
    Repreparing,
}
use Doing::{
    Aligning, Beginning, Committing, Executing, Failing, InTransaction, Preparing, Repreparing,
    Select, Writing,
};

/// What it gets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Gets {
    /// An answer.
    Rows,
    /// This error, and the session goes on.
    Error(u16),
    /// This error, and the session is closed.
    LastError(u16),
    /// The end of the connection.
    Closed,
}
use Gets::{Closed, LastError, Rows};

/// Phase, what the server does, what the client gets, and how often the server was asked to run the statement.
const PHASES: &[(Doing, At, Act, u32, Gets, usize)] = &[
    // Login: nothing has run, so that another attempt is made.
    (Select, At::Accept, Act::Close, 1, Rows, 1),
    (Select, At::Accept, Act::Stall, 1, Rows, 1),
    (Select, At::Login, Act::Close, 2, Rows, 1),
    (Select, At::Login, Act::Stall, 1, Rows, 1),
    (
        Select,
        At::Login,
        Act::Error(error_code::ACCESS_DENIED, "Access denied"),
        1,
        Gets::Error(1045),
        0,
    ),
    (
        Select,
        At::Login,
        Act::Error(error_code::CON_COUNT, "Too many connections"),
        1,
        Rows,
        1,
    ),
    // In a pair another server may take over, so the statement waits for all of its time.
    (Select, At::Accept, Act::Close, 99, Gets::Error(9001), 0),
    (Select, At::Login, Act::Stall, 99, Gets::Error(9001), 0),
    // Waiting for the answer, and in it.
    // Nothing of a plain read's answer had come: it runs again elsewhere, once.
    (Select, At::Command("Q:SELECT 1"), Act::Close, 1, Rows, 2),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::Close,
        2,
        Gets::Error(2013),
        2,
    ),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::Stall,
        1,
        Gets::Error(1907),
        1,
    ),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::Head(Then::Close),
        1,
        Gets::Error(2013),
        1,
    ),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::Head(Then::Stall),
        1,
        Gets::Error(1907),
        1,
    ),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::HalfRow(Then::Close),
        1,
        Closed,
        1,
    ),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::HalfRow(Then::Stall),
        1,
        Closed,
        1,
    ),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::FirstOfTwo(Then::Close),
        1,
        Gets::Error(2013),
        1,
    ),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::FirstOfTwo(Then::Stall),
        1,
        Gets::Error(1907),
        1,
    ),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::Error(error_code::SERVER_SHUTDOWN, "Server shutdown in progress"),
        1,
        Rows,
        2,
    ),
    (
        Select,
        At::Command("Q:SELECT 1"),
        Act::Error(error_code::SERVER_SHUTDOWN, "Server shutdown in progress"),
        2,
        Gets::Error(1053),
        2,
    ),
    // Statements may be on their way behind a BEGIN: it succeeds, or the session ends.
    (Beginning, At::Command("Q:BEGIN"), Act::Close, 1, Rows, 2),
    (
        Beginning,
        At::Command("Q:BEGIN"),
        Act::Close,
        2,
        LastError(2013),
        2,
    ),
    (Beginning, At::Accept, Act::Close, 99, LastError(9001), 0),
    // In a transaction: it is surely rolled back, and the session goes on.
    (
        InTransaction,
        At::Command("Q:SELECT 1"),
        Act::Close,
        1,
        Gets::Error(1213),
        1,
    ),
    (
        InTransaction,
        At::Command("Q:SELECT 1"),
        Act::Stall,
        1,
        LastError(1907),
        1,
    ),
    (
        InTransaction,
        At::After("Q:BEGIN"),
        Act::Close,
        1,
        Gets::Error(1213),
        0,
    ),
    (
        InTransaction,
        At::Command("Q:SELECT 1"),
        Act::HalfRow(Then::Close),
        1,
        Closed,
        1,
    ),
    (
        Committing,
        At::After("Q:BEGIN"),
        Act::Close,
        1,
        Gets::Error(1213),
        0,
    ),
    // Nobody knows whether it is done.
    (
        Committing,
        At::Command("Q:COMMIT"),
        Act::Close,
        1,
        LastError(2013),
        1,
    ),
    (
        Writing,
        At::Command("Q:INSERT"),
        Act::Close,
        1,
        LastError(2013),
        1,
    ),
    // The answer holds, whatever the server says behind it of its end.
    (
        Writing,
        At::Command("Q:INSERT"),
        Act::Payloads(&[OK, b"\xff\x1d\x04#08S01Server shutdown in progress"]),
        1,
        Rows,
        1,
    ),
    // A transaction may have begun, and the server does not say so any more.
    (
        Failing,
        At::Command("14:"),
        Act::Close,
        1,
        Gets::Error(1213),
        0,
    ),
    (
        Failing,
        At::Command("14:"),
        Act::Stall,
        1,
        Gets::Error(1213),
        0,
    ),
    // Between the steps before a statement.
    (
        Aligning,
        At::Command("Q:SET SESSION unique_checks"),
        Act::Close,
        1,
        Rows,
        1,
    ),
    (
        Aligning,
        At::Command("Q:SET SESSION unique_checks"),
        Act::Stall,
        1,
        Gets::Error(1907),
        0,
    ),
    // Prepared statements.
    (Preparing, At::Command("P:"), Act::Close, 1, Rows, 2),
    (
        Preparing,
        At::Command("P:"),
        Act::Stall,
        1,
        Gets::Error(1907),
        1,
    ),
    (Executing, At::Command("E:"), Act::Close, 1, Rows, 2),
    (
        Executing,
        At::Command("E:"),
        Act::Stall,
        1,
        Gets::Error(1907),
        1,
    ),
    (
        Executing,
        At::Command("E:"),
        Act::HalfRow(Then::Close),
        1,
        Closed,
        1,
    ),
    (Repreparing, At::Command("P:"), Act::Close, 1, Rows, 1),
    (
        Repreparing,
        At::Command("P:"),
        Act::Stall,
        1,
        Gets::Error(1907),
        0,
    ),
    (
        Repreparing,
        At::Command("P:"),
        Act::Error(error_code::NO_SUCH_TABLE, "gone"),
        1,
        Gets::Error(1146),
        0,
    ),
];

fn setup(port: u16) -> Setup {
    let mut setup = Setup {
        connections: 1,
        ..Setup::sharing(port)
    };
    setup.variables.default_query_timeout = Duration::from_millis(400);
    setup.variables.connect_timeout_server = Duration::from_millis(200);
    setup.variables.connect_timeout_server_max = Duration::from_secs(2);
    setup.variables.connect_retries_on_failure = 3;
    setup.variables.shun_on_failures = 0;
    setup
}

#[test]
fn every_phase_of_an_exchange() {
    let fake = Fake::start();
    let proxy = setup(fake.port).start();
    block_on(async {
        let mut wrong = Vec::new();
        for &(doing, at, act, times, gets, runs) in PHASES {
            let outcome = phase(&fake, &proxy, doing, (at, act, times)).await;
            if outcome != (gets, runs) {
                wrong.push(format!(
                    "{doing:?} {at:?} {act:?}: {outcome:?} instead of {:?}; log {:?}",
                    (gets, runs),
                    fake.log()
                ));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    });
}

/// Plays one phase; what the client got, and how often the statement was asked for.
async fn phase(
    fake: &Fake,
    proxy: &Proxy,
    doing: Doing,
    (at, act, times): (At, Act, u32),
) -> (Gets, usize) {
    fake.forget();
    let mut client = client_of(proxy).await;
    let mut prepared = None;
    match doing {
        Select | Beginning if matches!(at, At::Accept | At::Login) => {
            drop_the_connection(fake, &mut client).await
        }
        Select | Beginning | Preparing | InTransaction | Committing | Writing | Failing => {}
        Aligning => {
            drop_the_connection(fake, &mut client).await;
            run(&mut client, &["SET unique_checks=0"]).await;
        }
        Executing => prepared = Some(client.prep("SELECT 1").await.unwrap()),
        Repreparing => {
            prepared = Some(client.prep("SELECT 1").await.unwrap());
            drop_the_connection(fake, &mut client).await;
        }
    }
    fake.forget();
    fake.script(at, act, times);
    let outcome = match (doing, &prepared) {
        (Preparing, _) => client.prep("SELECT 1").await.map(|_| ()),
        (_, Some(prepared)) => client.exec_drop(prepared, ()).await,
        (InTransaction | Committing, _) => {
            let closed = fake.closed();
            client.query_drop("BEGIN").await.unwrap();
            if at == At::After("Q:BEGIN") {
                until(|| fake.closed() > closed).await;
            }
            client
                .query_drop(if doing == Committing {
                    "COMMIT"
                } else {
                    "SELECT 1"
                })
                .await
        }
        (Beginning, _) => client.query_drop("BEGIN").await,
        (Writing, _) => client.query_drop("INSERT INTO t VALUES (1)").await,
        (Failing, _) => {
            fake.script(
                At::Command("Q:CALL"),
                Act::Error(error_code::NO_SUCH_TABLE, "gone"),
                1,
            );
            assert_eq!(mysql_support::error(&mut client, "CALL p()").await, 1146);
            client.query_drop("COMMIT").await
        }
        _ => client.query_drop("SELECT 1").await,
    };
    let runs = match doing {
        Preparing => fake.count("P:"),
        Executing | Repreparing => fake.count("E:"),
        Committing | Failing => fake.count("Q:COMMIT"),
        Beginning => fake.count("Q:BEGIN"),
        Writing => fake.count("Q:INSERT"),
        _ => fake.count("Q:SELECT 1"),
    };
    let gets = match outcome {
        Ok(()) => Rows,
        Err(Error::Server(error)) => {
            fake.script(At::Accept, Act::Close, 0);
            if goes_on(fake, &mut client).await {
                Gets::Error(error.code)
            } else {
                LastError(error.code)
            }
        }
        Err(_) => Closed,
    };
    if gets == Rows || matches!(gets, Gets::Error(_)) {
        client.disconnect().await.unwrap();
    }
    (gets, runs)
}

/// A client that asks nothing when it logs in.
async fn client_of(proxy: &Proxy) -> Conn {
    let options = proxy
        .login_options("demo", "demo")
        .max_allowed_packet(Some(1 << 24))
        .wait_timeout(Some(28_800));
    Conn::new(options).await.unwrap()
}

/// The pool's one connection dies while it is idle: the next statement opens another.
async fn drop_the_connection(fake: &Fake, client: &mut Conn) {
    let closed = fake.closed();
    fake.script(At::After("Q:SELECT 0"), Act::Close, 1);
    client.query_drop("SELECT 0").await.unwrap();
    until(|| fake.closed() > closed).await;
}

/// Whether the session can run a statement.
async fn goes_on(fake: &Fake, client: &mut Conn) -> bool {
    fake.forget();
    client.query_drop("SELECT 2").await.is_ok()
}

/// An OK without a transaction.
const OK: &[u8] = &[0, 0, 0, 2, 0, 0, 0];

/// Answers to `SELECT 1` that no server gives.
const HOSTILE: &[(&str, Act)] = &[
    (
        "a request for a file of the client",
        Act::Payloads(&[b"\xfb/etc/passwd"]),
    ),
    ("an answer behind the answer", Act::Payloads(&[OK, OK])),
    (
        "a part of one behind the answer",
        Act::Bytes(b"\x07\0\0\x01\0\0\0\x02\0\0\0\x07\0\0"),
    ),
    ("an empty packet", Act::Payloads(&[b""])),
    (
        "a column count without end",
        Act::Payloads(&[
            b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f",
            b"\xff\x15\x04#HY000no",
        ]),
    ),
    ("half a column count", Act::Payloads(&[b"\xfe\xff"])),
    ("an OK of 16 MB", Act::Bytes(b"\xff\xff\xff\x01\0\0\0")),
    ("an error of two bytes", Act::Payloads(&[b"\xff\x15"])),
    (
        "a request to log in again",
        Act::Payloads(&[b"\xfemysql_clear_password\0"]),
    ),
];

#[test]
fn what_a_hostile_server_says_reaches_nobody_else() {
    block_on(async {
        for &(name, act) in HOSTILE {
            let fake = Fake::start();
            let proxy = setup(fake.port).start();
            let (mut victim, mut other) = (client_of(&proxy).await, client_of(&proxy).await);
            fake.script(At::Command("Q:SELECT 1"), act, 1);
            let answer: Result<Option<u32>, _> = victim.query_first("SELECT 1").await;
            assert!(!matches!(answer, Ok(Some(_))), "{name}: {answer:?}");
            assert_eq!(text(&mut other, "SELECT 1").await, "1", "{name}");
            assert_eq!(
                fake.connections(),
                2,
                "{name}: the hostile connection is not used again"
            );
        }
    });
}

/// The client has a part of the row, and the rest comes together with nonsense: no error of ours may follow in its place.
#[test]
fn nonsense_behind_half_a_row_ends_the_session() {
    let fake = Fake::start();
    let proxy = setup(fake.port).start();
    let mut answer = Vec::new();
    let mut packets = PacketWriter::new(&mut answer, 1);
    [&[1][..], b"def", b"\xfe\0\0\x02\0", &[b'x'; 100_000]]
        .iter()
        .for_each(|payload| packets.payload(payload));
    answer.extend_from_slice(&[0, 0, 0, 5]);
    fake.script(At::Command("Q:SELECT 1"), Act::Bytes(answer.leak()), 1);
    let mut client = Raw::log_in(proxy.port, PLAIN);
    client.query("SELECT 1");
    client.until_eof();
    assert!(client.packet().is_empty());
}

/// MariaDB's drivers send no COMMIT when the last answer has said that no transaction is open.
#[test]
fn a_change_of_schema_does_not_hide_a_lost_transaction() {
    let fake = Fake::start();
    let proxy = setup(fake.port).start();
    let mut client = Raw::log_in(proxy.port, PLAIN);
    client.query("BEGIN");
    client.ok();
    fake.script(At::Command("14:"), Act::Close, 1);
    for (command, body) in [(byte::PING, &b""[..]), (byte::INIT_DB, b"other")] {
        client.command(command, body);
        assert_eq!(client.error(), 1213);
    }
    // Writes may be on their way behind a USE.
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
    let proxy = setup(fake.port).start();
    block_on(async {
        let mut client = client_of(&proxy).await;
        let closed = fake.closed();
        fake.script(At::After("Q:SELECT SQL_CALC_FOUND_ROWS"), Act::Close, 1);
        run(&mut client, &["SELECT SQL_CALC_FOUND_ROWS 1"]).await;
        until(|| fake.closed() > closed).await;
        assert_eq!(
            mysql_support::error(&mut client, "SELECT FOUND_ROWS() + 0").await,
            1235
        );
        run(&mut client, &["SELECT 1"]).await;
    });
}

#[test]
fn a_connection_that_dies_idle_costs_nothing() {
    let fake = Fake::start();
    let proxy = setup(fake.port).start();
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
        until(|| fake.count(PING) > 1).await;
        assert_eq!((fake.connections(), fake.closed()), (1, 0));
        fake.script(At::Command(PING), Act::Stall, 1);
        until(|| fake.closed() == 1).await;
        run(&mut client, &["SELECT 1"]).await;
        assert_eq!(fake.connections(), 2);
    });
}

#[test]
fn a_silent_server_does_not_keep_what_is_limited() {
    let fake = Fake::start();
    let proxy = setup(fake.port).start();
    block_on(async {
        // A reset that is never answered, when a session ends: the connection is closed instead.
        let mut pinned = client_of(&proxy).await;
        run(&mut pinned, &["SET @a = 1"]).await;
        fake.script(At::Command("R:"), Act::Stall, 1);
        pinned.disconnect().await.unwrap();
        let mut next = client_of(&proxy).await;
        while next.query_drop("SELECT 1").await.is_err() {}
        assert_eq!(fake.count("R:"), 1);
        // One more has come if the first attempt gave up waiting just then.
        assert!(fake.connections() > 1, "the silent one is not used again");
        next.disconnect().await.unwrap();
    });
}

#[test]
fn a_user_whom_its_server_refuses_stays_outside() {
    let fake = Fake::start();
    let proxy = Setup {
        connections: 2,
        ..setup(fake.port)
    }
    .start();
    block_on(async {
        let (mut first, mut second) = (client_of(&proxy).await, client_of(&proxy).await);
        run(&mut first, &["BEGIN"]).await;
        fake.script(
            At::Login,
            Act::Error(error_code::ACCESS_DENIED, "Access denied"),
            99,
        );
        assert_eq!(
            mysql_support::error(&mut second, "SELECT 1").await,
            1045,
            "its server tells"
        );
        run(&mut first, &["COMMIT"]).await;
        assert_eq!(
            mysql_support::error(&mut first, "SELECT 1").await,
            1045,
            "no connection from before is left"
        );
        let mut again = client_of(&proxy).await;
        assert_eq!(
            mysql_support::error(&mut again, "SELECT 1").await,
            1045,
            "nor does a new one help"
        );
        fake.forget();
        assert_eq!(
            (
                text(&mut again, "SELECT 1").await,
                text(&mut first, "SELECT 1").await
            ),
            ("1".into(), "1".into())
        );
        for client in [first, second, again] {
            client.disconnect().await.unwrap();
        }
    });
}

#[test]
fn kill_query_ends_what_was_not_sent_yet() {
    let fake = Fake::start();
    let mut setup = setup(fake.port);
    setup.variables.default_query_timeout = Duration::from_secs(60);
    let proxy = Setup {
        connections: 2,
        users: vec![("other".into(), "other".into())],
        ..setup
    }
    .start();
    block_on(async {
        let mut victim = client_of(&proxy).await;
        let id = text(&mut victim, "SELECT CONNECTION_ID()").await;
        run(&mut victim, &["SET unique_checks=0"]).await;
        fake.script(At::Command("Q:SET SESSION unique_checks"), Act::Stall, 1);
        let running = tokio::spawn(async move {
            let code = mysql_support::error(&mut victim, "SELECT 1").await;
            (text(&mut victim, "SELECT 1").await, code)
        });
        until(|| fake.count("Q:SET SESSION unique_checks") == 1).await;
        let mut killer = client_of(&proxy).await;
        run(&mut killer, &[&format!("KILL QUERY {id}")]).await;
        assert_eq!(running.await.unwrap(), ("1".to_owned(), 1317));
        let foreign = (2_u32 << 24) + 5;
        proxy.plane.kill_elsewhere_by(Box::new(move |request| {
            Box::pin(async move {
                if request.session == foreign {
                    KillOutcome::Killed
                } else {
                    KillOutcome::NoSession
                }
            })
        }));
        run(&mut killer, &[&format!("KILL {foreign}")]).await;
        for unknown in [u32::MAX, 0, (1 << 24) + 0xff_ffff] {
            let Err(Error::Server(error)) = killer.query_drop(format!("KILL {unknown}")).await
            else {
                panic!("no error")
            };
            assert_eq!(
                (error.code, error.message),
                (1094, format!("Unknown thread id: {unknown}"))
            );
        }
        let options = proxy
            .login_options("other", "other")
            .max_allowed_packet(Some(1 << 24))
            .wait_timeout(Some(28_800));
        let mut stranger = Conn::new(options).await.unwrap();
        let id = text(&mut stranger, "SELECT CONNECTION_ID()").await;
        for sql in [format!("KILL {id}"), format!("KILL QUERY {id}")] {
            assert_eq!(mysql_support::error(&mut killer, &sql).await, 1095);
        }
        assert_eq!(
            text(&mut stranger, "SELECT CONNECTION_ID()").await,
            id,
            "it lives"
        );
        stranger.disconnect().await.unwrap();
        killer.disconnect().await.unwrap();
    });
}

/// Within a transaction nothing but a KILL of the session ends the wait for what goes before a statement.
#[test]
fn kill_ends_a_session_whose_server_is_silent_before_the_statement() {
    let fake = Fake::start();
    let proxy = Setup {
        connections: 2,
        ..setup(fake.port)
    }
    .start();
    block_on(async {
        let mut victim = client_of(&proxy).await;
        let id = text(&mut victim, "SELECT CONNECTION_ID()").await;
        let prepared = victim.prep("SELECT 1").await.unwrap();
        drop_the_connection(&fake, &mut victim).await;
        run(&mut victim, &["BEGIN"]).await;
        let asked = fake.count("P:SELECT 1");
        fake.script(At::Command("P:SELECT 1"), Act::Stall, 1);
        let running = tokio::spawn(async move { victim.exec_drop(&prepared, ()).await });
        until(|| fake.count("P:SELECT 1") > asked).await;
        let mut killer = client_of(&proxy).await;
        run(&mut killer, &[&format!("KILL {id}")]).await;
        assert!(running.await.unwrap().is_err());
    });
}

/// At a limit: first come, first served, and who waits too long is told why.
#[test]
fn a_queue_at_the_limit_is_fair_and_has_a_deadline() {
    let fake = Fake::start();
    let mut setup = setup(fake.port);
    setup.variables.default_query_timeout = Duration::from_secs(60);
    setup.variables.connect_timeout_server_max = Duration::from_secs(30);
    let proxy = setup.start();
    block_on(async {
        let mut holder = client_of(&proxy).await;
        run(&mut holder, &["BEGIN"]).await;
        let mut waiting = Vec::new();
        for number in 0..6 {
            let mut client = client_of(&proxy).await;
            let asked = || proxy.plane.stats().sessions(Protocol::Mysql).queries;
            let before = asked();
            waiting.push(tokio::spawn(async move {
                client
                    .query_drop(format!("DO {number}"))
                    .await
                    .map_err(|error| error.to_string())
            }));
            while asked() == before {
                tokio::task::yield_now().await;
            }
        }
        run(&mut holder, &["COMMIT"]).await;
        for client in waiting {
            client.await.unwrap().unwrap();
        }
        let order: Vec<_> = fake
            .log()
            .into_iter()
            .filter(|text| text.starts_with("Q:DO "))
            .collect();
        assert_eq!(
            order,
            (0..6)
                .map(|number| format!("Q:DO {number}"))
                .collect::<Vec<_>>()
        );
        holder.disconnect().await.unwrap();
    });
    let fake = Fake::start();
    let proxy = self::setup(fake.port).start();
    block_on(async {
        let (mut holder, mut other) = (client_of(&proxy).await, client_of(&proxy).await);
        run(&mut holder, &["BEGIN"]).await;
        let Err(Error::Server(error)) = other.query_drop("SELECT 1").await else {
            panic!("no error")
        };
        assert_eq!((error.code, error.state.as_str()), (9001, "HY000"));
        assert!(
            error
                .message
                .starts_with("Max connect timeout reached while reaching hostgroup 10 after "),
            "{}",
            error.message
        );
        assert!(
            error.message.ends_with(&format!(
                "ms (1 connections of 127.0.0.1:{} are in use)",
                fake.port
            )),
            "{}",
            error.message
        );
        assert_eq!(fake.count("Q:SELECT 1"), 0);
        // What is sent behind these without waiting must not run without them.
        for first in [
            "USE test",
            "XA START 'x'",
            "ROLLBACK; BEGIN",
            "CREATE TEMPORARY TABLE t (a INT)",
        ] {
            let mut client = client_of(&proxy).await;
            assert!(
                matches!(client.query_drop(first).await, Err(Error::Server(error)) if error.code == 9001),
                "{first}"
            );
            assert!(
                client.ping().await.is_err(),
                "the session ends behind {first}"
            );
        }
        run(&mut holder, &["COMMIT"]).await;
        run(&mut other, &["SELECT 1"]).await;
    });
}

#[test]
fn the_last_insert_id_outlives_its_connection_if_it_was_told() {
    let server = MariaDb::start(1, &[]);
    let mut setup = setup(server.port);
    setup.variables.auto_increment_delay_multiplex = 5;
    let proxy = setup.start();
    let end_connections = || {
        let _printed = server.root("KILL USER demo");
        while server.root("SHOW PROCESSLIST").contains("demo") {}
    };
    block_on(async {
        let mut client = client_of(&proxy).await;
        run(
            &mut client,
            &[
                "CREATE TABLE ids (id INT AUTO_INCREMENT PRIMARY KEY) AUTO_INCREMENT = 7",
                "INSERT INTO ids VALUES (NULL)",
            ],
        )
        .await;
        end_connections();
        assert_eq!(text(&mut client, "SELECT LAST_INSERT_ID()").await, "7");
        // What a procedure inserts is told by nobody: an older id would be that of another row.
        run(
            &mut client,
            &[
                "CREATE PROCEDURE adds() INSERT INTO ids VALUES (NULL)",
                "CALL adds()",
            ],
        )
        .await;
        end_connections();
        assert_eq!(mysql_support::error(&mut client, "SELECT 1").await, 2013);
        assert!(client.query_drop("SELECT LAST_INSERT_ID()").await.is_err());
    });
}

/// A real server that is stopped and goes on, and one that is killed in a transaction.
#[test]
fn a_real_server_that_is_paused_or_killed() {
    let mut server = MariaDb::start(1, &[]);
    let mut setup = setup(server.port);
    setup.variables.default_query_timeout = Duration::from_secs(2);
    setup.variables.connect_timeout_server_max = Duration::from_secs(2);
    setup.variables.connect_retries_on_failure = 1000;
    let proxy = setup.start();
    block_on(async {
        let mut client = client_of(&proxy).await;
        let mut writer = client_of(&proxy).await;
        run(&mut client, &["CREATE TABLE t (a INT)"]).await;
        server.process.signal(Signal::STOP);
        while !is_stopped(server.process.pid()) {}
        assert_eq!(
            mysql_support::error(&mut writer, "INSERT INTO t VALUES (1)").await,
            2013,
            "it may still be committed"
        );
        assert_eq!(
            mysql_support::error(&mut client, "SELECT 1").await,
            9001,
            "no connection can be opened"
        );
        server.process.signal(Signal::CONT);
        let mut retry = client.query_first::<u32, _>("SELECT COUNT(*) FROM t").await;
        while retry.is_err() {
            retry = client.query_first("SELECT COUNT(*) FROM t").await;
        }
        assert!(retry.unwrap().unwrap() <= 1, "never run twice");
        run(&mut client, &["BEGIN", "INSERT INTO t VALUES (2)"]).await;
        server.process.kill();
        assert_eq!(mysql_support::error(&mut client, "COMMIT").await, 1213);
        assert!(
            matches!(
                mysql_support::error(&mut client, "SELECT 1").await,
                9001 | 9002
            ),
            "the session goes on"
        );
    });
}

/// The server of an open transaction is taken out of service: nothing is committed, and the client hears it.
#[test]
fn a_transaction_ends_with_the_service_of_its_server() {
    let fake = Fake::start();
    let proxy = Setup {
        connections: 2,
        ..setup(fake.port)
    }
    .start();
    block_on(async {
        let (mut commits, mut rolls_back, mut pinned) = (
            client_of(&proxy).await,
            client_of(&proxy).await,
            client_of(&proxy).await,
        );
        run(&mut commits, &["BEGIN", "INSERT INTO t VALUES (1)"]).await;
        run(&mut rolls_back, &["BEGIN"]).await;
        switch(&proxy, ServerStatus::OfflineHard);
        until(|| fake.closed() == 2).await;
        switch(&proxy, ServerStatus::Online);
        assert_eq!(mysql_support::error(&mut commits, "COMMIT").await, 1213);
        run(&mut rolls_back, &["ROLLBACK"]).await;
        run(&mut commits, &["SELECT 1", "COMMIT"]).await;
        run(&mut rolls_back, &["SELECT 1"]).await;
        assert_eq!(fake.count("Q:COMMIT"), 0);
        // What comes right behind the change does not run there either.
        run(&mut commits, &["BEGIN"]).await;
        switch(&proxy, ServerStatus::OfflineHard);
        assert_eq!(mysql_support::error(&mut commits, "COMMIT").await, 1213);
        switch(&proxy, ServerStatus::Online);
        run(&mut pinned, &["SET @a = 1", "BEGIN"]).await;
        let closed = fake.closed();
        switch(&proxy, ServerStatus::OfflineHard);
        until(|| fake.closed() > closed).await;
        assert!(
            pinned.query_drop("COMMIT").await.is_err(),
            "it has lost more than its transaction"
        );
        assert_eq!(fake.count("Q:COMMIT"), 0);
    });
}

/// What has been sent of a row is followed by its rest or by the end of the connection, never by an error. KILL waits for no client.
#[test]
fn clients_that_do_not_read() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::sharing(server.port).start();
    let mut reader = Raw::log_in(proxy.port, PLAIN);
    reader.query("SELECT REPEAT('r', 100000) FROM seq_1_to_100000");
    while !server.root("SHOW PROCESSLIST").contains("Writing to net") {}
    switch(&proxy, ServerStatus::OfflineHard);
    while server.root("SHOW PROCESSLIST").contains("Writing to net") {}
    reader.columns();
    let end = std::iter::repeat_with(|| reader.packet())
        .find(|payload| payload.len() != 100_004)
        .unwrap();
    assert!(
        end.is_empty() && !reader.bytes.contains(&0xff) || end.first() == Some(&0xff),
        "{} bytes",
        end.len()
    );
    switch(&proxy, ServerStatus::Online);

    // Our own answers to its questions fill all buffers, until it is not listened to any more.
    let (mut asker, mut killer) = (
        Raw::log_in(proxy.port, PLAIN),
        Raw::log_in(proxy.port, PLAIN),
    );
    asker.query("SELECT CONNECTION_ID()");
    asker.columns();
    let kill = format!("KILL {}", String::from_utf8_lossy(&asker.packet()[1..]));
    asker
        .socket
        .set_write_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    let mut questions = Vec::new();
    (0..1000)
        .for_each(|_| PacketWriter::new(&mut questions, 0).payload(b"\x03SELECT CONNECTION_ID()"));
    while asker.socket.write_all(&questions).is_ok() {}
    killer.query(&kill);
    killer.ok();
    block_on(until(|| {
        proxy.plane.stats().sessions(Protocol::Mysql).connected == 2 - u64::from(end.is_empty())
    }));
}

/// Gives all servers a status.
fn switch(proxy: &Proxy, status: ServerStatus) {
    let placement = proxy.plane.placement();
    let servers = placement
        .servers(Protocol::Mysql)
        .iter()
        .map(|server| Server {
            status,
            ..(**server).clone()
        })
        .collect();
    proxy.plane.swap(RuntimeState {
        config: proxy.plane.config(),
        placement: Arc::new(Placement::new(servers, Vec::new())),
    });
}

/// Whether all threads of a process have seen that it is to stop.
fn is_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    threads.flatten().all(|thread| {
        std::fs::read_to_string(thread.path().join("status"))
            .is_ok_and(|status| status.contains("(stopped)"))
    })
}

async fn until(test: impl Fn() -> bool) {
    while !test() {
        tokio::task::yield_now().await;
    }
}
