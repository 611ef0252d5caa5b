//! Pins a session for what its stored code may have left on the connection, or notes the suspects
//! that a [check](super::check) will ask about.

use std::rc::Rc;

use quorumsql_config::Protocol;
use quorumsql_errors::ServerErrorKind;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::mysql::{Leftovers, Mysql};
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::held::{MissingPrivilege, VARIABLE_HOLDS};
use quorumsql_servers::pins::mysql::ConnectionAffinity;
use quorumsql_servers::pool::{PooledConnection, Residue};
use quorumsql_servers::sharing::{Answered, View, only_defines};
use quorumsql_wire::mysql::scanner::ServerResponse;
use quorumsql_wire::sql::{CodeEffects, Effects, StatementClass, StatementFacts, Suspect};

use super::check::hold_variable;
use super::holds::{HOLDING, follow_dynamic_sql, note_strings};
use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::acquire::connection::HeldServer;
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::state::{SessionState, Texts};
use crate::session::parts::PinSource;
use crate::worker::session::{SessionEntry, SessionGuard, Signal};

/// Attributes the pins that a server's answer shows to the statement behind them.
#[derive(Default)]
pub(crate) struct Suspicion {
    /// The latest statement with suspects or a hold.
    statement: Option<Rc<KnownStatement>>,
}

impl Suspicion {
    /// Pins the session after a request whose stored code may have left state, even if the request
    /// failed.
    #[inline]
    pub(crate) fn follow_answer(
        &mut self,
        state: &mut SessionState,
        core: &mut MysqlCore,
        entry: &SessionGuard,
        server: &mut PooledConnection<Mysql>,
        request: &Request,
        (answer, is_reported): (&ServerResponse, bool),
    ) {
        let code = &request.verdict.code;
        // These errors occur before the statement starts.
        let is_refused = || {
            let kind = answer.error.as_ref().map(|error| error.kind());
            let is_refusal = |kind: ServerErrorKind| {
                kind == ServerErrorKind::SyntaxError || kind.is_function_hidden()
            };
            kind.is_some_and(is_refusal) && request.facts.statements == 1
        };
        let pin = pin_of(request);
        if pin != request.verdict.pin {
            server.state.residue = Residue::of(&core.owner);
        }
        if let Some(pin) = pin {
            let is_uncalled = pin == Pin::Routine && is_refused();
            let schema = state.texts().schema_of(request);
            let is_missing = |view: Rc<View>| {
                (view.catalog()).lacks_all(Protocol::Mysql, schema, &request.facts)
            };
            if is_uncalled && request.view(core).is_some_and(is_missing) {
                server.state.leave(Leftovers::OfSession);
            } else {
                pin_by_code(&mut state.affinity, pin, code, &request.facts);
            }
        }

        if let Some(view) = core.lookup.outdated_view(request.verdict.basis) {
            let answered = Answered {
                schema: state.texts().schema_of(request),
                statement: pin.is_none().then_some(&request.facts),
                is_refused: request.traits.is_opaque() && is_refused(),
                is_reported: is_reported && !explains_report(request),
                judged_by: request.verdict.provisional_catalog.as_ref(),
            };
            (core.hold).record_answered(&core.ctx.catalogs, &view, server, &answered);
        }
        // The verdict would not reach a pinned connection, whose table the routine may have dropped.
        if is_judged_again(request)
            && request.traits.is_opaque()
            && state.affinity.pins.has(Pin::Temporary)
        {
            state.affinity.pins.add(Pin::Unchecked);
        }
        (core.hold).wake_for_check(|| entry.signaller(Signal::Review));
        // A late verdict may show dynamic SQL, and the text is gone by then.
        let may_run_strings =
            code.suspects.has_dynamic_sql() || core.hold.is_active() && request.traits.is_opaque();
        if may_run_strings && request.command.runs() {
            let (affinity, texts) = state.affinity_and_texts();
            note_strings(affinity, texts, request);
        }
        if !code.suspects.is_empty() {
            self.suspect(state, code, &request.facts);
        } else if request.traits.effects.intersects(HOLDING)
            && state.affinity.pins.intersects(VARIABLE_HOLDS)
            && !state.affinity.pins.has_unseen_state()
        {
            self.statement = Some(Rc::clone(&request.facts));
        }
        if state.affinity.pins.has_state() {
            let mut tickets = std::mem::take(&mut state.affinity.tickets);
            let pins = (state.affinity.pins, &mut tickets);
            let schema = state.texts().schema_of(request);
            let source = PinSource::Statement(&request.facts);
            core.note_pins(pins, server.hostgroup(), schema, source);
            state.affinity.tickets = tickets;
        }
    }

    /// Follows a new verdict that has found that one of the session's statements may leave state.
    #[cold]
    pub(crate) fn follow_verdict(
        &mut self,
        state: &mut SessionState,
        core: &mut MysqlCore,
        entry: &SessionEntry,
        held: &mut HeldServer,
    ) {
        let is_between_statements =
            held.is_empty() && !state.transaction.is_deferred() && !state.transaction.is_lost();
        if is_between_statements
            && let Some((mut connection, mut finding)) = core.hold.take_suspected(entry.holder())
        {
            (finding.code.suspects).extend(finding.is_incomplete.then_some(Suspect::Anything));
            // The reset then tells the session if code that no read has seen had taken a lock.
            connection.state.leave(Leftovers::OfSession);
            connection.state.residue = Residue::of(&core.owner);
            self.suspect(state, &finding.code, &finding.statement);
            if let Some(pin) = Pin::of_code(&finding.code) {
                pin_by_code(&mut state.affinity, pin, &finding.code, &finding.statement);
            }
            let affinity = &mut state.affinity;
            let pins = (affinity.pins, &mut affinity.tickets);
            let schema = &state.settings.schema;
            let source = PinSource::Statement(&finding.statement);
            core.note_pins(pins, connection.hostgroup(), schema, source);
            held.keep_for_check(connection);
        }
    }

