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
        if capture.plan.may_write && original.error.is_some() {
            return scope.stats().mirror_skipped.add(1);
        }
        let client = Client {
            origin: Arc::clone(scope.origin),
            key: account.key.clone(),
            login: account.login.clone(),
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
