//! An unknown server that asks for the monitor's password in a readable form must not get the
//! password.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_config::tls::{ClientTls, Connector, ServerTls, TlsIdentity, Trust};
use quorumsql_config::{Protocol, RuntimeState, ServerAddress, TlsMode};
use quorumsql_dataplane::{DataPlane, DataPlaneOptions};
use quorumsql_harness::certificates::{Authority, Validity};
use quorumsql_harness::process::run;
use quorumsql_monitor::Monitor;
use quorumsql_runtime::{MonitorSettings, Target};
use quorumsql_servers::known_servers::Fingerprint;
use quorumsql_topology::Published;
use quorumsql_wire::mysql::handshake::{AuthSwitch, CACHING_SHA2, Greeting, new_scramble};
use quorumsql_wire::mysql::{Capabilities, ErrPacket, PacketWriter, Status};
use quorumsql_wire::pgsql::backend::authentication_cleartext;
use rusqlite::types::Value as SqlValue;
use rustls::{NoKeyLog, ServerConfig, ServerConnection, StreamOwned};
use tokio::sync::watch;
use tokio::time::timeout;

use super::targets;
use crate::sandbox::sandboxed;

const PASSWORD: &str = "what nobody may read";
/// An address outside loopback, because PostgreSQL's passwords may go to loopback in plain text.
const REMOTE: &str = "192.0.2.1";

/// The way in which a server asks for the password.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Request {
    /// Full `caching_sha2_password`: with the server's own key over plain text, or in clear within
    /// TLS.
    Sha2,
    /// `mysql_clear_password`.
    MysqlClear,
    /// AuthenticationCleartextPassword.
    PgsqlClear,
}

trait Socket: Read + Write {}

impl<T: Read + Write> Socket for T {}

/// Serves one client, and stores in `heard` the bytes that follow the request for the password.
fn serve(
    mut client: TcpStream,
    request: Request,
    tls: Option<Arc<ServerConfig>>,
    heard: &Mutex<Vec<u8>>,
) -> std::io::Result<()> {
    let encrypt = |client: TcpStream| -> Box<dyn Socket> {
        match tls.clone() {
            Some(tls) => Box::new(StreamOwned::new(
                ServerConnection::new(tls).expect("it can be used"),
                client,
            )),
            None => Box::new(client),
        }
    };
    if request == Request::PgsqlClear {
        if tls.is_some() {
            client.read_exact(&mut [0; 8])?;
            client.write_all(b"S")?;
        }
        let mut socket = encrypt(client);
        let _startup = socket.read(&mut [0; 1024])?;
        let mut out = Vec::new();
        authentication_cleartext(&mut out);
        socket.write_all(&out)?;
        socket.flush()?;
        return listen(&mut *socket, heard);
    }
    let offered = if tls.is_some() {
        Capabilities::SSL
    } else {
        Capabilities::NONE
    };
    let greeting = Greeting {
        server_version: "9.9.9-hostile".into(),
        connection_id: 1,
        scramble: new_scramble().expect("randomness"),
        capabilities: Capabilities::SERVER_DEFAULT.with(offered),
        charset: 45,
        status: Status::AUTOCOMMIT,
        plugin: CACHING_SHA2.into(),
    };
    send(&mut client, 0, |out| greeting.encode(out))?;
    if tls.is_some() {
        packet(&mut client)?;
    }
    let mut socket = encrypt(client);
    let (_response, sequence) = packet(&mut *socket)?;
    if request == Request::MysqlClear {
        send(&mut *socket, sequence + 1, |out| {
            AuthSwitch {
                plugin: b"mysql_clear_password",
                data: b"",
            }
            .encode(out)
        })?;
    } else {
        send(&mut *socket, sequence + 1, |out| {
            out.extend_from_slice(&[1, 4])
        })?;
        if tls.is_none() {
            let (_wants_key, sequence) = packet(&mut *socket)?;
            let key = include_bytes!(
                "../../../../dataplane/wire/src/mysql/testdata/server_public_key.pem"
            );
            send(&mut *socket, sequence + 1, |out| {
                out.extend_from_slice(&[&[1], &key[..]].concat())
            })?;
        }
    }
    listen(&mut *socket, heard)
}

fn listen(socket: &mut dyn Socket, heard: &Mutex<Vec<u8>>) -> std::io::Result<()> {
    let mut bytes = [0; 1024];
    let count = socket.read(&mut bytes)?;
    heard.lock().extend_from_slice(&bytes[..count]);
    send(socket, 9, |out| {
        ErrPacket::with_code(1045, "28000", "as if it were wrong").encode(out)
    })
}

fn packet(socket: &mut dyn Socket) -> std::io::Result<(Vec<u8>, u8)> {
    let mut header = [0; 4];
    socket.read_exact(&mut header)?;
    let mut payload = vec![0; usize::from(header[0]) | usize::from(header[1]) << 8];
    socket.read_exact(&mut payload)?;
    Ok((payload, header[3]))
}

fn send(
    socket: &mut dyn Socket,
    sequence: u8,
    fill: impl FnOnce(&mut Vec<u8>),
) -> std::io::Result<()> {
    let mut out = Vec::new();
    PacketWriter::new(&mut out, sequence).packet(fill);
    socket.write_all(&out)?;
    socket.flush()
}

