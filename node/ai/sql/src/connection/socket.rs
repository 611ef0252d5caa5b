//! A buffered Unix socket that can keep the beginning of a long value and discard the rest.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

const BUFFER_BYTES: usize = 16 * 1024;

pub(super) struct Socket(BufReader<UnixStream>);

impl Socket {
    pub(super) async fn connect(path: &str) -> io::Result<Self> {
        let stream = UnixStream::connect(path).await?;
        Ok(Self(BufReader::with_capacity(BUFFER_BYTES, stream)))
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.get_mut().write_all(bytes).await
    }

    /// The next byte, which stays unread.
    pub(super) async fn peek(&mut self) -> io::Result<u8> {
        let first = self.0.fill_buf().await?.first().copied();
        first.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    pub(super) async fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        tokio::io::AsyncReadExt::read_exact(&mut self.0, &mut bytes).await?;
        Ok(bytes)
    }

    /// Reads `length` bytes. Appends them to `head` until `head` has `keep` bytes, and discards the
    /// rest.
    pub(super) async fn read_head(
        &mut self,
        mut length: usize,
        keep: usize,
        head: &mut Vec<u8>,
    ) -> io::Result<()> {
        while length > 0 {
            let buffer = self.0.fill_buf().await?;
            let count = buffer.len().min(length);
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            head.extend_from_slice(&buffer[..count.min(keep.saturating_sub(head.len()))]);
            self.0.consume(count);
            length -= count;
        }
        Ok(())
    }

    /// Discards all input until the other side closes.
    pub(super) async fn drain(&mut self) -> io::Result<()> {
        tokio::io::copy_buf(&mut self.0, &mut tokio::io::sink()).await?;
        Ok(())
    }
}
