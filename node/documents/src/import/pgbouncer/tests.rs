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
  connect_timeout_client: 60000
  connect_timeout_server: 15000
  connect_timeout_server_max: 3600000
  default_query_timeout: 1500
  max_connections: 100
  max_transaction_idle_time: 1728000000
  shun_recovery_time_sec: 15
  ssl_p2s_mode: "verify_full"
  wait_timeout: 0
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
changed: pgsql-connect_timeout_client
changed: pgsql-connect_timeout_server
changed: pgsql-max_connections
changed: pgsql-max_transaction_idle_time
changed: pgsql-shun_recovery_time_sec
changed: pgsql-wait_timeout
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
        ("", "connect_timeout_server_max: 120000"),
        (
            "[pgbouncer]\nserver_login_retry = 2.0",
            "shun_recovery_time_sec: 2\n",
        ),
        (
            "[pgbouncer]\nignore_startup_parameters = extra_float_digits, Options",
            "needs decision: ignore_startup_parameters",
        ),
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

#[test]
fn letter_case_and_foreign_comments_make_no_difference() {
    let clean = "[databases]\n* = host=1 pool_mode=statement\n[pgbouncer]\nauth_type = md5\n\
                 client_tls_sslmode = require\nserver_tls_sslmode = verify-full\n";
    let users = r#""ann" "a""#;
    let saved = clean
        .to_ascii_uppercase()
        .replace('\n', "\n; B\u{fdd0}ro\r");
    assert_eq!(
        summary(&saved, &format!("{users} ; \u{fdd0}")),
        summary(clean, users)
    );
    assert!(summary(clean, users).contains("password: \"a\", use_ssl: 1"));
}

#[test]
fn an_unknown_value_is_refused_with_its_line() {
    for (section, line, expected) in [
        (
            "pgbouncer",
            "pool_mode = transaction ; web",
            "pool_mode: expected one of session, transaction, statement; a comment",
        ),
        (
            "pgbouncer",
            "client_tls_sslmode = required",
            "client_tls_sslmode: expected one of",
        ),
        (
            "pgbouncer",
            "max_client_conn = 1,000",
            "max_client_conn: expected a whole number",
        ),
        (
            "pgbouncer",
            "query_timeout = nan",
            "query_timeout: expected a number of seconds",
        ),
        (
            "pgbouncer",
            "auth_file = users.txt # all",
            "auth_file: expected a path; a comment",
        ),
        (
            "databases",
            "a = host=h pool_mode=shared",
            "pool_mode: expected one of",
        ),
        (
            "databases",
            "a = host=h port=70000",
            "port: expected a port",
        ),
        (
            "databases",
            "a = host=h ;port=1",
            "a comment needs a line of its own",
        ),
        ("databases", "B\u{fdd0}ro = host=h", "the text is not UTF-8"),
    ] {
        let error = ini::parse(&format!("[{section}]\n{line}"))
            .unwrap_err()
            .to_string();
        assert!(error.starts_with(&format!("line 2: {expected}")), "{error}");
    }
}
