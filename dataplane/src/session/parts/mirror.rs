//! Mirroring: a session follows the answer of a statement, and then hands over a copy.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Server;
use quorumsql_observe::mirror::{Capture, MirrorPlan, Tally};
use quorumsql_observe::statement::KnownStatement;

use super::account::ServerAccount;
use super::scope::Scope;
use crate::mirror::{Client, Job, Queue, Request, is_full};

/// The way from a worker's sessions to its queue of copies. `R` is a copy in one protocol's bytes.
pub(crate) struct Mirror<R: Request>(Rc<Queue<R>>);

impl<R: Request> Default for Mirror<R> {
    fn default() -> Self {
        Self(Rc::default())
    }
}

impl<R: Request> Mirror<R> {
    /// Begins to follow a statement that is about to run. Returns `None`, and counts why, if the
    /// plan skips the copy, the queue is full, or the session `cannot` have the statement copied.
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
            tally: Tally::new(plan.compares),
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
        // A write that has failed is sent again by its application, and would be applied twice.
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
