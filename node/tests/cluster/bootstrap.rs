//! The bootstrap file and the process: what `check-config` refuses, where a node listens, and how
//! it ends.

use std::fs;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use quorumsql_harness::certificates::{Authority, Files, Validity};
use quorumsql_harness::cluster::{Demo, binary, gone, own_net};
use quorumsql_harness::own_file;
use quorumsql_harness::process::{Process, Signal, connects};
use quorumsql_harness::wait::wait_for;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::AsyncReadExt as _;
use tokio_rustls::TlsAcceptor;

use crate::support::{ADMIN_MYSQL, admin, eventually, execute, mysql, one, run};

const PATIENCE: Duration = Duration::from_secs(90);

#[test]
fn check_config_refuses_what_run_would() {
    let directory = tempfile::tempdir().expect("a directory");
    let check = |bytes: &[u8]| {
        fs::write(directory.path().join("node.toml"), bytes).expect("a file");
        let mut command = Command::new(binary());
        command.args(["check-config", "--config", "node.toml"]);
        command
            .current_dir(&directory)
            .env("QUORUMSQL_NODE__DATA_DIR", "data");
        command.output().expect("it runs")
    };
    for (text, expected) in [
        (
            "[listen]\nmysql = '127.0.0.1:6O33'",
            "node.toml: line 2: listen.mysql",
        ),
        (
            "[listen]\nmysql = '/no/such/mysql.sock'",
            "listen.mysql: cannot listen",
        ),
        ("[log]\nlevel = 'loud'", "line 2: log.level"),
        ("[log]\nfile = 'no/such/log'", "log.file: cannot open"),
        ("[otel]\nendpoint = 'no address'", "otel.endpoint"),
        ("[tls]\nserver_cert = '/dev/zero'", "larger than 16 MiB"),
    ] {
        let output = check(text.as_bytes());
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(1) && error.contains(expected),
            "{text}: {output:?}"
        );
    }
    let clean = check(b"[log]\nlevel = 'warn'\nfile = 'log'\n");
    let saved =
        check(b"\xef\xbb\xbf# B\xfcro\r\n[Log]\r\nlevel = 'Warning' # less\r\nfile = 'log'");
    assert!(clean.status.success() && saved == clean, "{saved:?}");
    assert!(!directory.path().join("log").exists());
}

/// Runs the demo's stopped node by hand, with `[listen] mysql` on `port`.
fn start(demo: &Demo, port: u16, flags: &[&str]) -> Process {
    let config = demo.node_dir(1).join("quorumsql.toml");
    let listen = format!("QUORUMSQL_LISTEN__MYSQL={}:{port}", demo.host(1));
    let binary = binary().display().to_string();
    let config = config.display().to_string();
    let argv = [
        "env",
        &listen,
        "QUORUMSQL_LISTEN__HTTP=",
        &binary,
        "run",
        "--config",
        &config,
    ];
    let argv: Vec<_> = argv
        .iter()
        .chain(flags)
        .map(|word| (*word).to_owned())
        .collect();
    let output = demo.node_dir(1).join(format!("output-{port}"));
    Process::start("quorumsql run", None, &argv, &output)
}

#[test]
fn the_later_of_listen_and_interfaces_wins_and_only_the_file_can_stop_a_start() {
    let mut demo = Demo::start(1, &[]);
    let host = demo.host(1);
    let record = demo.node_dir(1).join("data/listen-mysql");
    let serves = |node: &mut Process, port: u16| {
        let ports = [port, ADMIN_MYSQL].map(|port| format!("{host}:{port}"));
        node.wait_ready(PATIENCE, || ports.iter().all(|address| connects(address)));
    };
    let is_recorded = |port: u16| {
        let expected = format!("{host}:{port}\n");
        wait_for("the record", PATIENCE, || {
            own_file::read_to_string(&record)
                .ok()
                .filter(|text| *text == expected)
        });
    };
    is_recorded(6033);
    demo.admin(1, "SET mcp-enabled = true; LOAD MCP VARIABLES TO RUNTIME");
    demo.kill(1);

    let mut edited = start(&demo, 7001, &[]);
    serves(&mut edited, 7001);
    is_recorded(7001);
    run(async {
        let mut operator = admin(&host).await;
        let row = one(&mut operator, "SELECT @@mysql-interfaces").await;
        assert_eq!(row, format!("{host}:7001"));
        execute(
            &mut operator,
            &[
                &format!("SET mysql-interfaces = '{host}:7002'"),
                &format!("SET pgsql-interfaces = '{host}:{ADMIN_MYSQL};{host}:7003'"),
                &format!("SET mcp-interfaces = '{host}:7001'"),
            ],
        )
        .await;
    });
    edited.kill();

    let taken = TcpListener::bind(format!("{host}:7002")).expect("the port is free");
    let mut fallen_back = start(&demo, 7001, &[]);
    serves(&mut fallen_back, 7001);
    serves(&mut fallen_back, 7003);
    assert!(!connects(&format!("{host}:6133")));
    let problem = || {
        let sql = "SELECT cause FROM stats_problems WHERE name = 'interfaces_unbound'";
        demo.admin(1, sql).concat().concat()
    };
    let cause = format!("mysql-interfaces: cannot listen for clients on {host}:7002");
    wait_for("the problem", PATIENCE, || problem().contains(&cause));
    wait_for("the pause", PATIENCE, || {
        demo.try_admin(1, "PROXYSQL PAUSE").is_ok()
    });
    let refusal = demo.try_admin(1, "PROXYSQL RESUME").expect_err("taken");
    assert!(refusal.to_string().contains(&cause), "{refusal}");
    drop(taken);
    demo.admin(
        1,
        &format!("SET pgsql-interfaces = '{host}:7003'; PROXYSQL RESUME"),
    );
    serves(&mut fallen_back, 7002);
    wait_for("the problem's end", PATIENCE, || problem().is_empty());
    fallen_back.kill();

    let _taken = TcpListener::bind(format!("{host}:7004")).expect("the port is free");
    let mut refused = start(&demo, 7004, &[]);
    assert_eq!(refused.wait_exit(PATIENCE), Some(1));
    let said = refused.output();
    let error = format!("error: cannot listen for clients on {host}:7004");
    assert!(said.contains(&error), "{said}");
    let mut reset = start(&demo, 7001, &["--reset-interfaces"]);
    serves(&mut reset, 6133);
    assert!(!connects(&format!("{host}:7002")));
}

