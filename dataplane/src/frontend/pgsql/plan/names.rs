//! Chooses connections by the [names of custom settings](quorumsql_servers::backend::pgsql::names),
//! so that clients which set `app.tenant` in each transaction share their connections.
//!
//! A name that a request's [prelude](quorumsql_wire::sql::Prelude) or first function sets counts
//! for the choice of that request's connection. The name becomes the session's own only when the
//! statement has run.

use std::cell::RefCell;

use quorumsql_config::intern::HashedMap;
use quorumsql_servers::backend::pgsql::names::SettingNames;
use quorumsql_servers::backend::pgsql::pending::TextEffects;
use quorumsql_servers::backend::pgsql::{Login, PgBackend, Pgsql};
use quorumsql_servers::pool::{Dialect as _, PoolKey, PooledConnection};
use quorumsql_wire::pgsql::frontend::Bind;
use quorumsql_wire::sql::{CodeEffects, SessionChange, StatementFacts, Suspect};

/// Most pool keys whose names one worker remembers.
const MAX_KEYS: usize = 1024;

/// The names that one worker's connections have seen, by the hash of their pool key.
#[derive(Default)]
pub(crate) struct NamesInUse(RefCell<HashedMap<SettingNames>>);

impl NamesInUse {
    /// Records that a connection with `key` has seen `names`.
    pub(crate) fn note(&self, key: &PoolKey, names: &SettingNames) {
        if names.is_empty() {
            return;
        }
        let mut all = self.0.borrow_mut();
        if all.len() >= MAX_KEYS && !all.contains_key(&key.hash()) {
            all.clear();
        }
        all.entry(key.hash()).or_default().add_all(names);
    }

    /// Whether some connections may fit the session only if its next statement sets their names.
    pub(crate) fn exceed(&self, key: &PoolKey, login: &Login) -> bool {
        let all = self.0.borrow();
        let exceed = |names: &SettingNames| !names.is_within(&login.names);
        !login.takes_any_names && all.get(&key.hash()).is_some_and(exceed)
    }
}

/// The names that the leading statements of a request set.
#[derive(Default)]
pub(crate) struct LeadingNames {
    pub(crate) names: SettingNames,
    /// A statement that may read a setting has been seen.
    is_complete: bool,
}

impl LeadingNames {
    /// Adds the request's next text, with the Bind that gives its values.
    #[inline]
    pub(crate) fn add(&mut self, text: &StatementFacts, bind: Option<&Bind<'_>>) {
        if !text.changes.is_empty() && !self.is_complete {
            self.add_changes(text.prelude.of(&text.changes), bind);
        }
        self.is_complete |= text.prelude.is_followed;
    }

    /// Adds a statement whose text is unknown.
    pub(crate) fn add_unknown(&mut self) {
        self.is_complete = true;
    }

    #[inline(never)]
    fn add_changes(&mut self, changes: &[SessionChange], bind: Option<&Bind<'_>>) {
        self.names.add_those_of(changes);
        if let Some(arguments) = bind.and_then(|bind| bind.arguments().ok()) {
            let bound: Vec<_> = changes
                .iter()
                .map(|it| it.bind(&arguments.values))
                .collect();
            self.names.add_those_of(&bound);
        }
    }
}

/// Adds the names that the functions of a request's first statement set before they read them.
pub(crate) fn add_names_of_code(names: &mut SettingNames, code: &CodeEffects) {
    for suspect in code.suspects.iter() {
        if let Suspect::Setting(name) = suspect
            && name.contains('.')
            && !code.read_settings.has(suspect)
        {
            names.add(name);
        }
    }
}

/// Swaps `conn` for an idle connection that has the session's names, or at least some of them. A
/// connection cannot forget a name, so each new one makes it fit fewer clients.
#[inline(never)]
pub(crate) fn prefer_named(conn: &mut PooledConnection<Pgsql>, login: &Login) {
    let has_all = |other: &PgBackend| {
        login.names.is_within(&other.state.names) && login.upcoming.is_within(&other.state.names)
    };
    if !has_all(conn)
        && !conn.prefer(|other| has_all(other) && Pgsql::fits(other, login))
        && conn.state.names.is_empty()
    {
        conn.prefer(|other| !other.state.names.is_empty() && Pgsql::fits(other, login));
    }
}

/// Records the names of a text that is being sent to a connection that has `seen` these names.
///
/// The connection counts as having seen the names even if the text fails, and the session keeps
/// access to that connection. A name that another client has left there is not yet the session's,
/// unless the session will read its value from the server.
pub(crate) fn note_sent(login: &mut Login, seen: &mut SettingNames, changes: &[SessionChange]) {
    for change in changes {
        let is_foreign = matches!(
            change,
            SessionChange::Set(name, _) | SessionChange::Reset(name) | SessionChange::Local(name)
                if seen.has(name)
        );
        if !is_foreign {
            login.names.add_those_of(std::slice::from_ref(change));
        }
    }
    seen.add_those_of(changes);
}

/// The changes that a failed text has made before its error. The server keeps their names.
pub(crate) fn made_before_error(effects: &TextEffects) -> &[SessionChange] {
    let prelude = effects.text.prelude;
    if effects.completed >= prelude.statements {
        prelude.of(effects.changes())
    } else {
        &[]
    }
}
