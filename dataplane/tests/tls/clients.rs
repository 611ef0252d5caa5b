//! TLS towards clients: the certificates that clients verify, and the logins that the proxy
//! refuses.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use quorumsql_config::Protocol;
use quorumsql_config::tls::ServerTls;
use quorumsql_harness::certificates::{Authority, Certified, Files, Validity};
use quorumsql_harness::servers::{MariaDb, Mysql9, Postgres};
use quorumsql_harness::wire::pgsql::{self, SSL_REQUEST};
use quorumsql_wire::mysql::auth::Sha2Hash;

use super::support::{Plane, program, python, shown, start, start_with};

/// Certificates that we show: a good one, one for another name, one that has expired.
struct Shown {
    files: Files,
    chroot: Files,
    good: Certified,
    elsewhere: Certified,
    expired: Certified,
}

impl Shown {
    fn new() -> Self {
        let authority = Authority::new("ca");
        let stranger = Authority::new("stranger");
        let files = Files::default();
        let chroot = Files::in_chroot(&Mysql9::chroot());
        for directory in [&files, &chroot] {
            directory.write("ca.pem", &authority.pem);
            directory.write("stranger.pem", &stranger.pem);
        }
        let names = ["localhost", "127.0.0.1"];
        Self {
            good: authority.issue(&names, Validity::Long),
            elsewhere: authority.issue(&["elsewhere"], Validity::Long),
            expired: authority.issue(&names, Validity::Expired),
            files,
            chroot,
        }
    }

