//! Records a connection's state after its login, and resets the connection to that state for the
//! next client.
//!
//! The state is read from the server after the login and after each reset, because it depends on
//! the server's version, its options and the account.

use std::sync::Arc;

use quorumsql_wire::mysql::command::byte;
use quorumsql_wire::mysql::{Capabilities, WireError, charset};

use super::call::{BrokenBackend, query};
use super::settings::{REPORT_CHANGES, Settings, handshake_id, has_mode, sql_mode};
use super::user_variables::UserVariables;
use super::{Backend, Leftovers, Product};
use crate::pool::{Owner, Residue};

/// The columns of [`ObservedState`]. Names are cast to binary to be independent of
/// `character_set_results`.
const STATE: &str = "@@init_connect, CAST(DATABASE() AS BINARY), @@max_allowed_packet, \
     CAST(@@autocommit + 0 AS BINARY), CAST(@@global.autocommit + 0 AS BINARY), \
     @@character_set_client, @@collation_connection, @@character_set_results, \
     CAST(CURRENT_USER() AS BINARY), @@wait_timeout, @@sql_mode, @@time_zone";

/// Reads a MySQL connection's resource group, which survives a reset.
const RESOURCE_GROUP: &str = "SELECT RESOURCE_GROUP FROM performance_schema.threads \
     WHERE PROCESSLIST_ID = CONNECTION_ID() LIMIT 1";

/// Restores the mode of a login with [`Capabilities::IGNORE_SPACE`]. MySQL 9 keeps the mode through a
/// reset, but MySQL 8.0 and MariaDB drop it.
const IGNORE_SPACE: &str = "SET sql_mode = CONCAT(@@sql_mode, ',IGNORE_SPACE')";

/// The `autocommit` with which a server begins a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DefaultAutocommit {
    /// The global value, which a session has after a reset.
    pub global: bool,
    /// The value after a login, which the server's `init_connect` may have changed.
    pub at_login: bool,
}

impl Default for DefaultAutocommit {
    fn default() -> Self {
        Self {
            global: true,
            at_login: true,
        }
    }
}

/// A connection's state right after its login.
#[derive(Debug, Default)]
pub(super) struct LoginState {
    /// The collation id from the client's handshake.
    charset: u8,
    /// The statement that restores the login's character sets.
    pub(super) names: String,
    pub(super) autocommit: DefaultAutocommit,
    /// The literal of `sql_mode`, if the server has told it.
    pub(super) sql_mode: Option<String>,
    /// See [`ObservedState::fixed`].
    fixed: Vec<Option<String>>,
    /// A reset cannot restore this state. The server's `init_connect` can set anything. MariaDB
    /// Galera ignores `wsrep_sync_wait` after a reset, although it shows the value, so reads would
    /// be stale. See also [`Backend::confine_to`].
    is_lost_by_reset: bool,
    /// The account cannot read its resource group.
    hides_resource_group: bool,
}

impl LoginState {
    pub(super) fn account(&self) -> Option<&str> {
        self.fixed.first()?.as_deref()
    }
}

/// A connection's state as the server reports it; the default if the server rejects the query.
#[derive(Default)]
struct ObservedState {
    has_init_connect: bool,
    has_ansi_quotes: bool,
    /// The literal of `sql_mode`.
    sql_mode: Option<String>,
    autocommit: Option<DefaultAutocommit>,
    schema: Option<String>,
    max_packet: u32,
    /// The statement that sets the same character sets.
    names: Option<String>,
    /// Account, role, limits and defaults. The proxy never sets these for the next client, so a
    /// reset must restore them.
    fixed: Vec<Option<String>>,
}

