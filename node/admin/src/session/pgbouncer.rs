//! PgBouncer's console: PAUSE, RESUME, RECONNECT, WAIT_CLOSE and RELOAD, each for the whole cluster.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorumsql_errors::NodeError;
use quorumsql_sql::{Done, Face, SqlError, StatementResult};
use quorumsql_store::pauses;

use super::transaction::AfterCommit;
use super::{AdminSession, done};
use crate::error::handler_error;
use crate::parse::{self, Command, ConsoleCommand, CopyCommand};
use crate::pgbouncer::local::Drain;
use crate::pgbouncer::members::{Request, ask_all};
use crate::pgbouncer::settings::Settings;

/// How long to wait for a member that does not confirm a command.
const PATIENCE: Duration = Duration::from_secs(5);
/// The interval at which PAUSE polls the members.
const POLL: Duration = Duration::from_millis(50);
/// The interval at which WAIT_CLOSE polls. Each poll makes every member list its sessions.
const CLOSE_POLL: Duration = Duration::from_millis(200);
/// The modules that RELOAD loads.
const MODULES: [&str; 4] = [
    "PGSQL SERVERS",
    "PGSQL USERS",
    "PGSQL QUERY RULES",
    "PGSQL VARIABLES",
];

impl AdminSession {
    /// Parses a statement. The session's port and database decide whether console commands are
    /// recognised.
    pub(super) fn parse(&self, sql: &str) -> Command {
        let is_in_console = self.login.database == parse::pgbouncer::CONSOLE;
        let console =
            (self.login.face == Face::Pgsql).then(|| parse::pgbouncer::parse(sql, is_in_console));
        console.flatten().unwrap_or_else(|| parse::parse(sql))
    }

    pub(super) async fn console(
        &mut self,
        command: ConsoleCommand,
    ) -> Result<StatementResult, SqlError> {
        if !matches!(command, ConsoleCommand::Show(_) | ConsoleCommand::Help) {
            self.refuse_in_transaction()?;
        }
        match command {
            ConsoleCommand::Show(list) => {
                let rows = crate::pgbouncer::show(&self.context, list).await?;
                rows.notices.iter().for_each(|note| self.warn(note.clone()));
                return Ok(StatementResult::Rows(rows));
            }
            ConsoleCommand::Help => {
                return Ok(done(Done {
                    notice: Some(("Console usage", parse::pgbouncer::USAGE)),
                    ..Done::default()
                }));
            }
            ConsoleCommand::WaitClose(database) => {
                self.wait_close(database).await?;
                self.warn_of_absent_satellites();
            }
            ConsoleCommand::Pause(database) => self.pause(database).await?,
            ConsoleCommand::Resume(database) => self.resume(database).await?,
            ConsoleCommand::Reconnect(database) => {
                self.check_database(database.as_deref()).await?;
                self.tell_all(
                    &Request::Reconnect(database),
                    "it may keep its server connections",
                )
                .await;
            }
            ConsoleCommand::Reload => self.reload().await?,
        }
        Ok(done(Done::default()))
    }

