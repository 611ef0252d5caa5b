//! Raw packets that no driver sends on purpose.

mod mariadb;
mod prepared;
mod processes;
mod reports;

use std::io::Write;
use std::net::Shutdown;
use std::time::Duration;

use quorumsql_config::{Protocol, Variables};
use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_harness::wait::{PATIENCE, wait_for};
use quorumsql_harness::wire::mysql::{Client, PLAIN, command};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::handshake::NATIVE;
use quorumsql_wire::mysql::{Capabilities, OkPacket};

use crate::fixtures::block_on;
use crate::support::{Setup, end_connections, error, is_blocked_writing, run, text};

#[test]
fn cursors_types_and_long_data_pass_through() {
    const SMALL: &[&str] = &["--max-allowed-packet=1M"];
    let mariadb = MariaDb::start(1, SMALL);
    let mysql = Mysql9::start(2, SMALL);
    for port in [mariadb.port, mysql.port] {
        steps!(prepared::check(Setup::sharing(port).start().port));
    }
    for port in [mariadb.port, mysql.port] {
        let mut setup = Setup::sharing(port);
        setup.variables.max_allowed_packet = 1 << 20;
        let proxy = setup.start();
        step!(commands_without_an_answer = prepared::commands_without_an_answer(proxy.port));
        step!(a_reset_forgets_statements = prepared::a_reset_forgets_statements(proxy.port));
        // The proxy forgets statements at a reset, as a server does.
        step!(a_reset_forgets_statements = prepared::a_reset_forgets_statements(port));
    }
    for port in [mariadb.port, mysql.port] {
        step!(reports::check(port, Setup::sharing(port).start().port));
    }
    block_on(async {
        step!(
            a_setting_that_the_reader_refuses_keeps_reads_on_the_writer(mariadb.port, mysql.port)
                .await
        )
    });
    for (port, name) in [(mariadb.port, "MariaDB"), (mysql.port, "MySQL")] {
        let proxy = Setup::sharing(port).start();
        step!(schemas_show_no_warnings_of_others(proxy.port));
        step!(state_that_shows_late(proxy.port, name));
    }
}

/// A mode that the writer takes and the reader does not know: no statement runs without it, until the client sets another.
async fn a_setting_that_the_reader_refuses_keeps_reads_on_the_writer(mariadb: u16, mysql: u16) {
    let proxy = Setup {
        reader: Some(mysql),
        ..Setup::sharing(mariadb)
    }
    .start();
    let mut client = proxy.client().await;
    run(
        &mut client,
        &[
            "CREATE TABLE short (a VARCHAR(3))",
            "SET sql_mode = 'STRICT_TRANS_TABLES,NO_AUTO_CREATE_USER'",
        ],
    )
    .await;
    for _ in 0..2 {
        assert_eq!(
            text(&mut client, "SELECT @@sql_mode").await,
            "STRICT_TRANS_TABLES,NO_AUTO_CREATE_USER"
        );
        assert_eq!(
            error(&mut client, "INSERT INTO short VALUES ('abcdef')").await,
            1406
        );
    }
    run(&mut client, &["SET sql_mode = 'STRICT_TRANS_TABLES'"]).await;
    assert_eq!(text(&mut client, "SELECT @@port").await, mysql.to_string());
    assert_eq!(
        error(&mut client, "INSERT INTO short VALUES ('abcdef')").await,
        1406
    );
    client.disconnect().await.unwrap();
}

/// MySQL's answer to `COM_INIT_DB` counts the warnings of the previous statement, which must be
/// this session's.
fn schemas_show_no_warnings_of_others(port: u16) {
    let [mut one, mut two] = Client::several(port);
    for _ in 0..2 {
        assert_eq!(one.refusal("SELECT nothing"), 1054);
        two.command(byte::INIT_DB, b"demo");
        let payload = two.packet();
        assert_eq!(OkPacket::decode(&payload, PLAIN).unwrap().warnings, 0);
        one.run("DO 1");
    }
}

