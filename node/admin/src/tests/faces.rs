//! Tests the admin interface with real drivers of both protocols: logins, prepared statements and
//! warnings.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use mysql_async::prelude::Queryable as _;
use quorumsql_sql::{Database as _, Face, Login, ServeOptions, serve};
use tokio::net::TcpListener;

use super::script::{SingleNode, single_node};

async fn served(node: &SingleNode, face: Face) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(
        face,
        listener,
        Arc::clone(&node.database),
        ServeOptions::default(),
    ));
    address
}

async fn mysql(address: SocketAddr, user: &str) -> mysql_async::Conn {
    let options = mysql_async::OptsBuilder::default()
        .ip_or_hostname(address.ip().to_string())
        .tcp_port(address.port())
        .user(Some(user))
        .pass(Some(user))
        .prefer_socket(false);
    mysql_async::Conn::new(options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mysql_driver() {
    let node = single_node().await;
    let address = served(&node, Face::Mysql).await;
    let mut client = mysql(address, "admin").await;
    client
        .exec_drop(
            "INSERT INTO mysql_servers (hostgroup_id, hostname, port, comment) VALUES (?, ?, ?, ?)",
            (10, "db1", 3306, "it's"),
        )
        .await
        .unwrap();
    assert_eq!(client.affected_rows(), 1);
    let rows: Vec<(String, String)> = client
        .exec(
            "SELECT hostname, comment FROM mysql_servers WHERE hostgroup_id = ?",
            (10,),
        )
        .await
        .unwrap();
    assert_eq!(rows, [("db1".into(), "it's".into())]);
    client
        .query_drop("LOAD MYSQL SERVERS TO RUNTIME; SAVE MYSQL SERVERS TO DISK")
        .await
        .unwrap();
    client.query_drop("SET mysql-no_such = 1").await.unwrap();
    assert_eq!(client.get_warnings(), 1);
    client
        .exec_drop("SET mysql-default_schema = ?", ("it's",))
        .await
        .unwrap();
    let rows: Vec<(String, String)> = client
        .exec("SHOW VARIABLES LIKE ?", ("mysql-default_schema",))
        .await
        .unwrap();
    assert_eq!(rows, [("mysql-default_schema".into(), "it's".into())]);
    let rows: Vec<(String, String)> = client.exec("SHOW CHARSET", ()).await.unwrap();
    assert!(
        rows.contains(&("latin1".into(), "latin1_swedish_ci".into())),
        "{rows:?}"
    );
    let rows: Vec<(u16, String, String, String)> = client.exec("SHOW COLLATION", ()).await.unwrap();
    assert!(
        rows.contains(&(46, "utf8mb4_bin".into(), "utf8mb4".into(), String::new())),
        "{rows:?}"
    );
    let mut stats = mysql(address, "stats").await;
    let error = stats
        .query_drop("SELECT * FROM mysql_users")
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("no such table: mysql_users"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pgsql_driver() {
    let node = single_node().await;
    let address = served(&node, Face::Pgsql).await;
    let mut config = tokio_postgres::Config::new();
    config
        .host(address.ip().to_string())
        .port(address.port())
        .user("admin")
        .password("admin")
        .dbname("admin");
    let (client, connection) = config.connect(tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let insert = "INSERT INTO pgsql_servers (comment, hostgroup_id, hostname) VALUES ($3, $1, $2)";
    assert_eq!(
        client
            .execute(insert, &[&"10", &"db1", &"c"])
            .await
            .unwrap(),
        1
    );
    let row = client
        .query_one(
            "SELECT hostgroup_id, hostname, port, comment FROM pgsql_servers WHERE hostname = $1",
            &[&"db1"],
        )
        .await
        .unwrap();
    let found: Vec<String> = (0..4).map(|at| row.get(at)).collect();
    assert_eq!(found, ["10", "db1", "5432", "c"]);
    client
        .simple_query("LOAD PGSQL SERVERS TO RUNTIME; SAVE PGSQL SERVERS TO DISK")
        .await
        .unwrap();
    let sum = async || {
        client
            .query_one("SELECT GLOBAL_CHECKSUM()", &[])
            .await
            .unwrap()
            .get::<_, String>(0)
    };
    let before = sum().await;
    client
        .execute("SET pgsql-max_connections = $1", &[&"77"])
        .await
        .unwrap();
    assert_eq!(sum().await, before);
    client
        .execute("LOAD PGSQL VARIABLES TO RUNTIME COMMENT $1", &[&"why"])
        .await
        .unwrap();
    assert_ne!(sum().await, before);
    assert_eq!(
        client
            .query_one("SHOW VARIABLES LIKE $1", &[&"pgsql-max_connections"])
            .await
            .unwrap()
            .get::<_, &str>(1),
        "77"
    );
    let endless =
        "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT count(*) FROM c";
    let token = client.cancel_token();
    let running = client.simple_query(endless);
    tokio::pin!(running);
    // A cancel request that arrives before the statement starts has no effect, so the request is
    // repeated.
    let error = loop {
        tokio::select! {
            ended = &mut running => break ended.unwrap_err(),
            () = tokio::time::sleep(std::time::Duration::from_millis(20)) => token.cancel_query(tokio_postgres::NoTls).await.unwrap(),
        }
    };
    assert_eq!(error.as_db_error().unwrap().code().code(), "57014");
    let error = client
        .execute(insert, &[&"10", &"db1", &"again"])
        .await
        .unwrap_err();
    let error = error.as_db_error().unwrap();
    assert_eq!(error.code().code(), "28000");
    assert!(
        error
            .message()
            .starts_with("ProxySQL Admin Error: UNIQUE constraint failed: pgsql_servers"),
        "{}",
        error.message()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endless_statements_make_room_for_others_and_can_be_killed() {
    let node = single_node().await;
    let address = served(&node, Face::Mysql).await;
    let endless =
        "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT count(*) FROM c";
    let mut tasks = Vec::new();
    for _ in 0..16 {
        let mut client = mysql(address, "admin").await;
        tasks.push((
            client.id(),
            tokio::spawn(async move { client.query_drop(endless).await.unwrap_err().to_string() }),
        ));
    }
    let mut other = mysql(address, "admin").await;
    assert_eq!(
        other.query_first::<i64, _>("SELECT 42").await.unwrap(),
        Some(42)
    );
    for (id, task) in tasks {
        // The statements that were interrupted to make room have ended already.
        while !task.is_finished() {
            let _ended = other.query_drop(format!("KILL QUERY {id}")).await;
        }
        let error = task.await.unwrap();
        assert!(
            error.contains("3024") && error.contains("interrupted"),
            "{error}"
        );
    }
    let error = other
        .query_drop("KILL QUERY 4000000000")
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("1094") && error.contains("Unknown thread id: 4000000000"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shipped_accounts_log_in_from_loopback_only() {
    let node = single_node().await;
    let login = |user: &str, peer: IpAddr| Login {
        face: Face::Mysql,
        user: user.into(),
        database: String::new(),
        peer,
        connection_id: 1,
    };
    let elsewhere: IpAddr = "10.0.0.7".parse().unwrap();
    for (user, peer, refused) in [
        ("admin", "127.9.8.7".parse().unwrap(), false),
        ("stats", IpAddr::V6(Ipv6Addr::LOCALHOST), false),
        ("admin", elsewhere, true),
        ("stats", elsewhere, true),
    ] {
        let account = node.database.account(&login(user, peer)).await;
        assert_eq!(account.is_err(), refused, "{user} from {peer}");
        if let Err(error) = account {
            assert_eq!(
                (error.mysql_code, error.pgsql_state.as_str()),
                (1040, "08004")
            );
            assert_eq!(
                error.message,
                format!("User '{user}' can only connect locally")
            );
        }
    }
    for (user, peer, exists) in [
        ("monitor", "127.0.0.1".parse().unwrap(), true),
        ("monitor", elsewhere, false),
        ("nobody", elsewhere, false),
    ] {
        assert_eq!(
            node.database
                .account(&login(user, peer))
                .await
                .map(|account| account.exists),
            Ok(exists),
            "{user} from {peer}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stats_account_can_cancel_its_statement_and_cannot_fill_the_node() {
    let node = single_node().await;
    let long = format!("SELECT '{}'", "x".repeat(64 << 10));
    let error = mysql(served(&node, Face::Mysql).await, "stats")
        .await
        .query_drop(&long)
        .await
        .unwrap_err();
    assert!(error.to_string().contains("65536"), "{error}");

    let address = served(&node, Face::Pgsql).await;
    let mut config = tokio_postgres::Config::new();
    config
        .host(address.ip().to_string())
        .port(address.port())
        .user("stats")
        .password("stats");
    let (client, connection) = config.connect(tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let endless = client.batch_execute(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n",
    );
    let cancel = async {
        loop {
            client
                .cancel_token()
                .cancel_query(tokio_postgres::NoTls)
                .await
                .unwrap();
            tokio::time::sleep(std::time::Duration::from_millis(300)).await; // the pause between two attempts
        }
    };
    let error =
        tokio::select! { ended = endless => ended.unwrap_err(), () = cancel => unreachable!() };
    assert_eq!(
        error.code(),
        Some(&tokio_postgres::error::SqlState::QUERY_CANCELED)
    );

    let (mut client, connection) = config.connect(tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    let transaction = client.transaction().await.unwrap();
    let mut portals = Vec::new();
    let mut read = Vec::new();
    // Portals that were read to their end do not count.
    for max_rows in [0, 0, 1, 1, 1, 1, 1] {
        portals.push(
            transaction
                .bind("SELECT $1 UNION ALL SELECT 'b'", &[&"a"])
                .await
                .unwrap(),
        );
        read.push(
            transaction
                .query_portal(&portals[portals.len() - 1], max_rows)
                .await
                .map(|rows| rows.len())
                .ok(),
        );
    }
    assert_eq!(
        read,
        [Some(2), Some(2), Some(1), Some(1), Some(1), Some(1), None]
    );
    drop(transaction);
    assert!(
        client.batch_execute(&long).await.is_err()
            && client.batch_execute("SELECT 1").await.is_err()
    );
}
