//! `quorumsql-chaos clients`: a process that holds a part of the crowd, since one process has too
//! few descriptors for all clients. The process reads one order a line from standard input, answers
//! each with a [`Tally`], and ends with the input.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::connection::Connection;
use super::tally::{Count, Tally};
use crate::rig::Protocol;

/// The number of rows that [`super::site`] creates.
pub(super) const ROWS: usize = 1_000;
/// Every hundredth client is active.
const ACTIVE_SHARE: usize = 100;
/// Clients come from consecutive addresses, so many from each.
const CLIENTS_OF_A_HOST: usize = 100;
const FIRST_HOST: Ipv4Addr = Ipv4Addr::new(127, 220, 0, 1);
/// The most first logins, and the most queries of a roll call, at once. Later logins have no limit.
const AT_ONCE: usize = 32;
/// The time limit of a client's login and first query. The pause before a retry follows.
const LOGIN_LIMIT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The clients of one process. Client `n` belongs to node `n % nodes + 1`.
#[derive(Args)]
pub struct ClientsArgs {
    #[arg(value_parser = crate::traffic::protocol_named())]
    pub(super) protocol: Protocol,
    /// Node `i` is at `NET.i`.
    pub(super) net: String,
    pub(super) nodes: usize,
    pub(super) first: usize,
    pub(super) count: usize,
    /// An active client's pause between two statements.
    pub(super) pause_ms: u64,
}

/// An order for the clients, which holds until the next order.
#[derive(Clone, Copy)]
pub(super) enum Order {
    /// Keep following the previous order.
    Continue,
    /// The active clients send statements.
    Work,
    /// Clients of this node do not log in again, as behind a load balancer that has seen it go.
    Avoid(Option<usize>),
    /// Every client sends one query.
    RollCall,
}

/// The handle of such a process.
pub(super) struct ClientProcess {
    pub(super) protocol: Protocol,
    orders: ChildStdin,
    tallies: BufReader<ChildStdout>,
    _child: Child,
}

impl ClientProcess {
    pub(super) fn start(args: &ClientsArgs) -> anyhow::Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["clients", args.protocol.name(), &args.net])
            .args([args.nodes, args.first, args.count].map(|number| number.to_string()))
            .arg(args.pause_ms.to_string())
            // A backtrace for each failed login would cost more than the login.
            .env("RUST_LIB_BACKTRACE", "0")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self {
            protocol: args.protocol,
            orders: child.stdin.take().context("no pipe")?,
            tallies: BufReader::new(child.stdout.take().context("no pipe")?),
            _child: child,
        })
    }

    /// Returns what has happened since the last order.
    pub(super) async fn order(&mut self, order: Order) -> anyhow::Result<Tally> {
        let line = match order {
            Order::Continue => "continue\n".into(),
            Order::Work => "work\n".into(),
            Order::Avoid(node) => format!("avoid {}\n", node.unwrap_or(0)),
            Order::RollCall => "roll-call\n".into(),
        };
        self.orders.write_all(line.as_bytes()).await?;
        let mut answer = String::new();
        self.tallies.read_line(&mut answer).await?;
        Tally::decode(&answer).context("a process with clients has ended")
    }
}

/// The state that the clients of a process share.
struct Crowd {
    args: ClientsArgs,
    tally: Mutex<Tally>,
    turns: Semaphore,
    is_working: AtomicBool,
    /// The number of a node, or 0.
    avoided: watch::Sender<usize>,
    roll_calls: watch::Sender<()>,
}

/// Runs the process.
///
/// # Errors
/// For an unknown order.
pub fn run(args: ClientsArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let crowd = Arc::new(Crowd {
        args,
        tally: Mutex::default(),
        turns: Semaphore::new(AT_ONCE),
        is_working: AtomicBool::new(false),
        avoided: watch::Sender::new(0),
        roll_calls: watch::Sender::new(()),
    });
    for number in (crowd.args.first..).take(crowd.args.count) {
        runtime.spawn(Arc::clone(&crowd).client(number));
    }
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    for line in std::io::stdin().lines() {
        match line?.split(' ').collect::<Vec<_>>()[..] {
            ["continue"] => {}
            ["work"] => crowd.is_working.store(true, Ordering::Relaxed),
            ["avoid", node] => {
                crowd.avoided.send_replace(node.parse()?);
            }
            ["roll-call"] => crowd.roll_calls.send_replace(()),
            ref other => bail!("unknown order {other:?}"),
        }
        let tally = std::mem::take(&mut *crowd.tally.lock());
        println!("{}", tally.encode());
    }
    Ok(())
}

