//! The versions and capabilities that MySQL and MariaDB servers announce in their greetings. Every
//! login of the monitor or a pool updates them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumsql_types::ServerAddress;
use quorumsql_wire::mysql::handshake::Greeting;
use quorumsql_wire::mysql::{Capabilities, Status};

/// Number of recorded servers at which all are forgotten.
const MAX_SERVERS: usize = 100_000;
/// Version strings are truncated to this many characters.
const MAX_TEXT: usize = 100;
/// MariaDB 10 puts this prefix before its version, and drivers strip it.
pub const MARIADB_PREFIX: &str = "5.5.5-";

/// The facts from one server's greeting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerVersion {
    /// The version string as the server sent it.
    pub text: String,
    /// The id of the server's default collation.
    pub collation: u8,
    /// The server offers MariaDB's extended column metadata.
    pub has_extended_metadata: bool,
    /// The server offers MariaDB's bulk execution of prepared statements.
    pub has_bulk: bool,
    /// The server's global `sql_mode` includes `NO_BACKSLASH_ESCAPES`.
    pub no_backslash_escapes: bool,
    /// The server's global `autocommit`. MySQL's greeting does not tell it.
    pub autocommit: bool,
}

impl ServerVersion {
    /// A version without bulk execution and without `NO_BACKSLASH_ESCAPES`.
    pub fn new(text: &str, collation: u8, has_extended_metadata: bool) -> Self {
        Self {
            text: text.chars().take(MAX_TEXT).collect(),
            collation,
            has_extended_metadata,
            has_bulk: false,
            no_backslash_escapes: false,
            autocommit: true,
        }
    }

    /// The major, minor and patch numbers, as far as the version string has them.
    pub fn numbers(&self) -> Vec<u32> {
        numbers(&self.text)
    }
}

fn numbers(version: &str) -> Vec<u32> {
    let text = version.strip_prefix(MARIADB_PREFIX).unwrap_or(version);
    text.split(|sign: char| !sign.is_ascii_digit())
        .take(3)
        .map_while(|number| number.parse().ok())
        .collect()
}

/// Whether a server knows MySQL 8's collations. MariaDB got them with 11.4.5 and 11.7.2.
pub(crate) fn has_0900_collations(version: &str) -> bool {
    !is_mariadb(version)
        || match numbers(version)[..] {
            [11, 4, patch] => patch >= 5,
            [major, minor, patch] => (major, minor, patch) >= (11, 7, 2),
            _ => false,
        }
}

/// Whether a version string is MariaDB's.
pub fn is_mariadb(version: &str) -> bool {
    version.contains("MariaDB")
}

/// Whether a server's default `sql_mode` has `ANSI_QUOTES`.
#[derive(Clone, Copy, Debug, Default)]
struct AnsiQuotes {
    is_global: bool,
    /// What the next session is likely to get. The server's `init_connect` may change the mode.
    is_expected: bool,
}

/// The last greeting of each server, and how the server reads double quotes.
#[derive(Debug, Default)]
pub struct ServerVersions {
    /// `None` marks a server that was tried but has never sent a greeting.
    known: Mutex<HashMap<ServerAddress, Option<ServerVersion>>>,
    changes: AtomicU64,
    ansi_quotes: Mutex<HashMap<ServerAddress, AnsiQuotes>>,
    /// Some server has had `ANSI_QUOTES`. Until then, a client's login takes no lock.
    has_seen_ansi_quotes: AtomicBool,
}

impl ServerVersions {
    pub(crate) fn note(&self, address: &ServerAddress, greeting: &Greeting) {
        let has_extended_metadata = greeting
            .capabilities
            .contains(Capabilities::EXTENDED_METADATA);
        let autocommit = if is_mariadb(&greeting.server_version) {
            greeting.status.contains(Status::AUTOCOMMIT)
        } else {
            self.of(address).is_none_or(|known| known.autocommit)
        };
        let version = Some(ServerVersion {
            autocommit,
            has_bulk: greeting.capabilities.contains(Capabilities::BULK),
            no_backslash_escapes: greeting.status.contains(Status::NO_BACKSLASH_ESCAPES),
            ..ServerVersion::new(
                &greeting.server_version,
                greeting.charset,
                has_extended_metadata,
            )
        });
        if self.entry(address, |known| std::mem::replace(known, version.clone())) != version {
            self.changes.fetch_add(1, Ordering::Relaxed);
        }
        if is_mariadb(&greeting.server_version) {
            self.note_global_quotes(address, greeting.status.contains(Status::ANSI_QUOTES));
        }
    }

