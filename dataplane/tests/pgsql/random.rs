//! Dialogues at random, of messages in any order that a driver may send, and in parts of any length: a client reads through the plane what it reads of
//! a server directly, and the data are the same.

use std::time::Duration;

use quorumsql_basics::random::SeededRandom;
use quorumsql_config::Variables;
use quorumsql_harness::depth;
use quorumsql_harness::servers::Postgres;
use quorumsql_harness::wire::pgsql::{
    Connection, ErrorFields, Target, bind, close, copy_data, copy_done, copy_fail, describe,
    execute, flush, function_call, parse, query, run_prepared, sync, terminate,
};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::support::{Setup, quick, raw_client_at};

/// Seeds of the dialogues of one run; `QUORUMSQL_DIALOGUES=FIRST..LAST` runs others.
fn default_seeds() -> std::ops::Range<u64> {
    400..depth(420, 460)
}
/// The sentinel that ends each dialogue, if the client reads that far.
const MARK: &str = "the end";
/// A query for another client after the dialogue, which must show the data and no state of the
/// session.
const LOOK: &str = "SELECT concat_ws(' ', current_setting('work_mem'), nullif(current_setting('app.x', true), ''), to_regclass('t'),
    (SELECT count(*) FROM pg_cursors WHERE is_holdable), (SELECT count(*) FROM pg_prepared_statements WHERE from_sql),
    (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()), (SELECT count(*) FROM pg_listening_channels()),
    (SELECT format('%s rows, %s', count(*), sum(i)) FROM r))";
/// The end of the connection.
const CLOSED: &str = "closed";
/// Time for an answer that the other side has given.
const PATIENCE: Duration = Duration::from_secs(10);

const QUERIES: &[&str] = &[
    "SELECT 1",
    "SELECT generate_series(1, 3)",
    "SELECT 1; SELECT 2; SELECT 1/0; SELECT 3",
    "SELECT 1/0 FROM generate_series(1, 1)",
    "SELECT nothing",
    "SELEC 1",
    "",
    ";",
    "SHOW work_mem",
    "SET work_mem = '8MB'",
    "SET LOCAL work_mem = '7MB'",
    "RESET work_mem",
    "DISCARD ALL",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT s",
    "ROLLBACK TO s",
    "BEGIN; INSERT INTO r VALUES (1); COMMIT; INSERT INTO r VALUES (2); SELECT 1/0",
    "COPY r FROM STDIN",
    "COPY r TO STDOUT",
    "COPY r FROM STDIN; SELECT 4",
    "COPY r FROM STDIN; COPY r FROM STDIN",
    "INSERT INTO r VALUES (3)",
    "SELECT count(*) FROM r",
    "PREPARE p AS SELECT 5",
    "EXECUTE p",
    "SELECT 9",
    "DEALLOCATE p",
    "DEALLOCATE a",
    "DEALLOCATE ALL",
    "SELECT 6; SELECT 7",
    "CREATE TEMP TABLE IF NOT EXISTS t AS SELECT 8",
    "DECLARE c CURSOR WITH HOLD FOR SELECT generate_series(1, 3)",
    "FETCH 2 FROM c",
    "CLOSE ALL",
    "SET app.x = 'y'",
    "SET LOCAL app.x = 'y'",
    "SELECT nullif(current_setting('app.x', true), '')",
    "LISTEN n",
    "UNLISTEN *",
    "SELECT pg_advisory_lock(1)",
    "SELECT pg_advisory_unlock(1)",
    "DO $$BEGIN SET work_mem = '6MB'; END$$",
    "SELECT set_config('work_mem', '5MB', false)",
];
const NAMES: &[&str] = &["", "a", "a", "b"];
const PORTALS: &[&str] = &["", "", "", "c"];

/// An action of a client.
#[derive(Clone, Debug)]
enum Step {
    /// Sends these bytes.
    Send(String, Vec<u8>),
    /// Reads the available answers.
    Read,
}

