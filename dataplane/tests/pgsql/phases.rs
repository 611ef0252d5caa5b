//! The scripted server is killed, or stalls, in every phase of an exchange. The tests check the
//! client's answer, whether the session goes on, and that no statement that may have run is
//! retried.

use std::time::Duration;

use quorumsql_config::{Protocol, Variables};
use quorumsql_harness::wait::eventually;
use quorumsql_harness::wire::pgsql::{
    Connection, ErrorFields, copy_data, copy_done, parse, query, run_unnamed, sync,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::fake::Fake;
use crate::support::{POLLING, in_front_of_script, quick};

pub(crate) const LOST: &str = "08006 Lost connection to PostgreSQL server during query";
pub(crate) const ROLLED_BACK: &str =
    "40001 transaction rolled back: the connection to its server was lost";
pub(crate) const ABORTED: &str =
    "25P02 current transaction is aborted, commands ignored until end of transaction block";
pub(crate) const UNKNOWN: &str =
    "08007 outcome of this transaction is unknown: the writer was lost before it answered";

/// Tags and errors up to the `ready`-th ReadyForQuery, whose status follows its tag, or the end (`.`).
pub(crate) async fn read(raw: &mut Connection, mut ready: usize) -> (String, Vec<String>) {
    let mut tags = String::new();
    let mut errors = Vec::new();
    while ready > 0 {
        let Some((tag, body)) = raw.next().await else {
            tags.push('.');
            break;
        };
        tags.push(tag as char);
        match tag {
            b'Z' => {
                tags.push(body[0] as char);
                ready -= 1;
            }
            b'E' => {
                let fields = ErrorFields::decode(&body).expect("a well-formed error");
                errors.push(format!("{} {}", fields.code, fields.message));
            }
            _ => {}
        }
    }
    (tags, errors)
}

/// Sends a Query and reads the answer with [`read`].
pub(crate) async fn outcome(raw: &mut Connection, sql: &str) -> (String, Vec<String>) {
    raw.query(sql).await;
    read(raw, 1).await
}

/// How a phase is reached, how many ReadyForQuery are due, and what the client reads: tags and errors.
struct Phase {
    name: &'static str,
    before: &'static [&'static str],
    reach: fn() -> Vec<u8>,
    /// The statement in whose middle the server dies.
    at: &'static str,
    ready: usize,
    tags: &'static str,
    errors: &'static [&'static str],
    /// The session goes on, in this state.
    then: Option<Then>,
}

#[derive(PartialEq)]
enum Then {
    Idle,
    Failed,
}

/// The session gets an error and goes on.
const READ: Phase = Phase {
    name: "a locking read waits for its first answer",
    before: &[],
    reach: || query("select for share hang"),
    at: "select for share hang",
    ready: 1,
    tags: "EZI",
    errors: &[LOST],
    then: Some(Then::Idle),
};

/// The outcome is unknown, so the session ends.
const WRITE: Phase = Phase {
    name: "a write is running",
    before: &[],
    reach: || query("insert hang"),
    at: "insert hang",
    ready: 1,
    tags: "E.",
    errors: &[UNKNOWN],
    then: None,
};

