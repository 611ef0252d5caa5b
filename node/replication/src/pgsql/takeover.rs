//! Gives a working standby the executor's `primary_conninfo`, and puts it back unless it streams.
//!
//! Once the standby has read the new settings, the old ones return to the file, without a reload.
//! So an interrupted trial is undone by the next reload, with which every executor's session begins.
//!
//! Each source of the password gets a trial. The old settings are not put in force between the
//! trials, because the server would log the password that they may hold.
//!
//! A delayed standby keeps its connection until replay needs more WAL (`pendingWalRcvRestart` in
//! `xlogrecovery.c`), so its trial is deferred: it only exchanges the password for a file that is
//! expected to work. If its next login fails, the attachment that follows puts the password back.

use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_topology::pgsql_status;
use quorumsql_topology::status::pgsql::State;

use super::inspection::APPLY_DELAY;
use super::operations::{CONNINFO, STANDBY_NAMES};
use super::passwords::has_password;
use super::revocation::NO_SOURCE;
use super::{Pgsql, settings};
use crate::connection::{Row, pause};
use crate::error::ExecutorError;
use crate::grants::pg_hba_line;
use crate::secrets::{DeferredTrial, PasswordSource};
use crate::server::TRIAL_TIME;

const SLOT_NAME: &str = "primary_slot_name";

const CONNECTS_LATE: &str = "a standby connects anew only when its replay has caught up";

/// Until this time, the startup process may sleep because of an earlier failure.
const TIME_TO_WAKE: Duration = Duration::from_millis(500);

/// The longest that an attachment waits to learn whether a password file works. A standby that
/// has not tried by then is attached again, like any that does not stream.
const TIME_TO_LOG_IN: Duration = Duration::from_secs(1);

/// A receiver calls itself streaming before the sender has accepted its request, so a connection
/// must last this long.
const TIME_TO_LAST: Duration = Duration::from_millis(100);

const RECEIVER: &str = concat!(
    "SELECT r.conninfo, s.wait_event, host(inet_server_addr()) AS address, ",
    pgsql_status!(receiver),
    " FROM pg_stat_activity AS s",
    pgsql_status!(join_receiver),
    " WHERE s.backend_type = 'startup'"
);

/// A setting that the trial changes.
struct Change {
    name: &'static str,
    new: String,
    /// The former value, if `ALTER SYSTEM` had set it.
    old: Option<String>,
}

impl Pgsql {
    pub(super) async fn take_over(&mut self, source: &ServerAddress) -> Result<(), ExecutorError> {
        let before = self.connection.row(RECEIVER).await?;
        let passwords = self.begin_trials(source).await?;
        if before.text("wait_event") == APPLY_DELAY {
            return self.defer_trial(source, &passwords).await;
        }
        let mut plans = Vec::new();
        for password in &passwords {
            plans.push(self.plan_takeover(source, password).await?);
        }
        let mut failure = self.refusal(&before, source, &passwords);
        let mut receiver = before.get("pid").filter(|_| streams(&before));
        for changes in &plans {
            let outcome = self.try_out(changes, receiver.take(), source).await;
            if matches!(outcome, Ok(true)) {
                self.store_new(changes).await?;
                self.reload_if_due().await?;
                return self.set(&[(STANDBY_NAMES, settings::NOBODY)]).await;
            }
            self.store_old(changes).await?;
            if let Err(error) = outcome {
                failure = error;
                break;
            }
        }
        self.reload_if_due().await?;
        // The next replica's turn comes when this one works again.
        self.await_stream(Instant::now()).await?;
        Err(failure)
    }

    /// Gives a delayed standby the first of the `passwords` for its next connection.
    async fn defer_trial(
        &mut self,
        source: &ServerAddress,
        passwords: &[PasswordSource],
    ) -> Result<(), ExecutorError> {
        let before = self.setting(CONNINFO).await?;
        let changes_only_password = has_password(&before, &self.login.account)
            && settings::source_address(&before).as_ref() == Some(source);
        // The password itself is among the sources if the files are mere guesses.
        let is_expected = !passwords.contains(&PasswordSource::Setting);
        let (true, true, [file, ..]) = (changes_only_password, is_expected, passwords) else {
            return Err(ExecutorError::PutBack(CONNECTS_LATE.into()));
        };
        let conninfo = self.conninfo_for(source, &before, file)?;
        self.set(&[(CONNINFO, &conninfo), (STANDBY_NAMES, settings::NOBODY)])
            .await?;
        self.secrets.of(&self.login.account).deferred_trial = Some(DeferredTrial::Running);
        Ok(())
    }

