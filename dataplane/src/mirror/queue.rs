//! One worker's queue of mirror copies, and the tasks that run them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_config::workload::Class;
use quorumsql_io::driver;
use quorumsql_io::ticker::micros;
use quorumsql_observe::mirror::{Answer, CopyError, SummaryBuilder};
use quorumsql_observe::stats::ProtocolCells;
use quorumsql_observe::stats::budget::Budget;
use quorumsql_policy::workload::{Entry, SessionHolds, Ticket};
use quorumsql_servers::backend::STOP_LIMIT;
use quorumsql_servers::pool::Dialect;
use quorumsql_types::Counter;
use quorumsql_wire::sql::StatementClass;

use super::connections::Connections;
use super::guard::WriteGuard;
use super::{Job, Request};
use crate::worker::WorkerContext;

/// The most memory that a node's waiting copies may hold, per protocol.
const MAX_BYTES: usize = 64 << 20;

/// One worker's copies of one protocol.
pub(crate) struct Queue<R: Request> {
    waiting: RefCell<VecDeque<Box<Job<R>>>>,
    bytes: Cell<usize>,
    connections: Rc<Connections<R>>,
    guard: WriteGuard,
}

/// The part of a node-wide `limit` on `counter` that the other workers leave. The whole load may be
/// on one worker.
fn room(
    ctx: &WorkerContext,
    protocol: Protocol,
    limit: usize,
    counter: fn(&ProtocolCells) -> &Counter,
) -> usize {
    let others = (ctx.shared().seats.iter()).filter(|seat| seat.index != ctx.index);
    let used = others.map(|seat| counter(seat.cells.protocol(protocol)).get() as usize);
    limit.saturating_sub(used.sum())
}

/// The most copies that this worker may run. At least one, or nothing would empty its queue.
fn concurrency(ctx: &WorkerContext, protocol: Protocol) -> usize {
    let limit = ctx.config().variables(protocol).mirror_max_concurrency;
    room(ctx, protocol, limit, |cells| &cells.mirror_running).max(1)
}

/// The most copies that may wait on this worker.
fn queue_length(ctx: &WorkerContext, protocol: Protocol) -> usize {
    let limit = ctx.config().variables(protocol).mirror_max_queue_length;
    room(ctx, protocol, limit, |cells| &cells.mirror_queued)
}

fn byte_budget(ctx: &WorkerContext, protocol: Protocol) -> Budget {
    ctx.shared().budgets[protocol.index()]
        .mirror_bytes
        .of(ctx.index)
}

/// The number of this worker's tasks that run copies.
fn running(ctx: &WorkerContext, protocol: Protocol) -> usize {
    ctx.stats(protocol).mirror_running.get() as usize
}

/// Whether a copy could neither start nor wait now.
pub(crate) fn is_full(ctx: &WorkerContext, protocol: Protocol) -> bool {
    ctx.stats(protocol).mirror_queued.get() >= queue_length(ctx, protocol) as u64
        && running(ctx, protocol) >= concurrency(ctx, protocol)
}

impl<R: Request> Default for Queue<R> {
    fn default() -> Self {
        Self {
            waiting: RefCell::default(),
            bytes: Cell::new(0),
            connections: Rc::new(Connections::new()),
            guard: WriteGuard::default(),
        }
    }
}

impl<R: Request> Queue<R> {
    /// Starts or queues a copy. Drops it if it can neither start nor wait.
    pub(crate) fn push(self: Rc<Self>, ctx: &Rc<WorkerContext>, job: Job<R>) {
        let protocol = R::Dialect::PROTOCOL;
        let stats = ctx.stats(protocol);
        let budget = byte_budget(ctx, protocol);
        let bytes = self.bytes.get() + job.bytes();
        let has_room = self.waiting.borrow().len() < queue_length(ctx, protocol)
            && budget.allows(bytes, MAX_BYTES);
        let may_start = running(ctx, protocol) < concurrency(ctx, protocol);
        if !has_room && !may_start {
            return stats.mirror_dropped.add(1);
        }
        self.waiting.borrow_mut().push_back(Box::new(job));
        self.bytes.set(bytes);
        budget.set_used(bytes);
        stats.mirror_queued.add(1);
        if may_start && let Some(first) = self.pop(ctx) {
            stats.mirror_running.add(1);
            driver::spawn(self.work(Rc::clone(ctx), first));
        }
    }

    fn pop(&self, ctx: &WorkerContext) -> Option<Box<Job<R>>> {
        let job = self.waiting.borrow_mut().pop_front()?;
        self.bytes.set(self.bytes.get() - job.bytes());
        byte_budget(ctx, R::Dialect::PROTOCOL).set_used(self.bytes.get());
        ctx.stats(R::Dialect::PROTOCOL).mirror_queued.sub(1);
        Some(job)
    }