const PHASES: &[Phase] = &[
    READ,
    WRITE,
    Phase {
        name: "half a result",
        reach: || query("select half"),
        at: "select half",
        tags: "TDEZI",
        ..READ
    },
    Phase {
        name: "half a row",
        reach: || query("select torn"),
        at: "select torn",
        tags: "",
        errors: &[],
        ..WRITE
    },
    Phase {
        name: "a statement of a transaction",
        before: &["begin"],
        reach: || query("insert hang"),
        at: "insert hang",
        tags: "EZE",
        errors: &[ROLLED_BACK],
        then: Some(Then::Failed),
        ..READ
    },
    Phase {
        name: "COMMIT",
        before: &["begin"],
        reach: || query("commit /* */ hang"),
        at: "commit /* */ hang",
        ..WRITE
    },
    Phase {
        name: "COMMIT by protocol",
        before: &["begin"],
        reach: || [run_unnamed("commit and no chain hang"), sync()].concat(),
        at: "commit and no chain hang",
        tags: "12E.",
        ..WRITE
    },
    Phase {
        name: "COMMIT behind a write in one batch",
        before: &["begin"],
        reach: || {
            [
                run_unnamed("insert one"),
                run_unnamed("commit /* of a batch */ hang"),
                sync(),
            ]
            .concat()
        },
        at: "commit /* of a batch */ hang",
        tags: "12C12E.",
        ..WRITE
    },
    Phase {
        name: "COMMIT among other statements",
        before: &["begin"],
        reach: || query("insert one; commit; select hang"),
        at: "insert one; commit; select hang",
        ..WRITE
    },
    Phase {
        name: "ROLLBACK",
        before: &["begin"],
        reach: || query("rollback /* */ hang"),
        at: "rollback /* */ hang",
        tags: "CZI",
        errors: &[],
        ..READ
    },
    Phase {
        name: "a pipeline half answered",
        reach: || {
            [
                run_unnamed("insert one"),
                run_unnamed("insert hang"),
                run_unnamed("insert never"),
                sync(),
            ]
            .concat()
        },
        at: "insert hang",
        tags: "12C12E.",
        ..WRITE
    },
    Phase {
        name: "a pipeline of several batches",
        before: &["begin"],
        reach: || {
            [
                run_unnamed("insert hang"),
                sync(),
                run_unnamed("insert two"),
                sync(),
                query("insert three"),
            ]
            .concat()
        },
        at: "insert hang",
        ready: 3,
        tags: "12EZEEZEEZE",
        errors: &[ROLLED_BACK, ABORTED, ABORTED],
        then: Some(Then::Failed),
    },
    Phase {
        name: "BEGIN and a write in one batch, with a further request",
        before: &[],
        reach: || {
            [
                run_unnamed("begin"),
                run_unnamed("insert hang"),
                sync(),
                query("insert two"),
            ]
            .concat()
        },
        at: "insert hang",
        ready: 2,
        tags: "12C12EZEEZE",
        errors: &[ROLLED_BACK, ABORTED],
        then: Some(Then::Failed),
    },
    Phase {
        name: "BEGIN and a write in one text",
        reach: || query("begin; insert hang"),
        at: "begin; insert hang",
        tags: "EZE",
        errors: &[ROLLED_BACK],
        then: Some(Then::Failed),
        ..READ
    },
    Phase {
        name: "BEGIN and COMMIT in one text",
        reach: || query("begin; insert one; commit; select hang"),
        at: "begin; insert one; commit; select hang",
        ..WRITE
    },
    Phase {
        name: "a write behind a BEGIN that is only prepared",
        reach: || [parse("", "begin"), run_unnamed("insert hang"), sync()].concat(),
        tags: "112E.",
        ..WRITE
    },
    Phase {
        name: "COPY OUT",
        reach: || query("copy t to stdout"),
        at: "copy t to stdout",
        tags: "HdEZI",
        ..READ
    },
    Phase {
        name: "a protocol error of the server",
        reach: || query("alien"),
        at: "alien",
        ..WRITE
    },
    Phase {
        name: "a pinned session",
        before: &["listen x"],
        reach: || query("select hang"),
        at: "select hang",
        errors: &["57P01 connection to server lost together with connection state (LISTEN)"],
        ..WRITE
    },
];

