//! The conditions and the clean-up of an [`EarlyRead`] that both protocols share.

use std::time::Duration;

use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::pipelining::PlainRead;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::Basis;

use super::{Admission, Attempts, Cache, Route, SessionCore, SessionDialect};
use crate::worker::session::SessionEntry;

/// How long an early read whose answer is discarded may go on before it is stopped.
pub(crate) const EARLY_DISCARD_LIMIT: Duration = Duration::from_secs(1);

impl<D: SessionDialect, P: 'static> SessionCore<D, P> {
    /// Whether the other parts let a request be sent early. The cache, mirrors and workload limits
    /// each expect one execution, and an unconfirmed answer would hold up the reads behind it in a
    /// pipeline.
    #[inline]
    pub(crate) fn allows_early<T>(
        &self,
        read: Option<&PlainRead>,
        cache: &Cache<T>,
        admission: &Admission,
        is_mirrored: bool,
    ) -> bool {
        let may_be_pipelined = read.is_some() && self.account.pool.is_pipelining();
        let must_run_once = cache.is_used() || is_mirrored || admission.is_limited();
        !may_be_pipelined && !must_run_once
    }

    /// An idle connection on which a plain read that must wait for the writer's position can run
    /// meanwhile. `basis` is that of the read's verdict on stored code.
    pub(crate) fn acquire_early(
        &self,
        session: &SessionEntry,
        config: &Snapshot,
        (route, attempts): (&Route, &Attempts),
        basis: Basis,
    ) -> Option<(PooledConnection<D>, Option<EarlyRead>)> {
        let may_repeat = self.may_run_twice(config, attempts, basis);
        let writer = route.read().writer.filter(|_| may_repeat)?;
        let wanted = self.account.wanted(session, route, attempts);
        (self.ctx.readers).acquire_early(&self.account.pool, config, wanted, writer)
    }

    /// Whether the answer of a plain read may be discarded, and the read be sent again. Rules that
    /// forbid a retry also forbid this.
    #[inline]
    pub(super) fn may_run_twice(
        &self,
        config: &Snapshot,
        attempts: &Attempts,
        basis: Basis,
    ) -> bool {
        attempts.is_first()
            && attempts.has_retry(config.variables(D::PROTOCOL), Failure::Lost)
            && !attempts.needs_new_connection()
            && !self.hold.is_active()
            && self.lookup.outdated_view(basis).is_none()
    }

    /// Calls [`PooledConnection::discard_answers`] for reads that were plain on `basis`.
    pub(crate) fn discard_answers(
        &self,
        connection: PooledConnection<D>,
        (basis, limit): (Basis, Duration),
        skip: impl AsyncFnOnce(&mut PooledConnection<D>) -> bool + 'static,
        stop: impl FnOnce(&PooledConnection<D>) + 'static,
    ) {
        tracing::debug!(server = %connection.address(), "answers are discarded, and their reads run again");
        // After DDL, a read may have run stored code that its verdict has not seen.
        let lookup = self.lookup.clone();
        let skip = async move |connection: &mut PooledConnection<D>| {
            skip(connection).await && lookup.outdated_view(basis).is_none()
        };
        connection.discard_answers(limit, skip, stop);
    }
}
