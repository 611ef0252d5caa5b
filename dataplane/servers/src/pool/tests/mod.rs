//! Tests of the pool, with a fake dialect whose logins are scripted and a clock that the tests
//! move.

mod connects;
mod crowd;
mod cutovers;
mod full;
mod idle;
mod limits;
mod seeded;
mod sizes;
mod waits;
mod workers;

use std::collections::VecDeque;
use std::future::pending;
use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::{
    HostgroupId, Placement, ReplicationPair, RuntimeState, ServerStatus, Variables,
};
use quorumsql_observe::stats::{CloseReason, PoolRow};

use super::*;
use crate::testing::{block_on, config, next_turn, poll_once, server};
use workers::{Session, Worker, Workers};

struct Fake;

struct Backend {
    link: Link,
    number: u32,
    host: String,
    flavour: u8,
}

/// The outcomes of the next logins, and the server ends of the opened sockets. A login succeeds if
/// `answers` is empty.
#[derive(Default)]
struct Script {
    answers: Mutex<VecDeque<Answer>>,
    opened: Mutex<Vec<UnixStream>>,
    /// If set, each login adds itself here and waits for its outcome.
    running: Mutex<Option<Vec<tokio::sync::oneshot::Sender<Option<Answer>>>>>,
}

#[derive(Clone)]
struct Login {
    script: Arc<Script>,
    /// The login fits only connections that were opened with the same flavour.
    flavour: u8,
}

enum Answer {
    Refuse(Fault),
    Fail,
    Hang,
    /// The login succeeds when it is told to, and fails if the sender is dropped.
    Await(tokio::sync::oneshot::Receiver<()>),
}

impl Dialect for Fake {
    const PROTOCOL: Protocol = Protocol::Mysql;
    type Backend = Backend;
    type Login = Login;
    type State = (u32, String, u8);

    async fn connect(
        worker: &WorkerResources,
        server: &Server,
        _key: &PoolKey,
        Login {
            script: login,
            flavour,
        }: &Login,
    ) -> Result<Backend, ConnectError> {
        let told = login.running.lock().as_mut().map(|running| {
            let (tell, told) = tokio::sync::oneshot::channel();
            running.push(tell);
            told
        });
        let answer = match told {
            Some(told) => told.await.map_err(io::Error::other)?,
            None => login.answers.lock().pop_front(),
        };
        match answer {
            None => {}
            Some(Answer::Fail) => {
                return Err(io::Error::from(io::ErrorKind::ConnectionRefused).into());
            }
            Some(Answer::Hang) => pending().await,
            Some(Answer::Await(told)) => told.await.map_err(io::Error::other)?,
            Some(Answer::Refuse(Fault::Rotating)) => {
                return Err(ConnectError::AwaitedPassword(ConnectError::Timeout.into()));
            }
            Some(Answer::Refuse(fault)) => {
                let error = ServerError {
                    code: if fault == Fault::Full { 1040 } else { 1045 },
                    sqlstate: *b"28000",
                    message: "denied".into(),
                    raw: vec![],
                };
                return Err(ConnectError::Server { error, fault });
            }
        }
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        theirs.set_nonblocking(true)?;
        let number = u32::try_from(login.opened.lock().len()).unwrap();
        login.opened.lock().push(theirs);
        Ok(Backend {
            link: Link::new(ours, worker.chunks().clone())?,
            number,
            host: server.address.host.to_string(),
            flavour: *flavour,
        })
    }

    fn is_reset_as_new(_: &Backend) -> bool {
        true
    }

    fn link(backend: &mut Backend) -> &mut Link {
        &mut backend.link
    }

    fn into_parts(backend: Backend) -> (Link, Self::State) {
        (
            backend.link,
            (backend.number, backend.host, backend.flavour),
        )
    }

    fn from_parts(
        link: Link,
        (number, host, flavour): Self::State,
        _: &WorkerResources,
    ) -> Backend {
        Backend {
            link,
            number,
            host,
            flavour,
        }
    }

    fn fits(backend: &Backend, login: &Login) -> bool {
        backend.flavour == login.flavour
    }

    fn evidence(_backend: &mut Backend) -> Evidence {
        Evidence {
            responses_due: false,
            transaction: ReportedTransaction::Idle,
            cancelled: false,
            leftovers: false,
        }
    }

    async fn ping(backend: &mut Backend) -> io::Result<()> {
        backend.link.send_bytes(b"ping").await?;
        match &backend.link.recv().await?[..] {
            b"pong" => Ok(()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    async fn reset(backend: &mut Backend) -> bool {
        backend.flavour == 0
    }

    fn quit_message() -> &'static [u8] {
        b"bye"
    }
}

/// A client session on one worker.
struct User {
    ctx: Rc<Worker>,
    pool: Rc<Pool<Fake>>,
    session: Rc<Session>,
    key: PoolKey,
    login: Login,
}

type Acquired = Result<PooledConnection<Fake>, AcquireError>;
type Acquiring<'a> = Pin<Box<dyn Future<Output = Acquired> + 'a>>;

impl User {
    fn new(workers: &Workers, worker: usize, name: &str) -> Self {
        let ctx = Rc::clone(&workers.contexts[worker]);
        let session = ctx.open_session();
        let key = PoolKey::new(KeyParts {
            user: name.into(),
            ..KeyParts::default()
        });
        Self {
            pool: Rc::clone(&ctx.pool),
            ctx,
            session,
            key,
            login: Login {
                script: Arc::clone(&workers.script),
                flavour: 0,
            },
        }
    }

    fn request(&self, hostgroup: u32) -> ConnectionRequest<'_, Fake> {
        ConnectionRequest {
            follower: None,
            holder: &self.session.holder,
            key: &self.key,
            login: &self.login,
            hostgroup: HostgroupId(hostgroup),
            avoid: None,
            since: 0,
            log: None,
        }
    }

    fn acquire(&mut self, hostgroup: u32) -> Acquiring<'_> {
        let config = self.ctx.config();
        Box::pin(async move { self.pool.acquire(&config, self.request(hostgroup)).await })
    }

