//! Sends a deferred BEGIN.

use std::rc::Rc;

use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pool::snapshot::Snapshot;

use super::Sending;
use crate::frontend::pgsql::request::{Opening, Request, Writes};
use crate::session::parts::Route;

impl Sending<'_> {
    /// Sends the deferred BEGIN. The request `first` waits until the BEGIN has succeeded, because
    /// it would otherwise autocommit after a failed BEGIN.
    #[inline(never)]
    pub(crate) fn send_begin(&mut self, config: &Snapshot, first: &Request) {
        let begin = self.transaction.deferred().expect("a BEGIN is deferred");
        let mut sql = begin.sql().to_string();
        let facts = Rc::clone(begin.facts());
        if begin.has_failed() {
            // The line break ends a trailing `--` comment. The EXECUTE fails, which puts the
            // server's transaction in the failed state too.
            sql += "\n;EXECUTE __qsql_poison";
        }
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

        self.server.transaction.settings.note_text(&facts, None);
        self.server.conn.send_question(OnSuccess::Begin, &sql);
    }
}
