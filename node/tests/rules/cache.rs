//! The query cache. `dataplane/tests/isolation` has random users, settings and a replica that lags.

use quorumsql_harness::client::{Client, Error, FORMS, Form, Rows};
use quorumsql_harness::servers::Server;
use quorumsql_harness::wait::{PATIENCE, equal, eventually};
use tokio::task::JoinHandle;

use crate::lab::{Lab, await_hit};

/// A hostgroup with room for one connection.
const SINGLE: u32 = 51;
const READ: &str = "SELECT v FROM cached WHERE id = 1";
const RULE: &str = "match_digest = '^SELECT .* FROM cached', cache_ttl = 3600000";

#[has_steps]
pub(crate) async fn check(lab: &Lab) {
    let mut direct = direct(lab).await;
    for sql in [
        "CREATE TABLE cached (id INT, v INT)",
        "INSERT INTO cached VALUES (1, 0), (2, -1)",
    ] {
        direct.query(sql).await.unwrap();
    }
    assert_eq!(lab.rules(&[RULE]).await, "");
    for node in 1..=3 {
        await_hit(lab, node, &mut lab.client(node).await, READ).await;
    }
    lab.admin(1, "PROXYSQL FLUSH QUERY CACHE").await;
    step!(results_last_until_a_flush_or_an_own_write(lab).await);
    step!(what_is_not_a_plain_read_is_not_cached(lab).await);
    step!(equal_statements_run_once(lab).await);
    step!(a_wait_counts_toward_the_timeout(lab).await);
    step!(results_are_bounded_in_size_and_time(lab).await);
}

async fn direct(lab: &Lab) -> Client {
    let address = ("127.0.0.1", lab.server.port());
    let account = ("demo", "demo");
    let client = if lab.is_pgsql() {
        Client::pgsql(address, account, "demo").await
    } else {
        Client::mysql(address, account, Some("demo")).await
    };
    client.unwrap()
}

/// Changes the row directly on the server, and returns the new value.
async fn change(lab: &Lab) -> String {
    let mut client = direct(lab).await;
    client
        .query("UPDATE cached SET v = v + 1 WHERE id = 1")
        .await
        .unwrap();
    client.values(Form::Text, READ).await
}

async fn figure(lab: &Lab, name: &str) -> u64 {
    lab.counter(1, &format!("Query_Cache_{name}")).await
}

async fn results_last_until_a_flush_or_an_own_write(lab: &Lab) {
    for form in FORMS {
        let first = change(lab).await;
        for node in 1..=3 {
            assert_eq!(lab.client(node).await.values(form, READ).await, first);
        }
        let second = change(lab).await;
        for node in 1..=3 {
            assert_eq!(
                lab.client(node).await.values(form, READ).await,
                first,
                "{form:?}"
            );
        }
        lab.admin(2, "PROXYSQL FLUSH QUERY CACHE").await;
        for node in 1..=3 {
            assert_eq!(
                lab.client(node).await.values(form, READ).await,
                second,
                "{form:?}"
            );
        }
        let mut writer = lab.client(1).await;
        writer
            .query("UPDATE cached SET v = -v WHERE id = 1")
            .await
            .unwrap();
        assert_eq!(
            writer.values(form, READ).await,
            format!("-{second}"),
            "{form:?}"
        );
        writer
            .query("UPDATE cached SET v = -v WHERE id = 1")
            .await
            .unwrap();
        lab.admin(3, "PROXYSQL FLUSH {p} QUERY CACHE").await;
    }
    let mut client = lab.client(1).await;
    let hits = figure(lab, "count_GET_OK").await;
    let statement = client
        .prepare("SELECT id FROM cached WHERE id = ?")
        .await
        .unwrap();
    for id in [1, 2, 1, 2] {
        assert_eq!(
            client.execute(&statement, &[id]).await.unwrap(),
            [[id.to_string()]]
        );
    }
    assert_eq!(figure(lab, "count_GET_OK").await, hits + 2);
    assert!(lab.explain(READ).await.contains("cached for 3600000 ms"));
    let metrics = lab
        .admin(1, "SHOW PROMETHEUS METRICS")
        .await
        .concat()
        .concat();
    assert!(
        metrics.contains("proxysql_query_cache_count_get_total{"),
        "{metrics}"
    );
}

