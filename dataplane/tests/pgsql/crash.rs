//! A real PostgreSQL is killed with -9 (one backend, or the whole server at once) or paused, in every phase of an exchange. The script knows the
//! phase from the server itself (`pg_stat_activity`), and from the server's log how often a statement was begun.

use std::time::Duration;

use quorumsql_config::Variables;
use quorumsql_harness::process::signal_pid;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{Polling, equal, eventually};
use quorumsql_harness::wire::pgsql::{
    Connection, copy_data, copy_done, flush, query, run_unnamed, sync,
};
use rustix::process::Signal;

use crate::phases::{ABORTED, LOST, ROLLED_BACK, UNKNOWN, outcome, read};
use crate::support::{POLLING, Plane, SLEEPERS, Setup, directly, quick};

const SETUP: &str = "CREATE TABLE crash (i int); CREATE TABLE slow (i int); \
    CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); RETURN NULL; END'; \
    CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON slow DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow(); \
    ALTER TABLE crash OWNER TO demo; ALTER TABLE slow OWNER TO demo";
const TIMEOUT: &str = "57014 Query execution was interrupted, query_timeout exceeded";

/// How a phase is reached and recognised, and what the client reads afterwards.
struct Phase {
    name: &'static str,
    before: &'static [&'static str],
    reach: fn() -> Vec<u8>,
    /// The start of what the server runs in this phase, and what it waits for.
    at: &'static str,
    wait: &'static str,
    /// ReadyForQuery that are due.
    ready: usize,
    /// The tags of the answer, with repeats collapsed.
    tags: &'static str,
    errors: &'static [&'static str],
    then: Then,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Then {
    Idle,
    Failed,
    Closed,
}

const WAITING: Phase = Phase {
    name: "a locking read waits for its first answer",
    before: &[],
    reach: || query("SELECT 1 FROM pg_sleep(600) FOR SHARE"),
    at: "SELECT 1 FROM pg_sleep",
    wait: "PgSleep",
    ready: 1,
    tags: "EZI",
    errors: &[LOST],
    then: Then::Idle,
};

const PHASES: &[Phase] = &[
    WAITING,
    Phase {
        name: "a write is running",
        reach: || query("INSERT INTO crash SELECT 1 FROM pg_sleep(600)"),
        at: "INSERT INTO crash SELECT",
        tags: "E.",
        errors: &[UNKNOWN],
        then: Then::Closed,
        ..WAITING
    },
    Phase {
        name: "half a result",
        reach: || query("SELECT i, repeat('x', 1000) FROM generate_series(1, 1000000) i"),
        at: "SELECT i, repeat",
        wait: "ClientWrite",
        tags: "TDEZI",
        ..WAITING
    },
    Phase {
        name: "half a long row",
        reach: || query("SELECT repeat('x', 100000000)"),
        at: "SELECT repeat",
        wait: "ClientWrite",
        tags: "T.",
        errors: &[],
        then: Then::Closed,
        ..WAITING
    },
    Phase {
        name: "a statement of a transaction",
        before: &["BEGIN", "INSERT INTO crash VALUES (2)"],
        reach: || query("INSERT INTO crash SELECT 3 FROM pg_sleep(600)"),
        at: "INSERT INTO crash SELECT",
        tags: "EZE",
        errors: &[ROLLED_BACK],
        then: Then::Failed,
        ..WAITING
    },
    Phase {
        name: "COMMIT",
        before: &["BEGIN", "INSERT INTO slow VALUES (1)"],
        reach: || query("COMMIT"),
        at: "COMMIT",
        tags: "E.",
        errors: &[UNKNOWN],
        then: Then::Closed,
        ..WAITING
    },
    Phase {
        name: "a pipeline half answered",
        reach: || {
            [
                run_unnamed("INSERT INTO crash VALUES (4)"),
                flush(),
                run_unnamed("INSERT INTO crash SELECT 5 FROM pg_sleep(600)"),
                run_unnamed("INSERT INTO crash VALUES (6)"),
                sync(),
            ]
            .concat()
        },
        at: "INSERT INTO crash SELECT",
        tags: "12CE.",
        errors: &[UNKNOWN],
        then: Then::Closed,
        ..WAITING
    },
    Phase {
        name: "a pipeline of several batches",
        before: &["BEGIN"],
        reach: || {
            [
                run_unnamed("INSERT INTO crash SELECT 7 FROM pg_sleep(600)"),
                sync(),
                run_unnamed("INSERT INTO crash VALUES (8)"),
                sync(),
                query("INSERT INTO crash VALUES (9)"),
            ]
            .concat()
        },
        at: "INSERT INTO crash SELECT",
        ready: 3,
        tags: "EZEEZEEZE",
        errors: &[ROLLED_BACK, ABORTED, ABORTED],
        then: Then::Failed,
        ..WAITING
    },
    Phase {
        name: "COPY OUT",
        reach: || {
            query("COPY (SELECT repeat('x', 1000) FROM generate_series(1, 1000000)) TO STDOUT")
        },
        at: "COPY (SELECT",
        wait: "ClientWrite",
        tags: "HdEZI",
        ..WAITING
    },
    Phase {
        name: "COPY IN",
        reach: || [query("COPY crash FROM STDIN"), copy_data("10\n")].concat(),
        at: "COPY crash FROM STDIN",
        wait: "ClientRead",
        tags: "GEZI",
        ..WAITING
    },
    Phase {
        name: "a pinned session",
        before: &["LISTEN x"],
        tags: "E.",
        errors: &["57P01 connection to server lost together with connection state (LISTEN)"],
        then: Then::Closed,
        ..WAITING
    },
];

