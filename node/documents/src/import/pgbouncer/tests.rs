use super::*;

fn summary(text: &str, users: &str) -> String {
    convert(ini::parse(text).unwrap(), &ini::user_list(users).unwrap()).summary()
}

#[test]
fn databases_become_hostgroups_and_rules() {
    let text = "[databases]
        shop = host=db1 pool_size=5
        \"my blog\" = host = db1  port=5432 max_db_connections=3
        jobs = host=db1 pool_mode=session connect_query='SET x.y = ''a b'''
        * = host=db1
        [users]
        ann = max_user_client_connections=7
        [pgbouncer]
        ; a comment
        pool_mode = transaction
        client_tls_sslmode = require
        server_tls_sslmode = verify-full
        query_timeout = 1.5
        query_wait_timeout = 0
        listen_port = 6432";
    let expected = r#"pgsql_variables:
  connect_timeout_server_max: 3600000
  default_query_timeout: 1500
  ssl_p2s_mode: "verify_full"
pgsql_hostgroup_attributes:
  - {hostgroup_id: 0, init_connect: "", multiplex: 1}
  - {hostgroup_id: 1, init_connect: "SET x.y = 'a b'", multiplex: 0}
pgsql_query_rules:
  - {rule_id: 10, active: 1, database: "jobs", destination_hostgroup: 1, apply: 1}
  - {rule_id: 20, active: 1, database: "my blog", destination_hostgroup: 0, apply: 1}
  - {rule_id: 30, active: 1, database: "shop", destination_hostgroup: 0, apply: 1}
  - {rule_id: 40, active: 1, destination_hostgroup: 0, apply: 1}
pgsql_servers:
  - {hostgroup_id: 0, hostname: "db1", port: 5432, max_connections: 53, use_ssl: 1}
  - {hostgroup_id: 1, hostname: "db1", port: 5432, max_connections: 40, use_ssl: 1}
pgsql_users:
  - {username: "ann", password: "a\"b", use_ssl: 1, max_connections: 7}
  - {username: "bob", password: "c", use_ssl: 1}
changed: hostgroup 0
changed: hostgroup 1
changed: monitoring
changed: query_wait_timeout
ignored: listen_port
"#;
    assert_eq!(
        summary(text, "\"ann\" \"a\"\"b\"\n;x\n\"bob\" \"c\" \"\""),
        expected
    );
}

#[test]
fn what_clients_would_notice_is_reported() {
    for (text, expected) in [
        ("", "needs decision: user open"),
        (
            "[pgbouncer]\nauth_type = trust",
            "needs decision: auth_type",
        ),
        (
            "[pgbouncer]\nauth_hba_file = x",
            "not supported: auth_hba_file",
        ),
        (
            "[databases]\na = host=h user=u password=hunter2",
            "needs decision: [databases] a",
        ),
        (
            "[databases]\na = host=h\nb = host=i",
            "needs decision: hostgroup 1",
        ),
        (
            "[databases]\na = host=h timezone=UTC",
            "not supported: [databases] a",
        ),
        (
            "[databases]\na = host=h",
            r#"{rule_id: 20, active: 1, error_msg: "no such database""#,
        ),
        (
            "[databases]\n* = host=h\na = host=h dbname=b",
            r#"database: "a", error_msg"#,
        ),
    ] {
        let found = summary(text, r#""open" """#);
        assert!(
            found.contains(expected)
                && !found.contains("pgsql_users")
                && !found.contains("hunter2"),
            "{text}: {found}"
        );
    }
    for text in [
        "a = 1",
        "[databases]\na",
        "[databases]\na = password='hunter2",
        "[databases]\na = password=x hunter2 host=h",
    ] {
        assert!(
            !ini::parse(text)
                .unwrap_err()
                .to_string()
                .contains("hunter2"),
            "{text}"
        );
    }
}
