//! The changes of a server's open transaction, which its end undoes or makes permanent.

use quorumsql_config::HostgroupId;
use quorumsql_observe::statement::KnownStatement;
use quorumsql_servers::backend::pgsql::settings::{DATE_STYLE, Settings};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_servers::sharing::{Notice, may_add_code};
use quorumsql_wire::sql::{
    CodeEffects, Definition, Effects, SessionChange, StatementClass, Transaction,
};

use super::acquire::unread::MAX_UNREAD;
use super::deferred::DeferredCommands;
use super::session::PgsqlCore;
use crate::session::parts::TransactionSlot;

#[derive(Default)]
pub(crate) struct TransactionChanges {
    pub(crate) settings: ChangedSettings,
    pub(crate) schema: ChangedSchema,
    /// Shared prepared statements that ran under other settings than they were parsed with.
    pub(crate) spoiled: Vec<u64>,
    /// The transaction has written or taken row or advisory locks, or may have.
    pub(crate) has_locks: bool,
    pub(crate) slot: TransactionSlot,
    pub(crate) deferred: DeferredCommands,
}

#[derive(Default)]
pub(crate) struct ChangedSettings {
    /// The session's settings before the first change.
    before: Option<Settings>,
    /// The transaction has used a savepoint or a procedure, so its end does not tell which settings
    /// remain.
    is_opaque: bool,
    /// The parameters that were set before `is_opaque`; an empty name means all.
    changed: Vec<String>,
    /// The transaction has set DateStyle, perhaps only one of its two halves.
    sets_date_style: bool,
    /// Parameters that have values for this transaction only.
    local: Vec<String>,
    /// Some setting may have a value for this transaction only. This includes custom settings and
    /// those set by a function.
    may_have_local: bool,
    /// The BEGIN has asked for more than READ COMMITTED.
    has_raised_isolation: bool,
}

impl ChangedSettings {
    pub(crate) fn local(&self) -> &[String] {
        &self.local
    }

    #[inline]
    pub(crate) fn has_local(&self) -> bool {
        !self.local.is_empty()
    }

    #[inline]
    pub(crate) fn may_have_local(&self) -> bool {
        self.may_have_local
    }

    pub(crate) fn has_raised_isolation(&self) -> bool {
        self.has_raised_isolation
    }

    #[inline]
    pub(crate) fn has_changed(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(crate) fn is_opaque(&self) -> bool {
        self.is_opaque
    }

    #[inline]
    pub(crate) fn sets_date_style(&self) -> bool {
        self.sets_date_style
    }

    /// Notes whether a text that is sent now sets the transaction's mode, or runs code that may
    /// leave something for the transaction. Without a `judgement` every function may.
    #[inline]
    pub(crate) fn note_text(&mut self, text: &KnownStatement, judgement: Option<&CodeEffects>) {
        let calls = text.effects.contains(Effects::CALLS_UNKNOWN);
        let only_begins = text.begins() && text.statements == 1;
        self.may_have_local |= judgement
            .map_or(calls, |code| code.sets_locally || code.may_leave_state())
            || text.effects.contains(Effects::TRANSACTION_SETTING) && !only_begins;
        self.has_raised_isolation |= text.begins() && raises_isolation(text);
    }

    /// Notes the changes of a text that is sent now.
    pub(crate) fn note_sent(&mut self, changes: &[SessionChange]) {
        let is_local = |change: &SessionChange| matches!(change, SessionChange::Local(_));
        self.may_have_local |= changes.iter().any(is_local);
    }

    /// Notes a SET LOCAL that has succeeded.
    pub(crate) fn add_local(&mut self, name: &String) {
        // Custom settings, which have a dot in their names, do not affect the server.
        if !name.contains('.') && !self.local.contains(name) {
            self.local.push(name.clone());
        }
    }

    /// Notes a `change` of `name` before it is applied to `settings`. An empty name means all.
    pub(crate) fn add(
        &mut self,
        pins: &mut PinSet,
        name: &str,
        change: &SessionChange,
        settings: &Settings,
    ) {
        debug_assert!(
            !self.is_opaque,
            "the server must be asked for such a change"
        );
        self.before.get_or_insert_with(|| settings.clone());
        self.sets_date_style |= matches!(change, SessionChange::Set(..)) && name == DATE_STYLE;
        let all = settings.names().filter(|_| name.is_empty());
        for name in all.chain([name]) {
            if self.changed.len() >= MAX_UNREAD {
                // The list could not be read back from the server anyway.
                pins.add(Pin::Set);
            } else if !self.changed.iter().any(|known| known == name) {
                self.changed.push(name.into());
            }
        }
    }

    /// Notes that past and future changes may be undone or committed unnoticed, and returns the
    /// names of the past ones.
    pub(crate) fn become_opaque(&mut self) -> Vec<String> {
        self.is_opaque = true;
        std::mem::take(&mut self.changed)
    }

    pub(crate) fn commit(&mut self) {
        self.before = None;
    }

    /// The settings that a rollback of the whole transaction restores, if it has changed any.
    pub(crate) fn take_before(&mut self) -> Option<Settings> {
        self.before.take()
    }
}

#[derive(Default)]
pub(crate) struct ChangedSchema {
    /// The transaction has created or changed functions, which no other connection sees yet.
    has_new_functions: bool,
    /// The transaction may have changed the schema.
    may_have_changed: bool,
    /// The transaction's changes to stored code.
    ddl: Option<Box<Definition>>,
    /// The transaction may have removed code that has run, and that the node has not read yet.
    removes_code: bool,
    /// All of `ddl` was announced at its COMMIT.
    is_announced: bool,
    /// The transaction has changed the defaults of new sessions.
    has_new_defaults: bool,
}

impl ChangedSchema {
    #[inline]
    pub(crate) fn ddl(&self) -> Option<&Definition> {
        self.ddl.as_deref()
    }

