//! Settings whose values only the server knows. They are read when the transaction is over, and
//! follow the session from then on like any other.
//!
//! That is so where a text does not show the value (`SET TIME ZONE INTERVAL …`, an expression in
//! `set_config`), where stored code may have set it, where a savepoint or a procedure may have
//! undone the change, and where the server reports a change that no statement has asked for.

use std::collections::BTreeMap;

use quorumsql_errors::ServerErrorKind;
use quorumsql_servers::backend::pgsql::names::UNKNOWN_NAMES;
use quorumsql_servers::backend::pgsql::settings::{APPLICATION_NAME, Settings};
use quorumsql_servers::pins::{Pin, PinSet};
use quorumsql_wire::pgsql::backend::{self, TransactionStatus};
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};
use quorumsql_wire::sql::{SessionChange, StatementClass};

use crate::frontend::pgsql::connection::Connection;
use crate::frontend::pgsql::login::identity::PgsqlIdentity;
use crate::frontend::pgsql::request::Request;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::state::SessionState;

/// The most settings that are read at once.
pub(crate) const MAX_UNREAD: usize = 512;

/// The settings that must be read from a connection.
#[derive(Default)]
pub(crate) struct Unread {
    /// The names of the changed settings, in lower case.
    names: Vec<String>,
    /// The parameters that the server has reported unexpectedly, in its spelling, with their
    /// previous values.
    surprises: BTreeMap<String, Option<String>>,
    /// Some of the changes may have been committed, although a transaction is open.
    may_be_committed: bool,
}

impl Unread {
    #[inline]
    pub(crate) fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    /// Notes that the value of `name` must be read from the server. An empty name means all
    /// `settings`.
    pub(crate) fn doubt(&mut self, pins: &mut PinSet, name: &str, settings: &Settings) {
        let all = settings
            .names()
            .chain([APPLICATION_NAME])
            .filter(|_| name.is_empty());
        for name in all.chain([name]).filter(|name| !name.is_empty()) {
            if self.names.len() >= MAX_UNREAD {
                return pins.add(Pin::Set);
            }
            if !self.names.iter().any(|known| known == name) {
                self.names.push(name.into());
            }
            pins.add(Pin::Unread);
        }
    }

    /// Notes that the server has reported a new value of `name`, which no statement has set.
    pub(crate) fn note_surprise(&mut self, pins: &mut PinSet, name: &[u8], before: Option<String>) {
        if self.surprises.len() < MAX_UNREAD {
            let name = String::from_utf8_lossy(name).into_owned();
            self.surprises.entry(name).or_insert(before);
            pins.add(Pin::Unread);
        }
    }

    /// The query for the unread settings, if any are left. It returns a row for each, with the
    /// value that the session has set, or NULL, and whether the session may not set that value itself.
    pub(crate) fn question(&mut self, conn: &mut Connection, pins: &mut PinSet) -> Option<String> {
        let Self {
            names, surprises, ..
        } = self;
        // A value that a function has set for its transaction has been restored.
        surprises.retain(|name, before| conn.state.reported(name) != before.as_deref());
        surprises.retain(|name, _| !names.contains(&name.to_ascii_lowercase()));
        let is_plain = |name: &String| {
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_.".contains(&byte))
        };
        let surprising = surprises.keys().map(|name| name.to_ascii_lowercase());
        let all = names.iter().cloned().chain(surprising);
        let (plain, others): (Vec<_>, Vec<_>) = all.partition(is_plain);
        pins.add_if(Pin::Set, !others.is_empty());
        if plain.is_empty() {
            self.end(conn, pins);
            return None;
        }
        let seen = &conn.state.names;
        let rows = plain
            .iter()
            .map(|name| question_of(name, seen.has(name) || name == "role"));
        Some(rows.collect::<Vec<_>>().join(" UNION ALL "))
    }

    /// Notes whether the request that has just ended, or was lost, may have committed unread
    /// settings.
    pub(crate) fn note_commits(&mut self, request: &Request, pins: PinSet) {
        let may_commit =
            request.ends || matches!(request.class, StatementClass::Call | StatementClass::Other);
        self.may_be_committed |= may_commit && pins.has(Pin::Unread);
    }

    /// Forgets the unread settings of a lost connection if only its open transaction has set them.
    pub(crate) fn lose(&mut self, conn: &mut Connection, pins: &mut PinSet, request: &Request) {
        self.note_commits(request, *pins);
        if conn.status != TransactionStatus::Idle && !self.may_be_committed {
            self.end(conn, pins);
        }
    }