#[test]
async fn a_server_killed_in_every_phase() {
    for phase in PHASES {
        let fake = Fake::start().await;
        let plane = in_front_of_script(fake.port, 2, quick());
        let mut raw = plane.raw_client().await;
        for sql in phase.before {
            assert!(
                outcome(&mut raw, sql).await.0.starts_with("CZ"),
                "{}: {sql}",
                phase.name
            );
        }
        raw.send(&[(phase.reach)()]).await;
        fake.reached(phase.at).await;
        fake.kill().await;
        let (tags, errors) = read(&mut raw, phase.ready).await;
        if phase.name == "half a row" {
            assert!(
                tags.ends_with('.') && !tags.contains('E'),
                "{}: {tags}",
                phase.name
            );
        } else {
            assert_eq!(tags, phase.tags, "{}", phase.name);
            assert_eq!(errors, phase.errors, "{}", phase.name);
        }
        match &phase.then {
            Some(then) => {
                if *then == Then::Failed {
                    assert_eq!(
                        outcome(&mut raw, "select 1").await,
                        ("EZE".into(), vec![ABORTED.into()]),
                        "{}",
                        phase.name
                    );
                    assert_eq!(
                        outcome(&mut raw, "rollback").await.0,
                        "CZI",
                        "{}",
                        phase.name
                    );
                }
                assert_eq!(
                    outcome(&mut raw, "select after").await.0,
                    "CZI",
                    "{}: a new connection",
                    phase.name
                );
            }
            None => assert!(
                raw.next().await.is_none(),
                "{}: the session has ended",
                phase.name
            ),
        }
        for never in ["insert never", "insert two", "insert three"] {
            assert_eq!(fake.runs(never), 0, "{}: {never}", phase.name);
        }
        for once in [phase.at, "insert one"] {
            assert!(fake.runs(once) <= 1, "{}: {once} was run again", phase.name);
        }
    }
}

#[test]
async fn a_server_killed_during_copy_in() {
    let fake = Fake::start().await;
    let plane = in_front_of_script(fake.port, 2, quick());
    let mut raw = plane.raw_client().await;
    raw.query("copy t from stdin").await;
    raw.send(&[copy_data("1\n")]).await;
    fake.copied().await;
    fake.kill().await;
    assert_eq!(read(&mut raw, 1).await, ("GEZI".into(), vec![LOST.into()]));
    // Data that was already sent is ignored.
    raw.send(&[copy_data("1\n"), copy_done(), query("select after")])
        .await;
    assert_eq!(read(&mut raw, 1).await.0, "CZI");
    assert_eq!(fake.runs("copy t from stdin"), 1);
}

#[test]
async fn a_server_killed_between_statements() {
    let fake = Fake::start().await;
    let plane = in_front_of_script(fake.port, 2, quick());
    let mut raw = plane.raw_client().await;
    assert_eq!(outcome(&mut raw, "select before").await.0, "CZI");
    // Idle in the pool: nobody notices.
    fake.kill().await;
    assert_eq!(outcome(&mut raw, "select after").await.0, "CZI");
    // Idle in a transaction: the next statement tells.
    assert_eq!(outcome(&mut raw, "begin").await.0, "CZT");
    fake.kill().await;
    plane.await_used(0, "the loss is noticed").await;
    assert_eq!(
        outcome(&mut raw, "insert lost").await,
        ("EZE".into(), vec![ROLLED_BACK.into()])
    );
    assert_eq!(
        outcome(&mut raw, "commit").await,
        ("EZI".into(), vec![ROLLED_BACK.into()])
    );
    assert_eq!(fake.runs("insert lost"), 0);
    // The server sends a FATAL error before closing.
    assert_eq!(
        outcome(&mut raw, "select bye").await,
        ("EZI".into(), vec![LOST.into()]),
        "never the server's FATAL"
    );
    assert_eq!(
        fake.runs("select bye"),
        1,
        "a server that still takes logins has ended it on purpose"
    );
}

