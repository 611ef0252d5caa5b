//! Writer or reader: the hostgroup of a request, and the writes that a session's reads must see.

use quorumsql_config::{HostgroupId, ProtocolConfig, ReplicationPair};
use quorumsql_policy::pipeline::Run;
use quorumsql_policy::pipeline::reader::ReaderFacts;
use quorumsql_policy::pipeline::workload::diverted;
use quorumsql_servers::consistency::{LastWrite, ReadRoute, Refusals};

use super::scope::Scope;
use crate::session::DefaultHostgroup;

/// The hostgroup where a request runs, and the conditions that a reader there must meet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Route {
    hostgroup: HostgroupId,
    read: ReadRoute,
}

/// The time and hostgroup of a session's last write. The plan derives from them which readers and
/// which cached results are current enough.
#[derive(Debug, Default)]
pub(crate) struct OwnWrites(LastWrite);

impl Route {
    /// The route that the plan has chosen.
    #[inline]
    pub(crate) fn planned(run: &Run) -> Self {
        Self {
            hostgroup: run.destination.hostgroup,
            read: run.read,
        }
    }

    /// A route to any server of `hostgroup`.
    pub(crate) fn to(hostgroup: HostgroupId) -> Self {
        Self {
            hostgroup,
            read: ReadRoute::default(),
        }
    }

    #[inline]
    pub(crate) fn hostgroup(&self) -> HostgroupId {
        self.hostgroup
    }

    #[inline]
    pub(crate) fn read(&self) -> ReadRoute {
        self.read
    }

    /// The hostgroup that writes the data which the request reads.
    pub(crate) fn writer(&self, side: &ProtocolConfig) -> HostgroupId {
        (self.read.writer).unwrap_or_else(|| side.writer_of(self.hostgroup))
    }

    pub(crate) fn move_to_writer(&mut self, writer: HostgroupId) {
        (self.hostgroup, self.read) = (writer, self.read.on_writer());
    }

    /// Moves a request that a reader has refused to `writer`, and counts the refusal.
    pub(crate) fn on_refusal(&mut self, scope: Scope<'_>, writer: HostgroupId) {
        scope.stats().refused_reads.add(1);
        self.move_to_writer(writer);
    }

    /// Lets a `strong` read go on whose proof has come at the time `now`. The writer may have changed
    /// since the plan, so what the readers had then shows nothing.
    pub(super) fn on_proof(&mut self, now: u64) {
        match self.read.writer {
            Some(_) if self.read.is_confined() => {
                (self.read.since, self.read.must_wait) = (now, true)
            }
            Some(writer) => self.move_to_writer(writer),
            None => {}
        }
        (self.read.since_if_diverted, self.read.lacks_proof) = (now, false);
    }

    /// Sends a SET or USE to readers that stand in for a missing writer.
    pub(crate) fn use_stand_in(&mut self, readers: HostgroupId) {
        self.hostgroup = readers;
    }

    /// Updates the route if the pool has supplied a connection to the writer or to the fallback
    /// hostgroup instead.
    pub(crate) fn follow_connection(&mut self, hostgroup: HostgroupId) {
        if self.read.writer == Some(hostgroup) {
            self.move_to_writer(hostgroup);
        } else if self.read.fallback == Some(hostgroup) {
            (self.hostgroup, self.read.fallback) = (hostgroup, None);
        }
    }

    /// Raises the required freshness of the reader to that of another statement in the same batch.
    pub(crate) fn also_satisfy(&mut self, other: ReadRoute) {
        self.read.lacks_proof |= other.lacks_proof;
        if self.read.writer.is_some() {
            self.read.since = self.read.since.max(other.since);
            self.read.must_wait |= other.must_wait;
        }
    }

    /// The route for a transaction: no statement inside one runs again on the writer.
    pub(super) fn without_rerun(mut self) -> Self {
        self.read.may_rerun = false;
        self
    }

    /// Moves the request to `hostgroup`, to which a workload limit has diverted it.
    pub(super) fn divert(&mut self, side: &ProtocolConfig, hostgroup: HostgroupId) {
        (self.hostgroup, self.read) = (hostgroup, diverted(self.read, side, self.hostgroup));
    }
}