/// Lets the monitor probe such a server. Returns the bytes that the server received, and the error
/// that the monitor logged.
async fn probe(request: Request, encrypted: bool) -> (Vec<u8>, String) {
    let protocol = if request == Request::PgsqlClear {
        Protocol::Pgsql
    } else {
        Protocol::Mysql
    };
    let host = if protocol == Protocol::Pgsql && !encrypted {
        REMOTE
    } else {
        "127.0.0.1"
    };
    let certified = Authority::new("ca").issue(&["hostile"], Validity::Long);
    let identity =
        TlsIdentity::from_pem(certified.certificate.as_bytes(), certified.key.as_bytes())
            .expect("a certificate");
    let shown = ClientTls::new(protocol, &identity, Arc::new(NoKeyLog))
        .expect("it can be used")
        .config()
        .clone();
    let listener = TcpListener::bind((host, 0)).expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    let heard = Arc::new(Mutex::new(Vec::new()));
    let hears = Arc::clone(&heard);
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let tls = encrypted.then(|| shown.clone());
            let hears = Arc::clone(&hears);
            // The test expects the client to leave in the middle of the login.
            thread::spawn(move || drop(serve(client, request, tls, &hears)));
        }
    });

    let directory = tempfile::tempdir().expect("a directory");
    let known = directory.path().join("known-servers");
    fs::write(
        &known,
        format!(
            "{host}:{port} {}\n",
            Fingerprint::of_certificate(b"who was there before")
        ),
    )
    .expect("it is ours");
    let plane = DataPlane::start(
        DataPlaneOptions::of_environment(1, 1),
        RuntimeState::default(),
    )
    .expect("threads");
    plane
        .keep_known_servers(known)
        .expect("the file can be read");
    let connector = Connector::new(
        TlsMode::Require,
        &Trust::default(),
        None,
        Arc::new(NoKeyLog),
    )
    .expect("it can be used");
    let server = (
        protocol,
        ServerAddress {
            host: host.into(),
            port,
        },
    );
    let settings = MonitorSettings::with(&[("password", PASSWORD), ("ping_timeout", "30000")]);
    let tls = if encrypted {
        ServerTls::new(connector)
    } else {
        ServerTls::DISABLE
    };
    let targets = watch::Sender::new(targets([Target {
        tls,
        ..Target::new(server.clone(), settings.into())
    }]));
    let (monitor, mut observed) =
        Monitor::start(targets.subscribe(), plane.start_prober().expect("a thread"));
    // The server answers and stays in use, because the monitor's login says nothing about the
    // logins of clients.
    let answers = |now: &Published| {
        now.get(&server)
            .is_some_and(|one| one.local.unreachable.is_none())
    };
    assert!(
        timeout(Duration::from_secs(30), observed.wait_for(answers))
            .await
            .is_ok(),
        "{request:?}: {:?}",
        *observed.borrow()
    );
    let table = if protocol == Protocol::Mysql {
        "mysql_server_ping_log"
    } else {
        "pgsql_server_ping_log"
    };
    let log = monitor.log_table(table);
    let Some(Some(SqlValue::Text(error))) = log.first().map(|row| row.last()) else {
        panic!("{request:?}: {log:?}")
    };
    // The monitor's last packet may still be on its way. On PostgreSQL the monitor leaves without
    // one.
    let hears = async {
        while protocol == Protocol::Mysql && heard.lock().is_empty() {
            tokio::task::yield_now().await;
        }
    };
    assert!(
        timeout(Duration::from_secs(30), hears).await.is_ok(),
        "{request:?}: it left without a word"
    );
    plane.shutdown();
    let heard = heard.lock().clone();
    (heard, error.clone())
}

#[test]
fn an_unknown_server_does_not_get_the_monitors_password() {
    sandboxed(|| {
        let _quiet = run(&["ip", "address", "add", REMOTE, "dev", "lo"]);
        let runtime = tokio::runtime::Runtime::new().expect("threads");
        runtime.block_on(each_request_is_refused());
    });
}

async fn each_request_is_refused() {
    for (request, encrypted, reason) in [
        (Request::Sha2, false, "quorumsql accept-server"),
        (Request::Sha2, true, "quorumsql accept-server"),
        (Request::MysqlClear, true, "quorumsql accept-server"),
        (Request::MysqlClear, false, "in clear"),
        (Request::PgsqlClear, true, "quorumsql accept-server"),
        (Request::PgsqlClear, false, "clear-text password"),
    ] {
        let (heard, error) = probe(request, encrypted).await;
        assert!(error.contains(reason), "{request:?} {encrypted}: {error}");
        // The password must arrive neither in clear nor encrypted with the server's key, which
        // gives 256 bytes.
        let is_told = heard
            .windows(PASSWORD.len())
            .any(|part| part == PASSWORD.as_bytes())
            || heard.len() >= 256;
        assert!(!is_told, "{request:?} {encrypted}: {heard:?}");
        if request != Request::PgsqlClear {
            // MySQL shuts out hosts whose clients leave without an answer.
            let are_empty = !heard.is_empty()
                && heard
                    .chunks(5)
                    .all(|packet| matches!(packet, [1, 0, 0, _, 0]));
            assert!(
                are_empty,
                "{request:?} {encrypted}: empty passwords, and not {heard:?}"
            );
        }
    }
}
