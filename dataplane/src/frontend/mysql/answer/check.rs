//! The check after a transaction: asks the server about the state that stored code may have left, and
//! about locks that may have ended. [`quorumsql_servers::sharing`] explains the mechanism.

use std::rc::Rc;
use std::time::Duration;

use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::mysql::check::Findings;
use quorumsql_servers::backend::mysql::{Backend, Leftovers, Mysql, Product};
use quorumsql_servers::pins::held::{HOLDS, VARIABLE_HOLDS};
use quorumsql_servers::pins::mysql::{ConnectionAffinity, LockList};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_servers::sharing::CodeEffects;
use quorumsql_wire::sql::{Suspect, TableName, user_variable_name};

use super::holds::follow_dynamic_sql;
use super::pins::MAX_LOCKS;
use super::relay::RunningRequest;
use crate::frontend::drive::Next;
use crate::frontend::mysql::state::SessionState;
use crate::frontend::mysql::{MysqlSession, Task};
use crate::session::parts::PinSource;

/// How long a check may take. A session ends without its answer, so a busy server must have time.
pub(crate) const CHECK_LIMIT: Duration = Duration::from_secs(10);

impl SessionState {
    /// Whether an answer about the suspects can free the connection. The code may have dropped the
    /// table, or released the lock, that pins the session.
    #[inline]
    fn has_due_suspects(&self) -> bool {
        const ASKED: PinSet = PinSet::of(&[Pin::Unchecked, Pin::Temporary, Pin::NamedLock]);
        let pins = self.affinity.pins;
        pins.has(Pin::Unchecked) && !pins.without(ASKED).without(HOLDS).is_hard()
    }

    /// Whether a check is due. It waits for the end of a transaction, which keeps the connection
    /// anyway.
    #[inline]
    pub(crate) fn has_question(&self) -> bool {
        let affinity = &self.affinity;
        let has_unchecked_locks = affinity.pins.has(Pin::NamedLock)
            && affinity.lock_list == LockList::Unchecked
            && (!affinity.pins.in_transaction() || affinity.locks.len() > MAX_LOCKS / 2);
        has_unchecked_locks || self.has_due_suspects()
    }

    /// Whether an idle session should ask its server.
    pub(crate) fn may_check(&self) -> bool {
        self.has_question() && !self.affinity.pins.in_transaction()
    }

    /// Whether to ask right after a command. The check must not replace warnings or a count that the
    /// client is about to read. But a client whose every call has a warning must not keep the connection
    /// from those who wait.
    #[inline]
    pub(crate) fn must_check(&self, running: &RunningRequest) -> bool {
        let pins = self.affinity.pins;
        let may_ask = || {
            !pins.has(Pin::Warnings)
                || self.check_keeps_warnings(&running.server)
                || self.has_due_suspects() && running.server.is_wanted()
        };
        self.has_question()
            && !pins.has(Pin::FoundRows)
            && may_ask()
            && running.request.command.runs()
            && running.server.state.kills.is_empty()
    }

    /// MariaDB keeps its warnings as long as no statement names a table.
    fn check_keeps_warnings(&self, server: &Backend) -> bool {
        let is_table = |suspect: &Suspect| matches!(suspect, Suspect::Table { .. });
        let asks_for_tables = self.affinity.pins.has(Pin::Temporary) && self.has_due_suspects()
            || self.affinity.suspects.iter().any(is_table);
        server.state.product == Product::Mariadb && !asks_for_tables
    }

    /// Takes out all that the check asks about. The texts cannot tell which locks the session has:
    /// GET_LOCK may have failed, and a lock must be released as often as it was taken.
    fn take_questions(&mut self) -> Vec<Suspect> {
        let mut questions = Vec::new();
        if self.has_due_suspects() {
            self.affinity.pins.remove(Pin::Unchecked);
            questions.extend(std::mem::take(&mut self.affinity.suspects).iter().cloned());
            questions.extend(self.affinity.tables.iter().filter_map(suspect_of));
        }
        let locks = self.affinity.locks.iter().cloned();
        questions.extend(locks.map(Suspect::Lock));
        questions.sort_unstable();
        questions.dedup();
        questions
    }
}

impl MysqlSession {
    /// Notes that `statement`, even if it has failed, may have left the suspects of its `code`.
    #[cold]
    pub(crate) fn suspect(&mut self, code: &CodeEffects, statement: &Rc<KnownStatement>) {
        let (affinity, texts) = self.state.affinity_and_texts();
        follow_dynamic_sql(affinity, texts, code);
        for suspect in (code.suspects.iter()).filter(|suspect| suspect.is_explicit()) {
            match suspect {
                // The end of the hold reads the variable anyway.
                Suspect::Variable(name) if affinity.pins.intersects(VARIABLE_HOLDS) => {
                    hold_variable(affinity, name);
                }
                _ => {
                    affinity.suspects.add(suspect.clone());
                    affinity.pins.add(Pin::Unchecked);
                }
            }
        }
        if affinity.suspects.are_too_many() {
            affinity.note_hidden_state(Pin::StoredCode);
        }
        self.suspected_by = Some(Rc::clone(statement));
    }