    /// Acquires a connection, and panics if that would wait.
    fn take(&mut self, hostgroup: u32) -> PooledConnection<Fake> {
        ready(&mut self.acquire(hostgroup)).unwrap()
    }
}

/// Creates `N` sessions of the same user on the first worker.
fn users<const N: usize>(workers: &Workers) -> [User; N] {
    [(); N].map(|()| User::new(workers, 0, "u"))
}

fn ready(future: &mut Acquiring<'_>) -> Acquired {
    match poll_once(future.as_mut()) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("not ready"),
    }
}

fn waits(future: &mut Acquiring<'_>) {
    assert!(poll_once(future.as_mut()).is_pending());
}

/// Runs a test inside a driver, which sockets need.
fn with_runtime(test: impl FnOnce()) {
    block_on(async { test() });
}

fn row(workers: &Workers, position: usize) -> PoolRow {
    workers.rows.stats()[position].clone()
}

/// The numbers of used, idle and ever opened connections of a row.
fn counts(workers: &Workers, position: usize) -> (u64, u64, u64) {
    let row = row(workers, position);
    (row.used, row.free, row.ok)
}

/// The number of closed connections for each row and reason.
fn closes(workers: &Workers) -> Vec<(CloseReason, u64)> {
    let all = workers.rows.ledger(Protocol::Mysql).closes().into_iter();
    all.map(|(key, count)| (key.reason, count)).collect()
}

#[test]
fn a_released_connection_is_used_again_and_a_dropped_one_is_not() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 10);
        let mut user = User::new(&workers, 0, "u");
        let first = user.take(1);
        assert_eq!((first.number, counts(&workers, 0)), (0, (1, 0, 1)));
        assert_eq!(
            (first.hostgroup(), first.host.as_str()),
            (HostgroupId(1), "a")
        );
        first.release();
        assert_eq!(counts(&workers, 0), (0, 1, 1));
        let again = user.take(1);
        assert_eq!(again.number, 0);
        drop(again);
        assert_eq!(counts(&workers, 0), (0, 0, 1));
        assert_eq!(user.take(1).number, 1);
    });
}

#[test]
fn most_used_at_a_time_is_no_more_than_the_limit() {
    with_runtime(|| {
        let workers = Workers::with_limit(2, 1);
        for worker in [0, 1] {
            drop(User::new(&workers, worker, "u").take(1));
        }
        assert_eq!(
            row(&workers, 0).max_used,
            1,
            "one after the other on two workers"
        );
    });
}

#[test]
fn only_the_server_s_own_word_makes_a_connection_clean() {
    let clean = Evidence {
        responses_due: false,
        transaction: ReportedTransaction::Idle,
        cancelled: false,
        leftovers: false,
    };
    assert_eq!(clean.judge(), Ok(()));
    for unclean in [
        Evidence {
            transaction: ReportedTransaction::InTransaction,
            ..clean
        },
        Evidence {
            transaction: ReportedTransaction::Unknown,
            ..clean
        },
        Evidence {
            responses_due: true,
            ..clean
        },
        Evidence {
            cancelled: true,
            ..clean
        },
        Evidence {
            leftovers: true,
            ..clean
        },
    ] {
        assert!(unclean.judge().is_err(), "{unclean:?}");
    }
}

#[test]
fn an_observation_derives_nothing_from_the_configuration_anew() {
    let first = config(1, &[server(1, "a", 1)]);
    let workers = Workers::new(1, first.clone());
    let ctx = &workers.contexts[0];
    let snapshot = ctx.config();
    let slower = Arc::new(Placement::new(
        vec![Server {
            latency_us: 700,
            ..server(1, "a", 1)
        }],
        Vec::new(),
    ));
    workers.swap(RuntimeState {
        placement: Arc::clone(&slower),
        ..first
    });
    assert!(Rc::ptr_eq(&snapshot, &ctx.config()));
    let candidates = ctx.candidates();
    assert_eq!(
        candidates.of(Protocol::Mysql, HostgroupId(1))[0]
            .server
            .latency_us,
        700
    );
    workers.swap(RuntimeState {
        placement: slower,
        ..config(2, &[])
    });
    assert_eq!(ctx.config().index, 2);
    assert!(
        Rc::ptr_eq(&candidates, &ctx.candidates()),
        "nor the other way round"
    );
}
