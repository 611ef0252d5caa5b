use std::sync::Arc;

use crate::pgsql::password::StoredPassword;
use crate::pgsql::scram::{NONCE_BYTES, Verifier};
use crate::pgsql::{backend, frontend};

use super::*;
use crate::pgsql::frame;

/// Runs the dialogue until one side is done. Returns `None` if the client gives up.
fn login(
    stored: &str,
    additional: Option<&str>,
    method: Method,
    given: &str,
) -> Result<Option<ServerStep>, ClientAuthError> {
    let mut to_client = Vec::new();
    let secrets = Arc::new(Secrets::new(stored, additional, b"0123456789abcdef"));
    let mut server =
        ServerAuth::start("u", secrets, method, None, [3; NONCE_BYTES], &mut to_client);
    let mut client = ClientAuth::new("u", given, CleartextPolicy::Allow);
    for _ in 0..5 {
        let mut to_server = Vec::new();
        let request = frame::decode(&to_client, MESSAGE_CAP).unwrap().unwrap();
        client.on_request(request.body, &[5; NONCE_BYTES], &mut to_server)?;
        let answer = frame::decode(&to_server, MESSAGE_CAP).unwrap().unwrap();
        to_client.clear();
        match server.on_message(answer.body, &mut to_client) {
            ServerStep::Continue => {}
            ServerStep::Done => {
                backend::authentication_ok(&mut to_client);
                let mut rest = &to_client[..];
                let mut last = ClientStep::Continue;
                while let Some(frame) = frame::decode(rest, MESSAGE_CAP).unwrap() {
                    last = client.on_request(frame.body, &[5; NONCE_BYTES], &mut to_server)?;
                    rest = &rest[frame.size()..];
                }
                assert_eq!(last, ClientStep::Done);
                return Ok(Some(ServerStep::Done));
            }
            failed @ ServerStep::Failed(_) => return Ok(Some(failed)),
        }
    }
    Ok(None)
}

#[test]
fn right_and_wrong_passwords_by_every_method() {
    let scram = Verifier::derive(b"secret", b"some salt", 2).to_stored();
    for method in [Method::Cleartext, Method::Md5, Method::Scram] {
        for stored in ["secret", scram.as_str()] {
            assert_eq!(
                login(stored, None, method, "secret"),
                Ok(Some(ServerStep::Done)),
                "{method:?} {stored}"
            );
            assert_eq!(
                login(stored, None, method, "other"),
                Ok(Some(ServerStep::Failed(password_failed("u")))),
                "{method:?} {stored}"
            );
        }
    }
}

#[test]
fn the_additional_password_counts() {
    for method in [Method::Cleartext, Method::Md5, Method::Scram] {
        assert_eq!(
            login("old", Some("new"), method, "new"),
            Ok(Some(ServerStep::Done)),
            "{method:?}"
        );
        assert_eq!(
            login("old", Some("new"), method, "old"),
            Ok(Some(ServerStep::Done)),
            "{method:?}"
        );
    }
    let other_salt = Verifier::derive(b"new", b"another salt", 4096).to_stored();
    let refused = Ok(Some(ServerStep::Failed(password_failed("u"))));
    assert_eq!(
        login("old", Some(&other_salt), Method::Scram, "new"),
        refused,
        "one challenge has one salt"
    );
}

#[test]
fn nobody_logs_in_without_a_stored_password() {
    for method in [Method::Cleartext, Method::Md5, Method::Scram] {
        assert_eq!(
            login("", None, method, "x"),
            Ok(Some(ServerStep::Failed(password_failed("u")))),
            "{method:?}"
        );
    }
}

#[test]
fn a_stored_hash_chooses_its_method() {
    let mut out = Vec::new();
    let hashed = Arc::new(Secrets::new(
        "md562af4dd09bbb41884907a838a3233294",
        None,
        b"salt",
    ));
    let _ = ServerAuth::start("u", hashed, Method::Scram, None, [3; NONCE_BYTES], &mut out);
    assert_eq!(out, b"R\0\0\0\x0c\0\0\0\x05\x03\x03\x03\x03");
    out.clear();
    let scram = Arc::new(Secrets::new(
        &Verifier::derive(b"x", b"s", 1).to_stored(),
        None,
        b"salt",
    ));
    let _ = ServerAuth::start("u", scram, Method::Md5, None, [3; NONCE_BYTES], &mut out);
    assert_eq!(out[8], 10);
}

#[test]
fn unknown_users_look_like_wrong_passwords() {
    let scram = Verifier::derive(b"secret", b"some longer salt than usual", 9).to_stored();
    for stored in ["secret", "md562af4dd09bbb41884907a838a3233294", &scram] {
        {
            let method = Method::default();
            let requests = [
                stored,
                &*StoredPassword::stand_in(stored, b"secret of the node", "nobody"),
            ]
            .map(|stored| {
                let mut out = Vec::new();
                let salt = Verifier::salt_for(b"secret of the node", "nobody");
                let mut server = ServerAuth::start(
                    "nobody",
                    Arc::new(Secrets::new(stored, None, &salt)),
                    method,
                    None,
                    [3; NONCE_BYTES],
                    &mut out,
                );
                let mut client = ClientAuth::new("nobody", "wrong", CleartextPolicy::Allow);
                let mut seen = Vec::new();
                let mut answer = Vec::new();
                loop {
                    client
                        .on_request(&out[5..], &[5; NONCE_BYTES], &mut answer)
                        .unwrap();
                    seen.push(std::mem::take(&mut out));
                    let step = server.on_message(&std::mem::take(&mut answer)[5..], &mut out);
                    if step != ServerStep::Continue {
                        assert_eq!(step, ServerStep::Failed(password_failed("nobody")));
                        return seen;
                    }
                }
            });
            // A verifier has its own salt, so only the lengths can be equal.
            let lengths = requests
                .each_ref()
                .map(|seen| seen.iter().map(Vec::len).collect::<Vec<_>>());
            assert_eq!(lengths[0], lengths[1], "{stored} {method:?}");
            assert!(
                requests[0] == requests[1] || stored == scram,
                "{stored} {method:?}"
            );
        }
    }
}