    /// The certificate, the authority that the client trusts, and whether a client that looks at all may go on.
    fn cases(&self) -> [(&Certified, &'static str, bool); 4] {
        [
            (&self.good, "ca.pem", true),
            (&self.good, "stranger.pem", false),
            (&self.elsewhere, "ca.pem", false),
            (&self.expired, "ca.pem", false),
        ]
    }

    fn file(&self, name: &str) -> String {
        self.files.path().join(name).display().to_string()
    }
}

/// A data plane that shows clients `certified`, in front of a server without TLS.
fn showing(protocol: Protocol, certified: &Certified, server: u16) -> Plane {
    let tls = shown(protocol, certified);
    start(protocol, tls, ("127.0.0.1", server), ServerTls::DISABLE)
}

const PYMYSQL: &str = "
import pymysql, sys
port, ca = int(sys.argv[1]), sys.argv[2]
c = pymysql.connect(host='localhost', port=port, user='secure', password='demo', ssl={'ca': ca})
with c.cursor() as k:
    k.execute('SELECT 41 + 1')
    print(k.fetchone()[0], c._sock.version())
";

#[test]
fn mysql_clients_verify_our_certificate() {
    let server = MariaDb::start(1, &[]);
    let _account = server.root("CREATE USER secure@'%' IDENTIFIED BY 'demo'");
    let made = Shown::new();
    for (certified, ca, good) in made.cases() {
        let plane = showing(Protocol::Mysql, certified, server.port);
        let port = plane.port.to_string();
        let file = format!("--ssl-ca={}", made.file(ca));
        let inside = format!("--ssl-ca={}", made.chroot.inside(ca));
        let common = [
            "--no-defaults",
            "-h127.0.0.1",
            "-P",
            &port,
            "-usecure",
            "-pdemo",
            "-N",
        ];
        let ask = ["-e", "SELECT 41 + 1"];
        let mariadb = program(
            &[
                &["mariadb"],
                &common[..],
                &[&file, "--ssl-verify-server-cert"],
                &ask,
            ]
            .concat(),
        );
        let mysql = program(
            &[
                &Mysql9::program("mysql")[..],
                &common[..],
                &[&inside, "--ssl-mode=VERIFY_IDENTITY"],
                &ask,
            ]
            .concat(),
        );
        let pymysql = python(PYMYSQL, &[&port, &made.file(ca)]);
        for (client, told, expected) in [
            ("mariadb", &mariadb, "42"),
            ("mysql", &mysql, "42"),
            ("PyMySQL", &pymysql, "42 TLSv1.3"),
        ] {
            match told {
                Ok(told) => assert!(good && told == expected, "{client} with {ca}: {told}"),
                Err(error) => assert!(!good, "{client} with {ca}: {error}"),
            }
        }
        let sessions = *plane.plane.stats().sessions(Protocol::Mysql);
        assert_eq!(sessions.tls_handshakes >= 3, good, "{sessions:?}");
        let encrypted =
            program(&[&["mariadb"], &common[..], &["--ssl", "-e", "\\s"]].concat()).unwrap();
        assert!(encrypted.contains("Cipher in use"), "{encrypted}");
        let status = program(
            &[
                &["mariadb"],
                &common[..],
                &["--ssl", "-e", "SHOW STATUS LIKE 'Ssl_cipher'"],
            ]
            .concat(),
        )
        .unwrap();
        assert!(
            encrypted.contains(&status.replace("Ssl_cipher\t", "Cipher in use is ")),
            "{status}"
        );
        let refused = program(
            &[
                &Mysql9::program("mysql")[..],
                &common[..],
                &["--ssl-mode=DISABLED"],
                &ask,
            ]
            .concat(),
        )
        .unwrap_err();
        assert!(
            refused.contains("1045") && refused.contains("Access denied for user 'secure'"),
            "{refused}"
        );
    }
}

#[test]
fn after_one_caching_sha2_login_over_tls_every_worker_takes_plain_ones() {
    // All clients stay connected, and so are spread over the workers.
    const LOGINS: &str = "
import pymysql, sys
login = lambda **tls: pymysql.connect(host='localhost', port=int(sys.argv[1]), user='demo', password='demo', **tls)
print(len([login(ssl={'ca': sys.argv[2]})] + [login(ssl_disabled=True) for _ in range(8)]))
";
    let server = MariaDb::start(1, &[]);
    let made = Shown::new();
    let hash = String::from_utf8(Sha2Hash::new(b"demo", *b"0123456789abcdefghij").text()).unwrap();
    let plane = start_with(
        4,
        &hash,
        Protocol::Mysql,
        shown(Protocol::Mysql, &made.good),
        ("127.0.0.1", server.port),
        ServerTls::DISABLE,
    );
    assert_eq!(
        python(LOGINS, &[&plane.port.to_string(), &made.file("ca.pem")]).as_deref(),
        Ok("9")
    );
}

#[test]
fn without_a_certificate_clients_are_not_offered_tls() {
    let server = MariaDb::start(1, &[]);
    let plane = start(
        Protocol::Mysql,
        None,
        ("127.0.0.1", server.port),
        ServerTls::DISABLE,
    );
    let port = plane.port.to_string();
    let options = [
        "--no-defaults",
        "-h127.0.0.1",
        "-P",
        &port,
        "-udemo",
        "-pdemo",
        "-N",
        "-e",
        "SELECT 42",
    ];
    let common = [&Mysql9::program("mysql")[..], &options].concat();
    let refused = program(&[&common[..], &["--ssl-mode=REQUIRED"]].concat()).unwrap_err();
    assert!(refused.contains("2026"), "{refused}");
    assert_eq!(
        program(&[&common[..], &["--ssl-mode=PREFERRED"]].concat()),
        Ok("42".into())
    );
}

const PSYCOPG: &str = "
import psycopg, sys
print(psycopg.connect(sys.argv[1]).execute('SELECT 41 + 1').fetchone()[0])
";

const CANCEL: &str = "
import psycopg, sys, threading
c = psycopg.connect(sys.argv[1])
def cancel():
    watcher = psycopg.connect(sys.argv[1], autocommit=True)
    while not watcher.execute(\"SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'SELECT pg_sleep(60)%' AND state = 'active'\").fetchone()[0]:
        pass
    c.cancel_safe()
t = threading.Thread(target=cancel)
t.start()
try:
    c.execute('SELECT pg_sleep(60)')
except psycopg.errors.QueryCanceled as e:
    print(e.sqlstate)
t.join()
";

fn conninfo(plane: &Plane, user: &str, more: &str) -> String {
    format!(
        "host=localhost hostaddr=127.0.0.1 port={} user={user} password=demo dbname=demo {more}",
        plane.port
    )
}

#[test]
fn pgsql_clients_verify_our_certificate() {
    let server = Postgres::start(&[]);
    let _account = server.root(
        "postgres",
        "CREATE ROLE secure LOGIN SUPERUSER PASSWORD 'demo'",
    );
    let made = Shown::new();
    for (certified, ca, good) in made.cases() {
        let plane = showing(Protocol::Pgsql, certified, server.port);
        let verify = conninfo(
            &plane,
            "secure",
            &format!(
                "sslmode=verify-full sslrootcert={} channel_binding=require",
                made.file(ca)
            ),
        );
        let psql = program(&["psql", "-XAt", &verify, "-c", "SELECT 41 + 1"]);
        let psycopg = python(PSYCOPG, &[&verify]);
        let direct = python(PSYCOPG, &[&format!("{verify} sslnegotiation=direct")]);
        for (client, told) in [("psql", &psql), ("psycopg", &psycopg), ("direct", &direct)] {
            match told {
                Ok(told) => assert!(good && told == "42", "{client} with {ca}: {told}"),
                Err(error) => assert!(!good, "{client} with {ca}: {error}"),
            }
        }
        let plain = python(PSYCOPG, &[&conninfo(&plane, "secure", "sslmode=disable")]).unwrap_err();
        assert!(
            plain.contains("password authentication failed for user \"secure\""),
            "{plain}"
        );
        if good {
            assert_eq!(python(CANCEL, &[&verify]), Ok("57014".into()));
            assert!(plane.plane.stats().sessions(Protocol::Pgsql).tls_failed == 0);
        }
    }
}

/// Sends bytes and reads until the other side closes.
fn talk(port: u16, bytes: &[u8]) -> Vec<u8> {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.write_all(bytes).unwrap();
    let mut told = Vec::new();
    // A reset is as good an end as any.
    let _ = socket.read_to_end(&mut told);
    told
}

#[test]
fn what_pgsql_clients_may_not_send_around_tls() {
    let made = Shown::new();
    let plane = showing(Protocol::Pgsql, &made.good, 1);
    let startup = &pgsql::startup(&[("user", "demo")]);
    let told = talk(plane.port, &[SSL_REQUEST, startup].concat());
    let text = String::from_utf8_lossy(&told);
    assert!(
        told.first() == Some(&b'E')
            && text.contains("08P01")
            && text.contains("received unencrypted data after SSL request"),
        "{text}"
    );
    // Plain text where the handshake should be: an alert, no answer.
    let mut socket = TcpStream::connect(("127.0.0.1", plane.port)).unwrap();
    socket.write_all(SSL_REQUEST).unwrap();
    let mut answer = [0];
    socket.read_exact(&mut answer).unwrap();
    assert_eq!(answer, *b"S");
    socket.write_all(startup).unwrap();
    let mut told = Vec::new();
    let _ = socket.read_to_end(&mut told);
    assert!(told.first().is_none_or(|first| *first == 0x15), "{told:x?}");
    assert_eq!(plane.plane.stats().sessions(Protocol::Pgsql).tls_failed, 1);
    // Direct TLS is a hello, and nothing else.
    assert!(
        talk(plane.port, b"\x16\x03\x01\x00\x05hello")
            .first()
            .is_none_or(|first| *first == 0x15)
    );
}
