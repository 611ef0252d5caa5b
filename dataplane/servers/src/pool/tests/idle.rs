//! Open connections: when they are shared, checked and closed.

use super::*;

#[test]
fn a_closed_idle_connection_is_not_given_out() {
    block_on(async {
        let workers = Workers::with_limit(1, 5);
        let mut user = User::new(&workers, 0, "u");
        user.take(1).release();
        workers.script.opened.lock().clear();
        // The driver notices the closed socket only when it polls.
        while counts(&workers, 0).1 == 1 {
            next_turn().await;
            workers.advance(10);
        }
        assert_eq!(counts(&workers, 0), (0, 0, 1));
        assert_eq!(closes(&workers), [(CloseReason::Lost, 1)]);
        drop(user.take(1));
        assert_eq!(counts(&workers, 0), (0, 0, 2));
    });
}

#[test]
fn a_server_out_of_service_loses_its_connections() {
    with_runtime(|| {
        for status in [
            ServerStatus::OfflineSoft,
            ServerStatus::OfflineHard,
            ServerStatus::Shunned,
            ServerStatus::Unreachable,
        ] {
            let workers = Workers::with_limit(1, 5);
            let [one, two, three] = &mut users(&workers);
            let held = one.take(1);
            let returned = two.take(1);
            returned.release();
            let session = Rc::clone(&one.session);
            // A status change by the monitor keeps the log index.
            workers.swap(config(
                1,
                &[Server {
                    status,
                    ..server(1, "a", 5)
                }],
            ));
            assert!(!held.is_current());
            let mut waiting = three.acquire(1);
            waits(&mut waiting);
            workers.advance(1);
            assert_eq!(counts(&workers, 0), (1, 0, 2), "{status:?}");
            let cut = matches!(
                status,
                ServerStatus::OfflineHard | ServerStatus::Unreachable
            );
            assert_eq!(session.is_cut.get(), cut, "{status:?}");
            held.release();
            assert_eq!(counts(&workers, 0), (0, 0, 2));
            waits(&mut waiting);
        }
    });
}

#[test]
fn a_removed_server_disappears_when_its_connections_have() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 5);
        let mut user = User::new(&workers, 0, "u");
        let held = user.take(1);
        workers.swap(config(2, &[]));
        assert_eq!(row(&workers, 0).status, ServerStatus::OfflineHard);
        held.release();
        assert!(workers.rows.stats().is_empty());
    });
}

#[test]
fn a_server_that_changes_sides_keeps_reads_running_but_not_writes() {
    with_runtime(|| {
        for (from, to, cut) in [(20, 10, false), (10, 20, true), (30, 20, false)] {
            let workers = Workers::new(1, config(1, &[server(from, "a", 5)]));
            let mut user = User::new(&workers, 0, "u");
            let held = user.take(from);
            let session = Rc::clone(&user.session);
            let mut moved = config(1, &[server(to, "a", 5)]);
            let mysql = &mut Arc::make_mut(&mut moved.config).mysql;
            Arc::make_mut(mysql).pairs = quorumsql_config::Pairs::from(ReplicationPair {
                writer: HostgroupId(10),
                reader: HostgroupId(20),
            });
            workers.swap(moved);
            workers.advance(1);
            assert!(!held.is_current());
            assert_eq!(session.is_cut.get(), cut, "{from} to {to}");
        }
    });
}

#[test]
fn hostgroups_share_the_connections_of_a_server_and_keep_their_accounts() {
    with_runtime(|| {
        let workers = Workers::new(1, config(1, &[server(1, "a", 1), server(2, "a", 1)]));
        let [one, two] = &mut users(&workers);
        one.take(1).release();
        let held = one.take(2);
        assert_eq!((held.number, held.hostgroup()), (0, HostgroupId(2)));
        assert_eq!(
            (counts(&workers, 0), counts(&workers, 1)),
            ((0, 0, 1), (1, 0, 0))
        );
        assert_eq!(two.take(1).number, 1, "hostgroup 1 has its slot back");
    });
}

/// A state in which "a" is the writer of hostgroup 10, and `reader` is in hostgroup 20.
fn with_reader(index: u64, reader: &str) -> RuntimeState {
    let mut state = config(index, &[server(10, "a", 50), server(20, reader, 50)]);
    let mysql = &mut Arc::make_mut(&mut state.config).mysql;
    Arc::make_mut(mysql).pairs = quorumsql_config::Pairs::from(ReplicationPair {
        writer: HostgroupId(10),
        reader: HostgroupId(20),
    });
    state
}

