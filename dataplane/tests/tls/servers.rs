//! The five modes towards servers of each kind, and both sides encrypted.

use futures::future::{join_all, try_join_all};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, SslOpts};
use quorumsql_config::tls::ServerTls;
use quorumsql_config::{Protocol, TlsMode};
use quorumsql_harness::certificates::{Authority, Files, Validity};
use quorumsql_harness::client::{self, Client, Form, pgsql_login};
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};
use quorumsql_harness::wait::{PATIENCE, Polling, eventually};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio_postgres::SimpleQueryMessage;
use tokio_postgres_rustls::MakeRustlsConnect;

use super::support::{Plane, shown, start, towards};
use crate::fixtures::{block_on, mysql_login, pipeline_always, pipelined};

/// How a server is reached: encrypted, in plain text, or not at all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Reached {
    Encrypted,
    Plain,
    Never,
}
use Reached::{Encrypted, Never, Plain};
use TlsMode::{Disable, Prefer, Require, VerifyCa, VerifyFull};

/// Against a server whose certificate is for `localhost`: mode, whether its authority is the trusted one, host.
const WITH_TLS: [(TlsMode, bool, &str, Reached); 10] = [
    (Disable, true, "127.0.0.1", Plain),
    (Prefer, true, "127.0.0.1", Encrypted),
    (Prefer, false, "127.0.0.1", Encrypted),
    (Require, false, "127.0.0.1", Encrypted),
    (VerifyCa, true, "127.0.0.1", Encrypted),
    (VerifyCa, false, "127.0.0.1", Never),
    (VerifyCa, false, "localhost", Never),
    (VerifyFull, true, "localhost", Encrypted),
    (VerifyFull, true, "127.0.0.1", Never),
    (VerifyFull, false, "localhost", Never),
];
const WITHOUT_TLS: [(TlsMode, Reached); 5] = [
    (Disable, Plain),
    (Prefer, Plain),
    (Require, Never),
    (VerifyCa, Never),
    (VerifyFull, Never),
];

fn mysql_options(plane: &Plane) -> OptsBuilder {
    mysql_login(plane.port, "demo", "demo")
        .max_allowed_packet(Some(64 << 20))
        .wait_timeout(Some(1000))
}

/// With LIKE or `=` the node would answer, and tell of the client's connection.
const SERVER_CIPHER: &str = "SHOW STATUS WHERE Variable_name IN ('Ssl_cipher')";

async fn reached_mysql(plane: &Plane) -> Reached {
    let mut client = Conn::new(mysql_options(plane)).await.unwrap();
    let row: Result<Option<(String, String)>, _> = client.query_first(SERVER_CIPHER).await;
    match row {
        Ok(Some((_, cipher))) if cipher.is_empty() => Plain,
        Ok(Some(_)) => Encrypted,
        Ok(None) => panic!("no such status"),
        Err(mysql_async::Error::Server(error)) if error.code == 9001 || error.code == 9002 => Never,
        Err(error) => panic!("{error}"),
    }
}

async fn reached_pgsql(plane: &Plane) -> Reached {
    let settings = format!(
        "host=127.0.0.1 port={} user=demo password=demo dbname=demo",
        plane.port
    );
    let client = pgsql_login(&settings).await.unwrap();
    match client
        .simple_query("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()")
        .await
    {
        Ok(messages) => match messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0),
            _ => None,
        }) {
            Some("t") => Encrypted,
            Some("f") => Plain,
            other => panic!("{other:?}"),
        },
        Err(error) => {
            let code = error.code().unwrap_or_else(|| panic!("{error}")).code();
            assert!(code.starts_with("08"), "{error:?}");
            Never
        }
    }
}

async fn reached(protocol: Protocol, server: (&str, u16), tls: ServerTls) -> Reached {
    let plane = start(protocol, None, server, tls);
    match protocol {
        Protocol::Mysql => reached_mysql(&plane).await,
        Protocol::Pgsql => reached_pgsql(&plane).await,
    }
}

