//! A client's socket, with or without TLS and compression, and its receive buffer.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf as _, BytesMut};
use quorumsql_wire::mysql::compression::Frames;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::TcpStream;

/// The most bytes that are buffered while a statement runs. Further input is read afterwards.
const PIPELINE_BYTES: usize = 1024 * 1024;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A stream that first replays bytes that were already read.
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

/// The state of MySQL's compression, and the received bytes that are not decompressed yet.
struct Compressed {
    frames: Frames,
    arrived: BytesMut,
}

pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    /// Received bytes that are not consumed yet.
    pub(crate) arrived: BytesMut,
    compressed: Option<Box<Compressed>>,
    /// Whether the connection uses TLS.
    pub(crate) secure: bool,
    /// Whether the TLS handshake negotiated our ALPN protocol name.
    pub(crate) named: bool,
}

impl Socket {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self {
            stream: Box::new(stream),
            arrived: BytesMut::new(),
            compressed: None,
            secure: false,
            named: false,
        }
    }

    /// Performs the TLS handshake. Buffered bytes belong to the handshake, because a MySQL client does not wait for an
    /// answer to its SSL request.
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

    /// Turns compression on, for all later output and all input that is not consumed yet.
    pub(crate) fn compress(&mut self, frames: Frames) {
        let arrived = self.arrived.split();
        self.compressed = Some(Box::new(Compressed { frames, arrived }));
    }

    /// Waits for more bytes.
    ///
    /// # Errors
    /// `UnexpectedEof` if the client has closed. `ConnectionAborted` for a malformed compressed frame, after the client
    /// has been sent an error.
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

    /// The stream, and the buffer that receives the stream's raw bytes.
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

    /// Runs `work`. If the client disconnects first, drops `work` and fails.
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
