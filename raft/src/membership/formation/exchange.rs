//! One question and one answer on the peer port, each a line of JSON.
//!
//! They pass between different builds: fields may be added, with defaults.

use std::{io, time::Duration};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
};

use crate::network::seeds::Seeds;

/// For a whole exchange. An invitation takes up to three steps of consensus.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// For the resolver, the connection and the handshake.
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
    /// `address` is what the node advertises: a stale DNS record may have led to it.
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
        /// Random, and new after each start and each attempt to join.
        instance: String,
        /// Its own list, sorted.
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

/// Resolves `address` anew. The error continues a sentence that begins with the address.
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

/// The called side, on a stream whose other end has the secret.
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
