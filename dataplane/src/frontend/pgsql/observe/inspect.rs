//! A PostgreSQL session in process lists and gauges.

use quorumsql_config::ReplicationPair;
use quorumsql_observe::stats::inventory::{
    PreparedHandles, PreparedRow, SessionRow, SessionSummary, tls_version,
};
use quorumsql_observe::stats::recent::excerpt;
use quorumsql_servers::pins::{Pin, PinTickets};
use quorumsql_wire::pgsql::backend::TransactionStatus;

use crate::frontend::pgsql::acquire::pipelining::QueuedRequest;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::PgsqlSession;
use crate::session::parts::describe_held;
use crate::worker::inspect::{DomainUse, Inspect, OpenTransaction};

impl Inspect for PgsqlSession {
    fn summary(&self) -> SessionSummary {
        let server = self.server.as_ref();
        let queued = self.phase.queued().map(QueuedRequest::request);
        let without_server = self.phase.waiting().or(queued);
        let running = server.filter(|server| server.conn.due.running().is_some());
        SessionSummary {
            hostgroup: (server.map(|server| server.conn.hostgroup()))
                .or(without_server.map(|request| request.route.hostgroup())),
            running: (running.map(|server| &server.request).or(queued))
                .map(|request| request.admission.class()),
            in_transaction: self.status() != TransactionStatus::Idle,
            is_pinned: server.is_some_and(|server| server.pins.names().next().is_some()),
            statements: self.state.statements.len() as u32,
        }
    }

    fn has_work(&self) -> bool {
        self.work().exists()
    }

    fn transaction(&self) -> Option<OpenTransaction> {
        self.work().open_transaction(&self.client.link)
    }

    fn use_of(&self, domain: ReplicationPair) -> DomainUse {
        self.work().work_and_state_in(domain)
    }

    fn describe(&self, row: &mut SessionRow) {
        row.command = if self.phase.is_held() {
            "Connect"
        } else {
            "Sleep"
        };
        row.tls = tls_version(&self.client.link);
        row.application_name = excerpt(
            self.state
                .settings
                .get("application_name")
                .unwrap_or_default()
                .as_bytes(),
        );
        if let Some(queued) = self.phase.queued() {
            row.command = queued.request().command();
            let facts = queued.request().verdict.texts().next();
            row.statement = facts.map(|facts| excerpt(&facts.digest_text));
            queued
                .place()
                .with_connection(|conn| describe_held(conn, &PinTickets::default(), &[], row));
        }
        let Some(AttachedServer {
            conn,
            request,
            pins,
            tickets,
            ..
        }) = self.server.as_deref()
        else {
            // The remaining columns describe the connection, so they stay empty.
            return;
        };
        row.server_statements = conn.state.prepared.keys().count();
        if conn.due.is_empty() {
            let last = request.verdict.texts().last();
            row.last_statement = last.map(|facts| excerpt(&facts.digest_text));
        } else {
            row.command = request.command();
            row.statement = conn
                .due
                .running()
                .or(request.text.as_ref())
                .map(|facts| excerpt(&facts.digest_text));
        }

        let flags = [
            (pins.has(Pin::Prepare), 0x8),
            (pins.has(Pin::Temporary), 0x20),
            (pins.has(Pin::AdvisoryLock), 0x40),
            (pins.names().next().is_some(), 0x80),
        ];
        describe_held(conn, tickets, &flags, row);
    }

    fn add_prepared(&self, handles: &mut PreparedHandles) {
        let pool = self.core.account.key.hash();
        let origin = &self.core.origin;
        for statement in self.state.statements.values() {
            handles.add_client(pool, statement.key(), || PreparedRow {
                user: origin.user.to_string(),
                schema: origin.schema.to_string(),
                digest: statement.text.scanned.digest,
                text: excerpt(&statement.text.scanned.digest_text),
                parameters: statement.text.types.len() / size_of::<u32>(),
                ..PreparedRow::default()
            });
        }
        handles.add_server(
            pool,
            self.server
                .iter()
                .flat_map(|server| server.conn.state.prepared.keys()),
        );
    }
}

impl Request {
    fn command(&self) -> &'static str {
        if self.text.is_some() {
            "Query"
        } else {
            "Execute"
        }
    }
}
