//! Stored code and connection sharing. A catalog of the servers' stored code tells whether a
//! request may leave state on its connection, and so pins the session.
//!
//! A session that is pinned only by stored code keeps one connection in each failover domain, so
//! rules that send its statements to several shards keep working. The connections to the domains
//! that are not in use are *parked*.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorumsql_config::{GuardMode, HostgroupId, Protocol, ProtocolConfig, UserSharing};
use quorumsql_servers::pins::{
    DYNAMIC_SQL, Pin, PinSet, PinTickets, PinnedSession, ROUTINE, STORED_CODE,
};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::sharing::{CatalogWait, MAX_WAIT, REPLICA_WAIT, View};
use quorumsql_wire::sql::StatementClass::{self, LockingRead, Read, Set};
use quorumsql_wire::sql::StatementFacts;

use super::account::SessionDialect;
use super::reader::Route;
use super::session_core::SessionCore;
use super::wait::Wait;
use super::writer_proof::bars_writes;

/// How long a statement such as BEGIN waits for the verdict on its session's last write. Its refusal
/// would end the session.
const CONTEXT_WAIT: Duration = Duration::from_secs(300);

/// What has shown a session's new pins.
#[derive(Clone, Copy)]
pub(crate) enum PinSource<'a> {
    /// This statement, by its text or by its verdict.
    Statement(&'a StatementFacts),
    /// The check after the stored code of this statement.
    Check(&'a StatementFacts),
}

/// A session's parked connections; never an empty list. `P` is a connection with the protocol's state.
#[expect(clippy::box_collection, reason = "one word in every idle session")]
pub(crate) struct Parking<P>(Option<Box<Vec<(HostgroupId, P)>>>);

impl<P> Parking<P> {
    pub(crate) const EMPTY: Self = Self(None);

    #[inline]
    pub(crate) fn is_used(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &P> {
        let parked = self.0.iter().flat_map(|parked| parked.iter());
        parked.map(|(_, connection)| connection)
    }

    /// Parks a connection to a server of `hostgroup`.
    pub(crate) fn park(&mut self, hostgroup: HostgroupId, connection: P) {
        self.0.get_or_insert_default().push((hostgroup, connection));
    }

    /// Takes out the parked connection in the failover domain of `wanted`.
    pub(crate) fn unpark(&mut self, side: &ProtocolConfig, wanted: HostgroupId) -> Option<P> {
        let is_near = |(own, _): &(_, P)| side.writer_of(*own) == side.writer_of(wanted);
        let parked = self.0.as_mut()?;
        let at = parked.iter().position(is_near)?;
        let (_, connection) = parked.swap_remove(at);
        self.0.take_if(|parked| parked.is_empty());
        Some(connection)
    }

    pub(crate) fn close_all(&mut self) {
        self.0 = None;
    }
}

impl<D: SessionDialect, P> SessionCore<D, P> {
    /// The catalog for requests to `hostgroup`; `None` if the user's attributes overrule it.
    #[inline]
    pub(crate) fn view(&self, side: &ProtocolConfig, hostgroup: HostgroupId) -> Option<Rc<View>> {
        let name = D::catalog_name(self.account.key.parts());
        (self.lookup).view(&self.ctx.catalogs, (D::PROTOCOL, side), hostgroup, name)
    }

    #[inline]
    pub(crate) fn refresh(&self, view: &View) {
        if !view.is_checked(&self.ctx.catalogs) {
            view.check(&self.ctx.catalogs, D::catalog_login(&self.account));
        }
    }

    /// The wait of a request of this `class` and `route` that needs `ticket`, if it has one.
    #[inline]
    pub(crate) fn catalog_wait(
        &self,
        view: &View,
        ticket: u64,
        side: &ProtocolConfig,
        (class, route): (StatementClass, &Route),
    ) -> Option<CatalogWait> {
        view.wait(ticket, || {
            let writer = route.writer(side);
            if matches!(class, Read | LockingRead | Set)
                && bars_writes(&self.ctx, D::PROTOCOL, writer)
            {
                Some(MAX_WAIT)
            } else {
                (writer != route.hostgroup()).then_some(REPLICA_WAIT)
            }
        })
    }

    /// The ticket of the read that the verdict on a request with these `texts` needs.
    #[inline]
    pub(crate) fn ticket_for<'a>(
        &self,
        view: &View,
        schema: &str,
        texts: impl IntoIterator<Item = &'a StatementFacts>,
    ) -> u64 {
        let tickets = texts
            .into_iter()
            .map(|text| view.ticket_for(&self.ctx.catalogs, schema, text));
        tickets.fold(self.hold.ticket(view), u64::max)
    }

    /// The wait of a request whose session may have lost state with a connection.
    #[cold]
    pub(crate) fn verdict_wait(
        &self,
        side: &ProtocolConfig,
        hostgroup: HostgroupId,
        sets_context: bool,
    ) -> Wait {
        // The reader may need this session's login.
        self.view(side, hostgroup)
            .inspect(|view| self.refresh(view));
        Wait::Verdict(if sets_context {
            CONTEXT_WAIT
        } else {
            side.variables.connect_timeout_server_max
        })
    }

    /// Rules out the connections that were opened before the defaults in `view` changed.
    #[inline]
    pub(crate) fn follow_defaults(&mut self, view: &View) {
        let oldest = D::oldest_accepted(&mut self.account.login);
        *oldest = view.oldest_connection().max(*oldest);
    }

    /// Whether a verdict that has not taken effect yet may pin the session.
    #[inline]
    pub(crate) fn awaits_verdict(&self, view: &View, ticket: u64) -> bool {
        view.needs_writer(ticket) || self.hold.has_suspects_in(|_| true)
    }

    /// The pin of a session whose user's attributes overrule the catalog.
    pub(crate) fn pin_of_user(&self) -> Option<Pin> {
        (self.lookup.mode == UserSharing::Never).then_some(Pin::User)
    }

    /// Whether the routing guard keeps the session from being pinned to a reader.
    pub(crate) fn is_guarded(&self, side: &ProtocolConfig) -> bool {
        side.variables.routing_guard != GuardMode::Off && !self.default_hostgroup.is_fixed()
    }

    /// Moves a request to the writer because it will pin its session. Does nothing and returns
    /// `false` if the routing guard does not apply.
    pub(crate) fn pin_on_writer(&self, side: &ProtocolConfig, route: &mut Route) -> bool {
        let is_guarded = self.is_guarded(side);
        if is_guarded {
            route.move_to_writer(route.writer(side));
        }
        is_guarded
    }

    /// Returns a clean connection to the pool, unless it must wait for a verdict.
    #[inline]
    pub(crate) fn release(&mut self, connection: PooledConnection<D>) {
        if !self.hold.is_active() || connection.is_pipelined() {
            return connection.release();
        }
        let config = self.ctx.config();
        let side = config.side(D::PROTOCOL);
        let is_of_writer = side.writer_of(connection.hostgroup()) == connection.hostgroup();
        let may_pin = is_of_writer || !self.is_guarded(side);
        self.hold.release(connection, may_pin);
    }

    /// Resets the idle connections on which the client's stored code has run, because the client leaves
    /// or has reset its session.
    pub(crate) fn reset_marked(&self) {
        for connection in self.account.pool.take_marked_by(&self.owner) {
            connection.reset_for_others();
        }
    }

    /// Notes that the session has no connection in use, so that the hold learns of a lost one. A
    /// parked connection is not lost.
    #[inline]
    pub(crate) fn note_no_connection(&mut self) {
        if !self.parking.is_used() {
            self.hold.note_no_connection();
        }
    }

    /// Attributes the new `pins` on a connection to `hostgroup` to the statement of `source`.
    #[cold]
    pub(crate) fn note_pins(
        &self,
        (pins, tickets): (PinSet, &mut PinTickets),
        hostgroup: HostgroupId,
        schema: &str,
        source: PinSource<'_>,
    ) {
        let (PinSource::Statement(facts) | PinSource::Check(facts)) = source;
        tickets.update(pins, |reason| {
            let is_of_code = matches!(source, PinSource::Check(_))
                || matches!(reason, ROUTINE | STORED_CODE | DYNAMIC_SQL);
            let view = self.view(self.ctx.config().side(D::PROTOCOL), hostgroup);
            let object = view.filter(|_| is_of_code).and_then(|view| {
                // After a late verdict, no statement has brought the view up to date.
                self.refresh(&view);
                view.catalog().cause(D::PROTOCOL, schema, facts)
            });
            let session = PinnedSession {
                protocol: D::PROTOCOL,
                hostgroup,
                origin: Arc::clone(&self.origin),
                key: (D::PROTOCOL == Protocol::Pgsql).then(|| self.account.key.clone()),
                object,
            };
            self.stats().pins.add(1);
            self.ctx.shared().pins.issue(session, reason, facts)
        });
    }
}

#[cfg(test)]
mod tests {
    use quorumsql_servers::sharing::Lookup;

    use super::*;
    use crate::session::parts::scope::testing::{Fixture, READER, WRITER};

    #[test]
    fn a_parked_connection_serves_its_whole_domain_and_no_other() {
        let side = Fixture::new().side;
        let shard = HostgroupId(30);
        let mut parking = Parking::EMPTY;
        parking.park(WRITER, "pair");
        parking.park(shard, "shard");
        assert_eq!(parking.unpark(&side, HostgroupId(40)), None);
        assert_eq!(parking.unpark(&side, READER), Some("pair"));
        assert_eq!(parking.unpark(&side, WRITER), None);
        assert_eq!(parking.unpark(&side, shard), Some("shard"));
        assert!(!parking.is_used());
    }

    #[test]
    fn a_users_attribute_overrules_the_catalog() {
        let fixture = Fixture::new();
        let catalogs = &fixture.scope().ctx.catalogs;
        for (mode, has_catalog) in [
            (UserSharing::Verified, true),
            (UserSharing::Always, false),
            (UserSharing::Never, false),
        ] {
            let side = (Protocol::Mysql, &fixture.side);
            let view = Lookup::new(mode).view(catalogs, side, READER, "app");
            assert_eq!(view.is_some(), has_catalog);
        }
    }
}
