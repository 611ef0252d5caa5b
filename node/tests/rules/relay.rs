//! Relays that delay or cut the server's answers.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// The delay that a [`SlowRelay`] adds to each answer.
pub(crate) const LATENCY: Duration = Duration::from_millis(30);

pub(crate) struct SlowRelay {
    pub(crate) port: u16,
    accepting: JoinHandle<()>,
}

impl SlowRelay {
    pub(crate) async fn start(server: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let accepting = tokio::spawn(serve(listener, server, |_| async {
            // The latency is this relay's job; nothing waits here for a condition.
            tokio::time::sleep(LATENCY).await;
            true
        }));
        Self { port, accepting }
    }
}

impl Drop for SlowRelay {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

/// Relays each connection to the port `server`. `passes` is asked before each piece of an answer is
/// sent on, and breaks the connection by saying no.
pub(crate) async fn serve<F: Future<Output = bool> + Send + 'static>(
    listener: TcpListener,
    server: u16,
    passes: impl Fn(&[u8]) -> F + Clone + Send + Sync + 'static,
) {
    while let Ok((near, _)) = listener.accept().await {
        let far = TcpStream::connect(("127.0.0.1", server)).await.unwrap();
        tokio::spawn(relay(near, far, passes.clone()));
    }
}

async fn relay<F: Future<Output = bool>>(
    mut near: TcpStream,
    mut far: TcpStream,
    passes: impl Fn(&[u8]) -> F,
) {
    let (mut from_node, mut to_node) = near.split();
    let (mut from_server, mut to_server) = far.split();
    let answers = async {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
            let answer = &buffer[..length];
            if !passes(answer).await || to_node.write_all(answer).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        _ = tokio::io::copy(&mut from_node, &mut to_server) => {}
        () = answers => {}
    }
}
