//! Lets the workers of an idle node skip ticks.
//!
//! A tick also polls what other threads have changed, such as the servers' roles and another
//! worker's need for a connection. That can wait only while no worker has an active session, so the
//! first worker that gets one wakes the others.

use std::sync::atomic::Ordering::Relaxed;

use super::WorkerContext;
use super::runtime::{Message, SharedState};

/// The ticks without an active session after which a worker counts as idle.
const IDLE_AFTER: u64 = 50;
/// The most ticks that pass at once, so that the pools are still swept once a second.
const MAX_REST: u64 = 10;

/// Whether one worker is idle.
#[derive(Default)]
pub(super) struct Idleness {
    /// The last tick at which the worker had work.
    busy_at: u64,
}

impl Idleness {
    /// Tells the other workers whether this worker is idle. Runs at each tick.
    pub(super) fn publish(&mut self, ctx: &WorkerContext) {
        let now = ctx.ticker().now();
        if has_work(ctx) {
            self.busy_at = now;
        }
        let is_idle = now >= self.busy_at + IDLE_AFTER;
        let published = &ctx.shared.seats[ctx.index].is_idle;
        if published.load(Relaxed) != is_idle {
            published.store(is_idle, Relaxed);
            if !is_idle {
                ctx.shared.end_rests();
            }
        }
    }
}

fn has_work(ctx: &WorkerContext) -> bool {
    ctx.sessions.has_active() || ctx.shared.drain().is_some()
}

/// The number of ticks that may pass before this worker must see the next one.
pub(super) fn rest_ticks(ctx: &WorkerContext) -> u64 {
    if has_work(ctx) || !(ctx.shared.seats.iter()).all(|seat| seat.is_idle.load(Relaxed)) {
        return 1;
    }
    ctx.ticker().ticks_to_next_timer().min(MAX_REST)
}

impl SharedState {
    /// Makes all workers tick again.
    pub(super) fn end_rests(&self) {
        for seat in &self.seats {
            // A worker with a full inbox is awake.
            drop(seat.inbox.try_send(Message::Run(Box::new(|_| {}))));
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_config::Protocol;
    use quorumsql_io::TICK;
    use quorumsql_servers::testing::{block_on, config};

    use super::*;
    use crate::worker::testing::Workers;

    #[test]
    fn workers_rest_until_a_timer_and_only_while_all_are_idle() {
        block_on(async {
            let workers = Workers::new(2, config(1, &[]));
            let [first, second] = [0, 1].map(|index| &*workers.contexts[index]);
            let mut idleness = [Idleness::default(), Idleness::default()];
            let mut rests_at = |tick| {
                for (ctx, idleness) in [first, second].into_iter().zip(&mut idleness) {
                    ctx.on_tick(tick);
                    idleness.publish(ctx);
                }
                [first, second].map(rest_ticks)
            };
            assert_eq!(rests_at(IDLE_AFTER - 1), [1, 1]);
            assert_eq!(rests_at(IDLE_AFTER), [MAX_REST, MAX_REST]);
            let timer = first.ticker().timer();
            timer.arm(3 * TICK);
            assert_eq!(rests_at(IDLE_AFTER + 1), [3, MAX_REST]);
            let place = second.shared.seats[1].take_place();
            let session = second.sessions.open(Protocol::Mysql, place);
            assert_eq!(rests_at(IDLE_AFTER + 2), [1, 1]);
            drop(session);
            assert_eq!(rests_at(2 * IDLE_AFTER + 2), [MAX_REST, MAX_REST]);
        });
    }
}
