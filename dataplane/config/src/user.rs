//! A row of `mysql_users` or `pgsql_users`, with its attributes parsed.

use std::fmt;

use quorumsql_types::HostgroupId;

use crate::access::Access;
use crate::consistency::ReadConsistency;
use crate::password::{Password, PasswordRef};
use crate::workload::Class;

/// One row of `*_users`.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// `username`.
    pub name: String,
    /// `password` as stored: clear text, `*HEX`, `$A$005$…`, `SCRAM-SHA-256$…` or `md5…`. Empty
    /// means no password, unless there is a `password_ref`.
    pub password: String,
    /// `attributes.password_ref`. A login reads the reference into its own copy of `password`.
    pub password_ref: Option<PasswordRef>,
    /// `attributes.additional_password`, in the same forms.
    pub additional_password: Option<String>,
    /// `attributes.sharing`.
    pub sharing: UserSharing,
    /// `use_ssl`: the client must use TLS.
    pub require_tls: bool,
    /// The attributes that restrict logins, such as `allowed_networks` and `require_x509`.
    pub access: Access,
    /// `default_hostgroup`.
    pub default_hostgroup: HostgroupId,
    /// `default_schema` (MySQL); `None` uses the global variable.
    pub default_schema: Option<String>,
    /// The settings that a session keeps from its login on.
    pub options: UserOptions,
    /// `transaction_persistent`.
    pub transaction_persistent: bool,
    /// `attributes.hints`: comment hints in the user's statements are honoured.
    pub hints: bool,
    /// `attributes.read_consistency`; `None` uses the global variable.
    pub read_consistency: Option<ReadConsistency>,
    /// `attributes.workload_class`; `None` classifies each statement by its text.
    pub workload_class: Option<Class>,
    /// `max_connections`: the limit on the user's client connections.
    pub max_connections: u32,
}

impl User {
    /// A user whose other columns and attributes have their defaults.
    #[must_use]
    pub fn new(
        name: &str,
        password: &str,
        default_hostgroup: HostgroupId,
        max_connections: u32,
    ) -> Self {
        Self {
            name: name.into(),
            password: password.into(),
            password_ref: None,
            additional_password: None,
            sharing: UserSharing::default(),
            require_tls: false,
            access: Access::default(),
            default_hostgroup,
            default_schema: None,
            options: UserOptions::default(),
            transaction_persistent: true,
            hints: true,
            read_consistency: None,
            workload_class: None,
            max_connections,
        }
    }

    /// The row's password or reference.
    #[must_use]
    pub fn own_password(&self) -> Password {
        Password::of(&self.password, self.password_ref.as_ref())
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("name", &self.name)
            .field("default_hostgroup", &self.default_hostgroup)
            .finish_non_exhaustive()
    }
}

/// The user settings that a session copies at login and keeps, even if the row changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UserOptions {
    /// `fast_forward`.
    pub fast_forward: bool,
    /// `schema_locked` (MySQL).
    pub schema_locked: bool,
    /// `attributes.default-transaction_isolation`; `None` uses the server's default.
    pub isolation: Option<Isolation>,
    /// `attributes.unset_settings` (PostgreSQL).
    pub unset_settings: UnsetSettings,
}

/// `attributes.unset_settings`: how a custom setting reads that the client has never made.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum UnsetSettings {
    /// As on a new connection: NULL, or error 42704.
    #[default]
    Exact,
    /// Possibly as `''`, so that connections fit whichever names other clients have used there.
    Empty,
}

impl UnsetSettings {
    /// Parses the attribute's value, ignoring case.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "exact" => Some(Self::Exact),
            "empty" => Some(Self::Empty),
            _ => None,
        }
    }
}

/// A transaction isolation level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Isolation(&'static str);

impl Isolation {
    /// All levels, as SQL spells them.
    pub const LEVELS: [&str; 4] = [
        "READ UNCOMMITTED",
        "READ COMMITTED",
        "REPEATABLE READ",
        "SERIALIZABLE",
    ];

    /// Parses a level, ignoring case and accepting a dash in place of the space.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.replace('-', " ");
        let is_it = |level: &&str| level.eq_ignore_ascii_case(&text);
        Self::LEVELS.into_iter().find(is_it).map(Self)
    }

    /// The level as SQL spells it.
    pub const fn as_str(self) -> &'static str {
        self.0
    }
}

/// `attributes.sharing`: whether a user's sessions may share server connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum UserSharing {
    /// Share unless the database's catalog shows stored code that may leave session state behind.
    #[default]
    Verified,
    /// Share without reading the catalog: the operator vouches for all stored code.
    Always,
    /// Each session keeps its connection.
    Never,
}

impl UserSharing {
    /// Parses the attribute's value, ignoring case.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "verified" => Some(Self::Verified),
            "always" => Some(Self::Always),
            "never" => Some(Self::Never),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_read_as_servers_and_operators_spell_them() {
        for (text, level) in [
            ("READ COMMITTED", Some("READ COMMITTED")),
            ("repeatable-read", Some("REPEATABLE READ")),
            ("SERIALIZABLE; DROP TABLE t", None),
            ("", None),
        ] {
            assert_eq!(Isolation::parse(text).map(Isolation::as_str), level);
        }
    }
}
