//! A connection that receives and sends whole chunks.
//!
//! A waiting `recv` owns no buffer. It takes one from the worker's pool for each poll, and puts the
//! buffer back if nothing has arrived. A message costs one receive, and no call ends in EAGAIN.
//!
//! Sent bytes belong to the link, and received bytes are handed over. So a driver can own every
//! buffer while the kernel works on it, and borrows nothing from a caller across a wait. The
//! futures only borrow the link, are one word big, and can be dropped at any time.
//!
//! A link starts plain. It may start TLS once (`start_tls`), and a codec above that
//! (`start_codec`). Callers see no difference.

mod layers;
mod unsent;

use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use quorumsql_descriptors::Share;
use rustix::net::{SocketAddrAny, getpeername, getsockname};
use rustls::CommonState;

use super::chunk::{Chunk, ChunkPool, SMALL};
use super::driver::Driven;
use super::tls::{TlsRole, TlsSession};
pub use layers::Codec;
use layers::{Coded, Layers};
use unsent::{Buffer, Unsent};

/// A connected socket of this worker.
pub struct Link {
    socket: Driven,
    /// TLS and codec share one box, so that a plain link pays one test for both.
    layers: Option<Box<Layers>>,
    chunks: ChunkPool,
    /// Bytes that arrived early and wait for the next `recv`. Boxed because they are rare.
    early: Option<Box<Chunk>>,
    /// Bytes that the socket has not taken yet, or the error of a send that nobody awaited. Boxed
    /// because both are rare.
    unsent: Option<Box<io::Result<Unsent>>>,
    /// The number of reads in a row that filled their buffer. From two on, reads use large buffers.
    fills: u8,
    /// See [`Self::take_has_sent`].
    has_sent: bool,
    /// The local and remote address. Boxed because they are rarely needed after the login.
    ends: Box<Ends>,
}

/// The socket of a link that its driver no longer watches.
#[derive(Debug)]
pub struct Unwatched(OwnedFd);

/// A link on its way to another thread.
pub struct DetachedLink {
    socket: OwnedFd,
    layers: Option<Box<Layers>>,
    ends: Ends,
}

impl DetachedLink {
    /// Attaches the link to this thread's driver, which also reports bytes that have arrived
    /// meanwhile.
    pub fn attach(self, chunks: ChunkPool) -> io::Result<Link> {
        Ok(Link {
            socket: Driven::new(self.socket)?,
            layers: self.layers,
            chunks,
            early: None,
            unsent: None,
            fills: 0,
            has_sent: false,
            ends: Box::new(self.ends),
        })
    }
}

impl fmt::Debug for DetachedLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DetachedLink").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy)]
struct Ends {
    peer: Endpoint,
    local: Endpoint,
}

/// One end of a connection: its address if it is TCP, `None` for a Unix socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Endpoint(Option<SocketAddr>);

impl Endpoint {
    fn of(address: Option<SocketAddrAny>) -> Self {
        Self(address.and_then(|address| SocketAddr::try_from(address).ok()))
    }

    /// The IP address; `None` for a Unix socket. An IPv4-mapped IPv6 address is returned as IPv4.
    #[must_use]
    pub fn ip(&self) -> Option<IpAddr> {
        self.0.map(|address| address.ip().to_canonical())
    }

    /// The port; `None` for a Unix socket.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        self.0.map(|address| address.port())
    }

    /// The address without its port, or `localhost`, as `client_addr`, `proxy_addr` and messages
    /// show it.
    #[must_use]
    pub fn host(&self) -> String {
        self.ip()
            .map_or_else(|| "localhost".to_owned(), |ip| ip.to_string())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(address) => address.fmt(f),
            None => f.write_str("localhost"),
        }
    }
}

/// A future that is ready when the socket has taken all sent bytes, or has failed. The bytes are
/// sent even if nobody awaits the future.
#[derive(Debug)]
pub struct Sent<'a>(&'a mut Link);

impl Future for Sent<'_> {
    type Output = io::Result<()>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_sent(cx)
    }
}

/// The result of [`Link::check_idle`] on a connection that should be silent.
#[derive(Debug)]
pub enum IdleCheck {
    /// Nothing arrived.
    Quiet,
    /// The peer has sent these bytes.
    Bytes(Chunk),
    /// The peer closed, or the socket broke.
    Closed,
}

impl Link {
    /// The number of the socket's file descriptor.
    #[must_use]
    pub fn descriptor(&self) -> i32 {
        self.socket.as_fd().as_raw_fd()
    }

    /// Wraps a connected socket, which must not block, on a thread with a driver.
    pub fn new(socket: impl Into<OwnedFd>, chunks: ChunkPool) -> io::Result<Self> {
        Self::over(Driven::new(socket.into())?, chunks)
    }

