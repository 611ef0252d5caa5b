//! The binary protocol: cursors, types that are not sent again, long data.

use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_wire::mysql::Status;
use quorumsql_wire::mysql::column::kind;
use quorumsql_wire::mysql::command::byte;

/// Runs all cases on one server connection.
#[has_steps]
pub(crate) fn check(port: u16) {
    let [mut one, mut two] = Client::several(port);
    step!(cursor(&mut one));
    step!(cursors_are_ones_own(&mut one));
    step!(types_are_remembered(&mut one, &mut two));
    step!(long_data(&mut one));
    step!(wrong_long_data(&mut one, &mut two));
    step!(full_server(&mut one, &mut two));
    step!(an_unknown_statement_is_refused(&mut one));
}

fn an_unknown_statement_is_refused(raw: &mut Client) {
    raw.execute(999, 0, &[]);
    assert_eq!(raw.error(), 1243);
}

fn cursor(raw: &mut Client) {
    let prepared = raw.prepare("SELECT 1 AS a UNION ALL SELECT 2 UNION ALL SELECT 3");
    let id = prepared.statement;
    raw.execute(id, 1, &[]);
    assert!(raw.columns().contains(Status::CURSOR_EXISTS));
    raw.fetch(id, 2);
    assert_eq!(raw.until_eof().0, 2);
    raw.fetch(id, 10);
    let (rows, eof) = raw.until_eof();
    assert_eq!(
        (rows, eof.status.contains(Status::LAST_ROW_SENT)),
        (1, true)
    );
    raw.fetch(id, 1);
    assert_eq!(raw.error(), 1421);
    raw.execute(id, 1, &[]);
    assert!(raw.columns().contains(Status::CURSOR_EXISTS));
    raw.command(byte::STMT_RESET, &id.to_le_bytes());
    raw.ok();
    raw.command(byte::STMT_CLOSE, &id.to_le_bytes());
    raw.execute(id, 0, &[]);
    assert_eq!(raw.error(), 1243);
}

/// The second client executes between the first's executions, with other types on the same connection.
fn types_are_remembered(one: &mut Client, two: &mut Client) {
    let sql = "SELECT CAST(? AS CHAR)";
    let first = one.prepare(sql);
    let second = two.prepare(sql);
    one.execute(first.statement, 0, &[0, 0, 7, 0, 0, 0]);
    assert_eq!(one.error(), 1210, "no types yet");
    one.execute(first.statement, 0, &[0, 1, kind::LONG, 0, 7, 0, 0, 0]);
    one.columns();
    assert_eq!(one.packet(), [0, 0, 1, b'7']);
    one.until_eof();
    two.execute(
        second.statement,
        0,
        &[0, 1, kind::VAR_STRING, 0, 2, b'h', b'i'],
    );
    two.columns();
    assert_eq!(two.packet(), [0, 0, 2, b'h', b'i']);
    two.until_eof();
    one.execute(first.statement, 0, &[0, 0, 8, 0, 0, 0]);
    one.columns();
    assert_eq!(
        one.packet(),
        [0, 0, 1, b'8'],
        "types left out are those of this client's last execution"
    );
    one.until_eof();
    one.execute(first.statement, 0, &[0, 1, kind::LONG, 0, 7]);
    assert_eq!(one.error(), 1210, "a value that is cut off");
}

fn long_data(raw: &mut Client) {
    let prepared = raw.prepare("SELECT LENGTH(?)");
    let id = prepared.statement;
    for piece in [&[b'x'; 70_000][..], b"yz"] {
        raw.long_data(id, 0, piece);
    }
    raw.execute(id, 0, &[0, 1, kind::BLOB, 0]);
    raw.columns();
    let row = raw.packet();
    assert_eq!(row[..2], [0, 0]);
    assert_eq!(row[2..6], 70_002_u32.to_le_bytes());
    raw.until_eof();
    // Connector/J leaves the types out where all values are NULL.
    let prepared = raw.prepare("SELECT ? IS NULL");
    raw.execute(prepared.statement, 0, &[0, 0, 7, 0, 0, 0]);
    assert_eq!(raw.error(), 1210);
    raw.execute(prepared.statement, 0, &[1, 0]);
    raw.columns();
    assert_eq!(raw.packet()[..3], [0, 0, 1]);
    raw.until_eof();
}

