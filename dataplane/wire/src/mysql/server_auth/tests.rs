use super::*;
use crate::mysql::auth::{native_reply, sha2_reply};

const GREETING: Scramble = *b"abcdefgh12345678ABCD";
const HASH: &[u8] = b"*14E65567ABDB5135D0CFD9A70B3032C179A49EE7";

fn sha2_hash() -> Vec<u8> {
    super::super::auth::Sha2Hash::new(b"secret", *b"0123456789abcdefghij").text()
}

fn begin(
    stored: &[u8],
    offered: &str,
    plugin: Option<&str>,
    reply: &[u8],
    secure: bool,
) -> (ServerAuth, AuthStep) {
    let first = FirstReply {
        offered: Some(offered),
        scramble: GREETING,
        client_plugin: plugin.map(str::as_bytes),
        reply,
        secure,
    };
    judged(
        ServerAuth::begin(vec![StoredPassword::parse(stored)], None, &first),
        reply,
    )
}

/// The outcome of the first reply.
fn judged(
    (mut auth, asked): (ServerAuth, Option<Vec<u8>>),
    reply: &[u8],
) -> (ServerAuth, AuthStep) {
    let step = asked.map_or_else(|| auth.on_reply(reply), AuthStep::Continue);
    (auth, step)
}

fn native(scramble: &Scramble) -> Vec<u8> {
    native_reply(&native_stage1(b"secret"), scramble).to_vec()
}

fn accepted(step: &AuthStep) -> bool {
    matches!(step, AuthStep::Accepted { .. })
}

#[test]
fn native_clients_log_in_at_once_where_it_was_offered() {
    for stored in [&b"secret"[..], HASH] {
        assert!(accepted(
            &begin(stored, NATIVE, Some(NATIVE), &native(&GREETING), false).1
        ));
        assert!(
            accepted(&begin(stored, NATIVE, None, &native(&GREETING), false).1),
            "clients without plugin names"
        );
        assert_eq!(
            begin(stored, NATIVE, Some(NATIVE), &[0; 20], false).1,
            AuthStep::Denied(Denial::WrongPassword)
        );
        assert_eq!(
            begin(stored, NATIVE, Some(NATIVE), b"", false).1,
            AuthStep::Denied(Denial::WrongPassword)
        );
    }
    assert!(accepted(&begin(b"", NATIVE, Some(NATIVE), b"", false).1));
    assert_eq!(
        begin(b"", NATIVE, Some(NATIVE), &[1; 20], false).1,
        AuthStep::Denied(Denial::WrongPassword)
    );
}

#[test]
fn a_caching_sha2_client_is_answered_in_its_own_plugin() {
    let (mut auth, step) = begin(b"secret", NATIVE, Some(CACHING_SHA2), b"", false);
    let AuthStep::Continue(switch) = step else {
        panic!("{step:?}")
    };
    let switch = AuthSwitch::decode(&switch).unwrap();
    assert_eq!(
        (switch.plugin, switch.scramble()),
        (CACHING_SHA2.as_bytes(), Some(GREETING))
    );
    let step = auth.on_reply(&sha2_reply(b"secret", &GREETING));
    assert!(
        matches!(&step, AuthStep::Accepted { before, proof: Proof::Clear(_), which: 0 } if before == &[1, 3]),
        "{step:?}"
    );

    let (mut auth, _) = begin(b"secret", NATIVE, Some(CACHING_SHA2), b"", false);
    assert_eq!(
        auth.on_reply(&sha2_reply(b"wrong", &GREETING)),
        AuthStep::Denied(Denial::WrongPassword)
    );
    assert!(accepted(
        &begin(
            b"secret",
            CACHING_SHA2,
            Some(CACHING_SHA2),
            &sha2_reply(b"secret", &GREETING),
            false
        )
        .1
    ));
}

