//! The check of chains, beside libpq's of a server and PostgreSQL's of a client.

use std::process::Command;

use quorumsql_harness::own_file;
use quorumsql_harness::process::try_output_trimmed;
use quorumsql_trust::{Authorities, Purpose, Trust};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};

use crate::lab::Lab;
use crate::openssl::Pki;
use crate::server_tls::reload;

/// `make NAME ISSUER EXTENSIONS [OPTION…]` writes `NAME.pem` and `NAME.key`. The subject and the key
/// can be set in `$subject` and `$key`. By default `root` is trusted, and `leaf` is shown.
const PRELUDE: &str = r#"
    CA=basicConstraints=CA:TRUE; LEAF=basicConstraints=CA:FALSE; trusted=root.pem; shown=leaf.pem
    P521='ec -pkeyopt ec_paramgen_curve:P-521'; POLICY=certificatePolicies=critical,1.2.3.4
    make() {
        name=$1; signer="-CA $2.pem -CAkey $2.key"; [ $1 != $2 ] || signer="-key $1.key"
        echo "$3" | tr ' ' '\n' >extensions; file=${3:+-extfile extensions}; shift 3
        openssl req -new -nodes -newkey ${key:-ec -pkeyopt ec_paramgen_curve:P-256} \
            -subj /CN=${subject:-$name} -keyout $name.key -out request
        openssl x509 -req -in request $signer $file "$@" -out $name.pem
        subject=; key=
    }
    direct() { make leaf root $LEAF "$@"; }
    indirect() { make middle root "$@"; make leaf middle $LEAF; shown='leaf.pem middle.pem'; }
"#;