#[test]
fn a_restart_tells_an_abstract_notify_socket_and_the_clients() {
    let name = format!("quorumsql-test-{}", own_net());
    let address = SocketAddr::from_abstract_name(&name).expect("a name");
    let supervisor = UnixDatagram::bind_addr(&address).expect("a socket");
    supervisor
        .set_read_timeout(Some(PATIENCE))
        .expect("a timeout");
    let environment = [
        ("NOTIFY_SOCKET", &*format!("@{name}")),
        ("QUORUMSQL_DRAIN__INITIAL_WAIT", "0s"),
        ("QUORUMSQL_DRAIN__IDLE_SPREAD", "0s"),
        ("QUORUMSQL_DRAIN__TRANSACTIONS", "1s"),
    ];
    let mut demo = Demo::start_with(1, &[], &environment);
    run(async {
        let mut busy = mysql(&demo.host(1)).await;
        let mut cut = mysql(&demo.host(1)).await;
        execute(&mut cut, &["BEGIN", "SELECT 1"]).await;
        let old = demo.pid(1);
        demo.signal(1, Signal::USR2);
        let is_told =
            |error| matches!(error, mysql_async::Error::Server(error) if error.code == 1053);
        eventually("the end of the busy session", PATIENCE, async || {
            let error = busy.query_drop("SELECT 1").await.err();
            error.map(|error| assert!(is_told(error))).is_some()
        })
        .await;
        eventually("the old process to end", PATIENCE, async || gone(old)).await;
        assert!(cut.query_drop("COMMIT").await.is_err_and(is_told));
    });
    assert_eq!(crate::restart::main_pid_told(&supervisor), demo.pid(1));
    demo.kill(1);
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn spans_reach_a_collector_over_https() {
    let authority = Authority::new("collectors");
    let files = Files::default();
    let certified = authority.issue(&["127.0.0.1"], Validity::Long);
    let chain = CertificateDer::from_pem_slice(certified.certificate.as_bytes());
    let key = PrivateKeyDer::from_pem_slice(certified.key.as_bytes());
    let mut tls = quorumsql_trust::server_builder()
        .with_no_client_auth()
        .with_single_cert(vec![chain.expect("a certificate")], key.expect("a key"))
        .expect("they match");
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let trusted = files.write("ca.pem", &authority.pem).display().to_string();
    let collector = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let endpoint = format!("https://{}", collector.local_addr().expect("an address"));
    let environment = [
        ("QUORUMSQL_OTEL__ENDPOINT", &*endpoint),
        ("SSL_CERT_FILE", &trusted),
    ];
    let demo = Demo::start_with(1, &[], &environment);
    let mut operator = admin(&demo.host(1)).await;
    eventually("a batch of spans", PATIENCE, async || {
        execute(
            &mut operator,
            &["UPDATE mysql_servers SET weight = weight + 1"],
        )
        .await;
        let (socket, _) = tokio::time::timeout(PATIENCE, collector.accept())
            .await
            .expect("the node connects")
            .expect("a connection");
        // The node gives up a connection that has waited too long, and opens another.
        let Ok(mut stream) = acceptor.accept(socket).await else {
            return false;
        };
        let mut received = Vec::new();
        while stream
            .read_buf(&mut received)
            .await
            .is_ok_and(|count| count > 0)
        {
            if received.windows(10).any(|name| name == b"raft.apply") {
                return true;
            }
        }
        false
    })
    .await;
}