#[test]
fn a_writer_that_leaves_the_readers_keeps_its_connections() {
    with_runtime(|| {
        let workers = Workers::new(1, with_reader(1, "a"));
        let [idle, reading, mut withheld] = users(&workers).map(|mut user| user.take(20));
        idle.release();
        workers.swap(with_reader(2, "b"));
        workers.advance(10);
        reading.release();
        withheld.follow_writer();
        assert!(withheld.is_current());
        assert_eq!(counts(&workers, 0), (1, 2, 0));
        assert_eq!(closes(&workers), []);
    });
}

#[test]
fn a_writer_that_leaves_the_readers_during_a_ping_keeps_that_connection() {
    block_on(async {
        let workers = Workers::new(1, with_reader(1, "a"));
        User::new(&workers, 0, "u").take(20).release();
        workers.advance(1210);
        workers.swap(with_reader(2, "b"));
        let mut server = workers.script.opened.lock().pop().unwrap();
        server.write_all(b"pong").unwrap();
        while counts(&workers, 0).1 == 0 && closes(&workers).is_empty() {
            next_turn().await;
        }
        assert_eq!(closes(&workers), []);
    });
}

#[test]
fn a_full_server_s_last_connection_serves_another_hostgroup_on_another_worker() {
    block_on(async {
        let workers = Workers::new(2, config(1, &[server(1, "a", 5), server(2, "a", 5)]));
        User::new(&workers, 0, "u").take(2).release();
        let mut user = User::new(&workers, 1, "u");
        let mut waiting = refuse(&workers, &mut user).await;
        workers.deliver();
        let found = ready(&mut waiting).unwrap();
        assert_eq!((found.number, found.hostgroup()), (0, HostgroupId(1)));
    });
}

#[test]
fn surplus_and_old_idle_connections_are_closed() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 20);
        let mut users = users::<5>(&workers);
        let held: Vec<_> = users.iter_mut().map(|user| user.take(1)).collect();
        held.into_iter().for_each(PooledConnection::release);
        workers.advance(10);
        assert_eq!(counts(&workers, 0).1, 5, "all were in use a moment ago");
        workers.advance(50);
        assert_eq!(counts(&workers, 0).1, 2, "10 % of 20");
        assert_eq!(closes(&workers), [(CloseReason::Surplus, 3)]);
    });
}

#[test]
fn old_connections_end_one_by_one() {
    with_runtime(|| {
        let mut aging = config(1, &[server(1, "a", 1000)]);
        let mysql = &mut Arc::make_mut(&mut aging.config).mysql;
        Arc::make_mut(mysql).variables = Arc::default();
        let workers = Workers::new(1, aging);
        let mut users = users::<40>(&workers);
        let held: Vec<_> = users.iter_mut().map(|user| user.take(1)).collect();
        held.into_iter().for_each(PooledConnection::release);
        workers.advance(440);
        assert_eq!(counts(&workers, 0).1, 40);
        workers.advance(80);
        assert!((1..40).contains(&counts(&workers, 0).1));
        workers.advance(90);
        assert_eq!(counts(&workers, 0).1, 0, "after a minute");
        assert_eq!(closes(&workers), [(CloseReason::MaxAge, 40)]);
    });
}

#[test]
fn what_is_idle_for_long_must_answer_a_ping() {
    block_on(async {
        for (answer, kept) in [("pong", 1), ("what?", 0)] {
            let workers = Workers::with_limit(1, 5);
            let mut user = User::new(&workers, 0, "u");
            user.take(1).release();
            workers.advance(1210);
            assert_eq!(counts(&workers, 0), (1, 0, 1));
            let mut server = workers.script.opened.lock().pop().unwrap();
            let mut ping = [0; 16];
            while server.read(&mut ping).is_err() {
                next_turn().await;
            }
            assert!(ping.starts_with(b"ping"));
            server.write_all(answer.as_bytes()).unwrap();
            while counts(&workers, 0).0 == 1 {
                next_turn().await;
            }
            assert_eq!(counts(&workers, 0), (0, kept, 1));
        }
    });
}

#[test]
fn a_worker_that_ends_leaves_no_slot_taken() {
    with_runtime(|| {
        let mut workers = Workers::with_limit(2, 1);
        User::new(&workers, 0, "u").take(1).release();
        assert_eq!(counts(&workers, 0), (0, 1, 1));
        drop(workers.contexts.remove(0));
        assert_eq!(counts(&workers, 0), (0, 0, 1));
        assert_eq!(User::new(&workers, 0, "u").take(1).number, 1);
    });
}