#[test]
async fn what_stands_behind_a_rollback_in_its_batch_is_run() {
    let fake = Fake::start().await;
    let plane = in_front_of_script(fake.port, 2, quick());
    let mut raw = plane.raw_client().await;
    for (statements, tags, runs) in [
        (["rollback", "insert behind"], "12C12CZI", 1),
        // The earlier insert has run before the rollback.
        (["insert before", "rollback"], "EZE", 0),
    ] {
        assert_eq!(outcome(&mut raw, "begin").await.0, "CZT");
        fake.kill().await;
        plane.await_used(0, "the loss is noticed").await;
        raw.send(&[statements.map(run_unnamed).concat(), sync()])
            .await;
        assert_eq!(read(&mut raw, 1).await.0, tags, "{statements:?}");
        let inserts = statements.iter().filter(|sql| sql.starts_with("insert"));
        assert_eq!(
            inserts.map(|sql| fake.runs(sql)).sum::<usize>(),
            runs,
            "{statements:?}"
        );
        assert_eq!(outcome(&mut raw, "rollback").await.0, "CZI");
    }
}

#[test]
async fn a_server_that_stands_still() {
    let fake = Fake::start().await;
    let variables = Variables {
        default_query_timeout: Duration::from_millis(300),
        ..quick()
    };
    let plane = in_front_of_script(fake.port, 2, variables);
    let mut raw = plane.raw_client().await;
    let timeout =
        || vec!["57014 Query execution was interrupted, query_timeout exceeded".to_owned()];
    assert_eq!(
        outcome(&mut raw, "insert hang").await,
        ("EZI".into(), timeout()),
        "it obeys a cancel request"
    );
    fake.obey(false);
    assert_eq!(
        outcome(&mut raw, "update hang").await,
        ("E.".into(), vec![UNKNOWN.into()]),
        "nobody knows whether it was done"
    );
    let mut raw = plane.raw_client().await;
    for sql in ["select half", "copy t to stdout"] {
        let (tags, errors) = outcome(&mut raw, sql).await;
        assert!(tags.ends_with("EZI"), "{sql}: {tags}");
        assert_eq!(errors, timeout(), "{sql}: it does not");
    }
    assert_eq!(outcome(&mut raw, "begin").await.0, "CZT");
    assert_eq!(
        outcome(&mut raw, "delete hang").await,
        ("EZE".into(), vec![ROLLED_BACK.into()])
    );
    assert_eq!(outcome(&mut raw, "rollback").await.0, "CZI");
    // Each of the five statements causes one request, and ignored requests are repeated.
    fake.cancelled(6).await;
    for sql in [
        "insert hang",
        "update hang",
        "delete hang",
        "select half",
        "copy t to stdout",
    ] {
        assert_eq!(fake.runs(sql), 1, "{sql}");
    }
}

#[test]
async fn a_cancel_request_in_flight() {
    let fake = Fake::start().await;
    let plane = in_front_of_script(fake.port, 2, quick());
    let mut raw = plane.raw_client().await;
    let cancelled = || {
        (
            "EZI".to_owned(),
            vec!["57014 canceling statement due to user request".to_owned()],
        )
    };
    raw.query("insert hang").await;
    fake.reached("insert hang").await;
    raw.cancel().await;
    assert_eq!(read(&mut raw, 1).await, cancelled());
    // The server dies before obeying the cancel.
    fake.obey(false);
    raw.query("update hang").await;
    fake.reached("update hang").await;
    raw.cancel().await;
    fake.cancelled(2).await;
    fake.kill().await;
    assert_eq!(
        read(&mut raw, 1).await,
        ("E.".into(), vec![UNKNOWN.into()]),
        "it may have been committed"
    );
    let mut raw = plane.raw_client().await;
    assert_eq!(outcome(&mut raw, "select after").await.0, "CZI");
    assert_eq!((fake.runs("insert hang"), fake.runs("update hang")), (1, 1));
}

