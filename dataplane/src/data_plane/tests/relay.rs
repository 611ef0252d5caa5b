//! Workers, pool and links together under load: a protocol whose messages are lines, in front of a
//! server that echoes them.

use std::cell::OnceCell;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::pin::pin;
use std::rc::Rc;
use std::thread;

use quorumsql_config::{HostgroupId, Server};
use quorumsql_io::{Chunk, Link, connect, driver};
use quorumsql_servers::pool::{
    ConnectError, ConnectionRequest, Dialect, Evidence, KeyParts, Pool, PoolKey,
    ReportedTransaction, WorkerResources,
};
use quorumsql_servers::testing::{config, server};

use crate::data_plane::*;
use crate::worker::WorkerContext;
use crate::worker::moves::Resume;
use crate::worker::session::SessionGuard;
use crate::worker::testing::next_bytes;

struct Lines;

impl Dialect for Lines {
    const PROTOCOL: Protocol = Protocol::Mysql;
    type Backend = Link;
    type Login = ();
    type State = ();

    async fn connect(
        worker: &WorkerResources,
        server: &Server,
        _key: &PoolKey,
        (): &(),
    ) -> Result<Link, ConnectError> {
        Ok(connect::connect(
            &server.address.host,
            server.address.port,
            None,
            quorumsql_descriptors::Share::Server,
            worker.chunks(),
        )
        .await?)
    }

    fn link(backend: &mut Link) -> &mut Link {
        backend
    }

    fn into_parts(link: Link) -> (Link, ()) {
        (link, ())
    }

    fn from_parts(link: Link, (): (), _: &WorkerResources) -> Link {
        link
    }

    fn evidence(_backend: &mut Link) -> Evidence {
        Evidence {
            responses_due: false,
            transaction: ReportedTransaction::Idle,
            cancelled: false,
            leftovers: false,
        }
    }

    async fn ping(_backend: &mut Link) -> io::Result<()> {
        Ok(())
    }

    async fn reset(_backend: &mut Link) -> bool {
        false
    }

    fn quit_message() -> &'static [u8] {
        b""
    }
}

struct Session {
    link: Link,
    session: SessionGuard,
    ctx: Rc<WorkerContext>,
    pool: Rc<Pool<Lines>>,
    key: PoolKey,
}

thread_local! {
    /// One pool for each worker's thread.
    static POOL: OnceCell<Rc<Pool<Lines>>> = const { OnceCell::new() };
}

fn spawn(link: Link, session: SessionGuard, ctx: Rc<WorkerContext>, _: Option<Resume>) {
    // Sessions of odd and even ids are of two users that cannot share connections.
    let user = (session.id() % 2).to_string();
    let pool = POOL.with(|pool| Rc::clone(pool.get_or_init(|| ctx.upkeep.add_pool())));
    let key = PoolKey::new(KeyParts {
        user,
        ..KeyParts::default()
    });
    driver::spawn(serve(Box::new(Session {
        link,
        session,
        ctx,
        pool,
        key,
    })));
}

async fn serve(mut session: Box<Session>) {
    while let Ok(line) = next_bytes(&session.session, &mut session.link).await {
        if line.is_empty() || Box::pin(session.relay(line)).await.is_err() {
            return;
        }
    }
}

impl Session {
    async fn relay(&mut self, line: Chunk) -> io::Result<()> {
        let Self {
            link,
            session,
            ctx,
            pool,
            key,
        } = self;
        let config = ctx.config();
        let request = ConnectionRequest {
            holder: session.holder(),
            key,
            login: &(),
            hostgroup: HostgroupId(1),
            avoid: None,
            since: 0,
            log: None,
            follower: None,
        };
        let Ok(acquired) = session
            .watch(link, pin!(pool.acquire(&config, request)))
            .await
        else {
            return Ok(());
        };
        let mut server = acquired.map_err(io::Error::other)?;
        server.send(line).await?;
        let Ok(answer) = session.watch(link, server.recv()).await else {
            return Ok(());
        };
        let answer = answer?;
        server.cells().queries.add(1);
        server.release();
        self.link.send(answer).await
    }
}

/// Starts a server that echoes each line. The server ends with the test process.
fn echo_server() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for socket in listener.incoming().map_while(Result::ok) {
            thread::spawn(move || {
                let mut answers = socket.try_clone().unwrap();
                for line in BufReader::new(socket).lines().map_while(Result::ok) {
                    // Use one write, because this test's relay takes one chunk as one answer.
                    if answers.write_all(format!("{line}\n").as_bytes()).is_err() {
                        return;
                    }
                }
            });
        }
    });
    port
}

fn client(address: &str, number: usize, lines: usize) {
    let socket = TcpStream::connect(address).unwrap();
    let mut answers = BufReader::new(socket.try_clone().unwrap()).lines();
    for line in 0..lines {
        let question = format!("client {number} line {line}");
        // Use one write, as a client of a real protocol does.
        (&socket)
            .write_all(format!("{question}\n").as_bytes())
            .unwrap();
        assert_eq!(answers.next().unwrap().unwrap(), question);
    }
}

#[test]
fn many_clients_share_few_connections_without_losing_an_answer() {
    const CLIENTS: usize = 12;
    const LINES: usize = 60;
    const MAX: u32 = 3;
    let mut target = server(1, "127.0.0.1", MAX);
    target.address.port = echo_server();
    let options = DataPlaneOptions::of_environment(3, 1);
    let plane = DataPlane::start_with(options, config(1, &[target]), || {
        [Box::new(spawn), Box::new(spawn)]
    })
    .unwrap();
    let address = plane.listen(Protocol::Mysql, "127.0.0.1:0").unwrap();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let address = address.clone();
            thread::spawn(move || client(&address, number, LINES))
        })
        .collect();
    for client in clients {
        client.join().unwrap();
    }
    let stats = plane.stats();
    let row = &stats.pool[0];
    assert_eq!((row.queries, row.err), ((CLIENTS * LINES) as u64, 0));
    assert!(row.used + row.free <= u64::from(MAX), "{row:?}");
    plane.shutdown();
}
