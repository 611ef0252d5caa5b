//! One trouble at a time, beside a crowd of short reads.

use std::pin::pin;

use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::wait::{PATIENCE, equal, eventually};
use quorumsql_harness::wire::mysql::{Client as MysqlConnection, Login};
use quorumsql_harness::wire::pgsql::Connection as PgsqlConnection;
use tokio_postgres::types::Type;

use crate::crowd::{Crowd, POLLING};
use crate::lab::{FILE_LENGTH, ITEMS, LOCKED, Lab, Proxy};
use crate::relay::{Relay, offsets};

/// Repeats `read` until one of the digest with `alias` has followed another.
async fn repeat_until_pipelined(proxy: &Proxy, alias: &str, mut read: impl AsyncFnMut()) {
    eventually(alias, POLLING, async || {
        read().await;
        proxy.pipelined(alias).await > 0
    })
    .await;
}

pub(crate) async fn every_form_of_a_read_is_pipelined_and_counted(lab: &Lab) {
    let proxy = &lab.proxy(2);
    let mut answers = 0;
    Crowd::beside(proxy, async |crowd| {
        let mut client = proxy.client().await;
        let sql = "SELECT name FROM items AS prepared WHERE id = ?";
        let statement = client.prepare(sql).await.unwrap();
        repeat_until_pipelined(proxy, "prepared", async || {
            assert_eq!(client.execute(&statement, &[7]).await.unwrap(), [["name7"]]);
        })
        .await;
        if let Client::Pgsql(client) = &client {
            let sql = "SELECT name FROM items AS unnamed WHERE id = $1";
            repeat_until_pipelined(proxy, "unnamed", async || {
                let rows = client.query_typed(sql, &[(&8_i64, Type::INT8)]).await;
                assert_eq!(rows.unwrap()[0].get::<_, &str>(0), "name8");
            })
            .await;
            eventually(
                "reads that reuse a plan in a pipeline",
                POLLING,
                async || {
                    let digests = proxy.plane.digests(proxy.protocol, false).await;
                    (digests.iter()).any(|row| row.plan_reuses + row.pipelined > row.count + 20)
                },
            )
            .await;
        }
        eventually("sessions that share a connection", POLLING, async || {
            let sessions = proxy.plane.sessions(proxy.protocol).await;
            let running = sessions.iter().filter(|row| row.command == "Query");
            let reads = running.filter(|row| row.statement.iter().any(|sql| sql.contains("crowd")));
            let ids = reads.filter_map(|row| row.server.as_ref()?.id);
            ids.count() > 2
        })
        .await;
        assert!(proxy.plane.stats().pool[0].max_used <= 2);
        answers = crowd.answers();
    })
    .await;
    let digests = proxy.plane.digests(proxy.protocol, false).await;
    let of_crowd = digests
        .iter()
        .find(|row| !offsets(&row.text, b"crowd").is_empty());
    let row = of_crowd.unwrap();
    // Each client finishes the read that it has begun.
    assert_eq!((row.count, row.rows_sent), (answers as u64 + 8, row.count));
    assert!((1..row.count).contains(&row.pipelined));
    let used = async || equal(proxy.plane.stats().pool[0].used, 0);
    eventually("idle connections", POLLING, used).await;
}

pub(crate) async fn a_lock_holds_up_only_its_reader(lab: &Lab) {
    let proxy = &lab.proxy(2);
    Crowd::beside(proxy, async |crowd| {
        let mut client = proxy.client().await;
        let cancel = proxy.canceller(&client);
        let waits = async |count: usize| {
            let found = async || equal(lab.lock_waits(), count);
            eventually("waits for the lock", PATIENCE, found).await;
        };
        Crowd::is_pipelined(proxy).await;
        let lock = lab.lock().await;

        let cancel_after_a_while = async {
            waits(1).await;
            crowd.goes_on().await;
            cancel().await;
        };
        let (answer, ()) = tokio::join!(client.query(LOCKED), cancel_after_a_while);
        assert_eq!(answer.unwrap_err().code, lab.pick("1317", "57014"));
        // The read's first run has ended too.
        waits(0).await;

        let late = client.query("SELECT id FROM locked AS hurried").await;
        assert!(late.unwrap_err().contains("timeout"));
        waits(0).await;

        let unlock_after_a_while = async {
            waits(1).await;
            crowd.goes_on().await;
            drop(lock);
        };
        let (answer, ()) = tokio::join!(client.query(LOCKED), unlock_after_a_while);
        assert_eq!(answer.unwrap(), [["1"]]);
        Crowd::is_pipelined(proxy).await;
    })
    .await;
}

