//! Stored code and connection sharing. A catalog of the servers' stored code tells whether a
//! request may leave state on its connection, and so pins the session.
//!
//! A session that is pinned only by stored code keeps one connection in each failover domain, so
//! rules that send its statements to several shards keep working. The connections to the domains
//! that are not in use are *parked*.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_config::{GuardMode, HostgroupId, Protocol, ProtocolConfig, UserSharing};
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::pins::{
    DYNAMIC_SQL, Pin, PinSet, PinTickets, PinnedSession, ROUTINE, STORED_CODE,
};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::sharing::{Basis, CatalogWait, Lookup, View};
use quorumsql_wire::sql::StatementFacts;

use super::account::SessionDialect;
use super::reader::Route;
use super::scope::Scope;
use super::session_core::SessionCore;
use super::wait::Wait;
use crate::session::DefaultHostgroup;

/// How long a statement such as BEGIN waits for the verdict on its session's last write. Its refusal
/// would end the session.
const CONTEXT_WAIT: Duration = Duration::from_secs(300);

/// A session's catalog and its parked connections. `P` is a connection with the protocol's state.
pub(crate) struct Sharing<P> {
    lookup: Lookup,
    /// Never an empty list.
    #[expect(clippy::box_collection, reason = "one word in every idle session")]
    parked: Option<Box<Vec<(HostgroupId, P)>>>,
}

impl<P> Sharing<P> {
    pub(crate) fn new(mode: UserSharing) -> Self {
        Self {
            lookup: Lookup::new(mode),
            parked: None,
        }
    }

    /// `attributes.sharing` of the session's user.
    #[inline]
    pub(crate) fn mode(&self) -> UserSharing {
        self.lookup.mode
    }

    /// Changes the mode and forgets the catalog, which may be another user's.
    pub(crate) fn set_mode(&mut self, mode: UserSharing) {
        self.lookup = Lookup::new(mode);
    }

    #[inline]
    fn view(
        &self,
        scope: Scope<'_>,
        side: &ProtocolConfig,
        hostgroup: HostgroupId,
        name: &str,
    ) -> Option<Rc<View>> {
        (self.lookup).view(&scope.ctx.catalogs, (scope.protocol, side), hostgroup, name)
    }

    /// The last catalog, if its verdict has changed or was in doubt since it judged a request on
    /// `basis`.
    #[inline]
    pub(crate) fn outdated_view(&self, basis: Basis) -> Option<Rc<View>> {
        self.lookup.outdated_view(basis)
    }

    /// A check whether a verdict on `basis` still holds, which outlives the session.
    pub(super) fn verdict_check(&self, basis: Basis) -> impl Fn() -> bool + use<P> {
        self.lookup.verdict_check(basis)
    }

    /// Whether the last catalog shows that only routines named in a statement's text can leave
    /// state.
    #[inline]
    pub(crate) fn has_no_hidden_code(&self) -> bool {
        self.lookup.has_no_hidden_code()
    }

    #[inline]
    pub(crate) fn has_parked(&self) -> bool {
        self.parked.is_some()
    }

    pub(crate) fn parked(&self) -> impl Iterator<Item = &P> {
        let parked = self.parked.iter().flat_map(|parked| parked.iter());
        parked.map(|(_, connection)| connection)
    }

    /// Parks a connection to a server of `hostgroup`.
    pub(crate) fn park(&mut self, hostgroup: HostgroupId, connection: P) {
        self.parked
            .get_or_insert_default()
            .push((hostgroup, connection));
    }

    /// Takes out the parked connection in the failover domain of `wanted`.
    pub(crate) fn unpark(&mut self, side: &ProtocolConfig, wanted: HostgroupId) -> Option<P> {
        let is_near = |(own, _): &(_, P)| side.writer_of(*own) == side.writer_of(wanted);
        let parked = self.parked.as_mut()?;
        let at = parked.iter().position(is_near)?;
        let (_, connection) = parked.swap_remove(at);
        self.parked.take_if(|parked| parked.is_empty());
        Some(connection)
    }

    pub(crate) fn close_parked(&mut self) {
        self.parked = None;
    }
}

impl<D: SessionDialect, P> SessionCore<D, P> {
    /// The catalog for requests to `hostgroup`; `None` if the user's attributes overrule it.
    #[inline]
    pub(crate) fn view(&self, side: &ProtocolConfig, hostgroup: HostgroupId) -> Option<Rc<View>> {
        let name = D::catalog_name(self.account.key.parts());
        self.sharing.view(self.scope(), side, hostgroup, name)
    }

    #[inline]
    pub(crate) fn refresh(&self, view: &View) {
        view.refresh(&self.ctx.catalogs, || D::catalog_login(&self.account));
    }