    /// Notes that `statement`, even if it has failed, may have left the suspects of its `code`.
    #[cold]
    fn suspect(
        &mut self,
        state: &mut SessionState,
        code: &CodeEffects,
        statement: &Rc<KnownStatement>,
    ) {
        let (affinity, texts) = state.affinity_and_texts();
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
        self.statement = Some(Rc::clone(statement));
    }

    /// Attributes the pins that the server's answer has caused to the statement behind the question.
    pub(crate) fn note_found_pins(
        &mut self,
        state: &mut SessionState,
        core: &MysqlCore,
        server: &PooledConnection<Mysql>,
    ) {
        if let Some(facts) = &self.statement {
            let pins = (state.affinity.pins, &mut state.affinity.tickets);
            let source = PinSource::Check(facts);
            core.note_pins(pins, server.hostgroup(), &state.settings.schema, source);
        }
        if !state.affinity.pins.intersects(VARIABLE_HOLDS) {
            self.statement = None;
        }
    }
}

fn is_judged_again(request: &Request) -> bool {
    request.verdict.basis.is_provisional() && !request.facts.has_ddl
}

/// The pin that the request's stored code causes now. A routine that DDL has changed during a read looks
/// unreadable until the next verdict, so that verdict decides.
#[inline]
fn pin_of(request: &Request) -> Option<Pin> {
    let is_put_off = || {
        request.verdict.code.is_unreadable()
            && (is_judged_again(request) || only_defines(&request.facts))
    };
    request.verdict.pin.filter(|_| !is_put_off())
}

/// Whether the request or its known code makes a server report a change that is no state: the first
/// read of a user variable if there is a binary log, or MariaDB's SET STATEMENT, in which drivers wrap
/// a statement that has a time limit.
fn explains_report(request: &Request) -> bool {
    const REPORTED: Effects = Effects::SETS_FOR_ITSELF.with(Effects::NAMES_USER_VARIABLE);
    request.verdict.code.causes_report || request.traits.effects.intersects(REPORTED)
}

/// Whether the session is pinned by a state change that the server reports but the statement's
/// text does not show.
#[cold]
pub(crate) fn is_pinned_by_report(
    texts: Texts<'_>,
    core: &MysqlCore,
    server: &mut PooledConnection<Mysql>,
    request: &Request,
) -> bool {
    let schema = texts.schema_of(request);
    // Before the first verdict the connection is held, and that verdict judges the request.
    let decides = |view: Rc<View>| {
        let catalog = view.catalog();
        let schema = schema.to_lowercase();
        !catalog.covers(&schema) || catalog.is_verified(&schema)
    };
    let is_proved = pin_of(request).is_none() && request.view(core).is_some_and(decides);
    let has_call = request.traits.class == StatementClass::Call
        || (request.facts.sets.as_ref()).is_some_and(|sets| sets.has_call());
    if has_call && request.traits.is_opaque() && is_proved {
        return false;
    }
    let effects = request.traits.effects;
    // The verdict will name the state of stored code. Any other state ends with the reset.
    let is_unjudged = request.verdict.basis.is_provisional() && request.may_run_unjudged_code();
    if is_unjudged {
        server.state.residue = Residue::of(&core.owner);
    }
    let is_explained = is_unjudged || explains_report(request);
    // The session follows its variables and its PREPAREs itself. A call needs the proof above.
    let is_followed = effects.intersects(HOLDING) && !(has_call && request.traits.is_opaque());
    let is_explained = is_explained && request.traits.is_single_plain() || is_followed;
    // Only in an unverified schema can the report stand for an unseen trigger too.
    if is_explained && pin_of(request).is_none() {
        let is_verified = |view: Rc<View>| view.catalog().hides_nothing(schema, &request.facts);
        let may_run_code = request.facts.names_table
            || request.facts.writes
            || effects.intersects(Effects::CALLS_UNKNOWN | Effects::EXECUTE_TEXT);
        if !may_run_code || request.view(core).is_none_or(is_verified) {
            return false;
        }
    }
    let side = &request.config.mysql;
    let writer = (request.route.read().writer).unwrap_or(side.writer_of(server.hostgroup()));
    let is_on_reader = writer != server.hostgroup() && core.is_guarded(side);
    if !is_on_reader
        || request.traits.class != StatementClass::Read
        || request.traits.text_shows_all_changes()
    {
        return true;
    }
    // Do not pin the session to a reader. Later executions of the statement go to the writer,
    // where their state can be kept.
    server.state.leave(Leftovers::OfSession);
    if !is_proved {
        core.scope()
            .refusals()
            .add_statement(&core.origin, request.facts.digest);
    }
    false
}

/// Pins the session after a `statement` whose `code` causes `pin` without a question.
#[cold]
fn pin_by_code(
    affinity: &mut ConnectionAffinity,
    pin: Pin,
    code: &CodeEffects,
    statement: &StatementFacts,
) {
    // No grant shows a block, or a routine that the same text defines.
    let is_stored = !statement.has_ddl && statement.calls.iter().all(|name| !name.is_empty());
    if code.is_unreadable() && is_stored {
        affinity.held_state().missing_privilege = Some(MissingPrivilege::Routines);
    }
    affinity.note_hidden_state(pin);
}
