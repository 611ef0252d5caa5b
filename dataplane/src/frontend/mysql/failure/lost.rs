//! Describes the loss of a connection for [`Loss::outcome`], and words the error for a request that
//! gets none.

use quorumsql_config::Server;
use quorumsql_errors::NodeError;
use quorumsql_policy::pipeline::attempts::Failure;
use quorumsql_servers::backend::mysql::Mysql;
use quorumsql_servers::pins::Pin;
use quorumsql_servers::pins::mysql::ConnectionAffinity;
use quorumsql_servers::pool::{AcquireError, Dialect as _};
use quorumsql_wire::mysql::ResponseScanner;
use quorumsql_wire::sql::{Effects, MysqlCommand, StatementClass, Transaction};

use crate::frontend::mysql::obstacle::{ClientError, LossCause};
use crate::frontend::mysql::request::Request;
use crate::frontend::mysql::{MysqlCore, RESET_LIMIT};
use crate::session::parts::{Loss, LostRequest, Stake};

impl Request {
    /// Whether an error for this request must end the session. Clients such as the Node.js drivers
    /// expect BEGIN, SET and USE to succeed, and send further statements without waiting. After a
    /// failure, those statements would each commit on their own, or run in the wrong schema.
    pub(super) fn must_succeed(&self, affinity: &ConnectionAffinity) -> bool {
        // `SET @n = ROW_COUNT()` is exempt: it is refused for its text, whatever the servers'
        // state.
        self.command.runs()
            && self.facts.sets_context()
            && !affinity.pins.in_transaction()
            && !self.facts.effects.contains(Effects::FOUND_ROWS)
    }

    pub(super) fn only_rolls_back(&self) -> bool {
        self.traits.class == StatementClass::Transaction(Transaction::Rollback)
            && self.facts.command.as_deref() == Some(&MysqlCommand::EndTransaction)
    }

    /// Describes the loss of the request's connection. `answer` is `None` if the request was not
    /// sent, and `is_attempt` is false if the loss uses up no retry.
    pub(super) fn loss(
        &self,
        affinity: &ConnectionAffinity,
        autocommit: bool,
        cause: &LossCause,
        answer: Option<&ResponseScanner>,
        is_attempt: bool,
    ) -> Loss {
        let ran = answer.is_some() && self.command.runs();
        let has_told = answer.is_some_and(|answer| answer.last_sequence().is_some());
        // Scanned bytes reach the client before any error. After a protocol violation it is unknown
        // how many of them the client has received.
        let is_within_message = answer.is_some_and(|answer| !answer.at_packet_boundary())
            || has_told && matches!(cause, LossCause::Protocol(_));
        let stays_uncommitted =
            ran && (affinity.pins.in_transaction() || !autocommit) && self.traits.cannot_commit();
        let has_no_effect =
            self.traits.only_reads() || matches!(cause, LossCause::TimedOut | LossCause::Stopped);
        let may_have_committed =
            ran && !stays_uncommitted && (affinity.pins.is_hard() || !has_no_effect);
        let failure = answer.map_or(Failure::Unsent, |_| Failure::Lost);
        Loss {
            request: if is_within_message {
                LostRequest::WithinMessage
            } else if may_have_committed {
                LostRequest::MayHaveCommitted
            } else {
                LostRequest::Uncommitted
            },
            stake: match stake_of(affinity) {
                Stake::Nothing if stays_uncommitted => Stake::NewTransaction,
                Stake::Nothing if affinity.pins.has(Pin::Uncommitted) => Stake::State,
                stake => stake,
            },
            may_retry: matches!(cause, LossCause::Server(_))
                && (answer.is_none() || !has_told && self.is_harmless(autocommit))
                && (!is_attempt || self.has_retry(failure)),
            sets_context: self.must_succeed(affinity),
            survives_rollback: true,
        }
    }
}

pub(super) fn stake_of(affinity: &ConnectionAffinity) -> Stake {
    if affinity.pins.has_state() {
        Stake::State
    } else if affinity.pins.in_transaction() {
        Stake::Transaction
    } else {
        Stake::Nothing
    }
}

/// The client's error for a request that the pool has given no connection. `cure` names the pins
/// that fill the pool.
pub(super) fn no_connection_error(
    request: &Request,
    error: AcquireError,
    cure: Option<String>,
) -> ClientError {
    // Only a retried read gets error 2013. For a write, that error would mean an unknown outcome.
    if !request.attempts.is_first() && request.traits.only_reads() {
        return ClientError::Node(NodeError::ConnectionLost.into());
    }
    let text = match error {
        AcquireError::Refused(refused) => return ClientError::ServerLogin(refused.raw),
        AcquireError::Timeout { ref cause, .. } => {
            let cure = cure.map(|cure| format!(". {cure}")).unwrap_or_default();
            format!("{error} ({cause}){cure}")
        }
        AcquireError::Failed { ref cause, .. } => format!("{error} ({cause})"),
    };
    ClientError::Node(error.node_error().with(text))
}

/// Whether someone has killed a read directly on `server`, which looks like a lost server. The
/// session assumes so if the server still accepts logins and has run any KILL.
pub(super) async fn was_killed(core: &MysqlCore, server: &Server) -> bool {
    let asked = Box::pin(async {
        let login = Mysql::connect(&core.ctx, server, &core.account.key, &core.account.login);
        let mut other = login.await.ok()?;
        let has_killed = other.has_killed().await.ok();
        other.link.send_bytes(Mysql::quit_message());
        has_killed
    });
    core.ctx.ticker().guard(RESET_LIMIT, asked).await == Ok(Some(true))
}