async fn check(protocol: Protocol, port: u16, authority: &Authority, crl: &str) {
    let stranger = Authority::new("stranger");
    for (mode, trusted, host, expected) in WITH_TLS {
        let ca = if trusted {
            &authority.pem
        } else {
            &stranger.pem
        };
        assert_eq!(
            reached(protocol, (host, port), towards(mode, ca, None)).await,
            expected,
            "{protocol:?} {mode:?} {host} trusted: {trusted}"
        );
    }
    assert_eq!(
        reached(
            protocol,
            ("localhost", port),
            towards(VerifyFull, &authority.pem, Some(crl))
        )
        .await,
        Never,
        "{protocol:?}: revoked"
    );
}

async fn check_without(protocol: Protocol, port: u16) {
    let authority = Authority::new("unused");
    for (mode, expected) in WITHOUT_TLS {
        let tls = towards(mode, &authority.pem, None);
        let found = reached(protocol, ("localhost", port), tls).await;
        assert_eq!(found, expected, "{protocol:?} {mode:?} without TLS");
    }
}

/// Writes a certificate for `localhost` and the key. Returns both paths, and a CRL that revokes the
/// certificate.
fn certify(authority: &Authority, files: &Files) -> ([String; 2], String) {
    let certified = authority.issue(&["localhost"], Validity::Long);
    let paths = [
        ("cert.pem", &certified.certificate),
        ("key.pem", &certified.key),
    ]
    .map(|(name, pem)| files.write(name, pem).display().to_string());
    (paths, authority.revoke(&certified))
}

/// MySQL 9 with a certificate for `localhost`. `files` must be in MySQL's chroot.
pub(crate) fn mysql_9(authority: &Authority, files: &Files) -> (Mysql9, String) {
    let (_, crl) = certify(authority, files);
    let cert = format!("--ssl-cert={}", files.inside("cert.pem"));
    let key = format!("--ssl-key={}", files.inside("key.pem"));
    (Mysql9::start(1, &[&cert, &key]), crl)
}

/// MariaDB with a certificate for `localhost`.
fn mariadb(authority: &Authority, files: &Files) -> (MariaDb, String) {
    let ([cert, key], crl) = certify(authority, files);
    let server = MariaDb::start(
        1,
        &[
            &format!("--ssl-cert={cert}"),
            &format!("--ssl-key={key}"),
            "--max-allowed-packet=64M",
        ],
    );
    (server, crl)
}

/// PostgreSQL with a certificate for `localhost`.
fn postgres(authority: &Authority, files: &Files) -> (Postgres, String) {
    let ([cert, key], crl) = certify(authority, files);
    files.give_to_server("key.pem");
    let server = Postgres::start(&[
        "ssl=on",
        &format!("ssl_cert_file={cert}"),
        &format!("ssl_key_file={key}"),
    ]);
    (server, crl)
}

#[test]
fn the_five_modes_towards_mariadb() {
    let authority = Authority::new("ca");
    let files = Files::default();
    let (server, crl) = mariadb(&authority, &files);
    let plain = MariaDb::start(2, &["--skip-ssl"]);
    block_on(async {
        step!(with_tls = check(Protocol::Mysql, server.port, &authority, &crl).await);
        step!(without_tls = check_without(Protocol::Mysql, plain.port).await);
    });
}

#[test]
fn the_five_modes_towards_mysql_9() {
    let authority = Authority::new("ca");
    let files = Files::in_chroot(&Mysql9::chroot());
    let (server, crl) = mysql_9(&authority, &files);
    block_on(check(Protocol::Mysql, server.port, &authority, &crl));
}

#[test]
fn the_five_modes_towards_postgresql() {
    let authority = Authority::new("ca");
    let files = Files::default();
    let (server, crl) = postgres(&authority, &files);
    let plain = Postgres::start(&[]);
    block_on(async {
        step!(with_tls = check(Protocol::Pgsql, server.port, &authority, &crl).await);
        step!(without_tls = check_without(Protocol::Pgsql, plain.port).await);
    });
}