/// A script that makes a chain, and a part of the node's verdict on it.
#[rustfmt::skip]
const CHAINS: &[(&str, &str)] = &[
    ("make root root $CA; indirect $CA", "good"),
    ("make root root ''; make leaf root ''", "good"),
    ("make root root keyUsage=keyCertSign; direct", "good"),
    ("make root root $CA; indirect $CA; trusted='middle.pem root.pem'; shown=leaf.pem", "good"),
    ("make leaf leaf $LEAF; trusted=leaf.pem", "good"),
    ("make leaf leaf $CA; trusted=leaf.pem", "good"),
    ("make root root $CA; make leaf root $CA", "good"),
    ("key=$P521; make root root $CA; key=$P521; direct", "good"),
    ("make root root $CA -sha512; direct -sha512", "good"),
    ("key=rsa:2048; make root root $CA; direct -sigopt rsa_padding_mode:pss", "good"),
    ("key=rsa-pss; make root root $CA; key=rsa-pss; direct", "good"),
    (r#"make root root "$CA $POLICY"; make middle root "$CA $POLICY"; make leaf middle $POLICY; shown='leaf.pem middle.pem'"#, "good"),
    ("make root root $CA; make leaf root 1.2.3.4=critical,ASN1:NULL", "critical extension 1.2.3.4"),
    ("make root root $LEAF; direct", r#""CN=root" is no CA"#),
    ("make root root subjectAltName=DNS:db; direct", r#""CN=root" is no CA"#),
    (r#"make root root "$CA keyUsage=digitalSignature"; direct"#, r#""CN=root" is no CA"#),
    (r#"make root root $CA; indirect "$CA keyUsage=cRLSign""#, r#""CN=middle" is no CA"#),
    ("make root root $CA; indirect $LEAF; trusted='middle.pem root.pem'", r#""CN=middle" is no CA"#),
    ("make root root $CA -days -1; direct", r#""CN=root" expired on"#),
    ("make root root $CA,pathlen:0; indirect $CA", "allows fewer intermediate CAs"),
    (r#"make root root "$CA extendedKeyUsage=codeSigning"; direct"#, "excludes TLS"),
    (r#"make root root "$CA 1.2.3.4=critical,ASN1:NULL"; direct"#, "critical extension 1.2.3.4"),
    ("make root root $CA; make leaf root keyUsage=nonRepudiation", "excludes TLS"),
    ("make root root $CA; indirect $CA; trusted=middle.pem", "add the root CA"),
    ("make root root $CA; subject=root; make leaf root ''", "has the same name as its CA"),
    (r#"make root root "$CA nameConstraints=permitted;DNS:a.example"; subject=db.a.example; direct"#, "good"),
    (r#"make root root "$CA nameConstraints=permitted;DNS:a.example"; subject=db.b.example; direct"#, "may not sign for"),
];

/// Chains that the node cannot check.
#[rustfmt::skip]
const UNSUPPORTED: &[(&str, &str)] = &[
    ("make root root $CA; direct -sha1", r#""CN=leaf" has an unsupported signature, ECDSA with SHA-1"#),
    ("key=ed448; make root root $CA; direct", r#""CN=root" has an unsupported key, Ed448"#),
    ("key=rsa:1024; make root root $CA; direct", "an unsupported key, RSA of 1024 bits"),
    ("key='ec -pkeyopt ec_paramgen_curve:secp256k1'; make root root $CA; direct", "ECDSA on secp256k1"),
];

/// Replaces the server's certificate and CA.
pub(crate) fn as_in_libpq(lab: &Lab, pki: &Pki) {
    let logs_in = |options: String| {
        let port = lab.server_port;
        let login = format!("host=127.0.0.1 port={port} user=demo password=demo {options}");
        try_output_trimmed(Command::new("psql").args(["-XAt", &login, "-c", "SELECT 1"]))
    };
    for (script, expected) in CHAINS {
        let verdicts = verdicts(pki, script);
        pki.shell("cat trusted >ca.pem; cat shown >server.pem; cat leaf.key >server.key");
        reload(lab);
        let [trusted, shown, key] = ["trusted", "shown", "leaf.key"].map(|name| pki.path(name));
        let of_openssl = [
            logs_in(format!("sslmode=verify-ca sslrootcert={trusted}")),
            logs_in(format!("sslmode=require sslcert={shown} sslkey={key}")),
        ];
        for (ours, theirs) in verdicts.iter().zip(of_openssl) {
            assert!(ours.contains(expected), "{script}: {ours}");
            assert_eq!(ours == "good", theirs.is_ok(), "{script}: {theirs:?}");
        }
    }
    for (script, expected) in UNSUPPORTED {
        for ours in verdicts(pki, script) {
            assert!(ours.contains(expected), "{script}: {ours}");
        }
    }

    pki.shell(&format!(
        "{PRELUDE} key=ed448; make leaf leaf $CA; cat leaf.pem >server.pem; cat leaf.key >server.key"
    ));
    reload(lab);
    lab.set(&[("monitor_enabled", "true")]);
    lab.load("SERVERS", "UPDATE {p}_servers SET use_ssl = 1");
    lab.set(&[("ssl_p2s_ca", ""), ("ssl_p2s_mode", "require")]);
    lab.awaits_ping("an unsupported algorithm");
}

/// The keys and extensions that count in a handshake, even one that verifies nothing.
pub(crate) fn in_handshakes(lab: &Lab, pki: &Pki) {
    lab.load("SERVERS", "UPDATE {p}_servers SET use_ssl = 1");
    lab.user("demo", "demo", r#"{"sharing": "never"}"#);
    for (mode, script) in [
        ("verify_ca", "key=$P521; direct"),
        ("verify_ca", "key=rsa-pss; direct"),
        ("require", "make leaf root 1.2.3.4=critical,ASN1:NULL"),
    ] {
        // The node shows a certificate too. New names make it open new connections.
        let own = format!("own{}", script.len());
        pki.shell(&format!(
            "{PRELUDE} key=rsa-pss; make root root $CA; {script}; key=$P521; make {own} root $CA
             cat root.pem >ca.pem; cat root.pem >{own}.ca; cat leaf.pem >server.pem; cat leaf.key >server.key"
        ));
        reload(lab);
        lab.set(&[
            ("ssl_p2s_mode", mode),
            ("ssl_p2s_ca", &pki.path(&format!("{own}.ca"))),
            ("ssl_p2s_cert", &pki.path(&format!("{own}.pem"))),
            ("ssl_p2s_key", &pki.path(&format!("{own}.key"))),
        ]);
        let shown = "SELECT client_dn FROM pg_stat_ssl WHERE pid = pg_backend_pid()";
        lab.awaits(&lab.login("demo", "demo"), shown, &own);
    }
    lab.set(&[("ssl_p2s_cert", ""), ("ssl_p2s_key", "")]);
}

/// Makes a chain, and checks it as a server's and as a client's.
fn verdicts(pki: &Pki, script: &str) -> [String; 2] {
    pki.shell(&format!(
        "{PRELUDE} {script}; cat $trusted >trusted; cat $shown >shown"
    ));
    let [roots, shown] = ["trusted", "shown"].map(|name| {
        let pem = own_file::read(pki.path(name)).unwrap();
        let all = CertificateDer::pem_slice_iter(&pem);
        all.collect::<Result<Vec<_>, _>>().unwrap()
    });
    let trust = Trust {
        roots,
        revoked: Vec::new(),
    };
    [Purpose::Server, Purpose::Client].map(|purpose| match Authorities::new(&trust) {
        Ok(authorities) => authorities
            .verify(&shown[0], &shown[1..], purpose, UnixTime::now())
            .map_or_else(|refusal| refusal.to_string(), |_| "good".into()),
        Err(error) => error.to_string(),
    })
}
