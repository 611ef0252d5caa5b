//! Interprets MySQL's answers, and records the effects on a client's rows.

use std::collections::VecDeque;

use quorumsql_wire::mysql::response::PrepareOk;
use quorumsql_wire::mysql::{Capabilities, EofPacket, ErrPacket, OkPacket, Status};

use super::dialogue::MysqlDialogue;
use crate::checks::{holds, shown};
use crate::client::{Dialogue as _, Trouble};
use crate::ledger::{Ledger, Settings, UNKNOWN};
use crate::statements::{Answer, Effect, Said, Statement};

/// Errors that tell of a server connection that has ended.
const LOST: &[u16] = &[2013, 2006, 1053, 1927, 1152, 1158, 1159, 1160, 1161];
/// Errors of a statement that somebody asked to end.
const KILLED: &[u16] = &[1317, 1028, 3024];
/// The error of a transaction that was rolled back completely.
const ROLLED_BACK: u16 = 1213;
/// The refusal of a whole request that may read an id which only an ended server connection knew.
const ID_LOST: &str = "1105 the statement has not run: it may read LAST_INSERT_ID()";
/// The refusal of a statement in a transaction that is rolled back, until the client ends it.
const STILL_LOST: &str = "1105 current transaction is aborted";
/// Where tables are locked, others cannot be used.
const LOCKED: &[u16] = &[1099, 1100, 1192, 1223];

/// The expected answer to one command.
pub(super) struct Due {
    pub(super) kind: Kind,
    message: String,
    statements: VecDeque<Said>,
    phase: Phase,
    sequence: u8,
    first_row: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// OK, EOF or an error.
    Plain,
    /// A single packet, after which the session is in the state of a new login.
    Reset,
    Results,
    Fetch,
    /// Of the statement with this name.
    Prepare(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Head,
    /// The number of packets that come before the rows.
    Definitions(usize),
    Rows,
}

impl Due {
    pub(super) fn new(kind: Kind, message: &str, statements: VecDeque<Said>) -> Self {
        let phase = if kind == Kind::Fetch {
            Phase::Rows
        } else {
            Phase::Head
        };
        Self {
            kind,
            message: message.into(),
            statements,
            phase,
            sequence: 1,
            first_row: None,
        }
    }
}

impl MysqlDialogue {
    /// Takes a packet for the oldest command that waits. What it returns is for the script's reader.
    pub(super) fn on_packet(
        &mut self,
        payload: &[u8],
        sequence: u8,
        ledger: &mut Ledger,
    ) -> Result<Option<String>, String> {
        let is_new = self.capabilities.contains(Capabilities::DEPRECATE_EOF);
        let Some(due) = self.due.front_mut() else {
            return Err(format!("an answer to nothing: {}", shown(payload)));
        };
        if sequence != due.sequence {
            return Err(format!(
                "packet {sequence} comes in place of {} to {}",
                due.sequence, due.message
            ));
        }
        due.sequence = due.sequence.wrapping_add(1);
        if payload.first() == Some(&0xff) {
            return self
                .on_error(
                    &ErrPacket::decode(payload).map_err(|error| error.to_string())?,
                    ledger,
                )
                .map(Some);
        }
        match (due.phase, &due.kind) {
            (Phase::Head, Kind::Plain | Kind::Reset) => {
                self.on_plain(ledger);
                Ok(Some("OK".into()))
            }
            (Phase::Head, Kind::Prepare(name)) => {
                let prepared = PrepareOk::decode(payload).map_err(|error| error.to_string())?;
                let behind = |count: u16| {
                    if count == 0 {
                        0
                    } else {
                        usize::from(count) + usize::from(!is_new)
                    }
                };
                due.phase =
                    Phase::Definitions(behind(prepared.parameters) + behind(prepared.columns));
                self.prepared.entry(name.clone()).or_default().id = prepared.statement;
                Ok(self.finish_if_prepared())
            }
            (Phase::Head, _) if payload.first() == Some(&0) => {
                let ok = OkPacket::decode(payload, self.capabilities)
                    .map_err(|error| error.to_string())?;
                self.on_done(ok.status, true, ledger).map(Some)
            }
            (Phase::Head, _) if payload.len() > 9 || payload.first() == Some(&0xfb) => {
                Err(format!("no result begins so: {}", shown(payload)))
            }
            (Phase::Head, _) => {
                due.phase = Phase::Definitions(usize::from(payload[0]) + usize::from(!is_new));
                Ok(None)
            }
            (Phase::Definitions(left), Kind::Prepare(_)) => {
                due.phase = Phase::Definitions(left - 1);
                Ok(self.finish_if_prepared())
            }
            (Phase::Definitions(left), _) => {
                due.phase = if left == 1 {
                    Phase::Rows
                } else {
                    Phase::Definitions(left - 1)
                };
                // The rows of an open cursor come only with a fetch.
                match status(payload, self.capabilities) {
                    Some(status)
                        if left == 1 && !is_new && status.contains(Status::CURSOR_EXISTS) =>
                    {
                        self.on_done(status, false, ledger).map(Some)
                    }
                    _ => Ok(None),
                }
            }
            (Phase::Rows, _) => match status(payload, self.capabilities) {
                Some(status) => self.on_done(status, false, ledger).map(Some),
                None => {
                    due.first_row.get_or_insert_with(|| payload.to_vec());
                    Ok(None)
                }
            },
        }
    }

