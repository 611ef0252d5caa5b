//! Notes what a statement leaves for which the session holds its connection: user variables of unknown
//! value, dynamic SQL, and the statements of SQL's PREPARE. `acquire::giving_way` ends the holds.

use std::borrow::Cow;

use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::held::VARIABLE_HOLDS;
use quorumsql_servers::pins::mysql::Failed;
use quorumsql_servers::sharing::CodeEffects;
use quorumsql_wire::mysql::params::Value;
use quorumsql_wire::sql::{
    Effects, PreparedCommand, PreparedSource, ScanOptions, TextRisk, prepared_commands,
    user_variables,
};

use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::SessionState;

/// The effects of PREPARE, EXECUTE and DEALLOCATE.
pub(crate) const OF_PREPARED: Effects = Effects::PREPARE_TEXT
    .with(Effects::EXECUTE_TEXT)
    .with(Effects::DEALLOCATE_TEXT);

/// The effects that [`SessionState::follow_holds`] follows.
pub(crate) const HOLDING: Effects = OF_PREPARED.with(Effects::USER_VARIABLE);

impl SessionState {
    /// Updates the holds after a request with these `effects`, whose pins are already added.
    #[cold]
    pub(crate) fn follow_holds(&mut self, request: &Request, effects: Effects, failed: Failed) {
        let pins = self.affinity.pins;
        // A failed statement adds no hold, but may have written variables that another hold keeps.
        let is_held = pins.intersects(VARIABLE_HOLDS) || pins.has(Pin::Prepare);
        if !is_held {
            return;
        }
        self.note_strings(request);
        if effects.contains(Effects::USER_VARIABLE) && !pins.has(Pin::UserVariable) {
            let (sql, options) = self.plain_text(request);
            self.hold_variables(user_variables(&sql, &options));
        }
        if effects.intersects(OF_PREPARED) {
            self.follow_prepared(request, failed);
        }
    }

    /// Holds the connection after stored code with dynamic SQL. Pins instead if the call's arguments or
    /// the session's variables have a word that can begin state.
    pub(crate) fn follow_dynamic_sql(&mut self, code: &CodeEffects) {
        if code.composes_state && self.affinity.pins.intersects(VARIABLE_HOLDS) {
            self.affinity.held_state().text_risk = TextRisk::State;
        }
        if !code.suspects.has_dynamic_sql() {
            return;
        }
        self.affinity.pins.add(Pin::HeldCode);
        self.affinity.held_state().note_dynamic_sql(TextRisk::State);
        if self.text_risk() == TextRisk::State {
            self.affinity.note_hidden_state(Pin::Routine);
        }
    }

    /// Notes the strings and parameters of a request, from which dynamic SQL may be composed.
    #[cold]
    pub(crate) fn note_strings(&mut self, request: &Request) {
        let (sql, options) = self.plain_text(request);
        let mut risk = TextRisk::of_strings(&sql, &options);
        if let Some(statement) = request.command.statement(self) {
            let risk_of = |value| match value {
                Value::Bytes(bytes) => TextRisk::of_value(bytes),
                _ => TextRisk::None,
            };
            risk = match self.values(&request.packet, statement.id) {
                Some(values) => values.into_iter().map(risk_of).fold(risk, TextRisk::max),
                None => TextRisk::State,
            };
        }
        if risk != TextRisk::None {
            let held = self.affinity.held_state();
            held.text_risk = held.text_risk.max(risk);
        }
    }

    /// The risk of all strings that a composed text may contain.
    fn text_risk(&self) -> TextRisk {
        let of_texts = (self.affinity.held.as_ref()).map_or(TextRisk::None, |held| held.text_risk);
        of_texts.max(self.settings.user_variables.text_risk())
    }

    /// The request's text as the scan reads it.
    fn plain_text<'a>(&'a self, request: &'a Request) -> (Cow<'a, [u8]>, ScanOptions) {
        let sql = request.text(self);
        let mut options = ScanOptions::MYSQL;
        (self.text_mode(sql, &mut options).plain(sql), options)
    }

    /// Holds the connection for these variables; `None` stands for some of unknown names.
    fn hold_variables(&mut self, names: Option<Vec<Box<str>>>) {
        let affinity = &mut self.affinity;
        let can_follow = names.is_some_and(|names| affinity.held_state().add_variables(names));
        affinity.pins.add(Pin::HeldVariable);
        affinity.pins.add_if(Pin::UserVariable, !can_follow);
    }

    /// Ends [`Pin::Prepare`] with the last DEALLOCATE. No catalog has judged the prepared texts, so
    /// one that may call a stored function keeps the pin for good.
    fn follow_prepared(&mut self, request: &Request, failed: Failed) {
        let (sql, options) = self.plain_text(request);
        let commands = prepared_commands(&sql, &options, request.facts.statements);
        let risk_of_literals = TextRisk::of_strings(&sql, &options);
        let mut is_lasting = commands.is_none();
        // In a failed text of several statements, any may have run.
        let has_not_run = failed == Failed::Yes && request.facts.statements == 1;
        for command in commands.into_iter().flatten() {
            let held = self.affinity.held_state();
            let source = match command {
                PreparedCommand::Prepare(..) if has_not_run => continue,
                PreparedCommand::Prepare(name, source) => {
                    held.prepare(name);
                    source
                }
                PreparedCommand::ExecuteImmediate(source) => source,
                // A routine has prepared any other statement.
                PreparedCommand::Execute(name) => {
                    is_lasting |= !held.is_prepared(&name) && !has_not_run;
                    continue;
                }
                PreparedCommand::Deallocate(name) => {
                    if failed == Failed::No {
                        held.deallocate(&name);
                    }
                    continue;
                }
            };
            match source {
                PreparedSource::Literal(names) => {
                    is_lasting |= risk_of_literals >= TextRisk::Call;
                    if !names.is_empty() {
                        self.hold_variables(Some(names));
                    }
                }
                PreparedSource::Computed => {
                    held.note_dynamic_sql(TextRisk::Call);
                    self.affinity.pins.add(Pin::HeldVariable);
                    is_lasting |= self.text_risk() >= TextRisk::Call;
                }
            }
        }
        let held = self.affinity.held_state();
        held.has_lasting_prepare |= is_lasting;
        let has_prepared = held.has_prepared();
        self.affinity.pins.set(Pin::Prepare, has_prepared);
    }
}
