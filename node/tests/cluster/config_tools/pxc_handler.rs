//! The statements of `pxc_scheduler_handler`, in the same order.

use futures::future::join_all;
use mysql_async::Conn;
use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::Demo;

use crate::support::{admin, execute, shows, text};

const PUBLISH: [&str; 2] = [
    "LOAD proxysql servers to RUN ",
    "save proxysql servers to disk ",
];

/// A handler that has found the lock free.
struct Handler {
    conn: Conn,
    host: String,
    members: Vec<Vec<String>>,
}

impl Handler {
    async fn look(host: String) -> Self {
        let mut conn = admin(&host).await;
        execute(&mut conn, &["SET CONNECTION read_level = 'linearizable'"]).await;
        let members = text(&mut conn, "select weight,hostname,port,comment from runtime_proxysql_servers order by weight desc").await;
        assert!(
            members.len() == 3 && members.iter().all(|row| row[3].is_empty()),
            "{members:?}"
        );
        Self {
            conn,
            host,
            members,
        }
    }

    /// Writes the lock into the handler's own row, and writes the other rows back as they were
    /// read.
    async fn lock(&mut self) -> bool {
        execute(&mut self.conn, &["START TRANSACTION"]).await;
        for row in &self.members {
            let comment = if row[1] == self.host {
                " #LOCK_10_HG_100_W_HG_101_R_1_LOCK#"
            } else {
                &row[3]
            };
            let update = format!(
                "update proxysql_servers set comment ='{comment}' where hostname='{}' and port= {}",
                row[1], row[2]
            );
            execute(&mut self.conn, &[&update]).await;
        }
        match self.conn.query_drop("COMMIT").await {
            Ok(()) => true,
            Err(mysql_async::Error::Server(error)) if error.code == 1213 => false,
            Err(error) => panic!("{error}"),
        }
    }
}

pub(super) async fn one_of_three_takes_the_lock(demo: &Demo) {
    for round in 0..6 {
        let mut handlers = join_all((1..=3).map(|node| Handler::look(demo.host(node)))).await;
        let won = join_all(handlers.iter_mut().map(Handler::lock)).await;
        let winners: Vec<usize> = (0..3).filter(|at| won[*at]).collect();
        let [winner] = winners[..] else {
            panic!("round {round}: {won:?}")
        };
        // Between the winner's COMMIT and LOAD, the lock still looks free.
        let mut late = Handler::look(demo.host((winner + 1) % 3 + 1)).await;
        assert!(!late.lock().await, "round {round}");
        execute(&mut handlers[winner].conn, &PUBLISH).await;
        let holders =
            "SELECT group_concat(hostname) FROM runtime_proxysql_servers WHERE comment <> ''";
        shows(&mut late.conn, holders, &handlers[winner].host).await;
        execute(
            &mut late.conn,
            &["UPDATE proxysql_servers SET comment = ''", PUBLISH[0]],
        )
        .await;
    }
}

pub(super) async fn moves_a_writer(demo: &Demo) {
    let mut conn = admin(&demo.host(2)).await;
    let mut other = admin(&demo.host(3)).await;
    let publish = ["LOAD mysql servers to RUN ", "SAVE mysql servers to DISK "];
    let setup = "INSERT INTO mysql_servers (hostgroup_id, hostname, port) \
                 SELECT iif(hostgroup_id = 10, 100, 8100), hostname, port FROM mysql_servers WHERE hostgroup_id IN (10, 20)";
    execute(&mut conn, &[setup, publish[0]]).await;
    assert!(
        text(&mut conn, "SHOW GLOBAL VARIABLES")
            .await
            .iter()
            .any(|row| row == &["mysql-monitor_password", "monitor"])
    );
    let servers = " select b.*, c.ConnUsed from stats_mysql_connection_pool c left JOIN runtime_mysql_servers b ON c.hostgroup=b.hostgroup_id \
                   and c.srv_host=b.hostname and c.srv_port = b.port where hostgroup_id in (100,8100) order by hostgroup,srv_host desc;";
    let servers = text(&mut conn, servers).await;
    assert_eq!(
        servers.iter().map(Vec::len).collect::<Vec<_>>(),
        [13; 3],
        "it scans the columns by position"
    );
    let port = &servers[1][2];
    let state = "100_W_101_R_retry_up=0;100_W_101_R_retry_down=1;";
    let insert = format!(
        "INSERT INTO mysql_servers VALUES(100,'{}',{port},0,'ONLINE',999,0,2000,0,0,0,'{state}')",
        servers[1][1]
    );
    execute(
        &mut conn,
        &[
            "START TRANSACTION",
            " UPDATE mysql_servers SET hostgroup_id=9100 WHERE hostgroup_id=100",
            &insert,
            "COMMIT",
        ],
    )
    .await;
    execute(&mut conn, &publish).await;
    let writers = "SELECT group_concat(port || ' ' || comment) FROM runtime_mysql_servers WHERE hostgroup_id = 100";
    shows(&mut other, writers, &format!("{port} {state}")).await;
}
