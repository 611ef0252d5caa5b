//! Accounts of the admin ports, and the places where passwords must never show.

use mysql_async::prelude::Queryable;
use quorumsql_harness::cluster::Demo;

use super::PATIENCE;
use crate::support::{
    ADMIN_MYSQL, ADMIN_PGSQL, admin, eventually, execute, mysql, refusal_of, text, try_mysql,
    try_pgsql,
};

const SECRET: &str = "hunter2";

pub(super) async fn changed_accounts_hold_on_all_nodes(demo: &Demo) {
    let operator = &mut admin(&demo.host(1)).await;
    let changes = [
        "SET admin-admin_credentials = 'admin:admin;anna:hunter2'",
        "UPDATE global_variables SET variable_value = 'bert:hunter2;carl:carl' WHERE variable_name LIKE 'admin-stats_cred%'",
        "LOAD ADMIN VARIABLES TO RUNTIME",
        "INSERT INTO pgsql_users (username, password) VALUES ('dora', 'hunter2')",
        "LOAD PGSQL USERS TO RUNTIME",
        "UPDATE pgsql_users SET password = 'hunter2b' WHERE username = 'dora'",
    ];
    execute(operator, &changes).await;
    let mut shown = Vec::new();
    for mistake in [
        "INSERT INTO pgsql_users (username, password) VALUES ('dora', 'hunter2')",
        "INSERT INTO pgsql_users (username, password) VALUES ('emil' 'hunter2')",
        "UPDATE pgsql_users SET password = 'hunter2",
        "UPDATE pgsql_users SET password = hunter2",
    ] {
        shown.push(refusal_of(operator, mistake).await);
    }
    let mut client = mysql(&demo.host(2)).await;
    client
        .exec_drop("SELECT PASSWORD('hunter2')", ())
        .await
        .expect("it runs");
    for node in 1..=3 {
        let host = demo.host(node);
        let login =
            async |user, password| try_mysql(&host, ADMIN_MYSQL, user, password, None).await;
        eventually("the new accounts", PATIENCE, async || {
            login("anna", SECRET).await.is_ok()
        })
        .await;
        assert!(
            login("stats", "stats").await.is_err() && login("carl", SECRET).await.is_err(),
            "node {node}"
        );
        execute(
            &mut login("anna", SECRET).await.expect("an admin"),
            &["SELECT * FROM mysql_users"],
        )
        .await;
        let carl = try_pgsql(&host, ADMIN_PGSQL, "carl", "stats")
            .await
            .expect("the second stats account");
        carl.batch_execute("SELECT * FROM stats_pgsql_global")
            .await
            .expect("statistics");
        carl.batch_execute("SELECT * FROM pgsql_users")
            .await
            .expect_err("configuration");
        shown.push(demo.logs(node));
    }
    let bert = &mut try_mysql(&demo.host(2), ADMIN_MYSQL, "bert", SECRET, None)
        .await
        .expect("the first stats account");
    for table in text(operator, "SHOW TABLES")
        .await
        .concat()
        .iter()
        .filter(|table| *table != "global_variables")
    {
        bert.query_drop(format!("SELECT * FROM {table}"))
            .await
            .expect_err(table);
    }
    for schema in ["stats", "monitor", "stats_history"] {
        for table in text(bert, &format!("SHOW TABLES FROM {schema}"))
            .await
            .concat()
        {
            shown.extend(text(bert, &format!("SELECT * FROM {table}")).await.concat());
        }
    }
    for sql in [
        "SHOW PROMETHEUS METRICS",
        "SHOW CONFIG",
        "SHOW CONFIG DIFF",
        "SHOW CONFIG HISTORY",
        "SELECT * FROM admin_audit",
    ] {
        shown.extend(text(operator, sql).await.concat());
    }
    let leaks: Vec<_> = shown
        .iter()
        .flat_map(|text| text.lines())
        .filter(|line| line.contains(SECRET))
        .collect();
    assert!(leaks.is_empty(), "{leaks:#?}");
}