    pub(super) fn over(socket: Driven, chunks: ChunkPool) -> io::Result<Self> {
        let ends = Ends {
            peer: Endpoint::of(getpeername(&socket)?),
            local: Endpoint::of(Some(getsockname(&socket)?)),
        };
        Ok(Self {
            socket,
            layers: None,
            chunks,
            early: None,
            unsent: None,
            fills: 0,
            has_sent: false,
            ends: Box::new(ends),
        })
    }

    /// Detaches a server connection from this thread. Fails, and closes the link, if it holds unread
    /// or unsent bytes, or if the servers' share of descriptors is used up.
    pub fn detach(self) -> io::Result<DetachedLink> {
        let socket = self.unwatch(Share::Server)?;
        Ok(self.detach_with(socket))
    }

    /// The first half of [`Link::detach`], for a link that must survive a failure. After a success
    /// the link gets no more events, and [`Link::detach_with`] must follow.
    pub fn unwatch(&self, share: Share) -> io::Result<Unwatched> {
        if self.early.is_some() || self.unsent.is_some() {
            return Err(io::Error::other("the connection is not idle"));
        }
        self.socket.unwatch(share).map(Unwatched)
    }

    /// The second half of [`Link::detach`], with the result of this link's [`Link::unwatch`].
    #[must_use]
    pub fn detach_with(mut self, Unwatched(socket): Unwatched) -> DetachedLink {
        DetachedLink {
            socket,
            layers: self.layers.take(),
            ends: *self.ends,
        }
    }

    /// The other side's address.
    #[must_use]
    pub fn peer_addr(&self) -> &Endpoint {
        &self.ends.peer
    }

    /// Replaces the peer's address with that of the `client` that a load balancer has announced.
    pub fn set_peer_addr(&mut self, client: SocketAddr) {
        self.ends.peer = Endpoint(Some(client));
    }

    /// This side's address.
    #[must_use]
    pub fn local_addr(&self) -> &Endpoint {
        &self.ends.local
    }

    /// The worker's buffers, to build answers in.
    #[must_use]
    pub fn chunks(&self) -> &ChunkPool {
        &self.chunks
    }

    /// Waits for bytes without owning a buffer; an empty chunk means that the peer closed. Cancel-safe.
    pub fn recv(&mut self) -> impl Future<Output = io::Result<Chunk>> + Unpin {
        poll_fn(|cx| self.poll_recv(cx))
    }

    /// Waits for more bytes and appends them to `chunk`, which grows if it must: cap the length of a message before asking for more of it.
    /// 0 means that the peer closed. Cancel-safe.
    pub async fn recv_more(&mut self, chunk: &mut Chunk) -> io::Result<usize> {
        let more = self.recv().await?;
        chunk.extend_from_slice(&more);
        Ok(more.len())
    }

