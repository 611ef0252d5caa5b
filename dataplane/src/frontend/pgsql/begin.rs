//! A [deferred BEGIN](crate::frontend::begin) of a PostgreSQL session.

use std::rc::Rc;

use quorumsql_observe::statement::KnownStatement;
use quorumsql_policy::pipeline::Run;
use quorumsql_policy::workload::Ticket;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::pgsql::frontend;
use quorumsql_wire::sql::{Dialect, StatementClass, lexemes};

use super::PgsqlSession;
use super::run::Unit;
use crate::frontend::begin::DeferredBegin;

/// The command tag by which a server would answer `begin`.
pub(super) fn tag_of(begin: &DeferredBegin) -> &'static str {
    match lexemes(Dialect::Pgsql, &begin.sql).next() {
        Some(verb) if begin.sql[verb.span.clone()].eq_ignore_ascii_case("start") => {
            "START TRANSACTION"
        }
        _ => "BEGIN",
    }
}

/// The command tag of a text that is nothing but COMMIT or ROLLBACK.
pub(super) fn plain_end(facts: &KnownStatement) -> Option<&'static str> {
    let text = facts
        .digest_text
        .strip_suffix(b";")
        .unwrap_or(&facts.digest_text);
    let is_it = |tag: &&str| text.eq_ignore_ascii_case(tag.as_bytes()) && facts.statements == 1;
    ["COMMIT", "ROLLBACK"].into_iter().find(is_it)
}

impl PgsqlSession {
    /// The BEGIN that is kept for the first statement; `None` = a server must answer it.
    #[inline(never)]
    pub(super) fn deferred_begin(
        &self,
        config: &Snapshot,
        text: (&[u8], &Rc<KnownStatement>),
        run: &mut Run,
    ) -> Option<Box<DeferredBegin>> {
        let is_open = self.status() != TransactionStatus::Idle || self.is_in_batch();
        let leaves_held = self.server.is_some() && !run.destination.on_held;
        if is_open || leaves_held || self.identity.default_hostgroup.is_fixed() {
            return None;
        }
        DeferredBegin::new((Dialect::Pgsql, &config.pgsql), text, run)
    }

    pub(super) fn has_failed_begin(&self) -> bool {
        self.begin.as_ref().is_some_and(|begin| begin.has_failed)
    }

    /// Makes `unit` the first of a deferred transaction, if there is one.
    #[inline]
    pub(super) fn follow_begin(&self, mut unit: Unit) -> Unit {
        if let Some(begin) = &self.begin {
            (unit.hostgroup, unit.read) = (begin.hostgroup, begin.read);
            unit.delay = unit.delay.saturating_add(begin.delay);
            let only_ends = unit.ends && matches!(unit.class, StatementClass::Transaction(_));
            let of_begin = begin.ticket.as_deref().filter(|_| !only_ends);
            unit.ticket =
                Ticket::of_first_statement(of_begin, unit.ticket.take(), !unit.only_prepares);
        }
        unit
    }

    /// Sends the deferred BEGIN. `first` waits for its success, or it could commit on its own.
    #[inline(never)]
    pub(super) fn send_begin(&mut self, config: &Snapshot, first: &Unit) {
        let Some(begin) = &self.begin else {
            return;
        };
        let (mut sql, facts) = (begin.sql.to_string(), Rc::clone(&begin.facts));
        if begin.has_failed {
            // The line break ends a comment.
            sql += "\n;EXECUTE __qsql_poison";
        }
        let class = facts.class;
        let unit = Unit {
            hostgroup: first.hostgroup,
            class,
            effects: begin.facts.effects,
            begins: true,
            writes: !class.is_plain_read(),
            multiplex: begin.multiplex,
            is_verified: first.is_verified,
            freezes_settings: first.freezes_settings,
            ..Unit::default()
        };
        self.send_to_server(config, unit);
        if let Some(server) = &mut self.server {
            server.note_local_settings(&facts, None);
        }
        self.send_internal_command(OnSuccess::Begin, |out| frontend::query(out, sql.as_bytes()));
    }
}
