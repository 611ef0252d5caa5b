//! A server that other programs have filled: open sessions go on, and the catalog is read on their
//! connections.

use std::time::Duration;

use mysql_async::Conn;
use quorumsql_config::Protocol;
use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wait::{Polling, equal, eventually};

use crate::fixtures::{block_on, mysql_login};
use crate::isolation::direct;
use crate::support::{Proxy, Setup, run, text};

const POLLING: Polling = Polling::every_ms(20, Duration::from_secs(20));

/// Has two sessions of `proxy` run `sql` in turn, until the schema `demo` has this verdict.
async fn run_until(proxy: &Proxy, clients: &mut [Conn; 2], sql: &str, verdict: &str) {
    let has_verdict = async || {
        for client in &mut *clients {
            run(client, &[sql]).await;
        }
        let mut rows = proxy.plane.sharing(Protocol::Mysql).into_iter();
        let found = rows
            .find(|row| row.database == "demo")
            .map(|row| row.verdict);
        assert_ne!(found, Some("not verified"));
        equal(found, Some(verdict))
    };
    eventually("the verdict", POLLING, has_verdict).await;
}

#[test]
fn open_sessions_need_no_login_for_a_new_verdict() {
    let server = MariaDb::start(1, &[]);
    let _created = server.root(
        "CREATE TABLE demo.visits (n INT); CREATE TABLE demo.notes (n INT);
         GRANT TRIGGER, SELECT, SHOW VIEW ON *.* TO monitor@'%';
         CREATE USER owner@'%' IDENTIFIED BY 'owner'; GRANT ALL ON demo.* TO owner@'%';
         CREATE USER guest@'%' IDENTIFIED BY 'guest'; GRANT SELECT ON demo.* TO guest@'%'",
    );
    block_on(async {
        let start = async |name: &str| {
            let setup = Setup {
                threads: 2,
                users: vec![(name.into(), name.into())],
                ..Setup::pool(server.port, 5)
            };
            let proxy = setup.start();
            let login = async || Conn::new(proxy.login_options(name, name)).await.unwrap();
            let clients = [login().await, login().await];
            (proxy, clients)
        };
        let (of_owner, mut owners) = start("owner").await;
        let (of_guest, mut guests) = start("guest").await;
        let write = "INSERT INTO visits VALUES (1)";
        let read = "SELECT 1 FROM visits";
        for owner in &mut owners {
            run(owner, &["SET sql_select_limit = 1"]).await;
        }
        run_until(&of_owner, &mut owners, write, "shared").await;
        run_until(&of_guest, &mut guests, read, "shared").await;

        let mut admin = direct(server.port).await;
        let mut others = Vec::new();
        for _ in 0..11 {
            let login = mysql_login(server.port, "guest", "guest");
            others.push(Conn::new(login).await.unwrap());
        }
        let fill = [
            "SET GLOBAL max_connections = 10",
            "KILL USER monitor",
            "CREATE TRIGGER demo.counts BEFORE INSERT ON demo.notes FOR EACH ROW SET @n = 1",
        ];
        run(&mut admin, &fill).await;
        // The stricter verdict makes the open connections unfit until they are reset.
        run_until(&of_owner, &mut owners, write, "kept after a write").await;
        for owner in &mut owners {
            run(owner, &[write]).await;
            assert_eq!(text(owner, "SELECT @@sql_select_limit").await, "1");
        }
        // An account that cannot see the trigger proves nothing.
        run_until(&of_guest, &mut guests, read, "outdated").await;
    });
}
