//! Limits the number, the time and the received bytes of connections that are not authenticated
//! yet.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use parking_lot::Mutex;
use quorumsql_descriptors::{Position, Share};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
    time::{Instant, Sleep},
};
use tonic::transport::server::Connected;

/// The limits of one port.
#[derive(Clone, Copy, Debug)]
pub struct StreamLimits {
    /// The most connections, or fewer while descriptors are short. A further connection closes the
    /// oldest.
    pub connections: usize,
    /// The time from the connection's start to the answer to the first request.
    pub first: Duration,
    /// The time from one answer to the next; `None` = `first` limits the whole connection.
    pub next: Option<Duration>,
    /// The most bytes that a client may send before getting an answer.
    pub bytes: usize,
}

/// Keeps the limited connections of one port. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StreamLimiter {
    limits: StreamLimits,
    slots: Arc<Mutex<Slots>>,
}

#[derive(Debug, Default)]
struct Slots {
    by_age: BTreeMap<u64, Slot>,
    last: u64,
}

#[derive(Debug)]
struct Slot {
    from: SocketAddr,
    /// A message closes the connection to make room. Dropping the sender lifts the connection's
    /// limits.
    evict: oneshot::Sender<()>,
}

impl StreamLimiter {
    /// A limiter without connections.
    #[must_use]
    pub fn new(limits: StreamLimits) -> Self {
        Self {
            limits,
            slots: Arc::default(),
        }
    }

    /// Applies the limits to `stream`, until the stream is dropped or the limits are lifted.
    pub fn limit<S>(&self, stream: S, from: SocketAddr, position: Position) -> LimitedStream<S> {
        let (evict, evicted) = oneshot::channel();
        let mut slots = self.slots.lock();
        while slots.by_age.len() >= position.max_strangers(self.limits.connections)
            && let Some((_, oldest)) = slots.by_age.pop_first()
        {
            // The connection may have ended already.
            let _ = oldest.evict.send(());
        }
        slots.last += 1;
        let number = slots.last;
        slots.by_age.insert(number, Slot { from, evict });
        drop(slots);
        let budget = Budget {
            limits: self.limits,
            position,
            unanswered: 0,
            deadline: Box::pin(tokio::time::sleep(self.limits.first)),
            evicted,
            number,
            slots: self.slots.clone(),
        };
        LimitedStream {
            stream,
            budget: Some(budget),
        }
    }

    /// Lifts the limits of the connection from `from`, whose peer has authenticated.
    pub(crate) fn lift(&self, from: SocketAddr) {
        self.slots.lock().by_age.retain(|_, slot| slot.from != from);
    }
}

/// A connection that is closed when its time is over, when too many bytes arrive before an answer,
/// or when a newer connection needs the slot.
#[derive(Debug)]
pub struct LimitedStream<S> {
    stream: S,
    /// `None` = the limits are lifted.
    budget: Option<Budget>,
}

#[derive(Debug)]
struct Budget {
    limits: StreamLimits,
    position: Position,
    unanswered: usize,
    deadline: Pin<Box<Sleep>>,
    evicted: oneshot::Receiver<()>,
    number: u64,
    slots: Arc<Mutex<Slots>>,
}

impl Drop for Budget {
    fn drop(&mut self) {
        self.slots.lock().by_age.remove(&self.number);
    }
}

/// Lifts the limits of one connection, for a server that no longer owns the stream.
#[derive(Clone, Debug)]
pub struct LimitLifter(Option<(Arc<Mutex<Slots>>, u64)>);

impl LimitLifter {
    /// Lifts the limits. From then on, the caller must bound the connection's time and bytes.
    pub fn lift(&self) {
        if let Some((slots, number)) = &self.0 {
            slots.lock().by_age.remove(number);
        }
    }
}

impl<S> LimitedStream<S> {
    /// Returns the handle that lifts this connection's limits. A connection that uses a descriptor
    /// from the node's reserve stays limited.
    #[must_use]
    pub fn lifter(&self) -> LimitLifter {
        let budget =
            (self.budget.as_ref()).filter(|budget| budget.position.is_within(Share::Brief));
        LimitLifter(budget.map(|budget| (budget.slots.clone(), budget.number)))
    }

    /// The inner stream.
    pub fn get_ref(&self) -> &S {
        &self.stream
    }

