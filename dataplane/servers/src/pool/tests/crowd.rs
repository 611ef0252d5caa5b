//! Many requests at an empty pool, in front of a server whose logins are slow.

use tokio::sync::oneshot;

use super::*;
use crate::pool::logins::pacing::AT_ONCE;

/// Makes the next `count` logins wait, and returns the senders that end them.
fn slow_logins(workers: &Workers, count: usize) -> VecDeque<oneshot::Sender<()>> {
    let slow = |_| {
        let (tell, told) = oneshot::channel();
        workers.script.answers.lock().push_back(Answer::Await(told));
        tell
    };
    (0..count).map(slow).collect()
}

fn logins_left(workers: &Workers) -> usize {
    workers.script.answers.lock().len()
}

/// Each client sends its next statement as soon as it has an answer, and only the first login ends.
#[test]
fn a_cold_crowd_is_served_in_turn() {
    const CROWD: usize = 256;
    for limit in [1000, 40] {
        block_on(async {
            let workers = Workers::with_limit(1, limit);
            let mut logins = slow_logins(&workers, CROWD + 1);
            let served = Rc::new(RefCell::new(Vec::new()));
            for (number, mut user) in users::<CROWD>(&workers).into_iter().enumerate() {
                let served = Rc::clone(&served);
                quorumsql_io::driver::spawn(async move {
                    for _ in 0..3 {
                        let connection = user.acquire(1).await.unwrap();
                        served.borrow_mut().push(number);
                        quorumsql_io::driver::yield_now().await;
                        connection.release();
                        quorumsql_io::driver::yield_now().await;
                    }
                });
            }
            for _ in 0..CROWD {
                next_turn().await;
            }
            logins.pop_front().unwrap().send(()).unwrap();
            for _ in 0..3 * CROWD {
                next_turn().await;
            }
            let in_turn: Vec<_> = (0..3).flat_map(|_| 0..CROWD).collect();
            assert_eq!(*served.borrow(), in_turn, "with {limit} connections");
            assert!(logins_left(&workers) > 0, "more logins than clients");
        });
    }
}

#[test]
fn a_crowd_on_one_worker_leaves_room_for_the_logins_of_another() {
    block_on(async {
        let workers = Workers::with_limit(2, 1000);
        let _logins = slow_logins(&workers, 100);
        let mut crowd = users::<64>(&workers);
        let mut other = User::new(&workers, 1, "u");
        let everybody = crowd.iter_mut().chain([&mut other]);
        let mut requests: Vec<_> = everybody.map(|user| user.acquire(1)).collect();
        requests.iter_mut().for_each(waits);
        assert_eq!(100 - logins_left(&workers), AT_ONCE + 1);
    });
}

#[test]
fn a_crowd_leaves_a_server_that_its_first_logins_have_shunned() {
    block_on(async {
        let a = server(1, "a", 1000);
        let b = server(1, "b", 1000);
        let workers = Workers::new(1, config(1, std::slice::from_ref(&a)));
        let logins = slow_logins(&workers, AT_ONCE);
        let mut crowd = users::<64>(&workers);
        let mut requests: Vec<_> = crowd.iter_mut().map(|user| user.acquire(1)).collect();
        requests.iter_mut().for_each(waits);
        workers.swap(config(2, &[a, b]));
        drop(logins);
        let mut hosts = Vec::new();
        for _ in 0..64 {
            requests.retain_mut(|request| match poll_once(request.as_mut()) {
                Poll::Ready(connection) => {
                    hosts.push(connection.unwrap().host.clone());
                    false
                }
                Poll::Pending => true,
            });
            next_turn().await;
        }
        assert_eq!(hosts, ["b"; 64]);
    });
}

#[test]
fn a_request_that_may_not_log_in_is_not_overtaken() {
    block_on(async {
        let workers = Workers::with_limit(1, 10);
        let [mut first, mut second] = users(&workers);
        let only = first.take(1);
        (workers.script.answers.lock()).extend((0..10).map(|_| Answer::Fail));
        let mut early = second.acquire(1);
        waits(&mut early);
        only.release();
        let mut late = first.acquire(1);
        waits(&mut late);
        assert_eq!(ready(&mut early).unwrap().number, 0);
    });
}

#[test]
fn a_crowd_that_is_served_leaves_only_the_logins_that_have_begun() {
    block_on(async {
        let workers = Workers::with_limit(1, 1000);
        let mut only = User::new(&workers, 0, "u").take(1);
        let _logins = slow_logins(&workers, 64);
        let mut crowd = users::<64>(&workers);
        let mut requests: Vec<_> = crowd.iter_mut().map(|user| user.acquire(1)).collect();
        requests.iter_mut().for_each(waits);
        for request in &mut requests {
            only.release();
            only = ready(request).unwrap();
        }
        assert_eq!(workers.first_row().slots.held() as usize, 1 + AT_ONCE);
    });
}