    async fn plan_takeover(
        &mut self,
        source: &ServerAddress,
        password: &PasswordSource,
    ) -> Result<Vec<Change>, ExecutorError> {
        let before = self.setting(CONNINFO).await?;
        let mut wanted = vec![(CONNINFO, self.conninfo_for(source, &before, password)?)];
        // The new source may lack the slot that the standby has on the old one.
        if settings::source_address(&before).as_ref() != Some(source) {
            wanted.push((SLOT_NAME, String::new()));
        }
        let mut changes = Vec::new();
        for (name, new) in wanted {
            let sql = format!("SELECT setting, sourcefile FROM pg_settings WHERE name = '{name}'");
            let row = self.connection.row(&sql).await?;
            let is_altered = row.text("sourcefile").ends_with("postgresql.auto.conf");
            if row.text("setting") != new {
                let old = is_altered.then(|| row.text("setting").into());
                changes.push(Change { name, new, old });
            }
        }
        Ok(changes)
    }

    /// Whether the standby streams with the `changes`. `receiver` is the process id of a receiver
    /// that streams with the old settings.
    async fn try_out(
        &mut self,
        changes: &[Change],
        receiver: Option<&str>,
        source: &ServerAddress,
    ) -> Result<bool, ExecutorError> {
        self.store_new(changes).await?;
        // A second signal could make the startup process read the old settings again.
        self.connection.execute("SELECT pg_reload_conf()").await?;
        let began = Instant::now();
        if receiver.is_some() && !changes.is_empty() {
            while self.connection.row(RECEIVER).await?.get("pid") == receiver {
                if began.elapsed() >= TRIAL_TIME {
                    return Err(ExecutorError::PutBack(CONNECTS_LATE.into()));
                }
                pause().await;
            }
            self.store_old(changes).await?;
        }
        let receiver = self.await_stream(began).await?.unwrap_or_default();
        Ok(self.has_reached(&receiver, source))
    }

    /// Whether a row of [`RECEIVER`] shows a login to `source` with the executor's settings.
    fn has_reached(&self, receiver: &Row, source: &ServerAddress) -> bool {
        settings::has_name_of(receiver.text("conninfo"), &self.login.server.address)
            && (State(receiver).source())
                .is_some_and(|sender| sender.is_at(&source.host, source.port))
    }

    /// The error for a standby that has streamed with none of the `passwords`. `before` is a row of
    /// [`RECEIVER`].
    fn refusal(
        &self,
        before: &Row,
        source: &ServerAddress,
        passwords: &[PasswordSource],
    ) -> ExecutorError {
        let user = &self.login.account.user;
        let line = before
            .text("address")
            .parse()
            .map(|address| format!(" ({})", pg_hba_line(user, address)));
        let files = if passwords.contains(&PasswordSource::Setting) {
            ""
        } else {
            ", or the standby's password file lacks the password or the mode 0600"
        };
        ExecutorError::PutBack(format!(
            "most often, the pg_hba.conf of {source} does not allow {user} for replication{}{files}",
            line.unwrap_or_default()
        ))
    }

    /// Whether a standby that was just attached gives up without a login to `source`.
    pub(super) async fn fails_to_log_in(
        &mut self,
        source: &ServerAddress,
    ) -> Result<bool, ExecutorError> {
        let began = Instant::now();
        while began.elapsed() < TIME_TO_LOG_IN {
            let receiver = self.connection.row(RECEIVER).await?;
            if self.has_reached(&receiver, source) {
                break;
            }
            if receiver.text("wait_event") == NO_SOURCE && began.elapsed() >= TIME_TO_WAKE {
                return Ok(true);
            }
            pause().await;
        }
        Ok(false)
    }

    /// The row of a receiver that streams; `None` once the standby has given up for the moment.
    async fn await_stream(&mut self, began: Instant) -> Result<Option<Row>, ExecutorError> {
        while began.elapsed() < TRIAL_TIME {
            let first = self.connection.row(RECEIVER).await?;
            if streams(&first) {
                tokio::time::sleep(TIME_TO_LAST).await;
                let second = self.connection.row(RECEIVER).await?;
                if streams(&second) && second.get("pid") == first.get("pid") {
                    return Ok(Some(second));
                }
            } else if first.text("wait_event") == NO_SOURCE && began.elapsed() >= TIME_TO_WAKE {
                break;
            }
            pause().await;
        }
        Ok(None)
    }

    async fn store_new(&mut self, changes: &[Change]) -> Result<(), ExecutorError> {
        for Change { name, new, .. } in changes {
            self.store(name, new).await?;
        }
        Ok(())
    }

    async fn store_old(&mut self, changes: &[Change]) -> Result<(), ExecutorError> {
        self.is_reloaded = false;
        for Change { name, old, .. } in changes {
            match old {
                Some(old) => self.store(name, old).await?,
                None => {
                    self.connection
                        .execute(&format!("ALTER SYSTEM RESET {name}"))
                        .await?
                }
            }
        }
        Ok(())
    }
}

/// Whether a row of [`RECEIVER`] shows a stream from a sender.
fn streams(receiver: &Row) -> bool {
    (State(receiver).source()).is_some_and(|sender| sender.receiving && !sender.host.is_empty())
}
