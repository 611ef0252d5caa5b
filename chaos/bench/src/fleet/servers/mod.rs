//! Scripted replication pairs, which answer the monitor and nothing else, on one thread.
//!
//! A listener for each server would take a quarter of the file descriptors. So each protocol has one
//! for all loopback addresses, and the address that a node has dialled tells which server it means.

mod mysql;
mod pairs;
mod pgsql;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::{Builder, Runtime};

use self::pairs::{Pairs, Server};
pub(super) use self::pairs::{host, hosts_like, protocol_of};
use crate::rig::Protocol;

/// All nodes connect to all servers at once. The kernel lowers this to its own limit.
const BACKLOG: u32 = 65_535;
/// The longest message that is read. The monitor's longest has about 1,300 bytes.
const MAX_MESSAGE: usize = 16 << 10;

/// The names and values of a row's columns; `None` is NULL.
type Row = Vec<(&'static str, Option<String>)>;

/// What a server has done with the bytes that it has received.
enum Step {
    NeedsMore,
    /// It has answered a message of this length.
    Answered(usize),
    Ends,
}

/// The servers end when this is dropped.
pub(super) struct Servers {
    pairs: Arc<Pairs>,
    /// In the order of [`Protocol::BOTH`].
    ports: Vec<u16>,
    runtime: Option<Runtime>,
}

impl Servers {
    /// Starts so many pairs, each with its writer on side 0.
    pub(super) fn start(pairs: usize) -> anyhow::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("fleet")
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let mut servers = Self {
            pairs: Arc::new(Pairs::new(pairs)),
            ports: Vec::new(),
            runtime: Some(runtime),
        };
        let _context = handle.enter();
        for protocol in Protocol::BOTH {
            let listener = listen().context("the scripted servers cannot listen")?;
            servers.ports.push(listener.local_addr()?.port());
            handle.spawn(accept(listener, protocol, Arc::clone(&servers.pairs)));
        }
        Ok(servers)
    }

    pub(super) fn port(&self, protocol: Protocol) -> u16 {
        protocol.pick(self.ports[0], self.ports[1])
    }

    /// Swaps the roles of a pair, and returns the side of the new writer.
    pub(super) fn flip(&self, pair: usize) -> usize {
        self.pairs.flip(pair)
    }

    /// The first thing that the servers could not do, such as a statement that they do not know.
    pub(super) fn trouble(&self) -> Option<String> {
        self.pairs.trouble()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        // A plain drop waits for the thread, which tokio forbids in asynchronous code.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn listen() -> std::io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    // Without this, other machines would reach the port.
    socket.bind_device(Some(b"lo".as_slice()))?;
    socket.bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))?;
    socket.listen(BACKLOG)
}

async fn accept(listener: TcpListener, protocol: Protocol, pairs: Arc<Pairs>) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                // A connection that breaks is the node's to report.
                tokio::spawn(serve(socket, protocol, Arc::clone(&pairs)));
            }
            Err(error) => {
                pairs.note_trouble(format!("cannot accept a connection: {error}"));
                tokio::time::sleep(Duration::from_millis(100)).await; // descriptors may become free
            }
        }
    }
}

async fn serve(mut socket: TcpStream, protocol: Protocol, pairs: Arc<Pairs>) -> anyhow::Result<()> {
    socket.set_nodelay(true)?;
    let server = Server::at(socket.local_addr()?, pairs).context("no server has this address")?;
    let mut input = Vec::<u8>::with_capacity(2048);
    let mut output = Vec::<u8>::new();
    let mut is_logged_in = false;
    if protocol == Protocol::Mysql {
        mysql::greet(&mut output);
    }
    loop {
        socket.write_all(&output).await?;
        output.clear();
        let step = match protocol {
            Protocol::Mysql => mysql::step(&server, &mut is_logged_in, &input, &mut output)?,
            Protocol::Pgsql => pgsql::step(&server, &mut is_logged_in, &input, &mut output)?,
        };
        match step {
            Step::NeedsMore => {
                if socket.read_buf(&mut input).await? == 0 {
                    return Ok(());
                }
            }
            Step::Answered(length) => {
                input.drain(..length);
            }
            Step::Ends => return Ok(()),
        }
    }
}
