//! Tests of the limits on unauthenticated clients that the module's header lists.

use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use quorumsql_config::{
    Accounts, AuthMethod, HostgroupId, Protocol, ProtocolConfig, RuntimeConfig, RuntimeState, User,
    Variables,
};
use quorumsql_io::Link;
use quorumsql_servers::testing::{block_on, next_turn, poll_once};
use quorumsql_wire::mysql::auth::{Sha2Hash, native_reply, native_stage1, sha2_reply};
use quorumsql_wire::mysql::handshake::{
    CACHING_SHA2, CLEAR, Greeting, HandshakeResponse, MAX_LOGIN_PACKET, NATIVE,
};
use quorumsql_wire::mysql::{Capabilities, PacketWriter, decode_packet};

use crate::frontend::{handlers, logs_in};
use crate::logins::*;
use crate::worker::WorkerContext;
use crate::worker::session::{SessionEntry, Signal};
use crate::worker::testing::{Workers, client};

const USER: &str = "alice";

/// Two workers with `max_connections` = 1, and a user `alice` with this password.
fn workers(password: &str) -> Workers {
    let user = User::new(USER, password, HostgroupId(1), 1);
    workers_with(vec![user], AuthMethod::Scram)
}

fn workers_with(users: Vec<User>, method: AuthMethod) -> Workers {
    let mut accounts = Accounts::default();
    accounts.settings.method = method;
    let named = |user: User| (user.name.clone(), Arc::new(user));
    let side = Arc::new(ProtocolConfig {
        users: users.into_iter().map(named).collect(),
        accounts: accounts.into(),
        variables: Arc::new(Variables {
            max_connections: 1,
            ..Variables::default()
        }),
        ..ProtocolConfig::default()
    });
    let config = Arc::new(RuntimeConfig {
        index: 1,
        revision: 1,
        mysql: Arc::clone(&side),
        pgsql: side,
    });
    Workers::new(
        2,
        RuntimeState {
            config,
            ..RuntimeState::default()
        },
    )
}

/// An unauthenticated client, with the worker's side of its login.
struct Stranger {
    far: Link,
    session: Rc<SessionEntry>,
    login: Pin<Box<dyn Future<Output = bool>>>,
    ctx: Rc<WorkerContext>,
}

impl Stranger {
    async fn new(workers: &Workers, protocol: Protocol) -> Self {
        let ctx = Rc::clone(&workers.contexts[0]);
        let (far, front, guard) = client(&ctx, protocol);
        let session = guard.entry();
        let login = Box::pin(logs_in(front, guard, Rc::clone(&ctx)));
        let mut stranger = Self {
            far,
            session,
            login,
            ctx,
        };
        assert_eq!(stranger.run(), None);
        next_turn().await;
        stranger
    }

    /// Advances the login. Returns whether the client was accepted, once that is known.
    fn run(&mut self) -> Option<bool> {
        match poll_once(self.login.as_mut()) {
            Poll::Ready(done) => Some(done),
            Poll::Pending => None,
        }
    }

    async fn says(&mut self, bytes: &[u8]) -> Option<bool> {
        self.far.send_bytes(bytes);
        next_turn().await;
        self.run()
    }

    /// The bytes that the client has received since the last call.
    async fn hears(&mut self) -> Vec<u8> {
        next_turn().await;
        match poll_once(Pin::new(&mut self.far.recv())) {
            Poll::Ready(Ok(bytes)) => bytes.to_vec(),
            _ => Vec::new(),
        }
    }

    /// Whether a permit under `max_connections` is taken, and how many buffers all unauthenticated
    /// clients hold.
    fn spends(&self, protocol: Protocol) -> (bool, usize) {
        let place = self.ctx.shared().limits.client(protocol, 1);
        (place.is_none(), self.ctx.chunks().lent())
    }
}

/// A MySQL client's answer to its greeting.
fn response(greeting: &[u8], user: &str, plugin: &str, password: &[u8]) -> Vec<u8> {
    let greeting = Greeting::decode(
        &decode_packet(greeting, MAX_LOGIN_PACKET)
            .unwrap()
            .unwrap()
            .payload,
    )
    .unwrap();
    let native = native_reply(&native_stage1(password), &greeting.scramble);
    let response = HandshakeResponse {
        capabilities: Capabilities::SERVER_DEFAULT,
        max_packet: 1 << 24,
        charset: 45,
        user: user.as_bytes(),
        auth: if plugin == NATIVE { &native } else { password },
        schema: None,
        plugin: Some(plugin.as_bytes()),
        attributes: &[],
    };
    let mut bytes = Vec::new();
    PacketWriter::new(&mut bytes, 1).packet(|out| response.encode(out));
    bytes
}