    pub(crate) fn end(&mut self, conn: &mut Connection, pins: &mut PinSet) {
        // The connection may have a name that nobody knows of, and that no reset removes.
        let is_unseen = |name: &String| name.contains('.') && !conn.state.names.has(name);
        conn.tainted |= self.names.iter().any(is_unseen);
        *self = Self::default();
        pins.remove(Pin::Unread);
    }

    /// Handles a row of the query for settings, and returns the change that the session must follow.
    /// A value that cannot be read pins the session.
    #[cold]
    pub(crate) fn on_row(
        &mut self,
        conn: &mut Connection,
        pins: &mut PinSet,
        core: &mut PgsqlCore,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        body: &[u8],
    ) -> Option<SessionChange> {
        let row = backend::decode_data_row(body).unwrap_or_default();
        let [Some(name), value, is_restricted] = row[..] else {
            pins.add(Pin::Set);
            return None;
        };
        let (Ok(name), Ok(value)) = (str::from_utf8(name), value.map(str::from_utf8).transpose())
        else {
            pins.add(Pin::Set);
            return None;
        };
        let start = &identity.start;
        let Some(at) = self.names.iter().position(|known| known == name) else {
            if value.is_some() || state.settings.get(name) != start.get(name) {
                // Stored code has set this parameter, and may have left other state.
                pins.add(Pin::Routine);
            } else {
                // The server has reloaded its configuration. New clients are told the new value.
                conn.tainted = true;
                core.ctx.dialer.renew_connections();
            }
            return None;
        };
        self.names.swap_remove(at);

        let change = match value {
            // A SECURITY DEFINER function has set it, and no other connection would take the value.
            Some(_) if is_restricted == Some(b"t") => SessionChange::Unfollowed,
            Some(value) => {
                state.made_names.add(name);
                state.made_names.remove(UNKNOWN_NAMES);
                core.account.login.names.add(name);
                conn.state.names.add(name);
                (identity.worker.names).note(&core.account.key, &conn.state.names);
                SessionChange::set(name.into(), value.into())
            }
            None => SessionChange::Reset(name.into()),
        };
        Some(change)
    }
}

/// The row for one setting. The list of all settings costs the server ten times as much as a value, so
/// it is read only for a setting that exists, and is not known to be the session's `own`.
fn question_of(name: &str, is_own: bool) -> String {
    const IS: &str = "OPERATOR(pg_catalog.=)";
    let value = format!("pg_catalog.current_setting('{name}', true)");
    if is_own {
        return format!("SELECT '{name}', {value}, false");
    }
    let is_allowed =
        format!("context {IS} 'user' OR pg_catalog.current_setting('is_superuser') {IS} 'on'");
    format!(
        "SELECT '{name}', CASE WHEN pg_catalog.bool_and(source {IS} 'session' \
         AND ({is_allowed} OR NOT setting {IS} reset_val)) IS NOT FALSE THEN {value} END, \
         NOT pg_catalog.bool_and({is_allowed}) FROM pg_catalog.pg_show_all_settings() \
         WHERE {value} IS NOT NULL AND pg_catalog.lower(name) {IS} '{name}'"
    )
}

impl SessionState {
    /// Handles a connection's refusal of the session's settings. If a custom setting is the cause,
    /// the session forgets it and returns `true`, like a server that loads the setting's extension
    /// after the SET. A warning for the client is appended to `out`.
    #[cold]
    pub(crate) fn drop_refused_setting(
        &mut self,
        identity: &PgsqlIdentity,
        out: &mut Vec<u8>,
        fields: &ErrorFields,
    ) -> bool {
        let is_named =
            |name: &&str| name.contains('.') && fields.message.contains(&format!("\"{name}\""));
        let Some(name) = self.made_names.iter().find(is_named).map(str::to_owned) else {
            return false;
        };
        if self.settings.get(&name) == identity.start.get(&name) {
            self.made_names.remove(&name);
            return true;
        }
        // The setting may protect something, as one that only a superuser may set does. No
        // statement runs without it.
        if fields.kind() != ServerErrorKind::InvalidSetting {
            return false;
        }
        ErrorFields::with_code(Severity::Warning, &fields.code, &*fields.message).encode(out);
        self.settings
            .apply(&SessionChange::Reset(name), &identity.start)
            .is_ok()
    }
}
