//! Interprets PostgreSQL's answers, and records the effects on a client's rows.

use std::collections::VecDeque;

use quorumsql_harness::wire::pgsql::{ErrorFields, query};

use super::dialogue::PgsqlDialogue;
use super::grammar::SYNTAX;
use crate::checks::{holds, shown};
use crate::client::{Dialogue as _, Trouble};
use crate::ledger::{Ledger, UNKNOWN};
use crate::statements::{Answer, Effect, Said};

/// Errors that tell of a server connection that has ended.
const LOST: &[&str] = &[
    "08006", "08007", "08003", "57P01", "57P02", "40001", "08001",
];
const CANCELLED: &str = "57014";
const IN_FAILED_TRANSACTION: &str = "25P02";

/// An expected message.
pub(super) struct Due {
    pub(super) kind: Kind,
    pub(super) said: Option<Said>,
    /// Lines of COPY.
    pub(super) copied: Vec<Said>,
    first_row: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Parse(String),
    /// Portal and statement.
    Bind(String, String),
    Describe,
    Close,
    Call,
    /// A `CommandComplete` of this portal, or of a Query.
    Statement(Option<String>),
    Ready,
}

impl Due {
    pub(super) fn new(kind: Kind, said: Option<Said>) -> Self {
        Self {
            kind,
            said,
            copied: Vec::new(),
            first_row: None,
        }
    }
}

impl PgsqlDialogue {
    /// Takes a message for what is due first. What it returns is for the script's reader.
    pub(super) fn on_message(
        &mut self,
        tag: u8,
        body: &[u8],
        ledger: &mut Ledger,
    ) -> Result<Option<String>, String> {
        let kind = self.due.front().map(|due| due.kind.clone());
        match (tag, kind) {
            // Parameters, notices and notifications come when they like; COPY's data and descriptions of rows end nothing.
            (b'S' | b'N' | b'A' | b'G' | b'H' | b'd' | b'c' | b't', _) => return Ok(None),
            (b'E', _) => {
                return self
                    .on_error(
                        &ErrorFields::decode(body).map_err(|error| error.to_string())?,
                        ledger,
                    )
                    .map(Some);
            }
            (b'T', Some(Kind::Statement(None))) => return Ok(None),
            (b'D', Some(Kind::Statement(_))) => {
                if let Some(due) = self.due.front_mut() {
                    due.first_row.get_or_insert_with(|| body.to_vec());
                }
                return Ok(None);
            }
            (b'1', Some(Kind::Parse(name))) => {
                drop(self.settings_of.insert(name, self.settings(ledger)))
            }
            (b'2', Some(Kind::Bind(portal, _))) => drop(
                self.settings_of
                    .insert(format!("portal {portal}"), self.settings(ledger)),
            ),
            (b'3', Some(Kind::Close))
            | (b'T' | b'n', Some(Kind::Describe))
            | (b'V', Some(Kind::Call)) => {}
            (b'C' | b'I' | b's', Some(Kind::Statement(portal))) => {
                let due = self.pop();
                return self
                    .on_complete(&due, portal.as_deref(), body, ledger)
                    .map(Some);
            }
            (b'Z', Some(Kind::Ready)) => {
                self.pop();
                return self.on_ready(body[0], ledger).map(|()| None);
            }
            (_, due) => {
                return Err(format!(
                    "{} {} comes in place of {due:?}",
                    char::from(tag),
                    shown(body)
                ));
            }
        }
        self.pop();
        Ok(None)
    }

    fn pop(&mut self) -> Due {
        self.awaited = self.awaited.saturating_sub(1);
        self.due.pop_front().unwrap()
    }

