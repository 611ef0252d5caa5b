//! Gives a working replica the executor's account and settings, if it can stream with them.
//!
//! A replica's password cannot be read, and so could not be put back. The settings are therefore
//! tried on a second channel, which applies nothing. The replica's own channel rests meanwhile,
//! because a source serves one connection for each replica. While the second channel exists, a new
//! session knows that a trial was interrupted.

use std::time::Instant;

use quorumsql_config::ServerAddress;
use quorumsql_wire::sql::quote;

use super::dialect::Dialect;
use super::inspection::Channel;
use super::{Mysql, connection_settings};
use crate::connection::pause;
use crate::error::ExecutorError;
use crate::refusal::Refusal;
use crate::server::TRIAL_TIME;

/// The name of the second channel.
pub(super) const TRIAL: &str = "quorumsql_trial";

/// MariaDB refuses two channels to one address, so the host of a resting channel has this suffix,
/// which no resolver knows.
const PARKED: &str = ".quorumsql.invalid";

impl Mysql {
    pub(super) async fn take_over(&mut self, source: &ServerAddress) -> Result<(), ExecutorError> {
        let outcome = self.try_out(source).await;
        self.remove_trial().await?;
        let outcome = match outcome {
            Ok(()) => self.attach(source, false, None).await,
            failure => failure,
        };
        if outcome.is_err() {
            self.connection.execute("START REPLICA").await?;
        }
        // The next replica's turn comes when this one works again.
        let refusal = self.await_stream("").await?;
        outcome.and(refusal.map_or(Ok(()), |why| Err(Refusal::NoStream(why).into())))
    }

    /// Puts the replica back if an earlier session has ended in a trial.
    pub(super) async fn end_interrupted_trial(&mut self) -> Result<(), ExecutorError> {
        // The inspection reports a missing privilege.
        let channels = self.all_channels().await.unwrap_or_default();
        let is_trace = |channel: &Channel| {
            channel.name() == TRIAL || channel.0.text("source_host").ends_with(PARKED)
        };
        if channels.iter().any(is_trace) {
            self.remove_trial().await?;
            self.connection.execute("START REPLICA").await?;
        }
        Ok(())
    }

    async fn try_out(&mut self, source: &ServerAddress) -> Result<(), ExecutorError> {
        let own = self.channel().await?.ok_or(ExecutorError::NoRow)?;
        let dialect = self.dialect;
        let title = self.dialect.change_source_title();
        let account = &self.login.account;
        let options = &self.login.replication_options;
        let change = dialect.change_source(source, account, options, true)?;
        let host = dialect.variable("source_host");
        let settings = connection_settings::copied(&own, dialect);
        self.on_trial(&format!("{title} {host} = 'trial{PARKED}', {settings}"))
            .await?;
        self.stop_io_thread().await?;
        if dialect == Dialect::Mariadb {
            self.rename_source(&format!("{}{PARKED}", own.0.text("source_host")))
                .await?;
            let applied = self.positions(None).await?.applied;
            self.resume_at(&applied).await?;
        }
        self.send_password(&for_trial(&change)).await?;
        self.on_trial("START REPLICA IO_THREAD").await?;
        let refusal = self.await_stream(TRIAL).await?;
        refusal.map_or(Ok(()), |why| Err(ExecutorError::PutBack(why)))
    }

    /// Waits until the source has accepted a channel's login and position, or returns why not.
    async fn await_stream(&mut self, name: &str) -> Result<Option<String>, ExecutorError> {
        let began = Instant::now();
        while began.elapsed() < TRIAL_TIME {
            let channel = self
                .all_channels()
                .await?
                .into_iter()
                .find(|channel| channel.name() == name);
            let channel = channel.ok_or(ExecutorError::NoRow)?;
            let link = channel.source();
            if link.error.is_some()
                || link.is_receiving && !channel.0.text("source_log_file").is_empty()
            {
                return Ok(link.error);
            }
            pause().await;
        }
        Ok(Some("the source does not answer it".into()))
    }

    async fn remove_trial(&mut self) -> Result<(), ExecutorError> {
        if self
            .all_channels()
            .await?
            .iter()
            .any(|channel| channel.name() == TRIAL)
        {
            self.on_trial("STOP REPLICA").await?;
            self.on_trial("RESET REPLICA ALL").await?;
        }
        let own = self.channel().await?;
        match own
            .as_ref()
            .and_then(|own| own.0.text("source_host").strip_suffix(PARKED))
        {
            Some(host) => self.rename_source(host).await,
            None => Ok(()),
        }
    }

    /// Stops MariaDB's own channel, and changes its host. A new host would reset the position of a
    /// replica without GTIDs.
    async fn rename_source(&mut self, host: &str) -> Result<(), ExecutorError> {
        self.stop_replica().await?;
        let own = self.channel().await?.ok_or(ExecutorError::NoRow)?;
        let mut sql = format!("CHANGE MASTER TO MASTER_HOST = {}", quote::string(host));
        if !own.uses_gtids() {
            let file = quote::string(own.0.text("relay_source_log_file"));
            let offset: u64 = own.0.number("exec_source_log_pos")?;
            sql += &format!(", MASTER_LOG_FILE = {file}, MASTER_LOG_POS = {offset}");
        }
        self.connection.execute(&sql).await
    }

    async fn on_trial(&mut self, statement: &str) -> Result<(), ExecutorError> {
        self.connection.execute(&for_trial(statement)).await
    }
}

fn for_trial(statement: &str) -> String {
    format!("{statement} FOR CHANNEL '{TRIAL}'")
}
