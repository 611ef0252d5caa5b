use std::os::unix::net::UnixStream;
use std::pin::Pin;

use super::*;
use crate::chunk::LARGE;
use crate::driver::SLICE;
use crate::driver::tests::next_turn;

fn run<T>(future: impl Future<Output = T>) -> T {
    crate::driver::block_on(future)
}

/// Two links that are connected.
pub(crate) fn pair(pool: &ChunkPool) -> (Link, Link) {
    let (one, other) = UnixStream::pair().unwrap();
    let wrap = |socket: UnixStream| {
        socket.set_nonblocking(true).unwrap();
        Link::new(socket, pool.clone()).unwrap()
    };
    (wrap(one), wrap(other))
}

#[test]
fn bytes_of_one_send_come_as_one_chunk_and_the_buffers_return() {
    run(async {
        let pool = ChunkPool::new();
        let (mut a, mut b) = pair(&pool);
        a.send(pool.copy_of(b"hello")).await.unwrap();
        let chunk = b.recv().await.unwrap();
        assert_eq!(&chunk[..], b"hello");
        b.send(chunk).await.unwrap();
        assert_eq!(&a.recv().await.unwrap()[..], b"hello");
        assert_eq!(pool.lent(), 0);
        drop(a);
        assert!(b.recv().await.unwrap().is_empty());
    });
}

#[test]
fn a_long_stream_behind_kept_bytes_stays_in_pooled_buffers() {
    run(async {
        let pool = ChunkPool::new();
        let (mut a, mut b) = pair(&pool);
        a.send_bytes(&[b'x'; 2 * SMALL]).await.unwrap();
        let mut kept = Some(pool.copy_of(b"half a row"));
        let count = poll_fn(|cx| b.poll_recv_more(cx, &mut kept)).await.unwrap();
        let chunk = kept.as_ref().unwrap();
        assert!(chunk.starts_with(b"half a rowxxx"));
        assert_eq!((count, chunk.capacity()), (SMALL - 10, SMALL));
        // A full buffer grows: no room is not the end of the stream.
        drop(a);
        while poll_fn(|cx| b.poll_recv_more(cx, &mut kept)).await.unwrap() > 0 {}
        assert_eq!(kept.unwrap().len(), 2 * SMALL + 10);
    });
}

#[test]
fn a_waiting_receive_owns_no_buffer() {
    run(async {
        let pool = ChunkPool::new();
        let (mut a, _b) = pair(&pool);
        let mut cx = Context::from_waker(Waker::noop());
        let mut wait = a.recv();
        assert!(Pin::new(&mut wait).poll(&mut cx).is_pending());
        assert_eq!(pool.lent(), 0);
        assert!(std::mem::size_of_val(&wait) <= 8);
        assert!(size_of::<Link>() <= 64, "{}", size_of::<Link>());
    });
}

#[test]
fn an_answer_that_fills_two_buffers_gets_large_ones() {
    run(async {
        let pool = ChunkPool::new();
        let (mut a, mut b) = pair(&pool);
        a.send_bytes(&vec![7; 2 * SMALL + LARGE + 5]).await.unwrap();
        let mut sizes = Vec::new();
        for _ in 0..4 {
            sizes.push(b.recv().await.unwrap().len());
        }
        assert_eq!(sizes, [SMALL, SMALL, LARGE, 5]);
        a.send_bytes(b"x").await.unwrap();
        assert_eq!(b.recv().await.unwrap().spare(), SMALL - 1);
    });
}

#[test]
fn what_the_socket_does_not_take_at_once_goes_out_in_order() {
    run(async {
        let pool = ChunkPool::new();
        let (mut a, mut b) = pair(&pool);
        let large = vec![b'1'; 4 << 20];
        // Nobody waits for the first two.
        a.send_bytes(&large);
        a.send_bytes(b"two; ");
        assert!(a.unsent() > 5);
        let read = async {
            let mut all = Vec::new();
            while !all.ends_with(b"three") {
                all.extend_from_slice(&b.recv().await.unwrap());
            }
            all
        };
        let (sent, all) = tokio::join!(a.send(pool.copy_of(b"three")), read);
        sent.unwrap();
        assert!(all == [&large[..], b"two; three"].concat());
        assert_eq!((a.unsent(), pool.lent()), (0, 0));
        drop(b);
        a.send_bytes(b"in vain");
        assert!(a.send_bytes(b"in vain").await.is_err());
    });
}

#[test]
fn more_bytes_are_appended_and_given_back_bytes_come_first() {
    run(async {
        let pool = ChunkPool::new();
        let (mut a, mut b) = pair(&pool);
        a.send_bytes(b"one").await.unwrap();
        let mut chunk = b.recv().await.unwrap();
        a.send_bytes(b"two").await.unwrap();
        assert_eq!(b.recv_more(&mut chunk).await.unwrap(), 3);
        assert_eq!(&chunk[..], b"onetwo");
        b.unread(pool.copy_of(b"two"));
        chunk.truncate(3);
        b.unread(chunk);
        assert_eq!(&b.recv().await.unwrap()[..], b"onetwo");
    });
}

