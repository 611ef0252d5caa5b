//! Accounts beyond the users' own rows: backend users, `pgsql_databases`, lookups, and the monitor's login.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::time::Duration;

use quorumsql_types::HostgroupId;
pub use quorumsql_wire::pgsql::auth::Method as AuthMethod;

/// The name of the row that stands for all users, or all databases, without a row. Nobody logs in
/// by this name.
pub const ANY_NAME: &str = "*";

/// Of one protocol.
#[derive(Clone, Default)]
pub struct Accounts {
    /// Every name that has a row in `*_users`, active or not.
    pub names: HashSet<String>,
    /// The stored passwords of the active rows with `backend = 1`, by name.
    pub backends: HashMap<String, String>,
    /// `attributes.backend_user` by user.
    pub backend_users: HashMap<String, String>,
    /// `pgsql_databases` by name.
    pub databases: BTreeMap<String, Database>,
    /// The variables.
    pub settings: LoginSettings,
}

/// One row of `pgsql_databases`. Empty texts set nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Database {
    /// `active`: clients may log in to it.
    pub is_active: bool,
    /// Its name on the servers.
    pub dbname: String,
    /// In place of the user's `default_hostgroup`.
    pub hostgroup: Option<HostgroupId>,
    /// The account on the servers, for all its clients.
    pub backend_user: String,
    /// In place of the variable.
    pub auth_user: String,
    /// In place of the variable.
    pub auth_query: String,
    /// In place of the variable.
    pub auth_dbname: String,
}

/// The variables of logins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LoginSettings {
    /// `authentication_method` (PostgreSQL).
    pub method: AuthMethod,
    /// `passthrough_auth_enabled` (MySQL).
    pub passes_through: bool,
    /// `auth_user` (PostgreSQL).
    pub auth_user: String,
    /// `auth_query` (PostgreSQL).
    pub auth_query: String,
    /// `auth_dbname` (PostgreSQL).
    pub auth_dbname: String,
    /// `auth_cache_ttl_ms`.
    pub cache_ttl: Duration,
}

impl Accounts {
    /// The row for the database that a client names.
    #[must_use]
    pub fn database(&self, name: &str) -> Option<&Database> {
        let own = self.databases.get(name);
        own.or_else(|| self.databases.get(ANY_NAME))
    }

    /// Whether servers are to be asked about any users.
    #[must_use]
    pub fn has_lookups(&self) -> bool {
        self.settings.passes_through
            || !self.settings.auth_user.is_empty()
            || self.databases.values().any(|row| !row.auth_user.is_empty())
    }
}

impl fmt::Debug for Accounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Accounts")
            .field("databases", &self.databases)
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}

/// As whom.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct ProbeAccount {
    /// User.
    pub user: String,
    /// Password in clear.
    pub password: String,
    /// Database (PostgreSQL).
    pub database: String,
}

impl fmt::Debug for ProbeAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProbeAccount")
            .field("user", &self.user)
            .finish_non_exhaustive()
    }
}
