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
not supported: mysql_servers.colour
ignored: admin-admin_credentials
ignored: admin-cluster_*, admin-checksum_*
ignored: datadir
ignored: mysql-no_such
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
fn mcp_rules_keep_their_meaning() {
    let source = "mcp_query_rules: [{rule_id: 1, username: reader}]\n\
                  mcp_target_profiles: [{target_id: t, protocol: mysql, hostgroup_id: 1, \
                  auth_profile_id: p, effective: 1, skip_reason: none}]\n\
                  mcp_variables: {threads: 4}";
    let expected = r#"mcp_variables:
  threads: 4
mcp_query_rules:
  - {rule_id: 1, db_username: "reader"}
mcp_target_profiles:
  - {target_id: "t", protocol: "mysql", hostgroup_id: 1, auth_profile_id: "p"}
changed: mcp_query_rules
"#;
    let import = Import::from(yaml::parse(source).unwrap());
    assert_eq!(migrate(import).summary(), expected);
}

#[test]
fn what_the_monitor_did_is_not_taken_silently() {
    let memory =
        yaml::parse("s: [{hostgroup_id: 1, hostname: a}, {hostgroup_id: 1, hostname: b}]").unwrap();
    let runtime = "mysql_servers: [{hostgroup_id: 1, hostname: a, status: SHUNNED}, \
                   {hostgroup_id: 1, hostname: b, status: OFFLINE_HARD}, {hostgroup_id: 2, hostname: b}]";
    let mut import = Import::from(yaml::parse(runtime).unwrap());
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

fn import_file(bytes: impl AsRef<[u8]>) -> Result<Import, ImportError> {
    let source = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&source, bytes).unwrap();
    file::read(source.path(), crate::import::FileScope::Anywhere).map(migrate_file)
}

fn findings(text: &str) -> (bool, String) {
    let import = import_file(text).unwrap();
    let lines = import.findings.iter().map(|finding| format!("{finding}\n"));
    (import.needs_consent(), lines.collect())
}

#[test]
fn a_file_as_people_save_it_gives_the_same_import() {
    let clean = "# servers\nmysql_variables={ssl_p2s_mode=\"require\"}\n\
                 mysql_servers=({address=\"1\" hostgroup=1 status=\"shunned\" use_ssl=\"true\"})\n";
    let expected = r#"mysql_variables:
  connection_max_age_ms: 0
  server_version: "8.0.11"
  ssl_p2s_mode: "require"
mysql_servers:
  - {hostgroup_id: 1, hostname: "1", status: "ONLINE", use_ssl: 1}
changed: mysql-connection_max_age_ms
changed: mysql-server_version
changed: mysql_servers
"#;
    for saved in [
        clean.into(),
        clean.to_ascii_uppercase().into_bytes(),
        format!("\u{feff}{}", clean.replace('\n', " // note\r\n")).into_bytes(),
        clean.replace('\n', "\r").into_bytes(),
        [b"# B\xfcro\n", clean.as_bytes()].concat(),
    ] {
        assert_eq!(
            import_file(&saved).unwrap().summary(),
            expected,
            "{}",
            saved.escape_ascii()
        );
    }
    assert!(matches!(
        import_file("# nothing\r"),
        Err(ImportError::Empty(_))
    ));
}

#[test]
fn a_mistake_has_its_line_and_goes_with_its_table() {
    for (table, value, expected) in [
        (
            "mysql_replication_hostgroups",
            "{writer_hostgroup=1}",
            "line 2: mysql_replication_hostgroups: expected a list",
        ),
        (
            "mysql_users",
            "\"ann\"",
            "line 2: mysql_users: expected a list",
        ),
        (
            "mysql_users",
            "({username=\"a\"},\n{username=\"b\" active=\"yes\"})",
            "line 3: mysql_users: active must be an integer",
        ),
    ] {
        let text = format!("mysql_servers=({{address=\"a\" hostgroup=1}})\n{table}={value}");
        let error = import_file(&text).unwrap().check().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        let mut import = import_file(&text).unwrap();
        assert!(import.skip(table) && import.check().is_ok());
        assert_eq!(import.document.tables["mysql_servers"].len(), 1);
    }
}

