//! A client's socket, plain or TLS, with the bytes that have arrived and are not yet read.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf as _, BytesMut};
use quorumsql_wire::mysql::compression::Frames;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;

/// Bytes that may wait while a statement runs; a client that sends more is read later.
const PIPELINE_BYTES: usize = 1024 * 1024;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A stream of which the first bytes have been read already.
struct Prefixed {
    prefix: BytesMut,
    stream: Box<dyn Stream>,
}

impl AsyncRead for Prefixed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.prefix.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }
        let count = self.prefix.len().min(buffer.remaining());
        buffer.put_slice(&self.prefix.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Prefixed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// MySQL's compression, with the bytes that it has not decoded yet.
struct Compressed {
    frames: Frames,
    arrived: BytesMut,
}

/// See the module.
pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    /// Arrived and not yet read.
    pub(crate) arrived: BytesMut,
    compressed: Option<Box<Compressed>>,
    /// Encrypted.
    pub(crate) secure: bool,
    /// The client has named the protocol that it means inside TLS, and it is ours.
    pub(crate) named: bool,
}

impl Socket {
    /// A plain socket.
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream: Box::new(stream),
            arrived: BytesMut::new(),
            compressed: None,
            secure: false,
            named: false,
        }
    }

    /// The same client after a TLS handshake. What has arrived is the beginning of the handshake: a MySQL client does not
    /// wait for an answer to its request.
    ///
    /// # Errors
    /// A handshake that fails.
    pub(crate) async fn upgrade(self, config: Arc<rustls::ServerConfig>) -> io::Result<Self> {
        let stream = Prefixed {
            prefix: self.arrived,
            stream: self.stream,
        };
        let stream = tokio_rustls::TlsAcceptor::from(config)
            .accept(stream)
            .await?;
        let named = stream.get_ref().1.alpn_protocol().is_some();
        Ok(Self {
            stream: Box::new(stream),
            arrived: BytesMut::new(),
            compressed: None,
            secure: true,
            named,
        })
    }

    /// Everything that is sent from now on, and that has not been read yet, is in these frames.
    pub(crate) fn compress(&mut self, frames: Frames) {
        let arrived = self.arrived.split();
        self.compressed = Some(Box::new(Compressed { frames, arrived }));
    }

    /// Waits for more bytes.
    ///
    /// # Errors
    /// `UnexpectedEof` when the client has closed; `ConnectionAborted` for a frame that lies, of which the client has been told.
    pub(crate) async fn fill(&mut self) -> io::Result<()> {
        while let Some(compressed) = &mut self.compressed {
            let mut bytes = Vec::new();
            match compressed.frames.decode(&compressed.arrived, &mut bytes) {
                Ok(0) => self.receive().await?,
                Ok(length) => {
                    compressed.arrived.advance(length);
                    self.arrived.extend_from_slice(&bytes);
                    return Ok(());
                }
                Err(error) => {
                    compressed.frames.refuse(error, &mut bytes);
                    self.stream.write_all(&bytes).await?;
                    self.stream.flush().await?;
                    return Err(io::Error::new(io::ErrorKind::ConnectionAborted, error));
                }
            }
        }
        self.receive().await
    }

    /// Where bytes are put as they come.
    fn inbox(&mut self) -> (&mut Box<dyn Stream>, &mut BytesMut) {
        let compressed = self.compressed.as_mut().map(|it| &mut it.arrived);
        (&mut self.stream, compressed.unwrap_or(&mut self.arrived))
    }

    /// Reads once. Cancel-safe.
    async fn receive(&mut self) -> io::Result<()> {
        let (stream, inbox) = self.inbox();
        if stream.read_buf(inbox).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }

    /// Sends and empties `out`.
    pub(crate) async fn send(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        if let Some(compressed) = &mut self.compressed {
            compressed.frames.encode(&std::mem::take(out), out);
        }
        self.stream.write_all(out).await?;
        self.stream.flush().await?;
        out.clear();
        Ok(())
    }

    /// Runs `work`, and drops it when the client closes before it is done.
    ///
    /// # Errors
    /// The client is gone.
    pub(crate) async fn while_connected<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> io::Result<T> {
        tokio::pin!(work);
        loop {
            if self.inbox().1.len() >= PIPELINE_BYTES {
                return Ok(work.await);
            }
            tokio::select! {
                biased;
                done = &mut work => return Ok(done),
                read = self.receive() => read?,
            }
        }
    }
}