    /// Anything may come before the end. Where a cancel or the loss of a server may have hit that, it is asked for again.
    pub(super) fn on_wild(&mut self, tag: u8, body: &[u8], out: &mut Vec<u8>) -> Option<String> {
        if tag == b'E' && holds(body, CANCELLED) && holds(body, "SFATAL") {
            self.excuse(Trouble::NotBegun);
        }
        let may_be_hit =
            tag == b'E' && (holds(body, CANCELLED) || holds(body, "C08006")) && !self.sees_end;
        if may_be_hit {
            self.end.push('!');
            out.extend(query(format!("SELECT '{}'", self.end)));
        }
        self.sees_end |= tag == b'D' && holds(body, &self.end);
        if tag == b'Z' && self.sees_end {
            (self.is_wild, self.sees_end, self.awaited) = (false, false, 0);
            self.due.clear();
        }
        (tag != b'S').then(|| format!("{} {}", char::from(tag), shown(body)))
    }

    fn on_complete(
        &mut self,
        due: &Due,
        portal: Option<&str>,
        tag: &[u8],
        ledger: &mut Ledger,
    ) -> Result<String, String> {
        let Some(said) = &due.said else {
            return Ok(String::new());
        };
        let statement = said.statement;
        self.check_answer(said, due.first_row.as_deref(), ledger)?;
        let settings = portal.map_or_else(
            || vec![self.settings(ledger)],
            |portal| self.settings_of_portal(portal, ledger),
        );
        let tag = String::from_utf8_lossy(tag)
            .trim_end_matches('\0')
            .to_owned();
        let note = due.first_row.as_deref().map_or_else(|| tag.clone(), shown);
        for copied in &due.copied {
            self.begin_implicitly(ledger);
            copied.change_row(Effect::Insert, &settings, ledger, true);
        }
        for effect in statement.map_or(&[][..], |statement| statement.does) {
            if matches!(effect, Effect::Commit | Effect::CommitAndBegin)
                && tag == "ROLLBACK"
                && !self.has_failed
            {
                return Err(format!(
                    "{:?} is answered by ROLLBACK, though the client has heard of no error",
                    said.text
                ));
            }
            self.apply(said, *effect, ledger);
            if matches!(effect, Effect::Insert | Effect::Update | Effect::Delete) {
                self.begin_implicitly(ledger);
                said.change_row(*effect, &settings, ledger, true);
            }
        }
        Ok(note)
    }

