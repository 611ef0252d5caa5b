//! The limits and pool modes of `pgsql_pools`.

use quorumsql_config::{PoolSettings, Pools};

use super::*;

/// A state with one row for all users and databases. A limit of 0 is none.
pub(super) fn limited(
    [size, reserve, database_limit, user_limit]: [u32; 4],
    max: u32,
) -> RuntimeState {
    let settings = PoolSettings {
        multiplex: None,
        size: Some(size),
        reserve: Some(reserve),
        database_limit: Some(database_limit),
        user_limit: Some(user_limit),
    };
    let mut state = config(1, &[server(1, "a", max)]);
    let mut pools = Pools::default();
    pools.insert("*".into(), "*".into(), settings);
    let side = Arc::make_mut(&mut Arc::make_mut(&mut state.config).mysql);
    Arc::make_mut(&mut side.accounts).pools = Arc::new(pools);
    state
}

pub(super) fn client(workers: &Workers, worker: usize, user: &str, database: &str) -> User {
    User {
        key: PoolKey::new(KeyParts {
            user: user.into(),
            database: database.into(),
            ..KeyParts::default()
        }),
        ..User::new(workers, worker, user)
    }
}

#[test]
fn a_full_pair_keeps_out_no_other_and_passes_its_connection_between_workers() {
    with_runtime(|| {
        let workers = Workers::new(2, limited([1, 0, 0, 0], 10));
        let held = client(&workers, 0, "ann", "shop").take(1);
        let mut second = client(&workers, 1, "ann", "shop");
        let mut waiting = second.acquire(1);
        waits(&mut waiting);
        let others = [("bob", "shop"), ("ann", "blog")];
        let _others = others.map(|(user, database)| client(&workers, 1, user, database).take(1));
        held.release();
        ready(&mut waiting).unwrap().release();
        // The connection is idle on the other worker.
        let mut third = client(&workers, 0, "ann", "shop");
        let mut waiting = third.acquire(1);
        waits(&mut waiting);
        workers.deliver();
        let held = ready(&mut waiting).unwrap();
        assert_eq!((held.number, counts(&workers, 0)), (0, (3, 0, 3)));

        let mut last = client(&workers, 0, "ann", "shop");
        let mut waiting = last.acquire(1);
        waits(&mut waiting);
        workers.advance(200);
        let error = ready(&mut waiting).unwrap_err();
        assert!(
            error
                .cause()
                .contains(r#"pool_size of user "ann" and database "shop""#)
        );
        assert!(matches!(
            error,
            AcquireError::Timeout { limit: Some(_), .. }
        ));
    });
}

#[test]
fn who_waits_at_the_limit_of_a_user_takes_no_place_in_the_database() {
    with_runtime(|| {
        let workers = Workers::new(1, limited([0, 0, 1, 1], 10));
        let held = client(&workers, 0, "ann", "shop").take(1);
        let mut ann = client(&workers, 0, "ann", "blog");
        let mut waiting = ann.acquire(1);
        waits(&mut waiting);
        let of_bob = client(&workers, 0, "bob", "blog").take(1);
        // Idle connections are closed to make room under both limits.
        held.release();
        waits(&mut waiting);
        of_bob.release();
        let _held = ready(&mut waiting).unwrap();
        assert_eq!(counts(&workers, 0), (1, 0, 3));
    });
}

#[test]
fn a_busy_pair_does_not_starve_those_who_wait_at_a_wider_limit() {
    for state in [limited([1, 0, 1, 0], 10), limited([1, 0, 0, 0], 1)] {
        with_runtime(|| {
            let workers = Workers::new(1, state);
            let mut held = client(&workers, 0, "ann", "shop").take(1);
            let mut bob = client(&workers, 0, "bob", "shop");
            let mut waiting = bob.acquire(1);
            for turn in 0.. {
                assert!(turn < 100, "bob starves");
                waits(&mut waiting);
                let mut ann = client(&workers, 0, "ann", "shop");
                let mut next = ann.acquire(1);
                waits(&mut next);
                held.release();
                let Poll::Ready(found) = poll_once(next.as_mut()) else {
                    break;
                };
                held = found.unwrap();
            }
            ready(&mut waiting).unwrap();
        });
    }
}

#[test]
fn new_sizes_apply_to_connections_and_waiters_that_exist() {
    with_runtime(|| {
        let workers = Workers::new(1, limited([0; 4], 10));
        let [mut one, mut two, mut three] = users(&workers);
        let uncounted = one.take(1);
        workers.swap(limited([1, 0, 0, 0], 10));
        uncounted.release();
        assert_eq!(counts(&workers, 0), (0, 0, 1));
        let first = one.take(1);
        let mut waiting = two.acquire(1);
        waits(&mut waiting);
        workers.swap(limited([2, 0, 0, 0], 10));
        let second = ready(&mut waiting).unwrap();
        first.release();
        second.release();
        workers.swap(limited([1, 1, 0, 0], 10));
        workers.advance(60);
        assert_eq!(counts(&workers, 0), (0, 1, 3), "an idle reserve is closed");

        let _held = one.take(1);
        let mut waiting = three.acquire(1);
        for ticks in [49, 2, 0] {
            waits(&mut waiting);
            workers.advance(ticks);
        }
        ready(&mut waiting).unwrap();
    });
}

#[test]
fn no_limit_is_ever_exceeded_and_nobody_is_forgotten() {
    bolero::check!()
        .with_type::<([u8; 4], Vec<(u8, u8)>)>()
        .for_each(|(sizes, steps)| {
            block_on(async {
                let [size, of_database, of_user, max] = sizes.map(|size| u32::from(size % 3) + 1);
                let workers = Workers::new(2, limited([size, 0, of_database, of_user], max + 1));
                let pair = |n: usize| (["u", "v"][n / 3 % 2], ["a", "b"][n / 6]);
                let mut users: Vec<_> = (0..12)
                    .map(|n| client(&workers, n % 2, pair(n).0, pair(n).1))
                    .collect();
                let mut states: Vec<_> = users
                    .iter_mut()
                    .map(|user| (Some(user.acquire(1)), None))
                    .collect();
                let last_rounds = (0..600).flat_map(|n| [0, 2].map(|what| ((n % 12) as u8, what)));
                for (who, what) in steps.iter().copied().take(200).chain(last_rounds) {
                    let (future, held) = &mut states[usize::from(who) % 12];
                    match what % 4 {
                        0 | 1 => {
                            if let Some(waiting) = future
                                && let Poll::Ready(result) = poll_once(waiting.as_mut())
                            {
                                (*future, *held) = (None, Some(result.unwrap()));
                            }
                        }
                        2 => held.take().into_iter().for_each(PooledConnection::release),
                        _ if held.is_some() => *held = None,
                        _ => *future = None,
                    }
                    workers.deliver();
                    let rows = &workers.rows;
                    let open = rows
                        .ledger(Fake::PROTOCOL)
                        .connections(rows.gate(Fake::PROTOCOL));
                    for one in &open {
                        let count = |of_user: bool, of_database: bool| {
                            let others = open.iter();
                            others
                                .filter(|other| !of_user || other.user == one.user)
                                .filter(|other| !of_database || other.database == one.database)
                                .count() as u32
                        };
                        assert!(count(true, true) <= size);
                        assert!(count(false, true) <= of_database && count(true, false) <= of_user);
                    }
                }
                let is_served = states.iter().all(|(future, _)| future.is_none());
                assert!(is_served, "somebody is forgotten");
            });
        });
}

#[test]
fn in_session_mode_a_connection_serves_the_next_session_only_after_a_reset() {
    block_on(async {
        let workers = Workers::with_limit(1, 10);
        // A connection of flavour 1 fails its reset.
        for (flavour, numbers) in [(0, [0, 0]), (1, [1, 2])] {
            for number in numbers {
                let mut user = User::new(&workers, 0, "u");
                user.key = PoolKey::new(KeyParts {
                    multiplex: Some(false),
                    ..KeyParts::default()
                });
                user.login.flavour = flavour;
                for _ in 0..2 {
                    let own = user.take(1);
                    assert_eq!(own.number, number);
                    own.release();
                }
                user.pool.recycle_reserved_of(&user.session.holder);
                assert_eq!(counts(&workers, 0).0, 1, "in use until it is reset");
                next_turn().await;
            }
        }
        assert_eq!(counts(&workers, 0), (0, 1, 3));
    });
}

#[test]
fn a_change_in_one_hostgroup_decides_the_work_on_the_same_server_in_another() {
    with_runtime(|| {
        let moved = server(2, "a", 5);
        let other = server(3, "b", 5);
        let workers = Workers::new(1, config(1, &[server(1, "a", 5), other.clone()]));
        let mut user = User::new(&workers, 0, "u");
        let held = user.take(1);
        workers.swap(config(2, &[moved.clone(), other.clone()]));
        let apply_in = |hostgroup, servers: &[Server]| {
            let scope = [(Protocol::Mysql, HostgroupId(hostgroup))].into();
            workers.rows.apply_in(&config(2, servers), &scope);
        };
        apply_in(1, &[moved.clone(), other.clone()]);
        assert!(!held.is_cut());
        let status = ServerStatus::Unreachable;
        let servers = [Server { status, ..moved }, other];
        apply_in(3, &servers);
        assert!(!held.is_cut(), "the hostgroup was not asked for");
        apply_in(2, &servers);
        assert!(held.is_cut());
    });
}

#[test]
fn reads_beyond_the_writers_share_are_made_up_for() {
    with_runtime(|| {
        let workers = Workers::new(1, config(1, &[server(1, "a", 5), server(1, "b", 5)]));
        let mut user = User::new(&workers, 0, "u");
        let writer = workers.first_row();
        let extra = &workers.contexts[0].row_cells(&writer).extra_reads;
        extra.add(20);
        let mut reads = 0;
        loop {
            let held = user.take(1);
            if held.host == "a" {
                break;
            }
            held.release();
            reads += 1;
        }
        assert!(reads >= 20 && extra.get() == 0, "{reads}");
    });
}