    /// Sends `chunk` after all earlier bytes. If the socket has room, that takes one write, at the
    /// driver's next turn at the latest. Await the result for backpressure, or to learn of errors.
    #[inline]
    pub fn send(&mut self, chunk: Chunk) -> Sent<'_> {
        self.send_bytes(&chunk)
    }

    /// Like [`Self::send`]. Copies the bytes that the socket does not take at once.
    pub fn send_bytes(&mut self, mut bytes: &[u8]) -> Sent<'_> {
        self.has_sent = true;
        if let Some(Ok(unsent)) = self.unsent.as_deref_mut() {
            unsent.append(bytes, &self.chunks);
        }
        while !bytes.is_empty() && self.unsent.is_none() {
            match self.poll_write(None, bytes) {
                Poll::Ready(Ok(count)) => bytes = &bytes[count..],
                Poll::Ready(Err(error)) => self.unsent = Some(Box::new(Err(error))),
                Poll::Pending => {
                    let rest = Buffer::Chunk(Rc::new(self.chunks.copy_of(bytes)));
                    self.unsent = Some(Box::new(Ok(Unsent::new(rest, 0))));
                }
            }
        }
        Sent(self)
    }

    /// Sends a long message without a copy, and without holding up other tasks. Only its start is
    /// written now, so the caller must go on with [`Link::poll_sent`].
    #[cold]
    pub fn send_in_slices(&mut self, chunk: Rc<Chunk>) {
        self.send_buffer(Buffer::Chunk(chunk));
    }

    /// Like [`Self::send_in_slices`], for bytes that belong to no worker.
    #[cold]
    pub fn send_shared(&mut self, bytes: Arc<Vec<u8>>) {
        self.send_buffer(Buffer::Shared(bytes));
    }

    fn send_buffer(&mut self, buffer: Buffer) {
        self.has_sent = true;
        if let Some(unsent) = self.unsent.as_deref_mut() {
            if let Ok(unsent) = unsent {
                unsent.push(buffer);
            }
            return;
        }
        let sent = match self.poll_write(None, &buffer) {
            Poll::Ready(Ok(count)) if count == buffer.len() => return,
            Poll::Ready(sent) => sent,
            Poll::Pending => Ok(0),
        };
        self.unsent = Some(Box::new(sent.map(|count| Unsent::new(buffer, count))));
    }

    /// Sends a message whose answer the caller reads next. Waits only if the socket has no room, so
    /// the send shares a system call with the driver's next wait. That read reports a late failure.
    pub async fn send_before_read(&mut self, bytes: &[u8]) -> io::Result<()> {
        let sent = self.send_bytes(bytes);
        if sent.0.unsent.is_some() {
            sent.await?;
        }
        Ok(())
    }

    /// Bytes that were sent and wait for [`Link::poll_sent`], because the socket had no room.
    #[must_use]
    #[inline]
    pub fn unsent(&self) -> usize {
        if let Some(Ok(unsent)) = self.unsent.as_deref() {
            unsent.len()
        } else {
            0
        }
    }

    /// Whether anything was sent since the last call.
    #[inline]
    pub fn take_has_sent(&mut self) -> bool {
        std::mem::take(&mut self.has_sent)
    }

    /// Takes the error of a failed send, if one is known yet. With `None`, the bytes may have
    /// arrived.
    #[inline]
    pub fn take_send_error(&mut self) -> Option<io::Error> {
        self.unsent.take_if(|unsent| unsent.is_err())?.err()
    }

    /// Whether the last bytes that were sent have certainly not reached the peer. A send that the
    /// driver has queued fails too late for [`Link::take_send_error`].
    #[must_use]
    pub fn has_refused_output(&self) -> bool {
        self.socket.has_refused_output()
    }

    /// Shuts down the sending side. The peer's bytes can still be read.
    pub fn end_output(&mut self) {
        if let Some(tls) = self.layers.as_mut().and_then(|layers| layers.tls.as_mut()) {
            tls.close(&self.socket);
        }
        self.socket.end_output();
    }

    /// Gives bytes back, so that the next `recv` returns them (before any others).
    pub fn unread(&mut self, chunk: Chunk) {
        if chunk.is_empty() {
            return;
        }
        let mut first = Box::new(chunk);
        if let Some(later) = self.early.take() {
            first.extend_from_slice(&later);
        }
        self.early = Some(first);
    }

    /// Checks, without waiting, whether an idle connection has closed or received bytes. Reads only
    /// if the driver has seen the socket become readable, so the check usually costs no system
    /// call.
    #[inline]
    pub fn check_idle(&mut self) -> IdleCheck {
        if self.early.is_none() && self.is_quiet(None) {
            IdleCheck::Quiet
        } else {
            self.read_idle()
        }
    }

    #[cold]
    fn read_idle(&mut self) -> IdleCheck {
        if let Some(early) = self.early.take() {
            return IdleCheck::Bytes(*early);
        }
        let mut chunk = self.chunks.take();
        match self.poll_read(None, &mut chunk) {
            Poll::Ready(Ok(count)) if count > 0 => IdleCheck::Bytes(chunk),
            Poll::Ready(_) => IdleCheck::Closed,
            Poll::Pending => IdleCheck::Quiet,
        }
    }

    /// Like [`Self::recv`], for hand-written futures.
    #[inline(always)]
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Chunk>> {
        if let Some(early) = self.early.take() {
            return Poll::Ready(Ok(*early));
        }
        if self.is_quiet(Some(cx.waker())) {
            return Poll::Pending;
        }
        let mut chunk = if self.fills >= 2 {
            self.chunks.take_large()
        } else {
            self.chunks.take()
        };
        let count = ready!(self.poll_read(Some(cx.waker()), &mut chunk))?;
        // A large buffer that came back half empty was not needed.
        self.fills = if chunk.spare() == 0 {
            (self.fills + 1).min(2)
        } else {
            2 * u8::from(self.fills >= 2 && count > SMALL)
        };
        Poll::Ready(Ok(chunk))
    }

    /// Appends new bytes to `kept`, and returns their number; 0 means that the peer has closed.
    #[inline]
    pub fn poll_recv_more(
        &mut self,
        cx: &mut Context<'_>,
        kept: &mut Option<Chunk>,
    ) -> Poll<io::Result<usize>> {
        if self.early.is_none() && self.is_quiet(Some(cx.waker())) {
            Poll::Pending
        } else {
            self.poll_append(cx, kept)
        }
    }

    #[inline(never)]
    fn poll_append(
        &mut self,
        cx: &mut Context<'_>,
        kept: &mut Option<Chunk>,
    ) -> Poll<io::Result<usize>> {
        // Nearly every read of a long answer ends within a row. Reading into the same buffer spares a copy of all that follows.
        if let Some(chunk) = kept
            .as_mut()
            .filter(|chunk| chunk.spare() >= SMALL / 2 && self.early.is_none())
        {
            return self.poll_read(Some(cx.waker()), chunk);
        }
        let chunk = ready!(self.poll_recv(cx))?;
        let count = chunk.len();
        match kept {
            Some(all) => all.extend_from_slice(&chunk),
            none => *none = (count > 0).then_some(chunk),
        }
        Poll::Ready(Ok(count))
    }

    /// Ready when the socket has taken all that was sent, or has failed.
    pub fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(unsent) = self.unsent.take() else {
            return self.socket.poll_flush(cx.waker());
        };
        let mut unsent = (*unsent)?;
        while !unsent.front().is_empty() {
            let Poll::Ready(count) = self.poll_write(Some(cx.waker()), unsent.front()) else {
                self.unsent = Some(Box::new(Ok(unsent)));
                return Poll::Pending;
            };
            unsent.advance(count?);
        }
        Poll::Ready(Ok(()))
    }

    /// Ready when the peer has closed. Bytes that arrive instead are kept for `recv`, and no close
    /// is noticed until they are read.
    #[inline]
    pub fn poll_closed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.early.is_some() || self.is_quiet(Some(cx.waker())) {
            return Poll::Pending;
        }
        match self.poll_recv(cx) {
            Poll::Ready(Ok(chunk)) if !chunk.is_empty() => {
                self.unread(chunk);
                Poll::Pending
            }
            Poll::Ready(_) => Poll::Ready(()),
            Poll::Pending => Poll::Pending,
        }
    }

    /// Starts TLS with a peer that expects it. Bytes that a client has already sent belong to the
    /// handshake. Not cancel-safe, and no plain byte passes afterwards, so drop the link after a
    /// failure. A failure of TLS itself wraps a [`rustls::Error`].
    pub async fn start_tls(&mut self, role: TlsRole<'_>) -> io::Result<()> {
        if self.layers.is_some() {
            return Err(io::Error::other("TLS has been started already"));
        }
        let socket = &self.socket;
        let session = TlsSession::new(role)?;
        let tls = self.layers.get_or_insert_default().tls.insert(session);
        let mut plain = self.chunks.take();
        if let Some(mut early) = self.early.take() {
            tls.open(socket, &mut early, &mut plain)?;
        }
        poll_fn(|cx| tls.poll_handshake(socket, cx, &mut plain, &self.chunks)).await?;
        self.unread(plain);
        Ok(())
    }

    /// Passes all further bytes in both directions through `codec`. May be called once for a link.
    pub fn start_codec(&mut self, codec: Box<dyn Codec>) {
        let arrived = self
            .early
            .take()
            .map_or_else(Vec::new, |early| early.to_vec());
        let coded = Coded::new(codec, arrived, self.unsent());
        self.layers.get_or_insert_default().coded = Some(Box::new(coded));
    }

    /// The negotiated TLS parameters; `None` on a plain link.
    #[must_use]
    pub fn tls(&self) -> Option<&CommonState> {
        self.layers.as_ref()?.tls.as_ref().map(TlsSession::facts)
    }

    /// Whether a password may be sent in clear text: over TLS, or over a Unix socket.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.tls().is_some() || self.ends.peer.ip().is_none()
    }

    #[inline(always)]
    fn poll_read(&mut self, waiting: Option<&Waker>, chunk: &mut Chunk) -> Poll<io::Result<usize>> {
        if let Some(layers) = &mut self.layers {
            return layers.poll_read(&self.socket, waiting, chunk, &self.chunks);
        }
        let count = ready!(self.socket.poll_read(waiting, chunk.spare_mut()))?;
        chunk.filled(count);
        Poll::Ready(Ok(count))
    }

    fn poll_write(&mut self, waiting: Option<&Waker>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.layers {
            None => self.socket.poll_write(waiting, bytes),
            Some(layers) => layers.poll_write(&self.socket, waiting, bytes),
        }
    }

    /// Whether the driver knows of nothing to read. `waiting` is woken when bytes arrive.
    #[inline]
    fn is_quiet(&self, waiting: Option<&Waker>) -> bool {
        !self.layers.as_ref().is_some_and(|layers| layers.has_news())
            && self.socket.is_quiet(waiting)
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        if let Some(tls) = self.layers.as_mut().and_then(|layers| layers.tls.as_mut()) {
            tls.close(&self.socket);
        }
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link")
            .field("peer", &self.ends.peer)
            .field("local", &self.ends.local)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
pub(crate) mod tests;
