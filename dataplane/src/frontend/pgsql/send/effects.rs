//! What a text may do to its session and connection from the moment that it is sent, and what it
//! will have done if it succeeds.

use std::rc::Rc;

use quorumsql_config::RuntimeConfig;
use quorumsql_config::rules::Multiplex;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::pgsql::names::UNKNOWN_NAMES;
use quorumsql_servers::backend::pgsql::pending::{OnSuccess, TextEffects};
use quorumsql_servers::backend::pgsql::settings::changes_literals;
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::pool::snapshot::Snapshot;
use quorumsql_servers::sharing::{Basis, CatalogSource, may_remove_code};
use quorumsql_wire::pgsql::backend::TransactionStatus;
use quorumsql_wire::sql::{CodeEffects, Effects, SessionChange, StatementClass, StatementFacts};

use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::login::identity::PgsqlIdentity;
use crate::frontend::pgsql::observe::weak_commits::{note_weak_changes, note_weak_write};
use crate::frontend::pgsql::plan::names::note_sent;
use crate::frontend::pgsql::plan::sharing::{Verdict, judge_text};
use crate::frontend::pgsql::session::PgsqlCore;

/// The value of `planned_by` when several sessions have cached plans on a connection.
const SEVERAL: u32 = u32::MAX;

/// Applies the verdict to the connection when a request begins. A routine that the statement
/// calls pins only when it is executed. A view or policy pins here, because its code may
/// already run during planning.
///
/// The connection discards its cached plans if other clients have made some that may depend on
/// their settings: a literal that was parsed as a time, or the result of an IMMUTABLE function.
#[inline]
pub(crate) fn begin_stored_code(
    conn: &mut Connection,
    pins: &mut PinSet,
    session: u32,
    verdict: &Verdict,
) {
    if let Some(pin) = verdict.pin.filter(|pin| *pin != Pin::Routine) {
        pins.add(pin);
    } else if conn.state.has_login_trigger && verdict.source == CatalogSource::NotGranted {
        pins.add(Pin::StoredCode);
    }
    let is_idle = conn.status == TransactionStatus::Idle;
    let state = &mut conn.state;
    let is_foreign = state.planned_by != session && state.planned_by != 0;
    let discards = is_foreign && is_idle && (state.has_other_literals || verdict.freezes_settings);
    state.planned_by = if is_foreign && !discards {
        SEVERAL
    } else {
        session
    };
    if discards {
        state.has_other_literals = false;
        state.prepared.retire_private();
        conn.send_own_statement("DISCARD PLANS");
    }
}

impl AttachedServer {
    /// Judges a later statement of a batch before the server plans it. The statement may have
    /// arrived after the request was judged.
    pub(crate) fn judge_late(
        &mut self,
        core: &mut PgsqlCore,
        config: &RuntimeConfig,
        facts: &StatementFacts,
    ) {
        // A batch that begins with a statement under `multiplex = 2` has no verdict yet.
        if self.request.verdict.basis == Basis::default()
            && self.request.multiplex != Some(Multiplex::AssumeStateless)
            && let Some(view) = core.view(&config.pgsql, self.conn.hostgroup())
        {
            self.request.verdict.basis = view.basis(0);
        }
        if !core.lookup.has_no_hidden_code()
            && self.request.multiplex != Some(Multiplex::AssumeStateless)
            && let Some(view) = core.view(&config.pgsql, self.conn.hostgroup())
        {
            let judgement = (view.catalog()).judge_plan(&facts.names, CodeEffects::default());
            self.pins
                .add_if(Pin::StoredCode, judgement.lifelong().is_some());
            self.conn.mark_if(judgement.needs_reset, &core.owner);
            self.suspect(core, &judgement.suspects, None);
            if judgement.names_settings {
                core.account.login.names.add(UNKNOWN_NAMES);
                self.conn.state.names.add(UNKNOWN_NAMES);
            }
        }
    }

