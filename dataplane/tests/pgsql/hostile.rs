//! Servers and clients that attack: what a server says at the wrong time, too short or too long reaches nobody but the client that had asked, and
//! the attacks that were published against other proxies since 2021 find nothing here (SECURITY.md).

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use quorumsql_config::Variables;
use quorumsql_harness::wire::pgsql::{
    Connection, ErrorFields, HEADER_SIZE, Login, SSL_REQUEST, first_message, message, startup,
};
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::startup::{FirstPacket, decode_first_packet};

use crate::support::{in_front_of_script, quick};

const ROW: &[u8] = b"D\0\0\0\x0b\0\x01\0\0\0\x01";
const READY: &[u8] = b"Z\0\0\0\x05I";

/// A server's answers to the first `SELECT 1`.
const ANSWERS: &[(&str, &[&[u8]])] = &[
    (
        "an answer behind the answer",
        &[
            b"C\0\0\0\x0dSELECT 1\0",
            READY,
            b"C\0\0\0\x0dSELECT 2\0",
            READY,
        ],
    ),
    ("ready twice", &[b"C\0\0\0\x0dSELECT 1\0", READY, READY]),
    ("BindComplete", &[b"2\0\0\0\x04"]),
    ("a request for the password", &[b"R\0\0\0\x08\0\0\0\x03"]),
    ("a length below its own", &[b"C\0\0\0\x03"]),
    (
        "a length of two gigabytes, and the end",
        &[b"C\x7f\xff\xff\xff"],
    ),
    ("a negative length", &[b"D\xff\xff\xff\xff"]),
    ("an error without its end", &[b"E\0\0\0\x08Mno\0", READY]),
    (
        "no transaction status",
        &[b"C\0\0\0\x0dSELECT 1\0", b"Z\0\0\0\x04"],
    ),
    (
        "an unknown transaction status",
        &[b"C\0\0\0\x0dSELECT 1\0", b"Z\0\0\0\x05?"],
    ),
    (
        "a parameter without a value",
        &[b"S\0\0\0\x06ab", b"C\0\0\0\x0dSELECT 1\0", READY],
    ),
    ("a COPY that nobody asked for", &[b"W\0\0\0\x07\0\0\0"]),
    (
        "data behind the end of a COPY",
        &[
            b"H\0\0\0\x07\0\0\0",
            b"c\0\0\0\x04",
            b"C\0\0\0\x0bCOPY 1\0",
            READY,
            ROW,
        ],
    ),
];

/// A server's answers to the start-up packet.
const LOGINS: &[(&str, &[&[u8]])] = &[
    (
        "nothing but an error without SQLSTATE",
        &[b"E\0\0\0\x09Mno\0\0"],
    ),
    ("an unknown method", &[b"R\0\0\0\x08\0\0\0\x63"]),
    (
        "a SCRAM challenge at once",
        &[b"R\0\0\0\x10\0\0\0\x0br=x,s=,i"],
    ),
    ("a row", &[ROW]),
    (
        "OK, and a length of two gigabytes",
        &[b"R\0\0\0\x08\0\0\0\0", b"S\x7f\xff\xff\xff"],
    ),
    (
        "OK, and something behind ReadyForQuery",
        &[b"R\0\0\0\x08\0\0\0\0", READY, ROW],
    ),
];

/// A server whose first connection attacks; the others answer every query with `SELECT 1`.
struct Hostile {
    port: u16,
    connections: Arc<AtomicUsize>,
}

impl Hostile {
    fn start(login: &'static [&'static [u8]], answer: &'static [&'static [u8]]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        let connections = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&connections);
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let count = Arc::clone(&count);
                // A connection that is closed in the middle is what the test expects.
                thread::spawn(move || serve(socket, &count, login, answer));
            }
        });
        Self { port, connections }
    }
}

/// Speaks with one client. The first one gets what is given here; where that is empty, and later, the right words.
fn serve(
    mut socket: TcpStream,
    count: &AtomicUsize,
    login: &[&[u8]],
    answer: &[&[u8]],
) -> Option<()> {
    let mut bytes = Vec::new();
    let mut buffer = [0; 4096];
    let mut more = |socket: &mut TcpStream, bytes: &mut Vec<u8>| {
        let count = socket.read(&mut buffer).ok().filter(|count| *count > 0)?;
        bytes.extend_from_slice(&buffer[..count]);
        Some(())
    };
    let packet = loop {
        match decode_first_packet(&bytes).ok()? {
            Some((packet, _)) => break packet,
            None => more(&mut socket, &mut bytes)?,
        }
    };
    if !matches!(packet, FirstPacket::Startup(_)) {
        return None;
    }
    bytes.clear();
    let is_first = count.fetch_add(1, Ordering::SeqCst) == 0;
    let (login, mut answer) = if is_first {
        (login, answer)
    } else {
        (&[][..], &[][..])
    };
    let mut out = Vec::new();
    if login.is_empty() {
        backend::authentication_ok(&mut out);
        backend::backend_key_data(&mut out, 1, &[1, 2, 3, 4]);
        backend::ready_for_query(&mut out, TransactionStatus::Idle);
    }
    login.iter().for_each(|part| out.extend_from_slice(part));
    socket.write_all(&out).ok()?;
    loop {
        while let Ok(Some((tag, body))) = first_message(&bytes) {
            let size = HEADER_SIZE + body.len();
            let text: Vec<u8> = bytes.drain(..size).collect();
            if tag == b'Q' {
                let right: &[&[u8]] = &[b"C\0\0\0\x0dSELECT 1\0", READY];
                // The node's own queries after a login are not the client's statement.
                let is_own = String::from_utf8_lossy(&text).contains("pg_catalog.current_setting");
                let answer = if is_own {
                    right
                } else {
                    std::mem::take(&mut answer)
                };
                socket
                    .write_all(&if answer.is_empty() { right } else { answer }.concat())
                    .ok()?;
            }
        }
        more(&mut socket, &mut bytes)?;
    }
}

