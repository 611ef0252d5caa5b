//! `min_pool_size` and `reserve_pool_size`

use crate::lab::{Lab, pid, value};

pub(crate) async fn minimum_and_reserve_hold_after_reload(lab: &Lab) {
    let settings =
        r#"{"min_pool_size": 2, "reserve_pool_size": 1, "reserve_pool_timeout_ms": 200}"#;
    lab.console(
        1,
        &format!(
            "UPDATE pgsql_servers SET max_connections = 2;
             INSERT INTO pgsql_hostgroup_attributes (hostgroup_id, hostgroup_settings) VALUES (10, '{settings}');
             RELOAD; RECONNECT"
        ),
    );
    let mut clients = vec![lab.client(2, "demo").await];
    value(&clients[0], "SELECT 1").await;
    lab.await_row(3, "SHOW POOLS", &[("database", "demo"), ("sv_idle", "2")]);
    lab.await_row(
        3,
        "SHOW DATABASES",
        &[
            ("name", "demo"),
            ("pool_size", "6"),
            ("min_pool_size", "6"),
            ("reserve_pool", "3"),
        ],
    );
    // The pool is filled again without any statement.
    lab.console(1, "RECONNECT demo");
    lab.await_row(3, "SHOW POOLS", &[("database", "demo"), ("sv_idle", "2")]);

    for _ in 0..3 {
        clients.push(lab.client(2, "demo").await);
    }
    let last = clients.pop().unwrap();
    for client in &clients {
        client.batch_execute("BEGIN").await.unwrap();
    }
    let of_reserve = pid(&clients[2]).await;
    let last = tokio::spawn(async move { pid(&last).await });
    lab.await_row(
        1,
        "SHOW POOLS",
        &[
            ("database", "demo"),
            ("sv_active", "3"),
            ("cl_waiting", "1"),
        ],
    );
    clients[2].batch_execute("COMMIT").await.unwrap();
    assert_eq!(last.await.unwrap(), of_reserve);
}
