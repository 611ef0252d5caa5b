//! Stored code and connection sharing. A catalog of the servers' stored code tells whether a
//! request may leave state on its connection, and so pins the session.
//!
//! A session that is pinned only by stored code keeps one connection in each failover domain, so
//! rules that send its statements to several shards keep working. The connections to the domains
//! that are not in use are *parked*.

use std::rc::Rc;

use quorumsql_config::{GuardMode, HostgroupId, ProtocolConfig, UserSharing};
use quorumsql_servers::sharing::{Basis, Lookup, View};

use super::reader::Route;
use super::scope::Scope;
use crate::session::DefaultHostgroup;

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

    /// The catalog for requests to `hostgroup`; `None` if the user's attributes overrule it. `name`
    /// is the server account in MySQL, and the database in PostgreSQL.
    #[inline]
    pub(crate) fn view(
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

/// Whether the routing guard keeps the session from being pinned to a reader.
pub(crate) fn is_guarded(side: &ProtocolConfig, user: &DefaultHostgroup) -> bool {
    side.variables.routing_guard != GuardMode::Off && !user.is_fixed()
}

/// Whether stored code may pin the session to a server of `hostgroup`.
pub(crate) fn may_pin_on(
    side: &ProtocolConfig,
    user: &DefaultHostgroup,
    hostgroup: HostgroupId,
) -> bool {
    side.writer_of(hostgroup) == hostgroup || !is_guarded(side, user)
}

/// Moves a request to the writer because it will pin its session. Does nothing and returns `false`
/// if the routing guard does not apply.
pub(crate) fn pin_on_writer(
    side: &ProtocolConfig,
    user: &DefaultHostgroup,
    route: &mut Route,
) -> bool {
    let is_guarded = is_guarded(side, user);
    if is_guarded {
        route.move_to_writer(route.writer(side));
    }
    is_guarded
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