    /// Records what a text may do from the moment that it is sent, and returns the effects to apply
    /// if it succeeds. `bound` has the text's changes with the bound values, and `multiplex` comes
    /// from its rules.
    pub(crate) fn note_sent_text(
        &mut self,
        core: &mut PgsqlCore,
        identity: &PgsqlIdentity,
        config: &Snapshot,
        text: &Rc<KnownStatement>,
        bound: Option<Vec<SessionChange>>,
        multiplex: Option<Multiplex>,
    ) -> OnSuccess {
        let is_declared_stateless = multiplex == Some(Multiplex::AssumeStateless);
        let judgement = if is_declared_stateless {
            CodeEffects::default()
        } else {
            judge_text(self, core, config, text)
        };
        self.note_locks(text, &judgement);
        self.note_doubts(text, &judgement);
        self.conn.mark_if(judgement.needs_reset, &core.owner);
        if !judgement.suspects.is_empty() {
            self.suspect(core, &judgement.suspects, Some(text));
        }
        self.transaction.schema.note_text(text);
        if let Some(view) = core.lookup.outdated_view(self.request.verdict.basis) {
            if may_remove_code(text) {
                self.transaction.schema.note_removal();
            }
            if judgement.lifelong().is_none() && !is_declared_stateless {
                (core.hold).record(&core.ctx.catalogs, &view, &mut self.conn, "", [text], false);
            }
        }
        let is_judged =
            self.request.verdict.source == CatalogSource::Read && !is_declared_stateless;
        self.transaction
            .settings
            .note_text(text, is_judged.then_some(&judgement));
        if text.class == StatementClass::Write {
            note_weak_write(&self.conn, core, identity);
        }
        if text.effects.is_empty() && text.changes.is_empty() && judgement == CodeEffects::default()
        {
            return OnSuccess::Nothing;
        }
        let changes = bound.as_deref().unwrap_or(&text.changes);
        note_weak_changes(&self.conn, core, text, changes);
        self.warnings
            .note_text(&self.conn, text, changes, &judgement);
        self.transaction.settings.note_sent(changes);
        // Noted before the answer, because a change that fails or is rolled back counts too.
        self.conn.state.has_other_literals |= changes.iter().any(changes_literals);
        self.note_names(core, identity, changes, &judgement);
        let pins = self.pins_of(text, changes, &judgement, is_declared_stateless);
        self.conn.tainted |= pins.has(Pin::BackendId);
        if pins.is_empty()
            && text.changes.is_empty()
            && !text.effects.intersects(Effects::KILLS | Effects::CANCELS)
        {
            return OnSuccess::Nothing;
        }
        OnSuccess::Run(Box::new(TextEffects {
            text: Rc::clone(text),
            bound,
            pins,
            completed: 0,
        }))
    }

    /// Notes whether the transaction may hold locks after `text`.
    #[inline]
    fn note_locks(&mut self, text: &KnownStatement, judgement: &CodeEffects) {
        let keeps_locks = self.transaction.has_locks && !text.ends;
        let code_locks = judgement.writes && !text.calls_only_vectors;
        self.transaction.has_locks = keeps_locks || text.leaves_locks || code_locks;
    }

    /// Marks the session's pins as unverified if `text` may drop a temporary object, or may only
    /// seem to make one.
    #[inline]
    fn note_doubts(&mut self, text: &KnownStatement, judgement: &CodeEffects) {
        // No name tells whether code that drops a table drops the temporary one.
        let may_drop = judgement.writes || text.class == StatementClass::Other;
        self.check
            .doubt_pins_if(may_drop && self.pins.has(Pin::Temporary));
        // A function's `SET search_path = …, pg_temp` makes no temporary object.
        self.check.doubt_pins_if(
            text.effects.contains(Effects::TEMP_TABLE)
                && (text.definition.as_ref())
                    .is_some_and(|ddl| ddl.may_have_effects || !ddl.routines.is_empty()),
        );
    }

    /// Records the custom setting names that a text may leave on the connection.
    #[inline]
    fn note_names(
        &mut self,
        core: &mut PgsqlCore,
        identity: &PgsqlIdentity,
        changes: &[SessionChange],
        judgement: &CodeEffects,
    ) {
        let account = &mut core.account;
        let seen = &mut self.conn.state.names;
        let known = seen.len();
        note_sent(&mut account.login, seen, changes);
        if judgement.names_settings {
            account.login.names.add(UNKNOWN_NAMES);
            seen.add(UNKNOWN_NAMES);
        }
        identity.worker.names.note(&account.key, seen);
        if seen.len() > known && !account.login.takes_any_names {
            let counts = &core.ctx.shared().named_connections;
            counts.note(&core.origin.user, seen, known == 0);
        }
    }

    /// The pins that the session gets if `text` succeeds.
    #[inline]
    fn pins_of(
        &self,
        text: &KnownStatement,
        changes: &[SessionChange],
        judgement: &CodeEffects,
        is_declared_stateless: bool,
    ) -> PinSet {
        let mut pins = if is_declared_stateless {
            PinSet::default()
        } else {
            PinSet::of_text(text)
        };
        // A reserved connection stays with its session anyway, and is reused after that.
        if self.conn.is_reserved() {
            pins.remove(Pin::BackendId);
        }
        let is_unfollowed = changes.contains(&SessionChange::Unfollowed);
        pins.add_if(Pin::Set, is_unfollowed && !is_declared_stateless);
        if let Some(pin) = Pin::of_code(judgement).filter(|pin| !self.pins.has(*pin)) {
            pins.add(pin);
        }
        pins
    }
}
