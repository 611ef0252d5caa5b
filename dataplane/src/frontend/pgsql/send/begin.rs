//! Sends a BEGIN that has waited without a connection.

use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pool::snapshot::Snapshot;

use super::Sending;
use crate::frontend::pgsql::request::{Opening, Request, Writes};
use crate::session::parts::Route;

impl Sending<'_> {
    /// Sends the BEGIN alone. The request `first` waits until the BEGIN has succeeded, because it
    /// would otherwise autocommit after a failed BEGIN.
    #[inline(never)]
    pub(crate) fn send_begin(&mut self, config: &Snapshot, first: &Request) {
        self.prepare_begin(config, first);
        let begin = self.transaction.deferred().expect("a BEGIN is deferred");
        let mut sql = begin.sql().to_string();
        if begin.has_failed() {
            // The line break ends a trailing `--` comment. The EXECUTE fails, which puts the
            // server's transaction in the failed state too.
            sql += "\n;EXECUTE __qsql_poison";
        }
        (self.server.transaction.settings).note_text(begin.facts(), None);
        self.server.conn.send_question(OnSuccess::Begin, &sql);
    }

    /// Makes the BEGIN the request in flight, on the connection of the request `first`.
    pub(crate) fn prepare_begin(&mut self, config: &Snapshot, first: &Request) {
        let begin = self.transaction.deferred().expect("a BEGIN is deferred");
        let facts = begin.facts();
        let class = facts.class;
        let request = Request {
            route: Route::to(first.route.hostgroup()),
            class,
            effects: facts.effects,
            opening: Opening::Begin,
            writes: if class.is_plain_read() {
                Writes::Nothing
            } else {
                Writes::Data
            },
            multiplex: begin.multiplex(),
            verdict: first.verdict.for_begin(),
            ..Request::default()
        };
        self.send(config, request);
    }
}
