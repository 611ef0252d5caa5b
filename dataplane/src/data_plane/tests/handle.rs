//! Tests of listeners, workers and drains over real sockets, with a protocol that echoes.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use quorumsql_harness::wait::{Polling, equal, wait_for};
use quorumsql_io::{Chunk, Link, driver};
use quorumsql_servers::testing::{config, server};

use crate::data_plane::*;
use crate::worker::WorkerContext;
use crate::worker::moves::Resume;
use crate::worker::session::SessionGuard;
use crate::worker::testing::{client, next_bytes};

/// The state of a test session, boxed so that the future of its task stays small.
struct Echo {
    link: Link,
    session: SessionGuard,
    ctx: Rc<WorkerContext>,
}

/// Echoes; `config` and `id` are answered, `panic` panics, and a drain says good-bye.
async fn echo(mut echo: Box<Echo>) {
    loop {
        let chunk = match next_bytes(&echo.session, &mut echo.link).await {
            Ok(chunk) if !chunk.is_empty() => chunk,
            Err(Signal::Drain) => {
                echo.link.send_bytes(b"bye");
                return;
            }
            _ => return,
        };
        Box::pin(echo.answer(chunk)).await;
    }
}

impl Echo {
    async fn answer(&mut self, chunk: Chunk) {
        let Self { link, session, ctx } = self;
        ctx.stats(Protocol::Mysql).queries.add(1);
        let reply = match &chunk[..] {
            b"panic" => panic!("as asked"),
            b"config" => ctx
                .chunks()
                .copy_of(ctx.config().index.to_string().as_bytes()),
            b"id" => ctx.chunks().copy_of(session.id().to_string().as_bytes()),
            _ => chunk,
        };
        // A client that closed is noticed by the next wait.
        let _ = link.send(reply).await;
    }
}

fn spawn_echo(link: Link, session: SessionGuard, ctx: Rc<WorkerContext>, _: Option<Resume>) {
    driver::spawn(echo(Box::new(Echo { link, session, ctx })));
}

const ECHOES: Handlers = || [Box::new(spawn_echo), Box::new(spawn_echo)];

fn start(threads: usize) -> (DataPlane, String) {
    let options = DataPlaneOptions::of_environment(threads, 3);
    let plane = DataPlane::start_with(options, config(1, &[server(1, "a", 5)]), ECHOES).unwrap();
    let address = plane.listen(Protocol::Mysql, "127.0.0.1:0").unwrap();
    (plane, address)
}

fn ask(socket: &mut (impl Read + Write), question: &str) -> String {
    socket.write_all(question.as_bytes()).unwrap();
    let mut answer = [0; 64];
    let count = socket.read(&mut answer).unwrap();
    String::from_utf8(answer[..count].to_vec()).unwrap()
}

fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(future)
}

const POLLING: Polling = Polling::every_ms(0, Duration::from_secs(120));

#[test]
fn clients_are_spread_evenly_and_answered() {
    let (plane, address) = start(2);
    let mut clients: Vec<TcpStream> = (0..6)
        .map(|_| TcpStream::connect(&address).unwrap())
        .collect();
    for (number, client) in clients.iter_mut().enumerate() {
        let question = format!("hello {number}");
        assert_eq!(ask(client, &question), question);
    }
    let stats = plane.stats();
    assert_eq!(stats.workers, [3, 3]);
    let sessions = stats.sessions(Protocol::Mysql);
    assert_eq!(
        (sessions.connected, sessions.created, sessions.queries),
        (6, 6, 6)
    );
    assert_eq!(stats.pool.len(), 1);
    clients.truncate(2);
    wait_for("two clients", POLLING, || {
        equal(plane.stats().workers.iter().sum::<usize>(), 2)
    });
    assert_eq!(plane.stats().sessions(Protocol::Mysql).connected, 2);
    plane.shutdown();
}

#[test]
fn few_clients_share_a_worker() {
    let options = DataPlaneOptions {
        pack_clients: 4,
        ..DataPlaneOptions::of_environment(3, 3)
    };
    let plane = DataPlane::start_with(options, config(1, &[]), ECHOES).unwrap();
    let address = plane.listen(Protocol::Mysql, "127.0.0.1:0").unwrap();
    let connect = |_| {
        let mut client = TcpStream::connect(&address).unwrap();
        assert_eq!(ask(&mut client, "hi"), "hi");
        client
    };
    let _clients: Vec<_> = (0..6).map(connect).collect();
    assert_eq!(plane.stats().workers, [4, 2, 0]);
    plane.shutdown();
}

#[test]
fn the_address_of_a_closed_listener_is_free_at_once() {
    let (plane, address) = start(2);
    for _ in 0..50 {
        assert_eq!(ask(&mut TcpStream::connect(&address).unwrap(), "hi"), "hi");
        plane.stop_listening();
        assert!(TcpStream::connect(&address).is_err());
        plane.listen(Protocol::Mysql, &address).unwrap();
    }
    plane.shutdown();
}

#[test]
fn a_swapped_configuration_is_seen_by_the_next_statement() {
    let (plane, address) = start(2);
    let mut clients: Vec<TcpStream> = (0..2)
        .map(|_| TcpStream::connect(&address).unwrap())
        .collect();
    for index in 2..50 {
        plane.swap(config(index, &[]));
        for client in &mut clients {
            assert_eq!(ask(client, "config"), index.to_string());
        }
    }
    assert!(plane.stats().pool.is_empty());
    plane.shutdown();
}

