//! Drains simulated applications, in steps of a millisecond.

use quorumsql_basics::random::SeededRandom;

use super::*;

const NODES: u32 = 3;
const REPORT_MS: u32 = 10;
const DRAIN_MS: u32 = 5000;
const FIRST_PHASE_MS: u32 = 4000;

#[derive(Clone, Copy, Debug)]
struct Application {
    workers: u32,
    /// How many of the workers run transactions inside their transaction.
    nesting: u32,
    /// The number of those inner transactions in a row.
    inner: u32,
    inner_ms: u32,
    /// The time for which the outer transaction is idle anyway.
    idle_ms: u32,
    /// The time between two outer transactions.
    pause_ms: u32,
    /// Somebody leaves a transaction open for this long after the drain has begun.
    stray_ms: u32,
    /// All outer transactions begin by locking the same row.
    has_hot_row: bool,
}

const JOB_QUEUE: Application = Application {
    workers: 8,
    nesting: 8,
    inner: 1,
    inner_ms: 2,
    idle_ms: 50,
    pause_ms: 20,
    stray_ms: 0,
    has_hot_row: false,
};

#[derive(Clone, Copy)]
enum Action {
    Begin,
    Lock,
    Unlock,
    Sleep(u32),
    Commit,
}

struct Transaction {
    node: u32,
    began: u32,
    is_marked: bool,
}

#[derive(Default)]
struct Worker {
    script: Vec<Action>,
    done: usize,
    wakes_at: u32,
    open: Vec<Transaction>,
    /// The node that holds the worker's BEGIN.
    held_by: Option<u32>,
    /// The node that delays the answer to the worker's COMMIT.
    delayed_by: Option<u32>,
}

impl Worker {
    fn new(application: Application, number: u32, wakes_at: u32) -> Self {
        let mut script = vec![Action::Begin];
        script.extend(application.has_hot_row.then_some(Action::Lock));
        script.push(Action::Sleep(application.idle_ms));
        for _ in (0..application.inner).filter(|_| number < application.nesting) {
            let work = Action::Sleep(application.inner_ms);
            script.extend([Action::Begin, work, Action::Commit]);
        }
        script.extend([
            Action::Unlock,
            Action::Commit,
            Action::Sleep(application.pause_ms),
        ]);
        Self {
            script,
            wakes_at,
            ..Self::default()
        }
    }

    fn next_action(&self) -> Action {
        self.script[self.done % self.script.len()]
    }

    fn act(&mut self, ms: u32, is_locked: &mut bool, random: &mut impl FnMut(u32) -> u32) {
        if self.held_by.is_some() || self.delayed_by.is_some() || ms < self.wakes_at {
            return;
        }
        match self.next_action() {
            Action::Lock if *is_locked => return,
            Action::Lock => *is_locked = true,
            Action::Unlock => *is_locked = false,
            Action::Begin => self.held_by = Some(random(NODES)),
            Action::Sleep(time) => self.wakes_at = ms + time + random(time / 10 + 1),
            Action::Commit => {
                let marked = self.open.pop().filter(|ended| ended.is_marked);
                self.delayed_by = marked.map(|ended| ended.node);
            }
        }
        self.done += 1;
    }

    fn obey(&mut self, node: u32, order: DrainOrder, ms: u32) {
        if order == DrainOrder::Pass {
            if self.held_by.take_if(|own| *own == node).is_some() {
                self.open.push(Transaction {
                    node,
                    began: ms,
                    is_marked: false,
                });
            }
            return;
        }
        for open in self.open.iter_mut().filter(|open| open.node == node) {
            open.is_marked = order == DrainOrder::Mark;
        }
        (self.delayed_by).take_if(|own| *own == node && order == DrainOrder::Unmark);
    }
}

