//! A session sees its own writes on replicas outside the pair, and in cached results from those
//! replicas.

use quorumsql_harness::client::{Client, FORMS, Form};
use quorumsql_harness::wait::{PATIENCE, eventually};

use crate::lab::{Lab, READER, Role, VECTOR, WRITER};
use crate::routes::{route, whereabouts};

const BALANCE: &str = "SELECT balance FROM accounts WHERE id = 10";
const ANALYTIC: &str =
    r#"match_digest = '^SELECT balance', attributes = '{"workload_class": "analytic"}'"#;

#[has_steps]
pub(crate) async fn check(lab: &Lab<'_>) {
    stage!(a_rule_caches_nothing_that_hides_a_write(lab).await);
    stage!(a_route_is_taken_once_its_replica_has_the_write(lab).await);
    step!(a_read_is_diverted_once_the_replica_has_the_write(lab).await);
    if lab.protocol.name() == "mysql" {
        step!(a_search_stays_with_the_index_while_stored_code_is_unread(lab).await);
        step!(a_search_stays_with_the_index_of_myvector(lab).await);
    }
    lab.root(
        Role::Primary,
        "UPDATE accounts SET balance = 100 WHERE id = 10",
    );
}

/// Stops the replica, and returns a session that has set the balance since.
async fn write_ahead(lab: &Lab<'_>, balance: u32) -> Client {
    lab.root(
        Role::Replica,
        lab.pick("STOP SLAVE SQL_THREAD", "SELECT pg_wal_replay_pause()"),
    );
    if lab.protocol.name() == "pgsql" {
        let state = "SELECT pg_get_wal_replay_pause_state()";
        lab.direct(Role::Replica)
            .await
            .await_values(state, "paused")
            .await;
    }
    let mut client = lab.client(1).await;
    client
        .query(&format!(
            "UPDATE accounts SET balance = {balance} WHERE id = 10"
        ))
        .await
        .unwrap();
    client
}

async fn catch_up(lab: &Lab<'_>, balance: &str) {
    lab.root(
        Role::Replica,
        lab.pick("START SLAVE SQL_THREAD", "SELECT pg_wal_replay_resume()"),
    );
    lab.direct(Role::Replica)
        .await
        .await_values(BALANCE, balance)
        .await;
}

/// Reads the balance and the server's port.
fn balance_and_port(lab: &Lab<'_>) -> String {
    BALANCE.replace(
        " FROM",
        lab.pick(", @@port FROM", ", inet_server_port() FROM"),
    )
}

async fn a_rule_caches_nothing_that_hides_a_write(lab: &Lab<'_>) {
    lab.rules(&[&format!(
        "{ANALYTIC}, destination_hostgroup = {VECTOR}, cache_ttl = 3600000"
    )])
    .await;
    let mut writer = write_ahead(lab, 1).await;
    assert_ne!(lab.client(1).await.values(Form::Text, BALANCE).await, "1");
    catch_up(lab, "1").await;
    let hits = "SELECT Variable_Value FROM stats_{p}_global WHERE Variable_Name = 'Query_Cache_count_GET_OK'";
    let before = lab.admin(1, hits).await;
    eventually(
        "a hit for the session that has written",
        PATIENCE,
        async || {
            assert_eq!(writer.values(Form::Text, BALANCE).await, "1");
            lab.admin(1, hits).await != before
        },
    )
    .await;
}

async fn a_route_is_taken_once_its_replica_has_the_write(lab: &Lab<'_>) {
    let route = format!(
        "routes (protocol, class, source_hostgroup, destination_hostgroup) \
         VALUES ('{{p}}', 'analytic', {WRITER}, {VECTOR})"
    );
    lab.workload(&[&route]).await;
    lab.rules(&[
        ANALYTIC,
        "match_digest = 'balance FROM', cache_ttl = 3600000",
    ])
    .await;
    let mut writer = write_ahead(lab, 2).await;
    let mut other = lab.client(1).await;
    for form in FORMS {
        assert_eq!(other.values(form, BALANCE).await, "1");
        assert_eq!(writer.values(form, BALANCE).await, "2");
    }
    catch_up(lab, "2").await;
    let on_replica = format!("2,{}", lab.port(Role::Replica));
    writer
        .await_values(&balance_and_port(lab), &on_replica)
        .await;
}