fn message(dice: &mut SeededRandom) -> (String, Vec<u8>) {
    let mut out = Vec::new();
    let name = dice.of(NAMES);
    let portal = dice.of(PORTALS);
    let text = match dice.below(31) {
        0..5 => {
            let sql = dice.of(QUERIES);
            out.extend(query(sql));
            // Only data follows a COPY until the COPY has ended.
            for _ in sql.matches("FROM STDIN") {
                let data: &[u8] = if dice.below(4) == 0 { b"x\n" } else { b"8\n" };
                out.extend(copy_data(data));
                out.extend(copy_done());
            }
            format!("Q {sql:?}")
        }
        5..9 => {
            // A statement that names itself is refused with another message.
            let sql = Some(dice.of(QUERIES))
                .filter(|sql| !sql.ends_with("E a") && !sql.contains("STDIN"))
                .unwrap_or("SELECT 10");
            out.extend(parse(name, sql));
            format!("P {name:?} {sql:?}")
        }
        9..13 => {
            out.extend(bind(portal, name, &[]));
            format!("B {portal:?} {name:?}")
        }
        13 => {
            out.extend(describe(Target::Statement, name));
            format!("D statement {name:?}")
        }
        14 => {
            out.extend(describe(Target::Portal, portal));
            format!("D portal {portal:?}")
        }
        15..19 => {
            let rows = dice.below(3) as u32;
            out.extend(execute(portal, rows));
            format!("E {portal:?} {rows}")
        }
        19 => {
            out.extend(close(Target::Statement, name));
            format!("C statement {name:?}")
        }
        20 => {
            out.extend(close(Target::Portal, portal));
            format!("C portal {portal:?}")
        }
        21 => {
            out.extend(flush());
            "H".into()
        }
        22..26 => {
            out.extend(sync());
            "S".into()
        }
        26 => {
            out.extend(copy_data("9\n"));
            "d".into()
        }
        27 => {
            out.extend(copy_data("x\n"));
            "d that is no number".into()
        }
        28 => {
            out.extend(copy_done());
            "c".into()
        }
        29 => {
            // int4pl(1, 2).
            out.extend(function_call(177, &["1", "2"]));
            "F".into()
        }
        _ => {
            out.extend(copy_fail("no"));
            "f".into()
        }
    };
    (text, out)
}

fn dialogue(seed: u64) -> Vec<Step> {
    let mut dice = SeededRandom(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15));
    let mut steps = Vec::new();
    let mut is_open = false;
    for _ in 0..=dice.below(14) {
        let (text, bytes) = message(&mut dice);
        // A DEALLOCATE that the data plane handles locally is a separate request.
        if is_open && text.starts_with("Q \"DEALLOCATE") {
            steps.push(Step::Send("S".into(), sync()));
        }
        is_open = text.starts_with(['P', 'B', 'D', 'E', 'C'])
            || is_open && !text.starts_with(['Q', 'F', 'S']);
        // A statement that is parsed is most often run.
        let follows = text.starts_with('P') && dice.below(3) > 0;
        steps.push(Step::Send(text, bytes));
        if follows {
            let name = dice.of(NAMES);
            steps.push(Step::Send(format!("B {name:?} E"), run_prepared(name, &[])));
        }
        // A server says without being asked what a client need not read yet: errors. The plane may wait for the rest of the batch.
        let is_asked = matches!(steps.last(), Some(Step::Send(text, _)) if matches!(text.as_bytes()[0], b'S' | b'H' | b'Q'));
        if is_asked && dice.below(2) == 0 {
            steps.push(Step::Read);
        }
    }
    steps
}

/// Describes a message: rows and errors in full, other messages by the tag. Notices and parameters
/// are left out, because their position varies.
fn shown(tag: u8, body: &[u8]) -> Option<String> {
    match tag {
        b'S' | b'N' => None,
        b'E' => {
            let ErrorFields { code, message, .. } = ErrorFields::decode(body).unwrap();
            // In place of a Bind that cannot succeed the server gets another message that fails.
            let message = message.split("unexpected message type").next().unwrap();
            Some(format!("E {code} {message}"))
        }
        b'D' | b'C' | b'Z' | b'd' | b'V' => {
            Some(format!("{} {}", tag as char, String::from_utf8_lossy(body)))
        }
        _ => Some((tag as char).to_string()),
    }
}

