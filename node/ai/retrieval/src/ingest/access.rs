//! Checks that the target's account may still read what the index holds, and hides the source on
//! all nodes while it may not.
//!
//! The verdict has a task and a feed of its own, so that it waits neither for a long pass nor for a
//! store. Only a server's answer or the loss of the login changes the verdict: an outage, a restart
//! or a new leader does not.

use std::sync::Arc;
use std::time::Duration;

use quorumsql_ai_sql::connection::Connection;
use quorumsql_ai_tool::first_chars;
use quorumsql_errors::ServerErrorKind;
use quorumsql_proto::ai::access_client::AccessClient;
use quorumsql_proto::ai::{AccessAnswer, AccessRequest, Target};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::{Cursor, Definition, IngestError, State, Status, table};
use crate::config::ReaderError;
use crate::context::RagContext;
use crate::replica::{self, AccessRecord};

/// The longest pause between two checks, normally and while the source is hidden.
const PAUSE: Duration = Duration::from_secs(15);
const PAUSE_WHILE_HIDDEN: Duration = Duration::from_secs(5);
/// A pass that begins within this time after a check needs no check of its own.
const FRESH_TIME: Duration = Duration::from_secs(1);
/// The most statements in a record: one for each definition since the last complete pass.
const MAX_STATEMENTS: usize = 16;
const MAX_REASON_CHARS: usize = 400;
/// Used in place of the server's address if a pooled connection has answered.
const POOL: &str = "a pooled connection";
const POOL_TIME: Duration = Duration::from_secs(10);

/// The servers' answer to one statement, from the best to the worst.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Verdict {
    Granted,
    /// No server has answered, or only with an error that says nothing about rights.
    Unknown,
    /// The table or a column is not found. PostgreSQL also reports a revoked schema this way.
    Missing(String),
    Denied(String),
}

impl Verdict {
    fn of_answer(answer: &AccessAnswer) -> Self {
        let reason = format!("{}: {}", answer.address, answer.message);
        let reason = first_chars(&reason, MAX_REASON_CHARS);
        use ServerErrorKind::*;
        match kind_of(answer) {
            _ if answer.sqlstate.is_empty() => Self::Granted,
            kind if kind.is_account_unusable() || kind.is_privilege_missing() => {
                Self::Denied(reason)
            }
            InvalidDefiner => Self::Denied(reason),
            UnknownDatabase | NoDatabaseSelected | UnknownTable | UnknownColumn
            | UnknownFunction => Self::Missing(reason),
            _ => Self::Unknown,
        }
    }

    /// One server's denial counts, since a replica may not have the REVOKE yet.
    fn of(answers: &[AccessAnswer]) -> Self {
        let all = || answers.iter().map(Self::of_answer);
        match all().max().unwrap_or(Self::Unknown) {
            denied @ Self::Denied(_) => denied,
            _ if all().any(|verdict| verdict == Self::Granted) => Self::Granted,
            worst => worst,
        }
    }
}

/// The result of the last check.
#[derive(Clone, Default)]
struct Outcome {
    /// Why the source is hidden; empty if it is not.
    denial: String,
    /// Whether the source's current definition is denied, not only a former one.
    stops_reading: bool,
    /// Why the verdict is not stored, and so has no effect on searches; empty if it is.
    failure: String,
}

/// One source's access check.
pub(super) struct Access {
    rag: Arc<RagContext>,
    definition: Arc<Definition>,
    /// The end of the last check. Locked during a check.
    checked_at: Mutex<Option<Instant>>,
    outcome: parking_lot::Mutex<Outcome>,
}

impl Access {
    pub(super) fn new(rag: Arc<RagContext>, definition: Arc<Definition>) -> Self {
        Self {
            rag,
            definition,
            checked_at: Mutex::default(),
            outcome: parking_lot::Mutex::default(),
        }
    }

    pub(super) async fn run(self: Arc<Self>) {
        let refresh = self.definition.source.refresh.unwrap_or(PAUSE);
        loop {
            self.check(FRESH_TIME).await;
            let longest = if self.is_hidden() {
                PAUSE_WHILE_HIDDEN
            } else {
                PAUSE
            };
            sleep(refresh.min(longest)).await;
        }
    }