#[test]
fn full_authentication_needs_an_encrypted_connection() {
    let reply = sha2_reply(b"secret", &GREETING);
    let stored = sha2_hash();
    assert_eq!(
        begin(&stored, CACHING_SHA2, Some(CACHING_SHA2), &reply, false).1,
        AuthStep::Denied(Denial::NeedsSecureChannel)
    );
    let (mut auth, step) = begin(&stored, CACHING_SHA2, Some(CACHING_SHA2), &reply, true);
    assert_eq!(step, AuthStep::Continue(vec![1, 4]));
    assert!(accepted(&auth.on_reply(b"secret\0")));
    let (mut auth, _) = begin(&stored, CACHING_SHA2, Some(CACHING_SHA2), &reply, true);
    assert_eq!(
        auth.on_reply(b"wrong\0"),
        AuthStep::Denied(Denial::WrongPassword)
    );
}

#[test]
fn with_a_key_full_authentication_needs_no_tls() {
    let key = Arc::new(ServerKey::derived(b"secret of the cluster"));
    let pem = key.public_pem().unwrap();
    let asked = || {
        let (mut auth, _) = begin(&sha2_hash(), NATIVE, Some(CACHING_SHA2), b"", false);
        auth.offer_key(Arc::clone(&key));
        let step = auth.on_reply(&sha2_reply(b"secret", &GREETING));
        assert!(step == AuthStep::Continue(vec![1, 4]) && auth.is_dear());
        auth
    };
    let cipher =
        |password| super::super::auth::rsa_encrypt(pem.as_bytes(), password, &GREETING).unwrap();
    let sent = AuthStep::Continue([&[1], pem.as_bytes()].concat());
    let wrong = AuthStep::Denied(Denial::WrongPassword);
    let mut auth = asked();
    assert_eq!(auth.on_reply(&[2]), sent);
    assert!(auth.is_dear() && accepted(&auth.on_reply(&cipher(b"secret"))));
    assert!(
        accepted(&asked().on_reply(&cipher(b"secret"))),
        "a client that has the key"
    );
    assert_eq!(asked().on_reply(b"secret\0"), wrong, "never in clear");
    let mut auth = asked();
    assert_eq!(auth.on_reply(&cipher(b"other")), wrong);
    assert_eq!(
        auth.take_unmatched(),
        Some(Proof::Clear(b"other".to_vec().into()))
    );
    let mut auth = asked();
    assert_eq!((auth.on_reply(&[2]), auth.on_reply(&[2])), (sent, wrong));
}

#[test]
fn a_password_learnt_before_gives_the_fast_path() {
    let first = FirstReply {
        offered: Some(CACHING_SHA2),
        scramble: GREETING,
        client_plugin: Some(CACHING_SHA2.as_bytes()),
        reply: &sha2_reply(b"secret", &GREETING),
        secure: false,
    };
    let known = Some(Zeroizing::new(b"secret".to_vec()));
    let begun = ServerAuth::begin(vec![StoredPassword::parse(&sha2_hash())], known, &first);
    assert!(accepted(&judged(begun, first.reply).1));
}

#[test]
fn only_a_hash_that_nobody_has_proved_yet_is_dear() {
    let clear = |stored: &[u8]| {
        begin(
            stored,
            CACHING_SHA2,
            Some(CACHING_SHA2),
            &sha2_reply(b"wrong", &GREETING),
            true,
        )
        .0
    };
    assert!(clear(&sha2_hash()).is_dear() && !clear(HASH).is_dear());
    let mut auth = clear(&sha2_hash());
    auth.learn(Some(Zeroizing::new(b"secret".to_vec())));
    assert!(!auth.is_dear());
    assert_eq!(
        auth.on_reply(b"wrong\0"),
        AuthStep::Denied(Denial::WrongPassword)
    );
    assert!(accepted(&auth.on_reply(b"secret\0")));
}