#[test]
fn the_last_connection_outlives_its_age_while_the_server_is_full() {
    block_on(async {
        let mut state = config(1, &[server(1, "a", 5)]);
        let mysql = Arc::make_mut(&mut Arc::make_mut(&mut state.config).mysql);
        Arc::make_mut(&mut mysql.variables).connection_max_age = Duration::from_secs(1);
        let workers = Workers::new(1, state);
        let mut user = User::new(&workers, 0, "u");
        user.take(1).release();
        (workers.script.answers.lock()).extend((0..100).map(|_| Answer::Refuse(Fault::Full)));
        for _ in 0..3 {
            workers.advance(10);
            next_turn().await;
            let kept = user.take(1);
            assert_eq!(kept.number, 0);
            kept.release();
        }
        assert!(row(&workers, 0).err > 0, "renewals are tried");
        workers.script.answers.lock().clear();
        workers.advance(10);
        next_turn().await;
        for held in [user.take(1), user.take(1)] {
            held.release();
        }
        assert_eq!(counts(&workers, 0), (0, 1, 2));
        assert_eq!(user.take(1).number, 1);
    });
}

#[test]
fn a_connection_that_nobody_uses_ends() {
    with_runtime(|| {
        let mut state = config(1, &[server(1, "a", 100)]);
        let mysql = Arc::make_mut(&mut Arc::make_mut(&mut state.config).mysql);
        Arc::make_mut(&mut mysql.variables).ping_interval_server = Duration::ZERO;
        let workers = Workers::new(1, state);
        let [mut anna, mut bert] = ["anna", "bert"].map(|name| User::new(&workers, 0, name));
        for user in [&mut anna, &mut bert] {
            user.take(1).release();
        }
        for _ in 0..2 {
            assert_eq!(counts(&workers, 0), (0, 2, 2));
            workers.advance(3000);
            anna.take(1).release();
        }
        workers.advance(10);
        assert_eq!(counts(&workers, 0), (0, 1, 2), "ten minutes later");
        assert_eq!(closes(&workers), [(CloseReason::IdleTimeout, 1)]);
        assert_eq!(anna.take(1).number, 0);
    });
}

#[test]
fn a_server_is_shown_to_be_back_though_nobody_has_asked_for_it() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 5);
        let _pool = User::new(&workers, 0, "u").pool;
        let refuses = Variables {
            connect_retries_on_failure: 0,
            ..Variables::default()
        };
        let a_minute_ago = Instant::now() - Duration::from_secs(60);
        workers
            .first_row()
            .health
            .on_failure(a_minute_ago, &refuses, false);
        assert_eq!(row(&workers, 0).status, ServerStatus::Shunned);
        workers.advance(10);
        assert_eq!(row(&workers, 0).status, ServerStatus::Online);
    });
}

#[test]
fn a_full_server_gets_idle_connections_back_from_every_worker() {
    with_runtime(|| {
        let servers = [server(1, "a", 100), server(2, "b", 100)];
        let workers = Workers::new(2, config(1, &servers));
        let [one, two, elsewhere] = &mut users(&workers);
        let idle = one.take(1);
        let busy = two.take(1);
        idle.release();
        elsewhere.take(2).release();
        workers.advance(3);
        let refusal = Answer::Refuse(Fault::Full);
        workers.script.answers.lock().push_back(refusal);
        waits(&mut User::new(&workers, 1, "other").acquire(1));
        workers.advance(1);
        assert_eq!(counts(&workers, 0), (1, 0, 2));

        workers.advance(100);
        busy.release();
        workers.advance(12);
        assert_eq!(counts(&workers, 0), (0, 1, 2), "nobody waits any more");
        drop(one.take(1));
        // The pause after a refusal goes by the real clock.
        let earlier = Instant::now() - Duration::from_secs(1);
        workers.first_row().health.on_full(earlier);
        one.take(1).release();
        workers.advance(100);
        assert_eq!(counts(&workers, 0), (0, 1, 3), "a later connection stays");
        assert_eq!(counts(&workers, 1), (0, 1, 1), "another server");
    });
}

