//! Follows the settings that an answered statement has changed, or that the server reports.

use quorumsql_servers::backend::pgsql::names::UNKNOWN_NAMES;
use quorumsql_servers::backend::pgsql::pending::Expects;
use quorumsql_servers::backend::pgsql::settings::{APPLICATION_NAME, DATE_STYLE};
use quorumsql_servers::pins::Pin;
use quorumsql_wire::pgsql::backend;
use quorumsql_wire::sql::{SessionChange, SettingValue};

use super::Replacement;
use crate::frontend::pgsql::attached::AttachedServer;
use crate::frontend::pgsql::login::identity::PgsqlIdentity;
use crate::frontend::pgsql::send::warnings::SETS;
use crate::frontend::pgsql::session::PgsqlCore;
use crate::frontend::pgsql::state::SessionState;

impl AttachedServer {
    /// Applies a statement's change to the session and its open transaction.
    #[cold]
    pub(crate) fn change(
        &mut self,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        change: &SessionChange,
    ) {
        state.made_names.add_those_of(std::slice::from_ref(change));
        state.made_names.remove(UNKNOWN_NAMES);
        let name = match change {
            SessionChange::Deallocate(name) => {
                return drop(state.statements.remove(name.as_bytes()));
            }
            SessionChange::DeallocateAll => {
                return state.statements.retain(|name, _| name.is_empty());
            }
            SessionChange::Local(name) => return self.transaction.settings.add_local(name),
            SessionChange::Unfollowed | SessionChange::Call(_) => return self.pins.add(Pin::Set),
            SessionChange::Set(name, _)
            | SessionChange::Reset(name)
            | SessionChange::Unread(name) => name.as_str(),
            SessionChange::ResetAll => "",
        };
        // RESET ALL does not restore what a function in `init_connect` has set.
        self.conn.tainted |= name.is_empty() && self.conn.state.init_connect().is_some();
        if self.transaction.settings.is_opaque() || matches!(change, SessionChange::Unread(_)) {
            return self.unread.doubt(&mut self.pins, name, &state.settings);
        }
        self.transaction
            .settings
            .add(&mut self.pins, name, change, &state.settings);
        self.follow(state, identity, change);
    }

    /// Applies `change` to the settings of the session and of its connection.
    fn follow(
        &mut self,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        change: &SessionChange,
    ) {
        let has_name =
            self.conn.state.settings.get(APPLICATION_NAME) == state.settings.get(APPLICATION_NAME);
        if state.settings.apply(change, &identity.start).is_err() {
            self.pins.add(Pin::Set);
        }
        state.settings = std::mem::take(&mut state.settings)
            .shared(&mut identity.worker.parameters.borrow_mut());
        let settings = state.settings.behind(change);
        let sets_name = matches!(change, SessionChange::Set(name, _) if name == APPLICATION_NAME);
        self.conn.state.settings = if has_name || sets_name {
            settings
        } else {
            settings.without_name()
        };
    }

    /// Restores the settings from before a transaction that was, or will be, rolled back.
    #[cold]
    pub(crate) fn undo_settings(&mut self, state: &mut SessionState) {
        if !self.transaction.settings.is_opaque()
            && let Some(before) = self.transaction.settings.take_before()
        {
            self.conn.state.settings = before.clone();
            state.settings = before;
        }
    }

    /// Handles a ParameterStatus. A change that no SET explains was made by a function, or by a
    /// reload of the server's configuration.
    #[cold]
    pub(crate) fn on_parameter(
        &mut self,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        body: &[u8],
    ) -> Replacement {
        let (name, value) = backend::decode_parameter_status(body)?;
        let before = str::from_utf8(name)
            .ok()
            .and_then(|name| self.conn.state.reported(name))
            .map(str::to_owned);
        self.conn.state.note_parameter(name, value);
        let is_own = self
            .conn
            .due
            .head()
            .is_some_and(|head| head.expects == Expects::OwnCommands)
            && !self.conn.due.is_attempt_next();
        let changes = self.transaction.settings.has_local()
            || self.transaction.settings.has_changed()
            || self.unread.has_names()
            || self.request.effects.intersects(SETS);
        let is_expected = is_own || changes;
        if name == b"in_hot_standby" {
            // `in_hot_standby` changes when the server is promoted, so have the server probed.
            self.conn.suspect();
        } else if !is_expected
            && self.check.suspects_anything()
            && let Some(name) = followed_name(name)
        {
            self.unread.doubt(&mut self.pins, name, &state.settings);
        } else if !is_expected {
            self.unread.note_surprise(&mut self.pins, name, before);
        }
        if is_own || name != APPLICATION_NAME.as_bytes() {
            return Ok(is_own.then(Vec::new));
        }
        // Server connections are opened without an `application_name`, so a reset reports an empty
        // one. The client expects its start-up value.
        let value = if value.is_empty() {
            identity
                .start
                .get(APPLICATION_NAME)
                .unwrap_or_default()
                .as_bytes()
        } else {
            value
        };
        let mut message = Vec::new();
        if state.tell_name(value) {
            backend::parameter_status(&mut message, name, value);
        }
        Ok(Some(message))
    }

    /// Stores DateStyle as the server reports it, with both halves (format and field order).
    #[cold]
    pub(crate) fn complete_date_style(
        &mut self,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
    ) {
        let Some(style) = self.conn.state.reported("DateStyle") else {
            return;
        };
        let change = SessionChange::Set(DATE_STYLE.into(), SettingValue::Text(style.into()));
        for settings in [&mut state.settings, &mut self.conn.state.settings] {
            if settings.apply(&change, &identity.start).is_err() {
                self.pins.add(Pin::Set);
            }
            *settings =
                std::mem::take(settings).shared(&mut identity.worker.parameters.borrow_mut());
        }
    }

    /// Follows a row of the query for unread settings.
    #[cold]
    pub(crate) fn on_setting_row(
        &mut self,
        core: &mut PgsqlCore,
        state: &mut SessionState,
        identity: &PgsqlIdentity,
        body: &[u8],
    ) {
        let change =
            self.unread
                .on_row(&mut self.conn, &mut self.pins, core, state, identity, body);
        if let Some(change) = change {
            self.follow(state, identity, &change);
        }
    }
}

/// The lower-case name of a reported parameter, if it follows a session whose dynamic SQL has set it.
fn followed_name(reported: &[u8]) -> Option<&'static str> {
    ["datestyle", "intervalstyle", "search_path", "timezone"]
        .into_iter()
        .find(|name| reported.eq_ignore_ascii_case(name.as_bytes()))
}
