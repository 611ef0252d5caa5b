//! BEGIN, savepoints and the discard of sequences travel with the next statement.
//!
//! A client's pause would send them alone, so most steps put all requests into one write.

mod tap;

use quorumsql_config::Variables;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wait::{equal, eventually};
use quorumsql_harness::wire::pgsql::{
    Connection, HEADER_SIZE, first_message, parse, query, run_prepared, run_unnamed, sync,
};

use self::tap::{Fault, Tap, find};
use crate::support::{POLLING, Plane, SLEEPERS, Setup, WRITER, directly, quick};

const OBJECTS: &str = "CREATE TABLE notes (text text); CREATE TABLE numbered (id serial)";

struct Lab {
    server: Postgres,
    tap: Tap,
    plane: Plane,
}

fn unnamed(sql: &str) -> Vec<u8> {
    [run_unnamed(sql), sync()].concat()
}

/// Sends the requests in one write, and returns the tags of their answers.
async fn ask_at_once(client: &mut Connection, requests: &[Vec<u8>]) -> String {
    client.send(requests).await;
    let mut answers = Vec::new();
    for _ in requests {
        answers.push(client.tags().await);
    }
    answers.join(" ")
}

/// The number of ReadyForQuery messages that the server owes for `write`.
fn round_trips(mut write: &[u8]) -> usize {
    let mut count = 0;
    while let Some((tag, body)) = first_message(write).unwrap() {
        count += usize::from(matches!(tag, b'Q' | b'S'));
        write = &write[HEADER_SIZE + body.len()..];
    }
    count
}

impl Lab {
    fn count(&self, text: &str) -> String {
        directly(
            &self.server,
            &format!("SELECT count(*) FROM notes WHERE text = '{text}'"),
        )
    }

    /// Asserts that `word` has reached the server once, and in one round trip with all `others`.
    #[track_caller]
    fn assert_together(&self, word: &str, others: &[&str]) {
        let writes = self.tap.take_writes(word);
        let shown: Vec<_> = writes
            .iter()
            .map(|write| write.escape_ascii().to_string())
            .collect();
        assert!(
            writes.len() == 1 && round_trips(&writes[0]) == 1,
            "{shown:?}"
        );
        assert!(
            others.iter().all(|other| find(&writes[0], other).is_some()),
            "{shown:?}"
        );
    }
}

#[test]
async fn commands_travel_with_the_next_statement() {
    let server = Postgres::start(&[]);
    directly(&server, OBJECTS);
    let tap = Tap::to(server.port).await;
    let setup = Setup {
        servers: vec![(WRITER, tap.port, 1)],
        ..Setup::default()
    };
    // A ping and the proof of a plan would be round trips too.
    let variables = Variables {
        ping_after_silence_micros: 0,
        plan_reuse_threshold: 0,
        ..quick()
    };
    let plane = setup.variables(variables).start();
    let lab = Lab { server, tap, plane };
    step!(begin_and_savepoints_cost_no_round_trip(&lab).await);
    step!(an_empty_transaction_reaches_no_server(&lab).await);
    step!(a_command_that_may_fail_gets_the_servers_answer(&lab).await);
    step!(a_pause_sends_the_commands_alone(&lab).await);
    step!(the_proxys_own_commands_end_no_transaction(&lab).await);
    step!(nothing_runs_behind_a_failed_command(&lab).await);
    step!(a_lost_connection_begins_the_transaction_again(&lab).await);
    step!(a_cancel_request_spares_the_savepoint(&lab).await);
    step!(the_discard_of_sequences_costs_no_round_trip(&lab).await);
}

