//! A schema is `shared` only if an account certainly sees the schema's stored code.

use std::time::Instant;

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, OptsBuilder};
use quorumsql_config::Protocol;
use quorumsql_harness::wait::{PATIENCE, wait_for};
use quorumsql_servers::backend::mysql::Product;
use quorumsql_servers::sharing::SharingRow;

use crate::isolation::{close, direct};
use crate::support::{Proxy, Setup, run, text};

const ANEW: &str = "DROP USER IF EXISTS app, app@'127.%', app@'127._%', ''@'%'; \
    DROP ROLE IF EXISTS clerk; \
    DROP DATABASE IF EXISTS shop; DROP DATABASE IF EXISTS vault; \
    CREATE USER app IDENTIFIED BY 'app'; CREATE ROLE clerk; \
    CREATE DATABASE shop; CREATE TABLE shop.t (a INT); CREATE DATABASE vault; CREATE TABLE vault.t (a INT)";

/// The only product for a case if there is one, the set-up, and whether `shop` is verified.
const CASES: [(Option<Product>, &str, bool); 14] = [
    (None, "GRANT ALL ON shop.* TO app", true),
    (
        None,
        "GRANT ALL ON shop.* TO app; GRANT SELECT ON `%`.* TO app",
        true,
    ),
    (
        Some(Product::Mariadb),
        "GRANT ALL ON `s%`.* TO app; GRANT TRIGGER ON `sh_p`.* TO app",
        true,
    ),
    (
        None,
        "GRANT ALL ON `shop%`.* TO app; GRANT SELECT ON shop.* TO app",
        false,
    ),
    (
        None,
        "GRANT ALL ON `s%`.* TO app; GRANT SELECT, INSERT, UPDATE, REFERENCES ON `sho%`.* TO app",
        false,
    ),
    (None, "GRANT ALL ON shop.t TO app", false),
    (
        None,
        "GRANT SELECT ON shop.* TO app; GRANT ALL ON shop.* TO clerk; GRANT clerk TO app",
        false,
    ),
    // SHOW GRANTS does not list the grant that the server applies.
    (
        None,
        "CREATE USER ''@'%'; GRANT ALL ON `s%`.* TO app; GRANT SELECT ON shop.* TO ''@'%'",
        false,
    ),
    (
        None,
        "GRANT ALL ON shop.* TO app; CREATE VIEW shop.v AS SELECT x.a FROM shop.t x",
        true,
    ),
    (
        None,
        "GRANT ALL ON shop.* TO app; CREATE VIEW shop.v AS SELECT a FROM vault.t",
        false,
    ),
    (
        None,
        "GRANT ALL ON shop.* TO app; GRANT SELECT ON vault.* TO app; \
         CREATE TRIGGER shop.g AFTER INSERT ON shop.t FOR EACH ROW DELETE FROM vault.t",
        false,
    ),
    (
        Some(Product::Mariadb),
        "GRANT SELECT ON shop.* TO app; GRANT TRIGGER ON shop.* TO clerk; GRANT clerk TO app; SET DEFAULT ROLE clerk FOR app",
        true,
    ),
    (
        Some(Product::Mysql),
        "SET GLOBAL partial_revokes = ON; GRANT ALL ON shop.* TO app",
        true,
    ),
    (
        Some(Product::Mysql),
        "GRANT TRIGGER ON `shop%`.* TO app; GRANT SELECT ON shop.t TO app",
        false,
    ),
];

pub(super) async fn check(server: u16, product: Product) {
    let mut admin = direct(server).await;
    for (only, grants, is_verified) in CASES {
        if only.is_some_and(|only| only != product) {
            continue;
        }
        run(
            &mut admin,
            &Vec::from_iter(ANEW.split("; ").chain(grants.split("; "))),
        )
        .await;
        let (proxy, client) = client_of_shop(server).await;
        let row = row(&proxy).unwrap();
        let expected = if is_verified {
            "shared"
        } else {
            "not verified"
        };
        assert_eq!(row.verdict, expected, "{grants}: {row:?}");
        assert_eq!(
            row.problem.is_some_and(|text| text.contains("GRANT")),
            !is_verified
        );
        close(client).await;
    }

    // The verdict ends with the account's access, although the monitor can still poll.
    run(&mut admin, &["GRANT ALL ON shop.* TO app"]).await;
    let (proxy, client) = client_of_shop(server).await;
    run(
        &mut admin,
        &[
            "ALTER USER app ACCOUNT LOCK",
            "CREATE VIEW shop.v AS SELECT 1",
        ],
    )
    .await;
    wait_for("a refusal", PATIENCE, || {
        row(&proxy).filter(|row| row.verdict == "outdated")
    });
    close(client).await;
    close(admin).await;
}

/// The set-ups in which the server applies a grant with all but TRIGGER and EXECUTE, which SHOW GRANTS
/// does not list.
const OVERRIDDEN: [&str; 2] = [
    "CREATE USER ''@'%'; GRANT ALL ON `sho_`.* TO app; GRANT {data} ON shop.* TO ''@'%'",
    "CREATE USER app@'127.%' IDENTIFIED BY 'app', app@'127._%' IDENTIFIED BY 'app'; \
     GRANT ALL ON `sho_`.* TO {own}; GRANT {data} ON shop.* TO {other}",
];
const DATA: &str = "SELECT, INSERT, UPDATE, DELETE, REFERENCES, SHOW VIEW";
const REMEMBERS: &str =
    "CREATE TRIGGER shop.g AFTER INSERT ON shop.t FOR EACH ROW SELECT NEW.a INTO @last";
