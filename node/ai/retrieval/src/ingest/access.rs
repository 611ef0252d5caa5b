//! Hides a source on all nodes while a new login of the target's account may not read it.
//!
//! A search checks its hits on pooled connections, which keep working after an account is locked.
//! Only a login shows that, and a login is too dear for every search. The verdict has a task and a
//! feed of its own, so that it waits neither for a long pass nor for a store. An outage, a restart
//! or a new leader does not change the verdict.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumsql_ai_tool::first_chars;
use quorumsql_errors::ServerErrorKind;
use quorumsql_proto::ai::access_client::AccessClient;
use quorumsql_proto::ai::{AccessAnswer, AccessRequest, Target};
use tokio::time::sleep;

use super::selection::description;
use super::{Cursor, Definition, IngestError, State, Status};
use crate::config::ReaderError;
use crate::context::RagContext;
use crate::replica;

/// The pause between two checks, and the longest pause while the source is hidden.
const PAUSE: Duration = Duration::from_secs(15);
const PAUSE_WHILE_HIDDEN: Duration = Duration::from_secs(5);
const MAX_REASON_CHARS: usize = 400;

/// Whether a server's error means that the account cannot read a table.
pub(crate) fn is_denial(kind: ServerErrorKind) -> bool {
    kind.is_account_unusable()
        || kind.is_privilege_missing()
        || kind == ServerErrorKind::InvalidDefiner
        || is_not_found(kind)
}

/// PostgreSQL also reports a revoked schema as a table that is not found.
fn is_not_found(kind: ServerErrorKind) -> bool {
    use ServerErrorKind::*;
    matches!(
        kind,
        UnknownDatabase | NoDatabaseSelected | UnknownTable | UnknownColumn | UnknownFunction
    )
}

#[derive(PartialEq, Eq, Debug)]
enum Verdict {
    Granted,
    /// No server has answered, or only with an error that says nothing about rights.
    Unknown,
    Denied(String),
}

impl Verdict {
    /// A replica may not have a REVOKE yet, so one server's refusal counts. It may not have a new
    /// table either, so "not found" counts only if no server finds the table.
    fn of(answers: &[AccessAnswer]) -> Self {
        let is_granted = answers.iter().any(|answer| answer.sqlstate.is_empty());
        let denial = answers.iter().find(|answer| {
            let number = answer.errno.try_into().unwrap_or(u16::MAX);
            let kind = ServerErrorKind::of(number, answer.sqlstate.as_bytes());
            is_denial(kind) && !(is_granted && is_not_found(kind))
        });
        match denial {
            Some(answer) => Self::Denied(format!("{}: {}", answer.address, answer.message)),
            None if is_granted => Self::Granted,
            None => Self::Unknown,
        }
    }
}

/// One source's access check.
pub(super) struct Access {
    rag: Arc<RagContext>,
    definition: Arc<Definition>,
    /// Locked during a check.
    turn: tokio::sync::Mutex<()>,
    /// Why the source is hidden; empty if it is not.
    denial: Mutex<String>,
}

impl Access {
    pub(super) fn new(rag: Arc<RagContext>, definition: Arc<Definition>) -> Self {
        Self {
            rag,
            definition,
            turn: tokio::sync::Mutex::default(),
            denial: Mutex::default(),
        }
    }

    pub(super) async fn run(self: Arc<Self>) {
        let refresh = self.definition.source.refresh.unwrap_or(PAUSE);
        loop {
            self.check().await;
            let pause = match self.admit() {
                Ok(()) => PAUSE,
                Err(_) => refresh.min(PAUSE_WHILE_HIDDEN),
            };
            sleep(pause).await;
        }
    }

    /// Fails while the account is denied. Ingest must stop then, although pooled connections might
    /// still read.
    pub(super) fn admit(&self) -> Result<(), IngestError> {
        match self.denial.lock().as_str() {
            "" => Ok(()),
            denial => Err(IngestError::Denied(denial.into())),
        }
    }

    /// Puts a denial into the source's status.
    pub(super) fn report(&self, status: &mut Status) {
        if let Err(denial) = self.admit() {
            status.state = State::Failed;
            status.last_error = denial.to_string();
        }
    }

    /// Asks the servers, and commits the verdict.
    pub(super) async fn check(&self) {
        let _turn = self.turn.lock().await;
        if let Err(error) = self.update().await {
            let source = &self.definition.source.name;
            tracing::warn!(source, %error, "the result of an access check cannot be stored");
        }
    }

    async fn update(&self) -> Result<(), replica::Error> {
        let source = &self.definition.source;
        let replica = &self.rag.replica;
        let (stored, head) = replica.access(source.id).await?;
        let cursor = Cursor::decode(&head.unwrap_or_default().cursor);
        let verdict = match &self.definition.reader {
            // There is nothing to hide yet, and the first pass reports its own errors.
            _ if !cursor.has_begun() => Verdict::Granted,
            Ok(target) => self.ask(target).await,
            Err(ReaderError::Outage(_)) => Verdict::Unknown,
            Err(ReaderError::Unusable(reason)) => Verdict::Denied(reason.clone()),
        };
        let denial = match verdict {
            Verdict::Granted => String::new(),
            Verdict::Unknown => stored.denial.clone(),
            Verdict::Denied(reason) => {
                self.rag.accounts.suspect(&source.target_id);
                first_chars(&reason, MAX_REASON_CHARS)
            }
        };
        self.denial.lock().clone_from(&denial);
        if denial != stored.denial {
            replica.set_denial(source.id, &stored, &denial).await?;
            match denial.as_str() {
                "" => tracing::info!(source = source.name, "the documents are shown again"),
                reason => tracing::warn!(source = source.name, reason, "the documents are hidden"),
            }
        }
        Ok(())
    }

    async fn ask(&self, target: &Target) -> Verdict {
        let Ok(sql) = description(&self.definition.source.as_served(), target) else {
            return Verdict::Unknown;
        };
        let request = AccessRequest {
            target_id: target.id.clone(),
            protocol: target.protocol,
            sql,
        };
        let mut node = AccessClient::new(self.rag.channel.clone());
        let answers = node.check(request).await;
        answers.map_or(Verdict::Unknown, |all| Verdict::of(&all.get_ref().answers))
    }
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
            Verdict::Denied("db: no".into())
        );
        assert_eq!(verdict(&[granted, missing, full]), Verdict::Granted);
        assert_eq!(verdict(&[full, starting]), Verdict::Unknown);
        assert_eq!(verdict(&[]), Verdict::Unknown);
    }
}
