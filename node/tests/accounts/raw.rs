//! The messages that an unauthenticated client gets during a login, which no driver shows.

use std::io::{Read, Write};
use std::net::TcpStream;

use quorumsql_wire::pgsql::{frontend, startup};

use crate::lab::Lab;

/// PostgreSQL: the code of the authentication that is asked for, and for SCRAM salt and iterations.
pub(crate) fn challenge(lab: &Lab, node: usize, user: &str) -> (u8, String) {
    challenge_in(lab, node, user, "demo")
}

pub(crate) fn challenge_in(lab: &Lab, node: usize, user: &str, database: &str) -> (u8, String) {
    let mut socket = TcpStream::connect((lab.demo.host(node), 6133)).unwrap();
    let mut exchange = |message: &[u8]| {
        socket.write_all(message).unwrap();
        let mut header = [0; 5];
        socket.read_exact(&mut header).unwrap();
        let [tag, length @ ..] = header;
        let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
        socket.read_exact(&mut body).unwrap();
        assert_eq!(tag, b'R', "{}", String::from_utf8_lossy(&body));
        body
    };
    let mut start = Vec::new();
    let mut first = Vec::new();
    startup::startup_message(&mut start, [("user", user), ("database", database)]);
    let code = exchange(&start)[3];
    if code != 10 {
        return (code, String::new());
    }
    frontend::sasl_initial_response(&mut first, b"SCRAM-SHA-256", b"n,,n=,r=nonce");
    let text = String::from_utf8(exchange(&first)).unwrap();
    (code, text.split_once(",s=").unwrap().1.to_owned())
}

/// MySQL: the public key that a client of `caching_sha2_password` gets without TLS.
pub(crate) fn public_key(lab: &Lab, node: usize, user: &str) -> String {
    let mut socket = TcpStream::connect((lab.demo.host(node), 6033)).unwrap();
    // PROTOCOL_41, SECURE_CONNECTION and PLUGIN_AUTH; the largest packet; utf8mb4.
    let head = [0, 0x82, 8, 0, 0, 0, 0, 1, 45];
    let plugin = b"caching_sha2_password\0";
    let response = [
        &head[..],
        &[0; 23],
        user.as_bytes(),
        &[0, 32],
        &[7; 32],
        plugin,
    ]
    .concat();
    loop {
        let mut header = [0; 4];
        socket.read_exact(&mut header).unwrap();
        let mut payload = vec![0; usize::from(u16::from_le_bytes([header[0], header[1]]))];
        socket.read_exact(&mut payload).unwrap();
        let reply: &[u8] = match &payload[..] {
            [10, ..] => &response,
            [0xfe, ..] => &[7; 32],
            [1, 4] => &[2],
            other => return String::from_utf8_lossy(&other[1..]).into_owned(),
        };
        let header = [reply.len() as u8, 0, 0, header[3] + 1];
        socket.write_all(&[&header, reply].concat()).unwrap();
    }
}