async fn what_is_not_a_plain_read_is_not_cached(lab: &Lab) {
    let pins = lab.pick("SET rand_seed1 = 1", "CREATE TEMPORARY TABLE mine ()");
    let locking = format!("{READ} FOR UPDATE");
    for (before, sql) in [("BEGIN", READ), (pins, READ), ("SELECT 1", &locking)] {
        for form in FORMS {
            lab.client(1).await.values(form, sql).await;
            let mut client = lab.client(1).await;
            client.query(before).await.unwrap();
            let lookups = figure(lab, "count_GET").await;
            let newest = change(lab).await;
            assert_eq!(client.values(form, sql).await, newest, "{before}; {sql}");
            assert_eq!(figure(lab, "count_GET").await, lookups, "{before}; {sql}");
        }
    }
    assert!(
        lab.explain(&locking)
            .await
            .contains("it is not one plain read")
    );

    lab.root(lab.pick(
        "CREATE TABLE taken (a INT); SET GLOBAL log_bin_trust_function_creators = 1",
        "CREATE TABLE taken (a INT); GRANT ALL ON taken TO demo",
    ));
    let mut client = lab.client(1).await;
    let function = lab.pick(
        "CREATE FUNCTION take() RETURNS INT BEGIN INSERT INTO taken VALUES (1); RETURN 1; END",
        "CREATE FUNCTION take() RETURNS INT LANGUAGE sql AS 'INSERT INTO taken VALUES (1) RETURNING a'",
    );
    client.query(function).await.unwrap();
    for form in [FORMS, FORMS].concat() {
        let takes = "SELECT take() FROM cached WHERE id = 1";
        lab.client(1).await.values(form, takes).await;
    }
    assert_eq!(
        lab.root("SELECT COUNT(*) FROM taken"),
        "4",
        "no write is lost"
    );
    client.query("DROP FUNCTION take").await.unwrap();
    let lookups = figure(lab, "count_GET").await;
    eventually(
        "the cache, which rests until the new verdict",
        PATIENCE,
        async || {
            lab.client(1).await.values(Form::Text, READ).await;
            figure(lab, "count_GET").await > lookups
        },
    )
    .await;
}

async fn equal_statements_run_once(lab: &Lab) {
    lab.admin(1, "PROXYSQL FLUSH QUERY CACHE").await;
    let newest = change(lab).await;
    let mut blocker = direct(lab).await;
    let mut clients = Vec::new();
    for _ in 0..6 {
        clients.push(lab.client(1).await);
    }
    let lock = lab.pick("LOCK TABLES cached WRITE", "BEGIN; LOCK TABLE cached");
    blocker.query(lock).await.unwrap();
    let misses = figure(lab, "count_GET_missed").await;
    let mut readers = Vec::new();
    for client in clients {
        readers.push(look_up(lab, client).await);
    }
    assert_eq!(figure(lab, "count_GET_missed").await, misses + 1);

    // Only the first has a server connection.
    let first = "SELECT SessionID FROM stats_{p}_processlist WHERE info LIKE '%FROM cached%' AND srv_host IS NOT NULL";
    let kill = format!("KILL CONNECTION {}", lab.admin(1, first).await[0][0]);
    lab.admin(1, &kill).await;
    assert!(readers.remove(0).await.unwrap().is_err());
    eventually("a successor", PATIENCE, async || {
        figure(lab, "count_GET_missed").await == misses + 2
    })
    .await;
    // A cancel through the node, and one on the server.
    let on_server = lab.pick(
        "SELECT id FROM information_schema.processlist WHERE info LIKE 'SELECT v FROM cached%'",
        "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT v FROM cached%'",
    );
    let mut observer = direct(lab).await;
    for (is_direct, runs) in [(false, 3), (true, 4)] {
        eventually("one statement on the server", PATIENCE, async || {
            lab.admin(1, first).await.len() == 1
                && observer.query(on_server).await.unwrap().len() == 1
        })
        .await;
        let (mut killer, id) = if is_direct {
            (
                direct(lab).await,
                observer.values(Form::Text, on_server).await,
            )
        } else {
            (
                lab.client(1).await,
                lab.admin(1, first).await.concat().concat(),
            )
        };
        let cancel = lab.pick(
            format!("KILL QUERY {id}"),
            format!("SELECT pg_cancel_backend({id})"),
        );
        killer.query(&cancel).await.unwrap();
        let (cancelled, _, others) = futures::future::select_all(readers).await;
        assert_eq!(
            cancelled.unwrap().unwrap_err().code,
            lab.pick("1317", "57014")
        );
        readers = others;
        eventually("one successor", PATIENCE, async || {
            figure(lab, "count_GET_missed").await == misses + runs
        })
        .await;
    }
    blocker
        .query(lab.pick("UNLOCK TABLES", "COMMIT"))
        .await
        .unwrap();
    for reader in readers {
        assert_eq!(reader.await.unwrap().unwrap(), [[newest.clone()]]);
    }
    assert_eq!(figure(lab, "count_GET_missed").await, misses + 4);
}