/// An EOF cannot tell what has changed: MySQL does so in the next OK, which must not be another session's.
fn state_that_shows_late(port: u16, name: &str) {
    let [mut one, mut two, mut three] = Client::several(port);
    one.run("CREATE FUNCTION hides() RETURNS INT NO SQL BEGIN SET @hidden = 2; RETURN 1; END");
    assert_eq!(one.row("SELECT hides()"), "\x011", "{name}");
    assert_eq!(one.row("SELECT @hidden"), "\x012", "{name}: its own");
    one.command(byte::QUIT, &[]);
    assert_eq!(two.row("SELECT hides()"), "\x011", "{name}");
    two.command(byte::QUIT, &[]);
    assert_eq!(
        three.row("SELECT @hidden IS NULL"),
        "\x011",
        "{name}: another's"
    );
    three.command(byte::QUIT, &[]);
    // A hint sets a variable for a moment: nobody else's statement is told so, and keeps the connection for it.
    let [mut one, mut two, mut three] = Client::several(port);
    assert_eq!(
        one.row("SELECT /*+ SET_VAR(sort_buffer_size = 262144) */ 1"),
        "\x011",
        "{name}"
    );
    for raw in [&mut two, &mut three, &mut one] {
        raw.run("DO 1");
    }
}

#[test]
fn commands_that_are_answered_here() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::pool(server.port, 2).start();
    let mut raw = Client::log_in(proxy.port, PLAIN);
    raw.command(byte::PING, &[]);
    raw.ok();
    raw.command(byte::INIT_DB, b"mysql");
    raw.ok();
    raw.command(byte::INIT_DB, b"nosuchschema");
    assert_eq!(raw.error(), 1049);
    assert_eq!(
        raw.refusal("UPDATE db SET nothing = 1"),
        1054,
        "still in mysql"
    );
    assert_eq!(raw.refusal("UPDATE demo.nothing SET a = 1"), 1146);
    raw.command(byte::STATISTICS, &[]);
    assert!(raw.packet().starts_with(b"Uptime: "));
    let session = raw.row("PROXYSQL INTERNAL SESSION");
    assert!(session.contains(r#""username":"demo""#));
    assert_eq!(raw.refusal("PROXYSQL INTERNAL nonsense"), 1064);
    for code in [0x00, 0x05, 0x08, 0x0a, 0x0d, 0x77] {
        raw.command(code, &[0; 20]);
        assert_eq!(raw.error(), 1047, "{code}");
    }
    raw.command(byte::SET_OPTION, &[0, 0]);
    assert_eq!(raw.packet()[0], 0xfe);
    raw.query("DO 1; DO 2");
    for _ in 0..2 {
        raw.ok();
    }
    raw.command(byte::SET_OPTION, &[1, 0]);
    assert_eq!(raw.packet()[0], 0xfe);
    assert_eq!(raw.refusal("DO 1; DO 2"), 1064, "one statement only again");
    raw.command(byte::FIELD_LIST, b"user\0");
    assert!(raw.until_eof().0 > 3);
    raw.run("USE demo");
    // Commands that are sent before the answer to the one before has come.
    let piped = [
        "DO 1",
        "CREATE TABLE piped (a INT)",
        "INSERT INTO piped VALUES (1)",
    ];
    let commands = piped.map(|sql| command(byte::QUERY, sql.as_bytes()));
    raw.socket.write_all(&commands.concat()).unwrap();
    for _ in 0..3 {
        raw.ok();
    }
    raw.command(byte::QUIT, &[]);
    raw.closed();
}

#[test]
fn oversized_and_malformed_packets_are_refused() {
    let server = MariaDb::start(1, &[]);
    let mut setup = Setup::pool(server.port, 2);
    setup.variables = Variables {
        max_allowed_packet: 100_000,
        connect_timeout_client: Duration::from_millis(500),
        ..setup.variables
    };
    let proxy = setup.start();

    let mut raw = Client::log_in(proxy.port, PLAIN);
    assert_eq!(raw.refusal(&"x".repeat(200_000)), 1153);

    for payload in [
        &[][..],
        b"\x01",
        &[0; 32],
        &[0xff; 60],
        b"GET / HTTP/1.1\r\n\r\n",
    ] {
        let (mut raw, greeting) = Client::connect(("127.0.0.1", proxy.port)).unwrap();
        assert_eq!(greeting.plugin, NATIVE);
        raw.reply(payload).unwrap();
        assert_eq!(raw.error(), 1043, "{payload:?}");
        raw.closed();
    }
    // A packet that announces more than a login may have.
    let (mut raw, _) = Client::connect(("127.0.0.1", proxy.port)).unwrap();
    raw.socket.write_all(&[0xff, 0xff, 0xff, 1]).unwrap();
    raw.closed();
    // A client that says nothing.
    let (mut raw, _) = Client::connect(("127.0.0.1", proxy.port)).unwrap();
    raw.closed();
    // A client that leaves in the middle of a packet.
    let mut raw = Client::log_in(proxy.port, PLAIN);
    raw.socket.write_all(&[50, 0, 0, 0, 3, b'S']).unwrap();
    raw.socket.shutdown(Shutdown::Write).unwrap();
    raw.closed();
}

/// Connections have our ids in every statement that names one, and a client's own `wait_timeout` ends its session.
#[test]
fn ids_and_idle_times_are_the_client_s() {
    let server = MariaDb::start(1, &[]);
    let mut setup = Setup::pool(server.port, 2);
    setup.variables.wait_timeout = Duration::ZERO;
    setup.variables.auto_increment_delay_multiplex_timeout = Duration::from_secs(3600);
    let proxy = setup.start();
    let several = PLAIN | Capabilities::MULTI_STATEMENTS;
    let mut one = Client::log_in(proxy.port, several);
    let mut two = Client::log_in(proxy.port, several);
    let mut ids = Vec::new();
    for sql in [
        "SELECT CONNECTION_ID()",
        "SELECT connection_id() AS x",
        "SELECT connection_id() 'x' FROM DUAL",
    ] {
        ids.push(one.row(sql)[1..].to_owned());
    }
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    for sql in ["KILL CONNECTION_ID()", "DO 1; KILL 1"] {
        assert_eq!(two.refusal(sql), 1235, "{sql}");
    }
    two.run(&format!("KILL HARD CONNECTION {}", ids[0]));
    one.closed();
    for (mut client, seconds) in [(two, 1), (Client::log_in(proxy.port, PLAIN), 0)] {
        client.run(&format!("SET wait_timeout = {seconds}"));
        client.closed();
    }
    // The time in which a session keeps its connection for LAST_INSERT_ID() counts as idle.
    let mut writer = Client::log_in(proxy.port, PLAIN);
    writer.run("CREATE TABLE numbered (id SERIAL)");
    writer.run("SET wait_timeout = 1");
    writer.run("INSERT INTO numbered VALUES ()");
    writer.closed();
}

#[test]
fn a_draining_node_lets_transactions_end() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::pool(server.port, 2).start();
    let [mut idle, mut busy] = Client::several(proxy.port);
    busy.run("BEGIN");
    proxy.plane.begin_drain();
    assert_eq!(idle.error(), 1053);
    idle.closed();
    busy.run("DO 1");
    busy.run("COMMIT");
    assert_eq!(busy.error(), 1053);
    busy.closed();
}

