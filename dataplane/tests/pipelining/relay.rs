//! A TCP relay that can cut its connections, and change the bytes that go to the server.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

/// Changes the bytes of one read in place, and returns whether it has changed any.
pub(crate) type Edit = fn(&mut [u8]) -> bool;

/// Dropping the relay closes its connections.
pub(crate) struct Relay {
    pub(crate) port: u16,
    shared: Arc<Shared>,
    listener: AbortHandle,
}

#[derive(Default)]
struct Shared {
    edits: AtomicUsize,
    cut: Notify,
}

impl Relay {
    pub(crate) async fn to(target: u16, edit: Edit) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = Arc::<Shared>::default();
        let of_listener = Arc::clone(&shared);
        let listener = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                connections.spawn(serve(socket, target, edit, Arc::clone(&of_listener)));
            }
        });
        Self {
            port,
            shared,
            listener: listener.abort_handle(),
        }
    }

    /// Closes all connections that are open now.
    pub(crate) fn cut(&self) {
        self.shared.cut.notify_waiters();
    }

    /// The number of reads whose bytes have been changed.
    pub(crate) fn edits(&self) -> usize {
        self.shared.edits.load(Ordering::Relaxed)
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
    edit: Edit,
    shared: Arc<Shared>,
) -> io::Result<()> {
    let mut far = TcpStream::connect(("127.0.0.1", target)).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (mut from_near, mut to_near) = near.split();
    let (mut from_far, mut to_far) = far.split();
    let requests = async {
        let mut bytes = vec![0; 64 * 1024];
        while let count @ 1.. = from_near.read(&mut bytes).await? {
            let is_changed = edit(&mut bytes[..count]);
            shared.edits.fetch_add(is_changed.into(), Ordering::Relaxed);
            to_far.write_all(&bytes[..count]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = requests => ended,
        ended = tokio::io::copy(&mut from_far, &mut to_near) => ended.map(drop),
        () = shared.cut.notified() => Ok(()),
    }
}

/// The offsets at which `part` begins in `bytes`.
pub(crate) fn offsets(bytes: &[u8], part: &[u8]) -> Vec<usize> {
    let windows = bytes.windows(part.len()).enumerate();
    (windows.filter_map(|(at, window)| (window == part).then_some(at))).collect()
}
