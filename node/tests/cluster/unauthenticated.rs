//! Limits for unauthenticated clients of the gRPC, HTTP and peer ports: connections, calls, bytes
//! and lines of the log.

use std::time::Duration;

use quorumsql_harness::cluster::Demo;
use quorumsql_harness::own_file;
use quorumsql_harness::wait::{Polling, eventually};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::bad_input::{ends, raise_descriptor_limit, throw, works};

const GRPC: u16 = 6034;
const PEER: u16 = 6035;
const HTTP: u16 = 6070;

/// The limits that an HTTP/2 port announces.
#[derive(PartialEq, Eq, Debug)]
struct Offer {
    /// Calls at once on a connection.
    streams: u32,
    /// The bytes of a call's body that the port buffers unread.
    window: u32,
    /// Bytes of the headers of a call.
    headers: u32,
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_have_few_places_and_little_to_say() {
    raise_descriptor_limit();
    let demo = Demo::start(1, &[]);
    step!(silent_connections_are_limited(&demo).await);
    step!(http_2_offers_small_buffers(&demo).await);

    step!(an_endless_request_is_cut_off(&demo).await);

    step!(strangers_do_not_flood_the_log(&demo).await);
}

async fn silent_connections_are_limited(demo: &Demo) {
    let host = demo.host(1);
    for (port, places) in [(HTTP, 512), (GRPC, 512), (PEER, 128)] {
        let mut silent = Vec::new();
        for _ in 0..places + 20 {
            silent.push(begin(demo, port).await);
        }
        let what = format!("at most {places} connections on port {port}");
        eventually(
            &what,
            Polling::every_ms(20, Duration::from_secs(60)),
            async || silent.iter().filter(|socket| is_open(socket)).count() <= places,
        )
        .await;
        works(&host).await;
        // Connections to the peer port get a minute, in which a node can join.
        if port != PEER {
            for socket in &mut silent {
                ends(socket, &format!("silent after a byte on port {port}")).await;
            }
        }
    }
}

async fn http_2_offers_small_buffers(demo: &Demo) {
    let host = demo.host(1);
    let grpc = offer(
        TcpStream::connect((&*host, GRPC))
            .await
            .expect("a connection"),
    )
    .await;
    assert_eq!(
        grpc,
        Offer {
            streams: 64,
            window: 65_535,
            headers: 16 << 10
        }
    );
    assert_eq!(
        offer(shake_hands(demo).await).await,
        Offer {
            streams: 256,
            window: 1 << 20,
            headers: 16 << 10
        }
    );
}

async fn an_endless_request_is_cut_off(demo: &Demo) {
    let host = demo.host(1);
    let mut socket = TcpStream::connect((&*host, HTTP))
        .await
        .expect("a connection");
    let sent = async {
        let mut sent = 0;
        while socket.write_all(&[b'x'; 1024]).await.is_ok() {
            sent += 1;
            assert!(sent < 16 * 1024, "16 MiB are read as one request");
            tokio::task::yield_now().await;
        }
    };
    sent.await;
}

async fn strangers_do_not_flood_the_log(demo: &Demo) {
    let host = demo.host(1);
    let lines = || {
        demo.logs(1)
            .lines()
            .filter(|line| line.contains("refused") || line.contains("too many"))
            .count()
    };
    let before = lines();
    for byte in 0..200 {
        throw(&host, PEER, &[byte; 64]).await;
    }
    assert!(
        lines() < before + 20,
        "{} lines of 200 strangers",
        lines() - before
    );
}

/// A client that stops in the middle: after a byte, or after a handshake without a certificate.
async fn begin(demo: &Demo, port: u16) -> TcpStream {
    if port == PEER {
        return shake_hands(demo).await.into_inner().0;
    }
    let mut socket = TcpStream::connect((demo.host(1), port))
        .await
        .expect("the port takes connections");
    let first = if port == HTTP { b"G" } else { b"P" };
    socket.write_all(first).await.expect("a byte");
    socket
}

async fn shake_hands(demo: &Demo) -> tokio_rustls::client::TlsStream<TcpStream> {
    let file = |name: &str| {
        own_file::read_to_string(demo.node_dir(1).join("data").join(name))
            .expect("a file of node 1")
    };
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(file("tls/ca.pem").as_bytes()).expect("a certificate"))
        .expect("an authority");
    let mut config = quorumsql_trust::client_builder()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let identity = file("identity");
    let cluster = identity
        .lines()
        .find_map(|line| line.strip_prefix("cluster_id = "))
        .expect("a cluster id");
    let name = ServerName::try_from(format!("n1.{cluster}.quorumsql.internal")).expect("a name");
    let socket = TcpStream::connect((demo.host(1), PEER))
        .await
        .expect("the port takes connections");
    TlsConnector::from(std::sync::Arc::new(config))
        .connect(name, socket)
        .await
        .expect("a handshake without a certificate")
}

/// Reads away what a server says unasked.
fn is_open(socket: &TcpStream) -> bool {
    loop {
        match socket.try_read(&mut [0; 4096]) {
            Ok(0) => return false,
            Ok(_) => {}
            Err(error) => return error.kind() == std::io::ErrorKind::WouldBlock,
        }
    }
}

/// Reads the server's settings (RFC 9113, 6.5.2).
async fn offer(mut socket: impl AsyncRead + AsyncWrite + Unpin) -> Offer {
    socket
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await
        .expect("a preface and empty settings");
    let mut offer = Offer {
        streams: 0,
        window: 0,
        headers: 0,
    };
    loop {
        let mut head = [0; 9];
        socket.read_exact(&mut head).await.expect("a frame");
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        socket.read_exact(&mut payload).await.expect("its payload");
        let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().expect("four bytes"));
        match (head[3], head[4]) {
            // The acknowledgement of ours comes after all that the server has to say.
            (4, 1) => return offer,
            (4, _) => payload.chunks(6).for_each(|setting| match setting[1] {
                3 => offer.streams = number(&setting[2..]),
                4 => offer.window = number(&setting[2..]),
                6 => offer.headers = number(&setting[2..]),
                _ => {}
            }),
            _ => {}
        }
    }
}