/// Plays a dialogue. At each [`Step::Read`] so many messages are awaited as `before` has seen by then; `None` = those that come at once.
async fn play(
    raw: &mut Connection,
    steps: &[Step],
    before: Option<&[usize]>,
    dice: &mut SeededRandom,
) -> (Vec<String>, Vec<usize>) {
    let mut seen = Vec::new();
    let mut counts = Vec::new();
    let mut pending = Vec::new();
    for step in steps {
        match step {
            Step::Send(_, bytes) => pending.extend_from_slice(bytes),
            Step::Read => {
                let mut rest = &pending[..];
                while !rest.is_empty() {
                    let part = if dice.below(2) == 0 {
                        rest.len()
                    } else {
                        1 + dice.below(rest.len())
                    };
                    let _closed = raw.socket.write_all(&rest[..part]).await;
                    rest = &rest[part..];
                    tokio::task::yield_now().await;
                }
                pending.clear();
                let limit = if before.is_some() {
                    PATIENCE
                } else {
                    Duration::from_millis(15)
                };
                let wanted = before.map_or(usize::MAX, |before| before[counts.len()]);
                while seen.len() < wanted {
                    match timeout(limit, raw.next()).await {
                        Ok(Some((tag, body))) => seen.extend(shown(tag, &body)),
                        Ok(None) => break,
                        Err(_) if before.is_some() => {
                            seen.push("nothing comes".into());
                            return (seen, counts);
                        }
                        Err(_) => break,
                    }
                }
                counts.push(seen.len());
            }
        }
    }
    if dice.below(4) == 0 {
        pending.extend(terminate());
    } else {
        pending.extend(sync());
        pending.extend(query(format!("SELECT '{MARK}'")));
    }
    let _closed = raw.socket.write_all(&pending).await;
    let mut is_marked = false;
    loop {
        match timeout(PATIENCE, raw.next()).await {
            Ok(Some((tag, body))) => {
                let text = shown(tag, &body);
                is_marked |= text
                    .as_ref()
                    .is_some_and(|text| text.contains(MARK) || text.contains("25P02"));
                seen.extend(text);
                if is_marked && tag == b'Z' {
                    return (seen, counts);
                }
            }
            Ok(None) => {
                seen.push(CLOSED.into());
                return (seen, counts);
            }
            Err(_) => {
                seen.push("nothing comes".into());
                return (seen, counts);
            }
        }
    }
}

#[test]
async fn a_client_reads_what_it_would_read_directly() {
    let range = std::env::var("QUORUMSQL_DIALOGUES").ok().and_then(|range| {
        let (first, last) = range.split_once("..")?;
        Some(first.parse().ok()?..last.parse().ok()?)
    });
    let servers = [Postgres::start(&[]), Postgres::start(&[])];
    let made: Vec<_> = servers
        .iter()
        .map(|server| server.root("demo", "CREATE TABLE r (i int)"))
        .collect();
    assert_eq!(made.len(), 2);
    let variables = Variables {
        plan_reuse_threshold: 1,
        ..quick()
    };
    let plane = Setup::writer(&servers[1], 1).variables(variables).start();
    let ports = [servers[0].port, plane.port];
    let mut looks = Vec::new();
    for port in ports {
        looks.push(raw_client_at(port).await);
    }
    let mut failed = Vec::new();
    for seed in range.unwrap_or_else(default_seeds) {
        let steps = dialogue(seed);
        let mut direct = raw_client_at(ports[0]).await;
        let (expected, counts) = play(&mut direct, &steps, None, &mut SeededRandom(seed)).await;
        drop(direct);
        let mut through = raw_client_at(ports[1]).await;
        let (seen, _) = play(&mut through, &steps, Some(&counts), &mut SeededRandom(seed)).await;
        drop(through);
        let mut rows = Vec::new();
        for look in &mut looks {
            look.query(&format!("{LOOK}; DELETE FROM r")).await;
            let mut all = Vec::new();
            for (tag, body) in look.messages().await {
                all.extend(shown(tag, &body));
            }
            rows.push(all);
        }
        // A client that has sent Terminate reads no further.
        let shorter = seen.len().min(expected.len()).saturating_sub(1);
        let have_left = seen.ends_with(&[CLOSED.into()]) && expected.ends_with(&[CLOSED.into()]);
        let is_same = seen == expected || have_left && seen[..shorter] == expected[..shorter];
        if !is_same || rows[0] != rows[1] {
            let texts: Vec<_> = steps
                .iter()
                .map(|step| {
                    if let Step::Send(text, _) = step {
                        text.as_str()
                    } else {
                        "(read)"
                    }
                })
                .collect();
            failed.push(format!(
                "dialogue {seed}: {texts:#?}\n direct: {expected:?}\nthrough: {seen:?}\n direct: {:?}\nthrough: {:?}",
                rows[0], rows[1]
            ));
        }
    }
    assert!(
        failed.is_empty(),
        "{} dialogues differ:\n{}",
        failed.len(),
        failed.join("\n\n")
    );
}
