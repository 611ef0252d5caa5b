//! PostgreSQL.

use quorumsql_harness::servers::Postgres;
use tokio_postgres::Client;

use super::{Node, on};
use crate::support::{PGSQL, pg_one, pgsql, try_pgsql};

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn hints_and_attributes_are_in_force_on_postgresql() {
    let server = Postgres::start(&[]);
    let _quiet = server.root(
        "demo",
        "CREATE VIEW here AS SELECT pid AS id FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%FROM here'; GRANT SELECT ON here TO demo",
    );
    let mut node = Node::start("pgsql", &server.address()).await;
    let a = pgsql(&node.demo.host(1)).await;
    let b = pgsql(&node.demo.host(1)).await;
    let send = async |sql: &str| drop(a.query(sql, &[]).await.expect(sql));
    step!(hints = node.hints_choose_the_hostgroup(send).await);
    step!(init_connect_holds_for_every_connection(&mut node, &a, &b).await);

    step!(ignored_variables_stay_with_their_session(&mut node, &a, &b).await);

    step!(settings_of_the_hostgroup(&mut node, &a).await);

    step!(without_multiplexing_each_has_its_own(&mut node, &a, &b).await);
}

async fn ignored_variables_stay_with_their_session(node: &mut Node, a: &Client, b: &Client) {
    node.set(30, &[("ignore_session_variables", r#"["work_mem"]"#)])
        .await;
    pg_one(a, "SET work_mem = '8MB'").await;
    pg_one(b, &on(30, "SET work_mem = '9MB'")).await;
    assert_eq!([value(a, 30).await, value(a, 10).await], ["4MB", "8MB"]);
}

async fn settings_of_the_hostgroup(node: &mut Node, a: &Client) {
    node.set(
        30,
        &[("hostgroup_settings", r#"{"default_query_timeout": 1000}"#)],
    )
    .await;
    fails(a, &on(30, "SELECT pg_sleep(60)"), "query_timeout exceeded").await;
}

async fn without_multiplexing_each_has_its_own(node: &mut Node, a: &Client, b: &Client) {
    pg_one(a, "CREATE TABLE written (a INT)").await;
    node.set(20, &[("multiplex", "0")]).await;
    let here = async || {
        [
            pg_one(a, "SELECT id FROM here").await,
            pg_one(b, "SELECT id FROM here").await,
        ]
    };
    let own = here().await;
    pg_one(a, "DELETE FROM written").await;
    assert!(own[0] != own[1] && here().await == own, "{own:?}");
}

async fn value(client: &Client, hostgroup: u32) -> String {
    pg_one(client, &on(hostgroup, "SHOW work_mem")).await
}

async fn fails(client: &Client, sql: &str, part: &str) {
    let error = format!("{:?}", client.simple_query(sql).await.expect_err(sql));
    assert!(error.contains(part), "{sql}: {error}");
}

async fn init_connect_holds_for_every_connection(node: &mut Node, a: &Client, b: &Client) {
    assert_eq!(value(a, 30).await, "4MB");
    for init in [
        "SET work_mem = '7MB'; SET search_path = a, public",
        "SELECT set_config('work_mem', '7MB', false); SELECT 1",
    ] {
        node.set(30, &[("init_connect", init)]).await;
        assert_eq!(
            [value(a, 30).await, value(a, 10).await],
            ["7MB", "4MB"],
            "{init}"
        );
        for occasion in ["login", "reset"] {
            let tenant = try_pgsql(
                &node.demo.host(1),
                PGSQL,
                "demo",
                "demo options='-c work_mem=5MB'",
            )
            .await
            .expect("a login");
            assert_eq!(
                value(&tenant, 30).await,
                "5MB",
                "start-up parameters win after a {occasion}: {init}"
            );
            pg_one(&tenant, &on(30, "BEGIN")).await;
        }
        for undo in ["RESET work_mem", "RESET ALL", "DISCARD ALL"] {
            pg_one(a, "SET work_mem = '8MB'").await;
            assert_eq!(
                [value(a, 30).await, value(b, 30).await],
                ["8MB", "7MB"],
                "{init}"
            );
            pg_one(a, &on(30, undo)).await;
            assert_eq!(
                [value(a, 30).await, value(b, 30).await],
                ["7MB", "7MB"],
                "{init}: {undo}"
            );
        }
    }
    pg_one(a, "CREATE FUNCTION set_up() RETURNS text LANGUAGE sql AS $$ SELECT set_config('work_mem', '6MB', false) $$").await;
    node.set(30, &[("init_connect", "SELECT set_up()")]).await;
    for last_words in ["BEGIN", "DISCARD ALL", "RESET ALL"] {
        pg_one(&pgsql(&node.demo.host(1)).await, &on(30, last_words)).await;
        assert_eq!(value(b, 30).await, "6MB", "{last_words}");
    }
    node.set(30, &[("init_connect", "SELECT 1 / 0")]).await;
    fails(
        a,
        &on(30, "SELECT 1"),
        "init_connect fails: division by zero",
    )
    .await;
}
