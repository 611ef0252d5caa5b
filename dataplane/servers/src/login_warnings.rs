//! The warnings that servers send with a successful login, such as that a password will expire.
//! No client sees them, because clients log in to the node.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorumsql_config::ServerAddress;
use quorumsql_wire::pgsql::error_fields::{ErrorFields, Severity};

/// The most logins whose warnings are kept.
const MAX_LOGINS: usize = 256;
/// The most characters that are kept of one login's warnings.
const MAX_TEXT: usize = 600;
/// How long a warning stays without another login.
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
pub struct LoginWarnings(Mutex<BTreeMap<WarnedLogin, (Instant, String)>>);

/// Adds the body of a NoticeResponse to `text`, if it is a warning.
pub(crate) fn append(text: &mut String, notice: &[u8]) {
    if let Ok(fields) = ErrorFields::decode(notice)
        && fields.severity == Severity::Warning
    {
        let whole = format!(
            "{text} {}. {}",
            fields.message,
            fields.detail.unwrap_or_default()
        );
        *text = whole
            .replace(char::is_control, " ")
            .trim()
            .chars()
            .take(MAX_TEXT)
            .collect();
    }
}

impl LoginWarnings {
    /// Records a successful login. `text` is empty if the server has sent no warning.
    pub(crate) fn note(&self, login: WarnedLogin, text: String) {
        let mut all = self.0.lock();
        let is_new = all.remove(&login).is_none();
        if text.is_empty() || all.len() >= MAX_LOGINS {
            return;
        }
        if is_new {
            tracing::warn!(server = %login.server, user = login.user, database = login.database, warning = text, "server warns at login");
        }
        all.insert(login, (Instant::now(), text));
    }

    /// The recent warnings, sorted by server.
    pub fn current(&self) -> Vec<(WarnedLogin, String)> {
        let mut all = self.0.lock();
        all.retain(|_, (time, _)| time.elapsed() < LIFETIME);
        all.iter()
            .map(|(login, (_, text))| (login.clone(), text.clone()))
            .collect()
    }
}
