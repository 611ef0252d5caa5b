//! The facts about a session that every part may read.

use std::rc::Rc;
use std::sync::Arc;

use quorumsql_config::Protocol;
use quorumsql_config::origin::Origin;
use quorumsql_observe::stats::ProtocolCells;

use crate::worker::WorkerContext;

/// The worker, protocol and client of the session that calls a part.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    pub(crate) ctx: &'a Rc<WorkerContext>,
    pub(crate) protocol: Protocol,
    pub(crate) origin: &'a Arc<Origin>,
}

impl<'a> Scope<'a> {
    /// The worker's counters for the session's protocol.
    #[inline]
    pub(crate) fn stats(self) -> &'a ProtocolCells {
        self.ctx.stats(self.protocol)
    }
}

#[cfg(test)]
pub(super) mod testing {
    use quorumsql_config::{HostgroupId, ProtocolConfig, ReplicationPair};
    use quorumsql_servers::testing::config;

    use super::*;
    use crate::worker::session::SessionGuard;
    use crate::worker::testing::Workers;

    pub(crate) const WRITER: HostgroupId = HostgroupId(10);
    pub(crate) const READER: HostgroupId = HostgroupId(20);

    /// A worker and a client without a socket, and a configuration with one replication pair.
    pub(crate) struct Fixture {
        workers: Workers,
        origin: Arc<Origin>,
        pub(crate) side: ProtocolConfig,
    }

    impl Fixture {
        pub(crate) fn new() -> Self {
            let writer = WRITER;
            let reader = READER;
            Self {
                workers: Workers::new(1, config(1, &[])),
                origin: Arc::default(),
                side: ProtocolConfig {
                    pairs: ReplicationPair { writer, reader }.into(),
                    ..ProtocolConfig::default()
                },
            }
        }

        pub(crate) fn scope(&self) -> Scope<'_> {
            Scope {
                ctx: &self.workers.contexts[0],
                protocol: Protocol::Mysql,
                origin: &self.origin,
            }
        }

        /// A session that has not logged in.
        pub(crate) fn session(&self) -> SessionGuard {
            let Scope { ctx, protocol, .. } = self.scope();
            let place = ctx.shared().seats[ctx.index].take_place();
            ctx.sessions().open(protocol, place)
        }
    }
}