/// Starts a server that logs statements, and a data plane that waits while the server recovers.
fn start(variables: Variables) -> (Postgres, Plane) {
    let server = Postgres::start(&["log_statement=all"]);
    let _made = server.root("demo", SETUP);
    let variables = Variables {
        connect_timeout_server_max: Duration::from_secs(30),
        ..variables
    };
    let plane = Setup::writer(&server, 20).variables(variables).start();
    (server, plane)
}

/// Process ids of the backends of demo that run `phase`.
fn backends(server: &Postgres, phase: &Phase) -> Vec<u32> {
    let sql = format!(
        "SELECT pid FROM pg_stat_activity WHERE usename = 'demo' AND state = 'active' AND query LIKE '{}%' AND wait_event = '{}'",
        phase.at, phase.wait
    );
    server
        .root("demo", &sql)
        .lines()
        .filter_map(|line| line.trim().parse().ok())
        .collect()
}

/// Brings a client into the phase. Returns the client and the pid of the serving backend.
async fn reach(
    server: &Postgres,
    plane: &Plane,
    phase: &Phase,
    known: &[u32],
) -> (Connection, u32) {
    let mut raw = plane.raw_client().await;
    for sql in phase.before {
        assert!(
            outcome(&mut raw, sql).await.0.starts_with("CZ"),
            "{}: {sql}",
            phase.name
        );
    }
    raw.send(&[(phase.reach)()]).await;
    let polling = Polling::every_ms(20, Duration::from_secs(20));
    let found = eventually(phase.name, polling, async || {
        let mut found = backends(server, phase);
        found.retain(|pid| !known.contains(pid));
        (!found.is_empty()).then_some(found)
    })
    .await;
    assert_eq!(found.len(), 1, "{}", phase.name);
    (raw, found[0])
}

/// How often the server has begun the statement of `phase`.
fn begun(server: &Postgres, phase: &Phase) -> usize {
    let log = server.process.output();
    let is_begin = |line: &&str| {
        let text = line
            .split_once("statement: ")
            .or_else(|| line.split_once("execute <unnamed>: "));
        text.is_some_and(|(_, sql)| sql.starts_with(phase.at))
    };
    log.lines().filter(is_begin).count()
}

#[track_caller]
fn assert_begun(server: &Postgres, phase: &Phase, times: usize) {
    let name = phase.name;
    assert_eq!(begun(server, phase), times, "{name}: nothing is run again");
}

#[track_caller]
fn assert_no_rows(server: &Postgres) {
    let rows = directly(server, "SELECT count(*) FROM crash");
    assert_eq!(rows, "0", "nothing was left half done");
}

/// Tags without repetitions that depend on how much a socket held.
fn collapse(tags: &str) -> String {
    let mut collapsed = String::new();
    for tag in tags.chars() {
        if !(matches!(tag, 'D' | 'd') && collapsed.ends_with(tag)) {
            collapsed.push(tag);
        }
    }
    collapsed
}

/// Checks the answer after the loss, and how the session goes on.
async fn afterwards(plane: &Plane, raw: &mut Connection, phase: &Phase, errors: &[&str]) {
    let (tags, told) = read(raw, phase.ready).await;
    assert_eq!(collapse(&tags), phase.tags, "{}", phase.name);
    assert_eq!(told, errors, "{}", phase.name);
    match phase.then {
        Then::Closed => {
            assert!(
                raw.next().await.is_none(),
                "{}: the session has ended",
                phase.name
            );
            *raw = plane.raw_client().await;
        }
        Then::Failed => {
            assert_eq!(
                outcome(raw, "SELECT 1").await,
                ("EZE".into(), vec![ABORTED.into()]),
                "{}",
                phase.name
            );
            assert_eq!(outcome(raw, "ROLLBACK").await.0, "CZI", "{}", phase.name);
        }
        Then::Idle => {}
    }
    if phase.name == "COPY IN" {
        // Data that was already sent is ignored.
        raw.send(&[copy_data("11\n"), copy_done()]).await;
    }
    // A server that has lost a backend ends the others, too, and the pool's connections with them: one that was about to end says so.
    let mut again = (String::new(), vec![LOST.to_owned()]);
    while again.1 == [LOST] {
        again = outcome(raw, "SELECT count(*) FROM crash").await;
    }
    assert_eq!(
        again,
        ("TDCZI".into(), vec![]),
        "{}: another connection",
        phase.name
    );
}

