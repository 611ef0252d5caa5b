//! Forwards simple queries and function calls.

use std::ops::ControlFlow::Break;

use quorumsql_observe::logs::EventKind;
use quorumsql_servers::backend::pgsql::pending::{Expects, PendingResponse};
use quorumsql_servers::backend::pgsql::prepared::Original;
use quorumsql_servers::backend::pgsql::reuse::SentRead;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::frame::Header;
use quorumsql_wire::pgsql::frontend;
use quorumsql_wire::sql::StatementClass;

use super::Sending;
use crate::frontend::pgsql::input::messages::{Handled, MessageStep, drop_message, forward};
use crate::frontend::pgsql::observe::log::log_sent;
use crate::frontend::pgsql::observe::mirror::capture_query;

/// The OIDs of the large-object functions, from PostgreSQL's `pg_proc.dat`. Clients call them with
/// FunctionCall.
const LARGE_OBJECTS: [u32; 13] = [
    715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172,
];

impl Sending<'_> {
    /// Sends the Query `sql`, whose request is the one in flight.
    #[inline]
    pub(crate) fn send_query(&mut self, config: &Snapshot, header: Header, sql: &[u8]) -> Handled {
        let server = &mut *self.server;
        let core = &mut *self.core;
        let identity = self.identity;
        let entry = self.entry;
        let Some(text) = server.request.text.clone() else {
            return Break(MessageStep::Hold);
        };
        let multiplex = server.request.multiplex;
        let rewritten = server.request.rewritten.clone();
        let sent = rewritten.as_ref().map_or(sql, |sql| sql);
        let mirrored = (server.request.mirror.is_some())
            .then(|| capture_query(server, core.scope(), &text, sent))
            .flatten();
        let on_success = server.note_sent_text(core, identity, config, &text, None, multiplex);
        let timer = server
            .request
            .timer(config, &text, server.request.admission.class());
        server.conn.begin_write(text.class);
        if text.class == StatementClass::Ddl {
            server.exchange.vacate_for(&core.ctx, entry.id(), sent);
        }
        let is_logged = log_sent(&server.conn, &entry.log, EventKind::Query);

        let original = self.reuse_plan(config, SentRead::query(sent), &text, None);
        let server = &mut *self.server;
        server.conn.due.push(PendingResponse {
            on_success,
            timer,
            is_logged,
            mirrored,
            ..PendingResponse::new(Expects::Query)
        });
        if original == Original::Drop {
            return Break(drop_message(header));
        }
        let Some(sql) = rewritten else {
            return Break(forward(header));
        };
        server.conn.write(|out| frontend::query(out, &sql));
        Break(drop_message(header))
    }

    /// Sends a FunctionCall. Any function but those for large objects may leave state, so it pins the
    /// session.
    #[cold]
    pub(crate) fn send_function_call(&mut self, header: Header, number: u32) -> Handled {
        self.server
            .pins
            .add_if(Pin::Routine, !LARGE_OBJECTS.contains(&number));
        self.server.conn.expect(Expects::Query);
        Break(forward(header))
    }
}
