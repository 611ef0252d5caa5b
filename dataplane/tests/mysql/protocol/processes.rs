//! SHOW PROCESSLIST, KILL and `CONNECTION_ID()` speak of the same ids.

use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_harness::servers::MariaDb;

use crate::fixtures::block_on;
use crate::support::{Setup, error, run, text};

/// Id and statement of each row.
async fn processes(client: &mut Conn) -> Vec<(u32, Option<String>)> {
    client
        .query_map("show processlist", |row: mysql_async::Row| {
            (row.get("Id").unwrap(), row.get("Info").unwrap())
        })
        .await
        .unwrap()
}

#[test]
fn the_process_list_has_the_ids_that_kill_takes() {
    let server = MariaDb::start(1, &[]);
    let _quiet = server.root("CREATE USER guest IDENTIFIED BY 'guest'; GRANT ALL ON demo.* TO guest; CREATE TABLE demo.ran (a INT)");
    let proxy = Setup {
        connections: 9,
        threads: 2,
        users: vec![("guest".into(), "guest".into())],
        ..Setup::sharing(server.port)
    }
    .start();
    block_on(async {
        let mut own = proxy.client().await;
        let mut busy = proxy.client().await;
        let mut idle = proxy.client().await;
        let guest = proxy.login("guest", "guest").await.unwrap();
        let ids = [own.id(), busy.id(), idle.id()];
        assert_eq!(
            own.exec_first("SELECT CONNECTION_ID()", ()).await.unwrap(),
            Some(ids[0])
        );
        let sleeping =
            tokio::spawn(async move { busy.query_drop("SELECT SLEEP(60), 'secret'").await });
        let mut expected = [
            (ids[0], Some("show processlist".to_owned())),
            (ids[1], Some("SELECT SLEEP(?),?".into())),
            (ids[2], None),
        ];
        expected.sort();
        while processes(&mut own)
            .await
            .iter()
            .filter(|(_, info)| info.is_some())
            .count()
            < 2
        {}
        assert_eq!(processes(&mut own).await, expected);

        for (victim, code) in [(guest.id(), 1095), (1, 1094), (ids[0], 1317)] {
            assert_eq!(
                error(
                    &mut own,
                    &format!("KILL QUERY {victim}; INSERT INTO ran VALUES (1)")
                )
                .await,
                code
            );
        }
        run(
            &mut own,
            &[&format!(
                "KILL {}; KILL {}; INSERT INTO ran VALUES (2); SELECT 1",
                ids[1], ids[2]
            )],
        )
        .await;
        assert_eq!(text(&mut own, "SELECT GROUP_CONCAT(a) FROM ran").await, "2");
        assert!(sleeping.await.unwrap().is_err() && idle.ping().await.is_err());
        // Another worker may close the socket before removing the session from the process list.
        let only_own = async { while processes(&mut own).await.len() != 1 {} };
        tokio::time::timeout(std::time::Duration::from_secs(30), only_own)
            .await
            .expect("killed sessions leave the list");
    });
}