    /// Records the global `autocommit` that a query has read from a server.
    pub fn note_autocommit(&self, address: &ServerAddress, is_on: bool) {
        let former = self.entry(address, |known| {
            Some(std::mem::replace(&mut known.as_mut()?.autocommit, is_on))
        });
        if former == Some(!is_on) {
            self.changes.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records whether a server's global `sql_mode` has `ANSI_QUOTES`.
    pub(crate) fn note_global_quotes(&self, address: &ServerAddress, is_ansi: bool) {
        self.change_quotes(address, |known| {
            if known.is_global != is_ansi {
                known.is_global = is_ansi;
                known.is_expected = is_ansi;
            }
        });
    }

    /// Records whether a pool's new connection has `ANSI_QUOTES`.
    pub(crate) fn note_session_quotes(&self, address: &ServerAddress, is_ansi: bool) {
        self.change_quotes(address, |known| known.is_expected = is_ansi);
    }

    fn change_quotes(&self, address: &ServerAddress, change: impl FnOnce(&mut AnsiQuotes)) {
        let mut known = self.ansi_quotes.lock();
        if known.len() >= MAX_SERVERS {
            known.clear();
        }
        let mode = known.entry(address.clone()).or_default();
        change(mode);
        if mode.is_expected {
            self.has_seen_ansi_quotes.store(true, Ordering::Release);
        }
    }

    /// Whether some of `servers` have told their mode, and all of those have `ANSI_QUOTES`.
    pub fn have_ansi_quotes<'a>(&self, servers: impl Iterator<Item = &'a ServerAddress>) -> bool {
        if !self.has_seen_ansi_quotes.load(Ordering::Acquire) {
            return false;
        }
        let known = self.ansi_quotes.lock();
        let mut modes = servers.filter_map(|address| known.get(address)).peekable();
        modes.peek().is_some() && modes.all(|mode| mode.is_expected)
    }

    /// Records that a server sent no greeting, so that clients stop waiting for its version.
    pub fn note_silent(&self, address: &ServerAddress) {
        self.entry(address, |_| ());
    }

    fn entry<T>(
        &self,
        address: &ServerAddress,
        act: impl FnOnce(&mut Option<ServerVersion>) -> T,
    ) -> T {
        let mut known = self.known.lock();
        if known.len() >= MAX_SERVERS {
            known.clear();
        }
        act(known.entry(address.clone()).or_default())
    }

    /// Whether the server has sent a greeting or was found silent.
    pub fn was_tried(&self, address: &ServerAddress) -> bool {
        self.known.lock().contains_key(address)
    }

    /// The server's last greeting, if it has sent one.
    pub fn of(&self, address: &ServerAddress) -> Option<ServerVersion> {
        self.known.lock().get(address)?.clone()
    }

    /// A counter that grows whenever a server's greeting differs from its previous one.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Returns a warning if `servers`, those of the users' default hostgroups, mix MariaDB and
    /// MySQL.
    pub fn mixed(&self, servers: &[ServerAddress]) -> Option<String> {
        let find = |mariadb| {
            servers.iter().find(|address| {
                self.of(address)
                    .is_some_and(|version| is_mariadb(&version.text) == mariadb)
            })
        };
        let mariadb = find(true)?;
        let mysql = find(false)?;
        Some(format!(
            "the users' default hostgroups have both MariaDB ({mariadb}) and MySQL ({mysql}), and all clients are greeted with the lowest \
             version: give each product its own listener and set mysql-server_version_by_interface"
        ))
    }
}
