//! A row of `mysql_users` or `pgsql_users`, with its attributes parsed.

use std::fmt;

use quorumsql_types::HostgroupId;

use crate::access::Access;
use crate::consistency::ReadConsistency;
use crate::workload::Class;

/// One row of `*_users`.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// `username`.
    pub name: String,
    /// `password` as stored: clear text, `*HEX`, `$A$005$…`, `SCRAM-SHA-256$…`, `md5…`; empty = no password.
    pub password: String,
    /// `attributes.additional_password`, in the same forms.
    pub additional_password: Option<String>,
    /// `attributes.sharing`.
    pub sharing: UserSharing,
    /// `use_ssl`: the client must use TLS.
    pub require_tls: bool,
    /// `attributes.allowed_networks` and `attributes.spiffe_id`.
    pub access: Access,
    /// `default_hostgroup`.
    pub default_hostgroup: HostgroupId,
    /// `default_schema`; `None` = the variable `default_schema`. Not used by PostgreSQL.
    pub default_schema: Option<String>,
    /// `fast_forward`, `schema_locked` and the isolation level.
    pub options: UserOptions,
    /// `transaction_persistent`.
    pub transaction_persistent: bool,
    /// `attributes.hints`: the comment hints of its statements count.
    pub hints: bool,
    /// `attributes.read_consistency`; `None` = the variable.
    pub read_consistency: Option<ReadConsistency>,
    /// `attributes.workload_class`; `None` = the text of each statement decides.
    pub workload_class: Option<Class>,
    /// `max_connections` of clients.
    pub max_connections: u32,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("name", &self.name)
            .field("default_hostgroup", &self.default_hostgroup)
            .finish_non_exhaustive()
    }
}

/// Of a row of `*_users`. A session keeps those of its login.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UserOptions {
    /// `fast_forward`.
    pub fast_forward: bool,
    /// `schema_locked` (MySQL).
    pub schema_locked: bool,
    /// `attributes.default-transaction_isolation`; `None` = the server's.
    pub isolation: Option<Isolation>,
}

/// An isolation level.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Isolation(&'static str);

impl Isolation {
    /// As SQL spells them.
    pub const LEVELS: [&str; 4] = [
        "READ UNCOMMITTED",
        "READ COMMITTED",
        "REPEATABLE READ",
        "SERIALIZABLE",
    ];

    /// Takes any case, and a dash for the blank.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.replace('-', " ");
        let is_it = |level: &&str| level.eq_ignore_ascii_case(&text);
        Self::LEVELS.into_iter().find(is_it).map(Self)
    }

    pub const fn as_str(self) -> &'static str {
        self.0
    }
}

/// `attributes.sharing` of a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum UserSharing {
    /// As the catalog allows.
    #[default]
    Verified,
    /// The operator vouches for all stored code. The catalog is not read.
    Always,
    /// Each session keeps its connection.
    Never,
}

impl UserSharing {
    /// By its name in the attributes.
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