    fn check_answer(
        &mut self,
        said: &Said,
        row: Option<&[u8]>,
        ledger: &Ledger,
    ) -> Result<(), String> {
        let wanted = match said
            .statement
            .map_or(Answer::Any, |statement| statement.answer)
        {
            Answer::Any => return Ok(()),
            Answer::MyId if ledger.setting("id") != "there" => return Ok(()),
            Answer::Mine | Answer::MyId => self.me.clone(),
            Answer::Setting(name, otherwise) => match ledger.setting(name) {
                UNKNOWN => return Ok(()),
                "" => otherwise.into(),
                value => value.into(),
            },
            Answer::Count => match ledger.has_row(said.row) {
                Some(exists) => format!("count {}", u8::from(exists)),
                None => return Ok(()),
            },
            answer @ (Answer::Lock | Answer::BriefLock) => {
                self.holds_lock |= row.is_some_and(|row| holds(row, "lock 1"));
                self.is_lock_brief = answer == Answer::BriefLock;
                return Ok(());
            }
        };
        let row = row.unwrap_or_default();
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

    fn begin_implicitly(&mut self, ledger: &mut Ledger) {
        if !ledger.is_open() {
            ledger.begin();
            self.is_implicit = true;
        }
    }

    fn apply(&mut self, said: &Said, effect: Effect, ledger: &mut Ledger) {
        match effect {
            Effect::Begin => {
                ledger.begin();
                (self.in_block, self.is_implicit) = (true, false);
            }
            Effect::Commit | Effect::Rollback | Effect::CommitAndBegin => {
                if effect == Effect::Rollback || self.has_failed {
                    ledger.rollback()
                } else {
                    ledger.commit()
                }
                (self.in_block, self.is_implicit, self.has_failed) = (false, false, false);
                if effect == Effect::CommitAndBegin {
                    self.apply(said, Effect::Begin, ledger);
                }
            }
            Effect::Savepoint(name) => ledger.savepoint(name),
            Effect::RollbackTo(name) => {
                ledger.rollback_to(name);
                self.has_failed = false;
            }
            Effect::Release(name) => ledger.release(name),
            // Prepared statements know nothing of transactions.
            Effect::Make("p") => ledger.set_for_good("p", "there"),
            Effect::Drop("p") => ledger.set_for_good("p", ""),
            // A rollback takes the row back, and not the number.
            Effect::NewId => {
                self.begin_implicitly(ledger);
                ledger.set_or_forget("id", "there");
            }
            Effect::Unlock => self.holds_lock = false,
            Effect::Forget(name) => ledger.set_for_good(name, UNKNOWN),
            Effect::Set(_)
            | Effect::SetLocal(_)
            | Effect::Mark(_)
            | Effect::Reset(_)
            | Effect::Make(_)
            | Effect::Drop(_) => {
                self.begin_implicitly(ledger);
                match effect {
                    Effect::Set(name) => ledger.set(name, &said.value),
                    Effect::SetLocal(name) => ledger.set_local(name, &said.value),
                    Effect::Mark(name) => ledger.set(name, &self.me.clone()),
                    Effect::Reset(name) => {
                        ledger.set(name, self.start.get(name).map_or("", String::as_str))
                    }
                    Effect::Make(name) => ledger.set(name, "there"),
                    Effect::Drop(name) => ledger.set(name, ""),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    /// The server's word on the transaction is what a direct connection would say.
    fn on_ready(&mut self, status: u8, ledger: &mut Ledger) -> Result<(), String> {
        if self.is_implicit {
            ledger.commit();
            self.is_implicit = false;
        }
        // The proxy does not look past a Flush, so statements may follow the BEGIN. The proxy then
        // reports a failed transaction, in which no statement runs before the client's ROLLBACK.
        if std::mem::take(&mut self.has_cancelled_begin) && status == b'E' {
            (self.in_block, self.has_failed) = (true, true);
        }
        let expected = if self.has_failed {
            b'E'
        } else if self.in_block {
            b'T'
        } else {
            b'I'
        };
        if status == expected {
            return Ok(());
        }
        if self.is_excused(Trouble::Lost) {
            // A transaction whose server is lost shows as failed until the client sends the end.
            ledger.rollback();
            (self.in_block, self.has_failed) = (status != b'I', status == b'E');
            return Ok(());
        }
        Err(format!(
            "the transaction's status is {} in place of {}",
            char::from(status),
            char::from(expected)
        ))
    }

    fn on_error(&mut self, error: &ErrorFields, ledger: &mut Ledger) -> Result<String, String> {
        let note = format!("{} {}", error.code, error.message);
        let is_sync = |due: &Due| due.kind == Kind::Ready;
        let rest = self.due.iter().position(is_sync).unwrap_or(self.due.len());
        self.skips = rest == self.due.len();
        let behind = self.due.split_off(rest);
        let failed = std::mem::replace(&mut self.due, behind);
        self.awaited = self.awaited.saturating_sub(failed.len());
        if LOST.contains(&&*error.code) && self.is_excused(Trouble::Lost) {
            self.lose(failed, ledger);
            return Ok(note);
        }
        if error.code == CANCELLED
            && failed
                .iter()
                .filter_map(|due| due.said.as_ref())
                .any(Said::must_succeed)
        {
            self.excuse(Trouble::NotBegun);
        }
        let begins = |due: &Due| {
            let statement = due.said.as_ref().and_then(|said| said.statement);
            statement.is_some_and(|statement| matches!(statement.does, [Effect::Begin, ..]))
        };
        self.has_cancelled_begin = error.code == CANCELLED && failed.iter().any(begins);
        // The server parses the whole text before running the first statement.
        let breaks_text = |due: &Due| {
            due.said
                .as_ref()
                .and_then(|said| said.statement)
                .is_some_and(|statement| statement.fails == SYNTAX)
        };
        if error.code == IN_FAILED_TRANSACTION && self.in_block && self.is_excused(Trouble::Lost) {
            // A transaction whose server is lost shows as failed until the client sends the end.
            (self.has_failed, self.is_implicit) = (true, false);
        }
        let is_expected = self.is_expected(&error.code, failed.front(), ledger)
            || error.code == SYNTAX[0].0 && failed.iter().any(breaks_text);
        if self.in_block {
            self.has_failed = true;
        } else {
            ledger.rollback();
            self.is_implicit = false;
            // The procedure may have committed the row before the cancel arrived.
            if let Some(said) = failed.front().and_then(|due| due.said.as_ref())
                && error.code == CANCELLED
                && said.text.starts_with("CALL commits(")
            {
                let settings = self.settings(ledger);
                said.change_row(
                    Effect::Insert,
                    std::slice::from_ref(&settings),
                    ledger,
                    false,
                );
            }
        }
        if is_expected {
            Ok(note)
        } else {
            Err(format!(
                "{note}, to {:?}",
                failed
                    .front()
                    .map(|due| (&due.kind, due.said.as_ref().map(|said| &said.text)))
            ))
        }
    }

    fn is_expected(&self, code: &str, due: Option<&Due>, ledger: &Ledger) -> bool {
        let Some(due) = due else { return false };
        if code == IN_FAILED_TRANSACTION && self.has_failed
            || code == CANCELLED && self.is_excused(Trouble::Killed)
        {
            return true;
        }
        // A statement of which the parsing failed.
        if let Kind::Bind(_, statement) = &due.kind
            && !self.settings_of.contains_key(statement)
        {
            return code == "26000";
        }
        // A portal lives until the end of the transaction.
        if code == "42P03" && matches!(&due.kind, Kind::Bind(portal, _) if portal != "-") {
            return true;
        }
        let Some(said) = &due.said else { return false };
        let Some(statement) = said.statement else {
            return true;
        };
        let is_there = statement
            .needs
            .is_some_and(|what| ledger.has_savepoint(what) || ledger.setting(what) == "there");
        statement.fails.iter().any(|(own, _)| *own == code) && !is_there
    }

    /// The server connection is gone, and with it the transaction. Of what was not answered, any part may have been done before.
    pub(super) fn lose(&mut self, due: VecDeque<Due>, ledger: &mut Ledger) {
        let mut outcome = ledger.clone();
        outcome.rollback();
        if self.is_implicit {
            outcome = ledger.clone();
            outcome.end_somehow();
        }
        for due in due {
            let settings = self.settings(ledger);
            if due.kind == Kind::Ready && self.is_implicit {
                ledger.commit();
            }
            let Some(said) = due.said.filter(|_| matches!(due.kind, Kind::Statement(_))) else {
                continue;
            };
            for copied in &due.copied {
                self.begin_implicitly(ledger);
                copied.change_row(
                    Effect::Insert,
                    std::slice::from_ref(&settings),
                    ledger,
                    true,
                );
            }
            for effect in said.statement.map_or(&[][..], |statement| statement.does) {
                self.apply(&said, *effect, ledger);
                if matches!(effect, Effect::Insert | Effect::Update | Effect::Delete) {
                    self.begin_implicitly(ledger);
                    said.change_row(*effect, std::slice::from_ref(&settings), ledger, true);
                }
            }
            let mut end = ledger.clone();
            if self.is_implicit {
                end.end_somehow()
            } else {
                end.rollback()
            }
            outcome.or(&end);
        }
        *ledger = outcome;
        self.is_implicit = false;
    }
}
