//! The operations that change a MySQL or MariaDB server.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorumsql_config::ServerAddress;
use quorumsql_topology::Position;
use quorumsql_topology::promotion::Backlog;
use quorumsql_topology::status::gtids::{self, Gtids};
use quorumsql_wire::sql::quote;

use super::dialect::Dialect;
use super::inspection::{Channel, PROTECTING, REPLICA_FLAG, SOURCE_FLAG, TIMEOUT};
use super::{FOR_EVER, Mysql};
use crate::connection::pause;
use crate::error::ExecutorError;
use crate::refusal::Refusal;

/// How long a promotion tries to roll back a partial transaction with the help of one synchronous
/// replica.
const ROLLBACK_PATIENCE: Duration = Duration::from_millis(700);

const START_APPLIER: &str = "START REPLICA SQL_THREAD";

impl Mysql {
    /// Sets global variables in the given order.
    async fn set(&mut self, variables: &[(&str, &str)]) -> Result<(), ExecutorError> {
        let assignment = |&(name, value): &(&str, &str)| {
            format!("GLOBAL {} = {value}", self.dialect.variable(name))
        };
        let assignments: Vec<_> = variables.iter().map(assignment).collect();
        let sql = format!("SET {}", assignments.join(", "));
        self.connection.execute(&sql).await
    }

    pub(super) async fn stop_io_thread(&mut self) -> Result<(), ExecutorError> {
        if self.dialect == Dialect::Mariadb {
            // A stopping IO thread opens a new connection to its source, and a silent source would
            // hold that up.
            (self.set(&[("rpl_semi_sync_replica_kill_conn_timeout", "1")])).await?;
        }
        self.connection.execute("STOP REPLICA IO_THREAD").await
    }

    async fn change_source(
        &mut self,
        source: &ServerAddress,
        turns_on_gtids: bool,
    ) -> Result<(), ExecutorError> {
        let account = &self.login.account;
        let options = &self.login.replication_options;
        let sql = (self.dialect).change_source(source, account, options, turns_on_gtids)?;
        self.send_password(&sql).await
    }

    /// Runs a change of the source that has the password. MySQL masks the password in its logs.
    /// MariaDB does not, and only an account with `SUPER` can keep a statement out of the general log.
    pub(super) async fn send_password(&mut self, sql: &str) -> Result<(), ExecutorError> {
        let account = &self.login.account;
        if self.dialect == Dialect::Mariadb {
            self.connection
                .execute("SET SESSION slow_query_log = 0")
                .await?;
            let logs = "SELECT 1 FROM DUAL WHERE @@general_log AND NOT @@sql_log_off";
            if !self.connection.rows(logs).await?.is_empty() {
                self.connection
                    .rows_if_allowed("SET SESSION sql_log_off = 1")
                    .await?;
                let is_logged = !self.connection.rows(logs).await?.is_empty();
                self.secrets.of(account).was_exposed |= is_logged;
            }
        }
        let title = self.dialect.change_source_title();
        let password = account.password.text().unwrap_or_default();
        self.connection.execute_secret(title, sql, password).await
    }

    /// Makes the server read-only. Semi-sync is never turned off to speed this up, because the
    /// clients of waiting commits would then be told of success.
    pub(super) async fn stop_writes(&mut self) -> Result<(), ExecutorError> {
        let variable = match self.dialect {
            Dialect::Mysql => "super_read_only",
            Dialect::Mariadb => "read_only",
        };
        // A waiting commit makes this statement fail after lock_wait_timeout, unless the server is
        // read-only already.
        let result = self.set(&[(variable, "1")]).await;
        if self.status().await?.commits_wait() {
            let met_lock = result.is_err_and(|error| error.is_lock_conflict());
            return Err(ExecutorError::CommitWaits { met_lock });
        }
        result
    }

    /// MariaDB drops its relay log when a thread starts while both are stopped.
    pub(super) async fn start_applier(&mut self) -> Result<(), ExecutorError> {
        let channel = self.channel().await?;
        if channel.is_some_and(|channel| channel.io_runs() && !channel.sql_runs()) {
            self.connection.execute(START_APPLIER).await?;
        }
        Ok(())
    }

