//! At the limit of a server: who waits, in which order, and how a wait ends.

use super::*;

#[test]
fn at_the_limit_waiters_are_served_in_their_order() {
    with_runtime(|| {
        let workers = Workers::new(1, config(1, &[server(1, "a", 1)]));
        let script = Rc::default();
        let mut users: Vec<User> = (0..3)
            .map(|_| User::new(&workers, 0, "u", &script))
            .collect();
        let [one, two, three] = users.get_disjoint_mut([0, 1, 2]).unwrap();
        let first = one.take(1);
        let (mut second, mut third) = (two.acquire(1), three.acquire(1));
        waits(&mut second);
        waits(&mut third);
        first.release();
        waits(&mut third);
        // One that comes now queues behind, though a connection is on its way.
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
        let workers = Workers::new(1, config(1, &[server(1, "a", 1)]));
        let script = Rc::default();
        let mut anna = User::new(&workers, 0, "anna", &script);
        let mut bert = User::new(&workers, 0, "bert", &script);
        anna.take(1).release();
        let held = bert.take(1);
        assert_eq!((held.number, counts(&workers, 0)), (1, (1, 0, 2)));
        // And one in use is closed for a waiter of another key when it comes back.
        let mut waiting = anna.acquire(1);
        waits(&mut waiting);
        held.release();
        assert_eq!(ready(&mut waiting).unwrap().number, 2);
    });
}

#[test]
fn the_place_of_a_connection_goes_over_to_a_waiter_of_another_worker() {
    with_runtime(|| {
        let mut workers = Workers::new(2, config(1, &[server(1, "a", 1)]));
        let script = Rc::default();
        let mut here = User::new(&workers, 0, "u", &script);
        let mut there = User::new(&workers, 1, "u", &script);
        let held = here.take(1);
        let mut waiting = there.acquire(1);
        waits(&mut waiting);
        held.release();
        let opened = ready(&mut waiting).unwrap();
        assert_eq!((opened.number, counts(&workers, 0)), (1, (1, 0, 2)));
        opened.release();
        drop(waiting);
        // Now one is idle there, and this worker asks for its place.
        let mut waiting = here.acquire(1);
        waits(&mut waiting);
        workers.deliver();
        assert_eq!(ready(&mut waiting).unwrap().number, 2);
    });
}

#[test]
fn a_connection_stays_with_its_worker_until_others_have_waited_for_long() {
    with_runtime(|| {
        let workers = Workers::new(2, config(1, &[server(1, "a", 1)]));
        let script = Rc::default();
        let mut users: Vec<User> = [0, 1, 0, 1, 0]
            .map(|worker| User::new(&workers, worker, "u", &script))
            .into();
        let [one, two, three, four, five] = users.get_disjoint_mut([0, 1, 2, 3, 4]).unwrap();
        let held = one.take(1);
        let (mut second, mut third, mut fourth, mut fifth) = (
            two.acquire(1),
            three.acquire(1),
            four.acquire(1),
            five.acquire(1),
        );
        [&mut second, &mut third, &mut fourth, &mut fifth]
            .into_iter()
            .for_each(waits);
        let row = Arc::clone(
            &workers.contexts[0]
                .candidates()
                .of(Protocol::Mysql, HostgroupId(1))[0]
                .row,
        );
        let later = Instant::now() + 2 * quorumsql_io::TICK;
        let is_due = |worker, at| row.slots.is_due_elsewhere(worker, at);
        assert!(
            !is_due(0, Instant::now()) && !is_due(1, later),
            "the first in the queue is worker 1's, and has just come"
        );
        held.release();
        let third = ready(&mut third).unwrap();
        third.release();
        let fifth = ready(&mut fifth).unwrap();
        assert_eq!(fifth.number, 0);
        assert!(is_due(0, later) && !is_due(0, later), "once in a while");
        // Nobody here has use for it any more.
        fifth.release();
        let second = ready(&mut second).unwrap();
        second.release();
        assert_eq!(ready(&mut fourth).unwrap().number, 1);
    });
}

#[test]
fn what_a_waiter_was_given_when_it_gave_up_makes_room_for_the_next() {
    with_runtime(|| {
        for given in ["slot", "connection"] {
            let workers = Workers::new(1, config(1, &[server(1, "a", 1)]));
            let script = Rc::default();
            let mut users: Vec<User> = (0..3)
                .map(|_| User::new(&workers, 0, "u", &script))
                .collect();
            let [one, two, three] = users.get_disjoint_mut([0, 1, 2]).unwrap();
            let held = one.take(1);
            let (mut second, mut third) = (two.acquire(1), three.acquire(1));
            waits(&mut second);
            waits(&mut third);
            if given == "slot" {
                drop(held)
            } else {
                held.release()
            }
            drop(second);
            let third = ready(&mut third).unwrap();
            assert_eq!(third.number, 1);
            drop(third);
            assert_eq!(two.take(1).number, 2);
        }
    });
}

#[test]
fn a_wait_ends_by_deadline_signal_or_the_clients_end() {
    with_runtime(|| {
        let workers = Workers::new(1, config(1, &[server(1, "a", 1)]));
        let script = Rc::default();
        let mut holder = User::new(&workers, 0, "u", &script);
        let _held = holder.take(1);
        let mut late = User::new(&workers, 0, "u", &script);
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

        let mut gone = User::new(&workers, 0, "u", &script);
        let mut waiting = gone.acquire(1);
        waits(&mut waiting);
        assert!(row_has_waiters(&workers));
        drop(waiting);
        assert!(!row_has_waiters(&workers));
    });
}

fn row_has_waiters(workers: &Workers) -> bool {
    workers.contexts[0]
        .candidates()
        .of(Protocol::Mysql, HostgroupId(1))[0]
        .row
        .slots
        .has_waiters()
}
