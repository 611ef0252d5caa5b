//! The leader calls a joining node back at the advertised address before admitting the node. An
//! unreachable member would never get the log.
//!
//! The joining node has no certificate yet, and so answers in plain text with the random bytes of
//! its request. The bytes prove only that the address leads to that node, and grant nothing.

use std::{io, time::Duration};

use quorumsql_descriptors::Position;
use quorumsql_tasks::boxed;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

use crate::network::pending_logins::PendingLogins;

pub(super) type Nonce = [u8; 16];

/// The leader's greeting. Other callers, such as members that still call a former node at this
/// address, get no answer.
const QUESTION: [u8; 16] = *b"quorumsql join?\n";
/// The time limit for name resolution, connection and answer together.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The most connections that a joining node serves at once. A further connection closes the oldest.
const CONNECTIONS: usize = 128;
/// The pause after a failed `accept`.
const PAUSE: Duration = Duration::from_millis(100);

/// Answers the leader's callback on the joining node.
pub(super) async fn answer(listener: &TcpListener, nonce: Nonce) -> ! {
    let mut tasks = JoinSet::new();
    let pending = PendingLogins::new(CONNECTIONS);
    loop {
        let Ok((mut socket, _)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        while tasks.try_join_next().is_some() {}
        let _crowded = pending.admit(Position::of(&socket), |place| {
            tasks.spawn(boxed(async move {
                let mut question = [0; QUESTION.len()];
                if socket.read_exact(&mut question).await.is_ok() && question == QUESTION {
                    // If the write fails, the leader reports the missing answer.
                    let _ = socket.write_all(&nonce).await;
                }
                drop(place);
            }))
        });
    }
}

/// Calls the joining node back. The error says why `address` does not lead to the node that sent
/// `nonce`.
pub(super) async fn call(address: &str, nonce: &[u8]) -> Result<(), String> {
    let exchange = async {
        let mut socket = TcpStream::connect(address).await?;
        let mut answer = Nonce::default();
        let is_answered = socket.write_all(&QUESTION).await.is_ok()
            && socket.read_exact(&mut answer).await.is_ok();
        Ok::<_, io::Error>(is_answered && answer == nonce)
    };
    match tokio::time::timeout(TIMEOUT, exchange).await {
        Ok(Ok(true)) => Ok(()),
        Ok(Ok(false)) => Err("another program or node is at that address".into()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("no answer within {} s", TIMEOUT.as_secs())),
    }
}
