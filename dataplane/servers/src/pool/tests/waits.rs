//! Waiting at a server's connection limit: the order of service, and how a wait ends.

use super::*;

#[test]
fn at_the_limit_waiters_are_served_in_their_order() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 1);
        let [one, two, three] = &mut users(&workers);
        let first = one.take(1);
        let mut second = two.acquire(1);
        let mut third = three.acquire(1);
        waits(&mut second);
        waits(&mut third);
        first.release();
        waits(&mut third);
        // A new request queues last, although a connection has just been released.
        let mut fourth = one.acquire(1);
        waits(&mut fourth);
        let second = ready(&mut second).unwrap();
        drop(second);
        waits(&mut fourth);
        let third = ready(&mut third).unwrap();
        assert_eq!(third.number, 1, "the dropped one was replaced");
        third.release();
        assert_eq!(ready(&mut fourth).unwrap().number, 1);
        assert_eq!(row(&workers, 0).max_used, 1);
    });
}

#[test]
fn an_idle_connection_of_another_user_makes_room() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 1);
        let mut anna = User::new(&workers, 0, "anna");
        let mut bert = User::new(&workers, 0, "bert");
        anna.take(1).release();
        let held = bert.take(1);
        assert_eq!((held.number, counts(&workers, 0)), (1, (1, 0, 2)));
        // A released connection is also closed for a waiter with another key.
        let mut waiting = anna.acquire(1);
        waits(&mut waiting);
        held.release();
        assert_eq!(ready(&mut waiting).unwrap().number, 2);
    });
}

#[test]
fn a_connection_moves_to_a_waiter_of_another_worker() {
    block_on(async {
        let workers = Workers::with_limit(2, 1);
        let mut here = User::new(&workers, 0, "u");
        let mut there = User::new(&workers, 1, "u");
        let held = here.take(1);
        let mut waiting = there.acquire(1);
        waits(&mut waiting);
        held.release();
        let moved = ready(&mut waiting).unwrap();
        assert_eq!((moved.number, counts(&workers, 0)), (0, (1, 0, 1)));
        moved.release();
        drop(waiting);
        // The connection is idle on the second worker, and the first asks for it.
        let mut waiting = here.acquire(1);
        waits(&mut waiting);
        workers.deliver();
        workers.script.opened.lock()[0]
            .write_all(b"on its way")
            .unwrap();
        let mut moved = ready(&mut waiting).unwrap();
        assert_eq!(&moved.link().recv().await.unwrap()[..], b"on its way");
    });
}

#[test]
fn an_idle_connection_is_not_closed_while_another_worker_has_one_that_fits() {
    with_runtime(|| {
        let workers = Workers::with_limit(2, 2);
        User::new(&workers, 0, "anna").take(1).release();
        User::new(&workers, 1, "bert").take(1).release();
        workers.advance(5);
        let mut bert = User::new(&workers, 0, "bert");
        let mut waiting = bert.acquire(1);
        waits(&mut waiting);
        workers.deliver();
        let held = ready(&mut waiting).unwrap();
        assert_eq!((held.number, counts(&workers, 0)), (1, (1, 1, 2)));
        // No worker has a connection for bert's second client, and anna's is cold, so it is closed.
        assert_eq!(User::new(&workers, 0, "bert").take(1).number, 2);
    });
}

#[test]
fn a_pinned_connection_is_waited_for_once() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 2);
        let [mut pinned, mut anna, mut bert] =
            ["anna", "anna", "bert"].map(|name| User::new(&workers, 0, name));
        let _pinned = pinned.take(1);
        bert.take(1).release();
        let mut waiting = anna.acquire(1);
        waits(&mut waiting);
        workers.advance(2);
        ready(&mut waiting).unwrap().release();
        drop(waiting);
        bert.take(1).release();
        assert_eq!(anna.take(1).number, 4);
    });
}

#[test]
fn who_cannot_use_its_connection_keeps_its_turn() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 1);
        let [mut one, mut two] = users(&workers);
        let unfit = one.take(1);
        let mut waiting = two.acquire(1);
        waits(&mut waiting);
        let config = one.ctx.config();
        let mut instead: Acquiring<'_> =
            Box::pin(one.pool.acquire_instead(&config, one.request(1), unfit));
        let _held = ready(&mut instead).unwrap();
        waits(&mut waiting);
        assert_eq!(counts(&workers, 0), (1, 0, 2));
    });
}

#[test]
fn what_a_waiter_was_given_when_it_gave_up_goes_to_the_next() {
    with_runtime(|| {
        for given in ["slot", "connection"] {
            let workers = Workers::with_limit(1, 1);
            let [one, two, three] = &mut users(&workers);
            let held = one.take(1);
            let mut second = two.acquire(1);
            let mut third = three.acquire(1);
            waits(&mut second);
            waits(&mut third);
            if given == "slot" {
                drop(held)
            } else {
                held.release()
            }
            drop(second);
            let third = ready(&mut third).unwrap();
            let number = u32::from(given == "slot");
            assert_eq!(third.number, number);
            drop(third);
            assert_eq!(two.take(1).number, number + 1);
        }
    });
}

#[test]
fn a_wait_ends_by_deadline_signal_or_the_clients_end() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 1);
        let mut holder = User::new(&workers, 0, "u");
        let _held = holder.take(1);
        let mut late = User::new(&workers, 0, "u");
        let mut waiting = late.acquire(1);
        waits(&mut waiting);
        workers.advance(100);
        waits(&mut waiting);
        workers.advance(1);
        let error = ready(&mut waiting).err().unwrap();
        let text = error.to_string();
        assert!(
            text.starts_with("Max connect timeout reached while reaching hostgroup 1 after "),
            "{text}"
        );
        assert_eq!(error.cause(), "1 connections of a:1 are in use");

        let mut gone = User::new(&workers, 0, "u");
        let mut waiting = gone.acquire(1);
        waits(&mut waiting);
        assert!(workers.first_row().slots.has_waiters());
        drop(waiting);
        assert!(!workers.first_row().slots.has_waiters());
    });
}
