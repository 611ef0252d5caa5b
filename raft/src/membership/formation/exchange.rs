//! The protocol between seeds: one question and one answer on the peer port, each a line of JSON.
//!
//! Different builds exchange these messages, so a new field needs a default.

use std::{io, time::Duration};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
};

use crate::network::seeds::Seeds;

/// The time limit of a whole exchange. An invitation takes up to three rounds of consensus.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit for name resolution, connection and handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_LINE_BYTES: u64 = 16 << 10;

#[derive(Serialize, Deserialize)]
pub(super) enum Question {
    State,
    /// The node with this name and address wants to join.
    Invitation {
        name: String,
        address: String,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum Answer {
    /// `address` is the answering node's advertised address, which exposes a stale DNS record.
    State {
        address: String,
        state: SeedState,
    },
    Invited(Invitation),
    Refused(String),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum SeedState {
    Empty {
        /// A random id that changes at each start and after each attempt to join.
        instance: String,
        /// The node's own list of seeds, sorted.
        seeds: Vec<String>,
    },
    Member {
        cluster_id: String,
    },
}

/// The arguments of a `join`.
#[derive(Serialize, Deserialize)]
pub(super) struct Invitation {
    pub(super) token: String,
    pub(super) replaces: Option<u64>,
}

/// Asks the seed at `address`, resolving the name each time. The error continues a sentence that
/// begins with the address.
pub(super) async fn ask(
    seeds: &Seeds,
    address: &str,
    question: &Question,
) -> Result<Answer, String> {
    let connect = async { seeds.connect(TcpStream::connect(address).await?).await };
    let exchange = async {
        let mut stream = tokio::time::timeout(CONNECT_TIMEOUT, connect).await??;
        send(&mut stream, question).await?;
        tokio::time::timeout(TIMEOUT, receive(&mut stream)).await?
    };
    exchange.await.map_err(|error: io::Error| {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => "has another secret, or none".to_owned(),
            _ => format!("does not answer ({error})"),
        }
    })
}

/// Answers one question on a stream whose other end has proved the secret.
pub(super) async fn serve<F: Future<Output = Answer>>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    answer: impl FnOnce(Question) -> F,
) -> io::Result<()> {
    let question = receive(&mut stream).await?;
    send(&mut stream, &answer(question).await).await
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}

async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(MAX_LINE_BYTES))
        .read_until(b'\n', &mut line)
        .await?;
    Ok(serde_json::from_slice(&line)?)
}