    /// The wait of a login for a recent look at the server's accounts.
    pub(crate) fn login_wait(&self, view: &Rc<View>) -> Option<CatalogWait> {
        self.refresh(view);
        view.wait(&self.ctx.catalogs, 0)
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
        (self.sharing.mode() == UserSharing::Never).then_some(Pin::User)
    }

    /// Whether the routing guard keeps the session from being pinned to a reader.
    pub(crate) fn is_guarded(&self, side: &ProtocolConfig) -> bool {
        is_guarded(side, &self.default_hostgroup)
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
        let (born, ctx, user) = (D::born(&connection), &self.ctx, &self.default_hostgroup);
        self.hold.release(connection, born, |connection| {
            let (config, hostgroup) = (ctx.config(), connection.hostgroup());
            let side = config.side(D::PROTOCOL);
            side.writer_of(hostgroup) == hostgroup || !is_guarded(side, user)
        });
    }

    /// Notes that the session has no connection in use, so that the hold learns of a lost one. A
    /// parked connection is not lost.
    #[inline]
    pub(crate) fn note_no_connection(&mut self) {
        if !self.sharing.has_parked() {
            self.hold.note_no_connection();
        }
    }

    /// Records that `texts` have used `connection` under an outdated verdict of `view`.
    #[cold]
    pub(crate) fn record_outdated<'a>(
        &mut self,
        view: Rc<View>,
        connection: &mut PooledConnection<D>,
        schema: &str,
        texts: impl IntoIterator<Item = &'a Rc<KnownStatement>>,
        has_ddl: bool,
    ) {
        self.hold.record(
            &self.ctx.catalogs,
            &view,
            connection,
            schema,
            texts,
            has_ddl,
        );
    }

    /// Attributes the new `pins` on a connection to `hostgroup` to the statement `facts`.
    #[cold]
    pub(crate) fn note_pins(
        &self,
        pins: (PinSet, &mut PinTickets),
        hostgroup: HostgroupId,
        schema: &str,
        facts: &KnownStatement,
    ) {
        let is_of_code = |reason| matches!(reason, ROUTINE | STORED_CODE | DYNAMIC_SQL);
        self.attribute(pins, hostgroup, (schema, facts), is_of_code);
    }

    /// Like [`Self::note_pins`], for pins that a check has found after the stored code of `facts`.
    #[cold]
    pub(crate) fn note_found_pins(
        &self,
        pins: (PinSet, &mut PinTickets),
        hostgroup: HostgroupId,
        schema: &str,
        facts: &KnownStatement,
    ) {
        self.attribute(pins, hostgroup, (schema, facts), |_| true);
    }

    fn attribute(
        &self,
        (pins, tickets): (PinSet, &mut PinTickets),
        hostgroup: HostgroupId,
        (schema, facts): (&str, &KnownStatement),
        is_of_code: impl Fn(&'static str) -> bool,
    ) {
        let protocol = D::PROTOCOL;
        let session = PinnedSession {
            protocol,
            hostgroup,
            origin: &self.origin,
            key: (protocol == Protocol::Pgsql).then_some(&self.account.key),
        };
        let causes = (&*self.ctx.shared().pins, self.stats());
        tickets.update(causes, session, pins.names(), facts, |reason| {
            let view = self.view(self.ctx.config().side(protocol), hostgroup);
            let view = view.filter(|_| is_of_code(reason))?;
            // After a late verdict, no statement has brought the view up to date.
            self.refresh(&view);
            view.catalog().cause(protocol, schema, facts)
        });
    }
}

fn is_guarded(side: &ProtocolConfig, user: &DefaultHostgroup) -> bool {
    side.variables.routing_guard != GuardMode::Off && !user.is_fixed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::parts::scope::testing::{Fixture, READER, WRITER};

    #[test]
    fn a_parked_connection_serves_its_whole_domain_and_no_other() {
        let (side, shard) = (Fixture::new().side, HostgroupId(30));
        let mut sharing = Sharing::new(UserSharing::Verified);
        sharing.park(WRITER, "pair");
        sharing.park(shard, "shard");
        assert_eq!(sharing.unpark(&side, HostgroupId(40)), None);
        assert_eq!(sharing.unpark(&side, READER), Some("pair"));
        assert_eq!(sharing.unpark(&side, WRITER), None);
        assert_eq!(sharing.unpark(&side, shard), Some("shard"));
        assert!(!sharing.has_parked());
    }

    #[test]
    fn a_users_attribute_overrules_the_catalog() {
        let fixture = Fixture::new();
        let mut sharing = Sharing::<()>::new(UserSharing::Verified);
        for (mode, has_catalog) in [
            (UserSharing::Verified, true),
            (UserSharing::Always, false),
            (UserSharing::Never, false),
        ] {
            sharing.set_mode(mode);
            let view = sharing.view(fixture.scope(), &fixture.side, READER, "app");
            assert_eq!(view.is_some(), has_catalog);
        }
    }
}
