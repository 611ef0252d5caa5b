//! A way to the server on which every answer takes longer.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// What it adds.
pub(crate) const LATENCY: Duration = Duration::from_millis(30);

pub(crate) struct SlowRelay {
    pub(crate) port: u16,
    accepting: JoinHandle<()>,
}

impl SlowRelay {
    pub(crate) async fn start(server: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let accepting = tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let far = TcpStream::connect(("127.0.0.1", server)).await.unwrap();
                tokio::spawn(relay(near, far));
            }
        });
        Self { port, accepting }
    }
}

impl Drop for SlowRelay {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn relay(mut near: TcpStream, mut far: TcpStream) {
    let ((mut from_node, mut to_node), (mut from_server, mut to_server)) =
        (near.split(), far.split());
    let answers = async {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
            // The latency is this relay's job; nothing waits here for a condition.
            tokio::time::sleep(LATENCY).await;
            if to_node.write_all(&buffer[..length]).await.is_err() {
                break;
            }
        }
    };
    tokio::select! {
        _ = tokio::io::copy(&mut from_node, &mut to_server) => {}
        () = answers => {}
    }
}
