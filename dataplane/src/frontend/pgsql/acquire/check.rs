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
use quorumsql_servers::pool::Residue;
use quorumsql_servers::sharing::Asked;
use quorumsql_wire::pgsql::error_fields::ErrorFields;
use quorumsql_wire::sql::{Suspect, Suspects};

use super::giving_way::GivingWay;
use crate::frontend::pgsql::attached::required;
use crate::frontend::pgsql::{AttachedServer, PgsqlCore, PgsqlSession};
use crate::session::parts::PinSource;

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
    pub(crate) may_have_ended: bool,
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
}

impl AttachedServer {
    /// Notes that a message which is sent now may leave the `suspects`, whether or not it succeeds.
    #[cold]
    pub(crate) fn suspect(
        &mut self,
        core: &PgsqlCore,
        suspects: &Suspects,
        text: Option<&Rc<KnownStatement>>,
    ) {
        self.check.earlier.join(suspects);
        for suspect in suspects.iter() {
            self.check.suspected.join(PinSet::of_suspect(suspect));
            match suspect {
                Suspect::Setting(name) => {
                    self.conn.state.has_other_literals |= affects_literals(name);
                    self.doubt(name, &self.conn.state.settings.clone());
                }
                Suspect::Anything => {
                    // The full check resets the settings. That would undo `init_connect`, and is never
                    // done to a reserved connection.
                    let is_kept =
                        self.conn.is_reserved() || self.conn.state.init_connect().is_some();
                    self.pins.add_if(Pin::DynamicSql, is_kept);
                    self.check.may_have_ended = true;
                    let view = core.view(&core.ctx.config().pgsql, self.conn.hostgroup());
                    self.conn.tainted |= view.is_some_and(|view| view.catalog().may_hide_state());
                    // Plans may be made under settings that end with the transaction.
                    self.conn.state.has_other_literals = true;
                }
                _ => {}
            }
        }
        self.note_unchecked();
        if let Some(text) = text {
            self.check.text = Some(Rc::clone(text));
        }
    }

    /// Marks the connection for a reset before another client, if the code that is sent `needs_reset`.
    #[inline]
    pub(crate) fn mark_if(&mut self, needs_reset: bool, core: &PgsqlCore) {
        if needs_reset {
            self.conn.state.residue = Residue::of(&core.owner);
        }
    }

    /// Resets a connection on which another client's stored code has run. The reset has waited for this
    /// moment because it then travels with the next statement, and replaces `DISCARD SEQUENCES`.
    #[inline]
    pub(crate) fn reset_if_foreign(&mut self, core: &PgsqlCore) {
        if self.conn.state.residue.is_foreign_to(&core.owner) {
            for sql in self.conn.state.begin_reset() {
                self.send_question(OnSuccess::Nothing, &sql);
            }
        }
    }

    fn note_unchecked(&mut self) {
        (self.pins).set(Pin::Unchecked, !self.check.suspected.is_empty());
    }

    /// Sends the next question, and returns whether there is one.
    #[cold]
    pub(crate) fn send_check(&mut self, core: &PgsqlCore) -> bool {
        let Some(question) = self.check.question(self.pins) else {
            return false;
        };
        self.check.asked = question;
        self.check.may_have_ended = false;
        let mut custom = Vec::new();
        if question.has(Pin::DynamicSql) {
            self.check.asked_at = Some(Asked::now());
            let view = core.view(&core.ctx.config().pgsql, self.conn.hostgroup());
            custom.extend(view.iter().flat_map(|view| view.settings_to_ask()));
            let own = core.account.login.names.iter();
            custom.extend(own.filter(|name| *name != UNKNOWN_NAMES).map(Into::into));
        }
        let mut batch = Vec::new();
        self.conn.state.encode_check(question, &custom, &mut batch);
        self.send_internal_command(OnSuccess::Check(None), |out| out.extend_from_slice(&batch));
        true
    }

    /// Whether the server works on the check, and on nothing of the client's.
    pub(crate) fn is_checking(&self) -> bool {
        let head = self.conn.due.head();
        head.is_some_and(|head| matches!(head.on_success, OnSuccess::Check(_)))
    }