#[test]
fn stored_forms_decide_the_switch() {
    let plugin_asked = |stored: &[u8], spoken: &str, secure| {
        let (auth, step) = begin(stored, NATIVE, Some(spoken), b"", secure);
        assert!(matches!(step, AuthStep::Continue(_)), "{step:?}");
        auth.plugin()
    };
    assert_eq!(plugin_asked(b"secret", "client_ed25519", false), NATIVE);
    assert_eq!(plugin_asked(HASH, CACHING_SHA2, false), NATIVE);
    assert_eq!(plugin_asked(HASH, CACHING_SHA2, true), CACHING_SHA2);
    assert_eq!(plugin_asked(&sha2_hash(), NATIVE, false), CACHING_SHA2);
    assert_eq!(
        plugin_asked(b"secret", CLEAR, false),
        NATIVE,
        "no password in clear over plain text"
    );
    assert!(accepted(
        &begin(b"secret", NATIVE, Some(CLEAR), b"secret\0", true).1
    ));
}

/// All packets that a client sees before it is refused, if it tries `password` with `plugin`.
fn seen(stored: &str, plugin: &str, secure: bool, password: &[u8]) -> Vec<AuthStep> {
    let scrambled = |scramble: &Scramble, plugin: &[u8]| match plugin {
        b"mysql_native_password" => native_reply(&native_stage1(password), scramble).to_vec(),
        b"caching_sha2_password" => sha2_reply(password, scramble).to_vec(),
        _ => password.to_vec(),
    };
    let (mut auth, mut step) = begin(
        stored.as_bytes(),
        NATIVE,
        Some(plugin),
        &scrambled(&GREETING, plugin.as_bytes()),
        secure,
    );
    let mut steps = Vec::new();
    while let AuthStep::Continue(payload) = &step {
        let reply = AuthSwitch::decode(payload).map_or(password.to_vec(), |switch| {
            scrambled(&GREETING, switch.plugin)
        });
        steps.push(std::mem::replace(&mut step, auth.on_reply(&reply)));
    }
    steps.push(step);
    steps
}

#[test]
fn nobody_can_tell_an_unknown_user_from_one_whose_password_is_wrong() {
    let sha2 = String::from_utf8(sha2_hash()).unwrap();
    for stored in ["secret", std::str::from_utf8(HASH).unwrap(), &sha2] {
        let unknown = StoredPassword::stand_in(stored, b"secret of the node", "nobody");
        for (plugin, secure) in [NATIVE, CACHING_SHA2, CLEAR, "client_ed25519"]
            .into_iter()
            .flat_map(|plugin| [(plugin, false), (plugin, true)])
        {
            let refused = seen(&unknown, plugin, secure, b"wrong");
            assert_eq!(
                refused,
                seen(stored, plugin, secure, b"wrong"),
                "{stored} {plugin} {secure}"
            );
            assert!(matches!(refused.last(), Some(AuthStep::Denied(_))));
        }
    }
}

#[test]
fn logins_of_any_bytes_end() {
    let sha2 = String::from_utf8(sha2_hash()).unwrap();
    bolero::check!()
        .with_type::<(u8, Vec<u8>, Vec<u8>, Vec<u8>)>()
        .for_each(|(choice, first, second, third)| {
            let bit = |number: u8| choice & 1 << number != 0;
            let stored = [
                &b""[..],
                b"secret",
                HASH,
                if bit(5) { sha2.as_bytes() } else { b"x" },
            ][usize::from(choice & 3)];
            let plugin =
                [Some(NATIVE), Some(CACHING_SHA2), Some(CLEAR), None][usize::from(choice >> 2 & 3)];
            let (mut auth, _) = begin(
                stored,
                if bit(4) { NATIVE } else { CACHING_SHA2 },
                plugin,
                first,
                bit(6),
            );
            let _ = (auth.on_reply(second), auth.on_reply(third));
        });
}

#[test]
fn the_second_password_is_tried_after_the_first() {
    let first = FirstReply {
        offered: Some(NATIVE),
        scramble: GREETING,
        client_plugin: Some(NATIVE.as_bytes()),
        reply: &native(&GREETING),
        secure: false,
    };
    let passwords = vec![
        StoredPassword::parse(b"old"),
        StoredPassword::parse(b"secret"),
    ];
    assert!(matches!(
        judged(ServerAuth::begin(passwords, None, &first), first.reply).1,
        AuthStep::Accepted { which: 1, .. }
    ));
}