#[test]
fn ids_carry_the_slot_and_are_unique() {
    let (plane, address) = start(2);
    let mut clients: Vec<TcpStream> = (0..4)
        .map(|_| TcpStream::connect(&address).unwrap())
        .collect();
    let ids: std::collections::HashSet<u32> = clients
        .iter_mut()
        .map(|client| ask(client, "id").parse().unwrap())
        .collect();
    assert!(
        ids.len() == 4 && ids.iter().all(|id| id >> 24 == 3),
        "{ids:?}"
    );
    plane.shutdown();
}

#[test]
fn draining_closes_listeners_and_tells_idle_sessions() {
    let (plane, address) = start(1);
    let mut client = TcpStream::connect(&address).unwrap();
    ask(&mut client, "x");
    plane.begin_drain();
    assert!(TcpStream::connect(&address).is_err());
    assert!(plane.listen(Protocol::Mysql, "127.0.0.1:0").is_err());
    let mut rest = String::new();
    client.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "bye");
    assert_eq!(wait(plane.drained(Duration::from_secs(60))), 0);
    plane.shutdown();
}

#[test]
fn sessions_that_do_not_drain_in_time_are_killed() {
    let (plane, address) = start(2);
    let mut clients: Vec<TcpStream> = (0..4)
        .map(|_| TcpStream::connect(&address).unwrap())
        .collect();
    clients.iter_mut().for_each(|client| drop(ask(client, "x")));
    plane.begin_drain_over(Duration::from_secs(3600));
    wait(plane.kill_sessions());
    assert_eq!(wait(plane.drained(Duration::from_secs(60))), 0);
    plane.shutdown();
}

#[test]
fn a_panic_ends_one_session_and_is_counted() {
    let (plane, address) = start(1);
    let mut bad = TcpStream::connect(&address).unwrap();
    let mut good = TcpStream::connect(&address).unwrap();
    bad.write_all(b"panic").unwrap();
    assert_eq!(bad.read(&mut [0; 8]).unwrap(), 0);
    assert_eq!(ask(&mut good, "fine"), "fine");
    wait_for("the panic", POLLING, || plane.stats().panics == 1);
    assert_eq!(plane.stats().sessions(Protocol::Mysql).connected, 1);
    plane.shutdown();
}

/// A waker that panics.
struct Trap;

impl std::task::Wake for Trap {
    fn wake(self: Arc<Self>) {
        panic!("as asked");
    }
}

#[test]
fn a_worker_that_panics_begins_anew() {
    for place in ["accept", "tick"] {
        let options = DataPlaneOptions::of_environment(1, 3);
        let handlers: Handlers = || {
            [
                Box::new(spawn_echo),
                Box::new(|_, _, _, _| panic!("as asked")),
            ]
        };
        let plane = DataPlane::start_with(options, config(1, &[]), handlers).unwrap();
        let [mysql, pgsql] = [Protocol::Mysql, Protocol::Pgsql]
            .map(|protocol| plane.listen(protocol, "127.0.0.1:0").unwrap());
        let mut lost = TcpStream::connect(&mysql).unwrap();
        ask(&mut lost, "x");
        if place == "accept" {
            assert_eq!(
                TcpStream::connect(&pgsql)
                    .unwrap()
                    .read(&mut [0; 8])
                    .unwrap(),
                0
            );
        } else {
            drop(wait(plane.plane.shared.ask(|ctx| {
                let timer = ctx.ticker().timer();
                timer.arm_at(ctx.ticker().now() + 1);
                assert!(
                    timer
                        .poll_expired(&mut Context::from_waker(&Waker::from(Arc::new(Trap))))
                        .is_pending()
                );
                std::mem::forget(timer);
            })));
        }
        assert_eq!(lost.read(&mut [0; 8]).unwrap(), 0, "{place}");
        let mut client = TcpStream::connect(&mysql).unwrap();
        assert_eq!(ask(&mut client, "served"), "served", "{place}");
        let stats = plane.stats();
        assert_eq!(
            (
                stats.workers.as_slice(),
                stats.sessions(Protocol::Mysql).connected
            ),
            (&[1][..], 1),
            "{place}"
        );
        assert!(stats.panics > 0);
        plane.shutdown();
    }
}

#[test]
fn unix_sockets_replace_stale_ones_and_disappear() {
    let (plane, _) = start(1);
    let path = std::env::temp_dir().join(format!("quorumsql-test-{}.sock", std::process::id()));
    let name = path.to_str().unwrap();
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    assert_eq!(plane.listen(Protocol::Pgsql, name).unwrap(), name);
    assert!(
        plane.listen(Protocol::Pgsql, name).is_err(),
        "somebody listens"
    );
    let mut client = UnixStream::connect(&path).unwrap();
    assert_eq!(ask(&mut client, "hi"), "hi");
    assert_eq!(plane.stats().sessions(Protocol::Pgsql).connected, 1);
    plane.shutdown();
    assert!(!path.exists());
}

#[test]
fn the_future_of_a_waiting_session_is_small() {
    quorumsql_servers::testing::block_on(async {
        let workers = crate::worker::testing::Workers::new(1, config(1, &[]));
        let ctx = &workers.contexts[0];
        let (_far, front, session) = client(ctx, Protocol::Mysql);
        let future = echo(Box::new(Echo {
            link: front,
            session,
            ctx: Rc::clone(ctx),
        }));
        assert!(size_of_val(&future) <= 128, "{}", size_of_val(&future));
    });
}
