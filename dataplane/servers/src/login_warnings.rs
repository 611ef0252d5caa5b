//! The warnings that servers send with a successful login, such as that a password will expire.
//! Clients log in to the node, so it repeats to them what concerns their passwords.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::ServerAddress;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};

/// The most logins whose warnings are kept.
const MAX_LOGINS: usize = 256;
/// The most characters that are kept of one login's warnings.
const MAX_TEXT: usize = 600;
/// The most bytes of messages that are kept for the clients of one login.
const MAX_MESSAGES: usize = 2048;
/// The field that marks the warnings of PostgreSQL 19 about a password (`postinit.c`). Any other
/// warning may come from one client's start-up parameters, or from a login trigger.
const OF_PASSWORD: &[u8] = b"REmitConnectionWarnings";
/// How long a warning is reported to the operator without another login.
const LIFETIME: Duration = Duration::from_secs(3600);

/// A login to a PostgreSQL server.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WarnedLogin {
    /// The server's address.
    pub server: ServerAddress,
    /// The role on the server.
    pub user: String,
    /// The database on the server.
    pub database: String,
}

/// The warnings of each account's last login.
#[derive(Default)]
pub struct LoginWarnings(Mutex<BTreeMap<WarnedLogin, (Instant, Warnings)>>);

/// The warnings of one login.
#[derive(Default)]
pub(crate) struct Warnings {
    /// All of them, for the operator.
    text: String,
    /// The NoticeResponse messages about the password, for clients.
    messages: Vec<u8>,
}

impl Warnings {
    /// Adds the body of a NoticeResponse, if it is a warning.
    pub(crate) fn add(&mut self, notice: &[u8]) {
        let decoded = ErrorFields::decode(notice).ok();
        let Some(fields) = decoded.filter(|fields| fields.severity == Severity::Warning) else {
            return;
        };
        let is_of_password = (notice.split(|byte| *byte == 0)).any(|field| field == OF_PASSWORD);
        if is_of_password && self.messages.len() + notice.len() <= MAX_MESSAGES {
            fields.encode(&mut self.messages);
        }
        let detail = fields.detail.unwrap_or_default();
        self.text = format!("{} {}. {detail}", self.text, fields.message)
            .replace(char::is_control, " ")
            .trim()
            .chars()
            .take(MAX_TEXT)
            .collect();
    }
}

impl LoginWarnings {
    /// Records a successful login, also one without warnings.
    pub(crate) fn note(&self, login: WarnedLogin, warnings: Warnings) {
        let mut all = self.0.lock();
        let is_new = (all.remove(&login)).is_none_or(|(time, _)| time.elapsed() >= LIFETIME);
        if all.len() >= MAX_LOGINS {
            all.retain(|_, (time, _)| time.elapsed() < LIFETIME);
        }
        if warnings.text.is_empty() || all.len() >= MAX_LOGINS {
            return;
        }
        if is_new {
            tracing::warn!(server = %login.server, user = login.user, database = login.database, warning = warnings.text, "server warns at login");
        }
        all.insert(login, (Instant::now(), warnings));
    }

    /// The recent warnings, sorted by server.
    pub fn current(&self) -> Vec<(WarnedLogin, String)> {
        let all = self.0.lock();
        all.iter()
            .filter(|(_, (time, _))| time.elapsed() < LIFETIME)
            .map(|(login, (_, warnings))| (login.clone(), warnings.text.clone()))
            .collect()
    }

    /// The messages about the password from the newest warned login that `is_meant`. They do not
    /// expire, or a client that comes once a day would never see them.
    pub fn for_client(&self, is_meant: impl Fn(&WarnedLogin) -> bool) -> Vec<u8> {
        let all = self.0.lock();
        let meant = all.iter().filter(|(login, _)| is_meant(login));
        let newest = meant.map(|(_, noted)| noted).max_by_key(|(time, _)| *time);
        newest.map_or_default(|(_, warnings)| warnings.messages.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_warnings_about_their_password_until_a_login_has_none() {
        let login = WarnedLogin {
            server: ServerAddress::parse("db:5432").unwrap(),
            user: "ann".into(),
            database: "shop".into(),
        };
        let mut warnings = Warnings::default();
        warnings.add(b"SWARNING\0VWARNING\0C01000\0Mof a trigger\0Rexec_stmt_raise\0\0");
        warnings.add(b"SWARNING\0VWARNING\0C01000\0Mexpires\0REmitConnectionWarnings\0\0");
        let all = LoginWarnings::default();
        all.note(login.clone(), warnings);
        let told = String::from_utf8_lossy(&all.for_client(|_| true)).into_owned();
        assert!(told.starts_with('N') && told.contains("expires"), "{told}");
        assert!(!told.contains("trigger"), "{told}");
        assert!(all.for_client(|login| login.user == "bob").is_empty());
        all.note(login, Warnings::default());
        assert!(all.for_client(|_| true).is_empty());
    }
}
