//! What a driver owes its sockets though it may hold their bytes: order, back-pressure, and nothing
//! lost or misdirected when one is closed or moved.

use std::future::poll_fn;

use quorumsql_ring::{BUFFER_SIZE, BUFFERS};

use super::*;

/// Bytes that depend on their place in the stream.
fn stream(from: usize, length: usize) -> Vec<u8> {
    (from..from + length).map(|at| (at % 251) as u8).collect()
}

/// Writes without waiting; the count is 0 if the socket is full.
fn offer(socket: &Driven, bytes: &[u8]) -> usize {
    match socket.poll_write(None, bytes) {
        Poll::Ready(count) => count.unwrap(),
        Poll::Pending => 0,
    }
}

/// Writes small pieces, for which nobody waits, until no more are taken. Returns their bytes.
async fn fill(socket: &Driven) -> usize {
    let mut sent = 0;
    loop {
        match offer(socket, &stream(sent, 3000)) {
            0 => return sent,
            count => sent += count,
        }
        next_turn().await;
    }
}

fn read_all(mut peer: UnixStream) -> Vec<u8> {
    let mut all = Vec::new();
    peer.read_to_end(&mut all).unwrap();
    all
}

#[test]
fn a_socket_that_nobody_reads_holds_its_peer_back_and_hinders_no_other() {
    block_on(async {
        // Together they have more than the driver has buffers for.
        let mut stalled: Vec<_> = (0..BUFFERS / 2).map(|_| (pair(), 0)).collect();
        let mut is_moving = true;
        while std::mem::take(&mut is_moving) {
            for ((_, peer), sent) in &mut stalled {
                peer.set_nonblocking(true).unwrap();
                while let Ok(count) = peer.write(&stream(*sent, 2 * BUFFER_SIZE)) {
                    (*sent, is_moving) = (*sent + count, true);
                }
                assert!(*sent < 2 * usize::from(BUFFERS) * BUFFER_SIZE);
            }
            next_turn().await;
        }
        let (other, mut peer) = pair();
        for _ in 0..3 {
            next_turn().await;
            assert!(other.is_quiet(None));
            peer.write_all(b"question").unwrap();
            assert_eq!(read(&other, 16).await, b"question");
        }
        for ((socket, _peer), sent) in stalled {
            let mut all = Vec::new();
            while all.len() < sent {
                all.extend(read(&socket, 50_000).await);
            }
            assert!(all == stream(0, sent));
        }
    });
}

#[test]
fn what_a_full_socket_has_taken_arrives_after_its_close() {
    block_on(async {
        let (socket, peer) = pair();
        let sent = fill(&socket).await;
        drop(socket);
        // After a tick that nobody reads, the clock no longer wakes the driver.
        while !current().unwrap().has_ticked.get() {
            sleep(TICK / 10).await;
        }
        let (told, heard) = tokio::sync::oneshot::channel();
        std::thread::spawn(|| told.send(read_all(peer)));
        assert!(heard.await.unwrap() == stream(0, sent));
    });
}

#[test]
fn the_end_of_the_output_comes_behind_its_last_bytes() {
    block_on(async {
        let (socket, peer) = pair();
        let sent = fill(&socket).await;
        socket.end_output();
        let (told, heard) = tokio::sync::oneshot::channel();
        std::thread::spawn(|| told.send(read_all(peer)));
        assert!(heard.await.unwrap() == stream(0, sent));
    });
}

#[test]
fn the_last_words_of_a_driver_arrive() {
    let peer = block_on(async {
        let (socket, peer) = pair();
        spawn(async move {
            assert_eq!(offer(&socket, b"bye"), 3);
            std::future::pending().await
        });
        yield_now().await;
        peer
    });
    assert_eq!(read_all(peer), b"bye");
}

#[test]
fn a_socket_that_gets_the_number_of_a_closed_one_gets_nothing_else_of_it() {
    block_on(async {
        for _ in 0..100 {
            let (old, old_peer) = pair();
            assert_eq!(offer(&old, b"secret"), 6);
            drop(old);
            let (new, mut new_peer) = pair();
            new_peer.write_all(b"mine").unwrap();
            assert_eq!(read(&new, 16).await, b"mine");
            drop(new);
            assert_eq!(read_all(old_peer), b"secret");
            assert_eq!(read_all(new_peer), b"");
        }
    });
}

#[test]
fn a_closed_socket_gives_its_descriptor_back() {
    block_on(async {
        let (socket, mut peer) = pair();
        next_turn().await;
        drop(socket);
        next_turn().await;
        assert!(peer.write(b"x").is_err());
    });
}