    pub(super) fn is_hidden(&self) -> bool {
        !self.outcome.lock().denial.is_empty()
    }

    /// Checks before a pass. A denied source leaves the retries to [`Self::run`].
    pub(super) async fn check_for_pass(&self) {
        if self.admit().is_ok() {
            self.check(FRESH_TIME).await;
        }
    }

    /// Fails while the account is denied. Ingest must stop then, although pooled connections might
    /// still read.
    pub(super) fn admit(&self) -> Result<(), IngestError> {
        let outcome = self.outcome.lock();
        if outcome.stops_reading && outcome.denial.is_empty() {
            return Err(IngestError::Source(outcome.failure.clone()));
        }
        if outcome.stops_reading {
            return Err(IngestError::Denied(outcome.denial.clone()));
        }
        Ok(())
    }

    /// Adds a denial, or the failure to store a verdict, to the source's status.
    pub(super) fn report(&self, status: &mut Status) {
        let outcome = self.outcome.lock().clone();
        if !status.last_error.contains(&outcome.failure) {
            status.last_error = match status.last_error.as_str() {
                "" => outcome.failure,
                other => format!("{}; {other}", outcome.failure),
            };
            status.state = State::Failed;
        }
        if outcome.denial.is_empty() {
            return;
        }
        let denial = IngestError::Denied(outcome.denial).to_string();
        status.last_error = if outcome.stops_reading || status.last_error.is_empty() {
            denial
        } else {
            format!("{denial}; {}", status.last_error)
        };
        status.state = State::Failed;
    }

    /// Asks the servers and commits the verdict, unless the last check is younger than `max_age`.
    pub(super) async fn check(&self, max_age: Duration) {
        let mut checked_at = self.checked_at.lock().await;
        if checked_at.is_some_and(|at| at.elapsed() < max_age) {
            return;
        }
        if let Err(error) = self.update().await {
            let source = &self.definition.source.name;
            tracing::warn!(source, %error, "the result of an access check cannot be stored");
        }
        *checked_at = Some(Instant::now());
    }

    async fn update(&self) -> Result<(), replica::Error> {
        let source = &self.definition.source;
        let replica = &self.rag.replica;
        let (stored, head) = replica.access(source.id).await?;
        let cursor = Cursor::decode(&head.unwrap_or_default().cursor);
        let mut record = stored.clone();
        let stops_reading = match &self.definition.reader {
            Ok(target) => self.check_statements(target, &cursor, &mut record).await,
            Err(ReaderError::Outage(_)) => false,
            Err(_) if !cursor.has_begun() => false,
            Err(ReaderError::Unusable(reason)) => {
                record.denial = first_chars(reason, MAX_REASON_CHARS);
                true
            }
        };
        if stops_reading {
            self.rag.accounts.suspect(&source.target_id);
        }
        let mut written = Ok(());
        if record != stored {
            written = replica.set_access(source.id, &record).await;
        }
        if written.is_ok() && record.denial != stored.denial {
            match record.denial.as_str() {
                "" => tracing::info!(source = source.name, "the documents are shown again"),
                reason => tracing::warn!(source = source.name, reason, "the documents are hidden"),
            }
        }
        let failure = match &written {
            Ok(()) => String::new(),
            Err(error) if stored.denial.is_empty() && !record.denial.is_empty() => format!(
                "the documents can still be found, because a denial cannot be stored: {error}; {}",
                record.denial
            ),
            Err(error) => format!("the result of an access check cannot be stored: {error}"),
        };
        *self.outcome.lock() = Outcome {
            denial: if written.is_ok() {
                record.denial
            } else {
                stored.denial
            },
            failure,
            stops_reading,
        };
        written
    }

