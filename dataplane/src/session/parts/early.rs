//! The conditions and the clean-up of an [`EarlyRead`] that both protocols share.

use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::consistency::EarlyRead;
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::Basis;

use super::{Attempts, Route, SessionCore, SessionDialect};
use crate::worker::session::SessionEntry;

impl<D: SessionDialect, P: 'static> SessionCore<D, P> {
    /// An idle connection on which a plain read that must wait for the writer's position can run
    /// meanwhile. `basis` is that of the read's verdict on stored code.
    pub(crate) fn acquire_early(
        &self,
        session: &SessionEntry,
        config: &Snapshot,
        (route, attempts): (&Route, &Attempts),
        basis: Basis,
    ) -> Option<(PooledConnection<D>, Option<EarlyRead>)> {
        // Rules that forbid a retry also forbid running the read twice for this reason.
        let may_repeat = attempts.is_first()
            && attempts.has_retry(config.variables(D::PROTOCOL), Failure::Lost)
            && !attempts.needs_new_connection();
        let is_shareable = !self.hold.is_active() && self.lookup.outdated_view(basis).is_none();
        let writer = route.read().writer.filter(|_| may_repeat && is_shareable)?;
        let wanted = self.account.wanted(session, route, attempts);
        (self.ctx.readers).acquire_early(&self.account.pool, config, wanted, writer)
    }

    /// Discards the answer of an unconfirmed read in the background. `skip` reads the answer and
    /// says whether the connection is clean; `stop` ends a read that takes too long.
    pub(crate) fn discard_early(
        &self,
        connection: PooledConnection<D>,
        basis: Basis,
        skip: impl AsyncFnOnce(&mut PooledConnection<D>) -> bool + 'static,
        stop: impl FnOnce(&PooledConnection<D>) + 'static,
    ) {
        // After DDL, the read may have run stored code that its verdict has not seen.
        let lookup = self.lookup.clone();
        let skip = async move |connection: &mut PooledConnection<D>| {
            skip(connection).await && lookup.outdated_view(basis).is_none()
        };
        self.ctx.readers.discard(connection, skip, stop);
    }
}
