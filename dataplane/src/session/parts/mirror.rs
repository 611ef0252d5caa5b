//! Mirroring: a session summarizes the response to a statement, and then queues a copy of the
//! statement.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Server;
use quorumsql_observe::mirror::{Capture, MirrorPlan, SummaryBuilder};
use quorumsql_observe::statement::KnownStatement;

use super::account::ServerAccount;
use super::scope::Scope;
use crate::mirror::{Client, Job, Queue, Request, is_full};

/// The handle through which a worker's sessions queue copies. `R` is a copy encoded for one
/// protocol.
pub(crate) struct Mirror<R: Request>(Rc<Queue<R>>);

impl<R: Request> Default for Mirror<R> {
    fn default() -> Self {
        Self(Rc::default())
    }
}

impl<R: Request> Mirror<R> {
    /// Starts to capture a statement that is about to run. Returns `None`, and counts the reason,
    /// if the plan skips the copy, the queue is full, or the statement `cannot` be copied in this
    /// session.
    #[cold]
    pub(crate) fn capture(
        scope: Scope<'_>,
        plan: Rc<MirrorPlan>,
        facts: &Rc<KnownStatement>,
        cannot: bool,
    ) -> Option<Box<Capture>> {
        if cannot || plan.skipped.is_some() {
            scope.stats().mirror_skipped.add(1);
            return None;
        }
        // While a mirror hangs, statements do not pay for copies that would be dropped.
        if is_full(scope.ctx, scope.protocol) {
            scope.stats().mirror_dropped.add(1);
            return None;
        }
        Some(Box::new(Capture {
            tally: SummaryBuilder::new(plan.compares),
            plan,
            facts: Rc::clone(facts),
            messages: Vec::new(),
        }))
    }

    /// Queues the `copy` of a statement that `server` has answered. `leaves_state` is true if the
    /// statement's stored code may leave settings, which no later copy must find.
    pub(crate) fn submit(
        &self,
        scope: Scope<'_>,
        account: &ServerAccount<R::Dialect>,
        (capture, server): (Capture, Server),
        copy: R,
        leaves_state: bool,
    ) {
        let original = capture.tally.finish();
        // The application will retry a failed write, so the mirror would apply it twice.
        let is_failed_write = capture.plan.may_write && original.error.is_some();
        if is_failed_write || capture.plan.skipped.is_some() {
            return scope.stats().mirror_skipped.add(1);
        }
        let client = Client {
            origin: Arc::clone(scope.origin),
            account: account.clone(),
            server,
            leaves_state,
        };
        let job = Job {
            plan: capture.plan,
            facts: capture.facts,
            original,
            client,
            request: copy,
        };
        Rc::clone(&self.0).push(scope.ctx, job);
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_servers::backend::mysql::{Backend, Mysql};

    use quorumsql_servers::testing::server;

    use super::*;
    use crate::session::parts::account::tests::account;
    use crate::session::parts::scope::testing::{Fixture, READER, WRITER};
    use crate::worker::WorkerContext;

    /// A copy that never leaves the queue.
    struct Unsent;

    impl Request for Unsent {
        type Dialect = Mysql;

        fn bytes(&self) -> usize {
            0
        }

        async fn run(&self, _: &mut Backend, _: &mut SummaryBuilder) -> Result<(), String> {
            unreachable!()
        }

        async fn stop(_: &Rc<WorkerContext>, _: &Client<Self>, _: &Server, _: &Backend) {}
    }

    fn capture(
        fixture: &Fixture,
        may_write: bool,
        skipped: Option<&'static str>,
        cannot: bool,
    ) -> Option<Box<Capture>> {
        let plan = MirrorPlan {
            hostgroup: READER,
            rewritten: None,
            timeout: None,
            may_write,
            repeats_write: may_write,
            compares: false,
            skipped,
        };
        Mirror::<Unsent>::capture(fixture.scope(), Rc::new(plan), &Rc::default(), cannot)
    }

    /// A worker that runs as many copies as it may, so that further copies are only queued.
    fn busy_worker() -> Fixture {
        let fixture = Fixture::new();
        let limit = fixture.side.variables.mirror_max_concurrency;
        fixture.scope().stats().mirror_running.add(limit as u64);
        fixture
    }

    #[test]
    fn a_statement_that_is_not_captured_counts_as_skipped_or_dropped() {
        let fixture = busy_worker();
        let stats = fixture.scope().stats();
        let counts = || (stats.mirror_skipped.get(), stats.mirror_dropped.get());
        assert!(capture(&fixture, false, None, false).is_some());
        assert!(capture(&fixture, false, Some("reason"), false).is_none());
        assert!(capture(&fixture, false, None, true).is_none());
        assert_eq!(counts(), (2, 0));
        let length = fixture.side.variables.mirror_max_queue_length;
        stats.mirror_queued.add(length as u64);
        assert!(capture(&fixture, false, None, false).is_none());
        assert_eq!(counts(), (2, 1));
    }

    #[test]
    fn a_failed_write_is_not_copied() {
        for (may_write, has_failed, queued_and_skipped) in [
            (true, false, (1, 0)),
            (false, true, (1, 0)),
            (true, true, (0, 1)),
        ] {
            let fixture = busy_worker();
            let mut capture = *capture(&fixture, may_write, None, false).unwrap();
            if has_failed {
                capture.tally.note_error(&1213, "deadlock");
            }
            let scope = fixture.scope();
            let original = (capture, server(WRITER.0, "db", 1));
            Mirror::default().submit(scope, &account(&fixture), original, Unsent, false);
            let stats = scope.stats();
            let counts = (stats.mirror_queued.get(), stats.mirror_skipped.get());
            assert_eq!(counts, queued_and_skipped);
        }
    }
}