#[test]
fn a_crowd_warms_the_pool_up_to_what_may_stay_idle_on_all_workers() {
    block_on(async {
        let mut warmed = server(1, "a", 100);
        Arc::make_mut(&mut warmed.attributes).warming = true;
        let workers = Workers::new(4, config(1, &[warmed]));
        User::new(&workers, 0, "u").take(1).release();
        let _logins = slow_logins(&workers, 64);
        let mut crowd = users::<9>(&workers);
        let mut requests: Vec<_> = crowd.iter_mut().map(|user| user.acquire(1)).collect();
        requests.iter_mut().for_each(waits);
        // `free_connections_pct` is 10.
        assert_eq!(workers.first_row().slots.held(), 10);
        assert_eq!(User::new(&workers, 0, "u").take(1).number, 0);
    });
}

#[test]
fn a_login_that_outlasts_its_request_serves_the_next() {
    block_on(async {
        let workers = Workers::with_limit(1, 10);
        let [mut first, mut second, mut third] = users(&workers);
        let only = first.take(1);
        let mut logins = slow_logins(&workers, 2);
        let mut early = second.acquire(1);
        waits(&mut early);
        only.release();
        let held = ready(&mut early).unwrap();
        let mut late = third.acquire(1);
        waits(&mut late);
        assert_eq!(workers.first_row().slots.held(), 2, "a second slot");
        logins.pop_front().unwrap().send(()).unwrap();
        next_turn().await;
        let opened = ready(&mut late).unwrap();
        assert_eq!((held.number, opened.number), (0, 1));
        assert_eq!((logins_left(&workers), counts(&workers, 0)), (1, (2, 0, 2)));
        assert_eq!(workers.first_row().slots.held(), 2);
    });
}

/// Each client gives up sooner than a login ends.
#[test]
fn impatient_clients_fill_an_empty_pool() {
    block_on(async {
        let workers = Workers::with_limit(1, 10);
        let mut user = User::new(&workers, 0, "u");
        let mut logins = slow_logins(&workers, 2);
        for _ in 0..3 {
            waits(&mut user.acquire(1));
        }
        assert_eq!(
            logins_left(&workers),
            1,
            "later clients await the first login"
        );
        logins.pop_front().unwrap().send(()).unwrap();
        next_turn().await;
        assert_eq!(user.take(1).number, 0);
    });
}

#[test]
fn a_request_logs_in_itself_if_the_awaited_login_fails_or_does_not_fit() {
    for fails in [true, false] {
        block_on(async {
            let workers = Workers::with_limit(1, 10);
            let [mut first, mut second, mut third] = users(&workers);
            let only = first.take(1);
            let login = slow_logins(&workers, 1).pop_front().unwrap();
            let mut early = second.acquire(1);
            waits(&mut early);
            only.release();
            let _held = ready(&mut early).unwrap();
            third.login.flavour = u8::from(!fails);
            let mut late = third.acquire(1);
            waits(&mut late);
            if fails {
                drop(login);
            } else {
                login.send(()).unwrap();
            }
            next_turn().await;
            assert_eq!(ready(&mut late).unwrap().flavour, u8::from(!fails));
        });
    }
}

#[test]
fn a_released_connection_goes_to_no_other_user_and_is_not_lost_with_a_request() {
    block_on(async {
        let workers = Workers::with_limit(1, 10);
        let [mut first, mut second] = users(&workers);
        let mut stranger = User::new(&workers, 0, "v");
        let only = first.take(1);
        let _logins = slow_logins(&workers, 2);
        let mut foreign = stranger.acquire(1);
        let mut leaving = second.acquire(1);
        waits(&mut foreign);
        waits(&mut leaving);
        only.release();
        drop(leaving);
        waits(&mut foreign);
        assert_eq!(counts(&workers, 0), (0, 1, 1));
    });
}

#[test]
fn a_request_for_a_new_connection_takes_no_released_one() {
    block_on(async {
        let workers = Workers::with_limit(1, 10);
        let [mut first, mut second] = users(&workers);
        let other = first.take(1);
        let unfit = second.take(1);
        let login = slow_logins(&workers, 1).pop_front().unwrap();
        let config = second.ctx.config();
        let request = second.request(1);
        let mut new: Acquiring<'_> = Box::pin(second.pool.acquire_instead(&config, request, unfit));
        waits(&mut new);
        other.release();
        waits(&mut new);
        login.send(()).unwrap();
        assert_eq!(ready(&mut new).unwrap().number, 2);
    });
}
