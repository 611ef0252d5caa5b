use super::*;

fn summary(text: &str, users: &str) -> String {
    with_hba(text, users, None).summary()
}

fn with_hba(text: &str, users: &str, hba: Option<&str>) -> Import {
    let mut import = Import::default();
    let read = |name: &str| (name == "staff").then(|| "# names\nann,\n\"c d\" eve".to_owned());
    let hba = hba.map(|text| Hba::parse(text, &read, &mut import).unwrap());
    let ini = ini::parse(text).unwrap();
    let users = ini::user_list(users).unwrap();
    convert(import, ini, &users, hba.as_ref())
}

#[track_caller]
fn assert_lines(found: &str, expected: &[&str]) {
    for line in expected {
        assert!(found.contains(line), "no {line} in\n{found}");
    }
}

#[test]
fn aliases_forced_users_lookups_and_pool_sizes_are_carried() {
    let text = "[databases]
        shop_ro = host=db2 dbname=shop user=reader password=r pool_size=4 reserve_pool=2 min_pool_size=9
        shop = host=db1 dbname=shop auth_dbname=shop_ro max_db_connections=45
        jobs = host=db3 user=ann password=other reserve_pool_size=0 min_pool_size=0
        [pgbouncer]
        auth_user = lookup
        auth_query = SELECT * FROM lookup($1);
        min_pool_size = 2
        reserve_pool_size = 5
        reserve_pool_timeout = 1.5";
    let found = summary(text, "\"ann\" \"SCRAM-SHA-256$x\"\n\"lookup\" \"l\"");
    assert_lines(
        &found,
        &[
            r#"auth_query: "SELECT * FROM lookup($1);""#,
            r#"auth_user: "lookup""#,
            r#"{name: "*", active: 0}"#,
            r#"{name: "shop", hostgroup: 1, auth_dbname: "shop", auth_hostgroup: 2}"#,
            r#"{name: "shop_ro", dbname: "shop", hostgroup: 2, backend_user: "reader"}"#,
            r#"{\"min_pool_size\":2,\"reserve_pool_timeout_ms\":1500}"#,
            r#"database: "shop", pool_size: 20, reserve_pool_size: 5, max_db_connections: 45}"#,
            r#"database: "shop_ro", pool_size: 4, reserve_pool_size: 2, max_db_connections: 0}"#,
            r#"hostname: "db2", port: 5432, max_connections: 6,"#,
            r#"{username: "*", password: "", use_ssl: 0, attributes: "{\"unset_settings\":\"empty\"}"}"#,
            r#"{username: "ann", password: "SCRAM-SHA-256$x", use_ssl: 0, backend: 0, attributes: "{\"unset_settings\":\"empty\"}"}"#,
            r#"{username: "ann", password: "other", frontend: 0}"#,
            r#"{username: "lookup", password: "l", use_ssl: 0, attributes: "{\"unset_settings\":\"empty\"}"}"#,
            r#"{username: "reader", password: "r", frontend: 0, attributes: "{\"lookup\":true}"}"#,
        ],
    );
    let serious = |line: &&str| line.starts_with("needs") || line.starts_with("not supported");
    assert_eq!(found.lines().find(serious), None);
}