#[test]
fn watching_sees_the_peer_close_and_keeps_its_early_bytes() {
    run(async {
        let pool = ChunkPool::new();
        let (mut client, mut front) = pair(&pool);
        client.send_bytes(b"early").await.unwrap();
        let mut cx = Context::from_waker(Waker::noop());
        next_turn().await;
        assert!(front.poll_closed(&mut cx).is_pending());
        assert!(front.early.is_some());
        assert_eq!(&front.recv().await.unwrap()[..], b"early");
        drop(client);
        next_turn().await;
        assert!(front.poll_closed(&mut cx).is_ready());
    });
}

#[test]
fn an_idle_connection_is_checked_without_waiting() {
    run(async {
        let pool = ChunkPool::new();
        let (mut server, mut back) = pair(&pool);
        assert!(matches!(back.check_idle(), IdleCheck::Quiet));
        server.send_bytes(b"bye").await.unwrap();
        next_turn().await;
        assert!(matches!(back.check_idle(), IdleCheck::Bytes(chunk) if &chunk[..] == b"bye"));
        drop(server);
        next_turn().await;
        assert!(matches!(back.check_idle(), IdleCheck::Closed));
    });
}

/// Frames of a length byte and so many bytes. A length of 0 is an error.
struct Counted;

impl Codec for Counted {
    fn encode(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        for piece in plain.chunks(255) {
            out.push(piece.len() as u8);
            out.extend_from_slice(piece);
        }
    }

    fn decode(
        &mut self,
        arrived: &[u8],
        plain: &mut Vec<u8>,
        _: &mut Vec<u8>,
    ) -> io::Result<usize> {
        match arrived {
            [0, ..] => Err(io::ErrorKind::InvalidData.into()),
            [length, rest @ ..] if rest.len() >= usize::from(*length) => {
                plain.extend_from_slice(&rest[..usize::from(*length)]);
                Ok(usize::from(*length) + 1)
            }
            _ => Ok(0),
        }
    }
}

#[test]
fn a_codec_holds_a_sender_back_and_loses_nothing() {
    run(async {
        let pool = ChunkPool::new();
        let (mut a, mut b) = pair(&pool);
        a.start_codec(Box::new(Counted));
        b.start_codec(Box::new(Counted));
        let sent: Vec<u8> = (0..2_000_000_u32).map(|at| (at % 251) as u8).collect();
        a.send_bytes(&sent);
        assert!(a.unsent() > sent.len() / 2);
        let mut received = Vec::new();
        while received.len() < sent.len() {
            let chunk = poll_fn(|cx| {
                let _ = a.poll_sent(cx);
                b.poll_recv(cx)
            });
            let chunk = chunk.await.unwrap();
            assert!(chunk.len() <= LARGE);
            received.extend_from_slice(&chunk);
        }
        assert!(received == sent && matches!(b.check_idle(), IdleCheck::Quiet));
        assert_eq!(pool.lent(), 0);
    });
}

#[test]
fn a_codec_takes_what_came_early_and_gives_what_came_before_an_error() {
    run(async {
        let pool = ChunkPool::new();
        let (_a, mut b) = pair(&pool);
        b.unread(pool.copy_of(b"\x02ab\0\x01c"));
        b.start_codec(Box::new(Counted));
        assert_eq!(&b.recv().await.unwrap()[..], b"ab");
        assert!(b.recv().await.is_err() && b.recv().await.is_err());
    });
}

#[test]
fn a_message_in_slices_is_not_copied_or_changed_and_keeps_its_place() {
    run(async {
        let pool = ChunkPool::new();
        let (mut a, mut b) = pair(&pool);
        let bytes: Vec<u8> = (0..3 * SLICE).map(|at| (at % 251) as u8).collect();
        let long = Rc::new(Chunk::from_vec(bytes.clone()));
        a.send_bytes(b"first");
        a.send_in_slices(Rc::clone(&long));
        assert!(a.unsent() >= 2 * SLICE);
        a.send_in_slices(Rc::clone(&long));
        a.send_shared(Arc::new(bytes.clone()));
        assert!(a.unsent() >= 8 * SLICE);
        assert_eq!(pool.lent(), 0);
        a.send_bytes(b"the ");
        crate::driver::spawn(async move { a.send_bytes(b"last").await.unwrap() });
        let mut all = pool.take();
        while b.recv_more(&mut all).await.unwrap() > 0 {}
        assert!(all[..] == [&b"first"[..], &bytes, &bytes, &bytes, b"the last"].concat());
        assert!(long[..] == bytes);
    });
}
