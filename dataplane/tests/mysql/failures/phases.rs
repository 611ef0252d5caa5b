//! A scripted server fails in every phase of an exchange.

use super::*;

/// The client's action in a phase.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Doing {
    /// `SELECT 1`, on a new or a pooled connection.
    Select,
    /// `SELECT 1` in a transaction.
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

/// The outcome that the client must get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Gets {
    /// An answer.
    Rows,
    /// An error with this code, after which the session goes on.
    Error(u16),
    /// An error with this code, after which the session is closed.
    LastError(u16),
    /// The end of the connection.
    Closed,
}
use Gets::{Closed, LastError, Rows};

const AT_SELECT: At = At::Command("Q:SELECT 1");
const AT_BEGIN: At = At::Command("Q:BEGIN");
const AT_COMMIT: At = At::Command("Q:COMMIT");
const AT_INSERT: At = At::Command("Q:INSERT");
const AT_PING: At = At::Command("14:");
const AT_SET: At = At::Command("Q:SET SESSION unique_checks");
const AT_PREPARE: At = At::Command("P:");
const AT_EXECUTE: At = At::Command("E:");
const AFTER_BEGIN: At = At::After("Q:BEGIN");
const SHUTDOWN: Act = Act::Error(1053, "08S01", "Server shutdown in progress");
const NO_TABLE: Act = Act::Error(1146, "42S02", "gone");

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
        Act::Error(1040, "08004", "Too many connections"),
        1,
        Rows,
        1,
    ),
    // In a pair another server may take over, so the statement waits for all of its time.
    (Select, At::Accept, Act::Close, 99, Gets::Error(9001), 0),
    (Select, At::Login, Act::Stall, 99, Gets::Error(9001), 0),
    // Failures before and within the answer. A plain read without any answer so far is retried once
    // on another connection.
    (Select, AT_SELECT, Act::Close, 1, Rows, 2),
    (Select, AT_SELECT, Act::Close, 2, Gets::Error(2013), 2),
    (Select, AT_SELECT, Act::Stall, 1, Gets::Error(1907), 1),
    (
        Select,
        AT_SELECT,
        Act::Head(Then::Close),
        1,
        Gets::Error(2013),
        1,
    ),
    (
        Select,
        AT_SELECT,
        Act::Head(Then::Stall),
        1,
        Gets::Error(1907),
        1,
    ),
    (Select, AT_SELECT, Act::HalfRow(Then::Close), 1, Closed, 1),
    (Select, AT_SELECT, Act::HalfRow(Then::Stall), 1, Closed, 1),
    (
        Select,
        AT_SELECT,
        Act::FirstOfTwo(Then::Close),
        1,
        Gets::Error(2013),
        1,
    ),
    (
        Select,
        AT_SELECT,
        Act::FirstOfTwo(Then::Stall),
        1,
        Gets::Error(1907),
        1,
    ),
    (Select, AT_SELECT, SHUTDOWN, 1, Rows, 2),
    (Select, AT_SELECT, SHUTDOWN, 2, Gets::Error(1053), 2),
    // Statements may be pipelined behind a BEGIN, so the BEGIN succeeds or the session ends.
    (Beginning, AT_BEGIN, Act::Close, 1, Rows, 2),
    (Beginning, AT_BEGIN, Act::Close, 2, LastError(2013), 2),
    (Beginning, At::Accept, Act::Close, 99, LastError(9001), 0),
    // An open transaction is certainly rolled back, and the session goes on.
    (
        InTransaction,
        AT_SELECT,
        Act::Close,
        1,
        Gets::Error(1213),
        1,
    ),
    (InTransaction, AT_SELECT, Act::Stall, 1, LastError(1907), 1),
    (
        InTransaction,
        AFTER_BEGIN,
        Act::Close,
        1,
        Gets::Error(1213),
        0,
    ),
    (
        InTransaction,
        AT_SELECT,
        Act::HalfRow(Then::Close),
        1,
        Closed,
        1,
    ),
    (Committing, AFTER_BEGIN, Act::Close, 1, Gets::Error(1213), 0),
    // The outcome of the statement is unknown.
    (Committing, AT_COMMIT, Act::Close, 1, LastError(2013), 1),
    (Writing, AT_INSERT, Act::Close, 1, LastError(2013), 1),
    // A complete answer holds, even if the server then announces the end of the connection.
    (
        Writing,
        AT_INSERT,
        Act::Payloads(&[OK, b"\xff\x1d\x04#08S01Server shutdown in progress"]),
        1,
        Rows,
        1,
    ),
    // A transaction may have begun, and the server does not say so any more.
    (Failing, AT_PING, Act::Close, 1, Gets::Error(1213), 0),
    (Failing, AT_PING, Act::Stall, 1, Gets::Error(1213), 0),
    // Between the steps before a statement.
    (Aligning, AT_SET, Act::Close, 1, Rows, 1),
    (Aligning, AT_SET, Act::Stall, 1, Gets::Error(1907), 0),
    // Prepared statements.
    (Preparing, AT_PREPARE, Act::Close, 1, Rows, 2),
    (Preparing, AT_PREPARE, Act::Stall, 1, Gets::Error(1907), 1),
    (Executing, AT_EXECUTE, Act::Close, 1, Rows, 2),
    (Executing, AT_EXECUTE, Act::Stall, 1, Gets::Error(1907), 1),
    (
        Executing,
        AT_EXECUTE,
        Act::HalfRow(Then::Close),
        1,
        Closed,
        1,
    ),
    (Repreparing, AT_PREPARE, Act::Close, 1, Rows, 1),
    (Repreparing, AT_PREPARE, Act::Stall, 1, Gets::Error(1907), 0),
    (Repreparing, AT_PREPARE, NO_TABLE, 1, Gets::Error(1146), 0),
    // Last, because the node then pauses before it tries the password again.
    (
        Select,
        At::Login,
        Act::Error(1045, "28000", "Access denied"),
        1,
        LastError(1045),
        0,
    ),
];

#[test]
fn a_failure_in_each_phase_gives_its_error_and_runs_nothing_twice() {
    let fake = Fake::start();
    let proxy = in_front_of(&fake, 1);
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
            if at == AFTER_BEGIN {
                eventually("a closed connection", POLLING, async || {
                    fake.closed() > closed
                })
                .await;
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
            fake.script(At::Command("Q:CALL"), NO_TABLE, 1);
            assert_eq!(error(&mut client, "CALL p()").await, 1146);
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
            // A lost transaction refuses statements until it is ended.
            if doing == InTransaction && error.code == 1213 {
                run(&mut client, &["ROLLBACK"]).await;
            }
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