fn startup(user: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    quorumsql_wire::pgsql::startup::startup_message(&mut bytes, [("user", user)]);
    bytes
}

#[test]
fn strangers_hold_a_buffer_each_and_no_place() {
    block_on(async {
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let workers = workers("secret");
            let mut strangers = Vec::new();
            for _ in 0..6 {
                strangers.push(Stranger::new(&workers, protocol).await);
            }
            assert_eq!(
                strangers[0].spends(protocol),
                (false, 0),
                "{protocol:?}: who is silent holds nothing"
            );
            for stranger in &mut strangers {
                assert_eq!(stranger.says(&[0]).await, None);
            }
            let (place, buffers) = strangers[0].spends(protocol);
            assert!(
                !place && buffers <= strangers.len(),
                "{protocol:?}: who goes silent after one byte: {buffers}"
            );
            // The deadline is that of the whole login.
            workers.advance(102);
            for stranger in &mut strangers {
                assert_eq!(stranger.run(), Some(false), "{protocol:?}");
            }
            assert_eq!(strangers[0].spends(protocol), (false, 0), "{protocol:?}");
        }
    });
}

#[test]
fn who_has_to_make_room_goes() {
    block_on(async {
        for protocol in [Protocol::Mysql, Protocol::Pgsql] {
            let mut stranger = Stranger::new(&workers("secret"), protocol).await;
            stranger.session.signal(Signal::Kill);
            assert_eq!(stranger.run(), Some(false), "{protocol:?}");
        }
    });
}

#[test]
fn places_are_taken_when_the_password_is_right() {
    block_on(async {
        let workers = workers("secret");
        // The clients send their user name, and then nothing more.
        let mut postgres = Vec::new();
        for _ in 0..6 {
            postgres.push(Stranger::new(&workers, Protocol::Pgsql).await);
        }
        for stranger in &mut postgres {
            assert_eq!(stranger.says(&startup(USER)).await, None);
            assert_eq!(
                stranger.hears().await.first(),
                Some(&b'R'),
                "asked for the password, not told that there are too many"
            );
        }
        let mut user = Stranger::new(&workers, Protocol::Mysql).await;
        let greeting = user.hears().await;
        assert_eq!(
            user.says(&response(&greeting, USER, NATIVE, b"secret"))
                .await,
            Some(true)
        );
        let mut second = Stranger::new(&workers, Protocol::Mysql).await;
        let greeting = second.hears().await;
        assert_eq!(
            second
                .says(&response(&greeting, USER, NATIVE, b"secret"))
                .await,
            Some(true),
            "the first has gone"
        );
    });
}

#[test]
fn a_login_packet_is_short() {
    block_on(async {
        let workers = workers("secret");
        for length in [MAX_LOGIN_PACKET + 1, 130_000, 0xff_ffff] {
            let mut stranger = Stranger::new(&workers, Protocol::Mysql).await;
            assert_eq!(
                stranger
                    .says(&[length as u8, (length >> 8) as u8, (length >> 16) as u8, 1])
                    .await,
                Some(false),
                "{length}"
            );
        }
        for length in [10_001_u32, u32::MAX] {
            let mut stranger = Stranger::new(&workers, Protocol::Pgsql).await;
            assert_eq!(
                stranger.says(&length.to_be_bytes()).await,
                Some(false),
                "{length}"
            );
        }
        let mut stranger = Stranger::new(&workers, Protocol::Pgsql).await;
        assert_eq!(stranger.says(&startup(USER)).await, None);
        assert_eq!(
            stranger.says(b"p\0\0\x04\x05").await,
            Some(false),
            "an answer of 1025 bytes"
        );
    });
}