    /// Brings `record` up to date. Returns whether the present definition is denied.
    async fn check_statements(
        &self,
        target: &Target,
        cursor: &Cursor,
        record: &mut AccessRecord,
    ) -> bool {
        let mut worst = Verdict::Granted;
        let mut is_denied = false;
        let present = table::description(&self.definition.source, target).ok();
        if let Some(sql) = &present {
            if self.definition.has_read_all(cursor) {
                record.statements = vec![sql.clone()];
            }
            let is_new = !record.statements.contains(sql);
            worst = match self.ask(target, sql, &record.denial).await {
                // The documents come from an older build, which recorded no statement that could
                // vouch for them.
                missing @ Verdict::Missing(_)
                    if record.statements.is_empty() && cursor.has_begun() =>
                {
                    missing
                }
                // A misspelt name in a new definition says nothing about the indexed rows.
                Verdict::Missing(_) if is_new && record.statements.is_empty() => Verdict::Unknown,
                Verdict::Missing(_) if is_new => Verdict::Granted,
                Verdict::Granted if is_new => {
                    record.statements.truncate(MAX_STATEMENTS - 1);
                    record.statements.push(sql.clone());
                    Verdict::Granted
                }
                verdict => verdict,
            };
            is_denied = worst > Verdict::Unknown;
        } else if record.statements.is_empty() {
            return false;
        }
        for sql in &record.statements {
            if worst <= Verdict::Unknown && present.as_ref() != Some(sql) {
                worst = worst.max(self.ask(target, sql, &record.denial).await);
            }
        }
        match worst {
            Verdict::Granted => record.denial.clear(),
            Verdict::Unknown => {}
            Verdict::Missing(reason) | Verdict::Denied(reason) => record.denial = reason,
        }
        is_denied
    }

    async fn ask(&self, target: &Target, sql: &str, denial: &str) -> Verdict {
        let request = AccessRequest {
            target_id: target.id.clone(),
            protocol: target.protocol,
            sql: sql.into(),
        };
        let answers = AccessClient::new(self.rag.channel.clone())
            .check(request)
            .await;
        let answers = answers
            .map(|all| all.into_inner().answers)
            .unwrap_or_default();
        match Verdict::of(&answers) {
            Verdict::Unknown if answers.iter().any(is_full) => match ask_pool(target, sql).await {
                // A pooled connection keeps working after an account is locked, so its success
                // lifts only denials that came from the pool.
                Verdict::Granted if !denial.is_empty() && !denial.starts_with(POOL) => {
                    Verdict::Unknown
                }
                verdict => verdict,
            },
            verdict => verdict,
        }
    }
}

/// Whether the server or the account has no room for another connection.
fn is_full(answer: &AccessAnswer) -> bool {
    kind_of(answer).is_connection_limit()
}

fn kind_of(answer: &AccessAnswer) -> ServerErrorKind {
    let number = answer.errno.try_into().unwrap_or(u16::MAX);
    ServerErrorKind::of(number, answer.sqlstate.as_bytes())
}

async fn ask_pool(target: &Target, sql: &str) -> Verdict {
    let page = async {
        Connection::open(target, None, POOL_TIME)
            .await?
            .page(sql)
            .await
    };
    let Err(error) = page.await else {
        return Verdict::Granted;
    };

    Verdict::of_answer(&AccessAnswer {
        address: POOL.into(),
        errno: error.errno().unwrap_or(0) as u32,
        sqlstate: error.sqlstate().unwrap_or("HY000").into(),
        message: error.message.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_denial_counts_and_an_outage_decides_nothing() {
        let verdict = |errors: &[(u32, &str)]| {
            let answer = |(errno, sqlstate): &(u32, &str)| AccessAnswer {
                address: "db".into(),
                errno: *errno,
                sqlstate: (*sqlstate).into(),
                message: "no".into(),
            };
            Verdict::of(&errors.iter().map(answer).collect::<Vec<_>>())
        };
        let granted = (0, "");
        let locked = (4151, "HY000");
        let missing = (0, "42P01");
        let full = (1040, "08004");
        let starting = (0, "57P03");
        assert_eq!(
            verdict(&[granted, locked]),
            Verdict::Denied("db: no".into())
        );
        assert_eq!(
            verdict(&[missing, starting]),
            Verdict::Missing("db: no".into())
        );
        assert_eq!(verdict(&[granted, missing, full]), Verdict::Granted);
        assert_eq!(verdict(&[full, starting]), Verdict::Unknown);
        assert_eq!(verdict(&[]), Verdict::Unknown);
    }
}
