//! Servers with a version 1 or a self-signed certificate, and `*_servers_ssl_params`.

use quorumsql_harness::own_file;
use quorumsql_harness::wait::{PATIENCE, equal, wait_for};

use crate::lab::Lab;
use crate::openssl::Pki;

/// A query for the TLS version of the server connection that runs the query.
fn version(lab: &Lab) -> &'static str {
    lab.pick(
        "SELECT variable_value FROM information_schema.session_status \
         WHERE variable_name = 'SSL_VERSION'",
        "SELECT version FROM pg_stat_ssl WHERE pid = pg_backend_pid()",
    )
}

pub(crate) fn version_1(lab: &Lab, pki: &Pki) {
    let demo = lab.login("demo", "demo");
    lab.load("SERVERS", "UPDATE {p}_servers SET use_ssl = 1");
    lab.awaits(&demo, version(lab), "TLSv1.3");
    lab.set(&[("ssl_p2s_ca", &pki.path("ca.pem"))]);
    lab.awaits(&demo, version(lab), "TLSv1.3");
    lab.set(&[("ssl_p2s_crl", &pki.revoke("server"))]);
    lab.awaits_ping("is revoked");
    lab.set(&[("ssl_p2s_crl", ""), ("ssl_p2s_mode", "verify_full")]);
    lab.awaits_ping("not valid for name");
    lab.set(&[
        ("ssl_p2s_ca", &pki.path("forged.pem")),
        ("ssl_p2s_mode", ""),
    ]);
    lab.awaits_ping("the CA file lacks the issuer");

    // A renewed file counts without a command. Half a file changes nothing, even in a reload.
    pki.shell("cp forged.pem renewed.pem");
    lab.set(&[("ssl_p2s_ca", &pki.path("renewed.pem"))]);
    pki.shell("cp ca.pem renewed.pem");
    lab.awaits_ping("good");
    pki.shell("head -c 200 ca.pem >renewed.pem");
    lab.awaits_log("changed TLS files are refused");
    lab.ask(lab.node, "PROXYSQL RELOAD TLS");
    lab.awaits_log("TLS files for servers are not reloaded");
    lab.awaits(&demo, version(lab), "TLSv1.3");
    lab.set(&[("ssl_p2s_ca", &pki.path("forged.pem"))]);
    lab.awaits_ping("the CA file lacks the issuer");
}

/// Gives PostgreSQL the certificate of its manual, "Creating Certificates".
pub(crate) fn self_signed(lab: &Lab, pki: &Pki) {
    pki.shell(
        "openssl req -new -x509 -days 365 -nodes -text -out server.pem -keyout self.key -subj /CN=127.0.0.1
         cat self.key >server.key",
    );
    lab.root("SELECT pg_reload_conf()");
    lab.load(
        "SERVERS",
        "DELETE FROM {p}_servers_ssl_params; UPDATE {p}_servers SET use_ssl = 1",
    );
    lab.set(&[("monitor_enabled", "true"), ("ssl_p2s_mode", "verify_full")]);
    lab.set(&[("ssl_p2s_ca", &pki.path("ca.pem"))]);
    lab.awaits_ping("is not itself a root");
    lab.set(&[("ssl_p2s_ca", &pki.path("server.pem"))]);
    lab.awaits_ping("good");
    lab.awaits(&lab.login("demo", "demo"), version(lab), "TLSv1.3");
}

/// The variables name the wrong authority, so whatever connects has used a row.
pub(crate) fn ssl_params(lab: &Lab, pki: &Pki) {
    lab.load("SERVERS", "UPDATE {p}_servers SET use_ssl = 1");
    lab.set(&[("ssl_p2s_ca", &pki.path("forged.pem"))]);
    let column = lab.pick("tls_version", "ssl_protocol_version_range");
    let row = |user: &str, files: [&str; 3], versions: &str| {
        let path = |name: &str| {
            if name.is_empty() {
                String::new()
            } else {
                pki.path(name)
            }
        };
        let [ca, cert, key] = files.map(path);
        let replace = format!(
            "REPLACE INTO {{p}}_servers_ssl_params \
             (hostname, port, username, ssl_ca, ssl_cert, ssl_key, {column}) \
             VALUES ('127.0.0.1', {}, '{user}', '{ca}', '{cert}', '{key}', '{versions}')",
            lab.server_port
        );
        lab.try_load("SERVERS", &replace)
    };
    let demo = lab.login("demo", "demo");
    assert!(
        row("", ["", "", ""], "TLSv1.1")
            .unwrap_err()
            .contains("must allow TLSv1.2")
    );
    assert!(
        row("", ["", "", ""], "")
            .unwrap()
            .contains("verifies nothing")
    );
    assert_eq!(row("", ["ca.pem", "", ""], "TLSv1.2"), Ok(String::new()));
    lab.awaits_ping("good");
    lab.awaits(&demo, version(lab), "TLSv1.2");

    // The server demands a certificate of this user, and that is of version 1 too.
    pki.issue("own", "ca", "");
    lab.root(lab.pick(
        "CREATE USER own IDENTIFIED BY 'own' REQUIRE SUBJECT '/CN=own'",
        "CREATE USER own",
    ));
    if lab.pick(false, true) {
        prepend_hba(lab, "hostssl all own 127.0.0.1/32 cert");
    }
    row("own", ["ca.pem", "own.pem", "own.key"], "TLSv1.3").unwrap();
    lab.user("own", "own", "");
    let own = lab.login("own", "own");
    lab.awaits(&own, version(lab), "TLSv1.3");
    lab.awaits(&demo, version(lab), "TLSv1.2");

    // With the user's row alone, the monitor is back at the variables, and a kill is not.
    lab.set(&[("monitor_ping_max_failures", "100000")]);
    lab.load(
        "SERVERS",
        "DELETE FROM {p}_servers_ssl_params WHERE username = ''",
    );
    lab.awaits_ping("the CA file lacks the issuer");
    lab.set(&[
        ("monitor_enabled", "false"),
        ("default_query_timeout", "1000"),
    ]);
    lab.awaits(&own, version(lab), "TLSv1.3");
    let stops = || {
        lab.root(lab.pick(
            "SELECT variable_value > 0 FROM information_schema.global_status \
             WHERE variable_name = 'COM_KILL'",
            "SELECT (count(*) = 0)::int FROM pg_stat_activity WHERE wait_event = 'PgSleep'",
        ))
    };
    let _timed_out = lab.query(&own, lab.pick("SELECT sleep(600)", "SELECT pg_sleep(600)"));
    wait_for("the stop on the server", PATIENCE, || equal(stops(), "1"));

    let warning = lab.load("SERVERS", "UPDATE {p}_servers SET use_ssl = 0");
    assert!(warning.contains("has no effect: no row of"), "{warning}");
}

/// Puts a line in front of PostgreSQL's pg_hba.conf, and waits until it is in force.
pub(crate) fn prepend_hba(lab: &Lab, line: &str) {
    let file = lab.root("SHOW hba_file");
    let text = own_file::read_to_string(&file).unwrap();
    std::fs::write(file, format!("{line}\n{text}")).unwrap();
    reload(lab);
}

/// Reloads PostgreSQL's configuration, and waits until it is in force.
pub(crate) fn reload(lab: &Lab) {
    let before = lab.root("SELECT pg_conf_load_time()");
    lab.root("SELECT pg_reload_conf()");
    wait_for("the reload", PATIENCE, || {
        equal(
            lab.root(&format!("SELECT pg_conf_load_time() > '{before}'")),
            "t",
        )
    });
}
