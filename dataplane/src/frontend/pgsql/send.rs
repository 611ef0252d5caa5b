//! The send step: a request becomes the one in flight on its connection.

use quorumsql_wire::pgsql::backend::TransactionStatus;

use super::deadline::Deadline;
use super::request::Request;
use super::{AttachedServer, PgsqlSession};
use crate::config::Protocol;
use crate::pool::snapshot::Snapshot;

impl PgsqlSession {
    /// Hands the request to its server: its messages are forwarded from now on.
    #[inline]
    pub(super) fn send(&mut self, config: &Snapshot, request: Request) {
        match &mut self.server {
            Some(server) if server.conn.due.awaits_sync() => server.end_batch_with(request),
            _ => self.send_to_server(config, request),
        }
    }

    /// Begins a request outside any batch.
    pub(super) fn send_to_server(&mut self, config: &Snapshot, mut request: Request) {
        if self.identity.is_welcome_guessed {
            self.correct_welcome();
        }
        self.begin_stored_code(&request);
        self.close_old_statements();
        self.begin_sequences(config, &request);
        self.deadline = Deadline::New;
        self.ctx.stats(Protocol::Pgsql).forwarded.add(1);

        let Some(server) = &mut self.server else {
            return;
        };
        (request.cache).on_sent(
            self.identity.scope(&self.ctx),
            &config.pgsql,
            server.conn.row(),
        );
        server.conn.cells().queries.add(1);
        server.conn.traffic().queries.add(1);
        server.pins.follow_rule(request.multiplex);
        server.awaits_write = request.writes;
        server.request = request;
        server.begin_exchange();
        if server.request.may_notify() {
            server.note_notifier(&self.ctx.shared().notifiers, self.guard.id());
        }
    }
}

impl AttachedServer {
    /// Sends a Query or FunctionCall inside a batch. It ends the batch and belongs to its
    /// transaction; node-postgres goes on so after a cursor.
    fn end_batch_with(&mut self, mut request: Request) {
        request.class = request.class.join(self.request.class);
        request.effects |= self.request.effects;
        request.ends |= self.request.ends;
        request.ends_pipeline =
            self.conn.status == TransactionStatus::Idle && !request.begins && !self.request.begins;
        self.pins.follow_rule(request.multiplex);
        self.awaits_write = request.writes;
        self.request = request;
    }
}