    pub(super) async fn revoke(&mut self) -> Result<(), ExecutorError> {
        let Some(channel) = self.channel().await? else {
            return Ok(());
        };
        if self.dialect == Dialect::Mariadb && !channel.sql_runs() {
            self.start_applier().await?;
        }
        self.stop_io_thread().await?;
        if self.dialect == Dialect::Mysql && !channel.sql_runs() {
            self.connection.execute(START_APPLIER).await?;
        }
        Ok(())
    }

    pub(super) async fn await_position(
        &mut self,
        position: &Position,
    ) -> Result<(), ExecutorError> {
        loop {
            let channel = self.channel().await?;
            let applied = self.positions(channel.as_ref()).await?.applied;
            if applied.contains(position) {
                return Ok(());
            }
            if !channel.as_ref().is_some_and(Channel::sql_runs) {
                return Err(Refusal::ApplierStopped(applied).into());
            }
            pause().await;
        }
    }

    /// Turns the wait for a replica on or off. The timeout is set in both cases, because an
    /// inspection recognises a restart by the missing timeout.
    pub(super) async fn require(&mut self, waits: bool) -> Result<(), ExecutorError> {
        let mut variables = PROTECTING.to_vec();
        if self.dialect == Dialect::Mariadb {
            variables.retain(|(name, _)| !name.ends_with("_count"));
        }
        // After a timeout the flag is on and no commit waits, until the flag is set anew.
        if !waits || !self.status().await?.is_waiting() {
            variables.push((SOURCE_FLAG, "0"));
        }
        if waits {
            variables.push((SOURCE_FLAG, "1"));
        }
        self.set(&variables).await
    }

    pub(super) async fn promote(
        &mut self,
        ackers: Option<&BTreeSet<ServerAddress>>,
    ) -> Result<(), ExecutorError> {
        // From here on, an inspection can recognise a restart.
        self.set(&[(TIMEOUT, FOR_EVER)]).await?;
        if let Some(channel) = self.channel().await? {
            if self.dialect == Dialect::Mysql && channel.sql_runs() {
                for acker in ackers.into_iter().flatten() {
                    self.roll_back_partial_transaction(acker).await?;
                }
            }
            self.stop_io_thread().await?;
            self.stop_replica().await?;
            self.connection.execute("RESET REPLICA ALL").await?;
        }
        if self.dialect == Dialect::Mariadb {
            self.continue_sequence().await?;
        }
        self.set(&[(REPLICA_FLAG, "0")]).await?;
        self.require(ackers.is_some()).await?;
        self.set(&[("read_only", "0")]).await
    }

    /// A MariaDB that has logged nothing since `RESET MASTER`, the remedy for errant transactions,
    /// numbers its commits from 1 again. Its replicas would refuse them as out of order.
    async fn continue_sequence(&mut self) -> Result<(), ExecutorError> {
        let row = self.connection.row(gtids::MARIADB).await?;
        let logged = Gtids(&row).logged().unwrap_or_default();
        let applied = Gtids(&row).replicated().unwrap_or_default();
        if !logged.is_empty() || applied.is_empty() {
            return Ok(());
        }
        let applied = quote::string(applied);
        self.set(&[("gtid_binlog_state", &applied)]).await
    }

    /// Rolls back a transaction that arrived only in part. MySQL's `STOP REPLICA` would wait a
    /// minute for the rest (bug 96400), but the applier rolls back as soon as any source greets it.
    /// The rules name only those replicas for that which have nothing that this server lacks.
    async fn roll_back_partial_transaction(
        &mut self,
        acker: &ServerAddress,
    ) -> Result<(), ExecutorError> {
        if !self.owns_transaction().await? {
            return Ok(());
        }
        self.stop_io_thread().await?;
        self.change_source(acker, false).await?;
        self.connection.execute("START REPLICA IO_THREAD").await?;
        let began = Instant::now();
        while began.elapsed() < ROLLBACK_PATIENCE && self.owns_transaction().await? {
            pause().await;
        }
        Ok(())
    }