/// Reads tags until the session is ready, or closed (`.`).
async fn answer(client: &mut Connection) -> String {
    let tags = client.ask("SELECT 1").await;
    if tags.ends_with("ZI") {
        tags
    } else {
        format!("{tags}.")
    }
}

#[test]
async fn what_a_hostile_server_says_reaches_nobody_else() {
    for (name, parts) in ANSWERS {
        let server = Hostile::start(&[], parts);
        // Some answers never end.
        let variables = Variables {
            default_query_timeout: Duration::from_millis(500),
            ..quick()
        };
        let plane = in_front_of_script(server.port, 1, variables);
        let mut victim = plane.raw_client().await;
        let mut other = plane.raw_client().await;
        let _seen = answer(&mut victim).await;
        assert_eq!(answer(&mut other).await, "CZI", "{name}");
        assert_eq!(
            server.connections.load(Ordering::SeqCst),
            2,
            "{name}: the hostile connection is not used again"
        );
    }
}

/// CVE-2026-6666: such an error crashed another proxy.
#[test]
async fn an_error_without_sqlstate_is_an_error() {
    let server = Hostile::start(&[], &[b"E\0\0\0\x09Mno\0\0", READY]);
    let plane = in_front_of_script(server.port, 1, quick());
    let mut client = plane.raw_client().await;
    assert_eq!(
        (answer(&mut client).await, answer(&mut client).await),
        ("EZI".to_owned(), "CZI".to_owned())
    );
}

#[test]
async fn a_login_at_a_hostile_server_is_given_up() {
    for (name, parts) in LOGINS {
        let server = Hostile::start(parts, &[]);
        let variables = Variables {
            shun_on_failures: 0,
            connect_retries_on_failure: 3,
            ..quick()
        };
        let plane = in_front_of_script(server.port, 1, variables);
        let mut client = plane.raw_client().await;
        assert_eq!(
            answer(&mut client).await,
            "CZI",
            "{name}: another attempt is made"
        );
    }
}

/// Attacks of clients before their login; each is answered with an error or the end, and the next client is served.
#[test]
async fn published_attacks_of_clients_find_nothing() {
    let server = Hostile::start(&[], &[b"C\0\0\0\x0dSELECT 1\0", READY]);
    let plane = in_front_of_script(server.port, 1, quick());
    step!(malformed_logins(&plane).await);
    step!(second_start_up_packet(&plane).await);
}

async fn malformed_logins(plane: &crate::support::Plane) {
    let start = |more: &[(&str, &str)]| {
        startup(&[&[("user", "demo"), ("database", "demo")], more].concat())
    };
    let attacks: [(&str, Vec<u8>); 5] = [
        (
            "CVE-2026-107348: a length above 2^31",
            b"\xff\xff\xff\xf0\0\x03\0\0".to_vec(),
        ),
        (
            "CVE-2026-107349: an option without a name",
            start(&[("options", "-c=")]),
        ),
        (
            "CVE-2026-6664: a SCRAM message with an absurd length",
            [start(&[]), b"p\xff\xff\xff\xffSCRAM".to_vec()].concat(),
        ),
        (
            "a password before the start-up packet",
            message(b'p', &[b"demo\0"]),
        ),
        (
            "CVE-2021-3935: plain bytes behind a request for TLS",
            [SSL_REQUEST.to_vec(), start(&[])].concat(),
        ),
    ];
    for (name, bytes) in attacks {
        let mut raw = Connection::open(("127.0.0.1", plane.port)).await.unwrap();
        raw.send(&[bytes]).await;
        // A client that waits for nothing more: the node answers or closes, and holds nothing of it.
        drop(raw);
        assert_eq!(answer(&mut plane.raw_client().await).await, "CZI", "{name}");
    }
}

/// CVE-2026-107350: the second packet's user was logged in with the first one's password.
async fn second_start_up_packet(plane: &crate::support::Plane) {
    let mut raw = Connection::open(("127.0.0.1", plane.port)).await.unwrap();
    raw.send(&[startup(&[("user", "demo"), ("database", "nowhere")])])
        .await;
    let (tag, challenge) = raw.next().await.expect("a request for a password");
    Login::new("demo", "demo")
        .on_message(tag, &challenge)
        .expect("SCRAM is spoken");
    raw.send(&[startup(&[("user", "postgres"), ("database", "demo")])])
        .await;
    let mut last = None;
    while let Some((tag, body)) = raw.next().await {
        last = Some((tag, body));
    }
    let refused = last.is_none_or(|(tag, body)| tag == b'E' && ErrorFields::decode(&body).is_ok());
    assert!(refused, "nobody is logged in by it");
}