impl ObservedState {
    fn of(row: &[Option<String>]) -> Self {
        let [
            init,
            schema,
            packet,
            autocommit,
            global_autocommit,
            rest @ ..,
        ] = row
        else {
            return Self::default();
        };
        let [client, collation, results, fixed @ ..] = rest else {
            return Self::default();
        };
        let is_on = |value: &Option<String>| value.as_deref() != Some("0");
        let modes = fixed.get(2).and_then(Option::as_deref);
        let name = |name: &Option<String>| {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
            name.clone().filter(|name| name.chars().all(is_plain))
        };
        let names = name(client).zip(name(collation)).map(|(client, collation)| {
            let results = name(results).unwrap_or_else(|| "NULL".into());
            // MySQL describes columns in the collation of results, which only SET NAMES can set.
            if results == client && collation.starts_with(&format!("{client}_")) {
                return format!("SET NAMES {client} COLLATE {collation}");
            }
            format!(
                "SET NAMES {client}, collation_connection={collation}, character_set_results={results}"
            )
        });
        Self {
            has_init_connect: init.as_ref().is_some_and(|text| !text.is_empty()),
            has_ansi_quotes: modes.is_some_and(|modes| has_mode(modes, "ANSI_QUOTES")),
            sql_mode: modes.and_then(|modes| sql_mode(modes.as_bytes())),
            autocommit: Some(DefaultAutocommit {
                global: is_on(global_autocommit),
                at_login: is_on(autocommit),
            }),
            schema: Some(schema.clone().unwrap_or_default()),
            max_packet: packet
                .as_ref()
                .and_then(|size| size.parse().ok())
                .unwrap_or(0),
            names,
            fixed: fixed.to_vec(),
        }
    }
}

impl Backend {
    /// Prepares a connection after its login: runs the hostgroup's `init_connect`, turns on session
    /// state tracking and records the connection's state. A server that supports neither tracking
    /// nor the state query is still used.
    ///
    /// Returns the server's `max_allowed_packet`, or why `init_connect` failed.
    pub(super) async fn initialize(
        &mut self,
        charset: u8,
    ) -> Result<Result<u32, String>, BrokenBackend> {
        // Clients get the character sets and the `autocommit` of their login, whatever the
        // hostgroup's `init_connect` sets.
        let ObservedState {
            names, autocommit, ..
        } = match &self.state.setup {
            Some(setup) if !setup.statements.is_empty() => self.read_state().await?,
            _ => ObservedState::default(),
        };
        if let Err(reason) = self.run_init_connect().await? {
            return Ok(Err(reason));
        }
        if self.has_session_tracking() {
            let _told = self.run(REPORT_CHANGES).await?;
        }
        let product = self.state.product;
        let is_galera = product == Product::Mariadb
            && self.select_row("SELECT @@global.wsrep_on LIMIT 1").await? == [Some("1".into())];
        let read = self.read_state().await?;
        self.state.has_ansi_default = read.has_ansi_quotes;
        self.state.login = LoginState {
            charset,
            names: names
                .or(read.names)
                .unwrap_or_else(|| names_of_id(handshake_id(charset, product == Product::Mysql))),
            autocommit: autocommit.or(read.autocommit).unwrap_or_default(),
            sql_mode: read.sql_mode,
            fixed: read.fixed,
            is_lost_by_reset: is_galera || read.has_init_connect,
            hides_resource_group: product == Product::Mariadb,
        };
        self.mark_new();
        Ok(Ok(read.max_packet))
    }

    /// Whether [`Self::reset`] can succeed. If not, the connection is closed after its session.
    pub fn may_be_reset_for_others(&self) -> bool {
        !self.state.login.is_lost_by_reset && !self.state.is_dedicated
    }

    /// Lets a dedicated connection wait in a hold or in the pool for its `owner`. Any other client
    /// needs a reset first, which now fails and so closes the connection.
    pub fn confine_to(&mut self, owner: &Owner) {
        self.state.residue = Residue::of(owner);
        self.state.login.is_lost_by_reset = true;
        self.state.is_dedicated = false;
    }

