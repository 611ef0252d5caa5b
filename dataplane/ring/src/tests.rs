//! The invariants that the `SAFETY` comments of this crate rely on, against the running kernel.

use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::time::Instant;

use super::*;

/// Only a test that hangs waits this long.
const LIMIT: Duration = Duration::from_secs(60);

fn new_ring<S>() -> Ring<S> {
    Ring::new().expect("io_uring is allowed; deploy/test leaves these tests out where it is not")
}

/// The ring's end of a connection, and the peer's.
fn stream_pair() -> (Rc<UnixStream>, UnixStream) {
    let (socket, peer) = UnixStream::pair().unwrap();
    socket.set_nonblocking(true).unwrap();
    peer.set_nonblocking(true).unwrap();
    (Rc::new(socket), peer)
}

/// As [`stream_pair`], but each message takes exactly one buffer.
fn datagram_pair() -> (Rc<UnixDatagram>, UnixDatagram) {
    let (socket, peer) = UnixDatagram::pair().unwrap();
    (Rc::new(socket), peer)
}

fn submit<S>(ring: &mut Ring<S>) {
    ring.enter(Some(Duration::ZERO)).unwrap();
    assert!(ring.is_submitted());
}

fn next_completion<S>(ring: &mut Ring<S>) -> Completion<S> {
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(completion) = ring.completion() {
            return completion;
        }
        assert!(Instant::now() < deadline, "no completion in {ring:?}");
        // The completion of a send ends no wait, so the waits are short.
        ring.enter(Some(Duration::from_millis(10))).unwrap();
    }
}

fn next_received<S>(ring: &mut Ring<S>) -> Result<Option<Buffer>, Errno> {
    match next_completion(ring).outcome {
        Outcome::Received(received) => received,
        other => panic!("not of a receive: {other:?}"),
    }
}

/// Receives one message as a driver does: the receive starts again whenever the kernel has ended it.
fn receive_one<S: AsFd>(ring: &mut Ring<S>, socket: &Rc<S>) -> Result<Buffer, Errno> {
    loop {
        if ring.operations.is_empty() {
            ring.receive(socket);
        }
        match next_received(ring) {
            Err(Errno::NOBUFS) if ring.has_buffers() => {}
            received => return received.map(|buffer| buffer.expect("the peer is open")),
        }
    }
}

/// Bytes that differ from those of every other `number`.
fn message(number: u32, length: usize) -> Vec<u8> {
    let mut bytes = number.to_le_bytes().repeat(length.div_ceil(4));
    bytes.truncate(length);
    bytes
}

/// The bytes that are waiting in a socket.
fn unread(mut socket: &UnixStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Err(error) = socket.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    }
    bytes
}

fn is_closed_by_peer(mut socket: &UnixStream) -> bool {
    matches!(socket.read(&mut [0]), Ok(0))
}

#[test]
fn a_buffer_outlives_its_cancelled_receive_and_its_ring() {
    let mut ring = new_ring();
    let (socket, mut peer) = stream_pair();
    let receive = ring.receive(&socket);
    peer.write_all(b"first").unwrap();
    // The data completes before the cancellation, and is fetched after it.
    submit(&mut ring);
    ring.cancel(receive);
    submit(&mut ring);
    let first = next_received(&mut ring).unwrap().unwrap();
    assert_eq!(next_received(&mut ring).unwrap_err(), Errno::CANCELED);
    assert!(ring.operations.is_empty());

    for number in 0..2 * u32::from(BUFFERS) {
        peer.write_all(&message(number, 8)).unwrap();
        assert_eq!(
            *receive_one(&mut ring, &socket).unwrap(),
            message(number, 8)
        );
    }
    assert_eq!(*first, *b"first");

    let memory = Rc::downgrade(&ring.buffers);
    drop(ring);
    assert_eq!(memory.strong_count(), 1);
    assert_eq!(*first, *b"first");
    drop(first);
    assert_eq!(memory.strong_count(), 0);
}