/// Records that the server has refused a login of `user` with the error `code`.
fn note_refusal(workers: &Workers, user: &str, code: u16) {
    let error = ConnectError::Server {
        error: ServerError {
            code,
            sqlstate: *b"08004",
            message: String::new(),
            raw: Vec::new(),
        },
        fault: Fault::Full,
    };
    let row = workers.first_row();
    (workers.rows).note_failed_login(Protocol::Mysql, row.address(), (user, ""), &error);
}

#[test]
fn a_refused_health_check_leaves_a_user_its_last_connection() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 100);
        let mut users = users::<3>(&workers);
        let held: Vec<_> = users.iter_mut().map(|user| user.take(1)).collect();
        held.into_iter().for_each(PooledConnection::release);
        note_refusal(&workers, "monitor", 1040);
        workers.advance(30);
        assert_eq!(counts(&workers, 0), (0, 1, 3));
        assert_eq!(closes(&workers), [(CloseReason::ServerFull, 2)]);
    });
}

/// Lets a full server refuse the request of `user`, which then waits.
async fn refuse<'a>(workers: &Workers, user: &'a mut User) -> Acquiring<'a> {
    refuse_for(Fault::Full, workers, user).await
}

async fn refuse_for<'a>(fault: Fault, workers: &Workers, user: &'a mut User) -> Acquiring<'a> {
    let row = workers.first_row();
    // The pause after an earlier refusal goes by the real clock.
    row.health.on_full(Instant::now() - Duration::from_secs(1));
    workers
        .script
        .answers
        .lock()
        .push_back(Answer::Refuse(fault));
    let mut waiting = user.acquire(1);
    while !row.server.refused_waiters.has_waiters() {
        waits(&mut waiting);
        next_turn().await;
    }
    waiting
}

#[test]
fn on_a_full_server_the_last_connection_serves_all_workers_until_another_user_waits() {
    block_on(async {
        let workers = Workers::with_limit(2, 100);
        User::new(&workers, 0, "u").take(1).release();
        let [mut same, mut other] = ["u", "other"].map(|name| User::new(&workers, 1, name));
        let mut waiting = refuse(&workers, &mut same).await;
        workers.deliver();
        ready(&mut waiting).unwrap().release();
        workers.advance(30);
        assert_eq!(counts(&workers, 0), (0, 1, 1));

        let _waiting = refuse(&workers, &mut other).await;
        workers.advance(1);
        assert_eq!(counts(&workers, 0), (0, 0, 1));
    });
}

#[test]
fn on_a_full_server_a_connection_in_use_is_not_closed_for_a_session_that_needs_a_new_one() {
    block_on(async {
        let workers = Workers::with_limit(1, 100);
        let [mut open, mut new] = users(&workers);
        new.login.flavour = 1;
        open.take(1).release();
        workers.advance(3);
        let waiting = refuse(&workers, &mut new).await;
        workers.advance(1);
        assert_eq!(counts(&workers, 0), (0, 1, 1));
        drop(waiting);

        workers.advance(100);
        let _waiting = refuse(&workers, &mut new).await;
        workers.advance(1);
        assert_eq!(counts(&workers, 0), (0, 0, 1), "unused for ten seconds");
    });
}

#[test]
fn at_a_user_s_own_limit_its_last_connection_gives_way_to_its_other_sessions() {
    const TOO_MANY_USER_CONNECTIONS: u16 = 1203;
    block_on(async {
        let workers = Workers::with_limit(1, 100);
        let [mut open, mut new] = users(&workers);
        new.login.flavour = 1;
        open.take(1).release();
        workers.advance(3);
        let _waiting = refuse(&workers, &mut new).await;
        note_refusal(&workers, "u", TOO_MANY_USER_CONNECTIONS);
        workers.advance_with(1, &|_| true);
        assert_eq!(closes(&workers), [(CloseReason::ServerFull, 1)]);
    });
}

#[test]
fn a_request_that_waits_for_a_rotation_wants_only_its_own_user_s_connections() {
    block_on(async {
        let workers = Workers::with_limit(2, 100);
        let [mut same, mut other] = ["u", "other"].map(|name| User::new(&workers, 0, name));
        let mut rotating = User::new(&workers, 1, "u");
        let own = same.take(1);
        let foreign = other.take(1);
        // The server was full once, after both logins.
        note_refusal(&workers, "monitor", 1040);
        let mut waiting = refuse_for(Fault::Rotating, &workers, &mut rotating).await;
        assert!(own.is_wanted() && !foreign.is_wanted());
        foreign.release();
        workers.advance(30);
        assert_eq!(closes(&workers), []);
        own.release();
        assert_eq!(ready(&mut waiting).unwrap().number, 0);
    });
}