    #[inline]
    pub(crate) fn may_have_changed(&self) -> bool {
        self.may_have_changed
    }

    pub(crate) fn has_new_functions(&self) -> bool {
        self.has_new_functions
    }

    #[inline]
    pub(crate) fn has_new_defaults(&self) -> bool {
        self.has_new_defaults
    }

    #[inline]
    pub(crate) fn is_announced(&self) -> bool {
        self.is_announced
    }

    /// Notes a text that is sent now.
    #[inline]
    pub(crate) fn note_text(&mut self, text: &KnownStatement) {
        self.may_have_changed |= may_add_code(text);
        if let Some(definition) = &text.definition {
            self.ddl.get_or_insert_default().merge(definition);
            self.is_announced = false;
        }
    }

    pub(crate) fn note_removal(&mut self) {
        self.removes_code = true;
        self.is_announced = false;
    }

    /// The notice for all nodes, if the transaction needs one.
    #[inline]
    pub(crate) fn notice(&self, core: &PgsqlCore, hostgroup: HostgroupId) -> Option<Notice> {
        (self.ddl.is_some() || self.removes_code).then(|| {
            let writer = core.ctx.config().pgsql.writer_of(hostgroup);
            let definition = self.ddl().cloned().unwrap_or_default();
            let database = &core.account.key.parts().database;
            Notice::of_pgsql(writer, database, definition, self.removes_code)
        })
    }

    pub(crate) fn note_new_functions(&mut self) {
        self.has_new_functions = true;
    }

    pub(crate) fn note_new_defaults(&mut self) {
        self.has_new_defaults = true;
    }

    /// Notes that the DDL was announced at a COMMIT, in a request of this `class`.
    pub(crate) fn note_commit(&mut self, class: StatementClass) {
        // Other requests may run some of their DDL only after the COMMIT.
        self.is_announced = class == StatementClass::Transaction(Transaction::Commit);
    }
}

/// Whether a BEGIN asks for more than READ COMMITTED, which Npgsql names in every BEGIN.
pub(crate) fn raises_isolation(begin: &KnownStatement) -> bool {
    let mut words = begin.digest_text.split(|byte| !byte.is_ascii_alphabetic());
    words.any(|word| {
        word.eq_ignore_ascii_case(b"serializable") || word.eq_ignore_ascii_case(b"repeatable")
    })
}
