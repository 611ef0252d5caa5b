use super::*;

fn read(name: &str, text: &str) -> Result<ServedFile, ImportError> {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("users"), r#""app" "${PW}""#).unwrap();
    let path = directory.path().join(name);
    std::fs::write(&path, text).unwrap();
    ServedFile::read(&path, |name| (name == "PW").then(|| "s3cret".into()))
}

fn pgbouncer(settings: &str) -> ServedFile {
    let text = format!("[databases]\nshop = host=db1\n[pgbouncer]\nauth_file = users\n{settings}");
    read("pgbouncer.ini", &text).unwrap()
}

#[test]
fn the_node_listens_where_pgbouncer_would() {
    for (settings, expected) in [
        ("", "/tmp/.s.PGSQL.6432"),
        ("unix_socket_dir =", "127.0.0.1:6432"),
        (
            "listen_addr = *\nlisten_port = 7\nunix_socket_dir = /run",
            "0.0.0.0:7;/run/.s.PGSQL.7",
        ),
        (
            "listen_addr = localhost, ::1\nunix_socket_dir =",
            "localhost:6432;[::1]:6432",
        ),
    ] {
        assert_eq!(pgbouncer(settings).node.0["listen.pgsql"], expected);
    }
}

#[test]
fn only_findings_that_change_what_clients_get_stop_a_file() {
    let usual = pgbouncer("admin_users = postgres\nignore_startup_parameters = options");
    usual.check_findings().unwrap();
    let user = &usual.document(None).tables["pgsql_users"][0];
    assert_eq!(user["password"].as_deref(), Some("s3cret"));

    let refusal = pgbouncer("auth_type = cert").check_findings().unwrap_err();
    let refusal = refusal.to_string();
    assert!(
        refusal.contains("pgbouncer.ini: line 5: needs decision: auth_type"),
        "{refusal}"
    );
}

#[test]
fn proxysqls_sample_file_is_served_without_its_default_accounts() {
    let file = read(
        "proxysql.cnf",
        r#"admin_variables = { admin_credentials = "admin:admin;ops:x" stats_credentials = "stats:stats"
               mysql_ifaces = "/tmp/admin.sock;0.0.0.0:6032" }
           mysql_variables = { interfaces = "0.0.0.0:6033" threads = 4 server_version = "5.5.30" }
           mysql_servers = ( { address = "db1" hostgroup = 0 } )"#,
    )
    .unwrap();
    file.check_findings().unwrap();
    let keys = Vec::from_iter(file.node.0.values());
    assert_eq!(keys, ["0.0.0.0:6032", "0.0.0.0:6033", "4"]);
    let variables = file.document(Some("kept")).variables;
    assert_eq!(variables[ADMIN_ACCOUNTS], "admin:kept;ops:x");
    assert_eq!(variables[STATS_ACCOUNTS], "");
    let mut findings = file.findings().iter();
    assert!(!findings.any(|it| it.explanation.contains("yours included")));
    assert!(file.uses("mysql") && !file.uses("pgsql"));
}

#[test]
fn a_refusal_gets_the_line_of_its_row_or_variable() {
    let text = "pgsql_variables:
  max_connections: 5
pgsql_servers:
  - {hostname: a}
  - {hostname: b, port: 7}
pgsql_users:
  - {username: app, password: '${PW}'}";
    let file = read("pool.yaml", text).unwrap();
    for (refusal, line) in [
        (
            "LOAD PGSQL SERVERS refused: pgsql_servers (0, b, 7): wrong",
            5,
        ),
        ("pgsql_servers (0, a, 5432): wrong", 4),
        ("pgsql_users ('app'): wrong", 7),
        ("global_variables ('pgsql-max_connections'): wrong", 2),
    ] {
        let located = file.locate(refusal);
        assert!(
            located.ends_with(&format!("line {line}: {refusal}")),
            "{located}"
        );
    }
    let unset = read("pool.yaml", &text.replace("PW", "NONE"))
        .err()
        .unwrap();
    assert!(
        unset.to_string().contains("line 7: pgsql_users, row 1"),
        "{unset}"
    );
}

#[test]
fn what_leaves_the_file_leaves_the_cluster_and_opens_no_default_account() {
    let previous = "admin_variables: {admin_credentials: 'a:b', stats_credentials: 'c:d'}
pgsql_variables: {read_consistency: strong, multiplexing: false}
pgsql_query_rules: [{rule_id: 1}]";
    let expected = "admin_variables: {admin_credentials: 'admin:kept', stats_credentials: ''}
pgsql_variables: {read_consistency: session, multiplexing: true}
pgsql_query_rules: []";
    let mut document = Document::default();
    undo_removed(&mut document, &yaml::parse(previous).unwrap(), Some("kept"));
    assert_eq!(document, yaml::parse(expected).unwrap());
}
