//! A relay between a plane and its server, which records what the plane sends and can spoil it.

use std::io;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

pub(super) struct Tap {
    pub(super) port: u16,
    shared: Arc<Mutex<Shared>>,
    listener: AbortHandle,
}

#[derive(Default)]
struct Shared {
    writes: Vec<Vec<u8>>,
    fault: Option<(&'static str, Fault)>,
}

/// What becomes of a write of the plane that has a certain word.
#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// The word is misspelt, each time.
    Misspell,
    /// The server gets the write, and the connection is cut before its answer, once.
    Cut,
}

pub(super) fn find(bytes: &[u8], word: &str) -> Option<usize> {
    (bytes.windows(word.len())).position(|window| window == word.as_bytes())
}

impl Tap {
    pub(super) async fn to(target: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let shared = Arc::<Mutex<Shared>>::default();
        let own = Arc::clone(&shared);
        let listener = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                connections.spawn(serve(socket, target, Arc::clone(&own)));
            }
        });
        Self {
            port,
            shared,
            listener: listener.abort_handle(),
        }
    }

    pub(super) fn set_fault(&self, fault: Option<(&'static str, Fault)>) {
        self.shared.lock().unwrap().fault = fault;
    }

    /// The writes since the last call that have `word`.
    pub(super) fn take_writes(&self, word: &str) -> Vec<Vec<u8>> {
        let mut writes = std::mem::take(&mut self.shared.lock().unwrap().writes);
        writes.retain(|write| find(write, word).is_some());
        writes
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

impl Shared {
    /// Records and spoils a `write`. Returns whether its connection is cut.
    fn pass(&mut self, write: &mut [u8]) -> bool {
        self.writes.push(write.into());
        let found = (self.fault).and_then(|(word, fault)| Some((find(write, word)?, fault)));
        match found {
            Some((at, Fault::Misspell)) => write[at] = b'X',
            Some((_, Fault::Cut)) => return self.fault.take().is_some(),
            None => {}
        }
        false
    }
}

async fn serve(mut near: TcpStream, target: u16, shared: Arc<Mutex<Shared>>) -> io::Result<()> {
    let mut far = TcpStream::connect(("127.0.0.1", target)).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (mut from_near, mut to_near) = near.split();
    let (mut from_far, mut to_far) = far.split();
    let requests = async {
        let mut bytes = vec![0; 64 * 1024];
        loop {
            let count = from_near.read(&mut bytes).await?;
            let is_cut = shared.lock().unwrap().pass(&mut bytes[..count]);
            to_far.write_all(&bytes[..count]).await?;
            if count == 0 || is_cut {
                return Ok(());
            }
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = tokio::io::copy(&mut from_far, &mut to_near) => ended.map(drop),
    }
}