#[test]
fn a_cancellation_spares_the_next_operation_with_its_number() {
    let mut ring = new_ring();
    let (socket, mut peer) = stream_pair();
    let poll = ring.await_writable(&socket);
    submit(&mut ring);
    ring.cancel(poll);
    assert!(next_completion(&mut ring).is_last);

    assert_eq!(ring.receive(&socket), poll, "the number is used again");
    submit(&mut ring);
    peer.write_all(b"data").unwrap();
    assert_eq!(*next_received(&mut ring).unwrap().unwrap(), *b"data");
}

#[test]
fn with_all_buffers_in_use_none_is_overwritten_and_no_data_is_lost() {
    let mut ring = new_ring();
    let (socket, peer) = datagram_pair();
    let full = |number| message(number, BUFFER_SIZE);
    let mut held = Vec::new();
    for number in 0..u32::from(BUFFERS) {
        assert!(ring.has_buffers());
        peer.send(&full(number)).unwrap();
        held.push((number, receive_one(&mut ring, &socket).unwrap()));
    }
    assert!(!ring.has_buffers());
    peer.send(&full(1000)).unwrap();
    assert_eq!(receive_one(&mut ring, &socket).unwrap_err(), Errno::NOBUFS);

    let (_, released) = held.swap_remove(100);
    let address = released.as_ptr();
    drop(released);
    assert!(ring.has_buffers());
    let reused = receive_one(&mut ring, &socket).unwrap();
    assert_eq!(reused.as_ptr(), address);
    held.push((1000, reused));
    for (number, buffer) in &held {
        assert!(**buffer == full(*number), "message {number}");
    }

    // All are offered at once, which fills the list of offers.
    held.clear();
    for number in 0..u32::from(BUFFERS) {
        peer.send(&full(number)).unwrap();
        held.push((number, receive_one(&mut ring, &socket).unwrap()));
    }
    for (number, buffer) in &held {
        assert!(**buffer == full(*number), "message {number}");
    }
}

#[test]
fn held_buffers_stay_untouched_while_the_count_of_offers_wraps() {
    let mut ring = new_ring();
    let (socket, peer) = datagram_pair();
    let mut held = VecDeque::new();
    for number in 0..u32::from(u16::MAX) + u32::from(BUFFERS) {
        peer.send(&message(number, 8)).unwrap();
        held.push_back((number, receive_one(&mut ring, &socket).unwrap()));
        if held.len() > 50 {
            let (number, oldest) = held.pop_front().unwrap();
            assert_eq!(*oldest, message(number, 8));
        }
    }
}

#[test]
fn a_receive_stays_within_its_buffer() {
    let mut ring = new_ring();
    let (socket, mut peer) = stream_pair();
    let sent: Vec<u8> = (0..3 * BUFFER_SIZE + 7).map(|i| (i % 251) as u8).collect();
    peer.write_all(&sent).unwrap();
    let mut buffers: Vec<Buffer> = Vec::new();
    while buffers.iter().map(|buffer| buffer.len()).sum::<usize>() < sent.len() {
        buffers.push(receive_one(&mut ring, &socket).unwrap());
    }
    let mut received = Vec::<u8>::new();
    let mut room = [0; 1000];
    for mut buffer in buffers {
        assert!(buffer.len() <= BUFFER_SIZE);
        while !buffer.is_empty() {
            let count = buffer.read(&mut room);
            received.extend(&room[..count]);
        }
        assert_eq!(buffer.read(&mut room), 0);
    }
    assert!(received == sent);
}

#[test]
fn sends_keep_their_bytes_while_the_queues_overflow() {
    let mut ring = new_ring();
    let (socket, peer) = stream_pair();
    // The table of operations moves several times before the first send is submitted.
    let count = COMPLETIONS + 2 * SUBMISSIONS;
    for number in 0..count {
        ring.send(&socket, message(number, 64));
    }
    let mut arrived = Vec::new();
    while !ring.is_submitted() {
        ring.enter(Some(Duration::ZERO)).unwrap();
        arrived.extend(unread(&peer));
    }
    let mut accepted = Vec::new();
    for number in 0..count {
        let Outcome::Sent(bytes, result) = next_completion(&mut ring).outcome else {
            panic!("not of a send");
        };
        assert_eq!(bytes, message(number, 64));
        // A socket that is full takes nothing.
        if result != Err(Errno::AGAIN) {
            accepted.extend(&bytes[..result.unwrap()]);
        }
    }
    assert!(!arrived.is_empty() && arrived == accepted);
    assert_eq!(Rc::strong_count(&socket), 1);
}

