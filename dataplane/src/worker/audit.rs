//! Writes logins and session ends to the client audit log.

use quorumsql_config::logs::LogKind;
use quorumsql_io::Link;
use quorumsql_observe::logs::{AuditEvent, AuditRecord, EventError};

use super::WorkerContext;
use super::session::SessionEntry;

impl WorkerContext {
    /// Adds an event of a logged-in client to the audit log.
    pub(crate) fn audit(
        &self,
        session: &SessionEntry,
        link: &Link,
        event: AuditEvent,
        reason: &str,
    ) {
        if let Some(origin) = session.origin() {
            let names = [&*origin.user, &*origin.schema];
            self.audit_as(session, link, event, names, reason);
        }
    }

    /// Adds an event to the audit log, under the user and schema that the client has asked for.
    pub(crate) fn audit_as(
        &self,
        session: &SessionEntry,
        link: &Link,
        event: AuditEvent,
        [user, schema]: [&str; 2],
        reason: &str,
    ) {
        let config = self.config();
        let protocol = session.protocol();
        let settings = config.variables(protocol).logs.as_deref();
        let Some(file) = settings.and_then(|settings| settings.file(LogKind::Audit)) else {
            return;
        };
        let record = AuditRecord {
            protocol,
            event,
            session: session.id(),
            user,
            schema,
            client: link.peer_addr().to_string(),
            link: Some(link),
            reason,
        };
        self.logs.audit(file, &record);
    }

    /// Logs the end of a session. Its unfinished statements are logged with `error`.
    #[cold]
    pub(crate) fn log_close(
        &self,
        session: &SessionEntry,
        link: &Link,
        error: impl FnOnce() -> EventError,
        reason: &str,
    ) {
        let age = session.log.close(error);
        self.audit(session, link, AuditEvent::Close(age), reason);
    }
}