#[test]
fn a_password_in_clear_text_is_hashed_once_and_only_for_a_proof() {
    let secrets = Arc::new(Secrets::new("secret", None, b"0123456789abcdef"));
    let mut dear = Vec::new();
    for _ in 0..2 {
        let mut out = Vec::new();
        let mut answer = Vec::new();
        let mut server = ServerAuth::start(
            "u",
            Arc::clone(&secrets),
            Method::Scram,
            None,
            [3; NONCE_BYTES],
            &mut out,
        );
        let mut client = ClientAuth::new("u", "secret", CleartextPolicy::Refuse);
        for _ in 0..2 {
            dear.push((server.is_dear(), client.is_dear()));
            client
                .on_request(
                    &std::mem::take(&mut out)[5..],
                    &[5; NONCE_BYTES],
                    &mut answer,
                )
                .unwrap();
            let _ = server.on_message(&std::mem::take(&mut answer)[5..], &mut out);
        }
    }
    // The server's first message and its challenge are the same in a second login.
    assert_eq!(
        dear,
        [(false, false), (true, true), (false, false), (false, true)]
    );
}

#[test]
fn what_a_verifier_cannot_do_is_said() {
    let stored = Verifier::derive(b"x", b"s", 1).to_stored();
    let mut out = Vec::new();
    for (body, wanted) in [
        (&b"\0\0\0\x05abcd"[..], "an md5 password"),
        (b"\0\0\0\x0aSCRAM-SHA-256\0\0", "SCRAM-SHA-256"),
    ] {
        let mut client = ClientAuth::new("u", &stored, CleartextPolicy::Allow);
        let error = client.on_request(body, &[0; NONCE_BYTES], &mut out);
        assert_eq!(
            error,
            Err(ClientAuthError::NeedsPlain {
                wanted,
                stored: "a SCRAM verifier",
                user: "u".into()
            })
        );
    }
}

#[test]
fn servers_that_cheat() {
    let sasl = b"\0\0\0\x0aSCRAM-SHA-256\0\0";
    let mut out = Vec::new();
    let mut client = ClientAuth::new("u", "p", CleartextPolicy::Refuse);
    client
        .on_request(sasl, &[0; NONCE_BYTES], &mut out)
        .unwrap();
    assert_eq!(
        client.on_request(b"\0\0\0\0", &[0; NONCE_BYTES], &mut out),
        Err(ClientAuthError::Unexpected),
        "Ok in the middle of SCRAM"
    );
    let mut client = ClientAuth::new("u", "p", CleartextPolicy::Refuse);
    assert_eq!(
        client.on_request(b"\0\0\0\x03", &[0; NONCE_BYTES], &mut out),
        Err(ClientAuthError::Cleartext)
    );
    let mut client = ClientAuth::new("u", "p", CleartextPolicy::Refuse);
    assert_eq!(
        client.on_request(b"\0\0\0\x07", &[0; NONCE_BYTES], &mut out),
        Err(ClientAuthError::Method(7))
    );
    let mut client = ClientAuth::new("u", "p", CleartextPolicy::Refuse);
    assert_eq!(
        client.on_request(b"\0\0\0\x0aOTHER\0\0", &[0; NONCE_BYTES], &mut out),
        Err(ClientAuthError::Mechanism)
    );
}

#[test]
fn over_tls_the_login_is_bound_to_the_certificate() {
    let secrets = Arc::new(Secrets::new("p", None, b"0123456789abcdef"));
    for (ours, theirs, mechanism, done) in [
        (
            Some(&b"hash"[..]),
            Some(&b"hash"[..]),
            "SCRAM-SHA-256-PLUS",
            true,
        ),
        (Some(b"hash"), Some(b"other"), "SCRAM-SHA-256-PLUS", false),
        (Some(b"hash"), None, "SCRAM-SHA-256", true),
        (None, Some(b"hash"), "SCRAM-SHA-256", true),
    ] {
        let mut to_client = Vec::new();
        let mut to_server = Vec::new();
        let mut server = ServerAuth::start(
            "u",
            Arc::clone(&secrets),
            Method::Scram,
            ours,
            [3; NONCE_BYTES],
            &mut to_client,
        );
        let mut client =
            ClientAuth::new("u", "p", CleartextPolicy::Refuse).bound_to(theirs.map(<[u8]>::to_vec));
        client
            .on_request(&to_client[5..], &[5; NONCE_BYTES], &mut to_server)
            .unwrap();
        assert_eq!(
            frontend::decode_sasl_initial_response(&to_server[5..])
                .unwrap()
                .0,
            mechanism.as_bytes()
        );
        to_client.clear();
        assert_eq!(
            server.on_message(&to_server[5..], &mut to_client),
            ServerStep::Continue
        );
        to_server.clear();
        client
            .on_request(&to_client[5..], &[5; NONCE_BYTES], &mut to_server)
            .unwrap();
        assert_eq!(
            server.on_message(&to_server[5..], &mut Vec::new()) == ServerStep::Done,
            done,
            "{ours:?} {theirs:?}"
        );
    }
}

#[test]
fn trust_is_done_at_once() {
    let mut client = ClientAuth::new("u", "", CleartextPolicy::Refuse);
    assert_eq!(
        client.on_request(b"\0\0\0\0", &[0; NONCE_BYTES], &mut Vec::new()),
        Ok(ClientStep::Done)
    );
}