impl OwnWrites {
    /// The facts by which the plan chooses between readers and the writer.
    #[inline]
    pub(crate) fn reader_facts(
        &self,
        user: &DefaultHostgroup,
        is_serializable: bool,
        keeps_connection: bool,
    ) -> ReaderFacts {
        ReaderFacts {
            is_serializable,
            keeps_connection,
            consistency: user.read_consistency(),
            wrote: self.0.time(),
            write_hostgroup: self.0.hostgroup(),
        }
    }

    /// Notes that a server of `hostgroup` has answered a request that may have written.
    pub(crate) fn note(
        &self,
        scope: Scope<'_>,
        side: &ProtocolConfig,
        user: &DefaultHostgroup,
        hostgroup: HostgroupId,
    ) {
        let level = user.read_consistency();
        (self.0).note(
            &scope.ctx.shared().domains,
            (scope.protocol, side),
            hostgroup,
            level,
        );
    }
}

impl<'a> Scope<'a> {
    /// The statements and accounts that readers have refused. Their later requests go to the
    /// writer.
    pub(crate) fn refusals(self) -> &'a Refusals {
        &self.ctx.shared().refusals[self.protocol.index()]
    }

    /// Whether `route` leads to replicas outside the replication pairs, where nothing is written.
    pub(crate) fn has_only_replicas(self, side: &ProtocolConfig, route: &Route) -> bool {
        let reader = route.hostgroup;
        let is_routed = !side.is_in_domain(reader);
        (route.read.writer.filter(|_| is_routed)).is_some_and(|writer| {
            let pair = ReplicationPair { writer, reader };
            self.ctx.readers.has_only_replicas(self.protocol, pair)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::default_hostgroup::tests::user;
    use crate::session::parts::scope::testing::{Fixture, READER, WRITER};

    const FALLBACK: HostgroupId = HostgroupId(30);

    fn on_reader() -> Route {
        Route {
            hostgroup: READER,
            read: ReadRoute {
                writer: Some(WRITER),
                fallback: Some(FALLBACK),
                since: 5,
                may_rerun: true,
                ..ReadRoute::default()
            },
        }
    }

    #[test]
    fn a_route_follows_the_connection_that_the_pool_gives() {
        let after = |hostgroup| {
            let mut route = on_reader();
            route.follow_connection(hostgroup);
            route
        };
        assert_eq!(after(READER), on_reader());
        assert_eq!(after(WRITER), Route::to(WRITER));
        let route = after(FALLBACK);
        assert_eq!((route.hostgroup, route.read.fallback), (FALLBACK, None));
        assert_eq!(route.read.after_refusal(), Some(WRITER));
    }

    #[test]
    fn a_refused_read_is_counted_and_goes_to_the_writer_once() {
        let fixture = Fixture::new();
        let mut route = on_reader();
        route.on_refusal(fixture.scope(), WRITER);
        assert_eq!(route.hostgroup(), WRITER);
        assert_eq!(route.read().after_refusal(), None);
        assert_eq!(fixture.scope().stats().refused_reads.get(), 1);
    }

    #[test]
    fn a_batch_needs_the_most_current_reader_that_any_statement_needs() {
        let mut route = on_reader();
        for (since, must_wait) in [(9, true), (7, false)] {
            route.also_satisfy(ReadRoute {
                since,
                must_wait,
                ..ReadRoute::default()
            });
        }
        assert_eq!((route.read.since, route.read.must_wait), (9, true));
    }

    #[test]
    fn own_writes_ignore_readers_and_name_a_hostgroup_only_if_it_got_them_all() {
        let fixture = Fixture::new();
        let writes = OwnWrites::default();
        let user = DefaultHostgroup::new(&user(WRITER.0));
        let shard = HostgroupId(40);
        for (hostgroup, expected) in [
            (READER, (false, None)),
            (WRITER, (true, Some(WRITER))),
            (WRITER, (true, Some(WRITER))),
            (shard, (true, None)),
            (WRITER, (true, None)),
        ] {
            writes.note(fixture.scope(), &fixture.side, &user, hostgroup);
            let facts = writes.reader_facts(&user, false, false);
            assert_eq!((facts.wrote > 0, facts.write_hostgroup), expected);
        }
    }
}
