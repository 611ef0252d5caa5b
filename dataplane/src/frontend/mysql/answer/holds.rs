//! Notes what a statement leaves for which the session holds its connection: user variables of unknown
//! value, dynamic SQL, and the statements of SQL's PREPARE. `acquire::giving_way` ends the holds.

use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::held::VARIABLE_HOLDS;
use quorumsql_servers::pins::mysql::{ConnectionAffinity, Failed};
use quorumsql_wire::mysql::params::Value;
use quorumsql_wire::sql::{
    CodeEffects, Effects, PreparedCommand, PreparedSource, TextRisk, prepared_commands,
    user_variables,
};

use crate::frontend::mysql::request::{OF_PREPARED, Request};
use crate::frontend::mysql::state::Texts;

/// The effects that [`follow_holds`] follows.
pub(crate) const HOLDING: Effects = OF_PREPARED.with(Effects::USER_VARIABLE);

/// Updates the holds after a request with these `effects`, whose pins are already added.
#[cold]
pub(crate) fn follow_holds(
    affinity: &mut ConnectionAffinity,
    texts: Texts<'_>,
    request: &Request,
    effects: Effects,
    failed: Failed,
) {
    let pins = affinity.pins;
    // A failed statement adds no hold, but may have written variables that another hold keeps.
    let is_held = pins.intersects(VARIABLE_HOLDS) || pins.has(Pin::Prepare);
    if !is_held {
        return;
    }
    note_strings(affinity, texts, request);
    if effects.contains(Effects::USER_VARIABLE) && !pins.has(Pin::UserVariable) {
        let (sql, options) = texts.plain(request);
        hold_variables(affinity, user_variables(&sql, &options));
    }
    if effects.intersects(OF_PREPARED) {
        follow_prepared(affinity, texts, request, failed);
    }
}

/// Holds the connection after stored code with dynamic SQL. Pins instead if the call's arguments or
/// the session's variables have a word that can begin state.
pub(crate) fn follow_dynamic_sql(
    affinity: &mut ConnectionAffinity,
    texts: Texts<'_>,
    code: &CodeEffects,
) {
    if code.composes_state && affinity.pins.intersects(VARIABLE_HOLDS) {
        affinity.held_state().text_risk = TextRisk::State;
    }
    if !code.suspects.has_dynamic_sql() {
        return;
    }
    affinity.pins.add(Pin::HeldCode);
    affinity.held_state().note_dynamic_sql(TextRisk::State);
    if text_risk(affinity, texts) == TextRisk::State {
        affinity.note_hidden_state(Pin::Routine);
    }
}

/// Notes the strings and parameters of a request, from which dynamic SQL may be composed.
#[cold]
pub(crate) fn note_strings(affinity: &mut ConnectionAffinity, texts: Texts<'_>, request: &Request) {
    let (sql, options) = texts.plain(request);
    let mut risk = TextRisk::of_strings(&sql, &options);
    if let Some(statement) = request.command.statement(texts.statements) {
        let risk_of = |value| match value {
            Value::Bytes(bytes) => TextRisk::of_value(bytes),
            _ => TextRisk::None,
        };
        risk = match texts.values(&request.packet, statement.id) {
            Some(values) => values.into_iter().map(risk_of).fold(risk, TextRisk::max),
            None => TextRisk::State,
        };
    }
    if risk != TextRisk::None {
        let held = affinity.held_state();
        held.text_risk = held.text_risk.max(risk);
    }
}

/// The risk of all strings that a composed text may contain.
fn text_risk(affinity: &ConnectionAffinity, texts: Texts<'_>) -> TextRisk {
    let of_texts = affinity
        .held
        .as_ref()
        .map_or(TextRisk::None, |held| held.text_risk);
    of_texts.max(texts.settings.user_variables.text_risk())
}

/// Holds the connection for these variables; `None` stands for some of unknown names.
fn hold_variables(affinity: &mut ConnectionAffinity, names: Option<Vec<Box<str>>>) {
    let can_follow = names.is_some_and(|names| affinity.held_state().add_variables(names));
    affinity.pins.add(Pin::HeldVariable);
    affinity.pins.add_if(Pin::UserVariable, !can_follow);
}

/// Ends [`Pin::Prepare`] with the last DEALLOCATE. No catalog has judged the prepared texts, so
/// one that may call a stored function keeps the pin for good.
fn follow_prepared(
    affinity: &mut ConnectionAffinity,
    texts: Texts<'_>,
    request: &Request,
    failed: Failed,
) {
    let (sql, options) = texts.plain(request);
    let commands = prepared_commands(&sql, &options, request.facts.statements);
    let risk_of_literals = TextRisk::of_strings(&sql, &options);
    let mut is_lasting = commands.is_none();
    // In a failed text of several statements, any may have run.
    let has_not_run = failed == Failed::Yes && request.facts.statements == 1;
    for command in commands.into_iter().flatten() {
        let held = affinity.held_state();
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
                    hold_variables(affinity, Some(names));
                }
            }
            PreparedSource::Computed => {
                held.note_dynamic_sql(TextRisk::Call);
                affinity.pins.add(Pin::HeldVariable);
                is_lasting |= text_risk(affinity, texts) >= TextRisk::Call;
            }
        }
    }
    let held = affinity.held_state();
    held.has_lasting_prepare |= is_lasting;
    let has_prepared = held.has_prepared();
    affinity.pins.set(Pin::Prepare, has_prepared);
}