/// A pattern that differs under every shift.
fn pattern(length: usize) -> Vec<u8> {
    (0..length)
        .map(|index| (index ^ (index >> 8) ^ (index >> 16)) as u8)
        .collect()
}

const NUMBERS: &str = "CREATE TABLE numbers AS SELECT 1 AS n";

/// One record of TLS may hold the ends and beginnings of several clients' answers.
async fn reads_are_pipelined(plane: &Plane, protocol: Protocol) {
    pipeline_always(&plane.plane, protocol);
    let dialect = client::Protocol::BOTH[protocol.index()];
    let connect = |_| Client::connect(dialect, ("127.0.0.1", plane.port), ("demo", "demo"), "demo");
    let mut clients = try_join_all((0..8).map(connect)).await.unwrap();
    let read = async |(client, digit): (&mut Client, usize)| {
        let length = 1500 * digit;
        let sql = format!("SELECT repeat('{digit}', {length}) FROM numbers");
        assert!(client.values(Form::Text, &sql).await == digit.to_string().repeat(length));
    };
    eventually(
        "pipelined reads",
        Polling::every_ms(0, PATIENCE),
        async || {
            join_all(clients.iter_mut().zip(1..).map(read)).await;
            pipelined(&plane.plane, protocol, "numbers").await >= 50
        },
    )
    .await;
}

#[test]
fn ten_megabytes_and_pipelined_reads_pass_tls() {
    let bytes = pattern(10 << 20);
    let authority = Authority::new("ca");
    let files = Files::default();
    let pg_files = Files::default();
    let (mariadb, _) = mariadb(&authority, &files);
    let (postgres, _) = postgres(&authority, &pg_files);
    let ours = authority.issue(&["localhost", "127.0.0.1"], Validity::Long);
    let tls = || towards(VerifyFull, &authority.pem, None);
    block_on(async {
        let plane = start(
            Protocol::Mysql,
            shown(Protocol::Mysql, &ours),
            ("localhost", mariadb.port),
            tls(),
        );
        let trust = SslOpts::default()
            .with_disable_built_in_roots(true)
            .with_root_certs(vec![authority.pem.clone().into_bytes().into()]);
        let mut client = Conn::new(mysql_options(&plane).ssl_opts(trust))
            .await
            .unwrap();
        let back: Option<Vec<u8>> = client.exec_first("SELECT ?", (&bytes,)).await.unwrap();
        assert!(back.as_ref() == Some(&bytes), "MySQL");
        let cipher: Option<(String, String)> = client.query_first(SERVER_CIPHER).await.unwrap();
        assert!(cipher.is_some_and(|(_, cipher)| !cipher.is_empty()));
        let _made = mariadb.root(&format!("USE demo; {NUMBERS}"));
        reads_are_pipelined(&plane, Protocol::Mysql).await;

        let plane = start(
            Protocol::Pgsql,
            shown(Protocol::Pgsql, &ours),
            ("localhost", postgres.port),
            tls(),
        );
        let mut roots = RootCertStore::empty();
        roots
            .add(CertificateDer::from_pem_slice(authority.pem.as_bytes()).unwrap())
            .unwrap();
        let config = quorumsql_trust::client_builder()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let settings = format!(
            "host=localhost hostaddr=127.0.0.1 port={} user=demo password=demo dbname=demo sslmode=require channel_binding=require",
            plane.port
        );
        let (client, connection) =
            tokio_postgres::connect(&settings, MakeRustlsConnect::new(config))
                .await
                .unwrap();
        tokio::spawn(connection);
        let row = client
            .query_one(
                "SELECT $1::bytea, (SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid())",
                &[&bytes],
            )
            .await
            .unwrap();
        assert!(
            row.get::<_, Vec<u8>>(0) == bytes && row.get::<_, bool>(1),
            "PostgreSQL"
        );
        assert_eq!(
            plane.plane.stats().sessions(Protocol::Pgsql).tls_handshakes,
            1
        );
        let _made = postgres.root("demo", NUMBERS);
        reads_are_pipelined(&plane, Protocol::Pgsql).await;
    });
}