    fn finish_if_prepared(&mut self) -> Option<String> {
        let is_over = self
            .due
            .front()
            .is_some_and(|due| due.phase == Phase::Definitions(0));
        is_over.then(|| {
            self.due.pop_front();
            "prepared".into()
        })
    }

    fn on_plain(&mut self, ledger: &mut Ledger) {
        if self
            .due
            .pop_front()
            .is_some_and(|due| due.kind == Kind::Reset)
        {
            ledger.new_session();
            self.prepared.clear();
            (
                self.autocommit,
                self.has_begun,
                self.has_locked_tables,
                self.holds_lock,
            ) = (true, false, false, false);
        }
    }

    /// A result has ended. `is_ok` = by an OK packet, without rows: only that ends a CALL.
    fn on_done(
        &mut self,
        status: Status,
        is_ok: bool,
        ledger: &mut Ledger,
    ) -> Result<String, String> {
        let Some(due) = self.due.front_mut() else {
            return Ok(String::new());
        };
        let row = due.first_row.take();
        let note = row.as_deref().map_or("OK".into(), shown);
        due.phase = Phase::Head;
        let is_last = !status.contains(Status::MORE_RESULTS);
        if due.kind == Kind::Fetch {
            self.due.pop_front();
            return Ok(note);
        }
        let Some(said) = due.statements.front().cloned() else {
            return Err(format!("one more result than statements: {note}"));
        };
        let is_inside_call = said.text.starts_with("CALL") && !is_ok;
        let has_cursor = status.contains(Status::CURSOR_EXISTS);
        if !is_inside_call {
            due.statements.pop_front();
        }
        if is_last {
            let left = due.statements.len();
            self.due.pop_front();
            if left > 0 {
                return Err(format!(
                    "{left} statements behind {:?} are not answered",
                    said.text
                ));
            }
        }
        if !is_ok && !has_cursor {
            self.check_answer(&said, row.as_deref().unwrap_or_default(), ledger)?;
        }
        let sets_it = |statement: &Statement| {
            statement
                .does
                .iter()
                .any(|effect| matches!(effect, Effect::Autocommit(_)))
        };
        if self.is_excused(Trouble::Lost) && !said.statement.is_some_and(sets_it) {
            // A lost statement may or may not have changed autocommit.
            self.autocommit = status.contains(Status::AUTOCOMMIT);
        }
        if !is_inside_call {
            for effect in said.statement.map_or(&[][..], |statement| statement.does) {
                // MariaDB gives them back at COMMIT AND CHAIN already: then this ends no transaction.
                self.has_locked_tables &=
                    !(*effect == Effect::UnlockTables && status.contains(Status::IN_TRANS));
                self.apply(&said, *effect, ledger)?;
            }
            self.check_status(&said, status, ledger)?;
        }
        Ok(note)
    }

