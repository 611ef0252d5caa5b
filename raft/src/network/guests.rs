//! Connections that are served before anybody knows whose they are: few at a time, each for a short time, with little to read.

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
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
    time::{Instant, Sleep},
};
use tonic::transport::server::Connected;

/// What the guests of a port may take.
#[derive(Clone, Copy, Debug)]
pub struct GuestLimits {
    /// Connections at once; the one that has been here longest is closed for a further one.
    pub places: usize,
    /// Time for a first request, up to its answer.
    pub first: Duration,
    /// Time from an answer to the next one; `None` = `first` is for the whole visit.
    pub next: Option<Duration>,
    /// Bytes that may come before an answer.
    pub bytes: usize,
}

/// The guests of one port. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Guests {
    limits: GuestLimits,
    present: Arc<Mutex<Present>>,
}

#[derive(Debug, Default)]
struct Present {
    places: BTreeMap<u64, GuestSlot>,
    last: u64,
}

#[derive(Debug)]
struct GuestSlot {
    from: SocketAddr,
    /// Said = the place is needed; dropped = this is no guest any more.
    leave: oneshot::Sender<()>,
}

impl Guests {
    /// Nobody is there yet.
    #[must_use]
    pub fn new(limits: GuestLimits) -> Self {
        Self {
            limits,
            present: Arc::default(),
        }
    }

    /// Limits what `stream` can do, until it is dropped or its other end is recognised.
    pub fn seat<S>(&self, stream: S, from: SocketAddr) -> Guest<S> {
        let (leave, left) = oneshot::channel();
        let mut present = self.present.lock();
        if present.places.len() >= self.limits.places
            && let Some((_, oldest)) = present.places.pop_first()
        {
            // It may have ended by itself.
            let _ = oldest.leave.send(());
        }
        present.last += 1;
        let number = present.last;
        present.places.insert(number, GuestSlot { from, leave });
        drop(present);
        let visit = Visit {
            limits: self.limits,
            unanswered: 0,
            deadline: Box::pin(tokio::time::sleep(self.limits.first)),
            left,
            number,
            present: self.present.clone(),
        };
        Guest {
            stream,
            visit: Some(visit),
        }
    }

    /// Who speaks from there is known now: nothing limits the connection any more.
    pub(crate) fn recognise(&self, from: SocketAddr) {
        self.present
            .lock()
            .places
            .retain(|_, place| place.from != from);
    }
}

/// A connection that is closed when its time is over, when it says too much before it is answered, or when its place is needed.
#[derive(Debug)]
pub struct Guest<S> {
    stream: S,
    /// `None` = its other end is known.
    visit: Option<Visit>,
}

#[derive(Debug)]
struct Visit {
    limits: GuestLimits,
    unanswered: usize,
    deadline: Pin<Box<Sleep>>,
    left: oneshot::Receiver<()>,
    number: u64,
    present: Arc<Mutex<Present>>,
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.present.lock().places.remove(&self.number);
    }
}