    async fn owns_transaction(&mut self) -> Result<bool, ExecutorError> {
        let sql = "SELECT @@global.gtid_owned AS owned";
        Ok(!self.connection.row(sql).await?.text("owned").is_empty())
    }

    pub(super) async fn attach(
        &mut self,
        source: &ServerAddress,
        confirms: bool,
        within: Option<&Position>,
    ) -> Result<(), ExecutorError> {
        self.stop_writes().await?;
        let before = self.channel().await?.map(|channel| channel.source());
        let has_source = before.as_ref().is_some_and(|link| link.address == *source);
        let is_acker = has_source && confirms && self.variables(&[]).await?.has_flag();
        let is_well = before
            .as_ref()
            .is_some_and(|link| link.is_running && link.is_receiving);
        if is_acker && is_well && self.status().await?.confirms() {
            return self.set(&[(SOURCE_FLAG, "0")]).await;
        }
        if is_acker {
            // The relay log of a synchronous replica may hold the only copy of acknowledged writes.
            self.revoke().await?;
        } else if before.is_some() {
            self.stop_io_thread().await?;
        }

        let channel = self.channel().await?;
        let mut positions = self.positions(channel.as_ref()).await?;
        let keeps_relay_log = channel.as_ref().is_some_and(|channel| {
            let is_applied = channel.backlog(&positions, self.dialect) == Backlog::Applied;
            let is_wanted = within.map_or(has_source || is_applied, |within| {
                within.includes(&positions.received)
            });
            // MySQL can change its source while the SQL thread runs, which also avoids the wait for
            // a partial transaction. MariaDB cannot.
            let is_needed = self.dialect == Dialect::Mysql || (is_acker && !is_applied);
            channel.sql_runs() && channel.uses_gtids() && (is_acker || is_wanted) && is_needed
        });
        if !keeps_relay_log && channel.is_some() {
            self.stop_replica().await?;
            positions = self.positions(None).await?;
        }
        let applied = positions.applied;
        if let Some(within) = within.filter(|within| !within.includes(&applied)) {
            return Err(Refusal::AppliedMore {
                applied,
                primary: source.clone(),
                within: within.clone(),
            }
            .into());
        }

        self.set(&[(SOURCE_FLAG, "0")]).await?;
        if self.dialect == Dialect::Mysql {
            self.change_source(source, !keeps_relay_log).await?;
        } else if !keeps_relay_log {
            // The source would refuse a position that names an errant transaction.
            let is_slave_pos = |channel: &Channel| channel.0.text("using_gtid") == "Slave_Pos";
            if !(has_source && within.is_none() && channel.as_ref().is_some_and(is_slave_pos)) {
                self.resume_at(&applied).await?;
            }
            self.change_source(source, true).await?;
        }
        // The IO thread reads the flag when it starts.
        let flag = if confirms { "1" } else { "0" };
        self.set(&[(REPLICA_FLAG, flag)]).await?;
        self.connection.execute("START REPLICA").await
    }

    /// Sets the position that MariaDB requests from its source. Setting it rewrites a table, so a
    /// correct position is left alone.
    pub(super) async fn resume_at(&mut self, applied: &Position) -> Result<(), ExecutorError> {
        let row = self.connection.row(gtids::MARIADB).await?;
        let present = Position::GtidList(Gtids(&row).replicated().unwrap_or_default().into());
        if present.includes(applied) {
            return Ok(());
        }
        let position = quote::string(&applied.to_string());
        self.set(&[("gtid_replica_pos", &position)]).await
    }

    pub(super) async fn dismiss(&mut self) -> Result<(), ExecutorError> {
        self.set(&[(REPLICA_FLAG, "0")]).await?;
        if self
            .channel()
            .await?
            .is_some_and(|channel| channel.io_runs())
        {
            self.stop_io_thread().await?;
            self.connection.execute("START REPLICA IO_THREAD").await?;
        }
        Ok(())
    }
}
