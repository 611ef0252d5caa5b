//! What the leader remembers about the failover user's password on one server, beyond one session.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Mutex, MutexGuard};
use quorumsql_config::{ProbeAccount, ServerAddress};

/// Where a PostgreSQL standby takes the password from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PasswordSource {
    /// `primary_conninfo` has the password itself.
    Setting,
    /// The file that `primary_conninfo` names as `passfile`.
    File(String),
    /// libpq's default file, usually `~/.pgpass`. A login may also need no password.
    DefaultFile,
}

/// A handle that all of the executor's sessions on a server share.
#[derive(Clone, Default)]
pub struct Secrets(Arc<Mutex<Known>>);

/// The facts about one account. A new password begins anew.
#[derive(Default)]
pub(crate) struct Known {
    account: Option<ProbeAccount>,
    /// The source in the standby's last `primary_conninfo`, which a promotion empties.
    pub(crate) source: Option<PasswordSource>,
    /// The primary from which the standby has streamed with `source`.
    pub(crate) proven_for: Option<ServerAddress>,
    /// The time of the last login with the agent's file, in seconds of the server's clock.
    pub(crate) file_login: Option<i64>,
    pub(crate) last_trial: Option<Trial>,
    pub(crate) deferred_trial: Option<DeferredTrial>,
    /// The server has had the password in a setting or a log.
    pub(crate) was_exposed: bool,
}

/// A trial of a standby's password files.
#[derive(Clone, Copy)]
pub(crate) struct Trial {
    pub(crate) at: Instant,
    /// One of the files was expected to work.
    pub(crate) was_expected: bool,
}

/// The trial of a password file on a delayed standby, which tries the file at its next connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeferredTrial {
    /// The setting names the file, but the standby has not streamed with that file yet.
    Running,
    /// The password is back in the setting.
    Failed,
}

impl Secrets {
    pub(crate) fn of(&self, account: &ProbeAccount) -> MutexGuard<'_, Known> {
        let mut known = self.0.lock();
        if known.account.as_ref() != Some(account) {
            *known = Known {
                account: Some(account.clone()),
                ..Known::default()
            };
        }
        known
    }

    /// Ends the reminder to change the password, and allows another trial.
    pub(crate) fn acknowledge(&self) {
        let mut known = self.0.lock();
        known.was_exposed = false;
        known.last_trial = None;
        (known.deferred_trial).take_if(|trial| *trial == DeferredTrial::Failed);
    }
}
