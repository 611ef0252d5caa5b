//! The messages that an unauthenticated client gets during a login, which no driver shows.

use quorumsql_harness::wire::mysql::{self, EOF, Login};
use quorumsql_harness::wire::pgsql;
use quorumsql_wire::mysql::Capabilities;
use quorumsql_wire::mysql::handshake::CACHING_SHA2;

use crate::lab::Lab;

/// PostgreSQL: the code of the authentication that is asked for, and for SCRAM salt and iterations.
pub(crate) async fn challenge(lab: &Lab, node: usize, user: &str) -> (u8, String) {
    challenge_in(lab, node, user, "demo").await
}

pub(crate) async fn challenge_in(
    lab: &Lab,
    node: usize,
    user: &str,
    database: &str,
) -> (u8, String) {
    let mut connection = pgsql::Connection::open((lab.demo.host(node), 6133))
        .await
        .unwrap();
    let mut exchange = async |message| {
        connection.send(&[message]).await;
        let (tag, body) = connection.receive().await.unwrap();
        assert_eq!(tag, b'R', "{}", String::from_utf8_lossy(&body));
        body
    };
    let request = exchange(pgsql::startup(&[("user", user), ("database", database)])).await;
    let code = request[3];
    if code != 10 {
        return (code, String::new());
    }
    let first = pgsql::Login::new(user, "any").on_message(b'R', &request);
    let text = String::from_utf8(exchange(first.unwrap()).await).unwrap();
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
