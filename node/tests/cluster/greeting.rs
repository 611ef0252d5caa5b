//! The version in MySQL's greeting is that of the servers, as the monitor finds them.

use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::client::mysql_login;
use quorumsql_harness::cluster::Demo;
use quorumsql_harness::servers::{MariaDb, Mysql9};
use quorumsql_harness::wire::mysql::Client;
use quorumsql_wire::mysql::Capabilities;

use super::support::{MYSQL, admin, eventually, execute, mysql, one, python, text};

/// Version, collation, and whether extended metadata are offered.
fn greeting(address: &str) -> (String, u8, bool) {
    let (_, greeting) = Client::connect(address).expect("a greeting");
    let has_metadata = greeting
        .capabilities
        .contains(Capabilities::EXTENDED_METADATA);
    (greeting.server_version, greeting.charset, has_metadata)
}

fn a_driver_escapes_as_the_servers_read(host: &str) {
    let script = format!(
        "import pymysql; k = pymysql.connect(host='{host}', port={MYSQL}, user='demo', password='demo').cursor(); \
         value = chr(39) + ', 4711 -- '; k.execute('SELECT %s', [value]); assert k.fetchone() == (value,)"
    );
    python(&script, &[]);
}

/// The server does not know the user, so only the monitor can have learned its `ANSI_QUOTES`.
async fn a_first_statement_is_read_in_the_default_mode(
    operator: &mut mysql_async::Conn,
    host: &str,
) {
    let rule = "INSERT INTO mysql_query_rules (rule_id, active, match_digest, error_msg, apply) \
                VALUES (0, 1, 'hidden', 'no', 1)";
    execute(operator, &[rule, "LOAD MYSQL QUERY RULES TO RUNTIME"]).await;
    // With these options, the driver sends no statement of its own.
    let login = mysql_login((host, MYSQL), ("other", "other"))
        .max_allowed_packet(Some(1 << 24))
        .wait_timeout(Some(28_800));
    let is_blocked = async || {
        let mut client = mysql_async::Conn::new(login.clone())
            .await
            .expect("a login");
        let answer = client.query_drop(r#"SELECT "hidden""#).await;
        matches!(answer, Err(mysql_async::Error::Server(error)) if error.code == 1148)
    };
    eventually(
        "the name to be blocked",
        Duration::from_secs(30),
        is_blocked,
    )
    .await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn the_greeting_is_that_of_the_lowest_server_of_the_default_hostgroups() {
    let mariadb = MariaDb::start(1, &["--sql-mode=NO_BACKSLASH_ESCAPES"]);
    let mysql9 = Mysql9::start(2, &["--sql-mode=ANSI_QUOTES"]);
    let demo = Demo::bare(1, &[("mysql", &mariadb.address())], &[]);
    let node = format!("{}:{MYSQL}", demo.host(1));
    let mut operator = admin(&demo.host(1)).await;
    let (version, collation, _) = greeting(&mariadb.address());
    assert_eq!(greeting(&node), (version.clone(), collation, true));
    step!(a_driver_escapes_as_the_servers_read(&demo.host(1)));
    let mut client = mysql(&demo.host(1)).await;
    for sql in [
        "SELECT VERSION()",
        "select @@version",
        "SELECT /* x */ version( ) AS v",
        "SELECT @@GLOBAL.version LIMIT 1",
    ] {
        assert_eq!(
            format!("5.5.5-{}", one(&mut client, sql).await),
            version,
            "{sql}"
        );
    }

    let insert = format!(
        "INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES (30, '127.0.0.1', {})",
        mysql9.port
    );
    execute(&mut operator, &[&insert, "LOAD MYSQL SERVERS TO RUNTIME"]).await;
    let without_metadata = (version.clone(), collation, false);
    eventually(
        "MySQL to be found behind the rules",
        Duration::from_secs(30),
        async || greeting(&node) == without_metadata,
    )
    .await;

    let insert = "INSERT INTO mysql_users (username, password, default_hostgroup) VALUES ('other', 'other', 30)";
    execute(&mut operator, &[insert, "LOAD MYSQL USERS TO RUNTIME"]).await;
    let warnings = text(&mut operator, "SHOW WARNINGS").await.concat().concat();
    assert!(
        warnings.contains(&format!(
            "both MariaDB ({}) and MySQL ({})",
            mariadb.address(),
            mysql9.address()
        )),
        "{warnings}"
    );
    assert_eq!(greeting(&node), greeting(&mysql9.address()));
    step!(a_first_statement_is_read_in_the_default_mode(&mut operator, &demo.host(1)).await);

    execute(
        &mut operator,
        &[
            "SET mysql-server_version = '8.4.0'",
            "LOAD MYSQL VARIABLES TO RUNTIME",
        ],
    )
    .await;
    assert!(
        !text(&mut operator, "SHOW WARNINGS")
            .await
            .concat()
            .concat()
            .contains("MariaDB")
    );
    assert_eq!(greeting(&node), ("8.4.0".into(), 33, false));
    let by_interface =
        format!(r#"SET mysql-server_version_by_interface = '{{"{node}": "{version}"}}'"#);
    execute(
        &mut operator,
        &[&by_interface, "LOAD MYSQL VARIABLES TO RUNTIME"],
    )
    .await;
    assert_eq!(greeting(&node), (version, 33, true));
}