async fn begin_and_savepoints_cost_no_round_trip(lab: &Lab) {
    const BEGIN: &str = "BEGIN ISOLATION LEVEL SERIALIZABLE READ WRITE";
    const INSERT: &str = "INSERT INTO notes VALUES ('travels')";
    let client = &mut lab.plane.raw_client().await;
    assert_eq!(
        ask_at_once(client, &[[parse("begin", BEGIN), sync()].concat()]).await,
        "1ZI"
    );
    for (requests, expected) in [
        (
            [query(BEGIN), query("SAVEPOINT s"), query(INSERT)],
            "CZT CZT CZT",
        ),
        (
            [unnamed(BEGIN), unnamed("SAVEPOINT s"), unnamed(INSERT)],
            "12CZT 12CZT 12CZT",
        ),
        (
            [
                [run_prepared("begin", &[]), sync()].concat(),
                query("SAVEPOINT s"),
                unnamed(INSERT),
            ],
            "2CZT CZT 12CZT",
        ),
    ] {
        assert_eq!(ask_at_once(client, &requests).await, expected);
        lab.assert_together(BEGIN, &["SAVEPOINT s", INSERT]);
        let end = [query("RELEASE s"), query("COMMIT")];
        assert_eq!(ask_at_once(client, &end).await, "CZT CZI");
        lab.assert_together("RELEASE s", &["COMMIT"]);
    }
    assert_eq!(lab.count("travels"), "3");
}

async fn an_empty_transaction_reaches_no_server(lab: &Lab) {
    let client = &mut lab.plane.raw_client().await;
    for (end, tags) in [
        (query("COMMIT /* empty */"), "CZI"),
        (unnamed("ROLLBACK /* empty */"), "12CZI"),
    ] {
        let requests = [query("BEGIN /* empty */"), query("SAVEPOINT empty"), end];
        assert_eq!(
            ask_at_once(client, &requests).await,
            format!("CZT CZT {tags}")
        );
    }
    assert_eq!(client.ask("SELECT 1").await, "TDCZI");
    assert!(lab.tap.take_writes("empty").is_empty());
}

async fn a_command_that_may_fail_gets_the_servers_answer(lab: &Lab) {
    let client = &mut lab.plane.raw_client().await;
    assert_eq!(client.ask("SAVEPOINT s").await, "EZI");
    for (script, expected) in [
        ("SAVEPOINT user", "EZE"),
        ("SAVEPOINT s, RELEASE other", "CZT EZE"),
        (
            "SAVEPOINT r, SAVEPOINT s, RELEASE r, RELEASE s",
            "CZT CZT CZT EZE",
        ),
        (
            "SAVEPOINT r, SAVEPOINT s, ROLLBACK TO r, RELEASE s",
            "CZT CZT CZT EZE",
        ),
        ("SAVEPOINT s, COMMIT AND CHAIN, RELEASE s", "CZT CZT EZE"),
        (
            "SAVEPOINT s, SELEC, RELEASE s, ROLLBACK TO s",
            "CZT EZE EZE CZT",
        ),
    ] {
        let script = format!("BEGIN, {script}, ROLLBACK");
        let requests: Vec<_> = script.split(", ").map(query).collect();
        assert_eq!(
            ask_at_once(client, &requests).await,
            format!("CZT {expected} CZI"),
            "{script}"
        );
    }
}

async fn a_pause_sends_the_commands_alone(lab: &Lab) {
    let client = &mut lab.plane.raw_client().await;
    for command in ["BEGIN", "SAVEPOINT paused"] {
        assert_eq!(client.ask(command).await, "CZT");
        let sql = format!(
            "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction' AND query = '{command}'"
        );
        eventually(command, POLLING, async || {
            equal(directly(&lab.server, &sql), "1")
        })
        .await;
    }
    let later = directly(&lab.server, "SELECT now()");
    assert_eq!(
        client.ask(&format!("SELECT WHERE now() < '{later}'")).await,
        "TDCZT"
    );
    assert_eq!(client.ask("COMMIT").await, "CZI");
}

async fn the_proxys_own_commands_end_no_transaction(lab: &Lab) {
    let stranger = &mut lab.plane.raw_client().await;
    let client = &mut lab.plane.raw_client().await;
    assert_eq!(
        stranger.ask("SET datestyle = German; SELECT 1").await,
        "CTDCZI"
    );
    let requests = ["BEGIN", "INSERT INTO notes VALUES ('undone')", "ROLLBACK"].map(query);
    assert_eq!(ask_at_once(client, &requests).await, "CZT CZT CZI");
    assert!(!lab.tap.take_writes("DISCARD PLANS").is_empty());
    assert_eq!(lab.count("undone"), "0");
}

