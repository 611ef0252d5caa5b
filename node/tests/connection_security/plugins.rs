//! Login plugins: those of servers, which clients of a node need not have, and those of clients.

use quorumsql_harness::process::{python_program, run};
use quorumsql_harness::servers::{MariaDb, Mysql9, Server};

use crate::lab::{Lab, Login};

/// `PASSWORD('secret')`.
const HASH: &str = "*14E65567ABDB5135D0CFD9A70B3032C179A49EE7";

/// The account works for clients and for the monitor, and not with another password.
fn check_account(lab: &Lab, name: &'static str, password: &'static str) {
    lab.user(name, password, "");
    lab.awaits(
        &lab.login(name, password),
        "SELECT current_user()",
        &format!("{name}@%"),
    );
    lab.set(&[("monitor_username", name), ("monitor_password", "wrong")]);
    lab.awaits_ping(&format!("Access denied for user '{name}'"));
    lab.set(&[("monitor_password", password)]);
    lab.awaits_ping("good");
}

#[test]
fn ed25519_and_parsec_are_spoken_with_mariadb() {
    let plugins = [
        "--plugin-load-add=auth_ed25519",
        "--plugin-load-add=auth_parsec",
    ];
    let lab = &Lab::start(Server::MariaDb(MariaDb::start_newer(1, &plugins)), 1);
    for (plugin, [alone, empty, either, hashed]) in [
        ("ed25519", ["ed", "ed_empty", "ed_either", "ed_hashed"]),
        ("parsec", ["par", "par_empty", "par_either", "par_hashed"]),
    ] {
        let via = format!("IDENTIFIED VIA {plugin} USING PASSWORD");
        lab.root(&format!(
            "CREATE USER {alone} {via}('sécret'), {empty} {via}(''), {hashed} {via}('secret'), \
             {either} {via}('secret') OR mysql_native_password USING '{HASH}'"
        ));
        check_account(lab, alone, "sécret");
        let key = lab.root(&format!(
            "SELECT authentication_string FROM mysql.user WHERE user = '{alone}'"
        ));
        let warning = lab.user("mapped", &key, r#"{"backend_user": "demo"}"#);
        assert!(
            warning.contains("mapped") && warning.contains("lets nobody in"),
            "{warning}"
        );
        let login = Login {
            uses_tls: true,
            ..lab.login("mapped", key.leak())
        };
        lab.denies(&login);
        lab.user(empty, "", "");
        lab.admits(&lab.login(empty, ""));
        lab.user(either, HASH, "");
        lab.admits(&lab.login(either, "secret"));
        lab.user(hashed, HASH, "");
        let error = lab
            .query(&lab.login(hashed, "secret"), "SELECT 6 * 7")
            .unwrap_err();
        assert!(
            error.contains("the password must be known in clear"),
            "{error}"
        );
    }
}

#[test]
fn sha256_password_is_spoken_with_mysql_by_rsa_tls_and_socket() {
    let lab = &Lab::start(Server::Mysql9(Mysql9::start(1, &[])), 1);
    let password = "longer than the scramble of 20 bytes";
    let with = "IDENTIFIED WITH sha256_password BY";
    lab.root(&format!(
        "CREATE USER old {with} '{password}', blank {with} ''"
    ));
    check_account(lab, "old", password);
    let hash = lab.root("SELECT HEX(authentication_string) FROM mysql.user WHERE user = 'old'");
    lab.load(
        "USERS",
        &format!("UPDATE mysql_users SET password = UNHEX('{hash}') WHERE username = 'old'"),
    );
    lab.user("blank", "", "");
    lab.admits(&lab.login("blank", ""));

    // The node knows this address by the RSA key. Under another name, the node records the
    // certificate.
    let old = lab.login("old", password);
    lab.root("ALTER USER old REQUIRE SSL");
    lab.load(
        "SERVERS",
        "UPDATE {p}_servers SET use_ssl = 1, hostname = 'localhost'",
    );
    lab.awaits(&old, "SELECT current_user()", "old@%");

    lab.root("ALTER USER old REQUIRE NONE");
    let socket = lab.root("SELECT @@socket");
    let socket = Mysql9::chroot().join(socket.trim_start_matches('/'));
    let update = format!(
        "UPDATE {{p}}_servers SET port = 0, hostname = '{}'",
        socket.display()
    );
    lab.load("SERVERS", &update);
    let host =
        "SELECT concat(host, '.') FROM information_schema.processlist WHERE id = connection_id()";
    lab.awaits(&old, host, "localhost.");
}

#[test]
fn the_c_libraries_change_the_user_with_each_plugin() {
    let lab = &Lab::start(Server::MariaDb(MariaDb::start(1, &[])), 1);
    lab.root(
        "CREATE USER in_clear IDENTIFIED BY 'one', native IDENTIFIED BY 'two', \
         sha2 IDENTIFIED BY 'three', blank",
    );
    // With each new salt, the node has yet to learn the password of `sha2`.
    let users = "REPLACE INTO mysql_users (username, password, default_hostgroup) VALUES \
                 ('in_clear', 'one', 10), ('native', MYSQL_NATIVE_PASSWORD('two'), 10), \
                 ('sha2', CACHING_SHA2_PASSWORD('three'), 10), ('blank', '', 10)";
    let python = python_program();
    let program = "tests/connection_security/programs/change_user.py";
    let (host, port) = lab.login("", "").address;
    let check = |library: &str, transport: &str| {
        let _output = run(&[
            &python,
            program,
            &host,
            &port.to_string(),
            library,
            transport,
        ]);
    };
    for offered in ["mysql_native_password", "caching_sha2_password"] {
        lab.set(&[("default_authentication_plugin", offered)]);
        for (library, transport) in [("mariadb", "plain"), ("mariadb", "tls"), ("mysql", "tls")] {
            lab.load("USERS", users);
            check(library, transport);
        }
        // This client never asks for the RSA key, so without TLS it needs a known password.
        check("mysql", "plain");
    }
}
