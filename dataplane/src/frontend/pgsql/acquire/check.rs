//! The check after a transaction: asks the server about the state that stored code may have left, and
//! about pins that may have ended. [`quorumsql_servers::sharing`] explains the mechanism.
//!
//! Suspected settings are read like any setting whose value no text shows ([`super::unread`]).

use std::rc::Rc;

use quorumsql_errors::ServerErrorKind;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::pgsql::check::Findings;
use quorumsql_servers::backend::pgsql::names::UNKNOWN_NAMES;
use quorumsql_servers::backend::pgsql::pending::OnSuccess;
use quorumsql_servers::backend::pgsql::settings::affects_literals;
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::sharing::Asked;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::{Suspect, Suspects};

use super::giving_way::GivingWay;
use super::unread::Unread;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::session::PgsqlCore;

/// The pins whose objects can run stored code under a name that no catalog has.
const HAVE_CODE: PinSet = PinSet::of(&[Pin::Prepare, Pin::Temporary]);

/// What a session does not know about its connection.
#[derive(Default)]
pub(crate) struct Check {
    /// The pins whose causes stored code may have left. [`Pin::DynamicSql`] stands for any state.
    suspected: PinSet,
    /// All suspects so far. A prepared statement or a temporary object can run their code again, under
    /// a name that no catalog has.
    earlier: Suspects,
    /// The cause of a pin may be gone: a lock must be released as often as it was taken, a dropped
    /// table may not be the temporary one, and a rollback undoes what its transaction created.
    may_have_ended: bool,
    /// The latest statement with suspects. The pins that a check finds are attributed to it.
    text: Option<Rc<KnownStatement>>,
    /// The pins of the last question.
    asked: PinSet,
    /// The moment of the last full check.
    asked_at: Option<Asked>,
    /// A cancel request has hit that question once.
    was_cancelled: bool,
    pub(crate) giving_way: GivingWay,
}

/// What follows from a question that the server has not answered.
pub(crate) enum FailedCheck {
    AskAgain,
    /// These suspects count as found until a later question is answered.
    Assume(PinSet),
    /// Nothing would ever end a pin, so the connection is closed instead.
    Close,
}

impl Check {
    /// Whether dynamic SQL has run since the last full check.
    pub(crate) fn suspects_anything(&self) -> bool {
        self.suspected.has(Pin::DynamicSql)
    }

    /// Whether dynamic SQL of an earlier transaction may have made settings that nobody knows.
    pub(crate) fn has_unknown_settings(&self) -> bool {
        self.suspects_anything() && self.giving_way != GivingWay::NotYet
    }

    /// The pins to ask about next for a session with these `pins`, outside a transaction.
    fn question(&self, mut pins: PinSet) -> Option<PinSet> {
        pins.remove(Pin::Unchecked);
        // Other state keeps the connection anyway.
        if pins.without(PinSet::ASKABLE).has_state() {
            return None;
        }
        let own = pins.within(PinSet::ASKABLE);
        let mut kinds = self.suspected.within(PinSet::ASKABLE);
        if self.may_have_ended || !kinds.is_empty() {
            kinds.join(own);
        }
        // The reset of the full check would take settings from a client that can keep them.
        let is_full = kinds.is_empty() && own.is_empty();
        let asked = if is_full { self.suspected } else { kinds };
        (!asked.is_empty() && (!is_full || self.giving_way.has_begun())).then_some(asked)
    }

    /// The latest statement with suspects.
    pub(crate) fn suspected_text(&self) -> Option<&KnownStatement> {
        self.text.as_deref()
    }

    /// Has the next check ask whether the causes of the session's pins still exist.
    pub(crate) fn doubt_pins(&mut self) {
        self.may_have_ended = true;
    }

    #[inline]
    pub(crate) fn doubt_pins_if(&mut self, may_have_ended: bool) {
        self.may_have_ended |= may_have_ended;
    }

    /// Notes that a message which is sent now may leave the `suspects`, whether or not it succeeds.
    #[cold]
    pub(crate) fn suspect(
        &mut self,
        conn: &mut Connection,
        pins: &mut PinSet,
        unread: &mut Unread,
        core: &PgsqlCore,
        suspects: &Suspects,
        text: Option<&Rc<KnownStatement>>,
    ) {
        self.earlier.join(suspects);
        for suspect in suspects.iter() {
            self.suspected.join(PinSet::of_suspect(suspect));
            match suspect {
                Suspect::Setting(name) => {
                    conn.state.has_other_literals |= affects_literals(name);
                    unread.doubt(pins, name, &conn.state.settings.clone());
                }
                Suspect::Anything => {
                    // The full check resets the settings. That would undo `init_connect`, and is never
                    // done to a reserved connection.
                    let is_kept = conn.is_reserved() || conn.state.init_connect().is_some();
                    pins.add_if(Pin::DynamicSql, is_kept);
                    self.may_have_ended = true;
                    let view = core.view(&core.ctx.config().pgsql, conn.hostgroup());
                    conn.tainted |= view.is_some_and(|view| view.catalog().may_hide_state());
                    // Plans may be made under settings that end with the transaction.
                    conn.state.has_other_literals = true;
                }
                _ => {}
            }
        }
        self.note_unchecked(pins);
        if let Some(text) = text {
            self.text = Some(Rc::clone(text));
        }
    }