async fn nothing_runs_behind_a_failed_command(lab: &Lab) {
    const INSERT: &str = "INSERT INTO notes VALUES ('behind')";
    let client = &mut lab.plane.raw_client().await;
    for word in ["BEGIN", "SAVEPOINT"] {
        for insert in [query(INSERT), unnamed(INSERT)] {
            lab.tap.set_fault(Some((word, Fault::Misspell)));
            let mut requests = vec![
                query("BEGIN"),
                insert,
                query("ROLLBACK TO s"),
                query("COMMIT"),
            ];
            let mut expected = String::from("CZT EZE EZE EZI");
            if word == "SAVEPOINT" {
                requests.insert(1, query("SAVEPOINT s"));
                expected.insert_str(0, "CZT ");
            }
            assert_eq!(ask_at_once(client, &requests).await, expected);
        }
    }
    lab.tap.set_fault(None);
    assert_eq!(lab.count("behind"), "0");
}

async fn a_lost_connection_begins_the_transaction_again(lab: &Lab) {
    const READ: &str = "SELECT count(*) AS cut FROM notes";
    const INSERT: &str = "INSERT INTO notes VALUES ('again')";
    let client = &mut lab.plane.raw_client().await;
    for (cut, statements, expected) in [
        (READ, [query(READ), query(INSERT)], "TDCZT CZT"),
        (READ, [unnamed(READ), query(INSERT)], "12DCZT CZT"),
        // Neither a write nor a later statement runs twice.
        (INSERT, [query(INSERT), query(READ)], "EZE EZE"),
        (READ, [query(INSERT), query(READ)], "CZT EZE"),
    ] {
        lab.tap.set_fault(Some((cut, Fault::Cut)));
        let requests = [&[query("BEGIN")][..], &statements, &[query("ROLLBACK")]].concat();
        assert_eq!(
            ask_at_once(client, &requests).await,
            format!("CZT {expected} CZI")
        );
    }
    assert_eq!(lab.count("again"), "0");
}

async fn a_cancel_request_spares_the_savepoint(lab: &Lab) {
    let client = &mut lab.plane.raw_client().await;
    assert_eq!(
        client
            .ask("BEGIN; INSERT INTO notes VALUES ('spared')")
            .await,
        "CCZT"
    );
    client
        .send(&[query("SAVEPOINT s"), query("SELECT pg_sleep(600)")])
        .await;
    assert_eq!(client.tags().await, "CZT");
    eventually("the sleep", POLLING, async || {
        equal(directly(&lab.server, SLEEPERS), "1")
    })
    .await;
    client.cancel().await;
    assert_eq!(client.tags().await, "TEZE");
    let end = [query("ROLLBACK TO s"), query("COMMIT")];
    assert_eq!(ask_at_once(client, &end).await, "CZT CZI");
    assert_eq!(lab.count("spared"), "1");
}

async fn the_discard_of_sequences_costs_no_round_trip(lab: &Lab) {
    const INSERT: &str = "INSERT INTO numbered DEFAULT VALUES RETURNING id";
    let first = &mut lab.plane.raw_client().await;
    let second = &mut lab.plane.raw_client().await;
    let version: u32 = directly(&lab.server, "SHOW server_version_num")
        .parse()
        .unwrap();
    for (requests, expected, travels) in [
        (vec![unnamed(INSERT)], "12DCZI", true),
        (vec![query(INSERT)], "TDCZI", version < 180_000),
        (
            vec![query("BEGIN"), query(INSERT), query("COMMIT")],
            "CZT TDCZT CZI",
            true,
        ),
    ] {
        assert_eq!(first.ask(INSERT).await, "TDCZI");
        lab.tap.take_writes(INSERT);
        assert_eq!(ask_at_once(second, &requests).await, expected);
        if travels {
            lab.assert_together("DISCARD SEQUENCES", &[INSERT]);
        }
    }
    let foreign = [query("BEGIN"), query("SELECT lastval()"), query("ROLLBACK")];
    assert_eq!(ask_at_once(first, &foreign).await, "CZT TEZE CZI");
}