/// The statement with which another client interrupts `client`.
fn kill_query(client: &mut Client) -> String {
    format!("KILL QUERY {}", &client.row("SELECT CONNECTION_ID()")[1..])
}

#[test]
fn kill_query_ends_a_statement_and_nothing_else() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::sharing(server.port).start();
    let [mut one, mut two] = Client::several(proxy.port);
    let kill = kill_query(&mut one);
    // Half a command: there is no statement yet.
    one.socket.write_all(b"\x05\0\0\0\x03D").unwrap();
    two.run(&kill);
    one.socket.write_all(b"O 1").unwrap();
    one.ok();
    // A statement in a transaction.
    for sql in [
        "CREATE TABLE kept (id INT)",
        "BEGIN",
        "INSERT INTO kept VALUES (1)",
    ] {
        one.run(sql);
    }
    one.query("SELECT SLEEP(60)");
    while !server.root("SHOW PROCESSLIST").contains("SLEEP(60)") {}
    // Impatient: neither hits what comes next.
    for _ in 0..2 {
        two.run(&kill);
    }
    one.columns();
    assert_eq!(one.error(), 1317);
    one.run("COMMIT");
    assert_eq!(server.root("SELECT COUNT(*) FROM demo.kept").trim(), "1");
}

#[test]
fn kill_query_costs_no_login_once_the_pool_has_a_second_connection() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::pool(server.port, 2).start();
    let [mut one, mut two] = Client::several(proxy.port);
    let kill = kill_query(&mut one);
    for _ in 0..5 {
        one.query("SELECT SLEEP(60)");
        while !server.root("SHOW PROCESSLIST").contains("SLEEP(60)") {}
        two.run(&kill);
        one.columns();
        assert_eq!(one.error(), 1317);
        // The answer comes only when the KILL is over.
        one.run("DO 1");
    }
    // Two connections were opened, and neither is gone. A login for the KILL alone would be aborted.
    assert_eq!(proxy.plane.stats().pool[0].ok, 2);
    let closes = proxy.plane.connection_closes(Protocol::Mysql);
    assert!(closes.is_empty(), "{closes:?}");
    let aborted = server.root("SHOW GLOBAL STATUS LIKE 'Aborted_clients'");
    assert_eq!(aborted.split_whitespace().last(), Some("0"));
}