async fn a_read_is_diverted_once_the_replica_has_the_write(lab: &Lab<'_>) {
    let limit = format!(
        "limits (protocol, class, hostgroup, max_concurrency, queue_timeout_ms, over_action, \
         divert_hostgroup) VALUES ('{{p}}', 'analytic', {WRITER}, 1, 20, 'divert', {VECTOR})"
    );
    lab.workload(&[&limit]).await;
    let mut writer = write_ahead(lab, 3).await;
    let lock = lab.lock("turns").await;
    let running = lab
        .send(1, "demo", "SELECT balance, who FROM accounts, turns")
        .await;
    lab.await_on_server("SELECT balance, who", 1).await;
    assert_eq!(writer.query(BALANCE).await.unwrap_err().code, lab.limited());
    catch_up(lab, "3").await;
    let on_replica = Ok(vec![vec![
        "3".to_owned(),
        lab.port(Role::Replica).to_string(),
    ]]);
    eventually("a diverted read", PATIENCE, async || {
        writer.query(&balance_and_port(lab)).await == on_replica
    })
    .await;
    drop(lock);
    running.await.unwrap().unwrap();
}

/// The function's name is new to the node, and the lock keeps the node from looking it up.
async fn a_search_stays_with_the_index_while_stored_code_is_unread(lab: &Lab<'_>) {
    lab.rules(&[]).await;
    route(lab, READER, "wait").await;
    let function = "SET sql_log_bin = 0; \
                    CREATE FUNCTION myvector_ann_set(a INT) RETURNS INT DETERMINISTIC RETURN 1";
    lab.root(Role::Replica, function);
    let mut client = lab.client(1).await;
    let _lock = lab.lock("mysql.proc").await;
    let search = "SELECT @@port FROM accounts WHERE id = 10 AND myvector_ann_set(id)";
    let found = tokio::time::timeout(PATIENCE, client.values(Form::Text, search)).await;
    assert_eq!(
        found.expect("only the primary has the lock"),
        lab.port(Role::Replica).to_string()
    );
}

/// A stored function stands in for the plugin.
async fn a_search_stays_with_the_index_of_myvector(lab: &Lab<'_>) {
    lab.rules(&[]).await;
    let function = "SET sql_log_bin = 0; \
                    CREATE FUNCTION myvector_is_ann(a INT) RETURNS INT DETERMINISTIC RETURN 1";
    let [primary, replica] = [Role::Primary, Role::Replica].map(|role| {
        lab.root(role, function);
        lab.port(role)
    });
    let search = format!("{} AND MYVECTOR_IS_ANN(id)", balance_and_port(lab));
    lab.set("connect_timeout_server_max", "120000").await;
    for (destination, form) in [VECTOR, READER].into_iter().zip(FORMS) {
        let balance = destination;
        route(lab, destination, "source").await;
        let mut writer = write_ahead(lab, balance).await;
        assert_eq!(
            writer.values(form, &search).await,
            format!("{balance},{primary}")
        );

        route(lab, destination, "error").await;
        eventually("the cause", PATIENCE, async || {
            let error = writer.run(form, &search).await.unwrap_err();
            error.contains("the writes that this search must see")
        })
        .await;
        assert_eq!(
            writer.values(form, &whereabouts(lab)).await,
            primary.to_string()
        );

        route(lab, destination, "wait").await;
        let waits =
            format!("SELECT count(*) FROM stats_mysql_processlist WHERE hostgroup = {destination}");
        let resume = async {
            lab.await_admin(1, &waits, "1").await;
            catch_up(lab, &balance.to_string()).await;
        };
        let (found, ()) = tokio::join!(writer.values(form, &search), resume);
        assert_eq!(found, format!("{balance},{replica}"));
    }
    lab.set("connect_timeout_server_max", "10000").await;
    lab.root(Role::Primary, "DROP FUNCTION myvector_is_ann");
}