    /// Runs copies until the queue is empty, or the concurrency limit is exceeded.
    async fn work(self: Rc<Self>, ctx: Rc<WorkerContext>, first: Box<Job<R>>) {
        let mut next = Some(first);
        while let Some(job) = next {
            // Let ready sessions run first, even if every copy fails without a wait.
            driver::yield_now().await;
            let protocol = R::Dialect::PROTOCOL;
            let mut ticket = Self::ticket(&ctx, &job);
            if admit(&ctx, &job, ticket.as_deref_mut()).await {
                let outcome = self.run(&ctx, &job).await;
                let mut report = ctx.mirrored(protocol).borrow_mut();
                let copy = (&*job.client.origin, job.plan.hostgroup);
                report.add(
                    ctx.stats(protocol),
                    copy,
                    &job.facts,
                    &job.original,
                    &outcome,
                );
            } else {
                ctx.stats(protocol).mirror_dropped.add(1);
            }
            let is_wanted = running(&ctx, protocol) <= concurrency(&ctx, protocol);
            next = is_wanted.then(|| self.pop(&ctx)).flatten();
        }
        ctx.stats(R::Dialect::PROTOCOL).mirror_running.sub(1);
    }

    fn ticket(ctx: &WorkerContext, job: &Job<R>) -> Option<Box<Ticket>> {
        let config = ctx.config();
        let facts = job.plan.facts_or(&job.facts);
        let rows = config.side(R::Dialect::PROTOCOL).workload.as_ref()?;
        Ticket::new(rows, Class::Mirror, facts)
    }

    /// Runs a copy, and returns its answer or the reason why it has none.
    async fn run(&self, ctx: &Rc<WorkerContext>, job: &Job<R>) -> Result<Answer, CopyError> {
        let protocol = R::Dialect::PROTOCOL;
        let plan = &job.plan;
        let used = ctx
            .rows
            .gate(protocol)
            .enter(job.client.account.key.client().1);
        if used.is_paused() || ctx.rows.cutovers(protocol).hold(plan.hostgroup).is_some() {
            return Err(CopyError::Skipped("the database is paused".into()));
        }
        let spare = concurrency(ctx, protocol).saturating_sub(running(ctx, protocol));
        let mut connection = self.connections.take(ctx, job, spare).await?;
        if let Err(refusal) = self.guard.check(ctx, job, &mut connection).await {
            self.connections.put(ctx, connection);
            return Err(refusal);
        }
        if let Some(refusal) = ctx.fenced(protocol, plan.hostgroup, plan.may_write) {
            self.connections.put(ctx, connection);
            return Err(refusal.into());
        }
        let limit = ctx
            .config()
            .side(protocol)
            .query_timeout(plan.timeout, plan.hostgroup);
        let mut tally = SummaryBuilder::new(job.original.checksum.is_some());
        let started = micros();
        ctx.row_cells(&connection.row).queries.add(1);
        let answering = Box::pin(job.request.run(&mut connection.backend, &mut tally));
        let Ok(outcome) = ctx.ticker().guard(limit, answering).await else {
            let stop = R::stop(ctx, &job.client, &connection.server, &connection.backend);
            let _closed_anyway = ctx.ticker().guard(STOP_LIMIT, Box::pin(stop)).await;
            connection.close();
            return Err(format!("no answer within {} ms", limit.as_millis()).into());
        };
        outcome.map_err(|error| format!("{}: {error}", connection.server.address))?;
        let answer = tally.finish();
        let facts = plan.facts_or(&job.facts);
        // A procedure or a block may have changed any setting, so its connection is not reused.
        if !matches!(facts.class, StatementClass::Call | StatementClass::Other)
            && !job.client.leaves_state
        {
            self.connections.put(ctx, connection);
        } else {
            connection.close();
        }
        let config = ctx.config();
        if config.side(protocol).times_statements() {
            let origin = &job.client.origin;
            let hostgroup = Some(plan.hostgroup);
            ctx.count(
                &config,
                protocol,
                origin,
                hostgroup,
                (facts, Class::Mirror),
                started,
                answer.rows,
            );
        }
        Ok(answer)
    }
}

/// Whether a copy may run under the workload limits and breakers, perhaps after a wait.
async fn admit<R: Request>(
    ctx: &Rc<WorkerContext>,
    job: &Job<R>,
    ticket: Option<&mut Ticket>,
) -> bool {
    let Some(ticket) = ticket else {
        return true;
    };
    let gate = (&ctx.workload, R::Dialect::PROTOCOL);
    match ticket.enter(
        gate,
        &job.client.origin,
        job.plan.hostgroup,
        SessionHolds::Nothing,
    ) {
        Entry::Run => true,
        Entry::Wait => ticket.turn().await.is_ok(),
        Entry::Divert(_) | Entry::Refuse(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_servers::testing::{block_on, config};

    use super::*;
    use crate::worker::testing::Workers;

    #[test]
    fn a_worker_may_run_all_copies_that_the_others_do_not() {
        block_on(async {
            let workers = Workers::new(4, config(1, &[]));
            let allowed = || concurrency(&workers.contexts[0], Protocol::Mysql);
            let other = &workers.contexts[3].stats(Protocol::Mysql).mirror_running;
            for (running, expected) in [(0, 16), (10, 6), (16, 1)] {
                other.set(running);
                assert_eq!(allowed(), expected);
            }
        });
    }
}
