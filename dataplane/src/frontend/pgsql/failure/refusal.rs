//! Errors that the proxy gives in place of a server's answer.

use quorumsql_errors::{NodeError, ServerErrorKind};
use quorumsql_observe::logs::EventKind;
use quorumsql_servers::backend::pgsql::pending::{Audience, Expects, PendingResponse};
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Routine};
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend;

use crate::frontend::pgsql::attached::{AttachedServer, is_in_batch};
use crate::frontend::pgsql::input::Passing;
use crate::frontend::pgsql::observe::log::count_error;
use crate::frontend::pgsql::phase::Phase;
use crate::frontend::pgsql::session::PgsqlSession;

impl PgsqlSession {
    /// Answers the client's next message with an error instead of sending it. If the server is in a
    /// transaction or batch, it gets a failing message instead, so that the transaction fails too.
    #[cold]
    pub(crate) fn refuse(&mut self, fields: &ErrorFields, header: Header) -> Passing {
        // A server reports a failed transaction before it checks whether the statement writes.
        let has_failed = self.status() == backend::TransactionStatus::Failed
            && !is_in_batch(self.server.as_deref());
        if has_failed && fields.routine == Routine::ReadOnly {
            return self.refuse(&ErrorFields::error(NodeError::FailedTransaction), header);
        }
        count_error(self.log(), fields);
        let kind = (header.tag == b'P').then_some(EventKind::Prepare);
        self.entry
            .log
            .with(|trace| trace.refuse(kind, fields.into()));
        let ends_request = matches!(header.tag, b'Q' | b'F');
        let must_fail = |server: &AttachedServer| {
            server.conn.due.awaits_sync()
                || server.conn.due.is_beginning()
                || server.conn.status == backend::TransactionStatus::InTransaction
        };
        if let Some(server) = self
            .server
            .as_deref_mut()
            .filter(|server| must_fail(server))
        {
            if !server.conn.due.awaits_sync() {
                self.state
                    .sequences
                    .discard_foreign(&mut server.conn, false);
                server.send_deferred();
            }
            // No statement has this name, so the server fails at the position of the client's
            // message.
            server.conn.write(|out| match ends_request {
                true => frontend::query(out, b"EXECUTE __qsql_poison"),
                false => frontend::describe(out, frontend::Target::Statement, b"__qsql_poison"),
            });
            let expects = if ends_request {
                Expects::Query
            } else {
                Expects::Describe
            };
            server.conn.due.push(PendingResponse {
                audience: Audience::ClientRefused(Box::new(fields.clone())),
                ..PendingResponse::new(expects)
            });
        } else {
            self.transaction.fail_deferred(fields);
            self.client.encode(&self.core.ctx, |out| fields.encode(out));
            if ends_request {
                self.write_ready();
            } else {
                self.phase = Phase::SkipToSync;
            }
        }
        Passing::new(header.size(), 0)
    }

    /// Fails the client's next message with `fields`, together with the request that the message
    /// begins.
    #[cold]
    pub(crate) fn fail(&mut self, fields: &ErrorFields) {
        self.acquiring().abandon_ping();
        let request = self.phase.take_waiting();
        if let Some(request) = &request {
            self.planner(&self.config()).count_unsent(request, fields);
            if fields.kind() == ServerErrorKind::QueryCanceled {
                self.transaction
                    .fail_with_begin(self.server.as_deref(), request, fields);
            }
        }
        if request.is_some_and(|request| request.sets_context)
            && self.status() == TransactionStatus::Idle
        {
            self.phase = Phase::Ending(Box::new(fields.clone()));
            return;
        }
        if let Some(server) = &mut self.server {
            server.exchange.end_replay();
        }
        if let Some(header) = self.client.input.header() {
            let passing = self.refuse(fields, header);
            self.client.input.begin_passing(passing);
        }
    }
}
