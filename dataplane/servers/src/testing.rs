//! Configurations and an executor for the tests of this crate and of the crates above it.
#![allow(clippy::unwrap_used, reason = "only tests use this module")]

use std::future::Future;
use std::io::Write as _;
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorumsql_config::{
    HostgroupId, Placement, ProtocolConfig, RuntimeConfig, RuntimeState, Server, ServerAddress,
    Variables,
};
use quorumsql_io::driver::{Driver, DriverKind};
use quorumsql_io::{ChunkPool, Link};

/// A server row for `host`, port 1, in `hostgroup`.
pub fn server(hostgroup: u32, host: &str, max_connections: u32) -> Server {
    Server::new(
        HostgroupId(hostgroup),
        ServerAddress {
            host: host.into(),
            port: 1,
        },
        max_connections,
    )
}

/// A runtime state at log index `index` with these MySQL servers and no maximum connection age.
pub fn config(index: u64, servers: &[Server]) -> RuntimeState {
    let variables = Arc::new(Variables {
        connection_max_age: Duration::ZERO,
        ..Variables::default()
    });
    let mysql = Arc::new(ProtocolConfig {
        variables,
        ..ProtocolConfig::default()
    });
    RuntimeState {
        config: Arc::new(RuntimeConfig {
            index,
            revision: index,
            mysql,
            ..RuntimeConfig::default()
        }),
        placement: Arc::new(Placement::new(servers.to_vec(), Vec::new())),
    }
}

/// Polls a future once, with a waker that does nothing.
pub fn poll_once<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// Completes after the driver has polled its sockets again, and so has delivered all earlier
/// events.
pub async fn next_turn() {
    let (mut one, other) = UnixStream::pair().unwrap();
    other.set_nonblocking(true).unwrap();
    one.write_all(b"x").unwrap();
    Link::new(other, ChunkPool::new())
        .unwrap()
        .recv()
        .await
        .unwrap();
}

/// Runs a future to completion on a new driver.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    Driver::new(DriverKind::of_environment())
        .unwrap()
        .block_on(future)
}
