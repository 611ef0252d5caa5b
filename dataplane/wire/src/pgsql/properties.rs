//! No decoder panics, whatever the bytes, and each decoded message can be encoded again.

use super::auth::{CleartextPolicy, ClientAuth, Method, Secrets, ServerAuth};
use super::error_fields::ErrorFields;
use super::frontend::FrontendMessage;
use super::password::StoredPassword;
use super::scanner::{MessagePart, Scanner};
use super::startup::{FirstPacket, decode_first_packet};
use super::{backend, frame, frontend};

#[test]
fn first_packets_never_panic() {
    bolero::check!().with_type::<Vec<u8>>().for_each(|bytes| {
        if let Ok(Some((packet, size))) = decode_first_packet(bytes) {
            assert!(size <= bytes.len());
            if let FirstPacket::Startup(packet) = packet
                && let Ok(parameters) = packet.parameters()
            {
                assert!(!parameters.user.is_empty() && !parameters.database.is_empty());
                let _ = (
                    packet.negotiate(&parameters),
                    parameters.refuse_replication(),
                );
            }
        }
    });
}

#[test]
fn client_messages_never_panic_and_come_back() {
    bolero::check!()
        .with_type::<(u8, Vec<u8>)>()
        .for_each(|(tag, body)| {
            let mut out = Vec::new();
            match FrontendMessage::decode(frame::Frame { tag: *tag, body }) {
                Ok(FrontendMessage::Query(sql)) => frontend::query(&mut out, sql),
                Ok(FrontendMessage::Parse(parse)) => {
                    frontend::parse(&mut out, parse.name, parse.sql, parse.parameter_types)
                }
                Ok(FrontendMessage::Bind(bind)) => {
                    let _ = bind.arguments();
                    frontend::bind(&mut out, bind.portal, bind.statement, bind.rest);
                }
                Ok(FrontendMessage::Describe(target, name)) => {
                    frontend::describe(&mut out, target, name)
                }
                Ok(FrontendMessage::Close(target, name)) => frontend::close(&mut out, target, name),
                Ok(FrontendMessage::Execute { portal, max_rows }) => {
                    frontend::execute(&mut out, portal, max_rows)
                }
                _ => return,
            }
            let again = frame::decode(&out, usize::MAX >> 1).unwrap().unwrap();
            assert_eq!((again.tag, again.body), (*tag, &body[..]));
        });
}

#[test]
fn server_messages_never_panic() {
    bolero::check!().with_type::<Vec<u8>>().for_each(|body| {
        let _ = ErrorFields::decode(body);
        let _ = backend::Authentication::decode(body);
        let _ = backend::decode_parameter_status(body);
        let _ = backend::decode_backend_key_data(body);
        let _ = frontend::decode_sasl_initial_response(body);
        let mut scanner = Scanner::default();
        let mut at = 0;
        while let Ok(step) = scanner.next(&body[at..]) {
            at += match step {
                MessagePart::Whole { size, .. }
                | MessagePart::Start { size, .. }
                | MessagePart::Rest { size } => size,
                MessagePart::Need => break,
            };
        }
        assert!(at <= body.len());
    });
}

/// Relays a server's stream in pieces of `size` bytes. Returns the types of its messages, and
/// whether the stream was malformed.
fn seen(stream: &[u8], size: usize) -> (Vec<u8>, bool) {
    let mut scanner = Scanner::default();
    let mut held = Vec::new();
    let mut tags = Vec::new();
    for piece in stream.chunks(size) {
        held.extend_from_slice(piece);
        let mut at = 0;
        loop {
            match scanner.next(&held[at..]) {
                Ok(MessagePart::Whole { tag, size, body }) => {
                    let _ = (
                        ErrorFields::decode(body),
                        backend::TransactionStatus::decode(body),
                    );
                    tags.push(tag);
                    at += size;
                }
                Ok(MessagePart::Start { tag, size, .. }) => {
                    tags.push(tag);
                    at += size;
                }
                Ok(MessagePart::Rest { size }) => at += size,
                Ok(MessagePart::Need) => break,
                Err(_) => return (tags, true),
            }
            assert!(at <= held.len());
        }
        held.drain(..at);
    }
    (tags, false)
}

#[test]
fn whatever_a_server_sends_reads_the_same_in_whatever_pieces() {
    const TAGS: &[u8] = b"RK23CWdcGHDIEVvnNAtS1sZT?";
    bolero::check!()
        .with_type::<(u8, Vec<(u8, Vec<u8>)>, Vec<u8>)>()
        .for_each(|(size, messages, rest)| {
            let mut stream = Vec::new();
            for (tag, body) in messages {
                frame::encode(&mut stream, TAGS[usize::from(*tag) % TAGS.len()], |out| {
                    out.extend_from_slice(body)
                });
            }
            stream.extend_from_slice(rest);
            assert_eq!(
                seen(&stream, usize::from(*size).max(1)),
                seen(&stream, stream.len().max(1))
            );
        });
}

#[test]
fn logins_never_panic() {
    let secrets = std::sync::Arc::new(Secrets::new(
        &StoredPassword::stand_in("", b"s", "u"),
        None,
        b"s",
    ));
    bolero::check!()
        .with_type::<(Vec<u8>, Vec<u8>)>()
        .for_each(|(first, second)| {
            for method in [Method::Cleartext, Method::Md5, Method::Scram] {
                let mut out = Vec::new();
                let mut server =
                    ServerAuth::start("u", secrets.clone(), method, None, [0; 18], &mut out);
                let _ = (
                    server.on_message(first, &mut out),
                    server.on_message(second, &mut out),
                );
            }
            let mut client = ClientAuth::new("u", "p", CleartextPolicy::Allow);
            let mut out = Vec::new();
            let _ = client.on_request(b"\0\0\0\x0aSCRAM-SHA-256\0\0", &[0; 18], &mut out);
            let _ = (
                client.on_request(first, &[0; 18], &mut out),
                client.on_request(second, &[0; 18], &mut out),
            );
        });
}