    fn note_unchecked(&self, pins: &mut PinSet) {
        pins.set(Pin::Unchecked, !self.suspected.is_empty());
    }

    /// Sends the next question, and returns whether there is one.
    #[cold]
    pub(crate) fn ask(&mut self, conn: &mut Connection, pins: PinSet, core: &PgsqlCore) -> bool {
        let Some(question) = self.question(pins) else {
            return false;
        };
        self.asked = question;
        self.may_have_ended = false;
        let mut custom = Vec::new();
        if question.has(Pin::DynamicSql) {
            self.asked_at = Some(Asked::now());
            let view = core.view(&core.ctx.config().pgsql, conn.hostgroup());
            custom.extend(view.iter().flat_map(|view| view.settings_to_ask()));
            let own = core.account.login.names.iter();
            custom.extend(own.filter(|name| *name != UNKNOWN_NAMES).map(Into::into));
        }
        let mut batch = Vec::new();
        conn.state.encode_check(question, &custom, &mut batch);
        conn.send_internal_command(OnSuccess::Check(None), |out| out.extend_from_slice(&batch));
        true
    }

    /// Pins the session by what the server has shown, and ends the pins that it has not shown.
    #[cold]
    pub(crate) fn on_findings(
        &mut self,
        conn: &mut Connection,
        pins: &mut PinSet,
        unread: &mut Unread,
        core: &mut PgsqlCore,
        findings: &Findings,
    ) {
        if let Some(count) = findings.statements {
            conn.state.prepared.verify_count(count);
        }
        let had_code = pins.intersects(HAVE_CODE);
        self.was_cancelled = false;
        let asked = self.asked;
        if !asked.has(Pin::DynamicSql) {
            *pins = pins.without(asked);
            self.suspected = self.suspected.without(asked);
        } else if findings.is_empty() {
            // State would have prevented the reset. The full check is then repeated when it is gone.
            self.suspected.remove(Pin::DynamicSql);
            let login = &mut core.account.login;
            login.first_asked = login.first_asked.or(self.asked_at);
        } else if !findings.settings.is_empty() {
            self.follow_found_settings(conn, pins, unread, &findings.settings);
        }
        self.note_unchecked(pins);
        pins.join(findings.pins);
        if had_code && !pins.intersects(HAVE_CODE) {
            let earlier = std::mem::take(&mut self.earlier);
            pins.add_if(Pin::Routine, earlier.are_too_many());
            self.suspect(conn, pins, unread, core, &earlier, None);
        }
    }

    /// Has the settings read that dynamic SQL has changed. Those that differ even then cannot follow.
    fn follow_found_settings(
        &mut self,
        conn: &Connection,
        pins: &mut PinSet,
        unread: &mut Unread,
        names: &[String],
    ) {
        // Its value does not tell whether it was set.
        let has_identity = names.iter().any(|name| name == "session_authorization");
        if has_identity || self.giving_way == GivingWay::AskingAgain {
            return pins.add(Pin::DynamicSql);
        }
        self.giving_way = GivingWay::AskingAgain;
        let settings = conn.state.settings.clone();
        names
            .iter()
            .for_each(|name| unread.doubt(pins, name, &settings));
    }

    /// Decides what follows from the error `fields` in answer to the last question.
    pub(crate) fn on_failure(
        &mut self,
        conn: &mut Connection,
        pins: &mut PinSet,
        fields: &ErrorFields,
    ) -> FailedCheck {
        // A cancel request may have been meant for the statement before the check.
        let is_cancelled = fields.kind() == ServerErrorKind::QueryCanceled;
        if is_cancelled && !self.was_cancelled {
            self.was_cancelled = true;
            self.may_have_ended = true;
            return FailedCheck::AskAgain;
        }
        if !self.asked.has(Pin::DynamicSql) {
            return FailedCheck::Assume(self.asked);
        }
        conn.tainted = true;
        self.suspected.remove(Pin::DynamicSql);
        self.note_unchecked(pins);
        pins.remove(Pin::Sequence);
        FailedCheck::Close
    }
}

/// Keeps the check's row until the server has committed a reset.
#[cold]
pub(crate) fn keep_check_row(conn: &mut Connection, body: &[u8]) {
    if let Some(head) = conn.due.head_mut() {
        head.on_success = OnSuccess::Check(Findings::decode(body).map(Box::new));
    }
}