    /// Keeps the check's row until the server has committed a reset.
    #[cold]
    pub(crate) fn on_check_row(&mut self, body: &[u8]) {
        if let Some(head) = self.conn.due.head_mut() {
            head.on_success = OnSuccess::Check(Findings::decode(body).map(Box::new));
        }
    }

    /// Pins the session by what the server has shown, and ends the pins that it has not shown.
    #[cold]
    pub(crate) fn on_checked(&mut self, core: &mut PgsqlCore, findings: &Findings) {
        if let Some(count) = findings.statements {
            self.conn.state.prepared.verify_count(count);
        }
        let had_code = self.pins.intersects(HAVE_CODE);
        self.check.was_cancelled = false;
        let asked = self.check.asked;
        if !asked.has(Pin::DynamicSql) {
            self.pins = self.pins.without(asked);
            self.check.suspected = self.check.suspected.without(asked);
        } else if findings.is_empty() {
            // State would have prevented the reset. The full check is then repeated when it is gone.
            self.check.suspected.remove(Pin::DynamicSql);
            let login = &mut core.account.login;
            login.first_asked = login.first_asked.or(self.check.asked_at);
        } else if !findings.settings.is_empty() {
            self.follow_found_settings(&findings.settings);
        }
        self.note_unchecked();
        self.pins.join(findings.pins);
        if had_code && !self.pins.intersects(HAVE_CODE) {
            let earlier = std::mem::take(&mut self.check.earlier);
            self.pins.add_if(Pin::Routine, earlier.are_too_many());
            self.suspect(core, &earlier, None);
        }
        self.note_found_pins(core);
    }

    /// Has the settings read that dynamic SQL has changed. Those that differ even then cannot follow.
    fn follow_found_settings(&mut self, names: &[String]) {
        // Its value does not tell whether it was set.
        let has_identity = names.iter().any(|name| name == "session_authorization");
        if has_identity || self.check.giving_way == GivingWay::AskingAgain {
            return self.pins.add(Pin::DynamicSql);
        }
        self.check.giving_way = GivingWay::AskingAgain;
        let settings = self.conn.state.settings.clone();
        names.iter().for_each(|name| self.doubt(name, &settings));
    }

    /// Attributes new pins to the latest statement with suspects, and to its stored code.
    pub(crate) fn note_found_pins(&mut self, core: &PgsqlCore) {
        if let Some(text) = self.check.text.as_deref().filter(|_| self.pins.has_state()) {
            let pins = (self.pins, &mut self.tickets);
            core.note_pins(pins, self.conn.hostgroup(), "", PinSource::Check(text));
        }
    }
}

impl PgsqlSession {
    /// Handles a question that the server has not answered.
    #[cold]
    pub(crate) fn on_failed_check(&mut self, fields: &ErrorFields) {
        let server = required(self.server.as_deref_mut());
        // A cancel request may have been meant for the statement before the check.
        let is_cancelled = fields.kind() == ServerErrorKind::QueryCanceled;
        if is_cancelled && !std::mem::replace(&mut server.check.was_cancelled, true) {
            server.check.may_have_ended = true;
            return;
        }
        let pins = server.check.asked;
        if !pins.has(Pin::DynamicSql) {
            // The suspects count as found until a later question is answered.
            let findings = Findings {
                pins,
                ..Findings::default()
            };
            return server.on_checked(&mut self.core, &findings);
        }
        // Nothing would ever end a pin, so the connection is closed instead.
        server.conn.tainted = true;
        server.check.suspected.remove(Pin::DynamicSql);
        server.note_unchecked();
        server.pins.remove(Pin::Sequence);
        tracing::warn!(
            session.id = self.entry.id(),
            cause = fields.message,
            "server connection is closed: its state after dynamic SQL cannot be checked"
        );
        let text = "server connection closed: any session state that dynamic SQL left is lost";
        let warning = ErrorFields::warning(text).detail(&*fields.message);
        self.encode_to_client(|out| warning.encode(out));
    }
}
