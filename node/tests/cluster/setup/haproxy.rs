//! The printed configuration in a real HAProxy, whose name server is the test's.

use std::fs;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use quorumsql_harness::own_file;
use quorumsql_harness::process::{self, Process, free_port};
use quorumsql_harness::wait::{PATIENCE, wait_for};

use super::lab::{Lab, PASSWORD};
use crate::support::{eventually, one, run, try_mysql};

/// A node that is known by a name, and listens on every address that the name may get.
pub(super) fn lab() -> Lab {
    Lab::start_with(1, |config| {
        let edit = |line: &str| match line.split_once(" = ") {
            Some((key @ ("mysql" | "http"), _)) => format!("{key} = \"0.0.0.0:{}\"\n", free_port()),
            _ => format!("{line}\n"),
        };
        let text = own_file::read_to_string(config).unwrap();
        let text: String = text.lines().map(edit).collect();
        fs::write(config, text + "[cluster]\nadvertise = \"localhost:6035\"\n").unwrap();
    })
}

/// Answers every question for an IPv4 address with 127.0.0.`host`. Returns the port.
fn start_name_server(host: Arc<AtomicU8>) -> u16 {
    const HEADER: usize = 12;
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = socket.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((_, client)) = socket.recv_from(&mut query) {
            let name = query[HEADER..].iter().position(|byte| *byte == 0).unwrap();
            // The name ends with a zero; the type and the class follow.
            let question = &query[HEADER..HEADER + name + 5];
            let header = [query[0], query[1], 0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
            let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4];
            let address = [127, 0, 0, host.load(Ordering::Relaxed)];
            let answer = [&header[..], question, &record[..], &address[..]].concat();
            let _sent = socket.send_to(&answer, client);
        }
    });
    port
}

/// `output` is that of `ctl setup` in a [`lab`].
pub(super) fn serves_and_follows_the_name(lab: &Lab, output: &str) {
    let file = lab.directory.path().join("haproxy.cfg");
    let port = free_port();
    let text = &output[output.find("# haproxy.cfg").unwrap()..];
    let path = file.display().to_string();
    fs::write(&file, text).unwrap();
    let _valid = process::run(&["haproxy", "-c", "-f", &path]);

    let host = Arc::new(AtomicU8::new(2));
    let name_server = start_name_server(Arc::clone(&host));
    let name_server = format!("nameserver test 127.0.0.1:{name_server}");
    let text = text
        .replace("bind :3306", &format!("bind 127.0.0.1:{port}"))
        .replace("parse-resolv-conf", &name_server);
    fs::write(&file, text).unwrap();
    let argv = ["haproxy", "-db", "-f", &path].map(String::from);
    let haproxy = Process::start("haproxy", None, &argv, &file.with_extension("log"));
    for address in [2, 3] {
        host.store(address, Ordering::Relaxed);
        let moved = format!("to 127.0.0.{address} by ");
        wait_for("HAProxy to follow the name", PATIENCE, || {
            haproxy.output().contains(&moved)
        });
    }
    run(eventually(
        "a query through HAProxy",
        PATIENCE,
        async || match try_mysql("127.0.0.1", port, "app", PASSWORD, None).await {
            Ok(mut client) => one(&mut client, "SELECT DATABASE()").await == "demo",
            Err(_) => false,
        },
    ));
}
