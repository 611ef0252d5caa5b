//! Logins by certificate.

use crate::lab::{Lab, Login};
use crate::openssl::Pki;

pub(crate) fn check(lab: &Lab, pki: &Pki) {
    let billing = "URI:spiffe://example.org/billing";
    pki.issue("billing", "ca", billing);
    pki.issue("shop", "ca", "URI:spiffe://example.org/shop");
    pki.issue("impostor", "forged", billing);
    pki.issue(
        "twofold",
        "ca",
        &format!("{billing}, URI:spiffe://example.org/shop"),
    );
    pki.issue("nameless", "ca", "");
    let with = |certificate: &str, login: &Login| Login {
        certificate: Some(pki.path(certificate)),
        uses_tls: true,
        ..login.clone()
    };
    let demo = lab.login("demo", "demo");

    let warning = lab.user(
        "demo",
        "demo",
        r#"{"spiffe_id": "spiffe://example.org/billing"}"#,
    );
    assert!(warning.contains("cannot log in until"), "{warning}");
    let error = lab.query(&with("billing", &demo), "SELECT 1").unwrap_err();
    assert!(error.contains("cannot be checked now"), "{error}");
    assert_eq!(lab.set(&[("ssl_c2p_ca", &pki.path("ca.pem"))]), "");
    lab.admits(&with("billing", &demo));
    lab.denies(&Login {
        password: "wrong",
        ..with("billing", &demo)
    });
    lab.denies(&demo);
    lab.denies(&Login {
        uses_tls: true,
        ..demo.clone()
    });
    for certificate in ["shop", "impostor", "twofold", "nameless"] {
        lab.denies(&with(certificate, &demo));
    }

    // `require_x509` takes any certificate of the CA, also of version 1, and still the password.
    lab.user("demo", "demo", r#"{"require_x509": true}"#);
    for certificate in ["shop", "twofold", "nameless"] {
        lab.admits(&with(certificate, &demo));
    }
    pki.issue("nameless-impostor", "forged", "");
    for certificate in ["impostor", "nameless-impostor"] {
        lab.denies(&with(certificate, &demo));
    }
    lab.denies(&demo);
    lab.denies(&Login {
        uses_tls: true,
        ..demo.clone()
    });
    lab.denies(&Login {
        password: "wrong",
        ..with("shop", &demo)
    });

    // Other users may show any certificate.
    lab.user("demo", "demo", r#"{"require_x509": false}"#);
    for certificate in ["impostor", "nameless"] {
        lab.admits(&with(certificate, &demo));
    }

    lab.root("CREATE USER service");
    if lab.pick(false, true) {
        crate::server_tls::prepend_hba(lab, "host all service 127.0.0.1/32 trust");
    }
    lab.user(
        "service",
        "",
        r#"{"spiffe_id": "!spiffe://example.org/(billing|shop)"}"#,
    );
    let service = lab.login("service", "");
    lab.admits(&with("billing", &service));
    lab.admits(&with("shop", &service));
    assert!(lab.query(&service, "SELECT 1").is_err());
    assert!(lab.query(&with("impostor", &service), "SELECT 1").is_err());

    let mapped = r#"{"spiffe_id": "spiffe://example.org/shop", "backend_user": "demo"}"#;
    let insert = format!(
        "INSERT INTO {{p}}_users (username, password, default_hostgroup, backend, attributes) \
         VALUES ('mapped', '', 10, 0, '{mapped}')"
    );
    lab.load("USERS", &insert);
    lab.admits(&with("shop", &lab.login("mapped", "")));

    let list = pki.revoke("shop");
    lab.set(&[("ssl_c2p_crl", &list)]);
    lab.admits(&with("billing", &service));
    assert!(lab.query(&with("shop", &service), "SELECT 1").is_err());

    // A list that cannot be read lets nobody in by certificate, and others as before.
    pki.shell(&format!("echo damaged >{list}"));
    lab.ask(lab.node, "PROXYSQL RELOAD TLS");
    lab.awaits_log("or a spiffe_id cannot log in");
    lab.awaits(
        &with("billing", &service),
        "SELECT 6 * 7",
        "cannot be checked now",
    );
    lab.admits(&with("billing", &demo));
    // A renewed list counts without a command.
    pki.revoke("shop");
    lab.awaits(&with("billing", &service), "SELECT 6 * 7", "42");
    lab.load(
        "USERS",
        "DELETE FROM {p}_users WHERE username IN ('service', 'mapped')",
    );
}
