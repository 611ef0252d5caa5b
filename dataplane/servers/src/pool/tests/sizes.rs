//! `min_pool_size`, the reserve pool, and pauses.

use quorumsql_config::{HostgroupAttributes, Paused};

use super::*;

fn with(max_connections: u32, attributes: HostgroupAttributes) -> RuntimeState {
    let attributes = Arc::new(attributes);
    config(
        1,
        &[Server {
            attributes,
            ..server(1, "a", max_connections)
        }],
    )
}

fn with_minimum(min_pool_size: u32) -> RuntimeState {
    with(
        4,
        HostgroupAttributes {
            min_pool_size,
            ..HostgroupAttributes::default()
        },
    )
}

pub(super) fn paused(mut state: RuntimeState) -> RuntimeState {
    let side = Arc::make_mut(&mut Arc::make_mut(&mut state.config).mysql);
    Arc::make_mut(&mut side.variables).paused = Paused {
        all: true,
        ..Paused::default()
    };
    state
}

/// Advances the clock by one second, and lets the tasks run that the sweep starts.
async fn sweep(workers: &Workers) {
    workers.advance(10);
    next_turn().await;
}

#[test]
fn a_minimum_is_filled_within_the_limit_and_outlasts_the_surplus() {
    block_on(async {
        let workers = Workers::new(2, with_minimum(9));
        for worker in [0, 1] {
            User::new(&workers, worker, "u").take(1).release();
        }
        sweep(&workers).await;
        assert_eq!(counts(&workers, 0), (0, 4, 4));
        workers.swap(with_minimum(3));
        workers.advance(60);
        next_turn().await;
        assert_eq!(counts(&workers, 0), (0, 3, 4));
    });
}

#[test]
fn a_minimum_rests_during_a_pause_and_ends_with_a_refused_login() {
    block_on(async {
        let workers = Workers::new(1, with_minimum(2));
        User::new(&workers, 0, "u").take(1).release();
        workers.swap(paused(with_minimum(2)));
        sweep(&workers).await;
        assert_eq!(counts(&workers, 0), (0, 0, 1));
        workers
            .script
            .answers
            .lock()
            .push_back(Answer::Refuse(Fault::Client));
        workers.swap(with_minimum(2));
        for _ in 0..3 {
            sweep(&workers).await;
        }
        assert_eq!((counts(&workers, 0), row(&workers, 0).err), ((0, 0, 1), 1));
    });
}

#[test]
fn a_pool_that_was_full_stays_open_for_the_next_burst() {
    for (percent, has_queued, kept) in [(10, false, 1), (10, true, 3), (0, true, 1)] {
        with_runtime(|| {
            let mut state = with(3, HostgroupAttributes::default());
            let side = Arc::make_mut(&mut Arc::make_mut(&mut state.config).mysql);
            Arc::make_mut(&mut side.variables).free_connections_pct = percent;
            let workers = Workers::new(1, state);
            let [mut late, mut burst @ ..] = users::<4>(&workers);
            let held: Vec<_> = burst.iter_mut().map(|user| user.take(1)).collect();
            if has_queued {
                waits(&mut late.acquire(1));
            }
            held.into_iter().for_each(|one| one.release());
            workers.advance(580);
            assert_eq!(counts(&workers, 0), (0, kept, 3), "{percent} {has_queued}");
            workers.advance(40);
            assert_eq!(counts(&workers, 0), (0, 1, 3));
        });
    }
}

#[test]
fn the_reserve_is_for_those_who_have_waited_and_goes_when_idle() {
    with_runtime(|| {
        let attributes = HostgroupAttributes {
            reserve_pool_size: 1,
            reserve_pool_timeout: Duration::from_secs(1),
            free_connections_pct: Some(100),
            ..HostgroupAttributes::default()
        };
        let workers = Workers::new(1, with(1, attributes));
        let [mut one, mut two, mut three] = users(&workers);
        let _held = one.take(1);
        let mut second = two.acquire(1);
        let mut third = three.acquire(1);
        for ticks in [0, 9, 2] {
            assert_eq!(counts(&workers, 0), (1, 0, 1));
            workers.advance(ticks);
            waits(&mut third);
        }
        let of_reserve = ready(&mut third).unwrap();
        waits(&mut second);
        workers.advance(20);
        waits(&mut second);
        of_reserve.release();
        ready(&mut second).unwrap().release();
        assert_eq!(counts(&workers, 0), (1, 1, 2));
        workers.advance(60);
        assert_eq!(counts(&workers, 0), (1, 0, 2));
    });
}

#[test]
fn nobody_fails_or_is_served_during_a_pause() {
    with_runtime(|| {
        let state = || config(1, &[server(1, "a", 1)]);
        let workers = Workers::new(1, state());
        let [mut one, mut two] = users(&workers);
        let held = one.take(1);
        let mut queued = two.acquire(1);
        waits(&mut queued);
        workers.swap(paused(state()));
        workers.advance(200);
        waits(&mut queued);
        held.release();
        workers.advance(200);
        waits(&mut queued);
        assert_eq!(counts(&workers, 0), (0, 0, 1));
        workers.swap(state());
        workers.advance(1);
        assert_eq!(ready(&mut queued).unwrap().number, 1);
    });
}
