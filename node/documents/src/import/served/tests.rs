use quorumsql_host::config::resolve::Ipv6;

use super::listeners::{listen_addresses, report_user};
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
            "listen_addr = 0.0.0.0\nlisten_port = 7\nunix_socket_dir = /run",
            "0.0.0.0:7;/run/.s.PGSQL.7",
        ),
        (
            "listen_addr = 127.0.0.1, ::1\nunix_socket_dir =",
            "127.0.0.1:6432;[::1]:6432",
        ),
    ] {
        assert_eq!(pgbouncer(settings).node.0["listen.pgsql"], expected);
    }
}

#[test]
fn a_wildcard_covers_the_families_that_it_does_in_pgbouncer() {
    for (list, ipv6, expected, findings) in [
        ("*", Ipv6::DualStack, "[::]", 0),
        ("*", Ipv6::Only, "[0.0.0.0, ::]", 0),
        ("*", Ipv6::Absent, "[0.0.0.0]", 0),
        ("0.0.0.0, ::", Ipv6::DualStack, "[::]", 0),
        ("0.0.0.0, 127.0.0.1, ::1", Ipv6::Only, "[0.0.0.0, ::1]", 0),
        ("::", Ipv6::Only, "[::]", 0),
        ("::", Ipv6::DualStack, "[::]", 1),
    ] {
        let mut import = Import::default();
        let found = listen_addresses(&mut import, list, ipv6);
        assert_eq!(format!("{found:?}"), expected, "{list} {ipv6:?}");
        assert_eq!(import.findings.len(), findings, "{list} {ipv6:?}");
    }
}

#[test]
fn a_restriction_that_the_node_would_not_obey_stops_a_file() {
    let refusal = pgbouncer("unix_socket_mode = 0770").check_findings();
    let refusal = refusal.unwrap_err().to_string();
    assert!(refusal.contains("line 5: not supported: unix_socket_mode"));
    for harmless in [
        "unix_socket_mode = 0777\nunix_socket_group = staff",
        "unix_socket_mode = 0770\nunix_socket_dir =",
    ] {
        pgbouncer(harmless).check_findings().unwrap();
    }
    for (user, is_root, findings) in [("app", true, 1), ("app", false, 0), ("root", true, 0)] {
        let mut import = Import::default();
        report_user(&mut import, user, is_root);
        assert_eq!(import.findings.len(), findings, "{user} {is_root}");
    }
}

#[test]
fn a_server_on_a_unix_socket_is_served() {
    for (entry, socket) in [
        ("host=/run/db/ port=7", "/run/db/.s.PGSQL.7"),
        ("dbname=shop", "/run/own/.s.PGSQL.5432"),
    ] {
        let text = format!("[databases]\nshop = {entry}\n[pgbouncer]\nunix_socket_dir = /run/own");
        let document = read("pgbouncer.ini", &text).unwrap().document(None);
        let server = &document.tables["pgsql_servers"][0];
        assert_eq!(server["hostname"].as_deref(), Some(socket));
        assert_eq!(server["port"].as_deref(), Some("0"));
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

#[test]
fn pgbouncers_own_defaults_ask_for_nothing() {
    let spelled = pgbouncer(
        "cancel_wait_timeout = 10\nquery_wait_notify = 5\nscram_iterations = 4096
         server_tls_ciphers = default\nserver_tls_protocols = secure\nserver_tls13_ciphers =
         auth_ident_file =\nlogin_notify_message =\nmax_packet_size = 2147483647\npidfile =
         client_tls_sslmode = disable\ntransaction_timeout = 0
         [users]\napp = query_timeout=0",
    );
    spelled.check_findings().unwrap();
    assert_eq!(spelled.document(None), pgbouncer("").document(None));
    assert_eq!(spelled.pid_file, None);
    for other in [
        "server_tls_protocols = tlsv1.3",
        "[users]\napp = query_timeout=1",
    ] {
        pgbouncer(other).check_findings().unwrap_err();
    }
}

#[test]
fn tls_and_idle_clients_follow_pgbouncers_rules() {
    for (settings, variable, expected) in [
        ("", "pgsql-have_ssl", "false"),
        ("client_tls_sslmode = allow", "pgsql-have_ssl", "true"),
        ("client_idle_timeout = 9", "pgsql-wait_timeout", "0"),
        (
            "client_idle_timeout = 9\npool_mode = transaction",
            "pgsql-wait_timeout",
            "9000",
        ),
    ] {
        let variables = pgbouncer(settings).document(None).variables;
        assert_eq!(variables[variable], expected, "{settings}");
    }
    let verifying = pgbouncer("client_tls_sslmode = verify-ca\nclient_tls_ca_file = /ca.pem");
    verifying.check_findings().unwrap();
    let document = verifying.document(None);
    assert_eq!(document.variables["pgsql-ssl_c2p_ca"], "/ca.pem");
    let attributes = document.tables["pgsql_users"][0]["attributes"].as_ref();
    assert!(attributes.unwrap().contains(r#""require_x509":true"#));
}

#[test]
fn the_regular_expressions_of_proxysql_4_are_served() {
    let file = read(
        "proxysql.cnf",
        "mysql_variables = { query_processor_regex = 3 }",
    )
    .unwrap();
    file.check_findings().unwrap();
    assert_eq!(
        file.document(None).variables["mysql-query_processor_regex"],
        "1"
    );
}