#[test]
async fn a_connection_whose_cancel_request_is_not_confirmed_is_not_shared() {
    let fake = Fake::start().await;
    fake.stop_confirming();
    let plane = in_front_of_script(fake.port, 1, quick());
    let mut raw = plane.raw_client().await;
    raw.query("select hang").await;
    fake.reached("select hang").await;
    raw.cancel().await;
    assert_eq!(read(&mut raw, 1).await.0, "EZI");
    let mut other = plane.raw_client().await;
    assert_eq!(outcome(&mut other, "select after").await.0, "CZI");
    assert_eq!(plane.opened(), 2);
    // The close is counted when the server has closed its end too.
    eventually("the close is counted", POLLING, async || {
        let closes = plane.plane.connection_closes(Protocol::Pgsql);
        closes
            .keys()
            .any(|key| key.reason.name() == "cancel_pending")
    })
    .await;
}

#[test]
async fn a_server_that_dies_or_stands_still_at_login() {
    for (login, expected, code, text) in [
        (1, "timeout", "08001", "Max connect "),
        (
            2,
            "closed",
            "08001",
            "Max connect timeout reached while reaching hostgroup 10",
        ),
        (
            3,
            "too many",
            "53300",
            "server login failed: sorry, too many clients already",
        ),
    ] {
        let fake = Fake::start().await;
        let variables = Variables {
            connect_timeout_server: Duration::from_millis(200),
            connect_timeout_server_max: Duration::from_secs(2),
            connect_retries_on_failure: 2,
            ..quick()
        };
        let plane = in_front_of_script(fake.port, 2, variables);
        let mut raw = plane.raw_client().await;
        // The connection of the login's probe goes.
        fake.logins(login);
        fake.kill().await;
        // On a busy machine the statement could overtake the end of that connection.
        eventually("the node to see its end", POLLING, async || {
            plane.plane.stats().pool.iter().all(|row| row.free == 0)
        })
        .await;
        raw.query("insert one").await;
        let mut tags = String::new();
        let mut told = None;
        for (tag, body) in raw.messages().await {
            tags.push(tag as char);
            if tag == b'E' {
                told = Some(ErrorFields::decode(&body).unwrap());
            }
        }
        let told = told.expect("an error");
        assert_eq!(
            (tags.as_str(), told.code.as_str()),
            ("EZ", code),
            "{expected}: {}",
            told.message
        );
        assert!(
            told.message.starts_with(text),
            "{expected}: {}",
            told.message
        );
        assert!(
            code == "53300" || !told.detail.is_empty(),
            "{expected}: the cause"
        );
        fake.logins(0);
        // A login may still take longer than its limit on a busy machine, and then nothing has run.
        let limit = tokio::time::Instant::now() + Duration::from_secs(30);
        loop {
            if outcome(&mut raw, "insert one").await.0 == "CZI" {
                break;
            }
            assert!(
                tokio::time::Instant::now() < limit,
                "{expected}: the session goes on"
            );
        }
        assert_eq!(fake.runs("insert one"), 1);
    }
}

#[test]
async fn a_notification_among_our_own_answers_reaches_its_listener() {
    let fake = Fake::start().await;
    let plane = in_front_of_script(fake.port, 2, quick());
    let mut raw = plane.raw_client().await;
    assert_eq!(raw.ask("listen news").await, "CZI");
    // The node asks the server whether the session still listens to any channel.
    assert_eq!(raw.ask("unlisten weather").await, "CZI");
    assert_eq!(
        raw.next().await,
        Some((b'A', b"\0\0\0\x09news\0late\0".to_vec()))
    );
}

#[test]
async fn no_error_is_told_within_a_row() {
    let fake = Fake::start().await;
    let plane = in_front_of_script(fake.port, 2, quick());
    let mut raw = plane.raw_client().await;
    raw.query("select torn").await;
    let mut row = Vec::new();
    while row.len() < 100_000 {
        assert!(raw.socket.read_buf(&mut row).await.unwrap() > 0);
    }
    raw.socket.write_all(b"!\0\0\0\x04").await.unwrap();
    row.clear();
    raw.socket.read_to_end(&mut row).await.unwrap();
    assert!(
        row.iter().all(|byte| *byte == b'x'),
        "{}",
        String::from_utf8_lossy(&row)
    );
}
