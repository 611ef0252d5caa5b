//! Status flags that stored code or a SET STATEMENT leaves in a response.

use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_servers::backend::mysql::Product;
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::response::PrepareOk;
use quorumsql_wire::mysql::{Capabilities, OkPacket, Status};

use crate::support::Setup;

const OPENS: &str = "DECLARE v INT; DECLARE c CURSOR FOR SELECT 1 UNION SELECT 2; \
    DECLARE CONTINUE HANDLER FOR NOT FOUND BEGIN END; OPEN c; FETCH c INTO v;";

/// A `?` is an OUT parameter.
const STATEMENTS: [&str; 5] = [
    "CALL each_row()",
    "CALL leaves_open()",
    "CALL with_output(?)",
    "SELECT a FROM numbers WHERE a = fetched()",
    "INSERT INTO watched VALUES (1)",
];

pub(super) fn check(server: u16, product: Product) {
    let mut admin = Client::log_in(server, PLAIN);
    admin.run("CREATE TABLE numbers (a INT PRIMARY KEY)");
    admin.run("INSERT INTO numbers VALUES (1), (2), (3)");
    admin.run("CREATE TABLE watched (a INT)");
    for (head, body) in [
        (
            "PROCEDURE each_row()",
            "SELECT v; FETCH c INTO v; FETCH c INTO v; SELECT v; CLOSE c;",
        ),
        ("PROCEDURE leaves_open()", ""),
        (
            "PROCEDURE with_output(OUT o INT)",
            "SELECT v INTO o; SELECT v;",
        ),
        ("FUNCTION fetched() RETURNS INT DETERMINISTIC", "RETURN v;"),
        ("TRIGGER watches BEFORE INSERT ON watched FOR EACH ROW", ""),
    ] {
        admin.run(&format!("CREATE {head} BEGIN {OPENS} {body} END"));
    }
    // With one connection, the other client gets an answer only if no cursor pins the first.
    let proxy = Setup::sharing(server).start();
    let multi = PLAIN
        .with(Capabilities::MULTI_RESULTS)
        .with(Capabilities::PS_MULTI_RESULTS);
    for capabilities in [multi, multi.with(Capabilities::DEPRECATE_EOF)] {
        for sql in STATEMENTS {
            for cursor in [None, Some(0), Some(1)] {
                if cursor.is_none() && sql.contains('?') {
                    continue;
                }
                let [expected, seen] = [server, proxy.port].map(|port| {
                    let mut client = Client::log_in(port, capabilities);
                    let packets = dialogue(&mut client, capabilities, sql, cursor);
                    Client::log_in(port, capabilities).run("DO 1");
                    packets
                });
                assert_eq!(seen, expected, "{sql}, {cursor:?}, {capabilities:?}");
            }
        }
    }
    if product == Product::Mariadb {
        let mut client = Client::log_in(proxy.port, PLAIN);
        client.row("SET STATEMENT sql_mode = 'NO_BACKSLASH_ESCAPES' FOR SELECT 1");
        client.command(byte::PING, &[]);
        let status = OkPacket::decode(&client.packet(), PLAIN).unwrap().status;
        assert!(!status.contains(Status::NO_BACKSLASH_ESCAPES));
    }
}

/// Runs a query, or an execution with these `cursor` flags. Returns the first byte of each packet of
/// the response, and of a fetch if a cursor was asked for.
fn dialogue(
    client: &mut Client,
    capabilities: Capabilities,
    sql: &str,
    cursor: Option<u8>,
) -> Vec<u8> {
    if let Some(flags) = cursor {
        client.command(byte::STMT_PREPARE, sql.as_bytes());
        let prepared = PrepareOk::decode(&client.packet()).unwrap();
        let eof = u16::from(!capabilities.contains(Capabilities::DEPRECATE_EOF));
        for count in [prepared.parameters, prepared.columns] {
            (0..count + eof.min(count)).for_each(|_| drop(client.packet()));
        }
        // A single NULL of the type INT.
        let values: &[u8] = if prepared.parameters > 0 {
            &[1, 1, 3, 0]
        } else {
            &[]
        };
        client.execute(prepared.statement, flags, values);
        if flags == 1 && sql.starts_with("SELECT") {
            client.fetch(prepared.statement, 100);
        }
    } else {
        client.query(sql);
    }
    // The flags are under test, so the error of a last command marks the end instead.
    client.command(byte::STMT_RESET, &999_u32.to_le_bytes());
    let mut firsts = Vec::new();
    while firsts.last() != Some(&0xff) {
        firsts.push(*client.packet().first().expect("the session goes on"));
    }
    firsts
}