    async fn pause(&mut self, database: Option<String>) -> Result<(), SqlError> {
        self.check_database(database.as_deref()).await?;
        self.submit(pauses::op(database.as_deref(), true)).await?;
        let waiting = self.context.running.wait(self.owner());
        let request = Request::Drain(database.clone());
        let mut confirmed = HashMap::new();
        loop {
            // `lost`: members that have not confirmed in time. `is_awaited`: another member may
            // still confirm.
            let mut lost = Vec::new();
            let mut is_awaited = false;
            let mut in_use = 0;
            for (member, answer) in ask_all::<Drain>(&self.context, &request).await {
                let last = confirmed.entry(member.clone()).or_insert_with(Instant::now);
                let why = match answer.map(|mut answer| answer.rows.pop()) {
                    Ok(Some(drain)) if drain.is_paused => {
                        (*last, in_use) = (Instant::now(), in_use + drain.connections);
                        continue;
                    }
                    Ok(_) => "it has not put the pause in force".to_owned(),
                    Err(silence) => silence.to_string(),
                };
                if !self.is_paused(database.as_deref()).await? {
                    return Err(handler_error(
                        "a RESUME has ended the pause before it was complete",
                    ));
                }
                if last.elapsed() < PATIENCE {
                    is_awaited = true;
                } else {
                    lost.push(format!("{member} ({why})"));
                }
            }
            if in_use == 0 && !is_awaited {
                return lost.is_empty().then_some(()).ok_or_else(|| {
                    handler_error(format!(
                        "not confirmed by {}: a member that runs may still use its servers. The others are paused, until RESUME",
                        lost.join(", ")
                    ))
                });
            }
            if waiting.flag().load(Ordering::Relaxed) {
                let text = format!(
                    "canceled while {in_use} server connections were in use; the pause stays in force until RESUME"
                );
                return Err(SqlError::of(NodeError::Canceled.with(text)));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits until no member has a connection with `close_needed`.
    async fn wait_close(&mut self, database: Option<String>) -> Result<(), SqlError> {
        self.check_database(database.as_deref()).await?;
        let waiting = self.context.running.wait(self.owner());
        let request = Request::Closing(database);
        let mut answered = HashMap::new();
        loop {
            // `lost`: members that have been silent too long. `is_awaited`: another member may
            // still answer.
            let mut lost = Vec::new();
            let mut is_awaited = false;
            let mut open = 0;
            for (member, answer) in ask_all::<usize>(&self.context, &request).await {
                let last = answered.entry(member.clone()).or_insert_with(Instant::now);
                match answer {
                    Ok(counts) => {
                        *last = Instant::now();
                        open += counts.rows.iter().sum::<usize>();
                    }
                    Err(_) if last.elapsed() < PATIENCE => is_awaited = true,
                    Err(why) => lost.push(format!("{member} ({why})")),
                }
            }
            if open == 0 && !is_awaited {
                return lost.is_empty().then_some(()).ok_or_else(|| {
                    handler_error(format!(
                        "not confirmed by {}: a member that runs may still have old server connections. The others have none",
                        lost.join(", ")
                    ))
                });
            }
            if waiting.flag().load(Ordering::Relaxed) {
                let text = format!(
                    "canceled while {open} server connections had close_needed; see SHOW SERVERS"
                );
                return Err(SqlError::of(NodeError::Canceled.with(text)));
            }
            tokio::time::sleep(CLOSE_POLL).await;
        }
    }

    async fn resume(&mut self, database: Option<String>) -> Result<(), SqlError> {
        let mut committed = self.submit(pauses::op(database.as_deref(), false)).await?;
        let left = self.pauses().await?;
        let names: Vec<_> = left
            .iter()
            .map(|name| {
                if name.is_empty() {
                    "all databases"
                } else {
                    name
                }
            })
            .collect();
        let left = (!left.is_empty()).then(|| format!("still paused: {}", names.join(", ")));
        if committed.affected == 0 {
            let text = database.map_or("pooler is not paused".into(), |name| {
                format!("database {name} is not paused")
            });
            let parts: Vec<_> = [text].into_iter().chain(left).collect();
            return Err(console_error(parts.join("; ")));
        }
        left.into_iter().for_each(|left| self.warn(left));
        let after = AfterCommit {
            modules: Vec::new(),
            wait_all: Some(PATIENCE),
        };
        self.after_commit(after, &mut committed).await
    }

    async fn reload(&mut self) -> Result<(), SqlError> {
        let load = CopyCommand {
            comment: "RELOAD".into(),
            wait_all: Some(PATIENCE),
            ..CopyCommand::load(MODULES.into())
        };
        self.copy(load).await?;
        self.tell_all(&Request::ReloadTls, "it may keep its TLS files")
            .await;
        for (member, answer) in ask_all::<String>(&self.context, &Request::ReloadFile).await {
            match answer.map(|answer| answer.rows.into_iter().next()) {
                Ok(None) => {}
                Ok(Some(refusal)) => {
                    return Err(console_error(format!(
                        "{member} has refused its file: {refusal}"
                    )));
                }
                Err(why) => self.warn(format!(
                    "not confirmed by {member} ({why}): a file that it serves may not be in force yet"
                )),
            }
        }
        Ok(())
    }

    /// Sends `request` to all members. Each member that does not confirm gets a warning with the
    /// `consequence`.
    async fn tell_all(&mut self, request: &Request, consequence: &str) {
        for (member, answer) in ask_all::<()>(&self.context, request).await {
            if let Err(why) = answer {
                self.warn(format!("not confirmed by {member} ({why}): {consequence}"));
            }
        }
    }

    /// Refuses or warns of an unknown database, so that a typo does not look like a success.
    async fn check_database(&mut self, database: Option<&str>) -> Result<(), SqlError> {
        let Some(name) = database else {
            return Ok(());
        };
        let drains = ask_all::<Drain>(&self.context, &Request::Drain(Some(name.into()))).await;
        let settings = Settings::read(&self.context).await?;
        let mut answers = drains
            .iter()
            .flat_map(|(_, answer)| answer)
            .flat_map(|answer| &answer.rows);
        if !settings.databases.contains_key(name) && !answers.any(|drain| drain.is_known) {
            if settings.database(name).is_some_and(|any| !any.is_active) {
                return Err(console_error(format!("no such database: {name}")));
            }
            self.warn(format!(
                "no node has had a connection to a database named {name}"
            ));
        }
        Ok(())
    }

    async fn is_paused(&self, database: Option<&str>) -> Result<bool, SqlError> {
        Ok(self
            .pauses()
            .await?
            .iter()
            .any(|name| name == database.unwrap_or_default()))
    }

    /// The names of the paused databases; an empty name = all databases.
    async fn pauses(&self) -> Result<Vec<String>, SqlError> {
        let names = self.context.read(None, |_, tables| {
            let mut rows =
                tables.prepare("SELECT name FROM main.node_overrides WHERE node_id = ?1")?;
            let names = rows.query_map([pauses::ALL_NODES.cast_signed()], |row| row.get(0))?;
            Ok(names.collect::<Result<Vec<String>, _>>()?)
        });
        let names = names.await?;
        Ok(names
            .iter()
            .filter_map(|name| pauses::database(name))
            .map(String::from)
            .collect())
    }
}

/// An error with the SQLSTATE that PgBouncer uses.
fn console_error(text: String) -> SqlError {
    SqlError::of(NodeError::PgbouncerCommand.with(text))
}
