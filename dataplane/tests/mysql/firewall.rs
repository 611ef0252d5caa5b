//! The firewall and the commands that have no SQL text. `node/tests/rules` has the statements.

use std::sync::Arc;
use std::time::Duration;

use mysql_async::Conn;
use quorumsql_config::whitelist::{Entry, Whitelist};
use quorumsql_config::{Protocol, ProtocolConfig, RuntimeConfig, RuntimeState};
use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wire::mysql::{Client, PLAIN};
use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::sql::{Dialect, ScanOptions, StatementFacts, scan_mysql, strict_digest};

use crate::fixtures::{ShownTexts, mysql_login};
use crate::support::{Proxy, Setup, error, run, text};

#[test]
fn commands_that_read_or_kill_must_be_listed() {
    let server = MariaDb::start(1, &[]);
    let mut setup = Setup::sharing(server.port);
    setup.variables.firewall_enabled = true;
    let proxy = setup.start();
    let mut raw = Client::log_in(proxy.port, PLAIN);
    for (command, body) in [
        (byte::FIELD_LIST, &b"t\0"[..]),
        (byte::PROCESS_KILL, b"\x01\0\0\0"),
        (byte::QUERY, b"KILL 1"),
    ] {
        raw.command(command, body);
        assert_eq!(raw.error(), 1148, "command {command}");
    }
    for (command, body) in [
        (byte::PING, &b""[..]),
        (byte::INIT_DB, b"demo"),
        (byte::QUERY, b"ROLLBACK"),
        (byte::RESET_CONNECTION, b""),
    ] {
        raw.command(command, body);
        raw.ok();
    }
}

/// The firewall's digest of `sql` under `ANSI_QUOTES`.
fn ansi_digest(sql: &str) -> u64 {
    let options = ScanOptions {
        ansi_quotes: true,
        ..ScanOptions::MYSQL
    };
    let mut facts = StatementFacts::new();
    scan_mysql(sql.as_bytes(), &options, &mut facts);
    strict_digest(sql.as_bytes(), Dialect::Mysql, &options, &facts)
}

/// A proxy whose firewall allows only these statements.
fn allowing(server: u16, texts: &[&str]) -> Proxy {
    let mut setup = Setup::pool(server, 2);
    setup.variables.firewall_enabled = true;
    let proxy = setup.start();
    let entry = |text: &&str| Entry {
        user: "demo".into(),
        client_address: String::new(),
        schema: "demo".into(),
        flag: 0,
        digest: ansi_digest(text),
    };
    let (whitelist, _) = Whitelist::new(Vec::new(), texts.iter().map(entry).collect());
    change(&proxy, |side| side.firewall = Arc::new(whitelist));
    proxy
}

fn change(proxy: &Proxy, edit: impl FnOnce(&mut ProtocolConfig)) {
    let mut config = RuntimeConfig::clone(&proxy.plane.config());
    edit(Arc::make_mut(&mut config.mysql));
    config.index += 1;
    proxy.plane.swap(RuntimeState {
        config: Arc::new(config),
        placement: proxy.plane.placement(),
    });
}

/// The servers' default is `ANSI_QUOTES`, but a statement without a connection cannot confirm that.
async fn a_statement_that_gets_no_connection_shows_no_name(server: u16) {
    let proxy = allowing(server, &["BEGIN", "SELECT 1", r#"SELECT "secret""#]);
    let connect = async || Conn::new(proxy.quiet_options("demo")).await.unwrap();
    let mut holders = [connect().await, connect().await];
    for holder in &mut holders {
        run(holder, &["BEGIN", "SELECT 1"]).await;
    }
    change(&proxy, |side| {
        Arc::make_mut(&mut side.variables).connect_timeout_server_max = Duration::from_secs(1);
    });
    let mut client = connect().await;
    let mut shown = ShownTexts::of(&proxy.plane, Protocol::Mysql);
    assert_eq!(error(&mut client, r#"SELECT "secret""#).await, 9001);
    let texts = shown.after_errors(1).await;
    assert!(!texts.contains("secret"), "{texts}");
}

/// No monitor runs, so the first client is greeted with a guess.
#[has_steps]
pub(crate) async fn the_whitelist_holds_under_a_default_that_changes(server: u16) {
    const NAME: &str = r#"SELECT "hidden" FROM (SELECT 1 AS hidden) t"#;
    const LISTED: [&str; 4] = [
        "SELECT 'value' FROM (SELECT 1 AS hidden) t",
        r#"SELECT "listed" FROM (SELECT 1 AS listed) t"#,
        r#"SELECT "value""#,
        "BEGIN",
    ];
    let mut admin = Conn::new(mysql_login(server, "demo", "demo"))
        .await
        .unwrap();
    run(&mut admin, &["SET GLOBAL sql_mode = ANSI_QUOTES"]).await;
    step!(a_statement_that_gets_no_connection_shows_no_name(server).await);
    let proxy = allowing(server, &LISTED);
    let connect = async || Conn::new(proxy.quiet_options("demo")).await.unwrap();
    let mut first = connect().await;
    // As a value, the name would be listed.
    assert_eq!(error(&mut first, NAME).await, 1105);
    assert_eq!(error(&mut first, NAME).await, 1148);
    let listed = r#"SELECT "listed" FROM (SELECT 7 AS listed) t"#;
    assert_eq!(text(&mut first, listed).await, "7");
    // The next client needs a new connection.
    run(&mut first, &["BEGIN", listed]).await;

    let mut client = connect().await;
    run(&mut admin, &["SET GLOBAL sql_mode = DEFAULT"]).await;
    let mut shown = ShownTexts::of(&proxy.plane, Protocol::Mysql);
    assert_eq!(error(&mut client, r#"SELECT "secret""#).await, 1148);
    assert_eq!(error(&mut client, r#"SELECT "value""#).await, 1105);
    let texts = shown.after_errors(2).await;
    assert!(texts.contains(r#"SELECT "...""#), "{texts}");
    assert!(
        !texts.contains("secret") && !texts.contains("value"),
        "{texts}"
    );
}
