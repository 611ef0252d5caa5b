//! The operations that change a PostgreSQL server.

use std::collections::BTreeSet;

use quorumsql_config::ServerAddress;
use quorumsql_topology::Position;
use quorumsql_wire::sql::quote;

use super::Pgsql;
use super::passwords::{self, Choice};
use super::settings::{self, NOBODY, PENDING, any_of, standby_name};
use crate::connection::pause;
use crate::error::ExecutorError;
use crate::refusal::Refusal;

pub(super) const CONNINFO: &str = "primary_conninfo";
pub(super) const STANDBY_NAMES: &str = "synchronous_standby_names";

/// The time of this session's last reload, in a format that no setting affects.
const LOADED: &str = "extract(epoch FROM pg_conf_load_time()) AS loaded";

/// Returns a row while the checkpointer is in one of the two waits before which it reads the
/// configuration.
const CHECKPOINTER_RESTS: &str = "SELECT 1 FROM pg_stat_activity \
    WHERE backend_type = 'checkpointer' \
    AND wait_event IN ('CheckpointerMain', 'CheckpointWriteDelay')";

/// Prompts a reply from the standbys. A commit that a standby had flushed before being listed
/// completes only at the standby's next reply, which an idle standby sends every ten seconds. An
/// empty transaction causes a reply, and does not wait.
const NUDGE: &str = "SELECT pg_current_xact_id() \
    WHERE EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')";

type Ackers = BTreeSet<ServerAddress>;

impl Pgsql {
    /// Returns when every process of the server has been told to read the configuration files.
    pub(super) async fn reload_if_due(&mut self) -> Result<(), ExecutorError> {
        if self.is_reloaded {
            return Ok(());
        }
        // The postmaster signals its children one by one. When this session gets the second signal,
        // all children have the first.
        let reload = format!("SELECT {LOADED}, pg_reload_conf()");
        let look = format!("SELECT {LOADED}");
        for _ in 0..2 {
            let before = self.connection.row(&reload).await?;
            while self.connection.row(&look).await?.get("loaded") == before.get("loaded") {
                pause().await;
            }
        }
        self.is_reloaded = true;
        Ok(())
    }

    pub(super) async fn setting(&mut self, name: &str) -> Result<String, ExecutorError> {
        let row = self.connection.row(&format!("SHOW {name}")).await?;
        Ok(row.required(name)?.into())
    }

    /// Writes a setting, which the next reload puts in force.
    pub(super) async fn store(&mut self, name: &str, value: &str) -> Result<(), ExecutorError> {
        let title = format!("ALTER SYSTEM SET {name}");
        let sql = format!("{title} = {}", quote::pgsql_string(value));
        self.is_reloaded = false;
        if name == CONNINFO && passwords::has_password(value, &self.login.account) {
            self.secrets.of(&self.login.account).was_exposed = true;
        }
        let password = self.login.account.password.text().unwrap_or_default();
        (self.connection.execute_secret(&title, &sql, password)).await
    }

    /// Changes the settings that differ, and puts them in force.
    pub(super) async fn set(&mut self, settings: &[(&str, &str)]) -> Result<(), ExecutorError> {
        let mut changed = Vec::new();
        for &(name, value) in settings {
            if self.setting(name).await? != value {
                self.store(name, value).await?;
                changed.push((name, value));
            }
        }
        for (name, value) in changed {
            self.reload_if_due().await?;
            if self.setting(name).await? != value {
                return Err(ExecutorError::IneffectiveSetting(name.into()));
            }
        }
        Ok(())
    }

    async fn await_row(&mut self, sql: &str) -> Result<(), ExecutorError> {
        while self.connection.rows(sql).await?.is_empty() {
            pause().await;
        }
        Ok(())
    }

    pub(super) async fn await_position(
        &mut self,
        position: &Position,
    ) -> Result<(), ExecutorError> {
        let wanted = lsn(position)?;
        while self.progress().await?.applied < wanted {
            pause().await;
        }
        Ok(())
    }

    pub(super) async fn require(&mut self, ackers: Option<&Ackers>) -> Result<(), ExecutorError> {
        self.require_with(ackers, &[]).await
    }

    /// Makes commits wait for `ackers`, and changes the settings `others` with the same reload.
    async fn require_with(
        &mut self,
        ackers: Option<&Ackers>,
        others: &[(&str, &str)],
    ) -> Result<(), ExecutorError> {
        let Some(ackers) = ackers else {
            return self.set(&[others, &[(STANDBY_NAMES, "")]].concat()).await;
        };
        let names: Vec<_> = ackers.iter().map(standby_name).collect();
        // Commits begin to wait only when the checkpointer has seen a list. The marker keeps an
        // inspection from trusting the list before then, even if this session ends.
        let before = self.setting(STANDBY_NAMES).await?;
        if before.is_empty() {
            let marked = any_of(&[&names[..], &[PENDING.into()]].concat());
            self.set(&[(STANDBY_NAMES, &marked)]).await?;
            self.connection.execute("CHECKPOINT").await?;
        } else if before.contains(PENDING) {
            // On a busy server, another checkpoint would miss the deadline as the first did, so
            // only wait.
            self.await_row(CHECKPOINTER_RESTS).await?;
        }
        let list = any_of(&names);
        let settings = [others, &[(STANDBY_NAMES, list.as_str())]].concat();
        self.set(&settings).await?;
        // A WAL sender confirms until it has read the new list.
        self.await_row(&format!(
            "SELECT 1 WHERE NOT EXISTS (SELECT FROM pg_stat_replication \
             WHERE sync_priority > 0 AND lower(application_name) <> ALL ({}))",
            array(&names)
        ))
        .await
    }

