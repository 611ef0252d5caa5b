//! `default-transaction_isolation`, `schema_locked` and `select_version_forwarding`.

use quorumsql_harness::client::{Client, Form};
use quorumsql_harness::servers::MariaDb;

use crate::lab::{Lab, Program};

pub(crate) async fn the_default_isolation_survives_a_reset(lab: &Lab) {
    let ask = lab.pick("SELECT @@tx_isolation", "SHOW transaction_isolation");
    let set = lab.pick("SET SESSION", "SET SESSION CHARACTERISTICS AS");
    let level = async |client: &mut Client| {
        let level = client.values(Form::Text, ask).await;
        level.to_uppercase().replace('-', " ")
    };
    let of_server = level(&mut lab.client(1).await).await;
    for fast_forward in [1, 0] {
        let attributes = r#"{"default-transaction_isolation": "read-uncommitted"}"#;
        let row = format!("fast_forward = {fast_forward}, attributes = '{attributes}'");
        lab.set_user(&row).await;
        let mut client = lab.client(1).await;
        assert_eq!(level(&mut client).await, "READ UNCOMMITTED");
        let own = format!("{set} TRANSACTION ISOLATION LEVEL SERIALIZABLE");
        client.query(&own).await.unwrap();
        assert_eq!(level(&mut client).await, "SERIALIZABLE");
        match &mut client {
            Client::Mysql(conn) => assert!(conn.reset().await.unwrap()),
            Client::Pgsql(client) => client.batch_execute("DISCARD ALL").await.unwrap(),
        }
        assert_eq!(level(&mut client).await, "READ UNCOMMITTED");
    }
    lab.set_user("attributes = ''").await;
    assert_eq!(level(&mut lab.client(1).await).await, of_server);
}

pub(crate) async fn a_locked_schema_cannot_be_left(lab: &Lab) {
    lab.set_user("schema_locked = 1, default_schema = 'demo'")
        .await;
    let refused = lab
        .login(2, ("demo", "demo"), "sbtest")
        .await
        .err()
        .unwrap();
    assert_eq!(refused.code, "1044");
    let mut client = lab.client(2).await;
    client.query("USE demo").await.unwrap();
    assert_eq!(client.query("USE sbtest").await.unwrap_err(), refused);
    assert_eq!(client.values(Form::Text, "SELECT DATABASE()").await, "demo");
    // No statement runs after a text that has hidden a USE.
    client.query("DO 1; USE sbtest").await.unwrap();
    assert!(client.query("SELECT DATABASE()").await.is_err());
    // The command-line client sends COM_INIT_DB.
    let login = [
        "--no-defaults",
        "-h",
        &lab.demo.host(3),
        "-P6033",
        "-udemo",
        "-pdemo",
    ];
    let argv = [&["mariadb"], &login[..], &["-e", "use sbtest"]].concat();
    Program::start(&argv).ends_with(&refused.message);
    lab.set_user("schema_locked = 0").await;
}

pub(crate) async fn the_version_is_forwarded_as_set(lab: &Lab, server: &MariaDb) {
    let real = server.root("SELECT VERSION()");
    lab.set("server_version", "8.0.99").await;
    let mut client = lab.client(3).await;
    let sent = "SELECT SUM(Queries) FROM stats_mysql_connection_pool";
    for (mode, version, is_forwarded) in [
        ("0", "8.0.99", false),
        ("1", real.trim(), true),
        ("2", real.trim(), false),
        ("3", real.trim(), true),
    ] {
        lab.set("select_version_forwarding", mode).await;
        let before = lab.admin(3, sent).await;
        for sql in ["SELECT VERSION()", "select @@version;"] {
            assert_eq!(client.values(Form::Text, sql).await, version, "{mode}");
        }
        assert_eq!(lab.admin(3, sent).await != before, is_forwarded, "{mode}");
    }
    lab.set("server_version", "").await;
}