/// A client that has logged in and has a running session.
async fn served(ctx: &Rc<WorkerContext>) -> Link {
    let (mut far, front, session) = client(ctx, Protocol::Mysql);
    handlers()[Protocol::Mysql.index()](front, session, Rc::clone(ctx), None);
    let greeting = far.recv().await.unwrap();
    far.send_bytes(&response(&greeting, USER, NATIVE, b"secret"));
    assert_eq!(far.recv().await.unwrap()[4], 0);
    far
}

/// Drivers send COM_CHANGE_USER when they take a connection from their pool. Here the session holds
/// its user's only permit.
#[test]
fn who_logs_in_anew_keeps_its_place() {
    block_on(async {
        let workers = workers("secret");
        let mut far = served(&workers.contexts[0]).await;
        let mut change = Vec::new();
        PacketWriter::new(&mut change, 0).payload(b"\x11alice\0\0\0\x2d\0mysql_native_password\0");
        far.send_bytes(&change);
        let switch = far.recv().await.unwrap();
        let scramble = switch[5..]
            .strip_prefix(b"mysql_native_password\0")
            .unwrap()[..20]
            .try_into()
            .unwrap();
        far.send_bytes(
            &[
                &[20, 0, 0, 2],
                &native_reply(&native_stage1(b"secret"), &scramble)[..],
            ]
            .concat(),
        );
        let answer = far.recv().await.unwrap();
        assert_eq!(answer[4], 0, "{}", String::from_utf8_lossy(&answer));
    });
}

/// A logged-in client sends many requests at once and does not read the answers.
#[test]
fn answers_do_not_pile_up() {
    const QUESTIONS: u64 = 30_000;
    block_on(async {
        let workers = workers("secret");
        let ctx = Rc::clone(&workers.contexts[0]);
        let mut far = served(&ctx).await;
        let mut question = Vec::new();
        PacketWriter::new(&mut question, 0).payload(b"\x03PROXYSQL INTERNAL SESSION");
        far.send_bytes(&question.repeat(QUESTIONS as usize));
        let answered = || ctx.stats(Protocol::Mysql).queries.get();
        while answered() == 0 {
            next_turn().await;
        }
        assert!(answered() < QUESTIONS, "{} answers wait for it", answered());
        while answered() < QUESTIONS {
            assert!(!far.recv().await.unwrap().is_empty());
        }
    });
}

#[test]
fn a_refusal_comes_at_its_time_whoever_it_is_for() {
    block_on(async {
        let workers = workers("secret");
        for user in [USER, "nobody"] {
            let mut stranger = Stranger::new(&workers, Protocol::Mysql).await;
            let greeting = stranger.hears().await;
            assert_eq!(
                stranger
                    .says(&response(&greeting, user, NATIVE, b"wrong"))
                    .await,
                None
            );
            workers.advance(REFUSAL_TICKS - 1);
            assert_eq!(
                (stranger.run(), stranger.hears().await),
                (None, Vec::new()),
                "{user}"
            );
            workers.advance(1);
            assert_eq!(stranger.run(), Some(false));
            let told = String::from_utf8_lossy(&stranger.hears().await[13..]).replace(user, "USER");
            assert_eq!(
                told,
                "ProxySQL Error: Access denied for user 'USER'@'127.0.0.1' (using password: YES)"
            );
        }
    });
}

/// `alice`, and `secure` with `use_ssl` and this stored password.
fn with_a_tls_user(stored: &str, method: AuthMethod) -> Workers {
    let user = |name, password| User::new(name, password, HostgroupId(1), 1);
    let secure = User {
        require_tls: true,
        ..user("secure", stored)
    };
    workers_with(vec![user(USER, "secret"), secure], method)
}

