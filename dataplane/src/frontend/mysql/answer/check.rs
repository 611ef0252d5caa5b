//! The check after a transaction: asks the server about the state that stored code may have left, and
//! about locks that may have ended. [`quorumsql_servers::sharing`] explains the mechanism.

use quorumsql_io::Ticker;
use quorumsql_servers::backend::mysql::check::Findings;
use quorumsql_servers::backend::mysql::{Backend, Leftovers, Mysql, Product};
use quorumsql_servers::pins::held::HOLDS;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, LockList};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::PooledConnection;
use quorumsql_wire::sql::{Suspect, TableName, user_variable_name};

use super::pins::MAX_LOCKS;
use crate::frontend::mysql::CHECK_LIMIT;
use crate::frontend::mysql::obstacle::ConnectionLost;
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::state::SessionState;

/// Whether an answer about the suspects can free the connection. The code may have dropped the
/// table, or released the lock, that pins the session.
#[inline]
fn has_due_suspects(affinity: &ConnectionAffinity) -> bool {
    const ASKED: PinSet = PinSet::of(&[Pin::Unchecked, Pin::Temporary, Pin::NamedLock]);
    let pins = affinity.pins;
    pins.has(Pin::Unchecked) && !pins.without(ASKED).without(HOLDS).is_hard()
}

/// Whether a check is due. It waits for the end of a transaction, which keeps the connection
/// anyway.
#[inline]
pub(crate) fn has_question(affinity: &ConnectionAffinity) -> bool {
    let has_unchecked_locks = affinity.pins.has(Pin::NamedLock)
        && affinity.lock_list == LockList::Unchecked
        && (!affinity.pins.in_transaction() || affinity.locks.len() > MAX_LOCKS / 2);
    has_unchecked_locks || has_due_suspects(affinity)
}

/// Whether an idle session should ask its server.
pub(crate) fn is_due_when_idle(affinity: &ConnectionAffinity) -> bool {
    has_question(affinity) && !affinity.pins.in_transaction()
}

/// Whether to ask right after a command. The check must not replace warnings or a count that the
/// client is about to read. But a client whose every call has a warning must not keep the connection
/// from those who wait.
#[inline]
pub(crate) fn is_due_after(affinity: &ConnectionAffinity, running: &RunningRequest) -> bool {
    let pins = affinity.pins;
    let may_ask = || {
        !pins.has(Pin::Warnings)
            || keeps_warnings(affinity, &running.server)
            || has_due_suspects(affinity) && running.server.is_wanted()
    };
    has_question(affinity)
        && !pins.has(Pin::FoundRows)
        && may_ask()
        && running.request.command.runs()
        && running.server.state.kills.is_empty()
}

/// MariaDB keeps its warnings as long as no statement names a table.
fn keeps_warnings(affinity: &ConnectionAffinity, server: &Backend) -> bool {
    let is_table = |suspect: &Suspect| matches!(suspect, Suspect::Table { .. });
    let asks_for_tables = affinity.pins.has(Pin::Temporary) && has_due_suspects(affinity)
        || affinity.suspects.iter().any(is_table);
    server.state.product == Product::Mariadb && !asks_for_tables
}

/// Takes out all that the check asks about. The texts cannot tell which locks the session has:
/// GET_LOCK may have failed, and a lock must be released as often as it was taken.
fn take_questions(affinity: &mut ConnectionAffinity) -> Vec<Suspect> {
    let mut questions = Vec::new();
    if has_due_suspects(affinity) {
        affinity.pins.remove(Pin::Unchecked);
        questions.extend(std::mem::take(&mut affinity.suspects).iter().cloned());
        questions.extend(affinity.tables.iter().filter_map(suspect_of));
    }
    let locks = affinity.locks.iter().cloned();
    questions.extend(locks.map(Suspect::Lock));
    questions.sort_unstable();
    questions.dedup();
    questions
}

/// Asks the server, and pins the session by what it shows.
pub(crate) async fn ask(
    state: &mut SessionState,
    ticker: &Ticker,
    server: &mut PooledConnection<Mysql>,
) -> Result<(), ConnectionLost> {
    let replaces_warnings = !keeps_warnings(&state.affinity, server);
    if has_due_suspects(&state.affinity) && replaces_warnings {
        state.affinity.pins.remove(Pin::Warnings);
    }
    let before = state.affinity.pins;
    let asks_count = has_due_suspects(&state.affinity);
    let questions = take_questions(&mut state.affinity);
    let asked = Box::pin(async {
        if replaces_warnings {
            state.warnings.save(server).await?;
        }
        if asks_count {
            state.counts.save(&mut state.affinity.count, server).await?;
        }
        server.check(&questions).await
    });
    let Ok(Ok(findings)) = ticker.guard(CHECK_LIMIT, asked).await else {
        // Without an answer, the session counts as pinned.
        state.affinity.pins = before;
        return Err(ConnectionLost);
    };
    state.counts.note_internal_select(&mut state.affinity.count);
    state.follow_settings(server, &findings.changes);
    follow(&mut state.affinity, &questions, findings);
    // The report of a temporary table may have covered that of another change.
    if before.has(Pin::Temporary) && !state.affinity.pins.has(Pin::Temporary) {
        server.state.leave(Leftovers::OfSession);
    }
    Ok(())
}

/// Holds the connection for a user variable of stored code.
pub(super) fn hold_variable(affinity: &mut ConnectionAffinity, name: &str) {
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
        tables
            .retain(|table| suspect_of(table).is_none_or(|suspect| !questions.contains(&suspect)));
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