const TRIGGERS: &str = "SELECT count(*) FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = 'shop' AND ACTION_STATEMENT <> ''";

pub(super) async fn an_overridden_grant_leaks_nothing(server: u16, product: Product) {
    let mut admin = direct(server).await;
    // MariaDB ranks hosts by their whole pattern.
    for setup in &OVERRIDDEN[..1 + usize::from(product == Product::Mysql)] {
        run(&mut admin, &Vec::from_iter(ANEW.split("; "))).await;
        let (users, grants) = setup.split_once("; ").unwrap();
        run(&mut admin, &[users, REMEMBERS]).await;
        // The order of equal hosts is not defined.
        let mut hosts = ["app@'127.%'", "app@'127._%'"];
        if ask_as_app(server, "SELECT CURRENT_USER()")
            .await
            .contains('_')
        {
            hosts.reverse();
        }
        let grants = (grants.replace("{data}", DATA))
            .replace("{own}", hosts[0])
            .replace("{other}", hosts[1]);
        run(&mut admin, &Vec::from_iter(grants.split("; "))).await;
        assert_eq!(ask_as_app(server, TRIGGERS).await, "0", "{setup}");

        let (proxy, mut writer) = client_of_shop(server).await;
        let login = proxy.quiet_options("app").db_name(Some("shop"));
        let mut other = Conn::new(login).await.unwrap();
        run(&mut writer, &["INSERT INTO t VALUES (7)"]).await;
        assert_eq!(text(&mut other, "SELECT @last").await, "NULL", "{setup}");

        let problem = row(&proxy).unwrap().problem.unwrap();
        let (_, cure) = problem.split_once(": ").unwrap();
        run(&mut admin, &[cure]).await;
        let limit = Instant::now() + PATIENCE;
        while row(&proxy).unwrap().verdict != "kept after a write" {
            assert!(Instant::now() < limit, "{:?}", row(&proxy));
            writer.query_drop("SELECT 1").await.unwrap();
        }
        assert_eq!(row(&proxy).unwrap().problem, None);
        let undo = cure.replace("GRANT", "REVOKE").replace(" TO ", " FROM ");
        run(&mut admin, &[&undo]).await;
        close(writer).await;
        close(other).await;
    }

    // No other account overrides an exact name that is granted for any host.
    let rivals = format!(
        "{ANEW}; CREATE USER ''@'%'; GRANT ALL ON shop.* TO app; \
         GRANT {DATA} ON shop.* TO ''@'%'; {REMEMBERS}"
    );
    run(&mut admin, &Vec::from_iter(rivals.split("; "))).await;
    assert_eq!(ask_as_app(server, TRIGGERS).await, "1");
    close(admin).await;
}

pub(super) async fn a_grant_that_may_be_overridden_pins_nobody(server: u16) {
    let mut admin = direct(server).await;
    run(&mut admin, &Vec::from_iter(ANEW.split("; "))).await;
    let objects = [
        "RENAME USER app TO app@'127.%'",
        "GRANT ALL ON shop.* TO app@'127.%'",
        "CREATE VIEW shop.v AS SELECT count(*) FROM shop.t",
        "CREATE DEFINER = app@'127.%' PROCEDURE shop.adds(n INT) BEGIN DECLARE m INT; SET m = n; INSERT INTO t VALUES (m); END",
        "CREATE TRIGGER shop.g BEFORE INSERT ON shop.t FOR EACH ROW SET NEW.a = abs(NEW.a)",
    ];
    run(&mut admin, &objects).await;
    let (proxy, first) = client_of_shop(server).await;
    let login = proxy.quiet_options("app").db_name(Some("shop"));
    let mut clients = [first, Conn::new(login).await.unwrap()];
    // The pool has one connection.
    for turn in [0, 1, 0, 1] {
        let statements = ["CALL adds(1)", "INSERT INTO t VALUES (2)"];
        run(&mut clients[turn], &statements).await;
    }
    assert_eq!(text(&mut clients[0], "SELECT * FROM v").await, "8");
    for client in clients {
        close(client).await;
    }
    close(admin).await;
}

/// The answer on a direct connection.
async fn ask_as_app(server: u16, sql: &str) -> String {
    let login = (OptsBuilder::default().ip_or_hostname("127.0.0.1"))
        .tcp_port(server)
        .prefer_socket(false)
        .user(Some("app"))
        .pass(Some("app"));
    let mut client = Conn::new(login).await.unwrap();
    let answer = text(&mut client, sql).await;
    close(client).await;
    answer
}

/// A new data plane that has read the catalog for `app`.
async fn client_of_shop(server: u16) -> (Proxy, Conn) {
    let setup = Setup {
        users: vec![("app".into(), "app".into())],
        ..Setup::sharing(server)
    };
    let proxy = setup.start();
    let login = proxy.quiet_options("app").db_name(Some("shop"));
    let mut client = Conn::new(login).await.unwrap();
    while row(&proxy).is_none() {
        client.query_drop("SELECT 1").await.unwrap();
    }
    (proxy, client)
}

fn row(proxy: &Proxy) -> Option<SharingRow> {
    let mut rows = proxy.plane.sharing(Protocol::Mysql).into_iter();
    rows.find(|row| row.database == "shop")
}