#[test]
fn auth_dbname_names_an_entry_of_the_databases() {
    let lookups = |databases: &str, name: &str| {
        let text =
            format!("[databases]\n{databases}\n[pgbouncer]\nauth_user = l\nauth_dbname = {name}");
        summary(&text, r#""l" "l""#)
    };
    assert_lines(
        &lookups(
            "auth = host=a dbname=postgres\nshop = host=b\n* = host=a",
            "auth",
        ),
        &[
            "auth_dbname: \"postgres\"\n",
            r#"{name: "*", hostgroup: 0}"#,
            r#"{name: "shop", hostgroup: 1, auth_hostgroup: 0}"#,
        ],
    );
    assert_lines(
        &lookups("shop = host=b\n* = host=a", "other"),
        &[
            "auth_dbname: \"other\"\n",
            "hostgroup: 1, auth_hostgroup: 0}",
        ],
    );
    // PgBouncer refuses these lookups, so nobody may get in through them here.
    assert_lines(
        &lookups("blog = host=b auth_dbname=blog\nshop = host=b", "postgres"),
        &[
            "auth_user: \"\"\n",
            r#"{name: "blog", hostgroup: 0, auth_user: "l", auth_dbname: "blog"}"#,
            r#"{name: "shop", hostgroup: 0}"#,
            "needs decision: [databases] shop",
        ],
    );
}

#[test]
fn users_have_pools_of_their_own_whether_listed_or_not() {
    let text = "[databases]
        shop = host=a max_db_connections=0
        [users]
        ann = pool_mode=statement pool_size=1 max_user_connections=0 max_user_client_connections=0
        Bob = reserve_pool_size=2 max_user_connections=3 query_timeout=1
        * = pool_size=99
        [pgbouncer]
        max_db_connections = 30
        max_user_connections = 4
        max_user_client_connections = 5";
    let found = summary(text, r#""ann" "a""#);
    assert!(!found.contains("99"));
    assert_lines(
        &found,
        &[
            r#"{username: "ann", database: "*", pool_mode: "transaction", pool_size: 1}"#,
            r#"{username: "Bob", database: "*", reserve_pool_size: 2, max_user_connections: 3}"#,
            r#""shop", pool_size: 20, reserve_pool_size: 0, max_db_connections: 30}"#,
            "max_db_connections: 30, max_user_connections: 4}",
            r#"password: "a", use_ssl: 0, max_connections: 5, attributes: "{\"unset_settings\":\"empty\"}"}"#,
            "not supported: [users] Bob",
        ],
    );
}

#[test]
fn hba_lines_for_some_databases_or_looked_up_users_become_rules() {
    let hba = "host shop,pgbouncer bob 10.0.0.0/8 reject
        hostssl sameuser @staff 10.0.0.0/8 md5
        host all bob 10.1.0.0/16 md5";
    let import = with_hba("[pgbouncer]\nauth_user = bob", r#""bob" "b""#, Some(hba));
    assert!(!import.needs_consent(), "{:?}", import.findings);
    assert_lines(
        &import.summary().replace("\\\"", "'"),
        &[
            "{'allowed_networks':['10.1.0.0/16'],'hba':[{'databases':['shop','pgbouncer'],\
             'networks':['10.0.0.0/8'],'reject':true},{'networks':['10.1.0.0/16']}],",
            "use_ssl: 1, attributes: \"{'allowed_networks':['10.0.0.0/8'],'hba':[{'databases':[],\
             'networks':['10.0.0.0/8'],'sameuser':true,'tls':true,'users':['ann','c d','eve']}],",
        ],
    );
}

#[test]
fn an_hba_file_becomes_networks_and_tls_of_users() {
    let hba = "# TYPE DATABASE USER ADDRESS METHOD
        host pgbouncer all 192.0.2.0/24 trust
        host all bob 10.128.0.0 255.128.0.0 reject
        hostnossl all ann all reject  # TLS only
        host all \"ann\", bob 10.0.0.0/8 scram-sha-256
        local all bob md5
        host all all 0.0.0.0/0 reject";
    let users = "\"ann\" \"a\"\n\"bob\" \"b\"";
    let import = with_hba("", users, Some(hba));
    assert!(!import.needs_consent(), "{:?}", import.findings);
    assert_lines(
        &import.summary(),
        &[
            r#""a", use_ssl: 1, attributes: "{\"allowed_networks\":[\"10.0.0.0/8\"],"#,
            r#""b", use_ssl: 0, attributes: "{\"allowed_networks\":[\"10.0.0.0/9\",\"local\"],"#,
        ],
    );
    for (line, expected) in [
        (
            "host replication all 10.0.0.0/8 md5",
            "line 1: replication is left out",
        ),
        (
            "host all all 10.0.0.0/8 trust",
            "line 1: these clients now need their passwords",
        ),
        (
            "hostssl all all 10.0.0.0/8 cert",
            "user ann: it cannot log in",
        ),
        (
            "host all all db.example md5",
            "line 1: left out: expected a network",
        ),
        (
            "host all @admins 10.0.0.0/8 reject",
            "line 1: left out: its file of names",
        ),
    ] {
        let findings = with_hba("", users, Some(line)).findings;
        assert_lines(
            &findings.iter().map(ToString::to_string).collect::<String>(),
            &[expected],
        );
    }
}

#[test]
fn databases_become_hostgroups_and_names() {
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
  authentication_method: 2
  connect_timeout_client: 60000
  connect_timeout_server: 15000
  connect_timeout_server_max: 3600000
  default_query_timeout: 1500
  max_connections: 100
  max_transaction_idle_time: 1728000000
  max_transaction_time: 1728000000
  shun_recovery_time_sec: 15
  ssl_p2s_mode: "verify_full"
  wait_timeout: 0
pgsql_databases:
  - {name: "*", hostgroup: 0}
  - {name: "jobs", hostgroup: 1}
  - {name: "my blog", hostgroup: 0}
  - {name: "shop", hostgroup: 0}
pgsql_hostgroup_attributes:
  - {hostgroup_id: 0, free_connections_pct: 100, init_connect: "", multiplex: 1}
  - {hostgroup_id: 1, free_connections_pct: 100, init_connect: "SET x.y = 'a b'", multiplex: 0}
pgsql_pools:
  - {username: "*", database: "*", pool_size: 20, reserve_pool_size: 0, max_db_connections: 0, max_user_connections: 0}
  - {username: "*", database: "jobs", pool_size: 20, reserve_pool_size: 0, max_db_connections: 0}
  - {username: "*", database: "my blog", pool_size: 20, reserve_pool_size: 0, max_db_connections: 3}
  - {username: "*", database: "shop", pool_size: 5, reserve_pool_size: 0, max_db_connections: 0}
pgsql_query_rules:
  - {rule_id: 1000000, active: 1, apply: 1, comment: "pgsql_databases names the hostgroup of each database"}
pgsql_servers:
  - {hostgroup_id: 0, hostname: "db1", port: 5432, max_connections: 100, use_ssl: 1}
  - {hostgroup_id: 1, hostname: "db1", port: 5432, max_connections: 40, use_ssl: 1}
pgsql_users:
  - {username: "ann", password: "a\"b", use_ssl: 1, max_connections: 7, attributes: "{\"unset_settings\":\"empty\"}"}
  - {username: "bob", password: "c", use_ssl: 1, attributes: "{\"unset_settings\":\"empty\"}"}
changed: monitoring
changed: pgsql-authentication_method
changed: pgsql-connect_timeout_client
changed: pgsql-connect_timeout_server
changed: pgsql-max_connections
changed: pgsql-max_transaction_idle_time
changed: pgsql-max_transaction_time
changed: pgsql-shun_recovery_time_sec
changed: pgsql-wait_timeout
changed: pgsql_pools
changed: pool_mode
changed: pool_mode
changed: query_wait_timeout
changed: query_wait_timeout
changed: unset_settings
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
            "[pgbouncer]\nstats_users = a, b",
            "needs decision: stats_users",
        ),
        (
            "[pgbouncer]\nlogin_notify_message = hi",
            "not supported: login_notify",
        ),
        ("[pgbouncer]\nauth_type = hba", "needs decision: auth_type"),
        ("[pgbouncer]\nauth_query = SELECT 1", "ignored: auth_query"),
        (
            "[databases]\na = host=h timezone=UTC",
            "not supported: [databases] a",
        ),
        (
            "[databases]\n* = host=h\na = dbname=b password=hunter2 user=u",
            r#"{name: "a", active: 0}"#,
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