#[test]
async fn a_backend_killed_in_every_phase() {
    let (server, plane) = start(quick());
    for phase in PHASES {
        let before = begun(&server, phase);
        let (mut raw, backend) = reach(&server, &plane, phase, &[]).await;
        signal_pid(backend, Signal::KILL);
        afterwards(&plane, &mut raw, phase, phase.errors).await;
        assert_begun(&server, phase, before + 1);
    }
    assert_no_rows(&server);
}

#[test]
async fn a_whole_server_killed_in_every_phase() {
    let (mut server, plane) = start(quick());
    for phase in PHASES {
        let before = begun(&server, phase);
        let (mut raw, _) = reach(&server, &plane, phase, &[]).await;
        server.kill_all();
        let (restarted, ()) = tokio::join!(
            tokio::task::spawn_blocking(move || {
                server.restart();
                server
            }),
            afterwards(&plane, &mut raw, phase, phase.errors)
        );
        server = restarted.expect("it starts again");
        assert_begun(&server, phase, before + 1);
    }
    assert_no_rows(&server);
}

#[test]
async fn a_server_killed_between_statements() {
    let (mut server, plane) = start(quick());
    let mut idle = plane.raw_client().await;
    let mut busy = plane.raw_client().await;
    assert_eq!(
        outcome(&mut idle, "SELECT count(*) FROM crash").await.0,
        "TDCZI"
    );
    for sql in ["BEGIN", "INSERT INTO crash VALUES (1)"] {
        assert_eq!(outcome(&mut busy, sql).await.0, "CZT");
    }
    server.kill_all();
    plane.await_used(0, "the loss is noticed").await;
    // The one waits for the server; the other has lost a transaction, which needs no server.
    idle.query("SELECT count(*) FROM crash").await;
    assert_eq!(
        outcome(&mut busy, "INSERT INTO crash VALUES (2)").await,
        ("EZE".into(), vec![ROLLED_BACK.into()])
    );
    assert_eq!(
        outcome(&mut busy, "COMMIT").await,
        ("EZI".into(), vec![ROLLED_BACK.into()])
    );
    server.restart();
    assert_eq!(
        read(&mut idle, 1).await.0,
        "TDCZI",
        "served when the server is back"
    );
    assert_no_rows(&server);
}

/// The phases in which a paused backend keeps a client waiting, on one server, side by side. The cancel request is served by the postmaster, which
/// runs; the backend cannot obey.
#[test]
async fn a_backend_paused_in_every_phase() {
    let (server, plane) = start(Variables {
        default_query_timeout: Duration::from_secs(3),
        ..quick()
    });
    let server = &server;
    let plane = &plane;
    let mut paused = Vec::new();
    let mut known = Vec::new();
    for phase in PHASES
        .iter()
        .filter(|phase| phase.name != "half a long row")
    {
        let (raw, backend) = reach(server, plane, phase, &known).await;
        signal_pid(backend, Signal::STOP);
        known.push(backend);
        paused.push((phase, raw, backend));
    }
    for (phase, raw, _) in &mut paused {
        let errors: Vec<&str> = phase
            .errors
            .iter()
            .map(|error| if *error == LOST { TIMEOUT } else { *error })
            .collect();
        afterwards(plane, raw, phase, &errors).await;
    }
    for (_, _, backend) in &paused {
        signal_pid(*backend, Signal::CONT);
    }
    eventually("they have ended", POLLING, async || {
        equal(directly(server, SLEEPERS), "0")
    })
    .await;
    for (phase, ..) in &paused {
        let same = PHASES
            .iter()
            .filter(|other| other.at == phase.at && other.name != "half a long row")
            .count();
        assert_begun(server, phase, same);
    }
    assert_no_rows(server);
}

#[test]
async fn a_server_that_is_paused_at_login() {
    let server = Postgres::start(&[]);
    let variables = Variables {
        connect_timeout_server: Duration::from_millis(300),
        connect_timeout_server_max: Duration::from_secs(1),
        ..quick()
    };
    let plane = Setup::writer(&server, 2).variables(variables).start();
    let mut raw = plane.raw_client().await;
    server.process.signal(Signal::STOP);
    // The connection of the login's probe serves the first; the second needs a new one.
    let mut pinned = plane.raw_client().await;
    assert_eq!(outcome(&mut pinned, "LISTEN x").await.0, "CZI");
    let (tags, errors) = outcome(&mut raw, "SELECT 1").await;
    assert_eq!(tags, "EZI");
    assert!(
        errors[0]
            .starts_with("08001 Max connect timeout reached while reaching hostgroup 10 after "),
        "{errors:?}"
    );
    server.process.signal(Signal::CONT);
    assert_eq!(
        outcome(&mut raw, "SELECT 1").await.0,
        "TDCZI",
        "the session goes on"
    );
}