    pub(super) async fn promote(&mut self, ackers: Option<&Ackers>) -> Result<(), ExecutorError> {
        let conninfo = self.setting(CONNINFO).await?;
        // A standby that streams from itself keeps that source, because a change would cost another
        // call of the slow archive.
        let kept = if self.is_own(&conninfo) {
            &conninfo
        } else {
            ""
        };
        self.require_with(ackers, &[(CONNINFO, kept)]).await?;
        let promote = "SELECT pg_promote(false) WHERE pg_is_in_recovery()";
        self.connection.execute(promote).await?;
        (self.await_row("SELECT 1 WHERE NOT pg_is_in_recovery()")).await
    }

    pub(super) async fn attach(
        &mut self,
        source: &ServerAddress,
        within: Option<&Position>,
    ) -> Result<(), ExecutorError> {
        let before = self.setting(CONNINFO).await?;
        let Choice { first, fallbacks } = self.choose_source(source).await?;
        let conninfo = self.conninfo_for(source, &before, &first)?;
        if !self.progress().await?.in_recovery {
            return Err(Refusal::IsPrimary.into());
        }
        let present = settings::source_address(&before);
        // A standby that follows the source already may rightly have passed `within`.
        if let Some(within) = within.filter(|_| present.as_ref() != Some(source)) {
            self.set(&[(CONNINFO, "")]).await?;
            let applied = Position::Lsn(self.progress().await?.applied);
            if !within.includes(&applied) {
                return Err(Refusal::ReplayedMore {
                    applied,
                    primary: source.clone(),
                    within: within.clone(),
                }
                .into());
            }
        }
        (self.set(&[(STANDBY_NAMES, NOBODY), (CONNINFO, &conninfo)])).await?;
        // After a restart of its primary, a standby would sleep for `wal_retrieve_retry_interval`.
        self.connection.execute("SELECT pg_reload_conf()").await?;
        let mut tried = first;
        for fallback in fallbacks {
            if !self.fails_to_log_in(source).await? {
                break;
            }
            self.note_failed_source(&tried);
            let conninfo = self.conninfo_for(source, &before, &fallback)?;
            self.set(&[(CONNINFO, &conninfo)]).await?;
            tried = fallback;
        }
        Ok(())
    }

    /// Backups and `pg_receivewal` replay nothing, and logical consumers have a database, so they stay.
    pub(super) async fn disconnect_others(
        &mut self,
        kept: &BTreeSet<ServerAddress>,
    ) -> Result<(), ExecutorError> {
        let names: Vec<_> = kept.iter().map(standby_name).collect();
        let others = format!(
            "SELECT pid FROM pg_stat_replication AS r JOIN pg_stat_activity USING (pid) \
             WHERE datid IS NULL AND replay_lsn IS NOT NULL AND r.application_name <> ALL ({})",
            array(&names)
        );
        for row in self.connection.rows(&others).await? {
            let end = format!("SELECT pg_terminate_backend({})", row.number::<u32>("pid")?);
            self.connection.rows_if_allowed(&end).await?;
        }
        Ok(())
    }

    pub(super) async fn barrier(&mut self, ackers: &Ackers) -> Result<(), ExecutorError> {
        let progress = self.progress().await?;
        if progress.in_recovery || self.setting(STANDBY_NAMES).await?.is_empty() {
            return Err(Refusal::WaitsForNoStandby.into());
        }
        if ackers.is_empty() {
            return Err(Refusal::NoStandby.into());
        }
        self.connection.execute(NUDGE).await?;
        let names: Vec<_> = ackers.iter().map(standby_name).collect();
        self.await_row(&format!(
            "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'quorum' \
             AND application_name = ANY ({}) AND flush_lsn >= '{}'",
            array(&names),
            Position::Lsn(progress.applied)
        ))
        .await
    }
}

fn lsn(position: &Position) -> Result<u64, ExecutorError> {
    match position {
        Position::Lsn(lsn) => Ok(*lsn),
        other => Err(Refusal::NoLsn(other.clone()).into()),
    }
}

/// Formats the names of standbys as an SQL array. The names consist of letters, digits and
/// underscores, and need no quoting.
fn array(names: &[String]) -> String {
    format!("'{{{}}}'::text[]", names.join(","))
}
