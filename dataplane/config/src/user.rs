//! What a user's row asks of its sessions, and the variables that go with it.

use std::time::Duration;

use crate::config::{ProtocolConfig, User};
use crate::firewall::{Account, Mode};
use crate::origin::Origin;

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

    pub(crate) const fn as_str(self) -> &'static str {
        self.0
    }
}

/// The variables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OptionVariables {
    /// `fast_forward_grace_close_ms`: time for a client to take the end of its stream.
    pub grace_close: Duration,
    /// `ffto_max_buffer_size`, if `ffto_enabled`: the longest statement of a `fast_forward` session
    /// that is counted under its digest.
    pub observed_length: Option<usize>,
    /// `select_version_forwarding`.
    pub version_source: VersionSource,
}

impl Default for OptionVariables {
    fn default() -> Self {
        Self {
            grace_close: Duration::from_secs(5),
            observed_length: None,
            version_source: VersionSource::Server,
        }
    }
}

/// Who answers `SELECT VERSION()`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionSource {
    /// 0: the node, with the version of its greeting.
    Greeting,
    /// 2: the node, with a server's version if it knows one.
    Remembered,
    /// 1 and 3.
    Server,
}

impl ProtocolConfig {
    /// Whether the firewall must see all that this client sends.
    pub(crate) fn protects(&self, origin: &Origin) -> bool {
        self.variables.firewall_enabled
            && Account::mode(self.firewall_account(origin).1) == Mode::Protecting
    }

    /// Whether a session of `user` goes past the rules. One that the firewall protects is an
    /// ordinary session.
    pub(crate) fn forwards_fast(&self, user: &User, origin: &Origin) -> bool {
        user.options.fast_forward && !self.protects(origin)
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