#[test]
fn without_tls_a_mysql_user_with_use_ssl_is_an_unknown_name() {
    let sha2 = Sha2Hash::new(b"secret", *b"0123456789abcdefghij").text();
    let native = "*14E65567ABDB5135D0CFD9A70B3032C179A49EE7";
    block_on(async {
        for stored in ["secret", native, str::from_utf8(&sha2).unwrap()] {
            let workers = with_a_tls_user(stored, AuthMethod::Scram);
            for plugin in [NATIVE, CACHING_SHA2, CLEAR] {
                let dialogue = async |user| {
                    let mut stranger = Stranger::new(&workers, Protocol::Mysql).await;
                    let mut next = response(&stranger.hears().await, user, plugin, b"secret");
                    let mut heard = Vec::new();
                    loop {
                        assert_eq!(stranger.says(&next).await, None);
                        workers.advance(REFUSAL_TICKS);
                        let end = stranger.run();
                        let packet = stranger.hears().await;
                        let text = String::from_utf8_lossy(&packet[5..]).replace(user, "USER");
                        heard.push(text.split('\0').next().unwrap().to_owned());
                        if end.is_some() {
                            return heard;
                        }
                        assert_eq!(packet[4], 0xfe, "only a switch to another challenge");
                        next = [&[20, 0, 0, packet[3] + 1][..], &[7; 20]].concat();
                    }
                };
                let heard = dialogue("secure").await;
                assert_eq!(heard, dialogue("nobody").await, "{stored} by {plugin}");
                assert!(!heard.contains(&CLEAR.to_owned()), "{heard:?}");
            }
        }
    });
}

#[test]
fn without_tls_a_pgsql_user_with_use_ssl_is_an_unknown_name() {
    const CLEARTEXT: u8 = 3;
    block_on(async {
        let request = async |workers: &Workers, user| {
            let mut stranger = Stranger::new(workers, Protocol::Pgsql).await;
            assert_eq!(stranger.says(&startup(user)).await, None);
            stranger.hears().await[8]
        };
        for stored in ["secret", "md500000000000000000000000000000000"] {
            for (method, of_users, of_others) in [
                (AuthMethod::Cleartext, CLEARTEXT, 10),
                (AuthMethod::Md5, 5, 5),
                (AuthMethod::Scram, 10, 10),
            ] {
                let workers = with_a_tls_user(stored, method);
                assert_eq!(request(&workers, USER).await, of_users);
                assert_eq!(request(&workers, "secure").await, of_others);
                assert_eq!(request(&workers, "nobody").await, of_others);
            }
        }
        // Without such users, nothing tells unknown names from known ones.
        let workers = workers_with(Vec::new(), AuthMethod::Cleartext);
        assert_eq!(request(&workers, "nobody").await, CLEARTEXT);
    });
}

#[test]
fn hashes_are_not_computed_by_workers() {
    let hash =
        String::from_utf8(Sha2Hash::new(b"secret", *b"0123456789abcdefghij").text()).unwrap();
    block_on(async {
        let workers = workers(&hash);
        let ctx = Rc::clone(&workers.contexts[0]);
        // A Unix socket, on which a cleartext password is allowed.
        let (far, near) = std::os::unix::net::UnixStream::pair().unwrap();
        far.set_nonblocking(true).unwrap();
        near.set_nonblocking(true).unwrap();
        let mut far = Link::new(far, ctx.chunks().clone()).unwrap();
        let near = Link::new(near, ctx.chunks().clone()).unwrap();
        let (_far, _front, session) = client(&ctx, Protocol::Mysql);
        let mut login = Box::pin(logs_in(near, session, Rc::clone(&ctx)));
        assert!(futures::poll!(&mut login).is_pending());
        let greeting = far.recv().await.unwrap().to_vec();
        far.send_bytes(&response(&greeting, USER, CLEAR, b"secret\0"))
            .await
            .unwrap();
        next_turn().await;
        assert!(
            futures::poll!(&mut login).is_pending(),
            "it waits for the thread that hashes"
        );
        assert!(login.await);
        // Later logins, on any worker, need neither the slow check nor a secure channel.
        for ctx in &workers.contexts {
            let (mut far, front, session) = client(ctx, Protocol::Mysql);
            let mut login = Box::pin(logs_in(front, session, Rc::clone(ctx)));
            assert!(futures::poll!(&mut login).is_pending());
            let greeting = far.recv().await.unwrap().to_vec();
            far.send_bytes(&response(&greeting, USER, NATIVE, b"secret"));
            next_turn().await;
            assert!(futures::poll!(&mut login).is_pending());
            let switch = far.recv().await.unwrap().to_vec();
            let scramble = switch[5..]
                .strip_prefix(b"caching_sha2_password\0")
                .unwrap()[..20]
                .try_into()
                .unwrap();
            far.send_bytes(&[&[32, 0, 0, 3], &sha2_reply(b"secret", &scramble)[..]].concat());
            assert!(login.await);
        }
    });
}