    /// Clears all session state except the schema, so that the connection can serve another client.
    /// `false` means that the connection must be closed instead.
    pub async fn reset(&mut self) -> Result<bool, BrokenBackend> {
        if self.state.is_new {
            self.state.residue = Default::default();
            return Ok(true);
        }
        if !self.may_be_reset_for_others() {
            return Ok(false);
        }
        if !self.send_reset().await? || self.has_resource_group().await? {
            return Ok(false);
        }
        let read = self.read_state().await?;
        let state = &mut self.state;
        if read.fixed != state.login.fixed {
            return Ok(false);
        }
        if let Some(DefaultAutocommit { global, .. }) = read.autocommit {
            state.login.autocommit = DefaultAutocommit {
                global,
                at_login: global,
            };
        }
        state.prepared.clear();
        state.residue = Default::default();
        state.has_typed_variables = false;
        state.settings.user_variables = UserVariables::default();
        // The session may have turned off schema tracking.
        if let Some(schema) = read.schema {
            state.settings.schema = schema;
        }
        state.settings.variables = if read.names.as_ref() == Some(&state.login.names) {
            Settings::of_login(state.login.charset, false).variables
        } else {
            Arc::default()
        };
        self.mark_new();
        Ok(true)
    }

    /// Sends COM_RESET_CONNECTION and repeats the set-up that follows a login. Returns `false` if
    /// the server rejects any step.
    async fn send_reset(&mut self) -> Result<bool, BrokenBackend> {
        let mut commands = vec![vec![byte::RESET_CONNECTION]];
        if self.state.capabilities.contains(Capabilities::IGNORE_SPACE) {
            commands.push(query(IGNORE_SPACE));
        }
        // As after a login, `init_connect` runs before tracking is turned on, so it can neither
        // turn tracking off nor be reported as a change.
        if self.state.setup.is_some()
            && !(self.all_succeed(&std::mem::take(&mut commands)).await?
                && self.run_init_connect().await?.is_ok())
        {
            return Ok(false);
        }
        if self.has_session_tracking() {
            commands.push(query(REPORT_CHANGES));
        }
        self.all_succeed(&commands).await
    }

    /// Whether the connection is known to have left the default resource group.
    async fn has_resource_group(&mut self) -> Result<bool, BrokenBackend> {
        if self.state.login.hides_resource_group {
            return Ok(false);
        }
        let group = self.select_row(RESOURCE_GROUP).await?.pop().flatten();
        self.state.login.hides_resource_group = group.is_none();
        Ok(group.is_some_and(|group| group != "USR_default"))
    }

    async fn read_state(&mut self) -> Result<ObservedState, BrokenBackend> {
        let limit = match self.state.product {
            Product::Mysql => "@@max_execution_time",
            Product::Mariadb => "@@max_statement_time",
        };
        let mut row = self
            .select_row(&format!("SELECT {STATE}, CURRENT_ROLE(), {limit} LIMIT 1"))
            .await?;
        // MySQL 5.7 has no roles.
        if row.is_empty() {
            row = self.select_row(&format!("SELECT {STATE} LIMIT 1")).await?;
        }
        let read = ObservedState::of(&row);
        // With a global `autocommit = 0`, MySQL's status flags claim autocommit until a SET changes
        // the value (MySQL bug 66884). After such a change they stay right.
        if let Some(DefaultAutocommit { at_login, .. }) = read.autocommit
            && at_login != self.state.settings.autocommit
        {
            let change = format!("SET autocommit={}", u8::from(!at_login));
            if self.run(&change).await?.is_err() {
                return Err(WireError::Malformed("the status flags contradict autocommit").into());
            }
        }
        Ok(read)
    }

    async fn all_succeed(&mut self, commands: &[Vec<u8>]) -> Result<bool, BrokenBackend> {
        Ok(self.pipeline(commands).await?.iter().all(Result::is_ok))
    }

    /// Whether the server supports session state tracking.
    pub fn has_session_tracking(&self) -> bool {
        self.state
            .capabilities
            .contains(Capabilities::SESSION_TRACK)
    }

    fn mark_new(&mut self) {
        let state = &mut self.state;
        (state.is_new, state.traces, state.has_insert_id) = (true, Leftovers::Nothing, false);
    }
}

/// The statement that sets the character sets of a collation id.
fn names_of_id(id: u8) -> String {
    charset::collation(u16::from(id)).map_or_else(
        || "SET NAMES DEFAULT".to_owned(),
        |(charset, collation)| format!("SET NAMES {charset} COLLATE {collation}"),
    )
}
