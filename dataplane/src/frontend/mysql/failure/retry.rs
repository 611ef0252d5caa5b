//! Decides whether a server's error is relayed, or the request runs again on another connection.

use quorumsql_config::HostgroupId;
use quorumsql_errors::{Sender, ServerErrorKind, SqlstateClass};
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::pins::mysql::Writes;
use quorumsql_servers::pool::AvoidedServer;
use quorumsql_wire::mysql::ErrPacket;
use quorumsql_wire::sql::{StatementClass, Transaction};

use crate::frontend::mysql::MysqlCore;
use crate::frontend::mysql::running::RunningRequest;
use crate::frontend::mysql::state::SessionState;
use crate::session::parts::{Rejection, RejectionOutcome, Stake, doubt};
use crate::worker::session::SessionEntry;

/// A server's condition, as an error reveals it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Symptom {
    ReadOnly,
    /// The server is shutting down, or has lost contact with its Galera cluster or replication
    /// group.
    Leaving,
    StorageFull,
}

impl Symptom {
    fn of(error: &ErrPacket) -> Option<Self> {
        use ServerErrorKind::*;
        match error.kind() {
            // Other options, such as `--secure-file-priv`, cause the same error code.
            OptionPreventsStatement if error.message.contains("read-only") => Some(Self::ReadOnly),
            ReadOnlyMode => Some(Self::ReadOnly),
            NotReady | ShuttingDown | ConnectionKilled | ReplicationHookFailed => {
                Some(Self::Leaving)
            }
            DiskFull => Some(Self::StorageFull),
            _ => None,
        }
    }
}

/// The table of `ER_RECORD_FILE_FULL`, whose message quotes the name in every language.
fn full_table(error: &ErrPacket) -> Option<&str> {
    let is_full = error.kind() == ServerErrorKind::TableFull;
    let (_, rest) = is_full.then(|| error.message.split_once('\''))??;
    Some(rest.rsplit_once('\'')?.0)
}

/// The action that the session takes instead of relaying a response.
pub(crate) enum Remedy {
    /// The statement has changed nothing. Retry it, avoiding this server.
    RunAgain(AvoidedServer),
    /// A reader has refused the statement. Retry it in this writer hostgroup.
    RunOnWriter(HostgroupId),
    /// The transaction cannot be committed on this server: the session loses its connection.
    GiveUp,
    /// The statement was interrupted at its time limit.
    TimedOut,
    /// The statement has succeeded, but its outcome is in doubt for `cause`. If `is_start`, nothing
    /// has been relayed yet, so the client can still get an error.
    Unknown { cause: &'static str, is_start: bool },
}

impl RunningRequest {
    /// Whether the part of the answer that has just been scanned needs [`Self::inspect`]: it has an
    /// error, or may confirm a write.
    #[inline]
    pub(crate) fn needs_inspection(&self, session: &SessionState) -> bool {
        self.scanner.answer().error.is_some() || session.affinity.writes != Writes::No
    }

    /// Counts the answer's error, if it has one, and returns what to do instead of relaying the
    /// answer. `is_start` is true if nothing of the answer has been relayed yet.
    pub(crate) fn inspect(
        &mut self,
        core: &MysqlCore,
        entry: &SessionEntry,
        session: &SessionState,
        is_start: bool,
    ) -> Option<Remedy> {
        let log = core.log(entry);
        if let Some(error) = &self.scanner.answer().error {
            let request = &self.request;
            log.note_error(self.server.row(), &error.code, &error.message);
            if request.started.is_some() {
                let class = request.admission.class();
                log.count_failure(
                    class,
                    request.route.hostgroup(),
                    self.sender_of(error),
                    &error.code,
                );
            }
            if let Some(table) = full_table(error) {
                core.account
                    .explain_full_table(&core.ctx, &mut self.server, table);
            }
        }
        let remedy = self.remedy(session, is_start);
        if remedy.is_none()
            && let Some(error) = &self.scanner.answer().error
        {
            log.note_client_error(self.sender_of(error), &error.code, &error.message);
        }
        remedy
    }

    /// The origin of an error that is relayed to the client.
    #[cold]
    fn sender_of(&self, error: &ErrPacket) -> Sender {
        let is_writer = self.request.config.mysql.is_writer(self.server.hostgroup());
        // SIGNAL can give any error number, but servers use class 45 for nothing else.
        let is_signal = error.sqlstate_class() == SqlstateClass::Raised;
        if is_signal || error.kind() == ServerErrorKind::ReadOnlyTransaction {
            Sender::Application
        } else if is_writer && Symptom::of(error) == Some(Symptom::ReadOnly) {
            Sender::ReadOnlyWriter
        } else {
            Sender::Server
        }
    }

    /// Inspects an error or the response to a write, and records what it reveals about the server.
    /// Returns `None` to relay the response. `is_start` is true if nothing of the response has been
    /// relayed yet.
    fn remedy(&mut self, session: &SessionState, is_start: bool) -> Option<Remedy> {
        let answer = self.scanner.answer();
        let sent = self.request.traits;
        let affinity = &session.affinity;
        let may_have_succeeded = if sent.is_single_plain() {
            self.scanner.is_done() && answer.error.is_none()
        } else {
            answer.status.is_some()
        };
        if may_have_succeeded
            && self.request.may_commit(session)
            && let Some(cause) = doubt(&self.server, self.commit_watch())
        {
            return Some(Remedy::Unknown { cause, is_start });
        }
        let error = answer.error.as_ref()?;
        let is_only_result = is_start && (sent.is_single_plain() || answer.status.is_none());
        if self.is_overdue() && error.kind() == ServerErrorKind::Interrupted {
            return is_only_result.then_some(Remedy::TimedOut);
        }
        let Self {
            server, request, ..
        } = self;
        let is_read_only = Symptom::of(error) == Some(Symptom::ReadOnly)
            || error.kind() == ServerErrorKind::ReadOnlyTransaction;
        if let Some(writer) = request
            .route
            .read()
            .after_refusal()
            .filter(|_| is_read_only)
        {
            let is_unnoticed = is_start && server.state.kills.is_empty();
            return is_unnoticed.then_some(Remedy::RunOnWriter(writer));
        }
        let symptom = Symptom::of(error)?;
        if symptom == Symptom::StorageFull {
            server.end_write(true);
            return None;
        }
        server.suspect();
        let is_refused = symptom == Symptom::ReadOnly;
        if !is_only_result
            || is_refused && !request.config.mysql.is_writer(request.route.hostgroup())
        {
            return None;
        }
        let stake = if !affinity.pins.is_hard() {
            Stake::Nothing
        } else if affinity.pins.in_transaction() && !affinity.pins.has_state() {
            Stake::Transaction
        } else {
            Stake::State
        };
        let is_single_write = request.retry_after() == Some(Failure::Refused);
        let rejection = Rejection {
            stake,
            is_doomed: sent.cannot_commit()
                || is_refused && sent.class == StatementClass::Transaction(Transaction::Commit),
            is_demoted: server.row().is_demoted(),
            may_retry: stake == Stake::Nothing
                && server.state.kills.is_empty()
                && (request.is_plain_read() && request.has_retry(Failure::Lost)
                    || is_refused && is_single_write && request.has_retry(Failure::Refused)),
        };
        match rejection.outcome() {
            RejectionOutcome::Relay => None,
            RejectionOutcome::RunAgain => Some(Remedy::RunAgain(server.avoid_refusing())),
            RejectionOutcome::GiveUp => {
                if is_refused {
                    server.note_read_only();
                }
                Some(Remedy::GiveUp)
            }
        }
    }
}