    /// Fails when the connection was evicted or its time is over.
    fn check_open(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(budget) = &mut self.budget else {
            return Ok(());
        };
        match Pin::new(&mut budget.evicted).poll(cx) {
            Poll::Ready(Ok(())) => {
                return Err(io::Error::new(
                    io::ErrorKind::ConnectionAborted,
                    "too many connections: the oldest is closed",
                ));
            }
            Poll::Ready(Err(_)) => {
                self.budget = None;
                return Ok(());
            }
            Poll::Pending => {}
        }
        match budget.deadline.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "no request in time",
            )),
            Poll::Pending => Ok(()),
        }
    }

    fn on_read(&mut self, bytes: usize) -> io::Result<()> {
        let Some(budget) = &mut self.budget else {
            return Ok(());
        };
        budget.unanswered += bytes;
        let is_too_large = budget.unanswered > budget.limits.bytes;
        if is_too_large {
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "too large a request",
            ))
        } else {
            Ok(())
        }
    }

    /// Counts a write as an answer, provided that a request has arrived.
    fn on_write(&mut self) {
        if let Some(budget) = &mut self.budget
            && budget.unanswered > 0
        {
            budget.unanswered = 0;
            if let Some(next) = budget.limits.next {
                budget.deadline.as_mut().reset(Instant::now() + next);
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for LimitedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_open(cx)?;
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        Poll::Ready(self.on_read(buf.filled().len() - before))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LimitedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_open(cx)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        self.on_write();
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_open(cx)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))?;
        self.on_write();
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: Connected> Connected for LimitedStream<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> S::ConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const LIMITS: StreamLimits = StreamLimits {
        connections: 2,
        first: Duration::from_secs(10),
        next: Some(Duration::from_secs(60)),
        bytes: 100,
    };

    fn connect(limiter: &StreamLimiter, port: u16) -> (LimitedStream<DuplexStream>, DuplexStream) {
        let (ours, theirs) = duplex(1024);
        (
            limiter.limit(
                ours,
                ([127, 0, 0, 1], port).into(),
                Position::new(0, u64::MAX),
            ),
            theirs,
        )
    }

    async fn end(stream: &mut LimitedStream<DuplexStream>) -> (io::ErrorKind, u64) {
        let begin = Instant::now();
        let mut buffer = [0; 200];
        loop {
            match stream.read(&mut buffer).await {
                Ok(read) => assert_ne!(read, 0),
                Err(e) => return (e.kind(), begin.elapsed().as_secs()),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_stops_in_the_middle_is_closed_and_who_is_answered_may_ask_again() {
        let limiter = StreamLimiter::new(LIMITS);
        let (mut stream, mut client) = connect(&limiter, 1);
        // A server's greeting does not count as an answer.
        stream.write_all(b"settings").await.unwrap();
        client.write_all(b"x").await.unwrap();
        assert_eq!(end(&mut stream).await, (io::ErrorKind::TimedOut, 10));

        let (mut stream, mut client) = connect(&limiter, 2);
        for _ in 0..3 {
            client.write_all(b"request").await.unwrap();
            stream.read_exact(&mut [0; 7]).await.unwrap();
            stream.write_all(b"answer").await.unwrap();
            tokio::time::sleep(Duration::from_secs(50)).await;
        }
        assert_eq!(end(&mut stream).await, (io::ErrorKind::TimedOut, 10));

        let limiter = StreamLimiter::new(StreamLimits {
            next: None,
            ..LIMITS
        });
        let (mut stream, mut client) = connect(&limiter, 3);
        client.write_all(b"request").await.unwrap();
        stream.read_exact(&mut [0; 7]).await.unwrap();
        stream.write_all(b"answer").await.unwrap();
        assert_eq!(
            end(&mut stream).await,
            (io::ErrorKind::TimedOut, 10),
            "the whole budget"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn connections_and_bytes_are_counted_until_the_peer_is_known() {
        let limiter = StreamLimiter::new(LIMITS);
        let (mut first, _one) = connect(&limiter, 1);
        let (mut second, mut two) = connect(&limiter, 2);
        let (third, _three) = connect(&limiter, 3);
        assert_eq!(end(&mut first).await, (io::ErrorKind::ConnectionAborted, 0));
        drop(third);
        let (_fourth, _four) = connect(&limiter, 4);
        two.write_all(&[0; 101]).await.unwrap();
        assert_eq!(end(&mut second).await, (io::ErrorKind::InvalidData, 0));
        drop((first, second));

        let (mut member, mut five) = connect(&limiter, 5);
        limiter.lift(([127, 0, 0, 1], 5).into());
        let _others = [
            connect(&limiter, 6),
            connect(&limiter, 7),
            connect(&limiter, 8),
        ];
        five.write_all(&[0; 300]).await.unwrap();
        member.read_exact(&mut [0; 300]).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1000)).await;
        five.write_all(b"on").await.unwrap();
        member.read_exact(&mut [0; 2]).await.unwrap();
        assert_eq!(limiter.slots.lock().by_age.len(), 2);
    }
}
