//! Sessions with named locks, and the ids by which servers know them. Steps of the test of KILL.

use mysql_async::prelude::Queryable;
use mysql_async::{Conn, Value};
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::servers::MariaDb;
use quorumsql_harness::wait::PATIENCE;

use super::kill::code;
use super::support::{MYSQL, admin, eventually, execute, mysql, one, text, try_mysql};

const OWN_ID: &str = "select /* gh-ost */ connection_id()";

async fn kill(killer: &mut Conn, id: impl std::fmt::Display) -> Result<(), u16> {
    killer.query_drop(format!("KILL {id}")).await.map_err(code)
}

async fn is_pinned(client: &mut Conn) -> bool {
    one(client, "PROXYSQL INTERNAL SESSION")
        .await
        .contains(r#""MultiplexDisabled":true"#)
}

/// The checks of gh-ost's cut-over, from another node.
pub(super) async fn ids_agree_and_kill_takes_them(demo: &Demo) {
    let mut holder = mysql(&demo.host(1)).await;
    let mut other = mysql(&demo.host(2)).await;
    execute(&mut holder, &["START TRANSACTION"]).await;
    let former = one(&mut holder, OWN_ID).await;
    execute(&mut holder, &["COMMIT"]).await;
    assert_eq!(one(&mut holder, OWN_ID).await, holder.id().to_string());
    assert_eq!(kill(&mut other, former).await, Err(1094), "nobody holds it");

    execute(&mut holder, &["START TRANSACTION"]).await;
    let id = one(&mut holder, OWN_ID).await;
    execute(&mut holder, &["SELECT GET_LOCK('cut-over', 0)", "COMMIT"]).await;
    assert_eq!(one(&mut holder, "SELECT ROW_COUNT()").await, "0");
    assert_eq!(one(&mut holder, OWN_ID).await, id);
    assert_eq!(one(&mut other, "SELECT IS_USED_LOCK('cut-over')").await, id);
    for list in [
        "SHOW PROCESSLIST",
        "SELECT id FROM information_schema.processlist",
    ] {
        assert!(
            text(&mut holder, list).await.iter().any(|row| row[0] == id),
            "{list}"
        );
    }
    let guest = try_mysql(&demo.host(3), MYSQL, "guest", "guest", None).await;
    assert_eq!(kill(&mut guest.expect("a login"), &id).await, Err(1095));
    assert_eq!(kill(&mut other, &id).await, Ok(()));
    assert!(holder.ping().await.is_err());
    assert_eq!(
        one(&mut other, "SELECT GET_LOCK('cut-over', 60)").await,
        "1"
    );
}

pub(super) async fn only_a_lock_keeps_the_connection(demo: &Demo) {
    let mut holder = mysql(&demo.host(1)).await;
    let mut other = mysql(&demo.host(1)).await;
    for (name, value) in [
        ("?", Value::from("job")),
        ("?", Value::from(r"App\Jobs\Zoë's")),
        ("MD5(CONCAT(DATABASE(), ?))", Value::from(-7)),
    ] {
        let take = format!("DO GET_LOCK({name}, 0)");
        let release = format!("DO RELEASE_LOCK({name})");
        for sql in [&take, &take, &release] {
            for client in [&mut holder, &mut other] {
                client.exec_drop(sql, (&value,)).await.expect(sql);
            }
            assert!(is_pinned(&mut holder).await, "{sql} {value:?}");
            assert!(!is_pinned(&mut other).await, "{sql} {value:?}");
        }
        holder.exec_drop(&release, (&value,)).await.expect(&release);
        assert!(!is_pinned(&mut holder).await, "{name} {value:?}");
    }
    execute(&mut holder, &["DO GET_LOCK('job', 0)"]).await;
    execute(&mut other, &["SELECT GET_LOCK('job', 0), 1/0"]).await;
    assert_eq!(text(&mut other, "SHOW WARNINGS").await.len(), 1);
    assert!(!is_pinned(&mut other).await);
}

pub(super) async fn an_id_of_two_servers_is_refused(demo: &Demo) {
    let second = MariaDb::start(2, &[]);
    let row = format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (30, '127.0.0.1', {})",
        second.port
    );
    let load = "LOAD MYSQL SERVERS TO RUNTIME WAIT ALL 60000";
    execute(&mut admin(&demo.host(1)).await, &[&row, load]).await;
    // No later session gets a connection that has told its id in this way.
    let hold = async |at: usize| {
        let mut client = mysql(&demo.host(at + 1)).await;
        let sql = format!(
            "/* hostgroup={} */ SELECT CONNECTION_ID() + 0",
            [10, 30][at]
        );
        let id: u32 = one(&mut client, &sql).await.parse().expect("a number");
        (id, client)
    };
    let mut holders = [hold(0).await, hold(1).await];
    eventually("both servers to give the same id", PATIENCE, async || {
        let lower = usize::from(holders[1].0 < holders[0].0);
        holders[lower] = hold(lower).await;
        holders[0].0 == holders[1].0
    })
    .await;
    let mut killer = mysql(&demo.host(3)).await;
    assert_eq!(kill(&mut killer, holders[0].0).await, Err(1235));
    for (_, mut holder) in holders {
        holder.ping().await.expect("the session goes on");
        assert_eq!(kill(&mut killer, holder.id()).await, Ok(()));
    }
}