#[test]
fn rows_that_proxysql_skips_or_replaces_are_reported() {
    let text = "mysql_servers=({address=\"a\" hostgroup=1},\n{address=\"b\"},\n\
                {address=\"a\" hostgroup=1 port=3306 weight=5})";
    let summary = import_file(text).unwrap().summary();
    let only =
        "mysql_servers:\n  - {hostgroup_id: 1, hostname: \"a\", port: 3306, weight: 5}\nneeds";
    assert!(summary.contains(only), "{summary}");
    let (_, report) = findings(text);
    assert!(
        report.contains("line 1: replaced") && report.contains("line 2: left out"),
        "{report}"
    );
}

#[test]
fn the_loss_of_a_result_or_a_protection_needs_consent() {
    for (text, expected) in [
        (
            r#"mysql_query_rules=({rule_id=7 match_pattern="a" replace_pattern="b"})"#,
            None,
        ),
        (
            "mysql_query_rules=({rule_id=7 sticky_conn=1})",
            Some("sticky_conn of rule 7"),
        ),
        ("mysql_query_rules=({rule_id=7 mirror_hostgroup=0})", None),
        (r#"mysql_users=({username="ann" schema_locked=true})"#, None),
        (
            r#"mysql_users=({username="ann" attributes="{\"default-transaction_isolation\": \"SERIALIZABLE\"}"})"#,
            None,
        ),
        (
            "mysql_variables={passthrough_auth_enabled=true}",
            Some("a row '*'"),
        ),
        (
            r#"mysql_variables={ldap_user_variable="who"}"#,
            Some("no LDAP logins"),
        ),
        (
            "mysql_variables={\nwait_timeout=\"soon\"}",
            Some("line 2: invalid value"),
        ),
        (
            r#"mysql_query_rules=({rule_id=7 active=false sticky_conn=1})"#,
            None,
        ),
        ("mysql_variables={set_parser_algorithm=3}", None),
        ("mysql_variables={unshun_algorithm=9}", None),
        ("mysql_query_rules=({rule_id=7 cache_ttl=100 log=1})", None),
        (
            "mysql_variables={firewall_whitelist_enabled=true automatic_detect_sqli=false have_compress=true}",
            None,
        ),
    ] {
        let (stops, report) = findings(text);
        assert!(
            stops == expected.is_some() && report.contains(expected.unwrap_or("")),
            "{text}: {report}"
        );
    }
}

#[test]
fn an_unknown_variable_stops_the_import_only_if_it_may_restrict_access() {
    for (name, value, stops) in [
        ("mysql-zstd_compression_level", "19", false),
        ("mysql-user_variable_tracking", "1", false),
        ("genai-llm_max_tokens", "100", false),
        ("sqliteserver-read_only", "true", false),
        ("mysql-passthrough_auth_require_tls", "1", false),
        ("mysql-passthrough_auth_max_failures_per_ip", "10", false),
        ("mysql-passthrough_auth_max_failures_per_ip", "2", true),
        ("mysql-passthrough_auth_username_pattern", "", false),
        ("mysql-passthrough_auth_username_pattern", "^app_", true),
        ("pgsql-future_TLS_floor", "1.3", true),
        ("admin-future_allow_remote", "false", true),
        ("mcp-future_token", "hunter2", true),
    ] {
        let mut source = Document::default();
        source.variables.insert(name.into(), value.into());
        let import = migrate(source.into());
        assert_eq!(import.needs_consent(), stops, "{name} = {value}");
        assert_eq!(import.findings[0].subject, name);
        assert!(!import.findings[0].explanation.contains("hunter2"));
        assert!(import.document.variables.is_empty());
    }
}

#[test]
fn an_unknown_attribute_is_reported_and_stops_the_import_if_it_may_restrict_access() {
    for (key, expected) in [
        ("require_x509", None),
        ("additional_password", None),
        ("team", Some(Ignored)),
        ("backend_auth", Some(NotSupported)),
        ("Require_X509", Some(NotSupported)),
        ("x509_subject", Some(NotSupported)),
    ] {
        let attributes = format!(r#"attributes="{{\"{key}\": \"hunter2\"}}""#);
        let users = format!(r#"({{username="a" {attributes}}}, {{username="b" {attributes}}})"#);
        let findings = import_file(format!("mysql_users={users}"))
            .unwrap()
            .findings;
        let classes: Vec<_> = findings.iter().map(|finding| finding.class).collect();
        assert_eq!(classes, expected.as_slice(), "{key}");
        for finding in findings {
            let text = finding.explanation;
            assert!(text.contains(key) && !text.contains("hunter2"), "{text}");
        }
    }
}