    fn check_answer(&mut self, said: &Said, row: &[u8], ledger: &Ledger) -> Result<(), String> {
        let wanted = match said
            .statement
            .map_or(Answer::Any, |statement| statement.answer)
        {
            Answer::Any => return Ok(()),
            Answer::Mine => self.me.clone(),
            Answer::MyId if ledger.setting("id") != "committed" => return Ok(()),
            Answer::MyId => self.me.clone(),
            Answer::Setting(name, otherwise) => match ledger.setting(name) {
                UNKNOWN => return Ok(()),
                "" => otherwise.into(),
                value => value.into(),
            },
            Answer::Count => match ledger.has_row(said.row) {
                Some(exists) => format!("count {}", u8::from(exists)),
                None => return Ok(()),
            },
            Answer::Lock => {
                self.holds_lock |= holds(row, "lock 1");
                return Ok(());
            }
            // Sooner or later the session ends together with the server connection.
            Answer::BriefLock => {
                self.excuse(Trouble::Illegal);
                return Ok(());
            }
        };
        if holds(row, &wanted) {
            Ok(())
        } else {
            Err(format!(
                "{:?} brings {} in place of {wanted:?}",
                said.text,
                shown(row)
            ))
        }
    }

    /// The server's word on the transaction is what a direct connection would say.
    fn check_status(&self, said: &Said, status: Status, ledger: &Ledger) -> Result<(), String> {
        let is_open = status.contains(Status::IN_TRANS);
        let autocommit = status.contains(Status::AUTOCOMMIT);
        let text = &said.text;
        if self.is_excused(Trouble::Lost) {
            Ok(())
        } else if autocommit != self.autocommit {
            Err(format!("autocommit is {autocommit} behind {text:?}"))
        } else if self.has_begun && !is_open {
            Err(format!("the transaction is gone behind {text:?}"))
        } else if autocommit && !ledger.is_open() && is_open {
            Err(format!(
                "{text:?} ran in a transaction that the client has not begun"
            ))
        } else {
            Ok(())
        }
    }

    fn on_error(&mut self, error: &ErrPacket, ledger: &mut Ledger) -> Result<String, String> {
        let note = format!("{} {}", error.code, error.message);
        if LOST.contains(&error.code) && self.is_excused(Trouble::Lost) {
            let mut others = self.due.split_off(1);
            self.lose(ledger);
            self.due.append(&mut others);
            return Ok(note);
        }
        let Some(due) = self.due.pop_front() else {
            return Err(format!("an error for nothing: {note}"));
        };
        let is_rolled_back = error.code == ROLLED_BACK || note.starts_with(STILL_LOST);
        if is_rolled_back && self.is_excused(Trouble::Lost) {
            ledger.rollback();
            self.has_begun = false;
            return Ok(note);
        }
        if note.starts_with(ID_LOST) && self.is_excused(Trouble::Lost) {
            ledger.set_for_good("id", UNKNOWN);
            return Ok(note);
        }
        let is_killed = KILLED.contains(&error.code) && self.is_excused(Trouble::Killed);
        if is_killed && (due.message == "use" || due.statements.iter().any(Said::must_succeed)) {
            self.excuse(Trouble::NotBegun);
        }
        let is_locked = LOCKED.contains(&error.code) && self.has_locked_tables;
        let Some(said) = due.statements.front().filter(|_| !is_killed && !is_locked) else {
            return Ok(note);
        };
        let Some(statement) = said.statement else {
            return Ok(note);
        };
        let code = error.code.to_string();
        let is_there = statement
            .needs
            .is_some_and(|what| ledger.has_savepoint(what) || ledger.setting(what) == "there");
        match statement
            .fails
            .iter()
            .find(|(own, _)| *own == code && !is_there)
        {
            Some((_, effects)) => {
                effects
                    .iter()
                    .try_for_each(|effect| self.apply(said, *effect, ledger))?;
                Ok(note)
            }
            None => Err(format!("{note}, to {:?}", said.text)),
        }
    }