pub(crate) async fn a_slow_read_gets_its_answer(lab: &Lab) {
    let proxy = &lab.proxy(2);
    Crowd::beside(proxy, async |_| {
        Crowd::is_pipelined(proxy).await;
        let sql = "SELECT count(*) FROM items a, items b, items c, items d WHERE a.id + b.id + c.id + d.id >= 0";
        let count = proxy.client().await.values(Form::Text, sql).await;
        assert_eq!(count, ITEMS.pow(4).to_string());
    })
    .await;
}

pub(crate) async fn a_client_that_does_not_read_holds_up_nobody(lab: &Lab) {
    // 25 MB, which no socket buffers.
    const SQL: &str = "SELECT body FROM files, items";
    const { assert!(ITEMS * ITEMS * FILE_LENGTH > 20 << 20) };
    let proxy = &lab.proxy(2);
    let port = proxy.port;
    Crowd::beside(proxy, async |crowd| {
        Crowd::is_pipelined(proxy).await;
        let rows = if lab.pick(true, false) {
            let mut client = MysqlConnection::log_in_as(("127.0.0.1", port), &Login::DEMO);
            client.query(SQL);
            crowd.goes_on().await;
            client.columns();
            client.until_eof().0
        } else {
            let mut client = PgsqlConnection::open(("127.0.0.1", port)).await.unwrap();
            let login = client.log_in(("demo", "demo"), &[("database", "demo")]);
            login.await.unwrap();
            client.query(SQL).await;
            crowd.goes_on().await;
            client.tags().await.matches('D').count()
        };
        assert_eq!(rows, ITEMS * ITEMS);
    })
    .await;
}

pub(crate) async fn reads_leave_a_write_its_turn_in_a_full_pool(lab: &Lab) {
    let proxy = &lab.proxy(1);
    Crowd::beside(proxy, async |crowd| {
        let mut client = proxy.client().await;
        let mut writes = pin!(async {
            loop {
                client.query("UPDATE notes SET n = n").await.unwrap();
            }
        });
        // The reads are pipelined although the write always waits for the only connection.
        let reads = async {
            Crowd::is_pipelined(proxy).await;
            crowd.goes_on().await;
            eventually("writes", POLLING, async || {
                let digests = proxy.plane.digests(proxy.protocol, false).await;
                (digests.iter()).any(|row| row.text.starts_with(b"UPDATE") && row.count >= 20)
            })
            .await;
        };
        tokio::select! {
            () = &mut writes => {}
            () = reads => {}
        }
    })
    .await;
}

pub(crate) async fn a_server_that_fails_the_probe_gets_no_pipelines(lab: &Lab) {
    let reorder = |bytes: &mut [u8]| {
        let found = [b"SELECT 2", b"SELECT 3"].map(|sql| offsets(bytes, sql).pop());
        let [Some(second), Some(third)] = found else {
            return false;
        };
        bytes.swap(second + 7, third + 7);
        true
    };
    let relay = Relay::to(lab.server.port(), reorder).await;
    let proxy = &lab.proxy_to(relay.port, 2);
    Crowd::beside(proxy, async |crowd| {
        eventually("the probe", POLLING, async || relay.edits() > 0).await;
        crowd.goes_on().await;
    })
    .await;
    assert_eq!((relay.edits(), proxy.pipelined("").await), (1, 0));
}