#[test]
fn a_connection_whose_kill_is_not_confirmed_is_not_shared() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::pool(server.port, 2).start();
    let [mut one, mut two] = Client::several(proxy.port);
    let kill = kill_query(&mut one);
    one.query("DO SLEEP(60)");
    let sleeper = "SELECT id FROM information_schema.processlist WHERE info = 'DO SLEEP(60)'";
    wait_for("the statement", PATIENCE, || {
        !server.root(sleeper).is_empty()
    });
    let thread = server.root(sleeper);
    // The proxy cannot log in for its KILL.
    let _ = server.root("ALTER USER demo ACCOUNT LOCK");
    two.run(&kill);
    wait_for("a refused login", PATIENCE, || {
        proxy.plane.stats().pool[0].err > 0
    });
    let _ = server.root(&format!("KILL QUERY {thread}"));
    let closes = || proxy.plane.connection_closes(Protocol::Mysql);
    wait_for("the close", PATIENCE, || !closes().is_empty());
    let reasons: Vec<_> = closes().keys().map(|key| key.reason.name()).collect();
    assert_eq!(reasons, ["cancel_pending"]);
}

/// The client has received part of a row, and more data is on the way. The error must come after a
/// whole row.
#[test]
fn kill_query_waits_for_a_client_that_does_not_read() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::sharing(server.port).start();
    let [mut one, mut two] = Client::several(proxy.port);
    let kill = kill_query(&mut one);
    one.query("SELECT REPEAT('r', 100000) FROM seq_1_to_100000");
    while !is_blocked_writing(&server) {}
    two.run(&kill);
    one.columns();
    let error = std::iter::repeat_with(|| one.packet())
        .find(|payload| !payload.ends_with(b"rrr"))
        .expect("an error comes");
    assert_eq!(
        (error[0], u16::from_le_bytes([error[1], error[2]])),
        (0xff, 1317)
    );
    one.run("DO 1");
}

/// The client keeps the connection for possible state of a CALL, and releases the connection while
/// the next command is still arriving.
#[test]
fn a_slow_command_outlives_what_its_connection_is_kept_for() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::sharing(server.port).start();
    let [mut slow, mut other] = Client::several(proxy.port);
    for sql in ["CREATE PROCEDURE nothing() DO 0", "CALL nothing()"] {
        slow.run(sql);
    }
    slow.socket.write_all(b"\x05\0\0\0\x03D").unwrap();
    other.run("DO 1");
    slow.socket.write_all(b"O 1").unwrap();
    slow.ok();
}

#[test]
fn kill_query_before_a_statement_is_sent_loses_nothing() {
    let server = MariaDb::start(1, &[]);
    let proxy = Setup::sharing(server.port).start();
    let [mut one, mut two] = Client::several(proxy.port);
    for sql in [
        "CREATE TABLE locked (id INT)",
        "INSERT INTO locked VALUES (1)",
        "CREATE TABLE kept (id INT AUTO_INCREMENT PRIMARY KEY)",
        "CREATE PROCEDURE adds() INSERT INTO kept VALUES (NULL)",
    ] {
        one.run(sql);
    }
    let kill = kill_query(&mut one);
    let statement = one.prepare("SELECT SLEEP(60) FROM locked").statement;
    let transaction = (&["BEGIN", "INSERT INTO kept VALUES (1)"][..], "COMMIT");
    for (before, after) in [
        transaction,
        (
            &["CALL adds()"],
            "INSERT INTO kept VALUES (LAST_INSERT_ID() + 1)",
        ),
    ] {
        // The statement must be prepared again, because the connection that knew the statement is
        // gone.
        end_connections(&server);
        for sql in before {
            one.run(sql);
        }
        let mut locker = Client::log_in(server.port, PLAIN);
        locker.run("LOCK TABLES locked WRITE");
        one.execute(statement, 0, &[]);
        while !server.root("SHOW PROCESSLIST").contains("metadata lock") {}
        two.run(&kill);
        locker.run("UNLOCK TABLES");
        // The error comes instead of the columns, or after the columns.
        let error = std::iter::repeat_with(|| one.packet())
            .find(|payload| payload[0] == 0xff)
            .expect("an error comes");
        assert_eq!(u16::from_le_bytes([error[1], error[2]]), 1317);
        one.run(after);
    }
    assert_eq!(server.root("SELECT COUNT(*) FROM demo.kept").trim(), "3");
}