    fn apply(&mut self, said: &Said, effect: Effect, ledger: &mut Ledger) -> Result<(), String> {
        if matches!(effect, Effect::Insert | Effect::Update | Effect::Delete) && !self.autocommit {
            ledger.begin();
        }
        let settings =
            ["time_zone", "sql_mode"].map(|name| (name, ledger.setting(name).to_owned()));
        if said.change_row(effect, &[Settings::from(settings)], ledger, true) {
            return Ok(());
        }
        match effect {
            Effect::Begin | Effect::CommitAndBegin => {
                ledger.commit();
                ledger.begin();
                (self.has_begun, self.has_locked_tables) =
                    (true, self.has_locked_tables && effect != Effect::Begin);
            }
            Effect::Commit => self.end_transaction(ledger, Ledger::commit),
            Effect::Rollback => self.end_transaction(ledger, Ledger::rollback),
            Effect::Savepoint(name) => {
                ledger.release(name);
                if !self.autocommit {
                    ledger.begin();
                }
                ledger.savepoint(name);
            }
            Effect::RollbackTo(name) if !ledger.has_savepoint(name) => {
                return Err(format!("there is a savepoint {name} that it has not made"));
            }
            Effect::RollbackTo(name) => ledger.rollback_to(name),
            Effect::Release(name) => ledger.release(name),
            Effect::Set(name) | Effect::SetLocal(name) => ledger.set_for_good(name, &said.value),
            Effect::Mark(name) => ledger.set_for_good(name, &self.me),
            Effect::Reset(name) | Effect::Drop(name) => ledger.set_for_good(name, ""),
            Effect::Forget(name) => ledger.set_for_good(name, UNKNOWN),
            Effect::Make(name) => ledger.set_for_good(name, "there"),
            Effect::Autocommit(on) => {
                if on && !self.autocommit {
                    self.end_transaction(ledger, Ledger::commit);
                }
                self.autocommit = on;
            }
            Effect::LockTables => {
                self.end_transaction(ledger, Ledger::commit);
                self.has_locked_tables = true;
            }
            Effect::UnlockTables => {
                if std::mem::take(&mut self.has_locked_tables) {
                    self.end_transaction(ledger, Ledger::commit);
                }
            }
            Effect::NewId => ledger.set_for_good(
                "id",
                if self.autocommit && !ledger.is_open() {
                    "committed"
                } else {
                    UNKNOWN
                },
            ),
            Effect::Unlock => self.holds_lock = false,
            Effect::Insert | Effect::Update | Effect::Delete => {}
        }
        Ok(())
    }

    fn end_transaction(&mut self, ledger: &mut Ledger, end: impl Fn(&mut Ledger)) {
        end(ledger);
        self.has_begun = false;
    }

    /// The connection is gone, and with it the transaction. Of what was not answered, any part may have been done before.
    pub(super) fn lose(&mut self, ledger: &mut Ledger) {
        let mut outcome = ledger.clone();
        outcome.rollback();
        for due in std::mem::take(&mut self.due) {
            for said in due.statements {
                let Some(statement) = said.statement else {
                    continue;
                };
                for effect in statement
                    .does
                    .iter()
                    .chain(statement.fails.iter().flat_map(|(_, effects)| *effects))
                {
                    let _ = self.apply(&said, *effect, ledger);
                    let mut end = ledger.clone();
                    end.rollback();
                    outcome.or(&end);
                }
            }
        }
        *ledger = outcome;
        self.has_begun = false;
    }
}

/// Status of a packet that ends rows or definitions.
fn status(payload: &[u8], capabilities: Capabilities) -> Option<Status> {
    if payload.first() != Some(&0xfe) || payload.len() > 0xff_fffe {
        return None;
    }
    if capabilities.contains(Capabilities::DEPRECATE_EOF) {
        return OkPacket::decode(payload, capabilities)
            .ok()
            .map(|ok| ok.status);
    }
    EofPacket::decode(payload).ok().map(|eof| eof.status)
}
