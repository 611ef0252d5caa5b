//! The behaviour of MariaDB's drivers when the greeting says MariaDB.

use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::command::byte;

use crate::support::Setup;

const EXTENDED: Capabilities = PLAIN
    .without(Capabilities::LONG_PASSWORD)
    .with(Capabilities::EXTENDED_METADATA);

/// The definition of a statement's only column.
fn definition(client: &mut Client, sql: &str) -> Vec<u8> {
    client.query(sql);
    assert_eq!(client.packet(), [1]);
    let definition = client.packet();
    client.until_eof();
    client.until_eof();
    definition
}

#[test]
fn extended_metadata_and_the_last_statement() {
    const JSON: &str = "SELECT JSON_ARRAY()";
    let server = MariaDb::start(1, &[]);
    let mut setup = Setup::sharing(server.port);
    setup.variables.server_version.clear();
    let proxy = setup.start();
    // Without a monitor, the first login of the pool finds the server's version.
    let mut plain = Client::log_in(proxy.port, PLAIN);
    let as_text = definition(&mut plain, JSON);
    let mut extended = Client::log_in(proxy.port, EXTENDED);
    let as_json = definition(&mut extended, JSON);
    assert!(as_json.windows(4).any(|name| name == b"json"));
    assert_eq!(
        as_json,
        definition(&mut Client::log_in(server.port, EXTENDED), JSON)
    );
    assert_eq!(
        definition(&mut plain, JSON),
        as_text,
        "they share no connection"
    );
    let [short, long] = [&mut plain, &mut extended]
        .map(|client| definition(client, "SELECT CONNECTION_ID()").len());
    assert_eq!(long, short + 1, "our own answers have the field, too");

    let execute_last = [0xff, 0xff, 0xff, 0xff, 0, 1, 0, 0, 0];
    extended.prepare("DO 1");
    extended.command(byte::STMT_EXECUTE, &execute_last);
    extended.ok();
    extended.command(byte::STMT_PREPARE, b"nonsense");
    extended.command(byte::STMT_EXECUTE, &execute_last);
    assert_eq!(
        (extended.error(), extended.error()),
        (1064, 1243),
        "the one before does not run in its place"
    );
}