/// Gives each of `count` users one idle connection.
fn with_last_connections(count: usize) -> Workers {
    let workers = Workers::with_limit(1, 100);
    for user in 0..count {
        User::new(&workers, 0, &user.to_string()).take(1).release();
    }
    workers.advance(3);
    workers
}

#[test]
fn open_sessions_keep_their_connections_while_other_programs_take_the_freed_places() {
    for (users, kept) in [(1, 1), (5, 4)] {
        block_on(async {
            let workers = with_last_connections(users);
            let mut new = User::new(&workers, 0, "new");
            for _ in 0..5 {
                let _waiting = refuse(&workers, &mut new).await;
                workers.advance_with(10, &|_| true);
                assert_eq!(counts(&workers, 0).1, kept);
            }
            let _waiting = refuse(&workers, &mut new).await;
            workers.advance_with(60, &|_| true);
            assert_eq!(counts(&workers, 0).1, 0, "unused for ten seconds");
        });
    }
}

#[test]
fn users_take_turns_on_a_server_that_the_node_has_filled() {
    block_on(async {
        let workers = with_last_connections(5);
        for round in 0..5 {
            let mut new = User::new(&workers, 0, &format!("new {round}"));
            let waiting = refuse(&workers, &mut new).await;
            workers.advance_with(3, &|_| true);
            assert_eq!(counts(&workers, 0).1, 4);
            drop(waiting);
            let earlier = Instant::now() - Duration::from_secs(1);
            workers.first_row().health.on_full(earlier);
            new.take(1).release();
        }
    });
}

fn lender(row: &ServerRow) -> Lender {
    Lender {
        address: row.address().clone(),
        scope: "u".into(),
    }
}

#[test]
fn a_busy_pool_lends_its_next_released_connection() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 1);
        let [first, second] = &mut users(&workers);
        let busy = first.take(1);
        let row = workers.first_row();
        let mut waiting = second.acquire(1);
        waits(&mut waiting);
        let lender = lender(&row);
        let mut loan = Box::pin(first.pool.borrow(&lender, pending::<()>()));
        assert!(poll_once(loan.as_mut()).is_pending());
        busy.release();
        let Poll::Ready(Some(lent)) = poll_once(loan.as_mut()) else {
            panic!("no loan")
        };
        lent.release();
        assert_eq!(ready(&mut waiting).unwrap().number, 0);
    });
}

#[test]
fn a_loan_does_not_count_as_a_use() {
    with_runtime(|| {
        let workers = Workers::with_limit(1, 1);
        let mut user = User::new(&workers, 0, "u");
        user.take(1).release();
        let released = user.ctx.ticker().now();
        let row = workers.first_row();
        let lender = lender(&row);
        for _ in 0..2 {
            workers.advance(5);
            let mut loan = Box::pin(user.pool.borrow(&lender, pending::<()>()));
            let Poll::Ready(Some(lent)) = poll_once(loan.as_mut()) else {
                panic!("no loan")
            };
            assert_eq!(lent.inner().last_used, released);
            lent.end_loan();
        }
    });
}

#[test]
fn a_second_connection_that_does_not_answer_is_replaced() {
    block_on(async {
        let workers = Workers::with_limit(1, 2);
        let [first, second] = &mut users(&workers);
        let busy = first.take(1);
        second.take(1).release();
        let mut loan = Box::pin(busy.borrow_second());
        assert!(poll_once(loan.as_mut()).is_pending());
        workers.advance(7);
        assert_eq!(loan.await.unwrap().number, 2);
        assert_eq!(closes(&workers)[0], (CloseReason::Lost, 1));
    });
}

#[test]
fn a_second_connection_is_not_kept_at_an_address_that_the_monitor_has_not_checked() {
    block_on(async {
        let writer = Server {
            probed_at: Some([127, 0, 0, 2].into()),
            ..server(1, "127.0.0.1", 2)
        };
        let workers = Workers::new(1, config(1, std::slice::from_ref(&writer)));
        let mut user = User::new(&workers, 0, "u");
        let busy = user.take(1);
        let names = &user.ctx.dialer.names[Protocol::Mysql.index()];
        names.refresh(&writer.address, true).await;
        assert!(busy.borrow_second().await.is_none());
        assert_eq!(closes(&workers), [(CloseReason::Reconfigured, 1)]);
    });
}