/// The milliseconds after which the last transaction has ended; `None` if one outlasts the drain.
fn drain(application: Application, seed: u64) -> Option<u32> {
    let mut dice = SeededRandom(seed);
    let mut random = |limit: u32| dice.below_u64(limit.into()) as u32;
    let period = application.idle_ms + application.inner_ms + application.pause_ms;
    let mut workers: Vec<_> = (0..application.workers)
        .map(|number| Worker::new(application, number, random(period)))
        .collect();
    let start = 2 * period;
    let mut is_locked = false;
    let mut is_stray_marked = false;
    for ms in 0..start {
        for worker in &mut workers {
            worker.act(ms, &mut is_locked, &mut random);
            (0..NODES).for_each(|node| worker.obey(node, DrainOrder::Pass, ms));
        }
    }
    let millis = |ms: u32| Duration::from_millis(ms.into());
    let epoch = Instant::now();
    let mut waves = Waves::new(epoch);
    for age in 0..DRAIN_MS {
        let ms = start + age;
        for worker in &mut workers {
            worker.act(ms, &mut is_locked, &mut random);
        }
        let node = age % REPORT_MS;
        if node >= NODES {
            continue;
        }
        let open = workers.iter().flat_map(|worker| &worker.open);
        let stray = (node == 0 && age < application.stray_ms).then_some(start);
        let open = open.filter(|open| open.node == node);
        let marked = open.clone().filter(|open| open.is_marked).count();
        let began: Vec<_> = open.map(|open| open.began).chain(stray).collect();
        let held = workers.iter().filter(|worker| worker.held_by == Some(node));
        let blocked = workers.iter().filter(|worker| {
            matches!(worker.next_action(), Action::Lock)
                && worker.open.iter().any(|open| open.node == node)
        });
        let report = Transactions {
            open: began.len(),
            idle: began.len() - blocked.count(),
            marked: marked + usize::from(stray.is_some() && is_stray_marked),
            held: held.count(),
            oldest: millis(ms - began.iter().min().unwrap_or(&ms)),
            time_left: millis(FIRST_PHASE_MS.saturating_sub(age)),
        };
        waves.on_report(node.into(), report, epoch + millis(age));
        if let Some(order) = waves.take_order(node.into()) {
            if node == 0 && order != DrainOrder::Pass {
                is_stray_marked = order == DrainOrder::Mark;
            }
            for worker in &mut workers {
                worker.obey(node, order, ms);
            }
        }
        if age >= NODES && waves.is_over() {
            assert!(workers.iter().all(|worker| worker.open.is_empty()));
            return Some(age);
        }
    }
    None
}

/// Asserts that each of several drains ends within `limit_ms`.
#[track_caller]
fn assert_drains(application: Application, limit_ms: u32) {
    for seed in 0..5 {
        let ms = drain(application, seed);
        assert!(
            ms.is_some_and(|ms| ms <= limit_ms),
            "{application:?}, seed {seed}: {ms:?}"
        );
    }
}

#[test]
fn transactions_that_wait_for_others_need_few_waves() {
    for pause_ms in [0, 20, 50, 200] {
        assert_drains(
            Application {
                pause_ms,
                ..JOB_QUEUE
            },
            500,
        );
    }
    for nesting in [8, 60] {
        assert_drains(
            Application {
                workers: 60,
                nesting,
                ..JOB_QUEUE
            },
            500,
        );
    }
    assert_drains(
        Application {
            inner: 5,
            ..JOB_QUEUE
        },
        1000,
    );
}

#[test]
fn transactions_that_queue_for_one_lock_finish_in_one_round() {
    assert_drains(
        Application {
            workers: 16,
            nesting: 16,
            has_hot_row: true,
            ..JOB_QUEUE
        },
        2000,
    );
}

#[test]
fn a_new_round_frees_an_inner_transaction_that_was_marked() {
    assert_drains(
        Application {
            inner_ms: 150,
            ..JOB_QUEUE
        },
        1500,
    );
}

#[test]
fn waves_for_a_stray_transaction_leave_nothing_stuck() {
    for stray_ms in [1000, 1400, 2200, 3000] {
        assert_drains(
            Application {
                stray_ms,
                ..JOB_QUEUE
            },
            stray_ms + 300,
        );
    }
}

#[test]
fn waves_do_not_make_slow_transactions_outlast_the_drain() {
    for (idle_ms, limit_ms) in [(50, 70), (300, 800), (3000, DRAIN_MS)] {
        assert_drains(
            Application {
                nesting: 0,
                idle_ms,
                ..JOB_QUEUE
            },
            limit_ms,
        );
    }
}
