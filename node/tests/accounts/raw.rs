//! The messages that an unauthenticated client gets during a login, which no driver shows.

use std::io::{Read, Write};
use std::net::TcpStream;

use quorumsql_harness::wire::mysql::{self, EOF, Login};
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::handshake::CACHING_SHA2;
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
    let (mut client, greeting) = mysql::Client::connect((lab.demo.host(node), 6033)).unwrap();
    let login = Login {
        user,
        password: "wrong",
        schema: None,
        capabilities: Capabilities::PROTOCOL_41
            | Capabilities::SECURE_CONNECTION
            | Capabilities::PLUGIN_AUTH,
        plugin: Some(CACHING_SHA2),
        ..Login::DEMO
    };
    let (mut reply, _) = login.respond(&greeting).unwrap();
    loop {
        client.reply(&reply).unwrap();
        reply = match &client.packet()[..] {
            // A switch of the plugin gets a wrong scramble.
            [EOF, ..] => vec![7; 32],
            // A demand for the full authentication gets the request for the key.
            [1, 4] => vec![2],
            other => return String::from_utf8_lossy(&other[1..]).into_owned(),
        };
    }
}