/// A cursor stays open while its text is prepared again, executed by another statement, and many others are prepared.
fn cursors_are_ones_own(raw: &mut Client) {
    const SQL: &str = "SELECT 1 AS a UNION ALL SELECT 2 UNION ALL SELECT 3";
    let first = raw.prepare(SQL).statement;
    let second = raw.prepare(SQL).statement;
    let fetch = |raw: &mut Client, id: u32| {
        raw.fetch(id, 1);
        raw.until_eof().0
    };
    for id in [first, second] {
        raw.execute(id, 1, &[]);
        assert!(raw.columns().contains(Status::CURSOR_EXISTS));
    }
    assert_eq!((fetch(raw, first), fetch(raw, second)), (1, 1));
    for number in 0..70 {
        raw.prepare(&format!("SELECT {number}"));
    }
    let third = raw.prepare(SQL).statement;
    raw.execute(third, 0, &[]);
    raw.columns();
    assert_eq!(raw.until_eof().0, 3);
    assert_eq!((fetch(raw, first), fetch(raw, second)), (1, 1));
    for id in [first, second, third] {
        raw.command(byte::STMT_CLOSE, &id.to_le_bytes());
    }
}

/// Long data that the server refuses spoil one execution, and nobody else's statement.
fn wrong_long_data(one: &mut Client, two: &mut Client) {
    let first = one.prepare("SELECT LENGTH(?)").statement;
    let second = two.prepare("SELECT LENGTH(?)").statement;
    let text = &[0, 1, kind::BLOB, 0, 2, b'h', b'i'];
    let length = |raw: &mut Client, id: u32| {
        raw.execute(id, 0, text);
        raw.columns();
        assert_eq!(raw.packet()[..3], [0, 0, 2]);
        raw.until_eof();
    };
    // The server's `max_allowed_packet` is smaller than ours; there is one parameter; and its type cannot be long.
    let number = &[0, 1, kind::LONG, 0, 7, 0, 0, 0];
    for (pieces, parameter, size, values, codes) in [
        (3, 0, 500_000, &text[..], [1105, 1105]),
        (1, 1, 4, text, [1210, 1210]),
        (1, 0, 4, number, [1210, 1835]),
    ] {
        (0..pieces).for_each(|_| one.long_data(first, parameter, &vec![b'x'; size]));
        one.execute(first, 0, values);
        assert!(codes.contains(&one.error()));
        length(two, second);
        length(one, first);
    }
}

/// The error of a command without an answer must not appear where the client expects another
/// command's answer.
pub(crate) fn commands_without_an_answer(port: u16) {
    let mut raw = Client::log_in(port, PLAIN);
    raw.command(byte::STMT_SEND_LONG_DATA, &[1, 0]);
    raw.command(byte::STMT_CLOSE, &[1]);
    raw.run("DO 1");
    let id = raw.prepare("SELECT LENGTH(?)").statement;
    // As with a server, a packet that is too large ends the session. The execution gets the error.
    raw.long_data(id, 0, &vec![b'x'; 2 << 20]);
    let told = raw.last_command(byte::STMT_EXECUTE, &id.to_le_bytes());
    assert_eq!(told, Some(1153));
    // Too many pieces end the session too.
    let mut raw = Client::log_in(port, PLAIN);
    let id = raw.prepare("SELECT LENGTH(?)").statement;
    for _ in 0..11 {
        raw.long_data(id, 0, &vec![b'x'; 500_000]);
    }
    raw.execute(id, 0, &[]);
    assert_eq!(raw.error(), 1153);
}

/// An id from before a reset names no statement, and multi-statements stay off.
pub(crate) fn a_reset_forgets_statements(port: u16) {
    let mut raw = Client::log_in(port, PLAIN);
    let old = raw.prepare("SELECT 1").statement;
    raw.command(byte::SET_OPTION, &[1, 0]);
    raw.until_eof();
    raw.command(byte::RESET_CONNECTION, &[]);
    raw.ok();
    let new = raw.prepare("SELECT 2").statement;
    assert!(new > old, "{new}");
    raw.execute(old, 0, &[]);
    assert_eq!(raw.error(), 1243);
    assert_eq!(raw.refusal("DO 1; DO 2"), 1064);
}

/// When a server has reached the limit of prepared statements, the node closes the connection's
/// statements to make room.
fn full_server(one: &mut Client, two: &mut Client) {
    one.run("SET GLOBAL max_prepared_stmt_count = 4");
    // The connection already has earlier statements.
    two.prepare("SELECT 0");
    let mut prepared: Vec<u32> = (1..=4)
        .map(|number| one.prepare(&format!("SELECT {number}")).statement)
        .collect();
    two.prepare("SELECT 5");
    prepared.push(one.prepare("SELECT 5").statement);
    for _ in 0..2 {
        for id in &prepared {
            one.execute(*id, 0, &[]);
            one.columns();
            one.until_eof();
        }
    }
    one.run("SET GLOBAL max_prepared_stmt_count = DEFAULT");
}