#[test]
fn a_socket_moves_with_all_its_bytes_or_not_at_all() {
    block_on(async {
        for is_early in [false, true] {
            let (socket, mut peer) = pair();
            next_turn().await;
            assert_eq!(offer(&socket, b"out"), 3);
            if is_early {
                peer.write_all(b"in").unwrap();
                next_turn().await;
            }
            let Ok(moved) = socket.unwatch(quorumsql_descriptors::Share::Node) else {
                assert!(is_early, "nothing held it");
                continue;
            };
            drop(socket);
            if !is_early {
                peer.write_all(b"in").unwrap();
            }
            next_turn().await;
            let moved = Driven::new(moved).unwrap();
            assert_eq!(read(&moved, 16).await, b"in");
            write(&moved, b" and more").await;
            drop(moved);
            assert_eq!(read_all(peer), b"out and more");
        }
    });
}

/// The tests of one process together need more than the usual soft limit of 1,024 files.
fn many_pairs(count: usize) -> Vec<(Driven, UnixStream)> {
    use rustix::process::{Resource, getrlimit, setrlimit};

    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
    (0..count).map(|_| pair()).collect()
}

#[test]
fn one_turn_serves_more_sockets_than_one_system_call_takes() {
    block_on(async {
        let mut pairs = many_pairs(400);
        for (number, (socket, peer)) in pairs.iter_mut().enumerate() {
            assert_eq!(offer(socket, &stream(number, 10)), 10);
            peer.write_all(&stream(number, 20)).unwrap();
        }
        next_turn().await;
        for (number, (socket, peer)) in pairs.iter_mut().enumerate() {
            let mut sent = [0; 10];
            peer.read_exact(&mut sent).unwrap();
            assert_eq!(sent[..], stream(number, 10));
            assert_eq!(read(socket, 64).await, stream(number, 20));
        }
    });
}

#[test]
fn what_came_before_a_tick_is_known_when_the_tick_is() {
    block_on(async {
        let mut pairs = many_pairs(200);
        next_tick().await;
        std::thread::sleep(2 * TICK);
        (pairs.iter_mut()).for_each(|(_, peer)| peer.write_all(b"x").unwrap());
        next_tick().await;
        assert!(pairs.iter().all(|(socket, _)| !socket.is_quiet(None)));
    });
}

#[test]
fn a_failed_send_is_told_to_who_waits() {
    block_on(async {
        let (socket, peer) = pair();
        assert_eq!(offer(&socket, b"taken"), 5);
        assert!(!socket.has_refused_output());
        drop(peer);
        let first = socket.poll_write(None, b"in vain");
        next_turn().await;
        assert!(socket.has_refused_output());
        let flushed = poll_fn(|cx| socket.poll_flush(cx.waker())).await;
        assert!(matches!(first, Poll::Ready(Err(_))) || flushed.is_err());
        assert!(matches!(socket.poll_write(None, b"x"), Poll::Ready(Err(_))));
    });
}

#[test]
fn bytes_keep_their_order_however_writes_reads_and_turns_alternate() {
    let sizes = [1, 100, 5_000, 8_192, 8_193, BUFFER_SIZE, 70_000, 300_000];
    let all = stream(0, 301_000);
    bolero::check!()
        .with_type::<Vec<(u8, u8)>>()
        .for_each(|steps| {
            block_on(async {
                let (writer, other) = pair();
                other.set_nonblocking(true).unwrap();
                let reader = Driven::new(other.into()).unwrap();
                let mut sent = 0;
                let mut received = 0;
                let mut room = vec![0; 300_000];
                let mut check = |bytes: &[u8]| {
                    assert!(bytes == &all[received % 251..][..bytes.len()]);
                    received += bytes.len();
                    !bytes.is_empty()
                };
                for (step, size) in steps {
                    let size = sizes[usize::from(*size) % sizes.len()];
                    let bytes = &all[sent % 251..][..size];
                    match step % 5 {
                        0 | 1 => sent += offer(&writer, bytes),
                        2 => {
                            if let Poll::Ready(count) =
                                writer.poll_write(Some(Waker::noop()), bytes)
                            {
                                sent += count.unwrap();
                            }
                        }
                        3 => {
                            if let Poll::Ready(count) = reader.poll_read(None, &mut room[..size]) {
                                assert!(check(&room[..count.unwrap()]));
                            }
                        }
                        _ => next_turn().await,
                    }
                }
                drop(writer);
                while check(&read(&reader, 70_000).await) {}
                assert_eq!(received, sent);
            });
        });
}