impl Crowd {
    async fn client(self: Arc<Self>, number: usize) {
        let node = number % self.args.nodes + 1;
        let is_active = (number / self.args.nodes).is_multiple_of(ACTIVE_SHARE);
        let mut roll_calls = self.roll_calls.subscribe();
        let mut turn = self.turns.acquire().await.ok();
        loop {
            let _open = self
                .avoided
                .subscribe()
                .wait_for(|it| *it != node)
                .await
                .is_ok();
            let login = timeout(LOGIN_LIMIT, Box::pin(self.log_in(number, node))).await;
            let mut connection = match login.unwrap_or_else(|late| Err(late.into())) {
                Ok(connection) => connection,
                Err(error) => {
                    (self.tally.lock()).fail(node, Count::FailedLogins, &error);
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            drop(turn.take());
            self.tally.lock().add(node, Count::Logins);
            let dropped = if is_active {
                Count::ActiveDropped
            } else {
                Count::IdleDropped
            };
            // Active clients write at different times.
            let mut statements = number / self.args.nodes / ACTIVE_SHARE;
            loop {
                let outcome = tokio::select! {
                    () = connection.ended() => break,
                    _ = roll_calls.changed() => {
                        Box::pin(self.answer_roll_call(&mut connection, node)).await
                    }
                    () = sleep(Duration::from_millis(self.args.pause_ms)), if is_active => {
                        statements += 1;
                        Box::pin(self.work(&mut connection, number, node, statements)).await
                    }
                };
                if outcome.is_err() {
                    break;
                }
            }
            self.tally.lock().add(node, dropped);
        }
    }

    /// Logs in and runs one query. The client stays even if the query gets an error.
    async fn log_in(&self, number: usize, node: usize) -> anyhow::Result<Connection> {
        let port = match self.args.protocol {
            Protocol::Mysql => 6033,
            Protocol::Pgsql => 6133,
        };
        let to: SocketAddr = format!("{}.{node}:{port}", self.args.net).parse()?;
        let from = FIRST_HOST.to_bits() + u32::try_from(number / CLIENTS_OF_A_HOST)?;
        let mut connection = Connection::open(self.args.protocol, from.into(), to).await?;
        if let Err(error) = connection.query("SELECT 1").await? {
            self.tally.lock().fail(node, Count::Errors, &error);
        }
        Ok(connection)
    }

    /// A client that gets an error gives its connection up, and so counts as dropped.
    async fn answer_roll_call(
        &self,
        connection: &mut Connection,
        node: usize,
    ) -> anyhow::Result<()> {
        let _turn = self.turns.acquire().await;
        let answer = connection.query("SELECT 1").await;
        self.tally.lock().add(node, Count::Called);
        answer?.map_err(|error| anyhow!(error))
    }

    /// Nine point selects to one update.
    async fn work(
        &self,
        connection: &mut Connection,
        number: usize,
        node: usize,
        statement: usize,
    ) -> anyhow::Result<()> {
        if !self.is_working.load(Ordering::Relaxed) {
            return Ok(());
        }
        let row = (number + statement) % ROWS;
        let (count, sql) = if statement.is_multiple_of(10) {
            let sql = format!("UPDATE crowd SET n = n + 1 WHERE id = {row}");
            (Count::Writes, sql)
        } else {
            let sql = format!("SELECT n FROM crowd WHERE id = {row}");
            (Count::Reads, sql)
        };
        let sent = Instant::now();
        let answer = connection.query(&sql).await;
        let tally = &mut *self.tally.lock();
        tally.millis.push(sent.elapsed().as_secs_f64() * 1000.0);
        match &answer {
            Ok(Ok(())) => tally.add(node, count),
            Ok(Err(error)) => tally.fail(node, Count::Errors, error),
            Err(error) => tally.fail(node, Count::Errors, error),
        }
        answer.map(drop)
    }
}