/// Sends the read in the background, and waits until the node has looked it up.
async fn look_up(lab: &Lab, mut client: Client) -> JoinHandle<Result<Rows, Error>> {
    let lookups = figure(lab, "count_GET").await;
    let reader = tokio::spawn(async move { client.query(READ).await });
    eventually("its lookup", PATIENCE, async || {
        figure(lab, "count_GET").await > lookups
    })
    .await;
    reader
}

/// The first statement waits at a full pool, so only their own limit ends the others.
async fn a_wait_counts_toward_the_timeout(lab: &Lab) {
    let (setting, code, text) = match lab.server {
        Server::MariaDb(_) => ("SET max_statement_time = 0.3", "1969", "max_statement_time"),
        Server::Mysql9(_) => ("SET max_execution_time = 300", "3024", "execution time"),
        Server::Postgres(_) => (
            "SET statement_timeout = '300ms'",
            "57014",
            "statement timeout",
        ),
    };
    let server = format!(
        "INSERT INTO {{p}}_servers (hostgroup_id, hostname, port, max_connections) \
         VALUES ({SINGLE}, '127.0.0.1', {}, 1)",
        lab.server.port()
    );
    lab.load("SERVERS", &[&server]).await;
    for (timeout, code, text) in [
        (0, code, text),
        (50, lab.pick("1907", "57014"), "query_timeout"),
    ] {
        lab.rules(&[
            &format!("{RULE}, timeout = {timeout}"),
            &format!("destination_hostgroup = {SINGLE}"),
        ])
        .await;
        lab.await_verdict(1, SINGLE).await;
        lab.admin(1, "PROXYSQL FLUSH QUERY CACHE").await;
        let mut first = lab.client(1).await;
        let mut second = lab.client(1).await;
        for client in [&mut first, &mut second] {
            client.query(setting).await.unwrap();
        }
        let mut holder = lab.client(1).await;
        for sql in ["BEGIN", "SELECT 1"] {
            holder.query(sql).await.unwrap();
        }
        let filler = look_up(lab, first).await;
        let error = second.query(READ).await.unwrap_err();
        assert!(
            error.code == code && error.message.contains(text),
            "{error:?}"
        );
        holder.query("COMMIT").await.unwrap();
        let _rows_or_timeout = filler.await.unwrap();
    }
    lab.rules(&[RULE]).await;
    let delete = format!("DELETE FROM {{p}}_servers WHERE hostgroup_id = {SINGLE}");
    lab.load("SERVERS", &[&delete]).await;
}

async fn results_are_bounded_in_size_and_time(lab: &Lab) {
    lab.set("query_cache_size_MB", "1").await;
    let mut client = lab.client(1).await;
    for length in [400_000, 400_001, 400_002, 400_002, 2_000_000] {
        let sql = format!("SELECT REPEAT('x', {length}) FROM cached WHERE id = 1");
        assert_eq!(client.values(Form::Text, &sql).await.len(), length);
    }
    assert!((800_000..=1 << 20).contains(&figure(lab, "Memory_bytes").await));
    assert_eq!(figure(lab, "Too_large").await, 1);
    lab.set("query_cache_size_MB", "256").await;

    lab.admin(1, "PROXYSQL FLUSH QUERY CACHE").await;
    lab.rules(&["match_digest = 'FROM cached', cache_ttl = 50, cache_empty_result = 0"])
        .await;
    let stored = figure(lab, "count_SET").await;
    client
        .values(Form::Text, "SELECT v FROM cached WHERE id = 3")
        .await;
    client.values(Form::Text, READ).await;
    assert_eq!(figure(lab, "count_SET").await, stored + 1);
    eventually("its end", PATIENCE, async || {
        equal(figure(lab, "Memory_bytes").await, 0)
    })
    .await;
    let newest = change(lab).await;
    assert_eq!(client.values(Form::Text, READ).await, newest);
}
