//! The client's side of a session.

use std::future::Future;

use quorumsql_io::Link;
use quorumsql_observe::logs::AuditEvent;
use quorumsql_wire::mysql::Capabilities;

use super::MysqlCore;
use crate::worker::session::{Interruption, SessionGuard};

/// The client's connection, and the session's entry with its worker.
pub(crate) struct ClientSide {
    pub(crate) link: Link,
    pub(crate) entry: SessionGuard,
    /// The capabilities negotiated with the client.
    pub(crate) capabilities: Capabilities,
}

impl ClientSide {
    /// Runs `work` to its end, unless the client closes or a signal comes first.
    pub(crate) fn watch<F: Future + Unpin>(
        &mut self,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Interruption>> {
        self.entry.watch(&mut self.link, work)
    }

    pub(crate) fn audit(&self, core: &MysqlCore, event: AuditEvent) {
        core.log(&self.entry).audit(&self.link, event);
    }
}