    /// Asks the server, and then keeps or releases the connection.
    pub(crate) async fn check(&mut self, mut server: PooledConnection<Mysql>) -> Next {
        let state = &mut self.state;
        let replaces_warnings = !state.check_keeps_warnings(&server);
        if state.has_due_suspects() && replaces_warnings {
            state.affinity.pins.remove(Pin::Warnings);
        }
        let before = state.affinity.pins;
        let asks_count = state.has_due_suspects();
        let questions = state.take_questions();
        let asked = Box::pin(async {
            if replaces_warnings {
                state.warnings.save(&mut server).await?;
            }
            if asks_count {
                state
                    .counts
                    .save(&mut state.affinity.count, &mut server)
                    .await?;
            }
            server.check(&questions).await
        });
        let Ok(Ok(findings)) = self.core.ctx.ticker().guard(CHECK_LIMIT, asked).await else {
            // Without an answer, the session counts as pinned.
            self.state.affinity.pins = before;
            return self.lose_held();
        };
        state.counts.note_internal_select(&mut state.affinity.count);
        state.follow_settings(&mut server, &findings.changes);
        follow(&mut state.affinity, &questions, findings);
        // The report of a temporary table may have covered that of another change.
        if before.has(Pin::Temporary) && !state.affinity.pins.has(Pin::Temporary) {
            server.state.leave(Leftovers::OfSession);
        }
        self.note_found_pins(&server);
        if self.state.may_give_way() && self.is_needed_elsewhere(&server) {
            return self.start_dialogue(Task::GiveWay(server));
        }
        self.keep_or_release(server)
    }

    /// Attributes the pins that the server's answer has caused to the statement behind the question.
    pub(crate) fn note_found_pins(&mut self, server: &PooledConnection<Mysql>) {
        let state = &mut self.state;
        if let Some(facts) = &self.suspected_by {
            let pins = (state.affinity.pins, &mut state.affinity.tickets);
            let source = PinSource::Check(facts);
            (self.core).note_pins(pins, server.hostgroup(), &state.settings.schema, source);
        }
        if !state.affinity.pins.intersects(VARIABLE_HOLDS) {
            self.suspected_by = None;
        }
    }
}

/// Holds the connection for a user variable of stored code.
fn hold_variable(affinity: &mut ConnectionAffinity, name: &str) {
    affinity.pins.add(Pin::HeldCode);
    // The query for the values quotes no name.
    let name = user_variable_name(format!("@{name}").as_bytes());
    if !name.is_some_and(|name| affinity.held_state().add_variables([name])) {
        affinity.note_hidden_state(Pin::StoredCode);
    }
}

/// The question about one of the session's tables, if its name needs no escapes.
fn suspect_of((schema, name): &TableName) -> Option<Suspect> {
    let plain = |name: &[u8]| {
        let is_plain = name.is_ascii() && !name.contains(&b'`');
        is_plain.then(|| String::from_utf8_lossy(name).into())
    };
    Some(Suspect::Table {
        schema: plain(schema.as_deref()?)?,
        name: plain(name)?,
    })
}

/// Pins the session by what the server has shown, and ends the pins that it has not shown.
fn follow(affinity: &mut ConnectionAffinity, questions: &[Suspect], findings: Findings) {
    if !affinity.has_unlisted_state {
        let tables = &mut affinity.tables;
        tables.retain(|table| suspect_of(table).is_none_or(|it| !questions.contains(&it)));
        affinity.pins.set(Pin::Temporary, !tables.is_empty());
    }
    affinity.locks.clear();
    if affinity.lock_list == LockList::Unchecked {
        affinity.lock_list = LockList::Checked;
    }
    for suspect in findings.found {
        match suspect {
            Suspect::Lock(name) => {
                affinity.locks.push(name);
                if findings.is_rejected {
                    affinity.lock_list = LockList::Incomplete;
                }
            }
            Suspect::Table { schema, name } => {
                affinity.pins.add(Pin::Temporary);
                if !affinity.has_unlisted_state {
                    let table = (Some(schema.as_bytes().into()), name.as_bytes().into());
                    affinity.tables.push(table);
                }
            }
            Suspect::Variable(name) => hold_variable(affinity, &name),
            _ => affinity.note_hidden_state(Pin::StoredCode),
        }
    }
    let has_locks = affinity.lock_list == LockList::Incomplete || !affinity.locks.is_empty();
    affinity.pins.set(Pin::NamedLock, has_locks);
}
