use super::*;
use crate::yaml;

#[test]
fn a_configuration_file_gives_a_document_and_a_report() {
    let source = tempfile::NamedTempFile::new().unwrap();
    let text = r#"datadir="/var/lib/proxysql"
        admin_variables={ admin_credentials="admin:admin" cluster_password="hunter2" }
        mysql_variables={ threads=4 max_connections=2048 have_ssl=false no_such=1 wait_timeout=-1 }
        mysql_servers=({ address="db1", hostgroup=10, colour="red" })
        mysql_users=()
        mysql_query_rules=({ rule_id=1 match_digest="^SELECT\s(?!x)" })
        scheduler=({ id=1 interval_ms=1000 filename="/bin/true" })
        proxysql_servers=({ address="p1" port=6032 })"#;
    std::fs::write(&source, text).unwrap();
    let expected = r#"mysql_variables:
  have_ssl: "false"
  max_connections: 2048
mysql_query_rules:
  - {rule_id: 1, active: 1, match_digest: "^SELECT\\s(?!x)"}
mysql_servers:
  - {hostgroup_id: 10, hostname: "db1"}
scheduler:
  - {id: 1, active: 0, interval_ms: 1000, filename: "/bin/true"}
needs decision: mysql-wait_timeout
needs decision: scheduler
not supported: mysql-no_such
not supported: mysql_servers.colour
ignored: admin-admin_credentials
ignored: admin-cluster_*, admin-checksum_*
ignored: datadir
ignored: mysql-threads
ignored: proxysql_servers
"#;
    assert_eq!(
        migrate(file::read(source.path(), crate::import::FileScope::Anywhere).unwrap()).summary(),
        expected
    );
}

#[test]
fn a_database_is_read_by_column_names() {
    let source = tempfile::NamedTempFile::new().unwrap();
    assert!(matches!(
        database::read(source.path()),
        Err(ImportError::NotProxysql)
    ));
    let sql = "CREATE TABLE mysql_servers AS SELECT 'db1' hostname, 7 future, NULL comment, 10 hostgroup_id;
        CREATE TABLE mysql_servers_v144 AS SELECT 'old' hostname;
        CREATE TABLE future_users AS SELECT 'ann' username;
        CREATE TABLE global_variables AS SELECT 'mysql-init_connect' variable_name, '(null)' variable_value;
        CREATE TABLE mysql_users (username, password, frontend, backend);
        INSERT INTO mysql_users VALUES ('ann', x'244101', 1, 0), ('ann', x'244101', 0, 1), ('bob', 'a', 1, 0), ('bob', 'b', 0, 1)";
    rusqlite::Connection::open(&source)
        .unwrap()
        .execute_batch(sql)
        .unwrap();
    let expected = r#"mysql_variables:
  init_connect: ""
mysql_servers:
  - {hostgroup_id: 10, hostname: "db1"}
mysql_users:
  - {username: "ann", password: "$A\u0001"}
  - {username: "bob", password: "a", backend: 0}
  - {username: "bob", password: "b", frontend: 0}
not supported: future_users
not supported: mysql_servers.future
"#;
    assert_eq!(
        migrate(database::read(source.path()).unwrap()).summary(),
        expected
    );
}

#[test]
fn what_the_monitor_did_is_not_taken_silently() {
    let memory =
        yaml::parse("s: [{hostgroup_id: 1, hostname: a}, {hostgroup_id: 1, hostname: b}]").unwrap();
    let runtime = "mysql_servers: [{hostgroup_id: 1, hostname: a, status: SHUNNED}, \
                   {hostgroup_id: 1, hostname: b, status: OFFLINE_HARD}, {hostgroup_id: 2, hostname: b}]";
    let mut import = Import {
        document: yaml::parse(runtime).unwrap(),
        findings: Vec::new(),
    };
    live::compare_placement(&mut import, "mysql_servers", &memory.tables["s"]);
    let expected = r#"mysql_servers:
  - {hostgroup_id: 1, hostname: "a", status: "ONLINE"}
  - {hostgroup_id: 2, hostname: "b"}
needs decision: mysql_servers
needs decision: mysql_servers
changed: mysql_servers
"#;
    assert_eq!(migrate(import).summary(), expected);
}
