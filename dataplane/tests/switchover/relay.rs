//! A TCP relay that can fall silent, as a host without power or network does.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

/// Dropping the relay closes its connections.
pub(crate) struct Relay {
    pub(crate) port: u16,
    is_silent: watch::Sender<bool>,
    listener: AbortHandle,
}

impl Relay {
    pub(crate) async fn to(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        let (is_silent, watched) = watch::channel(false);
        let listener = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                connections.spawn(serve(socket, target, watched.clone()));
            }
        });
        Self {
            port,
            is_silent,
            listener: listener.abort_handle(),
        }
    }

    /// Passes neither bytes nor the end of a connection from now on.
    pub(crate) fn fall_silent(&self) {
        self.is_silent.send_replace(true);
    }

    /// Ends the silence. The bytes that were sent meanwhile arrive, as TCP would repeat them.
    pub(crate) fn resume(&self) {
        self.is_silent.send_replace(false);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

async fn serve(
    mut near: TcpStream,
    target: u16,
    is_silent: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut far = TcpStream::connect(("127.0.0.1", target)).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (from_near, to_near) = near.split();
    let (from_far, to_far) = far.split();
    tokio::select! {
        ended = pass(from_near, to_far, is_silent.clone()) => ended,
        ended = pass(from_far, to_near, is_silent) => ended,
    }
}

async fn pass(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut is_silent: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut bytes = vec![0; 16 * 1024];
    loop {
        let read = from.read(&mut bytes).await;
        let is_dropped = is_silent.wait_for(|is_silent| !is_silent).await.is_err();
        match read? {
            count if count == 0 || is_dropped => return Ok(()),
            count => to.write_all(&bytes[..count]).await?,
        }
    }
}