#[test]
fn a_socket_that_its_owner_has_closed_keeps_its_descriptor_until_the_last_completion() {
    let mut ring = new_ring();
    let (socket, mut peer) = stream_pair();
    let number = socket.as_raw_fd();
    ring.send(&socket, b"for the first client".to_vec());
    let receive = ring.receive(&socket);
    drop(socket);
    // Linux hands out the lowest free number, so this would get the descriptor.
    let (next_socket, mut next_peer) = stream_pair();
    next_peer.write_all(b"from the next client").unwrap();
    peer.write_all(b"from the first client").unwrap();

    let mut received = None;
    for _ in 0..2 {
        let completion = next_completion(&mut ring);
        assert_eq!(completion.socket.as_raw_fd(), number);
        if let Outcome::Received(buffer) = completion.outcome {
            received = buffer.unwrap();
        }
    }
    assert_eq!(*received.unwrap(), *b"from the first client");
    assert_eq!(unread(&peer), b"for the first client");
    assert_eq!(unread(&next_socket), b"from the next client");
    assert_eq!(unread(&next_peer), b"");

    ring.cancel(receive);
    let last = next_completion(&mut ring);
    assert!(last.is_last && !is_closed_by_peer(&peer));
    drop(last);
    assert!(is_closed_by_peer(&peer));
}

#[test]
fn operations_end_when_the_peer_closes() {
    let mut ring = new_ring();
    let (socket, peer) = stream_pair();
    ring.receive(&socket);
    submit(&mut ring);
    drop(peer);
    assert!(next_received(&mut ring).unwrap().is_none());

    ring.send(&socket, b"too late".to_vec());
    let Outcome::Sent(bytes, result) = next_completion(&mut ring).outcome else {
        panic!("not of a send");
    };
    assert_eq!((&*bytes, result), (&b"too late"[..], Err(Errno::PIPE)));
    assert_eq!(Rc::strong_count(&socket), 1);
}

#[test]
fn dropping_a_ring_ends_the_operations_in_flight_before_it_frees_their_memory() {
    let mut ring = new_ring();
    let [receiving, watched, full, unfetched, unsubmitted] = [(); 5].map(|()| stream_pair());
    while (&*full.0).write(&[0; 4096]).is_ok() {}
    ring.receive(&receiving.0);
    ring.watch(&watched.0);
    ring.await_readable(&watched.0);
    ring.await_writable(&full.0);
    ring.receive(&unfetched.0);
    (&unfetched.1).write_all(b"never fetched").unwrap();
    submit(&mut ring);
    // More cancellations than one system call submits.
    for _ in 0..2 * SUBMISSIONS {
        ring.receive(&unsubmitted.0);
    }
    ring.send(&unsubmitted.0, b"last words".to_vec());

    let memory = Rc::downgrade(&ring.buffers);
    drop(ring);
    assert_eq!(memory.strong_count(), 0);
    assert_eq!(unread(&unsubmitted.1), b"last words");
    for (socket, mut peer) in [receiving, watched, full, unfetched, unsubmitted] {
        assert_eq!(Rc::strong_count(&socket), 1);
        peer.write_all(b"after the ring").unwrap();
        assert_eq!(unread(&socket), b"after the ring");
    }
}

#[test]
fn dropping_a_ring_leaks_the_memory_of_an_operation_that_never_ends() {
    let mut ring = new_ring();
    let (socket, _peer) = stream_pair();
    ring.receive(&socket);
    // The kernel never hears of the receive, so it reports no end.
    ring.waiting.clear();
    let memory = Rc::downgrade(&ring.buffers);
    drop(ring);
    assert_eq!((memory.strong_count(), Rc::strong_count(&socket)), (1, 2));
}

#[test]
fn a_wait_without_completions_ends_at_its_time_limit() {
    let mut ring = new_ring();
    let (socket, _peer) = stream_pair();
    ring.receive(&socket);
    ring.enter(Some(Duration::from_millis(1))).unwrap();
    assert!(ring.is_submitted() && ring.completion().is_none());
}