impl<S> Guest<S> {
    /// An error when the visit is over.
    fn stay(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(visit) = &mut self.visit else {
            return Ok(());
        };
        match Pin::new(&mut visit.left).poll(cx) {
            Poll::Ready(Ok(())) => {
                return Err(io::Error::new(
                    io::ErrorKind::ConnectionAborted,
                    "too many connections: the oldest is closed",
                ));
            }
            Poll::Ready(Err(_)) => {
                self.visit = None;
                return Ok(());
            }
            Poll::Pending => {}
        }
        match visit.deadline.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "no request in time",
            )),
            Poll::Pending => Ok(()),
        }
    }

    fn heard(&mut self, bytes: usize) -> io::Result<()> {
        let Some(visit) = &mut self.visit else {
            return Ok(());
        };
        visit.unanswered += bytes;
        let much = visit.unanswered > visit.limits.bytes;
        if much {
            Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "too large a request",
            ))
        } else {
            Ok(())
        }
    }

    /// Something was written. What a server says unasked is no answer.
    fn said(&mut self) {
        if let Some(visit) = &mut self.visit
            && visit.unanswered > 0
        {
            visit.unanswered = 0;
            if let Some(next) = visit.limits.next {
                visit.deadline.as_mut().reset(Instant::now() + next);
            }
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Guest<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stay(cx)?;
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        Poll::Ready(self.heard(buf.filled().len() - before))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guest<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stay(cx)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        self.said();
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stay(cx)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))?;
        self.said();
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stay(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stay(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: Connected> Connected for Guest<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> S::ConnectInfo {
        self.stream.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const LIMITS: GuestLimits = GuestLimits {
        places: 2,
        first: Duration::from_secs(10),
        next: Some(Duration::from_secs(60)),
        bytes: 100,
    };

    fn come(guests: &Guests, port: u16) -> (Guest<DuplexStream>, DuplexStream) {
        let (ours, theirs) = duplex(1024);
        (guests.seat(ours, ([127, 0, 0, 1], port).into()), theirs)
    }

    async fn end(guest: &mut Guest<DuplexStream>) -> (io::ErrorKind, u64) {
        let begin = Instant::now();
        let mut buffer = [0; 200];
        loop {
            match guest.read(&mut buffer).await {
                Ok(read) => assert_ne!(read, 0),
                Err(e) => return (e.kind(), begin.elapsed().as_secs()),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_stops_in_the_middle_is_closed_and_who_is_answered_may_ask_again() {
        let guests = Guests::new(LIMITS);
        let (mut guest, mut client) = come(&guests, 1);
        // What a server says first is no answer.
        guest.write_all(b"settings").await.unwrap();
        client.write_all(b"x").await.unwrap();
        assert_eq!(end(&mut guest).await, (io::ErrorKind::TimedOut, 10));

        let (mut guest, mut client) = come(&guests, 2);
        for _ in 0..3 {
            client.write_all(b"request").await.unwrap();
            guest.read_exact(&mut [0; 7]).await.unwrap();
            guest.write_all(b"answer").await.unwrap();
            tokio::time::sleep(Duration::from_secs(50)).await;
        }
        assert_eq!(end(&mut guest).await, (io::ErrorKind::TimedOut, 10));

        let guests = Guests::new(GuestLimits {
            next: None,
            ..LIMITS
        });
        let (mut guest, mut client) = come(&guests, 3);
        client.write_all(b"request").await.unwrap();
        guest.read_exact(&mut [0; 7]).await.unwrap();
        guest.write_all(b"answer").await.unwrap();
        assert_eq!(
            end(&mut guest).await,
            (io::ErrorKind::TimedOut, 10),
            "the whole visit"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn places_and_bytes_are_counted_until_the_guest_is_known() {
        let guests = Guests::new(LIMITS);
        let ((mut first, _one), (mut second, mut two), (third, _three)) =
            (come(&guests, 1), come(&guests, 2), come(&guests, 3));
        assert_eq!(end(&mut first).await, (io::ErrorKind::ConnectionAborted, 0));
        drop(third);
        let (_fourth, _four) = come(&guests, 4);
        two.write_all(&[0; 101]).await.unwrap();
        assert_eq!(end(&mut second).await, (io::ErrorKind::InvalidData, 0));
        drop((first, second));

        let (mut member, mut five) = come(&guests, 5);
        guests.recognise(([127, 0, 0, 1], 5).into());
        let _others = [come(&guests, 6), come(&guests, 7), come(&guests, 8)];
        five.write_all(&[0; 300]).await.unwrap();
        member.read_exact(&mut [0; 300]).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1000)).await;
        five.write_all(b"on").await.unwrap();
        member.read_exact(&mut [0; 2]).await.unwrap();
        assert_eq!(guests.present.lock().places.len(), 2);
    }
}
