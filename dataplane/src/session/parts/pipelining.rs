//! The conditions of [pipelining](quorumsql_servers::pool::pipelining) that both protocols share.

use std::time::Duration;

use quorumsql_io::Link;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::pool::pipelining::{Follower, IsReady, PlainRead};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::pool::{Dialect, PooledConnection};
use quorumsql_servers::sharing::Basis;

use super::{Attempts, SessionCore, SessionDialect};

/// How long the reads of a broken pipeline may go on before they are stopped. Until then they keep a
/// connection for which their own second runs may wait.
pub(crate) const PIPELINE_DISCARD_LIMIT: Duration = Duration::from_millis(100);

/// A connection that the pool or a pipeline has just handed to a session.
pub(crate) enum Checkout<D: Dialect> {
    Own(PooledConnection<D>),
    Lent(Loan<D>),
}

/// A pipeline's connection, whose next bytes may be another session's answer. It is lent for one
/// poll: to send one plain read, or to relay one whole answer.
#[must_use]
pub(crate) struct Loan<D: Dialect>(PooledConnection<D>);

/// The duty to make sure, before the task yields, that the session has not kept a lent connection.
/// Debug builds panic if the duty is dropped instead of [closed](Self::close).
#[must_use]
pub(crate) struct OpenLoan(());

impl<D: Dialect> Checkout<D> {
    #[inline]
    pub(crate) fn of(connection: PooledConnection<D>) -> Self {
        if connection.is_pipelined() {
            Self::Lent(Loan(connection))
        } else {
            Self::Own(connection)
        }
    }
}

impl<D: Dialect> Loan<D> {
    /// The only way to the connection.
    #[inline]
    pub(crate) fn open(self) -> (PooledConnection<D>, OpenLoan) {
        (self.0, OpenLoan(()))
    }
}

impl OpenLoan {
    /// Whether `connection` is the lent one.
    #[inline]
    pub(crate) fn is_for<D: Dialect>(&self, connection: &PooledConnection<D>) -> bool {
        connection.is_pipelined()
    }

    /// Ends the loan. The session has enqueued, released or dropped the connection.
    #[inline]
    pub(crate) fn close(self) {
        std::mem::forget(self);
    }
}

impl Drop for OpenLoan {
    fn drop(&mut self) {
        debug_assert!(
            std::thread::panicking(),
            "a pipeline's connection is lent for one poll only"
        );
    }
}

impl<D: SessionDialect, P: 'static> SessionCore<D, P> {
    /// Keeps `read` only if the catalog has judged it, on `basis`, and it may run twice. Answers must
    /// not pile up for a `client` that does not read.
    #[inline]
    pub(crate) fn confirm_plain(
        &self,
        read: &mut Option<PlainRead>,
        (config, attempts): (&Snapshot, &Attempts),
        basis: Basis,
        client: &Link,
    ) {
        let is_judged = basis != Basis::default() && !basis.is_provisional();
        let may_repeat = is_judged && self.may_run_twice(config, attempts, basis);
        match read {
            Some(read) if may_repeat && client.unsent() == 0 => read.basis = basis,
            _ => *read = None,
        }
    }

    /// The pool's view of a request with this `read`, while any server needs pipelines.
    #[inline]
    pub(crate) fn follower<'a>(
        &self,
        read: Option<&'a PlainRead>,
        is_ready: IsReady<'a, D>,
    ) -> Option<Follower<'a, D>> {
        let read = read.filter(|_| self.account.pool.is_pipelining())?;
        Some(Follower { read, is_ready })
    }
}

/// Adds to the digest of a statement that has just been counted that it has followed another.
pub(crate) fn count_pipelined(facts: &KnownStatement) {
    (facts.counted).with_last(|counted| counted.entry.pipelined.add(1));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(debug_assertions, should_panic = "lent for one poll")]
    fn a_loan_must_be_closed() {
        OpenLoan(()).close();
        drop(OpenLoan(()));
    }
}
