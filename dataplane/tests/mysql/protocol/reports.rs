//! A client that tracks session state gets the same reports of changes as from the server.

use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_wire::mysql::track::{Change, changes};
use quorumsql_wire::mysql::{Capabilities, OkPacket, Status};

const READS_STATE: Capabilities = Capabilities(PLAIN.0 | Capabilities::SESSION_TRACK.0);

/// Statements between which another client has the connection.
const SHARED: &[&str] = &[
    "SET NAMES latin1",
    "SET time_zone = '+3:00'",
    "SET character_set_results = NULL",
    "SET sql_mode = 'ANSI_QUOTES'",
    "SET foreign_key_checks = 0",
    "USE mysql",
    "DO 1",
    "SET session_track_schema = ON",
    "USE demo",
];

/// Statements after which the session keeps the connection.
const KEPT: &[&str] = &[
    "SET @`a b` = 1",
    "SET @a = 2",
    "USE mysql",
    "SET sql_mode = ''",
    "START TRANSACTION",
    "COMMIT",
];

/// Compares the proxy's answers with the server's.
pub(crate) fn check(server: u16, proxy: u16) {
    let mut direct = Client::log_in(server, READS_STATE);
    let mut one = Client::log_in(proxy, READS_STATE);
    let mut other = Client::log_in(proxy, READS_STATE);
    for sql in SHARED {
        let directly = told(&mut direct, sql);
        let expected = without_echo(sql, directly);
        assert_eq!(told(&mut one, sql), expected, "{sql}");
        assert_eq!(
            told(&mut other, "DO 1"),
            (false, Vec::new()),
            "behind another's {sql}"
        );
    }
    // MariaDB's Connector/J asks for this report and relies on the report.
    let (_, changes) = told(
        &mut one,
        "SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
    );
    assert_eq!(changes.len(), 1, "{changes:?}");
    for sql in KEPT {
        assert_eq!(told(&mut one, sql), told(&mut direct, sql), "{sql}");
    }
}

/// MariaDB 11.8 reports the unchanged `autocommit` behind this SET, which the session answers itself.
fn without_echo(sql: &str, told: (bool, Vec<String>)) -> (bool, Vec<String>) {
    let name = &b"autocommit"[..];
    let value = &b"ON"[..];
    let is_echo = told.1 == [format!("{:?}", Change::Variable { name, value })];
    if is_echo && sql.contains("foreign_key_checks") {
        (false, Vec::new())
    } else {
        told
    }
}

/// Whether the answer's status announces changes, and the changes; their order is the server's whim.
fn told(raw: &mut Client, sql: &str) -> (bool, Vec<String>) {
    raw.query(sql);
    let payload = raw.packet();
    let ok = OkPacket::decode(&payload, READS_STATE)
        .unwrap_or_else(|error| panic!("{sql}: {error} {payload:?}"));
    let mut told: Vec<_> = changes(ok.state)
        .map(|change| format!("{:?}", change.unwrap()))
        .collect();
    told.sort();
    (ok.status.contains(Status::SESSION_STATE_CHANGED), told)
}
