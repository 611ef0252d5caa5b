//! A schema is `shared` only if an account certainly sees the schema's stored code.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_config::Protocol;
use quorumsql_harness::wait::{PATIENCE, wait_for};
use quorumsql_servers::backend::mysql::Product;
use quorumsql_servers::sharing::SharingRow;

use crate::isolation::{close, direct};
use crate::support::{Proxy, Setup, run};

const ANEW: &str = "DROP USER IF EXISTS app, ''@'%'; DROP ROLE IF EXISTS clerk; \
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
        None,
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
